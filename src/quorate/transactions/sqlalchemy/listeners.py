"""Which connections belong to one transaction of a Session.

A Session takes a Connection from each of its engines, calls ``begin_twophase`` on it, and then tells ``after_begin`` (SQLAlchemy, ORM events): only there one
learns which Session it is. So ``begin_twophase`` begins nothing at the database; this listener does, the first of all, under the name of the
transaction that the Session's other connections have. A connection that nobody takes up is a transaction by itself, begun with its first statement.

``Session.commit`` prepares each connection and then commits each, and so does ``Session.prepare`` for those who commit later: the first means that
one connection alone needs no prepare, the second that it does.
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
        # no business of ours, or taken up before, and begins a savepoint now
        return
    binding = connection.dialect.quorate  # type: ignore[attr-defined]  # who has a seat has a bound engine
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
    """Whether a prepare is what the user asked for."""
    own, transaction = root.prepare, weakref.ref(root)
    explicit = False

    def prepare() -> None:
        nonlocal explicit
        explicit = True
        own()

    def alone() -> bool:
        found = transaction()
        return not explicit and found is not None and len(found.connections) == 1

    root.prepare = prepare  # type: ignore[method-assign]  # of this transaction alone
    scope.alone = alone


@event.listens_for(Session, "after_transaction_end")
def _after_transaction_end(session: Session, transaction: SessionTransaction) -> None:
    scope = _scopes.pop(transaction, None)
    if scope is not None and scope.deferred_error is not None:
        # the Session knows that it is committed
        raise scope.deferred_error


def join(scope: TransactionScope, connection: Connection, enlistment: Enlistment | None, resource: Any) -> None:
    """Take a connection into the transaction that the user began."""
    dialect = install(connection.engine)
    binding = dialect.quorate
    if binding is not None and binding.coordinator is not scope.coordinator:
        scope.doom("a connection could not take part: its engine is bound to another coordinator")
        raise UsageError("the engine is bound to another coordinator than that of the transaction")
    if binding is not None and resource is None:
        resource = binding.participant
    if enlistment is None:
        enlistment = Enlistment(connection, scope.transaction.gtid)
    elif binding is not None:
        _rename(enlistment, connection, binding.xid(scope.transaction._txn.gtid))
    scope.take(enlistment, connection, resource)
