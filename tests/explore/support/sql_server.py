"""A simulated PostgreSQL with transactions and row locks, at the level READ COMMITTED.

SQLite evaluates each statement, on the committed rows and the changes of the statement's own transaction. If the
statement needs a row that another transaction has locked, it waits, and is then evaluated again. The proxy's own
adapter reads each request and response, so the search gets the same footprints and digests as from a real server.

Every table needs the primary key ``id``, and must follow the tables to which it refers. ``DEFAULT (nextval())``
generates an id. Triggers may only follow an UPDATE.
"""

import asyncio
import re
import sqlite3
import struct
from collections.abc import Awaitable, Callable, Iterator, Mapping
from itertools import count
from typing import Final, NamedTuple

from quorate.explore.common.data import FIRST_NEW_ID, DataEntry, EntryKind
from quorate.explore.common.footprints import Catalog, ForeignKey
from quorate.faults.protocols import postgres_wire as wire
from quorate.faults.protocols.postgres import ERRORS, PostgresAdapter, PostgresRequest
from quorate.faults.request import RequestOutcome

LOCK_DELAY: Final = 0.04
"""The seconds after which a waiter notices a free lock. The former owner's request can finish in that time."""
_TEXT: Final = 25
"""The OID of the type."""

Row = tuple[int | None, ...]
Rows = dict[tuple[str, int], Row]
"""Rows by their table and their id."""


class SqlError(Exception):
    """The server has refused a statement. The argument is the name of the error."""


class Reply(NamedTuple):
    tag: str = ""
    columns: tuple[str, ...] = ()
    rows: tuple[Row, ...] = ()
    error: str = ""


class _Lock(NamedTuple):
    """A lock on a row, or else on a value of a column that is unique or that other rows refer to."""

    table: str
    column: str
    value: int | None
    is_shared: bool = False

    def blocks(self, other: _Lock) -> bool:
        return self[:3] == other[:3] and not (self.is_shared and other.is_shared)


class _Transaction:
    def __init__(self) -> None:
        self.changes: dict[tuple[str, int], Row | None] = {}
        self.locks: set[_Lock] = set()
        self.awaited: _Transaction | None = None
        self.has_ended = asyncio.Event()

    def waits_for(self, other: _Transaction) -> bool:
        return self.awaited is not None and (self.awaited is other or self.awaited.waits_for(other))


class SqlServer:
    """One database. ``rows`` are its committed rows."""

    def __init__(self, schema: str) -> None:
        self._sqlite = sqlite3.connect(":memory:", isolation_level=None)
        self._sqlite.create_function("nextval", 0, count(FIRST_NEW_ID).__next__)
        self._sqlite.executescript(f"PRAGMA foreign_keys = ON; {schema}")
        self._columns = {
            table: self._values(f"SELECT name FROM pragma_table_info('{table}')")
            for table in self._values("SELECT name FROM sqlite_master WHERE type = 'table'")
        }
        self._references = self._sqlite.execute(
            """SELECT name, "from", "table", on_delete FROM sqlite_master, pragma_foreign_key_list(name)"""
        ).fetchall()
        self._unique = self._sqlite.execute(
            """SELECT t.name, c.name FROM sqlite_master t, pragma_index_list(t.name) i, pragma_index_info(i.name) c"""
        ).fetchall()
        self._open: list[_Transaction] = []
        self.rows = self._read()

    def close(self) -> None:
        self._sqlite.close()

    def catalog(self) -> Catalog:
        views = frozenset(self._values("SELECT name FROM sqlite_master WHERE type = 'view'"))
        triggered = frozenset(self._values("SELECT tbl_name FROM sqlite_master WHERE type = 'trigger'"))
        keys = tuple(ForeignKey(child, parent, action == "CASCADE") for child, _, parent, action in self._references)
        return Catalog(views, views | triggered, keys, unique=frozenset(self._unique))

    def entries(self) -> list[DataEntry]:
        return [
            DataEntry(EntryKind.ROW, table, dict(zip(self._columns[table], map(str, row), strict=True)), ("id",))
            for (table, _), row in sorted(self.rows.items())
        ]

    def begin(self) -> _Transaction:
        self._open.append(_Transaction())
        return self._open[-1]

    def end(self, transaction: _Transaction, *, commits: bool) -> None:
        if commits:
            self.rows = self._view(transaction)
        self._open.remove(transaction)
        transaction.has_ended.set()

    async def execute(self, transaction: _Transaction, sql: str) -> Reply:
        while True:
            before = self._view(transaction)
            self._load(before)
            try:
                reply, locks = self._evaluate(sql)
            except sqlite3.IntegrityError as error:
                return Reply(error="unique_violation" if "UNIQUE" in str(error) else "foreign_key_violation")
            after = self._read()
            changes = {key: after.get(key) for key in before.keys() | after.keys() if before.get(key) != after.get(key)}
            locks.update(lock for key in changes for lock in self._locks(*key, before.get(key), after.get(key)))
            others = (other for other in self._open if other is not transaction)
            owner = next((other for other in others if any(a.blocks(b) for a in other.locks for b in locks)), None)
            if owner is None:
                transaction.changes |= changes
                transaction.locks |= locks
                return reply
            if owner.waits_for(transaction):
                return Reply(error="deadlock_detected")
            transaction.awaited = owner
            await owner.has_ended.wait()
            transaction.awaited = None
            await asyncio.sleep(LOCK_DELAY)

    def _evaluate(self, sql: str) -> tuple[Reply, set[_Lock]]:
        """Return the reply, and the locks on the rows that the statement selects, even if it leaves them unchanged."""
        command, query = sql.split()[0], sql.removesuffix(" FOR UPDATE")
        if command == "SELECT":
            cursor = self._sqlite.execute(query)
            columns, rows = tuple(column[0] for column in cursor.description), tuple(cursor)
            source = query.partition(" FROM ")[2]
            locked = self._sqlite.execute(f"SELECT id FROM {source}") if query != sql else ()
            return Reply(f"SELECT {len(rows)}", columns, rows), {_Lock(source.split()[0], "", id_) for (id_,) in locked}
        table = re.findall(r"(?:INTO|UPDATE|FROM) (\w+)", sql)[0]
        change, _, returned = sql.partition(" RETURNING ")
        written = self._sqlite.execute(f"{change} RETURNING id, {returned or 'id'}").fetchall()
        tag = f"{'INSERT 0' if command == 'INSERT' else command} {len(written)}"
        reply = Reply(tag, (returned,), tuple(row[1:] for row in written)) if returned else Reply(tag)
        return reply, {_Lock(table, "", row[0]) for row in written}

    def _locks(self, table: str, id_: int, old: Row | None, new: Row | None) -> Iterator[_Lock]:
        yield _Lock(table, "", id_)
        for index, column in enumerate(self._columns[table]):
            values = [row[index] for row in (old, new) if row]
            if len(values) == 2 and values[0] == values[1]:
                continue
            if (table, column) in self._unique:
                yield from (_Lock(table, column, value) for value in values)
            parents = [parent for *source, parent, _ in self._references if source == [table, column]]
            yield from (_Lock(parent, "id", new[index], is_shared=True) for parent in parents if new)

    def _view(self, transaction: _Transaction) -> Rows:
        return {key: row for key, row in {**self.rows, **transaction.changes}.items() if row}

    def _load(self, rows: Mapping[tuple[str, int], Row]) -> None:
        for table in reversed(self._columns):
            self._sqlite.execute(f"DELETE FROM {table}")
        for table, columns in self._columns.items():
            own = [row for (name, _), row in sorted(rows.items()) if name == table]
            self._sqlite.executemany(f"INSERT INTO {table} VALUES ({', '.join('?' * len(columns))})", own)

    def _read(self) -> Rows:
        return {(name, row[0]): row for name in self._columns for row in self._sqlite.execute(f"SELECT * FROM {name}")}

    def _values(self, query: str) -> list[str]:
        return [value for (value,) in self._sqlite.execute(query)]


class SqlConnection:
    """A connection through the proxy's adapter. Call ``request``, and then ``execute``, for each statement."""

    def __init__(self, server: SqlServer) -> None:
        self._server = server
        self._transaction: _Transaction | None = None
        self._adapter = PostgresAdapter()
        self._adapter.keeps_values = True
        self._adapter.parse(struct.pack(">iHH", 9, 3, 0) + b"\0")
        self._respond(b"")

    def request(self, sql: str) -> PostgresRequest:
        message = wire.message(wire.QUERY, sql.encode() + b"\0")
        request = self._adapter.parse(message)
        assert request is not None
        request.capture = self._adapter.capture(request, message)
        return request

    async def execute(
        self, sql: str, request: PostgresRequest, before_commit: Callable[[bool], Awaitable[None]]
    ) -> tuple[Reply, RequestOutcome]:
        """Run a statement. Outside a transaction block, ``before_commit`` learns whether it has found any rows."""
        is_in_block = self._transaction is not None or sql == "BEGIN"
        self._transaction = self._transaction or self._server.begin()
        reply = Reply(sql) if sql in ("BEGIN", "COMMIT") else await self._server.execute(self._transaction, sql)
        if not is_in_block and not reply.error:
            await before_commit(not reply.tag.endswith(" 0"))
        if sql == "COMMIT" or not is_in_block:
            self.close(commits=not reply.error)
        self._respond(_encoded(reply))
        return reply, request.outcome

    def close(self, *, commits: bool = False) -> None:
        if self._transaction:
            self._server.end(self._transaction, commits=commits)
            self._transaction = None

    def _respond(self, messages: bytes) -> None:
        self._adapter.response_size(bytearray(messages + wire.message(wire.READY, b"T" if self._transaction else b"I")))


def _encoded(reply: Reply) -> bytes:
    if reply.error:
        return wire.error_response(ERRORS[reply.error], reply.error)
    width = struct.pack(">h", len(reply.columns))
    fields = [name.encode() + struct.pack(">xihihih", 0, 0, _TEXT, -1, -1, 0) for name in reply.columns]
    messages = [wire.message(wire.ROW_DESCRIPTION, width + b"".join(fields))] if fields else []
    for row in reply.rows:
        values = [struct.pack(">i", len(text)) + text for text in (str(value).encode() for value in row)]
        messages.append(wire.message(wire.ROW, width + b"".join(values)))
    return b"".join([*messages, wire.message(wire.COMPLETE, reply.tag.encode() + b"\0")])
