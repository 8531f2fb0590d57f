"""The event listeners of Sessions. They do nothing for a Session that is not enlisted.

A Session fires ``after_begin`` for each Connection that it takes (SQLAlchemy, "ORM Events"). Quorate's listener runs
before all others, and begins the branch.

A Session sends a savepoint only to the connections that it uses afterwards, possibly none. So it is made to use all of
its connections when a nested transaction begins, and ``savepoints`` learns of that block from the Session itself.
"""

import weakref

from sqlalchemy import event
from sqlalchemy.engine import Connection
from sqlalchemy.orm import Session, SessionTransaction

from quorate.transactions.engine import ACTIVE
from quorate.transactions.savepoints import Savepoint
from quorate.transactions.sqlalchemy.scope import KEY, Scope, enlistment_of

_savepoints: "weakref.WeakKeyDictionary[SessionTransaction, Savepoint]" = weakref.WeakKeyDictionary()
"""The savepoint of each nested transaction that has not committed."""


def _scope_of(session: Session) -> Scope | None:
    scope: Scope | None = session.info[KEY][0] if KEY in session.info else None
    return scope


def _connections_of(session: Session) -> list[Connection]:
    root = session.get_transaction()
    return [] if root is None else list(root.connections)


@event.listens_for(Session, "after_begin", insert=True)
def _after_begin(session: Session, transaction: SessionTransaction, connection: Connection) -> None:
    if KEY in session.info:
        scope, resource = session.info[KEY]
        scope.join(connection, resource)
        if transaction.nested and (enlistment := enlistment_of(connection)) is not None:
            scope.transaction._txn.savepoints.leave_to_session(enlistment.enlisted.name)


@event.listens_for(Session, "after_transaction_create", insert=True)
def _after_transaction_create(session: Session, transaction: SessionTransaction) -> None:
    if transaction.nested and (scope := _scope_of(session)) is not None:
        _savepoints[transaction] = scope.transaction._txn.savepoints.begin()
        for connection in _connections_of(session):
            session.connection(bind_arguments={"bind": connection})


@event.listens_for(Session, "after_commit", insert=True)
def _after_commit(session: Session) -> None:
    nested = session.get_nested_transaction()
    if nested is not None:
        _savepoints.pop(nested, None)
    elif (scope := _scope_of(session)) is not None:
        # This Session may have committed no connection. Its other listeners must still wait for the decision.
        scope.proceed()


@event.listens_for(Session, "after_transaction_end")
def _after_transaction_end(session: Session, transaction: SessionTransaction) -> None:
    scope = _scope_of(session)
    if scope is None:
        return
    savepoint = _savepoints.pop(transaction, None)
    if savepoint is not None and scope.state == ACTIVE:
        covered = [one.enlisted.name for one in map(enlistment_of, _connections_of(session)) if one is not None]
        scope.transaction._txn.savepoints.roll_back(savepoint, covered)
    if transaction.parent is None and not scope.ending:
        # Even without a connection, the Session may have dropped objects that were not flushed yet.
        scope.doom("an enlisted Session was ended separately")
