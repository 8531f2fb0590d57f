"""Statements and transactions on each driver. One class serves a blocking driver and its twin for asyncio."""

import asyncio
import re
from collections.abc import Sequence
from typing import Any, NamedTuple

from quorate.errors import UsageError
from quorate.optimistic.core import Steps, Value, run
from quorate.optimistic.transactions import Transaction
from quorate.runtime.sql_drivers import kind_of, numbered, plain_cursor, sqlalchemy_has_transaction

_IN_TRANSACTION = (1, 2, 3)
"""libpq's PQTRANS_ACTIVE, PQTRANS_INTRANS and PQTRANS_INERROR."""
_SERVER_STATUS_IN_TRANS = 1
_UNQUOTABLE = re.compile(r'["`%:\\\0]')
"""Drivers find placeholders even between quotes."""


class Result(NamedTuple):
    """A statement's rows, and how many it has returned or changed."""

    rows: list[dict[str, Any]]
    matched: int


class Driver(Transaction):
    """A connection in the style of the DB-API."""

    dialect = "postgresql"

    def __init__(self, connection: Any) -> None:
        self.connection = connection

    def quoted(self, name: str) -> str:
        """Quote an identifier, which may come from a request."""
        if _UNQUOTABLE.search(name):
            raise UsageError(f"{name!r} is not a name of a table or column, expected no quote, %, : or backslash")
        # SQLite would take an unknown name between double quotes for a string.
        return f'"{name}"' if self.dialect == "postgresql" else f"`{name}`"

    def cursor(self) -> Any:
        return plain_cursor(self.connection)

    def execute(self, sql: str, parameters: Sequence[object] = ()) -> Steps[Result]:
        """Run a statement with ``%s`` for each parameter."""
        cursor = yield self.cursor()
        yield cursor.execute(sql, parameters)
        if description := cursor.description:
            names = [column[0] for column in description]
            rows = yield cursor.fetchall()
            result = Result([dict(zip(names, row, strict=True)) for row in rows], len(rows))
        else:
            result = Result([], cursor.rowcount)
        yield cursor.close()
        return result

    def commit(self) -> Steps[None]:
        yield self.connection.commit()

    def rollback(self) -> Steps[None]:
        yield self.connection.rollback()


class _Psycopg(Driver):
    def begin(self) -> Steps[bool]:
        if getattr(self.connection.info, "pipeline_status", None):
            raise UsageError("the connection is in pipeline mode, expected one that returns each result at once")
        if self.connection.info.transaction_status in _IN_TRANSACTION:
            return False
        if self.connection.autocommit:
            try:
                yield from self.execute("begin")
            except asyncio.CancelledError:
                yield from self.rollback()  # Otherwise the caller's later statements would never be committed.
                raise
        return True


class _Psycopg3(_Psycopg):
    """One cursor serves the attempt, because a new one, and its ``description``, are expensive."""

    def __init__(self, connection: Any) -> None:
        from psycopg.rows import dict_row

        super().__init__(connection)
        self._cursor = plain_cursor(connection)
        self._cursor.row_factory = dict_row

    def execute(self, sql: str, parameters: Sequence[object] = ()) -> Steps[Result]:
        yield self._cursor.execute(sql, parameters or None)
        rows = [] if self._cursor.rownumber is None else (yield self._cursor.fetchall())
        return Result(rows, self._cursor.rowcount)


class _Psycopg2(_Psycopg):
    """In autocommit mode, the connection's own methods do nothing."""

    def commit(self) -> Steps[None]:
        yield from self.execute("commit") if self.connection.autocommit else super().commit()

    def rollback(self) -> Steps[None]:
        yield from self.execute("rollback") if self.connection.autocommit else super().rollback()


class _Asyncpg(Driver):
    def begin(self) -> Steps[bool]:
        if self.connection.is_in_transaction():
            return False
        self._transaction = self.connection.transaction()
        try:
            yield self._transaction.start()
        except asyncio.CancelledError:
            # asyncpg refuses to roll this transaction back, and the caller's later statements would be lost in it.
            self.connection.terminate()
            raise
        return True

    def execute(self, sql: str, parameters: Sequence[object] = ()) -> Steps[Result]:
        if sql.startswith("update"):
            sql += " returning 1"
        rows = yield self.connection.fetch(numbered(sql, "$"), *parameters)
        return Result([dict(row) for row in rows], len(rows))

    def commit(self) -> Steps[None]:
        yield self._transaction.commit()

    def rollback(self) -> Steps[None]:
        yield self._transaction.rollback()


class _MySql(Driver):
    dialect = "mysql"

    def begin(self) -> Steps[bool]:
        if not (autocommit := self.connection.get_autocommit()):
            # A query begins a transaction, but the drivers ignore the status that comes with its rows.
            yield self.connection.ping(False)
        if self.connection.server_status & _SERVER_STATUS_IN_TRANS:
            return False
        if autocommit:
            yield self.connection.begin()
        return True


class _Sqlite(Driver):
    dialect = "sqlite"

    def begin(self) -> Steps[bool]:
        if self.connection.in_transaction:
            return False
        yield from self.execute("begin")
        return True

    def cursor(self) -> Any:
        cursor = self.connection.cursor()
        cursor.row_factory = None
        return cursor

    def execute(self, sql: str, parameters: Sequence[object] = ()) -> Steps[Result]:
        return super().execute(sql.replace("%s", "?"), parameters)

    def commit(self) -> Steps[None]:
        yield from self.execute("commit")

    def rollback(self) -> Steps[None]:
        yield from self.execute("rollback")


class _SqlAlchemy(Driver):
    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self.dialect = connection.dialect.name

    def begin(self) -> Steps[bool]:
        if self.connection.in_transaction():
            return False
        yield self.connection.begin()
        return True

    def execute(self, sql: str, parameters: Sequence[object] = ()) -> Steps[Result]:
        from sqlalchemy import text

        refuse_autocommit(self.connection)
        named = {f"p{number}": value for number, value in enumerate(parameters, 1)}
        result = yield self.connection.execute(text(numbered(sql, ":p")), named)
        if not result.returns_rows:
            return Result([], result.rowcount)
        rows = [dict(row) for row in result.mappings()]
        return Result(rows, len(rows))


_DRIVERS: dict[str, type[Driver]] = {
    "aiomysql.Connection": _MySql,
    "asyncpg.Connection": _Asyncpg,
    "asyncpg.PoolConnectionProxy": _Asyncpg,
    "psycopg.AsyncConnection": _Psycopg3,
    "psycopg.Connection": _Psycopg3,
    "psycopg2.connection": _Psycopg2,
    "pymysql.Connection": _MySql,
    "sqlalchemy.Connection": _SqlAlchemy,
    "sqlite3.Connection": _Sqlite,
}


def driver_of(connection: Any) -> Driver:
    """Wrap a connection. Raises TypeError."""
    if (kind := kind_of(connection)) not in _DRIVERS:
        raise TypeError(f"Row got a {kind}, expected a connection or an engine; use SqlAlchemyRow or DjangoRow")
    return _DRIVERS[kind](connection)


def refuse_autocommit(connection: Any) -> None:
    """Raise UsageError if SQLAlchemy's connection could not roll an attempt back."""
    if not sqlalchemy_has_transaction(connection):
        raise UsageError("the connection has the isolation level AUTOCOMMIT, expected one that can roll back")


async def run_in_greenlet(steps: Steps[Value]) -> Value:
    """Run steps on the blocking object behind one of SQLAlchemy's objects for asyncio, as its ``run_sync`` does."""
    from sqlalchemy.util import await_only, greenlet_spawn

    return await greenlet_spawn(run, steps, await_only)
