"""Items: a key with its value and versions, as the store keeps it, and its bytes in answers, results and snapshots."""

from struct import Struct
from typing import Final

from quorate.errors import RemoteProtocolError

_ITEM: Final = Struct(">HIQQQQQQQ")
ITEM_SIZE: Final = _ITEM.size
"""The size in bytes of an item with an empty key and value."""


class StoredItem:
    """The state of a key from one change to the next. It is never modified, only replaced. ``version`` 0 marks a deletion."""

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
        """``created``, ``modified``: revisions; ``holder``: the lease that holds the lock, 0 if none does."""
        self.key = key
        self.value = value
        self.version = version
        self.created = created
        self.modified = modified
        self.lease = lease
        self.flags = flags
        self.lock_index = lock_index
        self.holder = holder

    def same_as(self, other: "StoredItem") -> bool:
        """Whether both differ at most in when, and how often, they were written."""
        return (
            self.value == other.value
            and self.flags == other.flags
            and self.lease == other.lease
            and self.lock_index == other.lock_index
            and self.holder == other.holder
        )

    def fields(self) -> tuple[object, ...]:
        return (
            self.created,
            self.flags,
            self.holder,
            self.key,
            self.lease,
            self.lock_index,
            self.modified,
            self.value,
            self.version,
        )

    def __eq__(self, other: object) -> bool:
        return isinstance(other, StoredItem) and other.fields() == self.fields()

    def __hash__(self) -> int:
        return hash((self.key, self.modified))

    def __repr__(self) -> str:
        return f"StoredItem({self.key!r}, {self.value!r}, version={self.version}, modified={self.modified})"


def pack_item(item: StoredItem) -> bytes:
    return b"".join(pieces_of(item))


def pieces_of(item: StoredItem) -> tuple[bytes, bytes, bytes]:
    """The pieces that ``pack_item`` joins, for callers that avoid a copy of the value."""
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
    """The item at ``at``, and where it ends. Raises RemoteProtocolError."""
    if len(data) - at < _ITEM.size:
        raise RemoteProtocolError("an item that ends early")
    key_size, size, *numbers = _ITEM.unpack_from(data, at)
    at += _ITEM.size
    middle = at + key_size
    end = middle + size
    if end > len(data):
        raise RemoteProtocolError(f"an item of {key_size} and {size} bytes where {len(data) - at} are left")
    return StoredItem(data[at:middle], data[middle:end], *numbers), end
