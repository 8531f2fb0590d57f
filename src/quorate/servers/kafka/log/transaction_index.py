"""The ``.txnindex`` file: the aborted transactions of a segment, in marker order (Kafka's ``TransactionIndex``).

Consumers with isolation level read_committed need them to skip aborted records. The file has no checksum of its own, so
the segment keeps one, and the manifest stores it.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from struct import Struct
from typing import Final

from quorate.servers.kafka.log.producer_state import AbortedTxn

_ENTRY: Final = Struct(">hqqqq")
ENTRY_SIZE: Final = _ENTRY.size


def pack_aborted(entries: Iterable[AbortedTxn]) -> bytes:
    return b"".join([_ENTRY.pack(0, *entry) for entry in entries])


def markers_end(content: bytes) -> int:
    """Return the offset after the marker of the last entry, or 0 if there is none."""
    count = len(content) // ENTRY_SIZE
    return int(_ENTRY.unpack_from(content, (count - 1) * ENTRY_SIZE)[3]) + 1 if count else 0


def count_before(content: bytes, offset: int) -> int:
    """Return the number of entries whose marker is before ``offset``."""
    entries = range(len(content) // ENTRY_SIZE)
    return bisect_left(entries, offset, key=lambda number: _ENTRY.unpack_from(content, number * ENTRY_SIZE)[3])


def unpack_aborted(content: bytes, offset: int = 0) -> Iterator[AbortedTxn]:
    """Return the entries whose marker is at or after ``offset``. A partial entry at the end is skipped."""
    whole = memoryview(content)[count_before(content, offset) * ENTRY_SIZE : len(content) // ENTRY_SIZE * ENTRY_SIZE]
    return (AbortedTxn(*entry) for _, *entry in _ENTRY.iter_unpack(whole))
