"""Clients of the key-value store.

Use ``aio.Client`` with asyncio and ``sync.Client`` in blocking code. This package exports the conditions, writes,
results and errors that both clients share.
"""

from quorate.clients.kv.errors import (
    CompactedError,
    ConflictError,
    DeadlineExceededError,
    KvError,
    LeaseExpiredError,
    LockedError,
    OutcomeUnknownError,
    RequestRejectedError,
)
from quorate.clients.kv.records import (
    Committed,
    Event,
    Item,
    absent,
    delete,
    delete_prefix,
    exists,
    modified_at,
    put,
    value_is,
    version_is,
)

__all__ = [
    "Committed",
    "CompactedError",
    "ConflictError",
    "DeadlineExceededError",
    "Event",
    "Item",
    "KvError",
    "LeaseExpiredError",
    "LockedError",
    "OutcomeUnknownError",
    "RequestRejectedError",
    "absent",
    "delete",
    "delete_prefix",
    "exists",
    "modified_at",
    "put",
    "value_is",
    "version_is",
]
