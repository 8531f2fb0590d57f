"""One segment of a partition's log, with its offset and time indexes (Kafka's ``LogSegment``).

Batches are indexed at three levels, from the newest to the oldest:

1. Each *recent* batch has its last offset, position and maximum timestamp in memory. A tailing reader, the high
   watermark and a follower's position are therefore found without I/O.
2. Older batches have one entry every ``index.interval.bytes``, as in Kafka's ``.index`` and ``.timeindex``. New
   entries are buffered in memory, and written in groups.
3. The oldest entries are only in those files.

An offset index entry is (last offset of a batch, position of that batch). A time index entry is (maximum timestamp so
far, last offset of the batch that has it).
"""

import sys
from array import array
from bisect import bisect_left, bisect_right
from struct import Struct
from typing import Final

from quorate.common.disk import Allocate, Operation, Write
from quorate.servers.kafka.log.file_names import ABORTED, INDEX, LOG, TIME_INDEX, path_of
from quorate.servers.kafka.log.transaction_index import ENTRY_SIZE as ABORTED_ENTRY_SIZE
from quorate.servers.kafka.log.transaction_index import markers_end
from quorate.servers.kafka.protocol.checksum import crc32c

RECENT: Final = 512
"""The maximum number of recent batches. When there are more, half of them move to the indexes."""
UNSAVED: Final = 512
"""The maximum number of index entries that are buffered in memory."""
RELATIVE_OFFSET_MAX: Final = 0x7FFFFFFF
"""The indexes store offsets as int32, relative to the segment's base offset."""
UNKNOWN: Final = -1
FULL: Final = -2
INDEX_ENTRY: Final = Struct(">ii")
TIME_ENTRY: Final = Struct(">qi")


class LogSegment:
    """The in-memory state of a segment. Positions and sizes are bytes of the ``.log`` file.

    Args:
        folder: The partition's directory.
        base: The base offset. No offset in the segment is lower.
        interval: The number of bytes between index entries.
    """

    __slots__ = (
        "_indexed",
        "_last_time",
        "aborted",
        "aborted_crc",
        "aborted_end",
        "base_offset",
        "first_time",
        "folder",
        "index_interval",
        "index_offsets",
        "index_positions",
        "indexed_batches",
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
        """The maximum timestamp (ms) of the first batch, or -1 if it has none."""
        self.roll_time = UNKNOWN
        """The log rolls when a batch has a timestamp later than this time (ms).

        The value is UNKNOWN until it is computed, and FULL if the next batch must roll the log in any case.
        """
        self.last_offsets = array("q")
        """The last offset of each recent batch. ``positions`` and ``times`` are parallel arrays."""
        self.positions = array("q")
        self.times = array("q")
        self.recent_from = base
        """All batches from this offset on are recent."""
        self.index_offsets = array("i")
        """The relative offsets of the unsaved index entries. ``index_positions`` has their positions."""
        self.index_positions = array("i")
        self.indexed_batches = 0
        """The number of batches that are not recent. It is an upper bound for a segment that was reopened."""
        self.unsaved_times: list[bytes] = []
        """The unsaved time index entries."""
        self.saved_entries = 0
        """The number of entries in the offset index file."""
        self.saved_times = 0
        self.pending_rewrites = 0
        """The number of queued submissions that truncate or replace the segment's files."""
        self.reindexed = False
        """Whether this process has found a wrong index entry, and has started to rebuild the indexes."""
        self.aborted_end = 0
        """The offset after the last abort marker in the transaction index."""
        self.aborted = 0
        """The number of entries in the transaction index."""
        self.aborted_crc = 0
        """The CRC-32C of these entries."""
        self._indexed = 0
        """The position in the newest offset index entry."""
        self._last_time = -1
        """The timestamp in the newest time index entry."""
        self.max_time = -1
        """The maximum timestamp (ms) of all batches that are not recent, or -1."""
        self.max_time_offset = base

    @property
    def end(self) -> int:
        """The offset after the last batch."""
        return self.last_offsets[-1] + 1 if self.last_offsets else self.recent_from

    @property
    def batch_count(self) -> int:
        """The number of batches, or an upper bound for a segment that was reopened."""
        return self.indexed_batches + len(self.last_offsets)

    def end_before(self, position: int) -> int:
        """Return the offset after the batches before ``position``, which starts a recent batch or ends the file."""
        at = bisect_left(self.positions, position)
        return self.last_offsets[at - 1] + 1 if at else self.recent_from

    def add(self, last: int, size: int, time: int) -> None:
        """Record a batch that was appended to the file."""
        self.last_offsets.append(last)
        self.positions.append(self.size)
        self.times.append(time)
        self.size += size

    def find(self, offset: int) -> int:
        """Return the position of the batch that contains ``offset``, or else of the next batch or the end of the file.

        ``offset`` must not be below ``recent_from``.
        """
        at = bisect_left(self.last_offsets, offset)
        return self.positions[at] if at < len(self.positions) else self.size

    def find_range(self, offset: int, below: int, max_bytes: int, at_least_one: bool) -> tuple[int, int, int]:
        """Locate whole batches, from the recent one that contains ``offset`` to the last one before ``below``.

        Return the positions at which they start and stop, and the offset after them. They take at most
        ``max_bytes``, unless that would leave none and ``at_least_one`` is set. If there are no batches, both positions
        are equal.
        """
        lasts, positions = self.last_offsets, self.positions
        first = bisect_left(lasts, offset)
        start = positions[first]
        if below > lasts[-1]:
            after, stop = len(lasts), self.size
        else:
            after = bisect_left(lasts, below, first)
            stop = positions[after]
        if after > first and stop - start > max_bytes:
            after = max(bisect_right(positions, start + max_bytes) - 1, first + at_least_one)
            stop = positions[after] if after < len(positions) else self.size
        return start, stop, lasts[after - 1] + 1

    def highest_time(self) -> tuple[int, int]:
        """Return the maximum timestamp (ms), and the last offset of the first batch that has this timestamp.

        If no batch has a timestamp, return (-1, base offset).
        """
        if self.times:
            recent = max(self.times)
            if recent > self.max_time:
                return recent, self.last_offsets[self.times.index(recent)]
        return self.max_time, self.max_time_offset

    def truncate(self, position: int) -> None:
        """Record that the file was truncated at ``position``, where a recent batch started."""
        at = bisect_left(self.positions, position)
        del self.last_offsets[at:], self.positions[at:], self.times[at:]
        self.size = position

    # ---- indexes

    def index_oldest(self, count: int) -> None:
        """Move the oldest ``count`` recent batches to the sparse indexes."""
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
        self.indexed_batches += count
        self.recent_from = lasts[count - 1] + 1
        del lasts[:count], positions[:count], times[:count]

    def _add_time(self) -> None:
        if self.max_time > self._last_time:
            self._last_time = self.max_time
            self.unsaved_times.append(TIME_ENTRY.pack(self.max_time, self.max_time_offset - self.base_offset))

    def save(self) -> list[Operation]:
        """Return the writes for the buffered index entries."""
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
        """Account for encoded entries of the transaction index, and return the write that appends them."""
        position = self.aborted * ABORTED_ENTRY_SIZE
        self.aborted += len(entries) // ABORTED_ENTRY_SIZE
        self.aborted_end = max(self.aborted_end, markers_end(entries))
        self.aborted_crc = crc32c(entries, self.aborted_crc)
        return Write(path_of(self.folder, self.base_offset, ABORTED), position, [entries])

    def finish(self) -> list[Operation]:
        """Return the writes that complete the indexes after the last append.

        The last time index entry then has the segment's maximum timestamp.
        """
        self.index_oldest(len(self.last_offsets))
        self._add_time()
        return self.save_all()

    def save_all(self) -> list[Operation]:
        """Return operations that create any missing index files, followed by the writes of ``save``."""
        # A segment without entries needs the files too: Kafka rereads the whole segment if they are missing.
        return [
            Allocate(path_of(self.folder, self.base_offset, INDEX), 0),
            Allocate(path_of(self.folder, self.base_offset, TIME_INDEX), 0),
            *self.save(),
        ]

    def restore(self, saved: int, indexed: int, times: int, max_time: int, max_time_offset: int) -> None:
        """Set the state of the index files: the entry counts, the last entry's position, and the last time entry."""
        self.saved_entries = saved
        self._indexed = indexed
        self.saved_times = times
        self._last_time = self.max_time = max_time
        self.max_time_offset = max_time_offset

    def restore_times(self, times: int, last_time: int) -> None:
        """Record that the time index file has ``times`` entries, the last with the timestamp ``last_time`` (ms)."""
        self.saved_times = times
        self.unsaved_times = [entry for entry in self.unsaved_times if TIME_ENTRY.unpack(entry)[0] > last_time]
        self._last_time = max(self._last_time, last_time)


def pack_index(offsets: array[int], positions: array[int]) -> bytes:
    pairs = array("i", bytes(8 * len(offsets)))
    pairs[::2] = offsets
    pairs[1::2] = positions
    return _big_endian(pairs).tobytes()


def unpack_index(content: bytes) -> tuple[array[int], array[int]]:
    """Return the relative offsets and the positions in an offset index."""
    pairs = array("i")
    pairs.frombytes(content[: len(content) // INDEX_ENTRY.size * INDEX_ENTRY.size])
    _big_endian(pairs)
    return pairs[::2], pairs[1::2]


def _big_endian(values: array[int]) -> array[int]:
    if sys.byteorder == "little":
        values.byteswap()
    return values
