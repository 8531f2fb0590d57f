"""The transaction that several SQLAlchemy connections share (a scope), and each connection's enlistment in it.

The first connection that SQLAlchemy commits decides the transaction, and commits all branches. The other connections
find that the transaction has ended, so they only leave the scope.
"""

import weakref
from collections.abc import Callable, Iterable
from contextlib import suppress
from inspect import isawaitable
from typing import Any

from sqlalchemy import event, exc
from sqlalchemy.engine import Connection
from sqlalchemy.util import await_only

from quorate.errors import UsageError
from quorate.sql import session as sessions
from quorate.sql.current import Outside
from quorate.sql.session import Session
from quorate.sql.sqlalchemy import ENLISTED
from quorate.transactions.engine import database_of
from quorate.transactions.errors import AbortedError, BranchEndedError, ConfigurationError, ParticipantError
from quorate.transactions.framework_api import TransactionApi
from quorate.transactions.protocol.commit import EnlistedBranch, abort
from quorate.transactions.protocol.flow import Failed, Flow, Value
from quorate.transactions.state import State
from quorate.transactions.statements import owners

KEY = ENLISTED
"""The key of an enlistment in a pool entry's ``info``, and of a scope in a Session's ``info``."""

_by_connection: weakref.WeakKeyDictionary[Connection, Enlistment] = weakref.WeakKeyDictionary()
_barred: weakref.WeakKeyDictionary[Connection, Scope] = weakref.WeakKeyDictionary()
"""The connections that have left their scope, or failed to join it. Their statements would run outside it."""


class Scope:
    """A coordinator's transaction, as SQLAlchemy's connections see it.

    Attributes:
        doomed: The reason why the transaction can no longer commit, or "".
        ending: True once the transaction is ending, so that SQLAlchemy's transactions may end too.
        nesting: The connections on which a Session is setting the savepoint of a new nested transaction.
        next: The function that must run before SQLAlchemy may see a connection as committed.
    """

    def __init__(self, transaction: TransactionApi) -> None:
        self.transaction = transaction
        self.savepoints = transaction._txn.savepoints
        self.doomed = ""
        self.ending = False
        self.nesting: set[Connection] = set()
        self.next: Callable[[], None] | None = None

    @property
    def state(self) -> State:
        return self.transaction._txn.state

    def wait(self, found: Any) -> Any:
        """Return a coordinator's result. An awaitable is awaited from SQLAlchemy's greenlet."""
        return await_only(found) if isawaitable(found) else found

    def run(self, flow: Flow[Value]) -> Value:
        result: Value = self.wait(self.transaction.coordinator.executor.run(flow))
        return result

    def doom(self, why: str) -> None:
        self.doomed = self.doomed or why

    def check(self) -> None:
        """Raise AbortedError if the transaction can no longer commit."""
        if self.doomed:
            raise AbortedError(self.transaction.gtid, self.doomed)

    def join(self, connection: Connection, resource: Any) -> None:
        """Begin a branch on the connection, unless it has one. The errors are those of ``Transaction.enlist``.

        After any failure the scope cannot commit, because it would lack this connection's work.
        """
        known = enlistment_of(connection)
        if known is not None and known.scope is self:
            return
        try:
            if known is not None:
                raise UsageError("the connection takes part in another transaction")
            self.transaction.coordinator.engine.check_kind("engine", connection.dialect.is_async)
            self.check()
            Enlistment(self, connection, resource)
        except BaseException as error:
            self.doom(f"a connection could not take part: {error}")
            if known is None:
                self.bar(connection)
            raise

    def join_for_session(self, connection: Connection, resource: Any) -> None:
        """Do the same as ``join``, for a connection of an enlisted Session."""
        self.join(connection, resource)
        self.savepoints.in_sessions.update(names_of([connection]))

    def bar(self, connection: Connection) -> None:
        """Make the connection's statements raise AbortedError until the transaction has ended."""
        if self.state.is_open:
            _barred[connection] = self
            if not event.contains(connection, "before_cursor_execute", _check_barred):
                event.listen(connection, "before_cursor_execute", _check_barred)

    def commit(self, enlisted: EnlistedBranch) -> None:
        """Handle SQLAlchemy's commit of one connection. The errors are those of ``Transaction.commit``."""
        if not self.ending:
            self.roll_back(enlisted)
            raise UsageError(
                "an enlisted object is committed with the coordinator's transaction, at the end of its block, and not "
                "by itself"
            )
        self.proceed()

    def proceed(self) -> None:
        """Commit the remaining Sessions and the transaction, unless that has begun."""
        following, self.next = self.next, None
        if following is not None:
            following()

    def roll_back(self, enlisted: EnlistedBranch) -> None:
        """Handle SQLAlchemy's rollback of one connection.

        The transaction can then only abort, and its other connections are rolled back when it ends.
        """
        if not self.state.is_open:
            return
        txn = self.transaction._txn
        self.doom(f"the connection of {enlisted.name} was ended separately")
        (result,) = self.run(abort([enlisted]))
        if isinstance(result, Failed) and isinstance(result.error, BranchEndedError):
            enlisted.stray_end = result.error
        else:
            txn.branches.remove(enlisted)
        _let_go(enlisted)
        self.run(txn.restore_sessions())


class Enlistment:
    """One connection's part in a scope. Creating it begins the branch."""

    def __init__(self, scope: Scope, connection: Connection, resource: Any) -> None:
        self.scope = scope
        self._asyncpg_adapter: Any = None
        """SQLAlchemy's adapter for asyncpg, while it must not begin transactions."""
        txn = scope.transaction._txn
        txn.check_active()
        participant, session = txn.engine.find(connection.connection.driver_connection, resource)
        assert session is not None
        self._session = session
        try:
            participant = participant or scope.run(txn.identify(session))
            if txn.branch_of(participant, session) is not None:
                raise UsageError(f"the connection is enlisted in {participant.name} already, outside SQLAlchemy")
            if connection.dialect.driver == "asyncpg":
                self._begin_instead_of(connection.connection.dbapi_connection)
            self.enlisted = scope.run(txn.begin(participant, session))
        except BaseException as error:
            self._restore_adapter()
            _discard(connection, session, error)
            raise
        _by_connection[connection], owners[connection] = self, txn
        connection.info[KEY] = self
        session.is_watched = True
        for name, listener in (
            ("commit", _commit),
            ("rollback", _rollback),
            ("before_cursor_execute", _executing),
            ("after_cursor_execute", _executed),
        ):
            if not event.contains(connection, name, listener):
                event.listen(connection, name, listener)
        if not event.contains(connection.engine.pool, "close", _closed):
            event.listen(connection.engine.pool, "close", _closed)

    def _begin_instead_of(self, adapter: Any) -> None:
        """Take over the adapter's options. Unlike the other drivers, it does not notice the branch's transaction."""
        if adapter.autocommit:
            return
        level = f" isolation level {adapter.isolation_level.replace('_', ' ')}" if adapter.isolation_level else ""
        options = level + (" read only" if adapter.readonly else "") + (" deferrable" if adapter.deferrable else "")
        self._session.options = options  # type: ignore[attr-defined]  # AsyncpgSession has it
        self._asyncpg_adapter, adapter.autocommit = adapter, True

    def _restore_adapter(self) -> None:
        if self._asyncpg_adapter is not None:
            self._asyncpg_adapter.autocommit = False

    def note_statement(self, statement: str) -> None:
        self._session.note_statement(statement)

    def leave(self, connection: Connection) -> None:
        """Leave the scope. A connection that is broken, or still busy with the transaction, is invalidated."""
        del _by_connection[connection], owners[connection]
        self.scope.bar(connection)
        if connection.invalidated:
            return
        connection.info.pop(KEY, None)
        self._restore_adapter()
        if self.scope.state == State.COMMITTING or self._session.state() != sessions.IDLE:
            # Before the connection is closed, wake up any task that is waiting for a response.
            self._session.disconnect()
            connection.invalidate()

    def lost(self) -> None:
        """Handle SQLAlchemy's closing of the driver's connection."""
        state = self.scope.state
        if state == State.COMMITTING:
            # A commit whose caller was cancelled continues without this connection.
            self._session.disconnect()
        elif state.is_open:
            if state != State.PREPARED:
                self.scope.doom(f"the connection of {self.enlisted.name} was lost")
            enlisted = self.enlisted
            enlisted.stray_end = enlisted.stray_end or database_of(enlisted).stray_end(enlisted.branch)
            _let_go(enlisted)


def enlistment_of(connection: Connection) -> Enlistment | None:
    return _by_connection.get(connection)


def names_of(connections: Iterable[Connection]) -> list[str]:
    """Return the participants of those connections that are enlisted."""
    return [enlistment.enlisted.name for enlistment in map(enlistment_of, connections) if enlistment is not None]


def _discard(connection: Connection, session: Session, error: BaseException) -> None:
    """Invalidate the connection if it is the reason why the branch failed to begin.

    SQLAlchemy has not seen that error, so it would keep using the connection.
    """
    # The server has restarted, or is no longer the primary.
    server_changed = isinstance(error, (ParticipantError, ConfigurationError))
    if not server_changed and session.state() != sessions.BROKEN:
        return
    session.disconnect()
    if server_changed:
        # Let SQLAlchemy see the disconnect, so that the pool replaces its other connections too.
        with suppress(exc.DBAPIError, OSError), Outside():
            connection.exec_driver_sql("select 1")
    connection.invalidate(error)


def _commit(connection: Connection) -> None:
    if (enlistment := enlistment_of(connection)) is not None:
        try:
            enlistment.scope.commit(enlistment.enlisted)
        finally:
            enlistment.leave(connection)


def _rollback(connection: Connection) -> None:
    if (enlistment := enlistment_of(connection)) is not None:
        try:
            enlistment.scope.roll_back(enlistment.enlisted)
        finally:
            enlistment.leave(connection)


def _check_barred(connection: Connection, *_: Any) -> None:
    if (scope := _barred.get(connection)) is not None and scope.state.is_open:
        scope.check()


def _executing(connection: Connection, cursor: Any, statement: str, *_: Any) -> None:
    if (enlistment := enlistment_of(connection)) is not None:
        enlistment.note_statement(statement)


def _executed(connection: Connection, cursor: Any, statement: str, parameters: Any, context: Any, many: bool) -> None:
    if (enlistment := enlistment_of(connection)) is None or context is None:
        return
    scope = enlistment.scope
    # The context has the statement as it was before the application's listeners could add a comment.
    following = scope.savepoints.executed(enlistment.enlisted.name, context.statement)
    if following is not None and not _is_nesting(scope, connection):
        scope.run(following)


def _is_nesting(scope: Scope, connection: Connection) -> bool:
    """Return True if a Session is adding the connection to a nested transaction, which ``listeners`` handles."""
    for session in scope.savepoints.sessions:
        nested = session.get_nested_transaction()
        if nested is not None and connection in session.get_transaction().connections - nested.connections:
            return True
    return connection in scope.nesting


def _closed(dbapi_connection: Any, record: Any) -> None:
    enlistment: Enlistment | None = record.info.get(KEY)
    if enlistment is not None:
        enlistment.lost()


def _let_go(enlisted: EnlistedBranch) -> None:
    enlisted.participant.let_go(enlisted.branch)
