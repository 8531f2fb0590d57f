"""Begins and ends the consumer's transactions, with each driver and framework.

A connection is closed after any failure: after a failover, it may lead to a server that stays read-only.
"""

import inspect
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Any, Final, NamedTuple, NoReturn

from quorate.common.extras import importing
from quorate.errors import UsageError
from quorate.outbox.database import parse_database
from quorate.outbox.dialects import POSTGRESQL, Dialect

_DJANGO: Final = {"django.BaseDatabaseWrapper", "django.ConnectionProxy"}
_SQLALCHEMY: Final = {"sqlalchemy.Engine", "sqlalchemy.sessionmaker"}
_ASYNC_SQLALCHEMY: Final = {"sqlalchemy.AsyncEngine", "sqlalchemy.async_sessionmaker"}
_DRIVERS: Final = {"psycopg.Connection", "pymysql.Connection"}
_ASYNC_DRIVERS: Final = {"aiomysql.Connection", "asyncpg.Connection", "psycopg.AsyncConnection"}
_POOLS: Final = {"aiomysql.Pool", "psycopg_pool.BasePool"}


class Transaction(NamedTuple):
    """An open transaction."""

    connection: Any
    execute: Callable[[str], Any]
    """Runs a statement, even if the handler has ended the transaction."""
    session: Any = None
    """SQLAlchemy's session on the connection, which the handler gets instead."""


class Transactions:
    """The source of one consumer's transactions. Raises TypeError or UsageError if ``database`` is unsuitable."""

    def __init__(self, database: Any, is_async: bool) -> None:
        self._drivers = _ASYNC_DRIVERS if is_async else _DRIVERS
        self._connection: Any = None
        self._setup: Sequence[object] = ()
        self.begin: Callable[[], AbstractAsyncContextManager[Transaction]]
        classes = _classes(database)
        if isinstance(database, str):
            parsed = parse_database(database)
            self._setup = parsed.setup
            self.begin = partial(self._on_own_connection, _for_handler(parsed.driver_call, parsed.dialect, is_async))
        elif classes & _DJANGO and not is_async:
            self.begin = partial(_in_django, database.alias)
        elif classes & (_ASYNC_SQLALCHEMY if is_async else _SQLALCHEMY):
            sessions = database if callable(database) else None
            self.begin = partial(_in_sqlalchemy, _engine_of(sessions) if sessions else database, sessions)
        elif callable(database) and not classes & (_SQLALCHEMY | _ASYNC_SQLALCHEMY):
            self.begin = partial(self._on_own_connection, database)
        else:
            others = "AsyncEngine or async_sessionmaker" if is_async else "Engine, sessionmaker or Django's connection"
            raise TypeError(
                f"database is of type {type(database).__name__}, expected something that can reconnect: a URL, a "
                f"function that opens a connection, or an {others}"
            )

    async def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            with suppress(Exception):
                await resolved(connection.close())

    @asynccontextmanager
    async def _on_own_connection(self, connect: Callable[[], Any]) -> AsyncIterator[Transaction]:
        try:
            if self._connection is None:
                await self._open(connect)
            connection = self._connection
            # A close would look like an outage. aiomysql calls that method itself, and asyncpg's cannot be replaced.
            close = () if _classes(connection) & {"aiomysql.Connection", "asyncpg.Connection"} else ("close",)
            if hasattr(connection, "transaction"):
                # In this block, psycopg refuses commit() and rollback(). asyncpg has neither.
                async with AsyncExitStack() as stack:
                    await _enter(stack, connection.transaction())
                    stack.enter_context(_refusing(connection, *close))
                    yield Transaction(connection, _executor(connection))
            else:
                await resolved(connection.begin())
                with _refusing(connection, "begin", "commit", "rollback", *close):
                    yield Transaction(connection, _executor(connection))
                await resolved(connection.commit())
        except BaseException:
            await self.close()
            raise

    async def _open(self, connect: Callable[[], Any]) -> None:
        self._connection = connection = await resolved(connect()) if self._drivers is _ASYNC_DRIVERS else connect()
        if not _classes(connection) & self._drivers:
            expected = " or ".join(sorted(self._drivers))
            raise TypeError(f"database() has returned {type(connection).__name__}, expected {expected}")
        pool = getattr(connection, "_pool", None) or getattr(connect, "__self__", None)
        if _classes(pool) & _POOLS:
            raise UsageError("database() has returned a connection of a pool, expected one that the consumer may close")
        for statement in self._setup:
            await resolved(_executor(connection)(statement))
        if hasattr(connection, "get_autocommit"):
            # After a deadlock, MySQL would commit each further statement of the handler.
            await resolved(connection.autocommit(False))
        # If the function has left a transaction open, each of ours would be a savepoint in it, and never commit.
        if hasattr(connection, "commit"):
            await resolved(connection.commit())
        elif connection.is_in_transaction():
            raise UsageError("database() has returned a connection in a transaction, expected an idle one")


async def resolved(result: Any) -> Any:
    """Return the result of a driver's call, whether the driver is blocking or for asyncio."""
    return await result if inspect.isawaitable(result) else result


async def _enter(stack: AsyncExitStack, manager: Any) -> Any:
    return await stack.enter_async_context(manager) if hasattr(manager, "__aenter__") else stack.enter_context(manager)


def _executor(connection: Any) -> Any:
    return connection.execute if hasattr(connection, "execute") else connection.query


def _classes(value: object) -> set[str]:
    return {f"{base.__module__.partition('.')[0]}.{base.__name__}" for base in value.__class__.__mro__}


@contextmanager
def _refusing(connection: Any, *methods: str) -> Iterator[None]:
    """Keep the handler from committing half of an event, as psycopg and Django do by themselves."""

    def refuse(method: str) -> NoReturn:
        raise UsageError(f"the handler has called {method}(), expected it to leave the transaction to the consumer")

    for method in methods:
        setattr(connection, method, partial(refuse, method))
    try:
        yield
    finally:
        for method in methods:
            delattr(connection, method)


def _for_handler(connect: "partial[Any]", dialect: Dialect, is_async: bool) -> Callable[[], Any]:
    """Adapt the relay's call of the driver, so that a handler gets an ordinary connection."""
    if dialect is POSTGRESQL:
        import psycopg

        driver = psycopg.AsyncConnection if is_async else psycopg.Connection
        return partial(driver.connect, *connect.args, **connect.keywords | {"autocommit": False})
    if not is_async:
        return partial(connect, autocommit=False, use_unicode=True, client_flag=0, read_timeout=None)
    with importing("mysql", "AsyncConsumer"):
        import aiomysql  # type: ignore[import-untyped]
    parsed = connect(defer_connect=True)
    names = ("host", "port", "user", "db", "unix_socket", "charset", "init_command", "sql_mode", "connect_timeout")
    return partial(
        aiomysql.connect,
        **{name: getattr(parsed, name) for name in names},
        password=parsed.password.decode("latin-1"),  # aiomysql encodes it in this way.
        ssl=parsed.ctx if connect.keywords.get("ssl_ca") else None,
    )


def _engine_of(sessions: Any) -> Any:
    engine = sessions.kw.get("bind")
    if sessions.kw.get("binds") or not _classes(engine) & {"sqlalchemy.Engine", "sqlalchemy.AsyncEngine"}:
        raise UsageError("the sessionmaker is not bound to exactly one engine, expected sessionmaker(engine)")
    return engine


@asynccontextmanager
async def _in_sqlalchemy(engine: Any, sessions: Any) -> AsyncIterator[Transaction]:
    def execute(sql: str) -> Any:
        if connection.invalidated:
            raise ConnectionError("the connection to the database is lost")
        return connection.exec_driver_sql(sql)

    async with AsyncExitStack() as checkout:
        connection = await _enter(checkout, engine.connect())
        blocking = getattr(connection, "sync_connection", connection)
        try:
            async with AsyncExitStack() as stack:
                await _enter(stack, connection.begin())
                stack.enter_context(_refusing(blocking, "commit"))
                session = None
                if sessions:
                    # In this mode, the session's commit() only flushes.
                    session = await _enter(stack, sessions(bind=connection, join_transaction_mode="rollback_only"))
                    if session.get_bind() is not blocking:
                        raise UsageError("the session overrides get_bind, expected one that uses its bind")
                    await resolved(session.connection())
                    # These would drop the pending objects, and leave the inbox's row to commit.
                    endings = ("close", "invalidate", "reset")
                    stack.enter_context(_refusing(getattr(session, "sync_session", session), *endings))
                yield Transaction(connection, execute, session)
        except Exception:
            if not connection.closed:
                await resolved(connection.invalidate())
            raise


@asynccontextmanager
async def _in_django(alias: str) -> AsyncIterator[Transaction]:
    from django.db import connections, transaction

    connection = connections[alias]

    def execute(sql: str) -> None:
        with connection.cursor() as cursor:
            cursor.execute(sql)

    if not connection.get_autocommit():
        raise UsageError("Django's connection is in a transaction, expected AUTOCOMMIT and no atomic() around run()")
    try:
        with transaction.atomic(alias), _refusing(connection, "close"):
            yield Transaction(connection, execute)
    except Exception:
        connections.close_all()  # The handler may also read from other databases.
        raise
