"""``Transaction.enlist`` for SQLAlchemy's objects, and their async variants.

- A *Connection* takes part until the transaction ends. Then the caller has it back, outside any transaction.
- From an *Engine*, a connection is checked out, and returned at the end.
- A *Session* takes part with every connection that it acquires, from any engine. It may already have run read-only
  queries (see ``reads``).
- A *sessionmaker* creates a Session, which is closed at the end. Its objects keep their values.

The commit goes through SQLAlchemy's own ``commit`` methods. The Sessions' commits are nested, so that all of them have
flushed and run their ``before_commit`` listeners before the first connection commits. At that point the coordinator
commits all branches. Then each Session sees its connections as committed, and finishes as usual. If the coordinator
fails to commit, each Session sees that exception and is rolled back.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from sqlalchemy import exc
from sqlalchemy.engine import Connection, Engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from sqlalchemy.util import await_only, greenlet_spawn

from quorate.errors import UsageError
from quorate.optimistic import AfterCommitError
from quorate.sql.current import Outside
from quorate.transactions.errors import ConnectionBrokenError, HeuristicOutcomeError, NotYetAppliedError
from quorate.transactions.framework_api import TransactionApi
from quorate.transactions.sqlalchemy.reads import end_reads
from quorate.transactions.sqlalchemy.scope import KEY, Scope, enlistment_of, names_of
from quorate.transactions.state import State

_UNAVAILABLE = ("08", "53", "57P")
"""The prefixes of the SQLSTATEs with which PostgreSQL temporarily refuses a connection."""


async def in_greenlet(function: Callable[..., Any], *arguments: Any) -> Any:
    """Run a function in SQLAlchemy's greenlet, from which it can wait for the event loop."""
    return await greenlet_spawn(function, *arguments)


class EnlistedResources:
    """The SQLAlchemy objects of one transaction. Its methods run in the calling thread, or in a greenlet."""

    def __init__(self, transaction: TransactionApi) -> None:
        self._scope = Scope(transaction)
        self._check_kind = transaction.coordinator.engine.check_kind
        self._sessions: list[tuple[Session, bool]] = []
        self._connections: list[tuple[Connection, Any]] = []
        """The connections, each with the function that returns it to its pool, or None."""
        self._deferred_error: Exception | None = None
        """An error of a committed transaction, which is raised after SQLAlchemy has seen the commit."""

    def enlist(self, what: Any, resource: Any) -> Any:
        """Enlist an object and return it. For a factory or an engine, return the new Session or Connection instead."""
        self._scope.transaction._txn.check_active()
        self._scope.transaction._txn.note_enlist()
        if isinstance(what, (sessionmaker, scoped_session)) or _is(what, "async_sessionmaker", "async_scoped_session"):
            created = what()
            self._session(created, resource, not hasattr(what, "registry"))
            return created
        if _is(what, "Session", "AsyncSession"):
            self._session(what, resource, False)
        elif isinstance(what, Engine):
            self._check_kind("engine", what.dialect.is_async)
            connection: Connection = self._connect(what, what.connect)
            self._connection(connection, resource, connection.close)
            return connection
        elif _is(what, "AsyncEngine"):
            self._check_kind("engine", what.dialect.is_async)
            opened: Any = self._connect(what, lambda: await_only(what.connect().start()))
            self._connection(opened.sync_connection, resource, lambda: await_only(opened.close()))
            return opened
        elif isinstance(what, Connection):
            self._connection(what, resource, None)
        elif _is(what, "AsyncConnection"):
            self._connection(what.sync_connection, resource, None)
        else:
            raise UsageError(
                f"{type(what).__qualname__} cannot be enlisted; expected an Engine, a Connection, a Session or a "
                "sessionmaker, "
                "or one of their async variants"
            )
        return what

    @staticmethod
    def is_unavailable(error: BaseException) -> bool:
        """Return True if an error means that an engine has got no connection, from its server or from its pool."""
        if isinstance(error, exc.OperationalError | exc.InterfaceError):
            return error.statement is None
        # SQLAlchemy does not wrap all the errors with which asyncpg fails to connect.
        sqlstate = str(getattr(getattr(error, "orig", error), "sqlstate", ""))
        return isinstance(error, exc.TimeoutError | ConnectionError) or sqlstate.startswith(_UNAVAILABLE)

    def _connect(self, engine: Any, connect: Callable[[], Any]) -> Any:
        """Get a connection from an engine. Raises ConnectionBrokenError if its server is down or its pool is empty."""
        try:
            with Outside():  # The engine's listeners may set the connection up.
                return connect()
        except Exception as error:
            if not (self.is_unavailable(error) or isinstance(error, OSError)):
                raise
            cause = getattr(error, "orig", None) or error
            message = f"{engine.url.set(query={})!r}: {' '.join(str(cause).split()) or type(cause).__name__}"
            self._scope.doom(message)
            raise ConnectionBrokenError(message) from error

    def _session(self, what: Any, resource: Any, close: bool) -> None:
        session: Session = getattr(what, "sync_session", what)
        self._check_kind("session", session is not what)
        known = session.info.get(KEY)
        if known is not None and known[0] is self._scope:
            return
        if known is not None:
            raise UsageError("the Session takes part in another transaction, which has not ended")
        if session.twophase:
            raise UsageError("the Session has twophase=True, expected an ordinary one: the coordinator runs the phases")
        with Outside():
            connections = end_reads(session)
        session.info[KEY] = (self._scope, resource)
        self._sessions.append((session, close))
        self._scope.savepoints.sessions.append(session)
        if close:
            # Do not expire attributes at the commit, because the Session is then closed and cannot reload them.
            session.expire_on_commit = False
        for connection in connections:
            self._scope.join_for_session(connection, resource)

    def _connection(self, connection: Connection, resource: Any, give_back: Any) -> None:
        enlistment = enlistment_of(connection)
        if enlistment is not None and enlistment.scope is self._scope:
            return
        try:
            self._check_kind("engine", connection.dialect.is_async)
            if connection.in_transaction():
                raise UsageError(
                    "the Connection is in a transaction already; commit or roll back before it is enlisted"
                )
            connection.begin()
            try:
                self._scope.join(connection, resource)
            except BaseException:
                connection.rollback()
                raise
        except BaseException:
            if give_back is not None:
                give_back()
            raise
        self._connections.append((connection, give_back))
        for name in names_of([connection]):
            self._scope.run(self._scope.savepoints.extend_to(name))

    # ---- Commit and rollback

    def commit(self) -> None:
        """Flush and commit. Raises the errors of ``Transaction.commit``, and SQLAlchemy's for a failed flush."""
        scope = self._scope
        scope.transaction._txn.check_open()
        try:
            scope.check()
            scope.ending = True
            self._commit_session(0)
            for connection, _ in self._connections:
                self._commit_connection(connection)
        except BaseException as error:
            self.abandon()
            # Do not raise a listener's own error, because the caller would take it for a rollback.
            if scope.state == State.COMMITTED and isinstance(error, Exception):
                raise AfterCommitError(f"{scope.transaction.gtid} was committed, but a hook has failed") from error
            raise
        self._part()
        if self._deferred_error is not None:
            raise self._deferred_error

    def _commit_connection(self, connection: Connection) -> None:
        """Let SQLAlchemy see the commit. If the connection was lost in the meantime, only end its transaction."""
        try:
            connection.commit()
        except exc.SQLAlchemyError:
            if not connection.invalidated:
                raise
            connection.rollback()

    def _commit_session(self, number: int) -> None:
        """Commit the Session at index ``number``.

        The later Sessions commit from inside its commit. The innermost call commits the transaction itself.
        """
        scope = self._scope
        if number == len(self._sessions):
            self._decide()
            return
        scope.next = partial(self._commit_session, number + 1)
        session = self._sessions[number][0]
        try:
            session.commit()
        except exc.SQLAlchemyError:
            root = session.get_transaction()
            if scope.state != State.COMMITTED or root is None or not any(one.invalidated for one in root.connections):
                raise
            # The branches are committed, but the Session cannot finish on a lost connection. Unlike a rollback, this
            # keeps its new objects, and runs its ``after_commit`` listeners.
            root.close()
            session.commit()

    def _decide(self) -> None:
        scope = self._scope
        if any(session.new or session.dirty or session.deleted for session, _ in self._sessions):
            scope.doom("a listener has changed a Session after its last flush; enlist that Session after the others")
        scope.check()
        try:
            scope.wait(scope.transaction.end_by_commit())
        except (NotYetAppliedError, HeuristicOutcomeError) as error:
            if scope.state != State.COMMITTED:
                raise
            self._deferred_error = error

    def rollback(self) -> None:
        self._scope.transaction._txn.check_open()
        self.abandon()

    def abandon(self) -> None:
        """Roll back all branches unless the transaction is decided, and roll back SQLAlchemy's objects."""
        scope = self._scope
        scope.ending = True
        scope.next = None
        try:
            if scope.state.is_open:
                scope.wait(scope.transaction.end_by_rollback())
        finally:
            for session, _ in self._sessions:
                # An error here must not replace the exception that caused the rollback.
                with suppress(Exception):
                    _roll_back(session)
            for connection, _ in self._connections:
                with suppress(Exception):
                    connection.rollback()
            self._part()

    def _part(self) -> None:
        """Release the Sessions and connections, and close those that the caller does not own."""
        for session, close in self._sessions:
            session.info.pop(KEY, None)
            if close:
                session.close()
        for _, give_back in self._connections:
            if give_back is not None:
                give_back()
        self._sessions, self._connections = [], []
        self._scope.savepoints.sessions.clear()


def _roll_back(session: Session) -> None:
    try:
        session.rollback()
    except exc.InvalidRequestError:
        # A Session that had no connection to commit already counts as committed.
        session.close()


def _is(what: Any, *names: str) -> bool:
    """Test for a SQLAlchemy class by name, without importing the modules that need greenlet."""
    return any(kind.__name__ in names and kind.__module__.startswith("sqlalchemy.") for kind in type(what).__mro__)
