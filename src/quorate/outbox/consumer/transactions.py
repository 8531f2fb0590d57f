"""Opens the consumer's connections, and lends them to the handler.

A connection is closed after any failure. There are two reasons: after a failover it may be connected to a read-only
server, and a task that the failed handler started may still be using it.

The handler must leave the end of the transaction to the consumer. psycopg and Django enforce that by themselves, and
asyncpg has no method to commit. For SQLAlchemy, event listeners enforce the rule. For the MySQL drivers, a wrapper
around the connection enforces it.

This is what happens if a handler tries to end the transaction:

- ``commit()`` on a SQLAlchemy session is allowed. The session flushes its changes and expires its ORM objects, but the
  real commit happens after the handler returns. ``after_commit`` listeners therefore run too early.
- After any other call to ``commit()``, ``rollback()`` or ``close()``, the attempt fails, and nothing is committed.
- If the handler catches an error that has aborted the transaction, the attempt fails. If the error was a MySQL
  deadlock, the event becomes a dead letter that is not retried.
- PostgreSQL refuses a ``COMMIT`` that the handler executes. MySQL commits, as it does for DDL such as ``CREATE TABLE``.
  If the handler then fails, the event becomes a dead letter that is not retried.
- If the handler executes ``ROLLBACK`` and then returns, the event becomes a dead letter that is not retried. If it
  raises an exception instead, the event is retried, so anything that it committed after the rollback happens again.
"""

import logging
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext, suppress
from functools import partial
from typing import Any, Final, NamedTuple, NoReturn

from quorate.common.extras import importing
from quorate.errors import UsageError
from quorate.outbox.database import parse_database
from quorate.outbox.dialects import POSTGRESQL, Dialect, checked_name
from quorate.runtime.coroutines import enter, resolved
from quorate.sql import drivers
from quorate.sql.adapter import Adapter, Stage
from quorate.sql.drivers import class_names

log = logging.getLogger(__name__)

_FLUSHES_MAX = 100

_DJANGO: Final = {"django.BaseDatabaseWrapper", "django.ConnectionProxy"}
_DRIVERS: Final = {"psycopg.Connection", "pymysql.Connection"}
_ASYNC_DRIVERS: Final = {"aiomysql.Connection", "asyncpg.Connection", "psycopg.AsyncConnection"}
_POOLS: Final = {"aiomysql.Pool", "psycopg_pool.BasePool"}


class Transaction(NamedTuple):
    """An open transaction."""

    adapter: Adapter
    lend: Callable[[], AbstractAsyncContextManager[Any]]
    """Provides the connection, session or distributed transaction for one call of the handler."""


class Transactions:
    """The source of one consumer's transactions. Raises TypeError or UsageError if ``database`` is unsuitable."""

    def __init__(self, database: Any, is_async: bool, coordinator: Any = None) -> None:
        self._is_async = is_async
        self._adapter: Adapter | None = None
        self._setup: Sequence[Any] = ()
        self.begin: Callable[[], AbstractAsyncContextManager[Transaction]]
        if coordinator is not None:
            if "quorate.Coordinator" not in class_names(coordinator) or hasattr(coordinator, "__aenter__") != is_async:
                raise TypeError("coordinator is invalid, expected a Coordinator that uses asyncio if the consumer does")
            self.begin = partial(_in_two_phase_commit, coordinator, checked_name("database", database))
        elif isinstance(database, str):
            parsed = parse_database(database)
            self._setup = parsed.setup
            self.begin = partial(self._on_own_connection, _for_handler(parsed.driver_call, parsed.dialect, is_async))
        elif class_names(database) & _DJANGO and not is_async:
            self.begin = partial(_in_django, database)
        elif drivers.is_factory(database) and drivers.is_async(database) == is_async:
            sessions = database if callable(database) else None
            self.begin = partial(_in_sqlalchemy, _engine_of(sessions) if sessions else database, sessions)
        elif callable(database) and not drivers.is_factory(database):
            self.begin = partial(self._on_own_connection, database)
        else:
            others = "AsyncEngine or async_sessionmaker" if is_async else "Engine, sessionmaker or Django's connection"
            raise TypeError(
                f"database is of type {type(database).__name__}, expected something that can reconnect: a URL, a "
                f"function that opens a connection, or an {others}"
            )

    async def close(self) -> None:
        adapter, self._adapter = self._adapter, None
        if adapter is not None:
            with suppress(Exception):
                await resolved(adapter.connection.close())

    @asynccontextmanager
    async def _on_own_connection(self, connect: Callable[[], Any]) -> AsyncIterator[Transaction]:
        try:
            adapter = self._adapter or await self._open(connect)
            if adapter.vendor == "postgresql" and await adapter.in_transaction():
                # A transaction is already open. Ours would become a savepoint in it, and would never commit.
                raise ConnectionError("the connection is lost, or a task has used it after the end of its handler")
            lent = _LentConnection(adapter.connection) if adapter.vendor == "mysql" else adapter.connection
            async with adapter.transaction():
                yield Transaction(adapter, lambda: nullcontext(lent))
        except BaseException:
            await self.close()
            raise

    async def _open(self, connect: Callable[[], Any]) -> Adapter:
        if class_names(getattr(connect, "__self__", None)) & _POOLS:
            raise UsageError("database() returns a connection of a pool, expected one that the consumer may close")
        connection = await resolved(connect()) if self._is_async else connect()
        expected = _ASYNC_DRIVERS if self._is_async else _DRIVERS
        if not class_names(connection) & expected:
            with suppress(Exception):
                await resolved(connection.close())
            names = " or ".join(sorted(expected))
            raise TypeError(f"database() has returned {type(connection).__name__}, expected {names}")
        self._adapter = adapter = drivers.adapt(connection)
        for statement in self._setup:
            await adapter.execute(statement)
        if adapter.vendor == "mysql":
            # With autocommit on, MySQL would commit each statement that the handler runs after a deadlock.
            await resolved(connection.autocommit(False))
        # If ``connect`` has left a transaction open, our transactions would become savepoints in it, and never commit.
        if hasattr(connection, "commit"):
            await resolved(connection.commit())
        elif await adapter.in_transaction():
            raise UsageError("database() has returned a connection in a transaction, expected an idle one")
        return adapter


class _LentConnection:
    """A connection of PyMySQL or aiomysql without the methods that end its transaction. It passes ``isinstance``."""

    def __init__(self, connection: Any) -> None:
        object.__setattr__(self, "connection", connection)

    def __getattribute__(self, name: str) -> Any:
        if name in ("autocommit", "begin", "close", "commit", "rollback"):
            return partial(_refuse, name)
        return getattr(object.__getattribute__(self, "connection"), name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(object.__getattribute__(self, "connection"), name, value)


def _refuse(method: str, *_: object) -> NoReturn:
    raise UsageError(f"the handler has called {method}(), expected it to leave the transaction to the consumer")


def _for_handler(connect: partial[Any], dialect: Dialect, is_async: bool) -> Callable[[], Any]:
    """Adapt the relay's ``connect`` arguments, so that the handler gets a connection with the usual defaults."""
    if dialect is POSTGRESQL:
        import psycopg

        driver = psycopg.AsyncConnection if is_async else psycopg.Connection
        keywords: dict[str, Any] = connect.keywords | {"autocommit": False}
        return partial(driver.connect, *connect.args, **keywords)
    if not is_async:
        return partial(connect, autocommit=False, use_unicode=True, client_flag=0, read_timeout=None)
    with importing("mysql", "AsyncConsumer"):
        from pymysql.constants import CLIENT

        from quorate.sql.aiomysql_tls import TlsConnection
    parsed = connect(defer_connect=True)
    names = ("host", "port", "user", "db", "unix_socket", "charset", "init_command", "sql_mode", "connect_timeout")
    return partial(
        TlsConnection.open,
        not parsed.client_flag & CLIENT.SSL,
        **{name: getattr(parsed, name) for name in names},
        password=parsed.password.decode("latin-1"),  # aiomysql encodes the password as Latin-1.
        ssl=parsed.ctx if parsed.ssl else None,
    )


@asynccontextmanager
async def _in_two_phase_commit(coordinator: Any, participant: str) -> AsyncIterator[Transaction]:
    """Make the inbox's database a branch of a distributed transaction, in which the handler can enlist others."""
    async with AsyncExitStack() as stack:
        transaction = await enter(stack, coordinator.transaction())
        adapter = drivers.adapt(await resolved(transaction.enlist(participant)))
        yield Transaction(adapter, lambda: nullcontext(transaction))


def _engine_of(sessions: Any) -> Any:
    engine = sessions.kw.get("bind")
    if sessions.kw.get("binds") or not drivers.is_factory(engine):
        raise UsageError("the sessionmaker is not bound to exactly one engine, expected sessionmaker(engine)")
    drivers.adapt(sessions())  # This raises TypeError for a session class that can use several databases.
    return engine


@asynccontextmanager
async def _in_sqlalchemy(engine: Any, sessions: Any) -> AsyncIterator[Transaction]:
    async with drivers.connected(engine) as adapter, AsyncExitStack() as stack:
        lent: list[Any] = []

        @asynccontextmanager
        async def lend() -> AsyncIterator[Any]:
            if sessions:
                # In this mode, the session's commit() only flushes.
                lent.append(
                    await enter(stack, sessions(bind=adapter.connection, join_transaction_mode="rollback_only"))
                )
            async with _lend_sqlalchemy(adapter), _lend_session(*lent) if lent else nullcontext():
                yield lent[0] if lent else adapter.connection

        try:
            async with adapter.transaction():
                yield Transaction(adapter, lend)
                for session in lent:
                    await _commit_with(session, adapter)
        except Exception:
            if not adapter.connection.closed:
                await resolved(adapter.connection.invalidate())
            raise


def _flush_all(session: Any) -> None:
    """Flush until the flushes' listeners add nothing more, as ``Session.commit`` does."""
    for _ in range(_FLUSHES_MAX):
        session.flush()
        if not (session.new or session.dirty or session.deleted):
            return
    raise UsageError(f"the session still has changes after {_FLUSHES_MAX} flushes, because its listeners add more")


async def _commit_with(session: Any, adapter: Adapter) -> None:
    """Commit the connection between the session's ``before_commit`` and ``after_commit`` listeners."""
    from sqlalchemy import event

    blocking = getattr(session, "sync_session", session)
    has_committed = False

    # A listener of the instance runs after those of its class and of its session maker.
    @event.listens_for(blocking, "before_commit")
    def commit(_: object) -> None:
        nonlocal has_committed
        if not blocking.in_nested_transaction():
            _flush_all(blocking)
            getattr(adapter.connection, "sync_connection", adapter.connection).commit()
            has_committed = True

    try:
        await resolved(session.commit())
    except Exception:
        if not has_committed:
            raise
        log.exception("an after_commit listener has failed, and the later listeners of its event were skipped")


@asynccontextmanager
async def _lend_sqlalchemy(adapter: Adapter) -> AsyncIterator[None]:
    from sqlalchemy import event

    def refuse_commit(_: object) -> None:
        connection.connection.rollback()  # SQLAlchemy assumes that a failed commit has ended the transaction.
        _refuse("commit")

    connection = adapter.connection.sync_connection if adapter.is_async else adapter.connection
    transaction = connection.get_transaction()
    event.listen(connection, "commit", refuse_commit)
    try:
        yield
    finally:
        event.remove(connection, "commit", refuse_commit)
    if not transaction.is_active:
        _refuse("rollback")


@asynccontextmanager
async def _lend_session(session: Any) -> AsyncIterator[None]:
    from sqlalchemy import event

    committed, ended = set(), set()
    blocking = getattr(session, "sync_session", session)

    @event.listens_for(blocking, "after_commit")
    def note_commit(_: object) -> None:
        committed.add(blocking.get_nested_transaction() or blocking.get_transaction())

    @event.listens_for(blocking, "after_transaction_end")
    def note_end(_: object, transaction: Any) -> None:
        if transaction.parent is None:
            ended.add(transaction)

    yield
    # Closing the session discards the handler's pending objects, but the event would still be committed as done.
    if ended - committed:
        _refuse("close() or rollback")
    await resolved(session.flush())


@asynccontextmanager
async def _in_django(connection: Any) -> AsyncIterator[Transaction]:
    from django.db import connections

    adapter = drivers.adapt(connection)
    if await adapter.in_transaction():
        raise UsageError("Django's connection is in a transaction, expected AUTOCOMMIT and no atomic() around run()")
    try:
        async with adapter.transaction():
            yield Transaction(adapter, lambda: nullcontext(adapter.connection))
    except Exception:
        connections.close_all()  # Close all connections, because the handler may also read from other databases.
        if adapter.stage is not Stage.COMMITTED:
            raise
        log.exception("an on_commit hook has failed, and the later hooks of its event were skipped")
