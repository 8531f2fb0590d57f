"""Retries for optimistic locking: one decorator for Quorate's store, ZooKeeper, SQLAlchemy, PostgreSQL and MariaDB.

Example::

    from quorate.optimistic import retry

    @retry(deadline=5)
    def transfer():
        with Session(engine) as session, session.begin():
            ...

``conflicts``
    Recognizes the exceptions that mean a conflict with a concurrent transaction.
``retry``
    The decorator, with its backoff, deadline and counters.
"""

from quorate.optimistic.conflicts import is_conflict
from quorate.optimistic.retry import Metrics, RetriesExhaustedError, Retry, retry

__all__ = ["Metrics", "RetriesExhaustedError", "Retry", "is_conflict", "retry"]
