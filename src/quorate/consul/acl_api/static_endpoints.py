"""``/v1/acl``: what clients ask about their tokens, where all tokens and rules are in the nodes' files, so that no call changes them.

Source: the behaviour of Consul 1.8.7, with access control lists and without.
"""

from base64 import b64encode
from collections.abc import Callable
from typing import Any, Final

from quorate.consul.acl.resolver import MANAGEMENT, MANAGEMENT_POLICY, ZERO_TIME, Access, Rights, acl_not_found, denied
from quorate.consul.errors import Refusal
from quorate.consul.http.responses import answer
from quorate.consul.http.router import Endpoint
from quorate.net.http.message import Request, Response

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
_FIXED: Final = "tokens and their rules are in the table [acl] of the nodes' files; others can be made where registry.credentials is set"


def endpoints(access: Access) -> dict[str, Endpoint]:
    if not access.enabled:
        return {
            path: Endpoint("GET,PUT,POST,DELETE", _disabled, public=True) for path in ("/v1/acl/", "/v1/agent/token/")
        }
    family = _AclFamily(access)
    lists: dict[str, Callable[[Request, str], Response]] = {
        "tokens": family.tokens,
        "policies": family.policies,
        "roles": family.none,
        "auth-methods": family.none,
        "binding-rules": family.none,
    }
    return {
        "/v1/acl/": Endpoint("GET,PUT,POST,DELETE", family.fixed),
        "/v1/acl/token/self": Endpoint("GET", family.itself),
        "/v1/acl/token/": Endpoint("GET,PUT,DELETE", family.token),
        "/v1/acl/replication": Endpoint("GET", lambda request, rest: answer(_REPLICATION), public=True),
        "/v1/agent/token/": Endpoint("PUT", family.fixed),
        **{f"/v1/acl/{name}": Endpoint("GET", call) for name, call in lists.items()},
    }


def _disabled(request: Request, rest: str) -> Response:
    raise Refusal(401, "ACL support disabled")


class _AclFamily:
    """Its methods are endpoints."""

    def __init__(self, access: Access) -> None:
        self._tokens = access.tokens

    def itself(self, request: Request, rest: str) -> Response:
        """Raises Refusal."""
        rights: Rights = request.rights
        if rights not in self._tokens:
            raise acl_not_found()
        return answer({**_shape(rights), "SecretID": rights.secret})

    def token(self, request: Request, rest: str) -> Response:
        """Raises Refusal."""
        if request.method != "GET":
            return self.fixed(request, rest)
        request.rights.need("acl")
        found = next((rights for rights in self._tokens if rights.id == rest), None)
        if found is None:
            raise acl_not_found()
        return answer(_shape(found))

    def tokens(self, request: Request, rest: str) -> Response:
        """Raises Refusal."""
        request.rights.need("acl")
        return answer([_shape(rights) for rights in self._tokens], 1)

    def policies(self, request: Request, rest: str) -> Response:
        """Raises Refusal."""
        request.rights.need("acl")
        return answer([policy for rights in self._tokens for policy in _shape(rights)["Policies"]], 1)

    def none(self, request: Request, rest: str) -> Response:
        """Raises Refusal."""
        request.rights.need("acl")
        return answer([], 1)

    def fixed(self, request: Request, rest: str) -> Response:
        """Raises Refusal."""
        request.rights.need("acl", write=request.method != "GET")
        raise denied(f": {_FIXED}")


def _shape(rights: Rights) -> dict[str, Any]:
    """Without the secret."""
    policy = MANAGEMENT_POLICY if rights.name == MANAGEMENT else rights.name
    return {
        "AccessorID": rights.id,
        "Description": rights.name,
        "Policies": [{"ID": rights.id, "Name": policy}],
        "Local": False,
        "CreateTime": ZERO_TIME,
        "Hash": b64encode(rights.id.encode()).decode(),
        "CreateIndex": 1,
        "ModifyIndex": 1,
    }
