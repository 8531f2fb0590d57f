"""The event listeners that find out which connections belong to one transaction of a Session.

A Session takes a Connection from each of its engines, calls ``begin_twophase`` on it, and then fires ``after_begin``
(SQLAlchemy, "ORM Events"). Only that event reveals the Session. So ``begin_twophase`` sends nothing to the database.
Instead, Quorate's ``after_begin`` listener runs before all others, and begins the branch with the transaction id of the
Session's other connections. A connection that no Session claims is a transaction of its own, which begins with its
first statement.

``Session.commit`` prepares each connection and then commits each. ``Session.prepare`` also prepares each, for callers
that commit later. In the first case a single connection can skip the prepare; in the second it cannot.

A Session sends a savepoint only to the connections that it uses afterwards, possibly none. So ``savepoints`` is also
told when the Session begins or rolls back a nested transaction.
"""

import weakref
from functools import partial
from typing import Any

from sqlalchemy import event
from sqlalchemy.engine import Connection
from sqlalchemy.orm import Session, SessionTransaction

from quorate.errors import UsageError
from quorate.transactions.drivers import private_apis
from quorate.transactions.engine import ACTIVE
from quorate.transactions.framework_api import CoordinatorApi
from quorate.transactions.savepoints import Savepoint
from quorate.transactions.sqlalchemy.dialect import install
from quorate.transactions.sqlalchemy.scope import (
    KEY,
    Enlistment,
    JoinedScope,
    SessionScope,
    TransactionScope,
    enlistment_of,
)

_scopes: "weakref.WeakKeyDictionary[SessionTransaction, SessionScope]" = weakref.WeakKeyDictionary()
_savepoints: "weakref.WeakKeyDictionary[SessionTransaction, Savepoint]" = weakref.WeakKeyDictionary()
"""The savepoint of each nested transaction that has not committed."""
_UNBOUND = "the Session uses a connection whose engine is not bound to the coordinator, so events cannot commit with it"


@event.listens_for(Session, "after_begin", insert=True)
def _after_begin(session: Session, transaction: SessionTransaction, connection: Connection) -> None:
    enlistment = enlistment_of(connection)
    joined: Any = session.info.get(KEY)
    if joined is not None:
        scope, resource = joined
        if enlistment is None or enlistment.enlisted is None:
            join(scope, connection, enlistment, resource)
        elif enlistment.scope is not scope:
            raise UsageError("the connection takes part in another transaction")
        return
    root = transaction
    while root.parent is not None:
        root = root.parent
    known = _scopes.get(root)
    binding: Any = getattr(connection.dialect, "quorate", None)
    if known is not None and known.has_events and (enlistment is None or binding.coordinator is not known.coordinator):
        known.doom(_UNBOUND)
        raise UsageError(_UNBOUND)
    if enlistment is None or isinstance(enlistment.scope, SessionScope):
        # The connection is not coordinated, or it is already enlisted and is beginning a savepoint.
        return
    if known is None:
        known = SessionScope(binding.coordinator, binding.new_transaction(binding.gtid(enlistment.xid)))
        _scopes[root] = known
        _watch(root, known)
    _rename(enlistment, connection, binding.xid(known.transaction._txn.gtid))
    known.take(enlistment, connection, binding.participant)


def _rename(enlistment: Enlistment, connection: Connection, xid: str) -> None:
    enlistment.xid = xid
    connection.get_transaction().xid = xid  # type: ignore[union-attr]  # it is a TwoPhaseTransaction


def _watch(root: SessionTransaction, scope: SessionScope) -> None:
    """Track whether the application calls ``prepare`` explicitly."""
    own, transaction = root.prepare, weakref.ref(root)
    explicit = False

    def prepare() -> None:
        nonlocal explicit
        explicit = True
        own()
        if scope.has_events:
            # The Session may have no connection to prepare.
            scope.prepare()

    def alone() -> bool:
        found = transaction()
        return not explicit and found is not None and len(found.connections) == 1

    root.prepare = prepare  # type: ignore[method-assign]  # only for this transaction
    scope.alone = alone


def _scope_of(session: Session) -> TransactionScope | None:
    joined: tuple[TransactionScope, Any] | None = session.info.get(KEY)
    if joined is not None:
        return joined[0]
    root = session.get_transaction()
    return None if root is None else _scopes.get(root)


@event.listens_for(Session, "after_transaction_create", insert=True)
def _after_transaction_create(session: Session, transaction: SessionTransaction) -> None:
    if transaction.nested:
        scope = _scope_of(session)
        _savepoints[transaction] = Savepoint() if scope is None else scope.transaction._txn.savepoints.begin()
    elif transaction.parent is None and KEY in session.info:
        watch_connects(transaction, session.info[KEY][0])


def watch_connects(root: SessionTransaction, scope: JoinedScope) -> None:
    """Make an enlisted Session get its connections through the scope.

    A private method is wrapped, because SQLAlchemy has no event for a failure to get a connection.
    """
    private_apis.SQLALCHEMY_TRANSACTION.check(root)
    vars(root)["_connection_for_bind"] = partial(scope.connect, root._connection_for_bind)


@event.listens_for(Session, "after_commit", insert=True)
def _after_commit(session: Session) -> None:
    nested = session.get_nested_transaction()
    if nested is not None:
        _savepoints.pop(nested, None)
    elif isinstance(scope := _scope_of(session), SessionScope):
        scope.session_committed = True


@event.listens_for(Session, "after_transaction_end")
def _after_transaction_end(session: Session, transaction: SessionTransaction) -> None:
    savepoint = _savepoints.pop(transaction, None)
    if savepoint is not None and (enclosing := _scope_of(session)) is not None and enclosing.state == ACTIVE:
        enclosing.transaction._txn.savepoints.roll_back(savepoint, session.hash_key)
    vars(transaction).pop("_connection_for_bind", None)
    joined = session.info.get(KEY)
    if joined is not None and transaction.parent is None and not joined[0].ending:
        # Even without a connection, the Session may have dropped objects that were not flushed yet.
        joined[0].doom("an enlisted Session was ended separately")
    scope = _scopes.pop(transaction, None)
    if scope is None:
        return
    if scope.has_events and not scope.over:
        scope.end_without_connection()
    if scope.deferred_error is not None:
        # The Session has now seen the commit, so the deferred error can be raised.
        raise scope.deferred_error


def scope_for_events(coordinator: CoordinatorApi, session: Any, participant: Any) -> tuple[TransactionScope, Any]:
    """Return the scope of a Session's transaction, and the Kafka participant. See ``BaseCoordinator.enlist``."""
    blocking = getattr(session, "sync_session", session)
    if not isinstance(blocking, Session):
        raise UsageError(f"{type(session).__qualname__} is not a Session or an AsyncSession")
    coordinator.engine.check_kind("session", blocking is not session)
    chosen, _ = coordinator.engine.find(participant, None)
    if chosen is None or not chosen.buffers:
        raise UsageError("only Kafka can be enlisted in a Session's transaction; a database takes part by its engine")
    scope = _scope_of(blocking)
    if scope is not None and scope.coordinator is not coordinator:
        raise UsageError("the Session takes part in a transaction of another coordinator")
    if scope is None or isinstance(scope, SessionScope):
        if not blocking.twophase:
            raise UsageError(
                "the Session is not coordinated: create it with twophase=True and bound engines, or enlist it in a "
                "transaction"
            )
        root = blocking.get_transaction() or blocking.begin()
        if any(enlistment_of(connection) is None for connection in root.connections):
            raise UsageError(_UNBOUND)
        if scope is None:
            coordinator.engine.metrics.begun()
            scope = _scopes[root] = SessionScope(coordinator, coordinator.begin(coordinator.engine.new_gtid(None)))
            _watch(root, scope)
        if not scope.has_events:
            scope.has_events = True
            weakref.finalize(root, scope.abandon_events)
    return scope, chosen


def join(scope: TransactionScope, connection: Connection, enlistment: Enlistment | None, resource: Any) -> None:
    """Enlist a connection in the transaction that the application began with the coordinator."""
    dialect = install(connection.engine)
    binding = dialect.quorate
    if binding is not None and binding.coordinator is not scope.coordinator:
        scope.doom("a connection could not take part: its engine is bound to another coordinator")
        raise UsageError("the engine is bound to another coordinator, not to the transaction's")
    if binding is not None and resource is None:
        resource = binding.participant
    if enlistment is None:
        enlistment = Enlistment(connection, scope.transaction.gtid)
    elif binding is not None:
        _rename(enlistment, connection, binding.xid(scope.transaction._txn.gtid))
    scope.take(enlistment, connection, resource)
