"""Optimistic locking on the clients that a program already has. See docs/guides/optimistic.md.

Example::

    from quorate import optimistic

    apples = optimistic.Row(connection, "stock", {"item": "apples"})
    optimistic.update(apples, lambda row: {"units": row["units"] - 1})

``core``
    ``read`` and ``update``, and the base class of the resources, each of which has a module.
``conflicts``
    Recognizes the exceptions that mean a conflict with a concurrent transaction.
``retry``
    The decorator, with its backoff, deadline and counters.

A resource imports its client's library only when it is used.
"""

from quorate.optimistic.conflicts import is_conflict
from quorate.optimistic.consul_key import ConsulKey
from quorate.optimistic.core import Versioned, aread, aupdate, read, update
from quorate.optimistic.django_row import DjangoRow
from quorate.optimistic.errors import MissingValueError, OutcomeUnknownError, VersionMismatchError
from quorate.optimistic.kv_key import KvKey
from quorate.optimistic.redis_key import RedisKey
from quorate.optimistic.retry import Metrics, RetriesExhaustedError, Retry, retry
from quorate.optimistic.row import Row
from quorate.optimistic.sqlalchemy_row import SqlAlchemyRow
from quorate.optimistic.znode import Znode

__all__ = [
    "ConsulKey",
    "DjangoRow",
    "KvKey",
    "Metrics",
    "MissingValueError",
    "OutcomeUnknownError",
    "RedisKey",
    "RetriesExhaustedError",
    "Retry",
    "Row",
    "SqlAlchemyRow",
    "VersionMismatchError",
    "Versioned",
    "Znode",
    "aread",
    "aupdate",
    "is_conflict",
    "read",
    "retry",
    "update",
]
