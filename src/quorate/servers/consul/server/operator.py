"""``/v1/status`` and ``/v1/operator``.

Source: the responses of Consul 1.8.7, and for later endpoints the types of Consul's Go client.
"""

import logging
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final

from quorate.common.environment import Environment
from quorate.common.go_duration import format_duration
from quorate.common.net.http.message import Pending, Request, Response
from quorate.common.time_units import MILLISECOND
from quorate.servers.consul.acl.rights import OPERATOR, PER_RESOURCE, PUBLIC
from quorate.servers.consul.catalog.backend import CONSUL_SERVICE, CatalogBackend
from quorate.servers.consul.catalog.json import service_json
from quorate.servers.consul.http.parameters import has, number
from quorate.servers.consul.http.responses import VERSION, json_response
from quorate.servers.consul.http.router import Endpoint
from quorate.servers.consul.protocol.errors import NO_LEADER, HttpError
from quorate.servers.consul.protocol.go_json import Fields, decode
from quorate.servers.consul.server.autopilot import SETTINGS, Autopilot
from quorate.servers.consul.server.server_membership import ServerMembership
from quorate.servers.consul.server.state import Contact
from quorate.servers.registry.registry import Done, Transaction

log = logging.getLogger(__name__)

STATUS_LEADER: Final = "/v1/status/leader"
FORCE_LEAVE: Final = "/v1/agent/force-leave/"
_GATEWAYS: Final = ("api-gateway", "ingress-gateway", "mesh-gateway", "terminating-gateway")
_BAD_SETTINGS: Final = "Error parsing autopilot config"


class OperatorEndpoints:
    """The handlers. Each may raise HttpError.

    Args:
        env: The clock.
        membership: This server's view of the others.
        leader: Returns the store's leader, or None.
        remove: Removes the server with an ID, and calls back with an error text, or None on success.
    """

    def __init__(
        self,
        env: Environment,
        membership: ServerMembership,
        leader: Callable[[], Contact | None],
        remove: Callable[[str, Done], None],
    ) -> None:
        self._env = env
        self._membership = membership
        self._leader = leader
        self._remove = remove
        self._started = env.now()

    def endpoints(self) -> dict[str, Endpoint]:
        """Return the endpoints by path. They must be read-only, as they are also served while tokens are outdated."""
        return {
            STATUS_LEADER: Endpoint("GET", self._status_leader, PUBLIC),
            "/v1/status/peers": Endpoint("GET", self._status_peers, PUBLIC),
            "/v1/operator/raft/configuration": Endpoint("GET", self._configuration, OPERATOR),
            "/v1/operator/autopilot/health": Endpoint("GET", self._health, OPERATOR),
            "/v1/operator/autopilot/state": Endpoint("GET", self._state, OPERATOR),
        }

    def store_endpoints(self, autopilot: Autopilot, backend: CatalogBackend) -> dict[str, Endpoint]:
        """Return the further endpoints of a server that has a store."""
        settings = partial(_settings, autopilot, backend)
        return {
            "/v1/operator/autopilot/configuration": Endpoint("GET,PUT", settings, OPERATOR, barrier=True),
            "/v1/operator/raft/peer": Endpoint("DELETE", self._remove_peer, PER_RESOURCE),
            "/v1/operator/raft/transfer-leader": Endpoint(
                "POST", partial(self._transfer, autopilot), OPERATOR, barrier=True
            ),
            "/v1/operator/usage": Endpoint("GET", partial(_usage, backend), OPERATOR, barrier=True),
        }

    def also_removing(self, force_leave: Endpoint) -> Endpoint:
        """Wrap the ``FORCE_LEAVE`` endpoint so that it also removes an unresponsive server from the voters."""

        def handle(request: Request, name: str) -> Response | Pending:
            running = self._membership.statuses()
            dead = next((one for one in self._voters() if one.name == name and one.id not in running), None)
            result = force_leave.handler(request, name)
            if dead is None:
                return result

            def start(done: Done) -> None:
                if isinstance(result, Pending):
                    result.attach(lambda _: self._remove(dead.id, done))
                else:
                    self._remove(dead.id, done)

            return _respond_when_done(start, Response(200))

        return force_leave._replace(handler=handle)

    def _status_leader(self, request: Request, rest: str) -> Response:
        leader = self._leader()
        return json_response("" if leader is None else leader.address)

    def _status_peers(self, request: Request, rest: str) -> Response:
        return json_response([contact.address for contact in self._voters()])

    def _voters(self) -> tuple[Contact, ...]:
        state = self._membership.state
        return state.contacts if state.cluster else ()

    def _servers(self) -> list[tuple[Contact, bool, bool]]:
        """Return each voter and each joining server, with whether it leads and whether it votes."""
        leader, state = self._leader(), self._membership.state
        # Skip the outdated status of a server that was just removed, which still lists that server as a voter.
        current = [
            one.contact
            for one in self._membership.statuses().values()
            if not one.state.removed and (one.state.log_index >= state.log_index or not one.state.voter(one.contact.id))
        ]
        servers = {one.id: one for one in (*state.contacts, *current)}
        leader_id = "" if leader is None else leader.id
        return [(one, id_ == leader_id, state.voter(id_) is not None) for id_, one in servers.items() if state.cluster]

    def _check_read(self, request: Request) -> None:
        if self._leader() is None and not has(request, "stale"):
            raise HttpError(500, NO_LEADER)

    def _configuration(self, request: Request, rest: str) -> Response:
        self._check_read(request)
        servers = [_raft_server(one.node_id, one.name, one.address, *roles) for one, *roles in self._servers()]
        return json_response({"Servers": servers, "Index": self._membership.state.log_index})

    def health(self) -> dict[str, Any]:
        """Return the body of ``/v1/operator/autopilot/health``."""
        servers = [self._server_health(*server) for server in self._servers()]
        voters = [server["Healthy"] for server in servers if server["Voter"]]
        healthy = bool(servers) and all(server["Healthy"] for server in servers)
        tolerance = max(sum(voters) - (len(voters) // 2 + 1), 0)
        return {"Healthy": healthy, "FailureTolerance": tolerance, "Servers": servers}

    def _health(self, request: Request, rest: str) -> Response:
        self._check_read(request)
        report = self.health()
        return json_response(report, status=200 if report["Healthy"] else 429)

    def _state(self, request: Request, rest: str) -> Response:
        self._check_read(request)
        report = self.health()
        servers = report["Servers"] = {one["ID"]: one for one in report["Servers"]}
        report["Leader"] = next((id_ for id_, one in servers.items() if one["Leader"]), "")
        report["Voters"] = [id_ for id_, one in servers.items() if one["Voter"]]
        report["OptimisticFailureTolerance"] = report["FailureTolerance"]
        for one in servers.values():
            leads, votes = one.pop("Leader"), one.pop("Voter")
            status = "leader" if leads else "voter" if votes else "non-voter"
            one.update(NodeStatus=one.pop("SerfStatus"), Status=status, NodeType="voter", ReadReplica=False, Meta={})
        return json_response(report)

    def _transfer(self, autopilot: Autopilot, request: Request, rest: str) -> Pending:
        id_, leader, state = request.argument("id"), autopilot.leader(), self._membership.state
        for status in sorted(self._membership.statuses().values(), key=lambda one: -one.applied):
            voter = state.voter(status.contact.id)
            if voter is not None and status.contact != leader and id_ in (None, "", status.contact.node_id):
                return _respond_when_done(partial(autopilot.hand_over, voter), json_response({"Success": True}))
        raise HttpError(500, f'id "{id_}" is not a running follower' if id_ else "cannot find peer")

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
        # As in Consul, invalid parameters are reported first.
        request.authorizer.require("operator", write=True)
        found = next((one for one in self._voters() if one.node_id == id_ or one.address == address), None)
        if found is None:
            what = f'address "{address}"' if id_ is None else f'id "{id_}"'
            raise HttpError(500, f"{what} was not found in the Raft configuration")
        return _respond_when_done(partial(self._remove, found.id), Response(200))


def _respond_when_done(start: Callable[[Done], None], response: Response) -> Pending:
    pending = Pending()
    start(lambda error: pending.respond(HttpError(500, error).response() if error else response))
    return pending


def _settings(autopilot: Autopilot, backend: CatalogBackend, request: Request, rest: str) -> Response | Pending:
    if request.method == "GET":
        return json_response(autopilot.settings())
    fields, cas = Fields(decode(request.body, _BAD_SETTINGS, dict), _BAD_SETTINGS), number(request, "cas")
    new: dict[str, object] = {name: fields.flag(name) for name in ("CleanupDeadServers", "DisableUpgradeMigration")}
    new |= {name: fields.unsigned(name) for name in ("MaxTrailingLogs", "MinQuorum")}
    new |= {
        name: format_duration(fields.duration(name)) for name in ("LastContactThreshold", "ServerStabilizationTime")
    }
    new |= {name: fields.text(name) for name in ("RedundancyZoneTag", "UpgradeVersionTag")}
    before, matches = autopilot.settings(), False
    changed = {name for name in new if new[name] != before[name]}
    if ignored := sorted(changed - {"CleanupDeadServers", "MinQuorum"}):
        log.warning("these settings of autopilot have no effect: %s", ", ".join(ignored))

    def plan(transaction: Transaction) -> None:
        nonlocal matches
        transaction.get(SETTINGS, "settings")
        if matches := cas in (None, autopilot.settings()["ModifyIndex"]):
            transaction.put(SETTINGS, "settings", new)

    return backend.transact(plan, lambda: json_response(matches))


def _usage(backend: CatalogBackend, request: Request, rest: str) -> Response:
    counts = {name.lower(): len(backend.instances(name)) for name in (*backend.catalog.services(), CONSUL_SERVICE)}
    kinds, billable = dict.fromkeys(("connect-native", "connect-proxy", *_GATEWAYS), 0), 0
    for entry in map(service_json, backend.catalog.all().values()):
        billable += "Kind" not in entry
        kind = "connect-native" if Fields(entry["Connect"], "").value("Native") else entry.get("Kind")
        if kind in kinds:
            kinds[kind] += 1
    usage = {
        "Nodes": len(backend.nodes()),
        "Services": len(counts),
        "ServiceInstances": sum(counts.values()),
        "ConnectServiceInstances": kinds,
        "BillableServiceInstances": billable,
    }
    return json_response({"Usage": {backend.datacenter: usage}}, backend.catalog.index, backend.leaderless_ms)


def _raft_server(id_: str, name: str, address: str, leader: bool, voter: bool) -> dict[str, Any]:
    """Return one of the ``Servers`` that ``consul operator raft list-peers`` shows."""
    return {"ID": id_, "Node": name, "Address": address, "Leader": leader, "ProtocolVersion": "3", "Voter": voter}
