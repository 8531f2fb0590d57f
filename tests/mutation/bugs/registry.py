"""Planted bugs in the registry's transactions, expiries, restores and Curator bridge."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any, Final

from tests.mutation.bugs import Bug, Catalog, Patch

from quorate.consul.http.router import Endpoint, Router
from quorate.kv.protocol.rows import EXPECT, RowOperation
from quorate.kv.server import service as services
from quorate.kv.server.barrier import ReadBarrier
from quorate.kv.store.snapshot import snapshot
from quorate.kv.store.state_machine import KvStateMachine
from quorate.kv.store.tables import Tables
from quorate.net.http.message import Pending, Request, Response
from quorate.registry.curator.bridge import CuratorBridge
from quorate.registry.health import monitor
from quorate.registry.state.replica import CatalogReplica, Done, Plan, _Commit
from quorate.registry.state.transaction import Transaction
from quorate.simulation.registry.run import SIMULATION

_hold = Tables.hold
_bind_session = Transaction.bind_session
_respond = Router._respond
_wait = ReadBarrier.wait
_restore = KvStateMachine._restore
_start_bridge = CuratorBridge.__init__


def _hold_without_revisions(self: Tables, operations: Iterable[RowOperation]) -> bool:
    return _hold(self, [operation for operation in operations if operation.kind != EXPECT])


def _commit_as_current(self: CatalogReplica, plan: Plan, done: Done, *, repeatable: bool = False) -> None:
    commit = _Commit(self, plan, done, repeatable)
    commit._current = True
    commit.attempt()


def _deregister_at_once(self: Router, request: Request, endpoint: Endpoint, rest: str) -> Response | Pending:
    if request.path == "/v1/catalog/deregister":
        endpoint = endpoint._replace(barrier=False)
    return _respond(self, request, endpoint, rest)


def _pass_if_passed_before(self: ReadBarrier, callback: Callable[[bool], None], staleness: int = 0) -> None:
    if self.passed:
        self.refresh(callback)
    else:
        _wait(self, callback, staleness)


def bind_to_no_check(self: Transaction, lease: int, node: str, checks: Sequence[str]) -> None:
    _bind_session(self, lease, node, ())


def _restore_only_keys(self: KvStateMachine, body: bytes) -> bytes:
    tables = self.tables
    result = _restore(self, body)
    self.tables.rows.update(tables.rows)
    return result


def _without_stages(machine: KvStateMachine) -> Iterator[bytes]:
    staged, machine.staged = machine.staged, {}
    pieces = snapshot(machine)
    machine.staged = staged
    return pieces


def _ignore_elections(self: CuratorBridge, registry: Any, *arguments: Any) -> None:
    _start_bridge(self, registry, *arguments)
    registry.service.role_listeners.remove(self._settle_all)


_bug = partial(Bug, SIMULATION)
_PLAIN: Final = {"members": 3, "curator": False, "restores": False}
_BUSY: Final = {**_PLAIN, "requests": 400}
_RESTORES: Final = {**_PLAIN, "restores": True, "requests": 10, "snapshot_entries": 5, "kept_entries": 0}

BUGS: Final = Catalog(
    _bug(
        "expectations-ignored",
        "A transaction is applied although a row that it has read has changed.",
        Patch(Tables, "hold", _hold_without_revisions),
        options=_BUSY,
    ),
    _bug(
        "no-barrier-before-no-op",
        "A transaction that writes nothing gets its result from a copy that may be outdated.",
        Patch(CatalogReplica, "commit", _commit_as_current),
        faults=("crash", "server_cut"),
        options=_PLAIN,
    ),
    _bug(
        "deregistration-lost",
        "A member acknowledges the deregistration of a service that its outdated copy lacks.",
        Patch(Router, "_respond", _deregister_at_once),
        faults=("server_cut",),
        options=_BUSY,
    ),
    _bug(
        "reads-without-leader",
        "A member without a leader serves consistent reads from its copy.",
        Patch(ReadBarrier, "wait", _pass_if_passed_before),
        faults=("server_cut",),
        options=_PLAIN,
    ),
    _bug(
        "session-survives-check",
        "A session stays when its check turns critical or is removed.",
        Patch(Transaction, "bind_session", bind_to_no_check),
        options=_PLAIN,
    ),
    _bug(
        "expiry-ignores-renewals",
        "An expiry is applied although a heartbeat precedes it in the log.",
        Patch(Transaction, "expect_no_renewal", lambda self, key, check: None),
        faults=("slow_disk",),
        options=_PLAIN,
    ),
    _bug(
        "ttls-restart-at-election",
        "Every election starts all TTLs again.",
        Patch(monitor, "_OUTAGE", 0),
        faults=("crash", "server_cut"),
        options=_PLAIN,
    ),
    _bug(
        "restore-keeps-catalog",
        "A restore replaces the keys, but keeps the current rows.",
        Patch(KvStateMachine, "_restore", _restore_only_keys),
        options=_RESTORES,
    ),
    _bug(
        "stages-not-in-snapshots",
        "A snapshot of the log omits a restore that is in progress.",
        Patch(services, "snapshot", _without_stages),
        faults=("staging",),
        options=_RESTORES,
    ),
    _bug(
        "bridge-ignores-elections",
        "A new leader does not copy the changes that the old one has missed.",
        Patch(CuratorBridge, "__init__", _ignore_elections),
        faults=("crash", "server_cut"),
        options={**_PLAIN, "curator": True},
    ),
)

__getattr__ = BUGS.attribute
