"""A row with a version column.

An attempt is a transaction of its own, or a savepoint in the caller's transaction. Either way, what ``change`` writes
on the same connection is kept only if the row is written.

A write that matches no row is not always a conflict. So the attempt is rolled back, and the row is read again. If it
still has the same version, no other writer is to blame, and another attempt would fail in the same way.
"""

import copy
import warnings
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from functools import partial
from typing import Any, Final

from quorate.errors import UsageError
from quorate.optimistic.core import Resource, Versioned
from quorate.optimistic.errors import ConflictError, NotWritableError
from quorate.optimistic.ownership import joins_transaction
from quorate.optimistic.retry import Retry
from quorate.optimistic.statements import Address, Statements
from quorate.optimistic.transactions import committing, joining, unbroken
from quorate.optimistic.versions import compare
from quorate.sql import drivers
from quorate.sql.adapter import Adapter, Columns

type _Write = Callable[[Statements, Columns], Awaitable[Columns]]
"""Updates or deletes a row that has been read, and returns the result. Raises _NoMatchError."""

_users: Final[dict[int, object]] = {}
"""The call that is using each connection, by the connection's ``id``."""
_enclosing_calls: Final[ContextVar[tuple[object, ...]]] = ContextVar("enclosing_calls", default=())


class _NoMatchError(Exception):
    """The write has matched no row."""


class RowValues(dict[str, Any]):
    """The columns of a row by name, as ``change`` gets them.

    Attributes:
        connection: The connection or session of this attempt. Pass it to ``outbox.add``, or run other statements on it.
    """

    connection: Any


class Row(Resource[Any]):
    """A row in PostgreSQL, MySQL, MariaDB or SQLite.

    ``change`` gets the row as ``RowValues``, and returns a dict of the columns to set. It may also modify the row and
    return it, because only the columns that differ are written. Values are read as the driver returns them, and a dict
    or list is encoded for a JSON column. The result of an update is read back, so it includes the work of triggers.

    An update bypasses your ORM, so it does not convert values, refresh instances or send signals. ``change`` must not
    commit or roll back.

    Args:
        connection: A connection of psycopg, psycopg2, asyncpg, PyMySQL, aiomysql, sqlite3 or Django, or a connection,
            session, engine or session maker of SQLAlchemy. Threads and tasks must not share a connection or session.
        table: The table's name, or ``schema.table``.
        key: The columns and values that identify the row.
        version_column: An integer column, which every writer must increase. A trigger may set it, but ``change``
            cannot.

    Raises:
        TypeError: The connection has an unsupported type.
        UsageError: The key is empty.

    Examples:
        >>> def sell(row):
        ...     outbox.add(row.connection, "stock", row["item"], "sold", {"units": 1})
        ...     return {"units": row["units"] - 1}
        >>> optimistic.update(optimistic.Row(engine, "stock", {"item": "apples"}), sell).version
        '2'
    """

    def __init__(
        self, connection: Any, table: str, key: Mapping[str, object], *, version_column: str = "version"
    ) -> None:
        if not key or not hasattr(key, "keys"):
            raise UsageError(f"the key for {table} is {key!r}, expected columns with values, such as {{'id': 7}}")
        self.is_async = drivers.is_async(connection)
        self._source = connection
        self._address = Address(table, dict(key), version_column)

    def __str__(self) -> str:
        return str(self._address)

    async def _read(self) -> Versioned[Any]:
        async with drivers.connected(self._source) as adapter:
            with _exclusive(adapter.connection):
                return await self._select(adapter)

    async def _update(self, change: Callable[[Any], Any], version: str | None, retry: Retry | None) -> Versioned[Any]:
        return await self._write(partial(self._change_row, change), version, retry)

    async def _delete(self, version: str | None, retry: Retry | None) -> Versioned[Any]:
        return await self._write(_delete_row, version, retry)

    async def _write(self, write: _Write, version: str | None, retry: Retry | None) -> Versioned[Any]:
        async with drivers.connected(self._source) as adapter:
            with _exclusive(adapter.connection):
                attempt = partial(self._attempt, adapter, write, version)
                # A session from a factory is only in a transaction if it is bound to a connection, as in tests.
                is_own = drivers.is_factory(self._source)
                if not await (adapter.in_transaction() if is_own else joins_transaction(adapter, self)):
                    return await self._repeat(partial(attempt, joins=False), retry)
                if retry is not None:
                    warnings.warn(
                        "retry= has no effect in a declared transaction; retry the whole transaction", stacklevel=5
                    )
                async with joining(adapter, str(self)):
                    return await attempt(joins=True)

    async def _attempt(self, adapter: Adapter, write: _Write, version: str | None, *, joins: bool) -> Versioned[Any]:
        statements = Statements(adapter, self._address)
        try:
            async with nullcontext() if joins else committing(adapter, self):
                row = await statements.select(limits_waits=not joins)
                compare(statements.version, version, self)
                async with adapter.savepoint() if joins else nullcontext():
                    row = await write(statements, row)
            return Versioned(row, str(statements.version))
        except _NoMatchError:
            pass
        latest = await self._select(adapter, latest=True)
        if latest.version == str(statements.version):
            raise NotWritableError(
                f"the write to {self} matched no row, although no other writer has changed it; either a row-level "
                "policy or a trigger prevents the write, or change has itself deleted the row or increased its version"
            )
        compare(latest.version, version, self)
        raise ConflictError(f"{self} no longer has the version {statements.version}")

    async def _select(self, adapter: Adapter, *, latest: bool = False) -> Versioned[Any]:
        """Read the row in the caller's transaction if there is one. Otherwise, leave no transaction open afterwards."""
        statements = Statements(adapter, self._address)
        async with nullcontext() if await adapter.in_transaction() else adapter.reading():
            row = await statements.select(latest=latest)
        return Versioned(row, str(statements.version))

    async def _change_row(self, change: Callable[[Any], Any], statements: Statements, row: Columns) -> Columns:
        adapter, old_version = statements.adapter, statements.version
        values = RowValues({name: _copy(value) for name, value in row.items()})
        values.connection = adapter.connection
        async with nullcontext() if adapter.vendor == "postgresql" else unbroken(adapter, self):
            returned = await self._apply(change, values)
        if not isinstance(returned, Mapping):
            raise UsageError(f"change returned {type(returned).__name__} for {self}, expected a dict of columns to set")
        changes = {name: value for name, value in returned.items() if name not in row or _differs(value, row[name])}
        if not await statements.update(changes):
            raise _NoMatchError
        # Read the row again, because RETURNING would miss the work of an AFTER trigger and does not exist in MySQL.
        written = await statements.select()
        if statements.version == old_version:
            raise UsageError(f"{self} has kept the version {old_version} after the update; check the table's triggers")
        return written


async def _delete_row(statements: Statements, row: Columns) -> Columns:
    if not await statements.delete():
        raise _NoMatchError
    return row


def _copy(value: object) -> object:
    """Copy a value, so that a modification in place shows as a difference."""
    try:
        return copy.deepcopy(value)
    except TypeError:  # psycopg2's memoryview and asyncpg's Record are read-only, so they need no copy.
        return value


def _differs(new: object, old: object) -> bool:
    if new is old:
        return False
    # Compare the reprs too, because 1 == True in Python but not in JSON. Use "is not True", because comparing NumPy
    # arrays does not return a bool.
    return repr(new) != repr(old) or (new == old) is not True


@contextmanager
def _exclusive(connection: object) -> Iterator[None]:
    """Raise UsageError if another thread or task is using the connection.

    A rollback by one of them would undo the other's write. Nested calls from inside ``change`` are allowed.
    """
    call, enclosing_calls = object(), _enclosing_calls.get()
    user = _users.setdefault(id(connection), call)
    if user is not call and user not in enclosing_calls:
        raise UsageError("another thread or task is using the connection, expected one for each of them, or an engine")
    _users[id(connection)] = call
    token = _enclosing_calls.set((*enclosing_calls, call))
    try:
        yield
    finally:
        if user is call:
            del _users[id(connection)]
        elif id(connection) in _users:
            _users[id(connection)] = user
        _enclosing_calls.reset(token)
