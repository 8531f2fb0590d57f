"""One segment of a partition's log: its file of batches, and where in it which offsets and times are.

What is known of batches, from the newest to the oldest:

1. *Recent* ones are known each by itself: last offset, position, highest time. So a reader at the end of the log, the high watermark and a follower's position are found at once.
2. Of older ones one is known every ``index.interval.bytes``, as in Kafka's ``.index`` and ``.timeindex``. New entries wait in memory until some are written together.
3. Older entries are only in those files.

An entry of the offset index is (last offset of a batch, position of that batch); one of the time index is (highest time so far, last offset of the batch that has it).
"""

import sys
from array import array
from bisect import bisect_left, bisect_right
from struct import Struct
from typing import Final

from quorate.common.disk import Allocate, Operation, Write
from quorate.kafka.log.file_names import ABORTED, INDEX, LOG, TIME_INDEX, path_of
from quorate.kafka.log.transaction_index import ENTRY_SIZE as ABORTED_ENTRY_SIZE
from quorate.kafka.protocol.checksum import crc32c

RECENT: Final = 512
"""Batches known each by itself, at most. When there are more, half of them go."""
UNSAVED: Final = 512
"""Index entries that may wait in memory."""
RELATIVE_OFFSET_MAX: Final = 0x7FFFFFFF
"""Indexes have offsets as int32, relative to the segment's first."""
UNKNOWN: Final = -1
FULL: Final = -2
INDEX_ENTRY: Final = Struct(">ii")
TIME_ENTRY: Final = Struct(">qi")


class LogSegment:
    """``base``: no offset in it is lower. ``folder``: of the partition. ``interval``: bytes between index entries. Positions and sizes are bytes of the ``.log`` file."""

    __slots__ = (
        "_indexed",
        "_last_time",
        "aborted",
        "aborted_crc",
        "base_offset",
        "first_time",
        "folder",
        "index_interval",
        "index_offsets",
        "index_positions",
        "last_offsets",
        "max_time",
        "max_time_offset",
        "path",
        "pending_rewrites",
        "positions",
        "recent_from",
        "reindexed",
        "roll_time",
        "saved_entries",
        "saved_times",
        "size",
        "times",
        "unsaved_times",
    )

    def __init__(self, folder: str, base: int, interval: int) -> None:
        self.folder = folder
        self.base_offset = base
        self.path = path_of(folder, base, LOG)
        self.index_interval = interval
        self.size = 0
        self.first_time = -1
        """The highest time (ms) of the first batch, -1 if it has none."""
        self.roll_time = UNKNOWN
        """A batch with a later time (ms) begins a new segment; UNKNOWN while that is to be computed, FULL if any batch does."""
        self.last_offsets = array("q")
        """Of each recent batch the last offset; ``positions`` and ``times`` likewise."""
        self.positions = array("q")
        self.times = array("q")
        self.recent_from = base
        """All batches with this offset or later ones are recent."""
        self.index_offsets = array("i")
        """Of index entries that are not saved yet, relative to ``base``; ``spots`` has their positions."""
        self.index_positions = array("i")
        self.unsaved_times: list[bytes] = []
        """Time index entries that are not saved yet."""
        self.saved_entries = 0
        """Entries in the index file."""
        self.saved_times = 0
        self.pending_rewrites = 0
        """Submissions that cut or replace its files and are not carried out yet."""
        self.reindexed = False
        """Whether this process has found a wrong index entry, and has begun to rebuild the indexes."""
        self.aborted = 0
        """Entries in the index of aborted transactions."""
        self.aborted_crc = 0
        """The CRC-32C of these entries."""
        self._indexed = 0
        """Position of the newest index entry."""
        self._last_time = -1
        """Time of the newest time index entry."""
        self.max_time = -1
        """The highest time (ms) of all batches that are not recent, -1 if there is none."""
        self.max_time_offset = base

    @property
    def end(self) -> int:
        """The offset after its last batch."""
        return self.last_offsets[-1] + 1 if self.last_offsets else self.recent_from

    def end_before(self, position: int) -> int:
        """The offset after the batches before ``position``, where a recent batch begins or the file ends."""
        at = bisect_left(self.positions, position)
        return self.last_offsets[at - 1] + 1 if at else self.recent_from

    def add(self, last: int, size: int, time: int) -> None:
        """A batch is at the end of the file now."""
        self.last_offsets.append(last)
        self.positions.append(self.size)
        self.times.append(time)
        self.size += size

    def find(self, offset: int) -> int:
        """Position of the batch that has ``offset``, or of the next one, which may be the end of the file. ``offset`` is not below ``recent_from``."""
        at = bisect_left(self.last_offsets, offset)
        return self.positions[at] if at < len(self.positions) else self.size

    def find_end(self, position: int) -> int:
        """Where the recent batch at ``position`` ends."""
        at = bisect_right(self.positions, position)
        return self.positions[at] if at < len(self.positions) else self.size

    def highest_time(self) -> tuple[int, int]:
        """(highest time in ms, last offset of the first batch that has it); (-1, base) if no batch has a time."""
        if self.times:
            recent = max(self.times)
            if recent > self.max_time:
                return recent, self.last_offsets[self.times.index(recent)]
        return self.max_time, self.max_time_offset

    def truncate(self, position: int) -> None:
        """The file ends at ``position`` now, where a recent batch began."""
        at = bisect_left(self.positions, position)
        del self.last_offsets[at:], self.positions[at:], self.times[at:]
        self.size = position

    # ---- indexes

    def index_oldest(self, count: int) -> None:
        """The oldest ``count`` recent batches are recent no more; the indexes get their entries."""
        if not count:
            return
        lasts, positions, times = self.last_offsets, self.positions, self.times
        indexed, interval = self._indexed, self.index_interval
        for at in range(count):
            if times[at] > self.max_time:
                self.max_time = times[at]
                self.max_time_offset = lasts[at]
            if positions[at] - indexed > interval:
                indexed = positions[at]
                self.index_offsets.append(lasts[at] - self.base_offset)
                self.index_positions.append(indexed)
                self._add_time()
        self._indexed = indexed
        self.recent_from = lasts[count - 1] + 1
        del lasts[:count], positions[:count], times[:count]

    def _add_time(self) -> None:
        if self.max_time > self._last_time:
            self._last_time = self.max_time
            self.unsaved_times.append(TIME_ENTRY.pack(self.max_time, self.max_time_offset - self.base_offset))

    def save(self) -> list[Operation]:
        """Writes of the index entries that wait in memory."""
        operations: list[Operation] = []
        if self.index_offsets:
            content = pack_index(self.index_offsets, self.index_positions)
            operations.append(
                Write(path_of(self.folder, self.base_offset, INDEX), self.saved_entries * INDEX_ENTRY.size, [content])
            )
            self.saved_entries += len(self.index_offsets)
            del self.index_offsets[:], self.index_positions[:]
        if self.unsaved_times:
            path = path_of(self.folder, self.base_offset, TIME_INDEX)
            operations.append(Write(path, self.saved_times * TIME_ENTRY.size, self.unsaved_times))
            self.saved_times += len(self.unsaved_times)
            self.unsaved_times = []
        return operations

    def add_aborted(self, entries: bytes) -> Operation:
        """Count packed entries of the transaction index. Returns the write that appends them."""
        position = self.aborted * ABORTED_ENTRY_SIZE
        self.aborted += len(entries) // ABORTED_ENTRY_SIZE
        self.aborted_crc = crc32c(entries, self.aborted_crc)
        return Write(path_of(self.folder, self.base_offset, ABORTED), position, [entries])

    def finish(self) -> list[Operation]:
        """Nothing is appended any more: writes that make its indexes whole. The last time entry has the highest time of all."""
        self.index_oldest(len(self.last_offsets))
        self._add_time()
        # a segment without entries needs the files, too: Kafka reads it again in whole if they are missing
        return [
            Allocate(path_of(self.folder, self.base_offset, INDEX), 0),
            Allocate(path_of(self.folder, self.base_offset, TIME_INDEX), 0),
            *self.save(),
        ]

    def restore(self, saved: int, indexed: int, times: int, max_time: int, max_time_offset: int) -> None:
        """What the index files hold: numbers of entries, position of the last entry, and the last time entry."""
        self.saved_entries = saved
        self._indexed = indexed
        self.saved_times = times
        self._last_time = self.max_time = max_time
        self.max_time_offset = max_time_offset

    def restore_times(self, times: int) -> None:
        """The time index has so many entries, and its last one has the highest time of all batches."""
        self.saved_times = times
        self.unsaved_times = []
        self._last_time = self.max_time


def pack_index(offsets: "array[int]", positions: "array[int]") -> bytes:
    pairs = array("i", bytes(8 * len(offsets)))
    pairs[::2] = offsets
    pairs[1::2] = positions
    return _big_endian(pairs).tobytes()


def unpack_index(content: bytes) -> "tuple[array[int], array[int]]":
    """Offsets relative to the segment's first, and positions."""
    pairs = array("i")
    pairs.frombytes(content[: len(content) // INDEX_ENTRY.size * INDEX_ENTRY.size])
    _big_endian(pairs)
    return pairs[::2], pairs[1::2]


def _big_endian(values: "array[int]") -> "array[int]":
    if sys.byteorder == "little":
        values.byteswap()
    return values
