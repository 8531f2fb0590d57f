"""The registry's agent and cluster status. There is no gossip or service mesh, so their endpoints are empty."""

from typing import Any

from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.http.blocking_query import ConstantQuery
from quorate.consul.http.responses import VERSION, headers, json_response
from quorate.consul.rpc.member import ALIVE, AgentMember
from quorate.net.http.message import Pending, Request, Response
from quorate.registry.state.hosts import implied_node


class RegistryStatus:
    """The handlers of ``/v1/agent/self`` and of the join and coordinate endpoints."""

    def __init__(self, backend: CatalogBackend) -> None:
        self._backend = backend

    def describe_agent(self, request: Request, leader: str) -> dict[str, Any]:
        """Return the body of ``/v1/agent/self``, which describes the caller's node. Raises HttpError."""
        name = self._backend.node_of_request(request)
        request.authorizer.require("agent", name)
        node = self._backend.catalog.nodes().get(name) or implied_node(name)
        member = AgentMember(
            name, node.id, node.address, int(self._backend.address.rpartition(":")[2] or 0), server=True
        )
        return {
            "Config": {
                "Datacenter": self._backend.datacenter,
                "NodeName": name,
                "NodeID": node.id,
                "Revision": "",
                "Server": True,
                "Version": VERSION,
            },
            "DebugConfig": {},
            "Coord": None,
            "Member": member.json(self._backend.datacenter, ALIVE, acls=False),
            "Stats": {
                "agent": {"services": str(len(self._backend.catalog.on_node(name)))},
                "build": {"prerelease": "", "revision": "", "version": VERSION},
                "consul": {"acl": "disabled", "leader_addr": leader, "server": "true"},
            },
            "Meta": {"consul-network-segment": ""},
            "xDS": {"SupportedProxies": {}},
        }

    def empty(self, request: Request, rest: str) -> Pending:
        """Respond with an empty list, as a blocking query."""
        return ConstantQuery(self._backend.env, request, json_response([], 1)).start()

    def no_op(self, request: Request, rest: str) -> Response:
        """Handle a join or a reload by doing nothing: members discover each other. Raises HttpError."""
        request.authorizer.require("agent", self._backend.node_of_request(request), write=True)
        return Response(200)

    def not_found(self, request: Request, rest: str) -> Pending:
        """Respond with 404, as a blocking query."""
        return ConstantQuery(self._backend.env, request, Response(404, headers=headers(1))).start()
