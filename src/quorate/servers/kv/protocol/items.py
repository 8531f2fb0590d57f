"""Items (a key with its value and versions), leases, and the items' encoding in responses, results and snapshots."""

from struct import Struct
from typing import Final

from quorate.common.mypyc import mypyc_attr
from quorate.errors import RemoteProtocolError

_ITEM: Final = Struct(">HIQQQQQQQ")
ITEM_SIZE: Final = _ITEM.size
"""The size in bytes of an item with an empty key and value."""


@mypyc_attr(acyclic=True)
class StoredItem:
    """One version of a key. It is never modified, only replaced. A ``version`` of 0 marks a tombstone."""

    __slots__ = ("created", "flags", "holder", "key", "lease", "lock_index", "modified", "value", "version")

    def __init__(
        self,
        key: bytes,
        value: bytes,
        version: int,
        created: int,
        modified: int,
        lease: int = 0,
        flags: int = 0,
        lock_index: int = 0,
        holder: int = 0,
    ) -> None:
        """Create an item.

        ``created`` and ``modified`` are revisions. ``holder`` is the lease that holds its lock, or 0.
        """
        self.key = key
        self.value = value
        self.version = version
        self.created = created
        self.modified = modified
        self.lease = lease
        self.flags = flags
        self.lock_index = lock_index
        self.holder = holder

    def same_as(self, other: StoredItem) -> bool:
        """Return True if the two items differ at most in their versions and revisions."""
        return (
            self.value == other.value
            and self.flags == other.flags
            and self.lease == other.lease
            and self.lock_index == other.lock_index
            and self.holder == other.holder
        )

    def __eq__(self, other: object) -> bool:
        return isinstance(other, StoredItem) and pieces_of(other) == pieces_of(self)

    def __repr__(self) -> str:
        return f"StoredItem({self.key!r}, {self.value!r}, version={self.version}, modified={self.modified})"


def without_value(item: StoredItem) -> StoredItem:
    """Return a copy of the item with an empty value."""
    return StoredItem(
        item.key, b"", item.version, item.created, item.modified, item.lease, item.flags, item.lock_index, item.holder
    )


def pack_item(item: StoredItem) -> bytes:
    return b"".join(pieces_of(item))


def pieces_of(item: StoredItem) -> tuple[bytes, bytes, bytes]:
    """Return the pieces that ``pack_item`` joins, for callers that avoid copying the value."""
    head = _ITEM.pack(
        len(item.key),
        len(item.value),
        item.version,
        item.created,
        item.modified,
        item.lease,
        item.flags,
        item.lock_index,
        item.holder,
    )
    return head, item.key, item.value


def unpack_item(data: bytes, at: int) -> tuple[StoredItem, int]:
    """Return the item at ``at`` and its end offset. Raises RemoteProtocolError."""
    if len(data) - at < _ITEM.size:
        raise RemoteProtocolError("an item is truncated")
    key_size, size, *numbers = _ITEM.unpack_from(data, at)
    at += _ITEM.size
    middle = at + key_size
    end = middle + size
    if end > len(data):
        raise RemoteProtocolError(
            f"an item is truncated: key of {key_size} and value of {size} bytes, but {len(data) - at} remain"
        )
    return StoredItem(data[at:middle], data[middle:end], *numbers), end


class StoredLease:
    """A lease. ``keys`` were put with it, ``locks`` are held by it, and ``meta`` is its owner's opaque data."""

    __slots__ = ("behaviour", "created", "id", "keys", "lock_delay_ms", "locks", "meta", "ttl_ms")

    def __init__(self, id_: int, ttl_ms: int, behaviour: int, lock_delay_ms: int, meta: bytes, created: int) -> None:
        self.id = id_
        self.ttl_ms = ttl_ms
        self.behaviour = behaviour
        self.lock_delay_ms = lock_delay_ms
        self.meta = meta
        self.created = created
        """The revision at which it was granted."""
        self.keys: dict[bytes, None] = {}
        self.locks: dict[bytes, None] = {}
