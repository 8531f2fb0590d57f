"""Optimistic locking on the clients that a program already has. See docs/fix/optimistic.md.

Example::

    from quorate import optimistic

    apples = optimistic.Row(engine, "stock", {"item": "apples"})
    optimistic.update(apples, lambda row: {"units": row["units"] - 1})

``core``
    ``read``, ``update`` and ``delete``, and the base class of the resources, each of which has a module.
``conflicts``
    Recognizes the exceptions that mean a conflict with a concurrent transaction.
``ownership``
    Decides whether an update commits, or joins the application's transaction.
``retry``
    The decorator, with its backoff, deadline and counters.
``attempts``
    Records what an attempt writes through an ORM, as ``django_hooks`` and ``sqlalchemy_hooks`` report it.
``transactions``
    Makes sure that an attempt has left nothing behind before it is repeated.
``versions``
    Checks the version that a client saw.

A resource imports its client's library only when it is used.
"""

from quorate.optimistic.conflicts import is_conflict
from quorate.optimistic.consul_key import ConsulKey
from quorate.optimistic.core import Versioned, adelete, aread, aupdate, delete, read, update
from quorate.optimistic.errors import (
    AfterCommitError,
    ConflictError,
    MissingValueError,
    NotWritableError,
    OutcomeUnknownError,
    PartialCommitError,
    VersionMismatchError,
    VersionRequiredError,
)
from quorate.optimistic.kv_key import KvKey
from quorate.optimistic.redis_key import RedisKey
from quorate.optimistic.retry import Metrics, RetriesExhaustedError, Retry, retry
from quorate.optimistic.row import Row, RowValues
from quorate.optimistic.transactions import transaction
from quorate.optimistic.versions import check_version
from quorate.optimistic.znode import Znode

__all__ = [
    "AfterCommitError",
    "ConflictError",
    "ConsulKey",
    "KvKey",
    "Metrics",
    "MissingValueError",
    "NotWritableError",
    "OutcomeUnknownError",
    "PartialCommitError",
    "RedisKey",
    "RetriesExhaustedError",
    "Retry",
    "Row",
    "RowValues",
    "VersionMismatchError",
    "VersionRequiredError",
    "Versioned",
    "Znode",
    "adelete",
    "aread",
    "aupdate",
    "check_version",
    "delete",
    "is_conflict",
    "read",
    "retry",
    "transaction",
    "update",
]
