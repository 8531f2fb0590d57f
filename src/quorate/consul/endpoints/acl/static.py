"""The read-only ``/v1/acl`` endpoints, for the tokens and rules in node.toml.

Source: the behavior of Consul 1.8.7, with ACLs enabled and disabled.
"""

from base64 import b64encode
from collections.abc import Callable
from typing import Any, Final

from quorate.common.environment import Environment
from quorate.consul.acl.resolver import (
    MANAGEMENT,
    MANAGEMENT_POLICY,
    ZERO_TIME,
    AclResolver,
    Authorizer,
    acl_not_found,
    denied,
)
from quorate.consul.errors import HttpError
from quorate.consul.http.blocking_query import ConstantQuery
from quorate.consul.http.responses import json_response
from quorate.consul.http.router import Endpoint
from quorate.consul.http.unsupported import not_implemented
from quorate.net.http.message import Pending, Request, Response

_REPLICATION: Final = {
    "Enabled": False,
    "Running": False,
    "SourceDatacenter": "",
    "ReplicationType": "",
    "ReplicatedIndex": 0,
    "ReplicatedRoleIndex": 0,
    "ReplicatedTokenIndex": 0,
    "LastSuccess": ZERO_TIME,
    "LastError": ZERO_TIME,
}
_AUTH_METHODS: Final = ("login", "logout", "auth-method", "auth-method/", "binding-rule", "binding-rule/")
_READ_ONLY: Final = (
    "tokens and their rules are defined in the [acl] table of the nodes' configuration files;"
    " managing them through the API requires a table [registry]"
)


def endpoints(env: Environment, access: AclResolver) -> dict[str, Endpoint]:
    """Return the endpoints by path. If ACLs are disabled, they all respond with 401."""
    if not access.enabled:
        return {
            path: Endpoint("GET,PUT,POST,DELETE", _disabled, public=True) for path in ("/v1/acl/", "/v1/agent/token/")
        }
    acl = _AclEndpoints(access)
    lists: dict[str, Callable[[Request, str], Response]] = {
        "tokens": acl.tokens,
        "policies": acl.policies,
        "roles": acl.empty_list,
        "auth-methods": acl.empty_list,
        "binding-rules": acl.empty_list,
    }

    def blocking(handler: Callable[[Request, str], Response]) -> Callable[[Request, str], Pending]:
        return lambda request, rest: ConstantQuery(env, request, handler(request, rest)).start()

    return {
        "/v1/acl/": Endpoint("GET,PUT,POST,DELETE", acl.reject),
        **dict.fromkeys(("/v1/acl/templated-policies", "/v1/acl/templated-policy/"), Endpoint("GET,POST", _missing)),
        **{f"/v1/acl/{path}": Endpoint("GET,PUT,POST,DELETE", _no_auth_methods, public=True) for path in _AUTH_METHODS},
        "/v1/acl/token/self": Endpoint("GET", acl.read_self),
        "/v1/acl/token/": Endpoint("GET,PUT,DELETE", acl.token),
        "/v1/acl/replication": Endpoint("GET", lambda request, rest: json_response(_REPLICATION), public=True),
        "/v1/agent/token/": Endpoint("PUT", acl.reject),
        **{f"/v1/acl/{name}": Endpoint("GET", blocking(call)) for name, call in lists.items()},
    }


def _disabled(request: Request, rest: str) -> Response:
    raise HttpError(401, "ACL support disabled")


def _missing(request: Request, rest: str) -> Response:
    raise not_implemented(request.path)


def _no_auth_methods(request: Request, rest: str) -> Response:
    raise not_implemented(request.path, "there are no auth methods; create a token for the workload instead")


class _AclEndpoints:
    """The endpoints when ACLs are enabled. Each may raise HttpError."""

    def __init__(self, access: AclResolver) -> None:
        self._tokens = access.tokens

    def read_self(self, request: Request, rest: str) -> Response:
        """Handle ``GET /v1/acl/token/self``."""
        authorizer: Authorizer = request.authorizer
        if authorizer not in self._tokens:
            raise acl_not_found()
        return json_response({**_token_json(authorizer), "SecretID": authorizer.secret})

    def token(self, request: Request, rest: str) -> Response:
        """Handle ``/v1/acl/token/<id>``. Only GET can succeed."""
        if request.method != "GET":
            return self.reject(request, rest)
        request.authorizer.require("acl")
        found = next((authorizer for authorizer in self._tokens if authorizer.id == rest), None)
        if found is None:
            raise acl_not_found()
        return json_response(_token_json(found))

    def tokens(self, request: Request, rest: str) -> Response:
        """Handle ``GET /v1/acl/tokens``."""
        request.authorizer.require("acl")
        return json_response([_token_json(authorizer) for authorizer in self._tokens], 1)

    def policies(self, request: Request, rest: str) -> Response:
        """Handle ``GET /v1/acl/policies``."""
        request.authorizer.require("acl")
        return json_response(
            [policy for authorizer in self._tokens for policy in _token_json(authorizer)["Policies"]], 1
        )

    def empty_list(self, request: Request, rest: str) -> Response:
        """List the roles, auth methods or binding rules. None exist."""
        request.authorizer.require("acl")
        return json_response([], 1)

    def reject(self, request: Request, rest: str) -> Response:
        """Reject a request that static tokens cannot serve."""
        request.authorizer.require("acl", write=request.method != "GET")
        raise denied(f": {_READ_ONLY}")


def _token_json(authorizer: Authorizer) -> dict[str, Any]:
    """Return a token's JSON, without its secret."""
    policy = MANAGEMENT_POLICY if authorizer.name == MANAGEMENT else authorizer.name
    return {
        "AccessorID": authorizer.id,
        "Description": authorizer.name,
        "Policies": [{"ID": authorizer.id, "Name": policy}],
        "Local": False,
        "CreateTime": ZERO_TIME,
        "Hash": b64encode(authorizer.id.encode()).decode(),
        "CreateIndex": 1,
        "ModifyIndex": 1,
    }
