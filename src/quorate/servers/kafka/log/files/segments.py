"""The segments of an open log, and its producer snapshots (Kafka's ``LogSegments``)."""

from bisect import bisect_right
from collections.abc import Callable, Generator, Sequence
from typing import Final

from quorate.common.disk import Allocate, Operation, Remove, Rename, Truncate, Write
from quorate.servers.kafka.log.file_names import ABORTED, INDEX, REPLACED, SNAPSHOT, TIME_INDEX, path_of
from quorate.servers.kafka.log.producer_state import ProducerStateManager
from quorate.servers.kafka.log.segment import LogSegment
from quorate.servers.kafka.log.volume import Steps, Volume

_PENDING_SNAPSHOTS_MAX: Final = 4
"""The maximum number of producer snapshots that wait to be encoded. Each holds a copy of the producer state.

A log that exceeds this limit finishes encoding its oldest snapshot before it continues.
"""


class LogSegments:
    """The segments and producer snapshots that a log has.

    A method changes the in-memory state at once, and returns the operations that apply the same change to the files.
    The caller must submit them before it yields to the event loop.

    Invariants:
        - ``all`` is never empty and is ordered by base offset. ``active`` is its last element.
        - ``generation`` increases whenever a segment is removed, replaced or truncated, and when the log is deleted.
        - A segment's producer snapshot is removed with it. A snapshot that is removed while pending is never written.

    Args:
        volume: The disk of the log directory.
        segments: The segments, oldest first. This object takes over the list.
        snapshots: The offsets of the producer snapshots. This object takes over the list.
        discard: Deletes the renamed files of removed segments, once no reader needs them.
    """

    __slots__ = (
        "_discard",
        "_folder",
        "_segments",
        "_volume",
        "active",
        "all",
        "generation",
        "pending_snapshots",
        "snapshots",
        "swapping",
    )

    def __init__(
        self, volume: Volume, segments: list[LogSegment], snapshots: list[int], discard: Callable[[list[str]], None]
    ) -> None:
        self._volume = volume
        self._folder = segments[0].folder
        self._discard = discard
        self._segments = segments
        self.all: Sequence[LogSegment] = segments
        """A read-only view of the segments."""
        self.active = segments[-1]
        """The segment that receives appends."""
        self.snapshots = snapshots
        self.pending_snapshots: dict[int, Generator[None, None, list[bytes]]] = {}
        """The encoders of those ``snapshots`` that have no file yet, by ascending offset."""
        self.generation = 0
        """A counter that increases when file positions become invalid. A reader must then repeat its lookup."""
        self.swapping = False
        """Whether a cleaned segment is being swapped in. Until that completes, file names do not identify segments."""

    @property
    def size(self) -> int:
        """The total size of the segments in bytes."""
        return sum([segment.size for segment in self._segments])

    def abandon(self) -> None:
        """Invalidate the lookups in progress, because the segments' paths may soon belong to a new log."""
        self.generation += 1

    def index_of(self, offset: int) -> int:
        """Return the index of the segment that contains the offset."""
        return max(bisect_right(self._segments, offset, key=_base) - 1, 0)

    def containing(self, offset: int) -> LogSegment:
        """Return the segment that contains the offset, or the first one for an earlier offset."""
        return self._segments[self.index_of(offset)]

    def starting_with(self, offset: int) -> list[LogSegment]:
        """Return a new list of the segment that contains the offset, and all later ones."""
        return self._segments[self.index_of(offset) :]

    # ---- segments

    def add(self, segment: LogSegment) -> Operation:
        """Make a new, empty segment the active one."""
        self._segments.append(segment)
        self.active = segment
        return Allocate(segment.path, 0)

    def remove(self, segments: Sequence[LogSegment], ending: str = REPLACED) -> list[Operation]:
        """Remove segments in the given order. Other classes must not remove the active one.

        The removed segments' files get the suffix ``ending``, so that reads in progress can continue.
        """
        operations: list[Operation] = []
        snapshots = set(self.snapshots)
        for segment in segments:
            if self._volume.disk.exists(segment.path):
                operations.append(Rename(segment.path, segment.path + ending))
            else:
                operations.append(Remove(segment.path))  # the file is lost, or its creation is still queued
            operations += self._remove_indexes(segment)
            if segment.base_offset in snapshots:
                snapshots.remove(segment.base_offset)
                self.pending_snapshots.pop(segment.base_offset, None)
                operations.append(Remove(path_of(self._folder, segment.base_offset, SNAPSHOT)))
            self._volume.evict_index(segment)
        if segments:
            removed = set(segments)
            self._segments[:] = [segment for segment in self._segments if segment not in removed]
            self.snapshots[:] = sorted(snapshots)
            self.generation += 1
            self._discard([segment.path + ending for segment in segments])
        return operations

    def _remove_indexes(self, segment: LogSegment) -> list[Operation]:
        return [Remove(path_of(self._folder, segment.base_offset, suffix)) for suffix in (INDEX, TIME_INDEX, ABORTED)]

    def truncate(self, number: int, kept: LogSegment) -> list[Operation]:
        """Replace the segment with index ``number`` by its prefix ``kept``, and remove everything after that."""
        operations = self.remove(self._segments[:number:-1])
        self._volume.evict_index(self._segments[number])
        self._segments[number] = self.active = kept
        self.generation += 1
        operations.append(Truncate(kept.path, kept.size))
        if not kept.size:
            operations += self._remove_indexes(kept)
        return operations + self._remove_snapshots([offset for offset in self.snapshots if offset > kept.end])

    def reset(self, first: LogSegment) -> list[Operation]:
        """Replace all segments and snapshots by one new, empty segment."""
        operations = self.remove(self._segments[::-1]) + self._remove_snapshots(self.snapshots[:])
        operations.append(self.add(first))
        self.generation += 1
        return operations

    def begin_swap(self, group: list[LogSegment], copy: LogSegment) -> list[Operation]:
        """Replace adjacent inactive segments by their cleaned copy. The caller renames the copy's files."""
        number = self._segments.index(group[0])
        # This also removes the first producer snapshot. That snapshot may list a transaction as open, while the cleaned
        # copy lacks the marker that ends the transaction.
        operations = self.remove(group)
        if number < len(self._segments):
            copy.recent_from = self._segments[number].base_offset
        self._segments.insert(number, copy)
        self.swapping = True
        return operations

    def end_swap(self) -> None:
        """Record that the copy's files have their final names."""
        self.swapping = False
        self.generation += 1

    # ---- producer snapshots

    def add_snapshot(self, offset: int, producers: ProducerStateManager) -> list[Operation]:
        """Take the current state of ``producers`` as the snapshot for ``offset``, unless that snapshot already exists.

        A snapshot of many producers stays pending, and the caller must run ``submit_with_snapshots``.
        """
        if offset in self.snapshots:
            return []
        self.snapshots.append(offset)
        self.pending_snapshots[offset] = producers.pack()
        operations: list[Operation] = [Remove(path_of(self._folder, offset, SNAPSHOT)), *self._encode_step(offset)]
        while len(self.pending_snapshots) > _PENDING_SNAPSHOTS_MAX:
            operations += self._encode_step(min(self.pending_snapshots))
        return operations

    def submit_with_snapshots(self, end: int, *operations: Operation) -> Steps:
        """Submit ``operations``, encode the pending snapshots up to the offset ``end``, and wait for all writes."""
        volume, writes = self._volume, [*operations]
        while offsets := [offset for offset in self.pending_snapshots if offset <= end]:
            if writes := writes + self._encode_step(offsets[0]):
                volume.enqueue(writes, volume.check)
            writes = []
            yield volume.pause
        yield volume.submit(*writes)

    def _encode_step(self, offset: int) -> list[Operation]:
        """Run one step of a pending snapshot. After the last one, return the write of the whole file."""
        try:
            next(self.pending_snapshots[offset])
        except StopIteration as end:
            del self.pending_snapshots[offset]
            return [Write(path_of(self._folder, offset, SNAPSHOT), 0, end.value)]
        return []

    def remove_inner_snapshots(self, below: int, keep: int) -> list[Operation]:
        """Remove the snapshots before the offset ``below``, except those at a segment start or at ``keep``."""
        inner = set(self.snapshots).difference(map(_base, self._segments), [keep])
        return self._remove_snapshots(sorted([offset for offset in inner if offset < below]))

    def _remove_snapshots(self, offsets: list[int]) -> list[Operation]:
        self.snapshots[:] = [offset for offset in self.snapshots if offset not in offsets]
        for offset in offsets:
            self.pending_snapshots.pop(offset, None)
        return [Remove(path_of(self._folder, offset, SNAPSHOT)) for offset in offsets]


def _base(segment: LogSegment) -> int:
    return segment.base_offset
