"""``/v1/status`` and the parts of ``/v1/operator`` that show and remove servers.

Source: the responses of Consul 1.8.7.
"""

from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, Final

from quorate.common.environment import MILLISECOND, Environment
from quorate.common.go_duration import format_duration
from quorate.consul.agent.status import RAFT_CONFIGURATION, raft_server
from quorate.consul.errors import NO_LEADER, HttpError
from quorate.consul.http.parameters import has
from quorate.consul.http.responses import VERSION, json_response, respond_later
from quorate.consul.http.router import Endpoint
from quorate.consul.server.membership import ServerMembership
from quorate.consul.server.state import Contact
from quorate.net.http.message import Pending, Request, Response

FORCE_LEAVE: Final = "/v1/agent/force-leave/"


class OperatorEndpoints:
    """The handlers. Each may raise HttpError.

    Args:
        env: The clock.
        membership: This server's view of the others.
        leader: Returns the store's leader while this server serves reads and writes, and otherwise None.
        remove: Removes the server with an ID, and calls back with an error text, which is empty on success.
    """

    def __init__(
        self,
        env: Environment,
        membership: ServerMembership,
        leader: Callable[[], Contact | None],
        remove: Callable[[str, Callable[[str], None]], None],
    ) -> None:
        self._env = env
        self._membership = membership
        self._leader = leader
        self._remove = remove
        self._started = env.now()

    def endpoints(self) -> dict[str, Endpoint]:
        """Return the endpoints by path."""
        return {
            "/v1/status/leader": Endpoint("GET", self._status_leader, public=True),
            "/v1/status/peers": Endpoint("GET", self._status_peers, public=True),
            RAFT_CONFIGURATION: Endpoint("GET", self._configuration),
            "/v1/operator/raft/peer": Endpoint("DELETE", self._remove_peer),
            "/v1/operator/autopilot/health": Endpoint("GET", self._health),
        }

    def also_removing(self, force_leave: Endpoint) -> Endpoint:
        """Return the endpoint for ``FORCE_LEAVE``, which also removes the node's server unless that responds."""

        def handle(request: Request, name: str) -> Response | Pending:
            request.authorizer.require("operator", write=True)
            running = self._membership.statuses()
            dead = next((one for one in self._voters() if one.name == name and one.id not in running), None)
            result = force_leave.handler(request, name)
            if dead is None:
                return result

            def start(callback: Callable[[bool | HttpError], None]) -> None:
                def remove(_: object) -> None:
                    self._remove(dead.id, lambda error: callback(HttpError(500, error) if error else True))

                if isinstance(result, Pending):
                    result.attach(remove)
                else:
                    remove(result)

            return respond_later(start, lambda _: Response(200))

        return force_leave._replace(handler=handle)

    def _status_leader(self, request: Request, rest: str) -> Response:
        leader = self._leader()
        return json_response("" if leader is None else leader.address)

    def _status_peers(self, request: Request, rest: str) -> Response:
        return json_response([contact.address for contact in self._voters()])

    def _voters(self) -> tuple[Contact, ...]:
        state = self._membership.state
        return state.contacts if state.cluster else ()

    def _servers(self, request: Request) -> list[tuple[Contact, bool, bool]]:
        """Return each voter and each joining server, with whether it leads and whether it votes."""
        request.authorizer.require("operator")
        leader, membership = self._leader(), self._membership
        if leader is None and not has(request, "stale"):
            raise HttpError(500, NO_LEADER)
        contacts = membership.contacts().values() if membership.state.cluster else ()
        leader_id = "" if leader is None else leader.id
        return [(one, one.id == leader_id, membership.state.voter(one.id) is not None) for one in contacts]

    def _configuration(self, request: Request, rest: str) -> Response:
        servers = [raft_server(one.node_id, one.name, one.address, *roles) for one, *roles in self._servers(request)]
        return json_response({"Servers": servers, "Index": self._membership.state.log_index})

    def _health(self, request: Request, rest: str) -> Response:
        servers = [self._server_health(*server) for server in self._servers(request)]
        voters = [server["Healthy"] for server in servers if server["Voter"]]
        healthy = bool(servers) and all(server["Healthy"] for server in servers)
        tolerance = max(sum(voters) - (len(voters) // 2 + 1), 0)
        report = {"Healthy": healthy, "FailureTolerance": tolerance, "Servers": servers}
        return json_response(report, status=200 if healthy else 429)

    def _server_health(self, contact: Contact, leader: bool, voter: bool) -> dict[str, Any]:
        now, status = self._env.now(), self._membership.statuses().get(contact.id)
        peer = self._membership.discovery.peers.get(contact.address)
        since = self._started if peer is None else peer.heard_at if status is None else peer.since
        since_s = (self._env.wall_ms() - (now - since) // MILLISECOND) // 1000
        return {
            "ID": contact.node_id,
            "Name": contact.name,
            "Address": contact.address,
            "SerfStatus": "failed" if status is None else "alive",
            "Version": VERSION,
            "Leader": leader,
            "LastContact": format_duration(0 if peer is None else now - peer.heard_at),
            "LastTerm": 0 if status is None else status.term,
            "LastIndex": 0 if status is None else status.applied,
            "Healthy": status is not None and status.healthy,
            "Voter": voter,
            "StableSince": datetime.fromtimestamp(since_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
        }

    def _remove_peer(self, request: Request, rest: str) -> Pending:
        id_, address = request.argument("id"), request.argument("address")
        if id_ is None and address is None:
            raise HttpError(
                400, "Must specify either ?id with the server's ID or ?address with IP:port of peer to remove"
            )
        if id_ is not None and address is not None:
            raise HttpError(400, "Must specify only one of ?id or ?address")
        request.authorizer.require("operator", write=True)
        found = next((one for one in self._voters() if one.node_id == id_ or one.address == address), None)
        if found is None:
            what = f'address "{address}"' if id_ is None else f'id "{id_}"'
            raise HttpError(500, f"{what} was not found in the Raft configuration")

        def start(callback: Callable[[bool | HttpError], None]) -> None:
            self._remove(found.id, lambda error: callback(HttpError(500, error) if error else True))

        return respond_later(start, lambda _: Response(200))
