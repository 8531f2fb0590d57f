"""The SQLAlchemy 2.1 integration: enlist its sessions, connections and engines in a coordinator's transactions.

Example::

    with coordinator.transaction() as tx:           # asyncio: async with, await tx.enlist, AsyncSession
        session = tx.enlist(Session(engine))        # or a sessionmaker, a Connection, an Engine
        session.add(Order(...))
        tx.enlist(stock)                            # any other participant

The integration listens to SQLAlchemy's events. To SQLAlchemy, each branch is an ordinary transaction. The coordinator
ends the branch in the event ``commit`` or ``rollback``, so the driver's own call then finds nothing to do.

Errors during the work are raised as SQLAlchemy raises them. The outcome is reported by this package's own exceptions,
unwrapped: ``AbortedError``, ``InDoubtError``, ``NotYetAppliedError`` and ``HeuristicOutcomeError``.

``enlisted``
    ``Transaction.enlist`` for SQLAlchemy's objects.
``scope``
    The transaction that several connections share, and each connection's enlistment in it.
``listeners``
    The event listeners of Sessions.
``reads``
    What a Session has read before it is enlisted.
"""

from quorate.common.extras import importing

with importing("sqlalchemy", "quorate.transactions.sqlalchemy"):
    from quorate.transactions.sqlalchemy import listeners

__all__ = ["listeners"]
