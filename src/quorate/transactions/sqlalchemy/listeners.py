"""The event listeners that find out which connections belong to one transaction of a Session.

A Session takes a Connection from each of its engines, calls ``begin_twophase`` on it, and then fires ``after_begin``
(SQLAlchemy, "ORM Events"). Only that event reveals the Session. So ``begin_twophase`` sends nothing to the database.
This listener, which runs first, begins the branch, with the transaction id of the Session's other connections. A
connection that no Session claims is a transaction of its own, which begins with its first statement.

``Session.commit`` prepares each connection and then commits each. ``Session.prepare`` also prepares each, for callers
that commit later. In the first case a single connection can skip the prepare; in the second it cannot.
"""

import weakref
from typing import Any

from sqlalchemy import event
from sqlalchemy.engine import Connection
from sqlalchemy.orm import Session, SessionTransaction

from quorate.errors import UsageError
from quorate.transactions.sqlalchemy.dialect import install
from quorate.transactions.sqlalchemy.scope import KEY, Enlistment, SessionScope, TransactionScope, enlistment_of

_scopes: "weakref.WeakKeyDictionary[SessionTransaction, SessionScope]" = weakref.WeakKeyDictionary()


@event.listens_for(Session, "after_begin", insert=True)
def _after_begin(session: Session, transaction: SessionTransaction, connection: Connection) -> None:
    enlistment = enlistment_of(connection)
    joined: Any = session.info.get(KEY)
    if joined is not None:
        scope, resource = joined
        if enlistment is None or enlistment.part is None:
            join(scope, connection, enlistment, resource)
        elif enlistment.scope is not scope:
            raise UsageError("the connection takes part in another transaction")
        return
    if enlistment is None or isinstance(enlistment.scope, SessionScope):
        # The connection is not coordinated, or it is already enlisted and is beginning a savepoint.
        return
    binding = connection.dialect.quorate  # type: ignore[attr-defined]  # an enlisted connection's engine is bound
    root = transaction
    while root.parent is not None:
        root = root.parent
    known = _scopes.get(root)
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

    def alone() -> bool:
        found = transaction()
        return not explicit and found is not None and len(found.connections) == 1

    root.prepare = prepare  # type: ignore[method-assign]  # only for this transaction
    scope.alone = alone


@event.listens_for(Session, "after_transaction_end")
def _after_transaction_end(session: Session, transaction: SessionTransaction) -> None:
    scope = _scopes.pop(transaction, None)
    if scope is not None and scope.deferred_error is not None:
        # The Session has now seen the commit, so the deferred error can be raised.
        raise scope.deferred_error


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
