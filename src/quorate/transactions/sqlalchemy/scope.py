"""The transaction that several SQLAlchemy connections share (a scope), and each connection's enlistment in it.

A scope is either *joined* to a transaction that the application began with the coordinator, or represents a two-phase
transaction of SQLAlchemy: that of a Session with all its connections, or that of a single Connection.

An enlistment can be looked up by the pool's proxy for its connection (the "fairy"). During a two-phase transaction, it
can also be looked up by its Connection. Each checkout has a new proxy, so a later use of the same pooled connection is
not mistaken for a part of the transaction.

The first connection to end the transaction ends it for all. The first commit decides the transaction and commits all
branches, and the first rollback rolls back all branches. The other connections find that the transaction has ended, so
they only leave the scope.
"""

import weakref
from collections.abc import Callable
from inspect import isawaitable
from typing import Any

from sqlalchemy import event, exc
from sqlalchemy.engine import Connection
from sqlalchemy.util import await_only

from quorate.errors import UsageError
from quorate.sql import current
from quorate.sql.sqlalchemy import ENLISTED
from quorate.transactions.drivers import session as sessions
from quorate.transactions.drivers.session import Session
from quorate.transactions.engine import ABORTED, COMMITTED, COMMITTING, OPEN, PREPARED
from quorate.transactions.errors import (
    AbortedError,
    ConfigurationError,
    ConnectionBrokenError,
    HeuristicOutcomeError,
    InDoubtError,
    NotYetAppliedError,
    ParticipantError,
)
from quorate.transactions.framework_api import CoordinatorApi, TransactionApi
from quorate.transactions.protocol.commit import EnlistedBranch, abort

KEY = ENLISTED
"""The key of an enlistment in a pool entry's ``info``, and of a joined scope in a Session's ``info``."""
_NO_CONNECTION = (exc.OperationalError, exc.InterfaceError, exc.TimeoutError, OSError)
_UNAVAILABLE = ("08", "53", "57")
"""The classes of SQLSTATEs with which PostgreSQL temporarily refuses a connection."""

_by_connection: "weakref.WeakKeyDictionary[Connection, Enlistment]" = weakref.WeakKeyDictionary()


class Enlistment:
    """One connection's part in a scope.

    ``scope`` is None until the scope is known. ``enlisted`` is None until the connection has a branch.
    """

    def __init__(self, connection: Connection, xid: str) -> None:
        fairy: Any = connection.connection
        self._connection = weakref.ref(connection)
        self._fairy = weakref.ref(fairy)
        self._autocommit: bool | None = None
        self.scope: TransactionScope | None = None
        self.enlisted: EnlistedBranch | None = None
        self.session: Session | None = None
        self.finalizer: Any = None
        self.xid = xid
        _by_connection[connection] = self
        fairy.info[KEY] = self

    def is_of(self, fairy: Any) -> bool:
        return self._fairy() is fairy

    def begin(self, resource: Any) -> None:
        """Start the branch. The errors are those of ``Transaction.enlist``."""
        scope, fairy = self.scope, self._fairy()
        assert scope is not None
        assert fairy is not None
        txn = scope.transaction._txn
        driver = fairy.driver_connection
        participant, session, enlisted = txn.find(driver, resource)
        assert session is not None
        try:
            if participant is None:
                participant, _, enlisted = scope.wait(scope.coordinator.executor.run(txn.identify(session)))
            assert enlisted is None
            if type(driver).__module__.startswith("asyncpg"):
                # For asyncpg, SQLAlchemy begins transactions itself. Other drivers do that on their own.
                adapted = fairy.dbapi_connection
                if not adapted.autocommit:
                    session.begin_options = _options_of(adapted)  # type: ignore[attr-defined]  # AsyncpgSession has it
                self._autocommit = adapted.autocommit
                adapted.autocommit = True
            scope.wait(scope.coordinator.executor.run(txn.begin(participant, session)))
        except BaseException as error:
            self._restore(fairy)
            self._discard(fairy, session, error)
            raise
        self.enlisted = txn.branches[-1]
        self.session = session
        txn.savepoints.watch(self.enlisted.name)
        if not event.contains(self._connection(), "after_cursor_execute", _executed):
            event.listen(self._connection(), "after_cursor_execute", _executed)
        self.finalizer = weakref.finalize(self._connection(), _let_go, self.enlisted)
        self.finalizer.atexit = False

    def _discard(self, fairy: Any, session: Session, error: BaseException) -> None:
        """Invalidate the connection if it is the reason why the branch failed to begin.

        SQLAlchemy has not seen that error, so it would keep using the connection.
        """
        connection = self._connection()
        # The server has restarted, or is no longer the primary.
        server_changed = isinstance(error, (ParticipantError, ConfigurationError))
        if connection is None or not (server_changed or session.state() == sessions.BROKEN):
            return
        session.disconnect()
        connection.invalidate(error)
        if server_changed:
            # As after a disconnect that SQLAlchemy sees itself, the pool replaces its other connections too.
            connection.engine.pool._invalidate(fairy, error, _checkin=False)

    def _restore(self, fairy: Any) -> None:
        if self._autocommit is not None and fairy.dbapi_connection is not None:
            fairy.dbapi_connection.autocommit = self._autocommit
        self._autocommit = None

    def leave(self) -> None:
        """Leave the scope. A connection that is broken, or still busy with the transaction, is invalidated."""
        fairy, connection = self._fairy(), self._connection()
        if connection is not None and _by_connection.get(connection) is self:
            del _by_connection[connection]
        if self.finalizer is not None:
            self.finalizer.detach()
        if fairy is None or fairy.dbapi_connection is None:
            return
        if fairy.info.get(KEY) is self:
            del fairy.info[KEY]
        self._restore(fairy)
        busy = self.scope is not None and self.scope.state == COMMITTING
        if self.session is not None and (busy or self.session.state() != sessions.IDLE):
            # Before the connection is closed, wake up any task that is waiting for a response.
            self.session.disconnect()
            if connection is not None and not connection.closed:
                connection.invalidate()
            else:
                fairy.invalidate()

    def lost(self) -> None:
        """Handle SQLAlchemy's closing of the driver's connection."""
        scope, enlisted = self.scope, self.enlisted
        if scope is None or enlisted is None:
            return
        if scope.state == COMMITTING and self.session is not None:
            # A commit whose caller was cancelled continues without this connection.
            self.session.disconnect()
        if scope.state not in OPEN:
            return
        if scope.state != PREPARED:
            scope.doom(f"the connection of {enlisted.name} was lost")
        _let_go(enlisted)

    def abandon(self) -> None:
        """Handle a connection that returned to its pool before its transaction ended."""
        if self.scope is not None:
            self.scope.doom("a connection went back to its pool before the end")
        if self.enlisted is not None:
            _let_go(self.enlisted)
        if self.finalizer is not None:
            self.finalizer.detach()


def _executed(connection: Connection, cursor: Any, statement: str, *_: Any) -> None:
    enlistment = enlistment_of(connection)
    if enlistment is not None and enlistment.scope is not None and enlistment.enlisted is not None:
        enlistment.scope.transaction._txn.savepoints.executed(enlistment.enlisted.name, statement)


def _let_go(enlisted: EnlistedBranch) -> None:
    enlisted.participant.let_go(enlisted.branch)


def _options_of(adapted: Any) -> str:
    options = ""
    if adapted.isolation_level is not None:
        options += f" isolation level {adapted.isolation_level.replace('_', ' ')}"
    return options + (" read only" if adapted.readonly else "") + (" deferrable" if adapted.deferrable else "")


def enlistment_of(connection: Connection, xid: str | None = None) -> Enlistment | None:
    """Return the connection's enlistment or None. With ``xid``, only an enlistment in that transaction counts."""
    enlistment = _by_connection.get(connection)
    return enlistment if enlistment is not None and (xid is None or enlistment.xid == xid) else None


class TransactionScope:
    """The base class of scopes. ``joined`` is true if the application began the transaction with the coordinator."""

    joined = False

    def __init__(self, coordinator: CoordinatorApi, transaction: TransactionApi) -> None:
        self.coordinator = coordinator
        self.transaction = transaction
        self.doomed = ""
        """The reason why the transaction can no longer commit, or ""."""
        self.deferred_error: Exception | None = None
        """An error of a committed transaction, which is raised after SQLAlchemy has seen the commit."""

    @property
    def state(self) -> str:
        return self.transaction._txn.state

    @property
    def over(self) -> bool:
        return self.state not in OPEN

    def wait(self, found: Any) -> Any:
        """Return a coordinator's result. An awaitable is awaited from SQLAlchemy's greenlet."""
        return await_only(found) if isawaitable(found) else found

    def doom(self, why: str) -> None:
        if not self.doomed:
            self.doomed = why

    def check(self) -> None:
        """Raise AbortedError or UsageError if the transaction can do no more work."""
        if self.doomed:
            raise AbortedError(self.transaction.gtid, self.doomed)
        self.transaction._txn.check_active()

    def take(self, enlistment: Enlistment, connection: Connection, resource: Any) -> None:
        """Add a connection to the scope, and begin its branch.

        After any failure the scope cannot commit, because it would lack this connection's work.
        """
        if enlistment.scope is not None:
            raise UsageError(
                "the connection ran a statement before its Session enlisted it, so it is in a transaction of its own; "
                "let no listener of after_begin come before Quorate's"
            )
        enlistment.scope = self
        try:
            self.coordinator.engine.check_kind("engine", connection.dialect.is_async)
            self.check()
            enlistment.begin(resource)
        except BaseException as error:
            self.doom(f"a connection could not take part: {error}")
            raise

    def enlist(self, participant: Any) -> Any:
        """Begin the branch of a participant that needs no connection, and return what ``Transaction.enlist`` would."""
        self.check()
        txn = self.transaction._txn
        _, _, enlisted = txn.find(participant, None)
        if enlisted is None:
            enlisted = self.wait(self.coordinator.executor.run(txn.begin(participant, None)))
        return enlisted.handle

    def prepare(self) -> None:
        """Handle SQLAlchemy's prepare of one connection. Raises AbortedError."""
        raise NotImplementedError

    def commit(self, enlistment: Enlistment) -> None:
        """Handle SQLAlchemy's commit of one connection. The errors are those of ``Transaction.commit``."""
        raise NotImplementedError

    def rollback(self, enlistment: Enlistment | None = None) -> None:
        """Handle SQLAlchemy's rollback of one connection."""
        if not self.over:
            self.wait(self.transaction.end_by_rollback())


class ConnectionScope(TransactionScope):
    """The two-phase transaction of one Connection.

    After an explicit prepare, other connections can see the branch among the server's prepared transactions.
    """

    def prepare(self) -> None:
        if self.state == PREPARED:
            return
        self._check_committable()
        self.wait(self.transaction.prepare())

    def commit(self, enlistment: Enlistment) -> None:
        if self.state == COMMITTED:
            return
        self._check_committable()
        self.wait(self.transaction.end_by_commit())

    def _check_committable(self) -> None:
        try:
            current.refuse_inside_distributed("this two-phase transaction")
        except UsageError:
            self.rollback()
            raise
        if not self.over and not self.doomed:
            return
        self.rollback()
        gtid = self.transaction.gtid
        if self.state == ABORTED:
            raise AbortedError(gtid, self.doomed or "it was rolled back")
        raise InDoubtError(gtid, "its outcome is unknown in this process")


class SessionScope(ConnectionScope):
    """The two-phase transaction of a Session's connections.

    ``alone`` returns True if the Session has one connection and was not prepared explicitly. Unless there are Kafka
    events, the commit then skips the prepare that SQLAlchemy always requests. An error of a committed transaction is
    deferred until the Session has seen the commit.
    """

    alone: Callable[[], bool] = staticmethod(lambda: False)
    has_events = False
    """True if a participant without a connection is enlisted."""
    session_committed = False

    def prepare(self) -> None:
        if self.state == PREPARED:
            return
        self._check_committable()
        if self.has_events or not self.alone():
            self.wait(self.transaction.prepare())

    def abandon_events(self) -> None:
        """Handle a Session that was garbage collected before its transaction ended."""
        if not self.over:
            for enlisted in self.transaction._txn.branches:
                if enlisted.participant.buffers:
                    _let_go(enlisted)

    def end_without_connection(self) -> None:
        """End a transaction that has only Kafka events, with the same outcome as its Session.

        The errors are those of ``Transaction.commit``.
        """
        if not self.session_committed:
            self.rollback()
            return
        self._check_committable()
        self.wait(self.transaction.end_by_commit())

    def commit(self, enlistment: Enlistment) -> None:
        try:
            super().commit(enlistment)
        except (NotYetAppliedError, HeuristicOutcomeError) as error:
            if self.state != COMMITTED:
                raise
            self.deferred_error = error


class JoinedScope(TransactionScope):
    """The scope of a transaction that the application began with the coordinator."""

    joined = True
    ending = False
    """True once the application's transaction is ending, so that SQLAlchemy's transactions may end too."""
    next: Callable[[], None] | None = None
    """The function that must run before SQLAlchemy may see a connection as committed."""

    def connect(self, connect: Callable[..., Any], engine: Any, *arguments: Any, **options: Any) -> Any:
        """Get a connection from an engine. Raises ConnectionBrokenError if its server is down or its pool is empty."""
        try:
            return connect(engine, *arguments, **options)
        except Exception as error:
            # SQLAlchemy does not wrap all the errors with which asyncpg fails to connect.
            cause = getattr(error, "orig", None) or error
            if not isinstance(error, _NO_CONNECTION) and not str(getattr(cause, "sqlstate", "")).startswith(
                _UNAVAILABLE
            ):
                raise
            url = engine.engine.url.set(query={})
            message = f"{url!r}: {' '.join(str(cause).split()) or type(cause).__name__}"
            self.doom(message)
            raise ConnectionBrokenError(message) from error

    def prepare(self) -> None:
        """Do nothing, because no branch can vote before all Sessions have flushed."""

    def commit(self, enlistment: Enlistment) -> None:
        if not self.ending:
            self.rollback(enlistment)
            raise UsageError(
                "an enlisted object is committed with the coordinator's transaction, at the end of its block, and not "
                "by itself"
            )
        following, self.next = self.next, None
        if following is not None:
            following()

    def rollback(self, enlistment: Enlistment | None = None) -> None:
        """Roll back one connection.

        The transaction can then only abort, and its other connections are rolled back when it ends.
        """
        if enlistment is None:
            super().rollback()
            return
        enlisted = enlistment.enlisted
        if enlisted is None or self.over:
            return
        self.doom(f"the connection of {enlisted.name} was ended separately")
        self.transaction._txn.branches.remove(enlisted)
        self.wait(self.coordinator.executor.run(abort([enlisted])))
        _let_go(enlisted)
