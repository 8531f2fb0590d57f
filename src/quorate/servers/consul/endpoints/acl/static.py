"""The ``/v1/acl`` endpoints whose responses never change. ``managed`` has those for tokens, policies and roles.

Source: the behavior of Consul 1.8.7, with ACLs enabled and disabled.
"""

from typing import Final

from quorate.common.environment import Environment
from quorate.common.net.http.message import Pending, Request, Response
from quorate.servers.consul.acl.resolver import (
    ZERO_TIME,
    AclResolver,
)
from quorate.servers.consul.acl.rights import ACL, PER_RESOURCE, PUBLIC
from quorate.servers.consul.http.blocking_query import ConstantQuery
from quorate.servers.consul.http.responses import json_response
from quorate.servers.consul.http.router import Endpoint
from quorate.servers.consul.http.unsupported import not_implemented
from quorate.servers.consul.protocol.errors import HttpError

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


def endpoints(env: Environment, access: AclResolver) -> dict[str, Endpoint]:
    """Return the endpoints by path. If ACLs are disabled, they all respond with 401."""
    if not access.enabled:
        return {"/v1/acl/": Endpoint("GET,PUT,POST,DELETE", _disabled, PUBLIC)}

    def empty_list(request: Request, rest: str) -> Pending:
        return ConstantQuery(env, request, json_response([], 1)).start()

    return {
        **dict.fromkeys(
            ("/v1/acl/templated-policies", "/v1/acl/templated-policy/"), Endpoint("GET,POST", _missing, PER_RESOURCE)
        ),
        **{f"/v1/acl/{path}": Endpoint("GET,PUT,POST,DELETE", _no_auth_methods, PUBLIC) for path in _AUTH_METHODS},
        "/v1/acl/replication": Endpoint("GET", lambda request, rest: json_response(_REPLICATION), PUBLIC),
        **dict.fromkeys(("/v1/acl/auth-methods", "/v1/acl/binding-rules"), Endpoint("GET", empty_list, ACL)),
    }


def _disabled(request: Request, rest: str) -> Response:
    raise HttpError(401, "ACL support disabled")


def _missing(request: Request, rest: str) -> Response:
    raise not_implemented(request.path)


def _no_auth_methods(request: Request, rest: str) -> Response:
    raise not_implemented(request.path, "there are no auth methods; create a token for the workload instead")
