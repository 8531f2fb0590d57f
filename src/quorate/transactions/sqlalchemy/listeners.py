"""The event listeners of Sessions. They do nothing for a Session that is not enlisted.

A Session fires ``after_begin`` for each Connection that it takes (SQLAlchemy, "ORM Events"). Quorate's listener runs
before all others, and begins the branch.

A Session sends a savepoint only to the connections that it uses afterwards, possibly none. So it is made to use all of
its connections when a nested transaction begins, and ``savepoints`` learns of that block from the Session itself. The
other enlisted Sessions follow it with nested transactions of their own, so that a rollback resets their objects too.
"""

import weakref
from contextvars import ContextVar
from typing import NamedTuple

from sqlalchemy import event
from sqlalchemy.engine import Connection
from sqlalchemy.orm import Session, SessionTransaction

from quorate.transactions.savepoints import Savepoint
from quorate.transactions.sqlalchemy.scope import KEY, Scope, names_of
from quorate.transactions.state import State


class _Block(NamedTuple):
    """A nested transaction of the application. ``followers`` are those that the other Sessions have begun for it."""

    savepoint: Savepoint
    followers: list[SessionTransaction]


_blocks: weakref.WeakKeyDictionary[SessionTransaction, _Block] = weakref.WeakKeyDictionary()
"""The block of each nested transaction that has not committed."""
_is_following = ContextVar("quorate_following", default=False)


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
        scope.join_for_session(connection, resource)


@event.listens_for(Session, "before_attach")
def _before_attach(session: Session, instance: object) -> None:
    if (scope := _scope_of(session)) is not None:
        scope.savepoints.note_use()


@event.listens_for(Session, "after_transaction_create", insert=True)
def _after_transaction_create(session: Session, transaction: SessionTransaction) -> None:
    if not transaction.nested or (scope := _scope_of(session)) is None:
        return
    if not _is_following.get():
        followers = _follow(scope, session)
        _blocks[transaction] = _Block(scope.run(scope.savepoints.begin(())), followers)
    for connection in _connections_of(session):
        scope.nesting.add(connection)
        try:
            session.connection(bind_arguments={"bind": connection})
        finally:
            scope.nesting.discard(connection)


def _follow(scope: Scope, leader: Session) -> list[SessionTransaction]:
    """Begin a nested transaction in each other Session that can have one."""
    scope.savepoints.note_use()
    others = [] if scope.savepoints.is_shared else [one for one in scope.savepoints.sessions if one is not leader]
    token = _is_following.set(True)
    try:
        # A nested commit runs the ``after_commit`` listeners, which would take it for the real one. The first is ours.
        return [one.begin_nested() for one in others if one.is_active and len(one.dispatch.after_commit) == 1]
    finally:
        _is_following.reset(token)


def _open_followers(scope: Scope, block: _Block) -> list[SessionTransaction]:
    """Return the followers that can be ended, innermost first. Another task may be using the Sessions by now."""
    followers = [] if scope.savepoints.is_shared else block.followers[::-1]
    return [one for one in followers if one.session.get_nested_transaction() is one]


@event.listens_for(Session, "before_commit")
def _before_commit(session: Session) -> None:
    nested, scope = session.get_nested_transaction(), _scope_of(session)
    if nested is not None and nested in _blocks and scope is not None:
        # Flush while the whole block can still be rolled back.
        for follower in _open_followers(scope, _blocks[nested]):
            follower.session.flush()


@event.listens_for(Session, "after_commit", insert=True)
def _after_commit(session: Session) -> None:
    nested, scope = session.get_nested_transaction(), _scope_of(session)
    if scope is None:
        return
    if nested is None:
        # This Session may have committed no connection. Its other listeners must still wait for the decision.
        scope.proceed()
    elif (block := _blocks.pop(nested, None)) is not None:
        scope.run(scope.savepoints.release(block.savepoint))
        try:
            for follower in _open_followers(scope, block):
                follower.commit()
        except BaseException:
            scope.doom("an inner block could be kept only in a part of its Sessions")
            raise


@event.listens_for(Session, "after_transaction_end")
def _after_transaction_end(session: Session, transaction: SessionTransaction) -> None:
    scope = _scope_of(session)
    if scope is None:
        return
    block = _blocks.pop(transaction, None)
    if block is not None and scope.state == State.ACTIVE:
        _roll_back(scope, session, block)
    if transaction.parent is None and not scope.ending:
        # Even without a connection, the Session may have dropped objects that were not flushed yet.
        scope.doom("an enlisted Session was ended separately")


def _roll_back(scope: Scope, leader: Session, block: _Block) -> None:
    covered = names_of(_connections_of(leader))
    try:
        for follower in _open_followers(scope, block):
            follower.rollback()
            covered += names_of(_connections_of(follower.session))
        scope.run(scope.savepoints.roll_back(block.savepoint, covered))
    except BaseException:
        scope.doom("an inner block could not be rolled back")
        raise
    scope.run(scope.savepoints.release(block.savepoint))
