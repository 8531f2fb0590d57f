"""Runs statements in the caller's transaction, on the connections and sessions of the common drivers and frameworks.

An operation is a generator of statements, so that it serves blocking and asyncio callers alike. A connection is
recognized by the names of its classes, and no driver is imported unless the caller uses it.
"""

import sys
from collections.abc import Awaitable, Callable, Coroutine, Generator, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any, NamedTuple, TypeVar

from quorate.errors import UsageError
from quorate.outbox import guards
from quorate.outbox.dialects import MYSQL, POSTGRESQL, SQLITE, Dialect, dialect_of
from quorate.runtime.sql_drivers import (
    kind_of,
    numbered,
    plain_cursor,
    sqlalchemy_has_transaction,
    sqlite_has_transaction,
)

Value = TypeVar("Value")
_IDLE, _ACTIVE = 0, 1
"""libpq's PQTRANS_IDLE and PQTRANS_ACTIVE. A pipeline is active, in a transaction or not, until it is synchronized."""


class NoTransactionError(UsageError):
    """The connection is outside a transaction. Nothing was written."""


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
    match kind_of(connection):
        case "psycopg.Connection" | "psycopg2.connection":
            if connection.autocommit and connection.info.transaction_status == _ACTIVE:
                with connection.pipeline() as pipeline:
                    pipeline.sync()
            _require_transaction(not connection.autocommit or connection.info.transaction_status != _IDLE)
            dialect, execute = POSTGRESQL, partial(_execute, partial(plain_cursor, connection))
        case "pymysql.Connection":
            _require_transaction(not connection.get_autocommit() or connection.server_status & guards.IN_TRANSACTION)
            dialect, execute = MYSQL, partial(_execute, partial(plain_cursor, connection))
        case "sqlite3.Connection":
            _require_transaction(sqlite_has_transaction(connection))
            dialect, execute = SQLITE, partial(_execute_in_sqlite, connection)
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
            dialect, execute = dialect_of(connection.dialect.name), partial(_execute_in_sqlalchemy, connection)
            _require_transaction(sqlalchemy_has_transaction(connection))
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


def run_async(
    connection: Any, operation: Callable[[Dialect], Steps[Value]], *, adds_event: bool = False
) -> Coroutine[Any, Any, Value]:
    """Return a coroutine that runs an operation, and that has to finish before the transaction can commit.

    The application must be the caller's caller. Raises NoTransactionError, TypeError or the driver's errors.
    """
    connection = _unproxied(connection)
    if "async" not in (kind := kind_of(connection)).lower() and kind != "aiomysql.Connection":
        raise TypeError(f"{kind} is blocking; call add or Inbox.record instead")
    if kind == "asyncpg.Connection":
        _require_transaction(connection.is_in_transaction())

    async def run_operation() -> Value:
        value = await _run_async(connection, operation)
        if adds_event:
            expect_commit(connection)
        return value

    function, caller = sys._getframe(1), sys._getframe(2)
    description = f"{function.f_code.co_name}() at {caller.f_code.co_filename}:{caller.f_lineno}"
    return guards.expect_await(connection, kind, description, run_operation)


def refuse_unguarded_begin(connection: Any) -> None:
    """Raise NoTransactionError if an event would begin a transaction of psycopg2, whose end cannot be observed."""
    is_implicit = kind_of(connection) == "psycopg2.connection" and not connection.autocommit
    if is_implicit and connection.info.transaction_status == _IDLE:
        raise NoTransactionError(
            "the event would be the first statement of a new transaction, which psycopg2 discards silently unless "
            "you commit it; add it after your change, and before its commit"
        )


def expect_commit(connection: Any) -> None:
    """Make the connection report an event if it is closed before the end of its current transaction."""
    connection = _unproxied(connection)
    if not (kind := kind_of(connection)).startswith("django."):
        guards.expect_commit(connection, kind)
    elif not connection.in_atomic_block:
        with suppress(TypeError):  # Django also has other drivers, such as mysqlclient.
            expect_commit(connection.connection)


def _unproxied(connection: Any) -> Any:
    match kind_of(connection):
        case "sqlalchemy.scoped_session" | "sqlalchemy.async_scoped_session":
            return connection()
        case "asyncpg.PoolConnectionProxy":
            connection.is_closed()  # This raises asyncpg's error if the connection is back in its pool.
            return connection._con
    return connection


async def _run_async(connection: Any, operation: Callable[[Dialect], Steps[Value]]) -> Value:
    execute: Callable[[Statement], Awaitable[Result]]
    value: Value
    match kind_of(connection):
        case "psycopg.AsyncConnection":
            if connection.autocommit and connection.info.transaction_status == _ACTIVE:
                async with connection.pipeline() as pipeline:
                    await pipeline.sync()
            _require_transaction(not connection.autocommit or connection.info.transaction_status != _IDLE)
            dialect, execute = POSTGRESQL, partial(_execute_async, connection)
        case "aiomysql.Connection":
            _require_transaction(not connection.get_autocommit() or connection.get_transaction_status())
            dialect, execute = MYSQL, partial(_execute_async, connection)
        case "asyncpg.Connection":
            dialect, execute = POSTGRESQL, partial(_execute_in_asyncpg, connection)
        case _:
            value = await connection.run_sync(run, operation)
            return value
    steps = operation(dialect)
    try:
        statement = next(steps)
        while True:
            statement = steps.send(await execute(statement))
    except StopIteration as end:
        value = end.value
        return value


def _require_transaction(is_open: object) -> None:
    if not is_open:
        raise NoTransactionError(
            "the connection is in autocommit mode, so the row would not commit together with your changes; "
            "begin a transaction first"
        )


def _result(rows: Sequence[Sequence[Any]]) -> Result:
    return Result([row[0] for row in rows], len(rows))


def _execute(open_cursor: Callable[[], Any], statement: Statement) -> Result:
    with open_cursor() as cursor:
        cursor.execute(statement.sql, statement.parameters)
        return _result(cursor.fetchall()) if statement.returns_rows else Result((), cursor.rowcount)


async def _execute_async(connection: Any, statement: Statement) -> Result:
    async with plain_cursor(connection) as cursor:
        await cursor.execute(statement.sql, statement.parameters)
        return _result(await cursor.fetchall()) if statement.returns_rows else Result((), cursor.rowcount)


def _execute_in_sqlite(connection: Any, statement: Statement) -> Result:
    with closing(connection.execute(statement.sql.replace("%s", "?"), statement.parameters)) as cursor:
        return Result((), cursor.rowcount)  # No statement for SQLite returns rows.


async def _execute_in_asyncpg(connection: Any, statement: Statement) -> Result:
    return _result(await connection.fetch(numbered(statement.sql, "$"), *statement.parameters))


def _execute_in_sqlalchemy(connection: Any, statement: Statement) -> Result:
    from sqlalchemy import text

    parameters = {f"p{number}": value for number, value in enumerate(statement.parameters, 1)}
    result = connection.execute(text(numbered(statement.sql, ":p")), parameters)
    return _result(result.all()) if statement.returns_rows else Result((), result.rowcount)
