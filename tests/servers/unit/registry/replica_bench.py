"""A ``CatalogReplica`` on a stand-in for the store, in which the test decides when each step of a commit happens.

The rows are the store's real ``Tables``: one copy for the leader, and one for the member.
"""

from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import TYPE_CHECKING, cast

from tests.support.clock import Clock

from quorate.servers.kv.protocol import commands, wire
from quorate.servers.kv.protocol.results import pack_done, pack_error
from quorate.servers.kv.protocol.rows import RowOperation, change_rows_of
from quorate.servers.kv.server.barrier import ReadBarrier
from quorate.servers.kv.store.tables import RowChange, Tables
from quorate.servers.registry.state.records import Record
from quorate.servers.registry.state.replica import CatalogReplica, Plan
from quorate.servers.registry.state.transaction import Transaction

if TYPE_CHECKING:
    from quorate.servers.kv.server.forwarder import Forwarder
    from quorate.servers.kv.server.service import KvService


class Bench:
    """It is the replica's ``KvService`` and its ``Forwarder``."""

    rows_changed: Callable[[list[RowChange] | None], None]

    def __init__(self) -> None:
        self.env = Clock()
        self.leader = 1
        """0 while there is no leader, so that read barriers fail."""
        self.leading = False
        self.role_listeners: list[Callable[[], None]] = []
        self.barrier = ReadBarrier(self.env, self._read)
        self.machine = SimpleNamespace(tables=Tables(), store=SimpleNamespace(revision=1))
        self.committed = Tables()
        """The leader's rows."""
        self.revision = 1
        self.submitted: list[tuple[list[RowOperation], Callable[[int, bytes], None]]] = []
        """The commands that wait for ``decide`` or ``respond``."""
        self._log: list[tuple[Sequence[RowOperation], int]] = []
        self.replica = self.new_replica()
        self.catalog = self.replica.catalog

    def new_replica(self) -> CatalogReplica:
        return CatalogReplica(self.env, cast("KvService", self), cast("Forwarder", self))

    def submit(self, command: bytes, callback: Callable[[int, bytes], None]) -> None:
        self.submitted.append((change_rows_of(command[commands.HEAD.size :])[1], callback))

    def _read(self, callback: Callable[[bool], None], staleness: int) -> None:
        if self.leader:
            self.replicate()
        callback(bool(self.leader))

    # ---- the steps

    def begin(self, plan: Plan, repeatable: bool = False) -> list[str | None]:
        """Start a commit, and return the list that will get its outcome."""
        outcome: list[str | None] = []
        self.replica.commit(plan, outcome.append, repeatable=repeatable)
        return outcome

    def append(self, operations: Sequence[RowOperation]) -> None:
        """Commit operations on the leader. The member does not see them before ``replicate``."""
        self.revision += bool(self.committed.apply(operations, self.revision + 1, 0))
        self._log.append((operations, self.revision))

    def decide(self, at: int = 0) -> None:
        """Let the leader apply or refuse a submitted command, and respond."""
        operations, callback = self.submitted.pop(at)
        if self.committed.hold(operations):
            self.append(operations)
            callback(wire.DONE, pack_done(self.revision, [0]))
        else:
            callback(wire.DONE, pack_error(commands.OUTDATED, self.revision))

    def respond(self, status: int, body: bytes = b"") -> None:
        """Let the first submitted command fail."""
        self.submitted.pop(0)[1](status, body)

    def replicate(self, snapshot: bool = False) -> None:
        """Bring the member up to date, entry by entry or with a snapshot."""
        log, self._log = self._log, []
        if snapshot:
            tables = self.machine.tables = Tables()
            for name, row in reversed(self.committed.rows.items()):
                tables.restore(name, row)
            tables.modified, self.machine.store.revision = dict(self.committed.modified), self.revision
            self.rows_changed(None)
            return
        for operations, revision in log:
            tables, self.machine.store.revision = self.machine.tables, revision
            tables.apply(operations, revision, 0)
            changes, tables.changes = tables.changes, []
            self.rows_changed(changes)

    def settle(self) -> None:
        """Run all submitted commands to their end, without advancing the clock."""
        while self.submitted:
            self.decide()
            self.replicate()
            self.env.go()

    # ---- whole commits

    def commit(self, plan: Plan) -> str | None:
        outcome = self.begin(plan)
        self.settle()
        (error,) = outcome
        return error

    def store(self, *records: Record) -> None:
        assert self.commit(setting(*records)) is None

    def elsewhere(self, plan: Plan) -> None:
        """Commit another member's change, which is planned on this member's copy and has not reached it yet."""
        transaction = Transaction(self.machine.tables.rows, self.catalog)
        plan(transaction)
        self.append(transaction.operations())


def setting(*records: Record) -> Plan:
    """Return the plan that stores these records."""

    def plan(transaction: Transaction) -> None:
        for record in records:
            transaction.set(record.key, record)

    return plan
