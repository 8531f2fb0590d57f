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

The integration has these limits:

- An engine's URL does not include its ``connect_args``. If those have TLS settings that the participant lacks,
  ``enlist`` raises ``ConfigurationError``.
- If two participants use the same database, say which participant you mean with ``enlist(..., resource="orders")``.
- ``enlist`` raises ``UsageError`` if a session has written or locked anything, has used ``SET LOCAL``, has
  ``after_begin`` listeners, is inside a ``begin()`` block, or has an isolation level above ``read committed``. On
  MariaDB and MySQL, it does so after any statement, so call ``session.rollback()`` or ``session.commit()`` first.
- ``enlist`` refuses a session with ``twophase=True``, a mode that stores no decision. Remove the argument.
- Sessions are flushed in the order in which you enlist them. If an event listener changes an earlier session after its
  flush, the transaction is aborted. Enlist the session that the listener writes to last.
- You cannot call ``tx.prepare()`` while a session is enlisted. It works with a ``Connection`` or an ``Engine``.
- If a session has two engines for the same database, each engine needs its own participant.
- A session's ``begin_nested`` also flushes the other enlisted sessions, and nests a transaction in each. It skips those
  with ``after_commit`` listeners, which a nested commit would run. A rollback aborts the transaction if it would have
  to cover a skipped session, or one that was enlisted inside the block. So does the rollback of a savepoint that Django
  or a ``Connection`` has set, if it would have to cover any session.
- After a database restart, one transaction fails with ``ConnectionBrokenError``. You can retry it, or avoid the error
  with ``pool_pre_ping=True``.
- On MariaDB and MySQL, SQLAlchemy sends its own ``COMMIT`` after the coordinator's. The transaction's timeout does not
  apply to it, so limit it with the driver's ``read_timeout``.

Use ``sync.Coordinator`` with blocking sessions, and ``quorate.transactions.Coordinator`` with asynchronous ones. After
a session is rolled back or closed, its further statements in the block raise ``AbortedError``. If the decision was to
commit, the session treats its changes as committed, even if the block ends with an error.
"""

from quorate.common.extras import importing

with importing("sqlalchemy", "quorate.transactions.sqlalchemy"):
    from quorate.transactions.sqlalchemy import listeners

__all__ = ["listeners"]
