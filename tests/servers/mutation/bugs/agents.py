"""Planted bugs in Consul agents, and in the servers' side of their protocol."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from tests.servers.mutation.bugs import Bug, Catalog, Patch
from tests.servers.mutation.bugs.registry import bind_to_no_check

from lab.simulation.agents.run import SIMULATION
from quorate.common.net.http.message import Pending, Request, Response
from quorate.common.time_units import SECOND
from quorate.servers.consul import timings
from quorate.servers.consul.agent import failover
from quorate.servers.consul.agent.server_pool import Round, ServerPool
from quorate.servers.consul.agent.state import LocalState
from quorate.servers.consul.agent.syncer import Syncer
from quorate.servers.consul.endpoints import members
from quorate.servers.consul.endpoints.kv import KvEndpoint
from quorate.servers.consul.rpc import agent_membership
from quorate.servers.consul.rpc.agent_membership import AgentMembership
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.commands import Write
from quorate.servers.registry.registry import Done, Transaction
from quorate.servers.registry.state import rows, transaction

_write = KvEndpoint._write
_plan = members._plan
_call = failover._Call.__init__
_compare = Syncer._compare
_heartbeat = AgentMembership.heartbeat


def _acknowledge_from_memory(self: LocalState, done: Done) -> None:
    self.sync(partial(done, None))


def _plan_in_any_epoch(name: str, epoch: str, writes: Any, change: Transaction) -> None:
    _plan(name, agent_membership.epoch_of(change.node(name)), writes, change)


def _remove_from_all_nodes(name: str, epoch: str, writes: Any, change: Transaction) -> None:
    _plan(name, epoch, writes, change)
    removed = {item for item, record, _ in writes if record is None}
    for key in change._catalog.all():
        if key[:2] in removed:
            change.set(key, None)


def _compare_only_local_items(self: Syncer, inventory: Any) -> None:
    known = [item for item in inventory["items"] if not item[0] or self._state.service(item[1]) is not None]
    _compare(self, {**inventory, "items": known})


def _acknowledge_at_once(self: AgentMembership, member: Any, process: str, secret: str, done: Done) -> None:
    is_known = agent_membership.has_secret(self._nodes().get(member.name), secret)
    _heartbeat(self, member, process, secret, (lambda error: None) if is_known else done)
    if is_known:
        done(None)


def _keep_the_server(self: ServerPool) -> None:
    self._round = Round.ALL_SERVERS
    for server in [self.current] if self.current and self.known else list(self._servers.values()):
        self._probe(server)
    self._resolve_seeds()


def _always_repeatable(self: Any, request: Request, respond: Callable[[Response], None], _: bool, grace: int) -> None:
    _call(self, request, respond, bool(grace), grace)


def _write_without_lock(self: KvEndpoint, key: bytes, conditions: Any, write: Write, session: str = "") -> Pending:
    return _write(self, key, conditions, Write(commands.PUT, key, write.value), session)


_bug = partial(Bug, SIMULATION)
_SHORT: Final = {"duration": 30 * SECOND, "faults": 16, "think": SECOND}

BUGS: Final = Catalog(
    _bug(
        "acknowledged-from-memory",
        "An agent acknowledges a change before its journal is synced.",
        Patch(LocalState, "_acknowledge", _acknowledge_from_memory),
        faults=("power", "host_dies", "blackout"),
        options=_SHORT,
    ),
    _bug(
        "epoch-ignored",
        "A server applies a delayed batch of an earlier epoch.",
        Patch(members, "_plan", _plan_in_any_epoch),
        faults=("host_delayed",),
        options=_SHORT,
    ),
    _bug(
        "removed-from-all-nodes",
        "A deregistration also removes the services with that ID from other nodes.",
        Patch(members, "_plan", _remove_from_all_nodes),
        options=_SHORT,
    ),
    _bug(
        "leftovers-stay",
        "A full sync does not remove a service that the agent removed before its restart.",
        Patch(Syncer, "_compare", _compare_only_local_items),
        faults=("host_cut", "host_dies", "crash", "outage"),
        options={**_SHORT, "think": 5 * SECOND},
    ),
    _bug(
        "heartbeat-not-committed",
        "A server acknowledges a heartbeat before it is in the log.",
        Patch(AgentMembership, "heartbeat", _acknowledge_at_once),
        faults=("server_cut",),
        options=_SHORT,
    ),
    _bug(
        "slow-failover",
        "An agent waits for a silent server as long as its TTL.",
        Patch(ServerPool, "_widen", _keep_the_server),
        Patch(timings, "HEARTBEAT_TIMEOUT", 8 * SECOND),
        faults=("server_hangs",),
        options={"faults": 2},
    ),
    _bug(
        "late-failure",
        "The servers wait two seconds too long for a heartbeat.",
        Patch(agent_membership, "_SERF", agent_membership._SERF._replace(ttl_ms=10_000)),
        faults=("host_dies",),
        options={"faults": 4},
    ),
    _bug(
        "sessions-outlive-nodes",
        "A server never ends the sessions of a failed node.",
        Patch(Transaction, "bind_session", bind_to_no_check),
        faults=("host_dies",),
        options={"faults": 4},
    ),
    _bug(
        "any-check-ends-sessions",
        "A session also ends with a check that it does not name.",
        Patch(transaction, "while_healthy", lambda node, check: rows.while_healthy(node, "any")),
        options=_SHORT,
    ),
    _bug(
        "acquire-without-lock",
        "An acquisition is a plain write.",
        Patch(KvEndpoint, "_write", _write_without_lock),
        options=_SHORT,
    ),
    _bug(
        "writes-repeated",
        "An agent repeats a write whose outcome is unknown.",
        Patch(failover._Call, "__init__", _always_repeatable),
        faults=("host_cut", "server_hangs"),
        options=_SHORT,
    ),
)

__getattr__ = BUGS.attribute
