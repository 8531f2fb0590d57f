"""One member's copy of the registry: it follows the rows of the store, and commits transactions.

A transaction that writes is checked by the state machine. One that writes nothing, or is rejected, may have seen an
outdated copy, so it is planned again after a read barrier has brought the copy up to date. No result comes from a copy
that may be outdated.

The leader sees each change first, so its own attempts would win every conflict. On each member, the writers of a
contended row therefore take turns, and pause between turns so that the writers on other members can succeed.
"""

import json
import logging
from collections import deque
from collections.abc import Callable, Mapping
from typing import Final

from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND
from quorate.servers.kv.protocol import commands, wire
from quorate.servers.kv.protocol.results import unpack_result
from quorate.servers.kv.protocol.rows import PUT, Row, RowOperation, change_rows_body
from quorate.servers.kv.server.barrier import HOLD_TIMEOUT
from quorate.servers.kv.server.forwarder import OUTCOME_UNKNOWN, Forwarder
from quorate.servers.kv.server.service import KvService
from quorate.servers.kv.store.tables import RowChange, table_of
from quorate.servers.registry.state.catalog import Catalog
from quorate.servers.registry.state.records import (
    Check,
    InvalidRecordError,
    Key,
    Record,
    check_from_fields,
    unpack_holder,
)
from quorate.servers.registry.state.rows import (
    CHECKS,
    MEMBERS,
    NODE_IDS,
    NODES,
    SERVICES,
    Document,
    check_row_of,
    record_parents,
    record_row,
    service_table,
    split_row,
)
from quorate.servers.registry.state.transaction import EditRejectedError, Transaction
from quorate.servers.registry.timings import CATCH_UP_TIMEOUT

log = logging.getLogger(__name__)

UNAVAILABLE: Final = "No cluster leader"
"""The change was not applied."""
_CONFLICTING: Final = "the write was not applied, because it kept conflicting with other writes"
_CONTENDED_AFTER: Final = 3
"""The number of a transaction's conflicts after which the writers of its row take turns."""
_PAUSE_MAX: Final = 100 * MILLISECOND

Done = Callable[[str | None], None]
"""Receives an error text, or None on success."""
Plan = Callable[[Transaction], object]
"""Reads and writes through the transaction. It may be called more than once, and may raise EditRejectedError."""


class CatalogReplica:
    """Keeps ``catalog`` equal to the rows of ``service``.

    Attributes:
        renewal_listeners: Receive the record's key and the ID of each check that gets a heartbeat.
        reload_listeners: Called after the copy was replaced by a snapshot, whose heartbeats are of unknown age.
    """

    def __init__(self, env: Environment, service: KvService, forwarder: Forwarder) -> None:
        self.env = env
        self.service = service
        self.forwarder = forwarder
        self.catalog = Catalog(lambda table: max(service.machine.tables.index(table.encode()), 1))
        self.renewal_listeners: list[Callable[[Key, str], None]] = []
        self.reload_listeners: list[Callable[[], None]] = []
        self.turns: dict[bytes, deque[_Commit]] = {}
        """The queue of writers for each contended row. Only the first writer may submit."""
        self._shown = service.machine.tables
        self._checks: dict[bytes, tuple[bytes, Check]] = {}
        """The parent and the check in each check row. A check is written before the record that includes it."""
        self._waiting: list[tuple[int, Callable[[bool], None]]] = []
        """The callbacks that wait for a revision."""
        self._polling = False
        service.rows_changed = self._rows_changed
        self._load({})

    def begin(self) -> Transaction:
        """Return a new transaction on the copy."""
        return Transaction(self.service.machine.tables.rows, self.catalog)

    def commit(self, plan: Plan, done: Done, *, repeatable: bool = False) -> None:
        """Plan and commit a transaction. ``done`` receives an error text, or None once the copy shows it.

        A ``repeatable`` one is tried again after ``OUTCOME_UNKNOWN``, so it may be applied twice.
        """
        _Commit(self, plan, done, repeatable).attempt()

    def catch_up(self, revision: int, callback: Callable[[bool], None]) -> None:
        """Call ``callback`` once the copy has this committed revision, or with False if there is no leader."""
        if self.service.machine.store.revision >= revision:
            callback(True)
            return
        self._waiting.append((revision, callback))
        if not self._polling:
            self._polling = True
            self.env.call_at(self.env.now() + CATCH_UP_TIMEOUT, self._poll)

    def _poll(self) -> None:
        waiting, self._waiting, self._polling = self._waiting, [], False
        for _, callback in waiting:
            self.service.barrier.wait(callback)

    def _release(self) -> None:
        waiting, self._waiting = self._waiting, []
        for revision, callback in waiting:
            self.catch_up(revision, callback)

    # ---- following the rows

    def _rows_changed(self, changes: list[RowChange] | None) -> None:
        if changes is None:
            before, self._shown = self._shown.rows, self.service.machine.tables
            self._load(before)
            for reloaded in self.reload_listeners:
                reloaded()
        for name, row, revision, renewed in changes or ():
            if renewed is None:
                self._apply(name, self._decode(name, row), revision)
            elif (record := self.catalog.at(name)) is not None:
                for listener in self.renewal_listeners:
                    listener(record.key, renewed.decode(errors="replace"))
        if self._waiting:
            self.env.call_soon(self._release)

    def _load(self, before: dict[bytes, Row]) -> None:
        """Bring the catalog from the rows ``before`` to the current ones, with the indexes that other members have."""
        catalog, rows = self.catalog, self._shown.rows
        # Decode only the changed rows, because decoding takes most of the time and a member that fell behind still has
        # most rows. A renewal does not count as a change.
        changed = [(name, row) for name, row in rows.items() if name not in before or before[name][:-1] != row[:-1]]
        changed.sort(key=lambda item: (table_of(item[0]) != CHECKS.encode(), item[1].modified))
        decoded = {name: self._decode(name, row) for name, row in changed}
        # Removals come first. Otherwise a change to a node would advance the index of a service that has left the node.
        for name in before:
            if name not in rows:
                self._apply(name, self._decode(name, None), 0)
            elif name in decoded:
                self._vacate(name, decoded[name], 0)
        for name, value in decoded.items():
            self._apply(name, value, rows[name].modified)
        for service in catalog.services():
            catalog.reached(catalog.table_index(service_table(service)), service)
        catalog.reached(max(map(catalog.table_index, (SERVICES, NODES, MEMBERS.name))))

    def _decode(self, name: bytes, row: Row | None) -> Record | Document | None:
        """Return the record or document in a row. For a check, store it in ``_checks`` and return None."""
        table, _ = split_row(name)
        if row is None or table == NODE_IDS:
            self._checks.pop(name, None)
            return None
        try:
            if table == CHECKS:
                self._checks[name] = row.parents[0], decode_check(row)
                return None
            if table in (SERVICES, NODES):
                return decode_record(name, row, self._checks)
            return {**json.loads(row.data), "CreateIndex": row.created, "ModifyIndex": row.modified}
        except Exception:
            # Skip only this row. Every member applies the same entry, so a bug must not block the other rows.
            log.exception("a row of the table %s cannot be added to the catalog", table)
            return None

    def _apply(self, name: bytes, value: Record | Document | None, revision: int) -> None:
        table, key = split_row(name)
        try:
            if isinstance(value, tuple):
                self._vacate(name, value, revision)
                self.catalog.set(value.key, value, revision)
            elif table in (SERVICES, NODES):
                self._vacate(name, None, revision)
            elif table not in (CHECKS, NODE_IDS):
                self.catalog.set_document(table, key, value, revision)
        except Exception:
            log.exception("a row of the table %s cannot be added to the catalog", table)

    def _vacate(self, name: bytes, value: Record | Document | None, revision: int) -> None:
        """Remove the row's record from the catalog, unless its new value has the same key."""
        old = self.catalog.at(name)
        if old is not None and not (isinstance(value, tuple) and value.key == old.key):
            self.catalog.set(old.key, None, revision)


def decode_record(name: bytes, row: Row, checks: Mapping[bytes, tuple[bytes, Check]]) -> Record:
    """Return the record in a row. ``checks`` has the parent and the check by row. Raises InvalidRecordError."""
    times = {"created_ms": row.created_ms, "modified_ms": row.modified_ms}
    record, ids = unpack_holder(
        row.data, split_row(name)[0] == NODES, created=row.created, modified=row.modified, **times
    )
    if (record_row(record), record_parents(record)) != (name, row.parents):
        raise InvalidRecordError(f"the row {name!r} has the record of {record.key}")
    if not ids:
        return record
    # Use only the checks whose parent is this record. A restore keeps the checks of a live agent's node, even if a
    # restored service lists one of their IDs.
    found = filter(None, [checks.get(check_row_of(record, id_)) for id_ in ids])
    return record._replace(checks=tuple([check for parent, check in found if parent == name]))


def decode_check(row: Row) -> Check:
    """Return the check in a row. Raises InvalidRecordError or ValueError."""
    return check_from_fields(json.loads(row.data))


class _Commit:
    """The attempts of one transaction."""

    _transaction: Transaction
    _conflicts = 0
    _sent = 0
    _row = b""
    """The contended row on which this transaction takes turns with others, if any."""

    def __init__(self, replica: CatalogReplica, plan: Plan, done: Done, repeatable: bool) -> None:
        self._replica = replica
        self._plan = plan
        self._callback = done
        self._repeatable = repeatable
        self._deadline = replica.env.now() + HOLD_TIMEOUT
        self._current = False
        """True once the copy has everything that was committed before the transaction began."""

    def attempt(self) -> None:
        replica, service = self._replica, self._replica.service
        transaction = self._transaction = replica.begin()
        error: str | None = None
        command = b""
        try:
            self._plan(transaction)
            if operations := transaction.operations():
                body = change_rows_body(max(replica.env.wall_ms(), 0), operations, *transaction.command)
                command = commands.pack_command(commands.CHANGE_ROWS, body)
        except (EditRejectedError, UnicodeEncodeError) as rejection:
            error = str(rejection)
        except Exception:
            # A bug fails only this request.
            log.exception("a transaction failed")
            error = "Internal Server Error"
        if len(command) > commands.COMMAND_MAX:
            self._done(f"the transaction is too large: {len(command)} bytes, expected at most {commands.COMMAND_MAX}")
        elif command:
            if self._has_turn(operations):
                self._sent = replica.env.now()
                replica.forwarder.submit(command, self._responded)
        elif self._current:
            self._done(error)
        else:
            service.barrier.wait(self._again)

    def _has_turn(self, operations: list[RowOperation]) -> bool:
        """Join the writers of a contended row if necessary, and return whether to submit now."""
        turns, rows = self._replica.turns, self._replica.service.machine.tables.rows
        contended = self._conflicts >= _CONTENDED_AFTER
        if self._row or not (turns or contended):
            return True
        names = [one.name for one in operations if one.kind == PUT and one.name in (rows if contended else turns)]
        if not names:
            return True
        self._row = max(names, key=lambda name: rows[name].modified if name in rows else 0)
        turns.setdefault(self._row, deque()).append(self)
        return len(turns[self._row]) == 1

    def _done(self, error: str | None) -> None:
        if self._row:
            # Pause before the next turn, so that a follower can see the change and send its own. The follower needs
            # about as much time as this attempt took. Half of the turns have no pause.
            env = self._replica.env
            longest = min(3 * (env.now() - self._sent), _PAUSE_MAX)
            env.call_at(env.now() + max(env.random.randint(-longest, longest), 0), self._pass_turn)
        self._callback(error)

    def _pass_turn(self) -> None:
        replica, queue = self._replica, self._replica.turns[self._row]
        queue.popleft()
        if not queue:
            del replica.turns[self._row]
            return
        following = queue[0]
        following._sent = replica.env.now()
        if following._sent < following._deadline:
            following.attempt()
        else:
            following._done(_CONFLICTING if replica.service.leader else UNAVAILABLE)

    def _again(self, current: bool) -> None:
        self._current = current
        if current:
            self.attempt()
        else:
            self._done(UNAVAILABLE)

    def _responded(self, status: int, body: bytes) -> None:
        replica = self._replica
        in_time = replica.env.now() < self._deadline
        if status == wire.DONE:
            result = unpack_result(body)
            if result.status != commands.OUTDATED:
                self._transaction.result = result
                replica.catch_up(result.revision, self._committed)
            elif in_time or not self._current:
                self._conflicts += 1
                replica.catch_up(result.revision, self._again)
            else:
                self._done(_CONFLICTING)
        elif status != wire.UNKNOWN:
            self._done(body.decode(errors="replace") if status == wire.REFUSED else UNAVAILABLE)
        elif self._repeatable and in_time:
            replica.service.barrier.wait(self._again)
        else:
            self._done(OUTCOME_UNKNOWN)

    def _committed(self, shown: bool) -> None:
        self._done(None if shown else OUTCOME_UNKNOWN)
