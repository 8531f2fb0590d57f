"""Runs statements in the caller's transaction, on the connections and sessions of the common drivers and frameworks.

An operation is a generator of statements, so that it serves blocking and asyncio callers alike. A connection is
recognized by the names of its classes, and no driver is imported unless the caller uses it.
"""

import itertools
import re
from collections.abc import Awaitable, Callable, Generator, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar

from quorate.errors import UsageError
from quorate.outbox.dialects import MYSQL, POSTGRESQL, Dialect, dialect_of

Value = TypeVar("Value")
_IDLE, _ACTIVE = 0, 1
"""libpq's PQTRANS_IDLE and PQTRANS_ACTIVE. A pipeline is active, in a transaction or not, until it is synchronized."""
_IN_TRANSACTION: Final = 1
"""MySQL's SERVER_STATUS_IN_TRANS."""


class NoTransactionError(UsageError):
    """The connection is in autocommit mode and outside a transaction. Nothing was written."""


class Statement(NamedTuple):
    """A statement with ``%s`` for each parameter."""

    sql: str
    parameters: Sequence[object]
    returns_rows: bool = False


class Result(NamedTuple):
    """The first column of a statement's rows, and the number of rows that it has returned or changed."""

    values: Sequence[Any]
    rows: int


Steps = Generator[Statement, Result, Value]


def run(connection: Any, operation: Callable[[Dialect], Steps[Value]]) -> Value:
    """Run an operation on a blocking connection. Raises NoTransactionError, TypeError or the driver's errors."""
    execute: Callable[[Statement], Result]
    match _kind(connection):
        case "psycopg.Connection" | "psycopg2.connection":
            if connection.autocommit and connection.info.transaction_status == _ACTIVE:
                with connection.pipeline() as pipeline:
                    pipeline.sync()
            _require_transaction(not connection.autocommit or connection.info.transaction_status != _IDLE)
            dialect, execute = POSTGRESQL, partial(_execute, partial(_plain_cursor, connection))
        case "pymysql.Connection":
            _require_transaction(not connection.get_autocommit() or connection.server_status & _IN_TRANSACTION)
            dialect, execute = MYSQL, partial(_execute, partial(_plain_cursor, connection))
        case "django.ConnectionProxy" | "django.BaseDatabaseWrapper":
            _require_transaction(not connection.get_autocommit())
            dialect, execute = dialect_of(connection.vendor), partial(_execute, connection.cursor)
        case "sqlalchemy.scoped_session":
            return run(connection(), operation)
        case "sqlalchemy.Session":
            if getattr(connection, "binds", None):
                raise TypeError(
                    "the session has several databases, expected the connection of the one that you change: "
                    "session.connection(bind_arguments={'mapper': YourModel})"
                )
            # The session's pending changes take their row locks first, which decide the order of events.
            connection.flush()
            return run(connection.connection(), operation)
        case "sqlalchemy.Connection":
            dialect, driver = dialect_of(connection.dialect.name), connection.connection.dbapi_connection
            _require_transaction(
                not (driver.get_autocommit() if hasattr(driver, "get_autocommit") else driver.autocommit)
            )
            execute = partial(_execute_in_sqlalchemy, connection)
        case kind:
            raise TypeError(f"{kind} is for asyncio; await add_async or Inbox.record_async instead")
    steps = operation(dialect)
    try:
        statement = next(steps)
        while True:
            statement = steps.send(execute(statement))
    except StopIteration as end:
        value: Value = end.value
        return value


async def run_async(connection: Any, operation: Callable[[Dialect], Steps[Value]]) -> Value:
    """Run an operation on a connection for asyncio. Raises NoTransactionError, TypeError or the driver's errors."""
    execute: Callable[[Statement], Awaitable[Result]]
    value: Value
    match _kind(connection):
        case "psycopg.AsyncConnection":
            if connection.autocommit and connection.info.transaction_status == _ACTIVE:
                async with connection.pipeline() as pipeline:
                    await pipeline.sync()
            _require_transaction(not connection.autocommit or connection.info.transaction_status != _IDLE)
            dialect, execute = POSTGRESQL, partial(_execute_async, connection)
        case "aiomysql.Connection":
            _require_transaction(not connection.get_autocommit() or connection.get_transaction_status())
            dialect, execute = MYSQL, partial(_execute_async, connection)
        case "asyncpg.Connection" | "asyncpg.PoolConnectionProxy":
            _require_transaction(connection.is_in_transaction())
            dialect, execute = POSTGRESQL, partial(_execute_in_asyncpg, connection)
        case "sqlalchemy.async_scoped_session":
            return await run_async(connection(), operation)
        case "sqlalchemy.AsyncSession" | "sqlalchemy.AsyncConnection":
            value = await connection.run_sync(run, operation)
            return value
        case kind:
            raise TypeError(f"{kind} is blocking; call add or Inbox.record instead")
    steps = operation(dialect)
    try:
        statement = next(steps)
        while True:
            statement = steps.send(await execute(statement))
    except StopIteration as end:
        value = end.value
        return value


_KINDS: Final = {
    "aiomysql": ("Connection",),
    "asyncpg": ("Connection", "PoolConnectionProxy"),
    "django": ("BaseDatabaseWrapper", "ConnectionProxy"),
    "psycopg": ("AsyncConnection", "Connection"),
    "psycopg2": ("connection",),
    "pymysql": ("Connection",),
    "sqlalchemy": (
        "AsyncConnection",
        "AsyncSession",
        "Connection",
        "Session",
        "async_scoped_session",
        "scoped_session",
    ),
}


def _kind(connection: object) -> str:
    for base in connection.__class__.__mro__:
        if base.__name__ in _KINDS.get(package := base.__module__.partition(".")[0], ()):
            return f"{package}.{base.__name__}"
    raise TypeError(
        f"the connection is of type {type(connection).__module__}.{type(connection).__name__}, expected the connection "
        f"or session of the transaction, from one of these packages: {', '.join(_KINDS)}"
    )


def _require_transaction(is_open: object) -> None:
    if not is_open:
        raise NoTransactionError(
            "the connection is in autocommit mode, so the row would not commit together with your changes; "
            "begin a transaction first"
        )


def _plain_cursor(connection: Any) -> Any:
    """Return a cursor that takes ``%s`` and returns tuples, whatever the connection's own kind of cursor is."""
    match _kind(connection):
        case "psycopg2.connection":
            from psycopg2.extensions import cursor

            return connection.cursor(cursor_factory=cursor)
        case "pymysql.Connection":
            from pymysql.cursors import Cursor

            return connection.cursor(Cursor)
        case "aiomysql.Connection":
            import aiomysql  # type: ignore[import-untyped]

            return connection.cursor(aiomysql.Cursor)
        case kind:
            import psycopg

            factory: Any = psycopg.Cursor if kind == "psycopg.Connection" else psycopg.AsyncCursor
            return factory(connection, row_factory=psycopg.rows.tuple_row)


def _result(rows: Sequence[Sequence[Any]]) -> Result:
    return Result([row[0] for row in rows], len(rows))


def _execute(open_cursor: Callable[[], Any], statement: Statement) -> Result:
    with open_cursor() as cursor:
        cursor.execute(statement.sql, statement.parameters)
        return _result(cursor.fetchall()) if statement.returns_rows else Result((), cursor.rowcount)


async def _execute_async(connection: Any, statement: Statement) -> Result:
    async with _plain_cursor(connection) as cursor:
        await cursor.execute(statement.sql, statement.parameters)
        return _result(await cursor.fetchall()) if statement.returns_rows else Result((), cursor.rowcount)


def _numbered(sql: str, prefix: str) -> str:
    numbers = itertools.count(1)
    return re.sub("%s", lambda _: f"{prefix}{next(numbers)}", sql)


async def _execute_in_asyncpg(connection: Any, statement: Statement) -> Result:
    return _result(await connection.fetch(_numbered(statement.sql, "$"), *statement.parameters))


def _execute_in_sqlalchemy(connection: Any, statement: Statement) -> Result:
    from sqlalchemy import text

    parameters = {f"p{number}": value for number, value in enumerate(statement.parameters, 1)}
    result = connection.execute(text(_numbered(statement.sql, ":p")), parameters)
    return _result(result.all()) if statement.returns_rows else Result((), result.rowcount)
