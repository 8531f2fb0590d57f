"""``/v1/status``, ``/v1/agent/self`` and the list of servers, on a node without an agent."""

from typing import Any

from quorate.consul.endpoints.agent.store_status import StoreStatus
from quorate.consul.errors import NO_LEADER, HttpError
from quorate.consul.http.parameters import has
from quorate.consul.http.responses import json_response
from quorate.consul.http.router import Endpoint
from quorate.consul.kv.backend import KvBackend
from quorate.consul.kv.settings import ConsulSettings
from quorate.net.http.message import Request, Response

STATUS_LEADER = "/v1/status/leader"
AGENT_SELF = "/v1/agent/self"
RAFT_CONFIGURATION = "/v1/operator/raft/configuration"


def raft_server(id_: str, name: str, address: str, leader: bool, voter: bool = True) -> dict[str, Any]:
    """Return one of the ``Servers`` that ``consul operator raft list-peers`` shows."""
    return {"ID": id_, "Node": name, "Address": address, "Leader": leader, "ProtocolVersion": "3", "Voter": voter}


def status_endpoints(backend: KvBackend, settings: ConsulSettings) -> dict[str, Endpoint]:
    """Return the status endpoints by path."""
    status = StoreStatus(backend, settings)

    def raft_configuration(request: Request, rest: str) -> Response:
        request.authorizer.require("operator")
        leader = backend.leader()
        if not leader and not has(request, "stale"):
            raise HttpError(500, NO_LEADER)
        servers = [raft_server(name, name, address, address == leader) for name, address in status.servers().items()]
        return json_response({"Servers": servers, "Index": 1})

    return {
        STATUS_LEADER: Endpoint("GET", lambda request, rest: json_response(backend.leader()), public=True),
        "/v1/status/peers": Endpoint("GET", lambda request, rest: json_response(status.peers()), public=True),
        RAFT_CONFIGURATION: Endpoint("GET", raft_configuration),
        AGENT_SELF: Endpoint("GET", lambda request, rest: json_response(status.describe_agent(request))),
    }
