"""Planted bugs in the registry's transactions, expiries, restores and Curator bridge."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial, partialmethod
from typing import Any, Final

from tests.servers.mutation.bugs import Bug, Catalog, Patch

from lab.simulation.registry.run import SIMULATION
from quorate.common.time_units import SECOND
from quorate.servers.kv.protocol.rows import EXPECT, RowOperation
from quorate.servers.kv.server import service as services
from quorate.servers.kv.server.barrier import ReadBarrier
from quorate.servers.kv.store.snapshot import snapshot
from quorate.servers.kv.store.state_machine import KvStateMachine
from quorate.servers.kv.store.tables import Tables
from quorate.servers.registry.curator.bridge import CuratorBridge
from quorate.servers.registry.health import monitor
from quorate.servers.registry.state.replica import CatalogReplica, Done, Plan, _Commit
from quorate.servers.registry.state.transaction import Transaction

_hold = Tables.hold
_bind_session = Transaction.bind_session
_wait = ReadBarrier.wait
_restore = KvStateMachine._restore
_start_bridge = CuratorBridge.__init__


def _hold_without_revisions(self: Tables, operations: Iterable[RowOperation]) -> bool:
    return _hold(self, [operation for operation in operations if operation.kind != EXPECT])


def _hold_except(self: Tables, table: bytes, operations: Iterable[RowOperation]) -> bool:
    """Ignore the expectation that a row of the table is absent."""
    return _hold(self, [one for one in operations if one.number or not one.name.startswith(table + b" ")])


def _commit_as_current(self: CatalogReplica, plan: Plan, done: Done, *, repeatable: bool = False) -> None:
    commit = _Commit(self, plan, done, repeatable)
    commit._current = True
    commit.attempt()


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
_PLAIN: Final = {"members": 3, "curator": False, "restores": False, "collisions": False}
_BUSY: Final = {**_PLAIN, "requests": 400}
_COLLIDING: Final = {**_BUSY, "collisions": True, "duration": 4 * SECOND, "faults": 0}
_RESTORES: Final = {**_PLAIN, "restores": True, "requests": 10, "snapshot_entries": 5, "kept_entries": 0}

BUGS: Final = Catalog(
    _bug(
        "expectations-ignored",
        "A transaction is applied although a row that it has read has changed.",
        Patch(Tables, "hold", _hold_without_revisions),
        options=_BUSY,
    ),
    _bug(
        "service-id-not-validated",
        "A plan finds a service ID unused, and the log does not validate that.",
        Patch(Tables, "hold", partialmethod(_hold_except, b"service")),
        options=_COLLIDING,
    ),
    _bug(
        "check-id-not-validated",
        "A plan finds a check ID unused, and the log does not validate that.",
        Patch(Tables, "hold", partialmethod(_hold_except, b"checks")),
        options=_COLLIDING,
    ),
    _bug(
        "node-id-not-validated",
        "A plan finds a node ID unused, and the log does not validate that.",
        Patch(Tables, "hold", partialmethod(_hold_except, b"nodes.unique")),
        options=_COLLIDING,
    ),
    _bug(
        "no-barrier-before-no-op",
        "A transaction that writes nothing gets its result from a copy that may be outdated.",
        Patch(CatalogReplica, "commit", _commit_as_current),
        faults=("crash", "server_cut"),
        options=_PLAIN,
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
        Patch(Transaction, "expect_no_renewal", lambda self, record, check: None),
        faults=("slow_disk",),
        options=_PLAIN,
    ),
    _bug(
        "ttls-restart-at-election",
        "Every election starts all TTLs again.",
        Patch(monitor, "OUTAGE", 0),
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
