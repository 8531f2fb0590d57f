"""A transaction that connections of SQLAlchemy's take part in together, and each one's seat in it.

A unit is either *joined*, to a transaction that the user began with the coordinator, or stands for a two-phase transaction of SQLAlchemy's: that of one
Session with all its connections, or that of one Connection by itself. A seat is found by its Connection while a two-phase transaction lasts, and by what SQLAlchemy's
pool hands out (the "fairy", one per checkout), so that what a pool does with a connection later is not mistaken for the transaction's.

Whoever ends it first ends it for all: the first commit decides and applies it everywhere, the first rollback rolls back everywhere; the
others find that it is over, and only leave their seats.
"""

import weakref
from collections.abc import Callable
from inspect import isawaitable
from typing import Any

import sqlalchemy
from sqlalchemy.engine import Connection
from sqlalchemy.util import await_only

from quorate.errors import UsageError
from quorate.transactions.drivers import session as sessions
from quorate.transactions.drivers.session import Session
from quorate.transactions.engine import ABORTED, COMMITTED, COMMITTING, OPEN, PREPARED
from quorate.transactions.errors import AbortedError, HeuristicOutcomeError, InDoubtError, NotYetAppliedError
from quorate.transactions.framework_api import CoordinatorApi, TransactionApi
from quorate.transactions.protocol.commit import EnlistedBranch, abort

KEY = "quorate"
"""Of a seat in ``info`` of a pool's entry, and of a joined unit in ``info`` of a Session."""

_by_connection: "weakref.WeakKeyDictionary[Connection, Enlistment]" = weakref.WeakKeyDictionary()


class Enlistment:
    """One connection's. ``scope`` is None until it is known, ``part`` until the branch is begun."""

    __slots__ = ("__weakref__", "_autocommit", "_connection", "_fairy", "finalizer", "part", "scope", "session", "xid")

    def __init__(self, connection: Connection, xid: str) -> None:
        fairy: Any = connection.connection
        self._connection = weakref.ref(connection)
        self._fairy = weakref.ref(fairy)
        self._autocommit: bool | None = None
        self.scope: TransactionScope | None = None
        self.part: EnlistedBranch | None = None
        self.session: Session | None = None
        self.finalizer: Any = None
        self.xid = xid
        _by_connection[connection] = self
        fairy.info[KEY] = self

    def is_of(self, fairy: Any) -> bool:
        return self._fairy() is fairy

    def begin(self, resource: Any) -> None:
        """Start the branch. Raises what ``TransactionApi.enlist`` does."""
        scope, fairy = self.scope, self._fairy()
        assert scope is not None
        assert fairy is not None
        txn = scope.transaction._txn
        driver = fairy.driver_connection
        participant, session, part = txn.find(driver, resource)
        assert session is not None
        if participant is None:
            participant, _, part = scope.wait(scope.coordinator.executor.run(txn.identify(session)))
        assert part is None
        if type(driver).__module__.startswith("asyncpg"):
            # SQLAlchemy begins asyncpg's transactions itself, where other drivers do
            adapted = fairy.dbapi_connection
            if not adapted.autocommit:
                session.begin_options = _options_of(adapted)  # type: ignore[attr-defined]  # AsyncpgSession has it
            self._autocommit = adapted.autocommit
            adapted.autocommit = True
        try:
            scope.wait(scope.coordinator.executor.run(txn.begin(participant, session)))
        except BaseException:
            self._restore(fairy)
            raise
        self.part = txn.parts[-1]
        self.session = session
        self.finalizer = weakref.finalize(self._connection(), _let_go, self.part)
        self.finalizer.atexit = False

    def _restore(self, fairy: Any) -> None:
        if self._autocommit is not None and fairy.dbapi_connection is not None:
            fairy.dbapi_connection.autocommit = self._autocommit
        self._autocommit = None

    def leave(self) -> None:
        """The transaction is over for this connection. A connection that is broken, or still busy with it, is not used again."""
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
            # whoever waits for its answer hears of it before it is closed
            self.session.disconnect()
            if connection is not None and not connection.closed:
                connection.invalidate()
            else:
                fairy.invalidate()

    def lost(self) -> None:
        """SQLAlchemy closes the driver's connection."""
        scope, part = self.scope, self.part
        if scope is None or part is None:
            return
        if scope.state == COMMITTING and self.session is not None:
            # a commit that was cancelled goes on without it
            self.session.disconnect()
        if scope.state not in OPEN:
            return
        if scope.state != PREPARED:
            scope.doom(f"the connection of {part.name} was lost")
        _let_go(part)

    def abandon(self) -> None:
        """Its connection went back to its pool and nobody ended it."""
        if self.scope is not None:
            self.scope.doom("a connection went back to its pool before the end")
        if self.part is not None:
            _let_go(self.part)
        if self.finalizer is not None:
            self.finalizer.detach()


def _let_go(part: EnlistedBranch) -> None:
    part.participant.let_go(part.branch)


def _options_of(adapted: Any) -> str:
    options = ""
    if adapted.isolation_level is not None:
        options += f" isolation level {adapted.isolation_level.replace('_', ' ')}"
    return options + (" read only" if adapted.readonly else "") + (" deferrable" if adapted.deferrable else "")


def enlistment_of(connection: Connection, xid: str | None = None) -> Enlistment | None:
    """The one of this connection; with ``xid``: in that transaction."""
    enlistment = _by_connection.get(connection)
    return enlistment if enlistment is not None and (xid is None or enlistment.xid == xid) else None


class TransactionScope:
    """``joined``: to a transaction that the user began."""

    joined = False

    def __init__(self, coordinator: CoordinatorApi, transaction: TransactionApi) -> None:
        self.coordinator = coordinator
        self.transaction = transaction
        self.doomed = ""
        """Why it cannot be committed any more."""
        self.deferred_error: Exception | None = None
        """What is told when SQLAlchemy has seen the commit, which it was."""
        # the connection goes back to its pool when the commit returns
        transaction._txn.early = False

    @property
    def state(self) -> str:
        return self.transaction._txn.state

    @property
    def over(self) -> bool:
        return self.state not in OPEN

    def wait(self, found: Any) -> Any:
        """Whatever a coordinator gives: one for event loops is waited for in SQLAlchemy's greenlet."""
        return await_only(found) if isawaitable(found) else found

    def doom(self, why: str) -> None:
        if not self.doomed:
            self.doomed = why

    def check(self) -> None:
        """Raises Aborted, UsageError if nothing can be done in it any more."""
        if self.doomed:
            raise AbortedError(self.transaction.gtid, self.doomed)
        self.transaction._txn.check_active()

    def take(self, enlistment: Enlistment, connection: Connection, resource: Any) -> None:
        """Give the connection its seat, and begin its branch. Whatever goes wrong then, the unit cannot be committed: it would be without what
        the connection does."""
        if enlistment.scope is not None:
            raise UsageError(
                "the connection worked before its Session took it up, so that it is in a transaction of its own; "
                "let no listener of after_begin come before Quorate's"
            )
        check_kind(self.coordinator, connection.dialect)
        enlistment.scope = self
        try:
            self.check()
            enlistment.begin(resource)
        except BaseException as error:
            self.doom(f"a connection could not take part: {error}")
            raise

    def prepare(self) -> None:
        """SQLAlchemy prepares one of the connections. Raises Aborted."""
        raise NotImplementedError

    def commit(self, enlistment: Enlistment) -> None:
        """SQLAlchemy commits one of the connections. Raises Aborted, InDoubt, NotYetApplied, HeuristicOutcome."""
        raise NotImplementedError

    def rollback(self, enlistment: Enlistment | None = None) -> None:
        """SQLAlchemy rolls one of the connections back."""
        if not self.over:
            self.wait(self.transaction.end_by_rollback())


class ConnectionScope(TransactionScope):
    """That of one Connection. If its user prepares it, he is to find it prepared, from anywhere."""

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
        if not self.over and not self.doomed:
            return
        self.rollback()
        gtid = self.transaction.gtid
        if self.state == ABORTED:
            raise AbortedError(gtid, self.doomed or "it was rolled back")
        raise InDoubtError(gtid, "its end is not known here")


class SessionScope(ConnectionScope):
    """That of a Session's connections. ``alone``: it has one, and was not told to prepare it, so that the commit may do without, though SQLAlchemy calls
    for a prepare always. The Session is to see that it is committed before it is told that something else is amiss."""

    alone: Callable[[], bool] = staticmethod(lambda: False)

    def prepare(self) -> None:
        if self.state == PREPARED:
            return
        self._check_committable()
        if not self.alone():
            self.wait(self.transaction.prepare())

    def commit(self, enlistment: Enlistment) -> None:
        try:
            super().commit(enlistment)
        except (NotYetAppliedError, HeuristicOutcomeError) as error:
            if self.state != COMMITTED:
                raise
            self.deferred_error = error


class JoinedScope(TransactionScope):
    joined = True
    ending = False
    """The user's transaction is at its end, so that SQLAlchemy's may be."""
    next: Callable[[], None] | None = None
    """What has to be done before SQLAlchemy may see that a connection is committed."""

    def prepare(self) -> None:
        """Nothing can be said before all have flushed."""

    def commit(self, enlistment: Enlistment) -> None:
        if not self.ending:
            self.rollback(enlistment)
            raise UsageError(
                "what was enlisted is committed with the coordinator's transaction, at the end of its block, and not by itself"
            )
        following, self.next = self.next, None
        if following is not None:
            following()

    def rollback(self, enlistment: Enlistment | None = None) -> None:
        """One connection is rolled back by itself: the others are when the transaction ends, which it cannot do otherwise any more."""
        if enlistment is None:
            super().rollback()
            return
        part = enlistment.part
        if part is None or self.over:
            return
        self.doom(f"the connection of {part.name} was ended by itself")
        self.transaction._txn.parts.remove(part)
        self.wait(self.coordinator.executor.run(abort([part])))
        _let_go(part)


def check_kind(coordinator: CoordinatorApi, dialect: sqlalchemy.Dialect) -> None:
    """Raises UsageError if one has an event loop and the other has none."""
    if dialect.is_async != coordinator.engine.asynchronous:
        raise UsageError(
            "an asynchronous engine needs quorate.transactions.Coordinator, and this one is quorate.transactions.sync's"
            if dialect.is_async
            else "an engine that blocks needs quorate.transactions.sync.Coordinator, and this one is for event loops"
        )
