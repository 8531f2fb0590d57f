"""The adapters for the connections and sessions of SQLAlchemy 2, blocking and for asyncio."""

from abc import abstractmethod
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import Any

from sqlalchemy import Connection, event, exc, text
from sqlalchemy.orm import Session, make_transient, make_transient_to_detached
from sqlalchemy.orm.exc import UnmappedClassError

from quorate.errors import UsageError
from quorate.runtime.coroutines import resolved
from quorate.sql.adapter import Adapter, Columns, Stage, numbered
from quorate.sql.sqlite3 import Sqlite

ENLISTED = "quorate"
"""The key in ``Session.info`` that marks a session as taking part in two-phase commit.

The key is present even before the session's first statement.
"""


class _SqlAlchemy(Adapter):
    _blocking: Connection | Session
    """The application's object, or the one that it wraps for asyncio."""

    @abstractmethod
    async def _core_connection(self) -> Any:
        """Return the ``Connection`` or ``AsyncConnection`` for the next statement."""

    async def in_transaction(self) -> bool:
        return bool(self.connection.in_transaction())

    async def autocommits(self) -> bool:
        pooled = await self._pooled_connection()
        if self.vendor == "sqlite":
            return await Sqlite(pooled.driver_connection, self.is_async).autocommits()
        # With asyncpg, two-phase commit begins the transaction itself, and sets SQLAlchemy's wrapper to autocommit.
        if hasattr(pooled.driver_connection, "is_in_transaction") and pooled.driver_connection.is_in_transaction():
            return False
        if hasattr(pooled.driver_connection, "get_autocommit"):
            return bool(pooled.driver_connection.get_autocommit())
        return bool(pooled.dbapi_connection.autocommit)

    async def execute(self, sql: str, *parameters: object) -> int:
        result = await self._result(sql, parameters)
        count = int(result.rowcount)
        result.close()
        return count

    async def fetch(self, sql: str, *parameters: object) -> list[Columns]:
        result = await self._result(sql, parameters)
        return [dict(row) for row in result.mappings()]

    @asynccontextmanager
    async def reading(self) -> AsyncIterator[None]:
        try:
            yield
        finally:
            # Only close the transaction. A commit would run the application's listeners, and a rollback would expire a
            # session's instances.
            if self.is_async:
                await self.connection.run_sync(_close_transaction)
            else:
                _close_transaction(self.connection)

    @asynccontextmanager
    async def savepoint(self) -> AsyncIterator[None]:
        await self._require_rollback_support()
        async with super().savepoint():
            yield

    async def _result(self, sql: str, parameters: Sequence[object]) -> Any:
        connection = await self._core_connection()
        if not parameters:
            return await resolved(connection.exec_driver_sql(sql))
        named = {f"p{number}": value for number, value in enumerate(parameters, 1)}
        return await resolved(connection.execute(text(numbered(sql, ":p")), named))

    async def _pooled_connection(self) -> Any:
        connection = await self._core_connection()
        if not connection.in_transaction():
            # Begin before the driver's state is read. On SQLite, the application may send BEGIN from an event listener,
            # as SQLAlchemy's manual suggests.
            await resolved(connection.begin())
        return await connection.get_raw_connection() if self.is_async else connection.connection

    async def _require_rollback_support(self) -> None:
        if await self.autocommits():
            raise UsageError("the connection has the isolation level AUTOCOMMIT, expected one that can roll back")
        if self.vendor == "sqlite" and not (await self._pooled_connection()).driver_connection.in_transaction:
            # Send BEGIN, which sqlite3 itself sends only before a write. Without BEGIN, releasing a savepoint would
            # commit.
            await self.execute("begin")

    async def _begin(self) -> None:
        await resolved(self.connection.begin())
        self._transaction = self._blocking.get_transaction()
        await self._require_rollback_support()

    async def _commit(self) -> None:
        await resolved(self.connection.commit())

    async def _rollback(self, error: BaseException) -> None:
        has_ended = self._blocking.get_transaction() is not self._transaction
        try:
            await resolved(self.connection.rollback())
        except exc.InvalidRequestError:  # A session refuses a rollback after an error in ``after_commit``.
            self.stage = Stage.COMMITTED if self.stage is Stage.COMMITTING else Stage.ENDED_EARLY
        if self.stage is Stage.OPEN and has_ended:
            self.stage = Stage.ENDED_EARLY
        elif self.stage is Stage.COMMITTING and not isinstance(error, exc.DBAPIError | OSError):
            self.stage = Stage.OPEN  # A flush, a listener or a vote has failed before the COMMIT.


class SqlAlchemyConnection(_SqlAlchemy):
    """A ``Connection`` or ``AsyncConnection``."""

    def __init__(self, connection: Any, is_async: bool) -> None:
        super().__init__(connection, is_async)
        self._blocking = connection.sync_connection if is_async else connection
        self.vendor = connection.dialect.name

    async def _core_connection(self) -> Any:
        return self.connection

    async def _rollback(self, error: BaseException) -> None:
        await super()._rollback(error)
        # SQLAlchemy sends no ROLLBACK after a failed commit, but a busy SQLite keeps its transaction open.
        if self.vendor == "sqlite" and self.stage is Stage.COMMITTING:
            await resolved(self.connection.begin())
            await resolved(self.connection.rollback())


class SqlAlchemySession(_SqlAlchemy):
    """A ``Session`` or ``AsyncSession``, which may be scoped. Raises TypeError if it can reach several databases."""

    def __init__(self, connection: Any, is_async: bool) -> None:
        super().__init__(connection() if callable(connection) else connection, is_async)
        self._blocking: Session = self.connection.sync_session if is_async else self.connection
        if _chooses_database_by_model(self._blocking):
            raise TypeError(
                "the session can use several databases, expected the connection of the one that you change: "
                "call session.flush(), and pass session.connection(bind_arguments={'mapper': YourModel})"
            )
        self._bind = self._blocking.get_bind()
        self.vendor = self._bind.dialect.name

    async def in_transaction(self) -> bool:
        if self._blocking.in_transaction() or ENLISTED in self._blocking.info:
            return True
        has_outer_transaction = isinstance(self._bind, Connection) and self._bind.in_transaction()
        # In the mode "create_savepoint", which test suites use, the session's commit and rollback leave the outer
        # transaction alone.
        is_independent = self._blocking.join_transaction_mode == "create_savepoint"
        return has_outer_transaction and not is_independent

    @asynccontextmanager
    async def savepoint(self) -> AsyncIterator[None]:
        # Avoid ``begin_nested``, which would run the application's ``after_commit`` listeners before anything is
        # committed.
        async with super().savepoint():
            with _undoing_changes(self._blocking):
                yield

    async def _commit(self) -> None:
        def note_commit(_: object) -> None:
            if not self._blocking.in_nested_transaction():
                self.stage = Stage.COMMITTED

        event.listen(self._blocking, "after_commit", note_commit)
        try:
            await super()._commit()
        finally:
            event.remove(self._blocking, "after_commit", note_commit)

    async def _core_connection(self) -> Any:
        # Flush first, so that pending changes take their row locks. Those locks determine the order of the outbox's
        # events.
        await resolved(self.connection.flush())
        return await resolved(self.connection.connection())


@contextmanager
def _undoing_changes(session: Session) -> Iterator[None]:
    """After an exception, make a flushed session forget what the block has done to its instances."""
    added: list[object] = []
    deleted: list[object] = []

    def note_changes(*_: object) -> None:
        added.extend(session.new)
        deleted.extend(session.deleted)

    event.listen(session, "after_flush", note_changes)
    try:
        yield
    except BaseException:
        if session.is_active:  # After a failed flush, the session is inactive and has already undone everything.
            note_changes()
            for instance in deleted:
                make_transient(instance)
                make_transient_to_detached(instance)
            session.add_all(deleted)
            for instance in added:
                make_transient(instance)
            session.expire_all()
        raise
    finally:
        event.remove(session, "after_flush", note_changes)


def _close_transaction(connection: Connection | Session) -> None:
    transaction = connection.get_transaction()
    if transaction is not None:
        transaction.close()


def _chooses_database_by_model(session: Session) -> bool:
    """Return whether a model could be stored in another database than the session's default one."""
    get_bind = getattr(session.get_bind, "__func__", None)
    if getattr(get_bind, "__module__", None) == "flask_sqlalchemy.session":
        from flask import current_app

        return len(current_app.extensions["sqlalchemy"].engines) > 1
    if get_bind is not Session.get_bind:
        return True
    try:
        # Detect ``binds``, which SQLAlchemy 2.0 does not expose. ``get_bind`` inspects its argument only if the session
        # has binds, and then raises because ``object`` is not mapped.
        session.get_bind(object)
    except UnmappedClassError:
        return True
    return False
