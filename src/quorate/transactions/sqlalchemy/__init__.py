"""The SQLAlchemy 2.1 integration: enlist its sessions, connections and engines in a coordinator's transactions.

There are two ways, which can be mixed::

    with coordinator.transaction() as tx:           # asyncio: async with, await tx.enlist, AsyncSession
        session = tx.enlist(Session(engine))        # or a sessionmaker, a Connection, an Engine
        session.add(Order(...))
        tx.enlist(stock)                            # any other participant

    coordinator.bind(orders_engine, "orders")       # the coordinator now decides its two-phase transactions
    coordinator.bind(stock_engine, "stock")
    with Session(twophase=True, binds={Order: orders_engine, Item: stock_engine}) as session:
        session.add(Order(...))
        session.commit()

SQLAlchemy's own two-phase commit prepares every connection and then commits one after the other, without a log. A crash
in between leaves only some of them committed. Here, the first commit writes the decision to the log and commits all
connections.

Errors during the work are raised as SQLAlchemy raises them. The outcome is reported by this package's own exceptions,
unwrapped: ``AbortedError``, ``InDoubtError``, ``NotYetAppliedError`` and ``HeuristicOutcomeError``.

``dialect``
    The overrides of a bound engine's dialect.
``scope``
    The transaction that several connections share, and each connection's enlistment in it.
``listeners``
    The event listeners that group a Session's connections, and its Kafka events.
``enlisted``
    ``Transaction.enlist`` for SQLAlchemy's objects.
``reads``
    What a Session has read before it is enlisted.
``manual_recovery``
    ``recover_twophase``, ``commit_prepared`` and ``rollback_prepared``.
"""

from quorate.common.extras import importing

with importing("sqlalchemy", "quorate.transactions.sqlalchemy"):
    from quorate.transactions.sqlalchemy import listeners
    from quorate.transactions.sqlalchemy.dialect import bind

__all__ = ["bind", "listeners"]
