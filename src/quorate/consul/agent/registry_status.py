"""The registry's agent and cluster status. There is no gossip or service mesh, so their endpoints are empty."""

from typing import Any

from quorate.consul.acl.resolver import Authorizer
from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.catalog.json import NODE_ID
from quorate.consul.errors import HttpError
from quorate.consul.http.blocking_query import ConstantQuery
from quorate.consul.http.responses import VERSION, headers, json_response
from quorate.net.http.message import Pending, Request, Response
from quorate.registry.catalog.records import OWN_NODE


class RegistryStatus:
    """The registry's ``ClusterStatus``, and the handlers of the membership and coordinate endpoints."""

    def __init__(self, backend: CatalogBackend) -> None:
        self._backend = backend

    def leader(self) -> str:
        """Return the first live member's address, or an empty string.

        Every member accepts writes. All name the same leader, because some clients run one-time tasks on its host.
        """
        members = self.peers()
        return members[0] if members and self._backend.registry.loaded else ""

    def peers(self) -> list[str]:
        """Return the addresses of the live members."""
        return [address for _, address in sorted(self._backend.registry.members.alive.items())]

    def describe_agent(self, authorizer: Authorizer) -> dict[str, Any]:
        """Return the body of ``/v1/agent/self``. Raises HttpError."""
        authorizer.require("agent", OWN_NODE)
        return {
            "Config": {
                "Datacenter": self._backend.datacenter,
                "NodeName": OWN_NODE,
                "NodeID": NODE_ID,
                "Revision": "",
                "Server": True,
                "Version": VERSION,
            },
            "DebugConfig": {},
            "Coord": None,
            "Member": _member(self._backend.address, self._backend.datacenter),
            "Stats": {
                "agent": {"services": str(len(self._backend.agent_instances()))},
                "build": {"prerelease": "", "revision": "", "version": VERSION},
                "consul": {"acl": "disabled", "leader_addr": next(iter(self.peers()), ""), "server": "true"},
            },
            "Meta": {"consul-network-segment": ""},
            "xDS": {"SupportedProxies": {}},
        }

    def members(self, request: Request, rest: str) -> Response:
        """Handle ``GET /v1/agent/members``."""
        shown = not request.argument("wan") and request.authorizer.allows("node", OWN_NODE)
        return json_response([_member(address, self._backend.datacenter) for address in self.peers()] if shown else [])

    def empty(self, request: Request, rest: str) -> Pending:
        """Respond with an empty list, as a blocking query."""
        return ConstantQuery(self._backend.env, request, json_response([], 1)).start()

    def no_op(self, request: Request, rest: str) -> Response:
        """Handle a join or a reload by doing nothing: members discover each other. Raises HttpError."""
        request.authorizer.require("agent", OWN_NODE, write=True)
        return Response(200)

    def not_found(self, request: Request, rest: str) -> Pending:
        """Respond with 404, as a blocking query."""
        return ConstantQuery(self._backend.env, request, Response(404, headers=headers(1))).start()

    def force_leave(self, request: Request, rest: str) -> Response:
        """Handle ``PUT /v1/agent/force-leave/<node>``, which never finds the node."""
        request.authorizer.require("operator", write=True)
        raise HttpError(500, f"agent: No node found with name '{rest}'")


def _member(address: str, datacenter: str) -> dict[str, object]:
    """Return a member's JSON. All members have the same name, because they act as one agent."""
    host, _, port = address.rpartition(":")
    return {
        "Name": OWN_NODE,
        "Addr": host.strip("[]"),
        "Port": int(port or 0),
        "Tags": {
            "acls": "0",
            "build": f"{VERSION}:",
            "dc": datacenter,
            "id": NODE_ID,
            "role": "consul",
            "segment": "",
            "vsn": "2",
            "vsn_max": "3",
            "vsn_min": "2",
        },
        "Status": 1,
        "ProtocolMin": 1,
        "ProtocolMax": 5,
        "ProtocolCur": 2,
        "DelegateMin": 2,
        "DelegateMax": 5,
        "DelegateCur": 4,
    }
