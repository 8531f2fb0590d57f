"""The files of an open partition log: segment rolls, syncs and the recovery point (Kafka's ``LocalLog``).

``written_offset`` advances when the disk confirms an append. If the topic requires it, a sync follows and advances
``durable_offset``. Each sync covers everything that was written during the previous one (group commit). Followers can
fetch written records while the leader is still syncing them.

For other topics, a segment is synced when the next one is rolled. Everything before the *recovery point* is synced,
including the indexes, so crash recovery reads only what follows it. The checkpointer also moves that point into the
active segment (``synced_prefix``).
"""

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Generator
from functools import partial
from logging import getLogger
from typing import Any, Final

from quorate.common.disk import Allocate, MakeFolder, Operation, Remove, Sync, Write
from quorate.errors import StorageError
from quorate.kafka.log.checkpoints import CheckpointFile, pack_epochs, replace, write_barrier
from quorate.kafka.log.damage import Damage, SetAsideSegments
from quorate.kafka.log.file_names import (
    ABORTED,
    EPOCHS,
    MANIFEST,
    METADATA,
    SEGMENT_FILES,
    SNAPSHOT,
    WRITTEN_EPOCH,
    path_of,
)
from quorate.kafka.log.leader_epoch_cache import LeaderEpochCache
from quorate.kafka.log.manifest import Manifest, SegmentSummary, pack_evidence, pack_manifest, summarize
from quorate.kafka.log.producer_state import ProducerStateManager
from quorate.kafka.log.segment import FULL, INDEX_ENTRY, RELATIVE_OFFSET_MAX, UNKNOWN, UNSAVED, LogSegment
from quorate.kafka.log.settings import FOREVER, LogConfig
from quorate.kafka.log.tail_cache import CHUNK_BYTES_MAX, Tail
from quorate.kafka.log.volume import Result, Step, Steps, Task, Volume
from quorate.kafka.protocol.varints import Data

logger = getLogger(__name__)

_BATCH_COST: Final = 2048
"""Recovery needs about as long for one batch as for this many bytes of content."""


class _UnsyncedPath:
    """A path that must be synced before the records from ``offset`` on are durable.

    Entries are compared by identity, because a path may be added again for newer changes while it is being synced.
    """

    __slots__ = ("offset", "path")

    def __init__(self, offset: int, path: str) -> None:
        self.offset = offset
        self.path = path


class LogFiles:
    """The segments and offsets of a log.

    ``folder`` is the partition's directory. ``segments`` is never empty, and its last element is the active segment.
    """

    __slots__ = (
        "_aged_to",
        "_credible_epoch",
        "_empty",
        "_flush_ms",
        "_flush_to",
        "_flushing",
        "_next_flush",
        "_pending_ends",
        "_reported",
        "_settings",
        "_synced_cost",
        "_syncing",
        "_tail",
        "_tasks",
        "_timed_flush",
        "_unsubmitted",
        "_unsubmitted_end",
        "_unsubmitted_from",
        "_unsubmitted_size",
        "_unsynced_paths",
        "_wait_for_flush",
        "active_segment",
        "cleaned_offset",
        "closing",
        "compacting",
        "damage",
        "deleted",
        "durable_offset",
        "end_offset",
        "epochs",
        "epochs_from",
        "expected_end",
        "folder",
        "gaps_end",
        "generation",
        "high_watermark",
        "loss_unbounded",
        "manifest",
        "modified",
        "on_change",
        "on_damage",
        "previous_end",
        "producers",
        "recovery_point",
        "rewriting",
        "segment_bytes",
        "segments",
        "set_aside",
        "snapshots",
        "start_offset",
        "swapping",
        "synced_prefix",
        "syncs_each_append",
        "truncation",
        "unresolved",
        "volume",
        "written_epoch",
        "written_epoch_start",
        "written_from",
        "written_offset",
    )

    def __init__(
        self,
        volume: Volume,
        folder: str,
        settings: LogConfig,
        segments: list[LogSegment],
        start_offset: int,
        end_offset: int,
        recovery_point: int,
        high_watermark: int,
        epochs: LeaderEpochCache,
        producers: ProducerStateManager,
        snapshots: list[int],
    ) -> None:
        self.volume = volume
        self.folder = folder
        self.segments = segments
        self.active_segment = segments[-1]
        """The segment that receives appends."""
        self.start_offset = start_offset
        """The log start offset."""
        self.end_offset = end_offset
        """The log end offset, which the next record gets."""
        self.high_watermark = high_watermark
        """The high watermark, for retention, compaction and the checkpoint.

        It starts at the checkpointed value, and the replica updates it.
        """
        self.written_offset = end_offset
        """All records before this offset can be read from the file, and survive a crash of the process."""
        self.durable_offset = end_offset
        """All records before this offset are as durable as the topic requires, and count towards the high watermark.

        If ``flush.messages`` is 1, they survive a power loss. Otherwise this equals ``written_offset``.
        """
        self.recovery_point = recovery_point
        """The base offset of the first segment that is not completely synced."""
        self.synced_prefix: SegmentSummary | None = None
        """The synced part of that segment, with a producer snapshot at its end. Recovery resumes after it."""
        self._synced_cost = 0
        self.epochs = epochs
        self.producers = producers
        self.snapshots = snapshots
        """The offsets of the existing producer snapshots."""
        self.on_change: Callable[[], None] = lambda: None
        """The replica's callback for when ``written_offset`` or ``durable_offset`` has advanced.

        It is never called from within a call to the log.
        """
        self.modified = True
        """Whether a clean shutdown has anything to write or sync."""
        self.generation = 0
        """A counter that increases when file positions become invalid. A reader must then repeat its lookup."""
        self.swapping: LogSegment | None = None
        """The cleaned segment that is being swapped in. Until that completes, file names do not identify segments."""
        self.compacting = False
        """Whether the cleaner is reading the segments. Retention must not delete any meanwhile."""
        self.deleted = False
        """Whether the log was deleted, and its directory renamed."""
        self.closing = False
        self.cleaned_offset = -1
        """The log is compacted up to this offset, or -1 if it was never compacted."""
        self.written_from = 0
        """Quorate wrote the log from this offset on. Before it, Kafka's cleaner may have left gaps between segments."""
        self.epochs_from = 0
        """The leader epochs of batches before this offset are not verified, and later batches may have lower ones."""
        self.rewriting = False
        """Set before a segment is replaced by its copy, and cleared when all such replacements are durable."""
        self.written_epoch = -1
        """The leader epoch of the last written batch, or -1 if it is unknown."""
        self.written_epoch_start = 0
        """The first offset of that epoch."""
        self.gaps_end = 0
        """There are no gaps between batches from this offset on.

        Compaction and salvage leave gaps, and followers copy them.
        """
        self._credible_epoch: int | None = None
        """The last valid leader epoch if the newer ones are corrupt, or None."""
        self.damage: Damage | None = None
        """The known damage with the lowest offset."""
        self.expected_end = -1
        """If not -1, records were lost from the end, and offsets before this one must not be assigned again."""
        self.previous_end = 0
        """The highest end offset before this start of which the loader found evidence."""
        self.loss_unbounded = False
        """Whether the loader found that records may be lost even after ``previous_end``."""
        self.unresolved: Damage | None = None
        """The offset range of the transactions whose markers may have been in a damaged range."""
        self.on_damage: Callable[[], None] = lambda: None
        """The replica's callback for when ``damage`` has changed. It is never called from within a call to the log."""
        self.set_aside: list[SetAsideSegments] = []
        """The segments that repairs have set aside since this process started."""
        self.truncation: Task | None = None
        """The truncation or repair that is reading the files, if any. Nothing else may append meanwhile."""
        self.manifest = CheckpointFile(volume, f"{folder}/{MANIFEST}", self.run)
        self._reported: set[tuple[str, int]] = set()
        self._aged_to = 0
        self._tasks: list[Task] = []
        """The background tasks that write to the directory."""
        self._pending_ends: deque[int] = deque()
        """The log end offset after each submission that the disk has not confirmed yet."""
        self._unsubmitted: list[Data] = []
        """The appended bytes that the volume has not taken yet. They all belong to the active segment."""
        self._unsubmitted_from = self._unsubmitted_size = 0
        """Their position in the file, and their length."""
        self._unsubmitted_end = end_offset
        """The offset after them."""
        self._tail = Tail()
        self._empty = not any(segment.size for segment in segments)
        """Whether the log has no records yet.

        Its directory and files are not synced before the first append, or thousands of idle partitions would keep the
        disk busy.
        """
        # A killed process may not have synced the evidence for its batches.
        self._unsynced_paths = (
            self._auxiliary_paths(end_offset) if self._empty else [_UnsyncedPath(0, f"{folder}/{WRITTEN_EPOCH}")]
        )
        """The files and directories that must be synced before the log is durable past their offsets."""
        self._syncing = False
        self._flushing = False
        self._flush_to = recovery_point
        self._flush_ms = FOREVER
        self._timed_flush: Task | None = None
        """The task that syncs after ``flush.ms``. It runs only while there are unsynced records."""
        self._wait_for_flush: list[Callable[[Any], None]] = []
        self.syncs_each_append = settings.flush_messages == 1
        self.configure(settings)

    @property
    def settings(self) -> LogConfig:
        """The topic's settings, which can be replaced while the log is open."""
        return self._settings

    @settings.setter
    def settings(self, settings: LogConfig) -> None:
        self.configure(settings)

    def configure(self, settings: LogConfig) -> None:
        self._settings = settings
        self.segment_bytes = settings.segment_bytes
        if settings.flush_messages == 1 and not self.syncs_each_append:
            # A broker that does not know its topics yet opens their logs with other settings.
            self.durable_offset = min(self.durable_offset, self.recovery_point)
            self._unsynced_paths += self._auxiliary_paths(self.durable_offset)
            if not self._syncing:
                self._syncing = True
                self.run(self._sync())
        self.syncs_each_append = settings.flush_messages == 1
        self._next_flush = self.end_offset + settings.flush_messages
        """The offset that triggers the next background sync, for a topic with ``flush.messages`` above 1."""
        if settings.flush_ms != self._flush_ms:
            self._flush_ms = settings.flush_ms
            if self._timed_flush is not None:
                self._timed_flush.stop()
            due = self._flush_ms < FOREVER and self.written_offset > self.recovery_point
            self._timed_flush = self.run(self._flush_by_time()) if due else None
        self.active_segment.roll_time = UNKNOWN
        for segment in self.segments:
            segment.index_interval = settings.index_interval_bytes

    @property
    def size(self) -> int:
        """The total size of the segments in bytes."""
        return sum([segment.size for segment in self.segments])

    def segment_of(self, offset: int) -> int:
        """Return the index of the segment that contains the offset."""
        return max(bisect_right(self.segments, offset, key=_base) - 1, 0)

    def next_base_offset(self, segment: LogSegment) -> int:
        """Return the base offset of the next segment, or the log end offset for the last segment."""
        number = self.segment_of(segment.base_offset) + 1
        return self.segments[number].base_offset if number < len(self.segments) else self.end_offset

    def increment_start_offset(self, offset: int) -> None:
        """Move the log start offset up to ``offset``."""
        if offset > self.start_offset:
            self.start_offset = offset
            self.epochs.truncate_from_start(offset)
            if self.damage is not None and self.damage.end <= offset:
                self.damage = None
            self._drop_unresolved()
            self.volume.on_start_offset_change()
            self.save_manifest()

    # ---- damage

    @property
    def incomplete(self) -> bool:
        """Whether records were lost from the end of the log."""
        return self.expected_end >= 0

    @property
    def damaged(self) -> bool:
        """Whether the log has lost records, at any offset."""
        return self.damage is not None or self.expected_end >= 0

    @property
    def last_epoch(self) -> int:
        """The newest leader epoch that is not corrupt, or -1 if there is none."""
        return self.epochs.latest if self._credible_epoch is None or self.damage is None else self._credible_epoch

    @property
    def truncating(self) -> bool:
        return self.truncation is not None

    @property
    def repair_offset(self) -> int:
        """The offset from which a repair fetches the leader's records again.

        A compacted log is fetched in full, because the leader may have dropped the tombstone of a record that this
        replica would keep.
        """
        if self.damage is None:
            return self.end_offset
        if self._settings.compact:
            return self.start_offset
        return max(self.segments[self.segment_of(self.damage.offset)].base_offset, self.start_offset)

    def report(self, damage: Damage) -> None:
        """Record damage that a reader has found. Each location is logged once."""
        if damage.end <= self.start_offset:
            return
        if (damage.path, damage.position) not in self._reported:
            self._reported.add((damage.path, damage.position))
            logger.error("%s", damage)
        if self.damage is None or damage.offset < self.damage.offset:
            self.damage = damage
            self.volume.env.call_soon(lambda: self.on_damage())
        if self.synced_prefix is not None and damage.end > self.synced_prefix.base:
            self._remove_inner_snapshots()  # recovery then reads the whole segment, and finds the damage again

    def report_unresolved(self, write_barrier: int, end: int) -> None:
        """Record that markers may be lost for the transactions between these offsets. The caller saves the manifest."""
        if self.unresolved is not None:
            write_barrier, end = min(write_barrier, self.unresolved.offset), max(end, self.unresolved.end)
        reason = f"transaction markers may be lost, so the outcome of the records before offset {end} is unknown"
        path = path_of(self.folder, self.segments[self.segment_of(write_barrier)].base_offset, ABORTED)
        self.unresolved = Damage(path, 0, write_barrier, end, reason)
        self.report(self.unresolved)
        self._drop_unresolved()

    def _drop_unresolved(self) -> None:
        if self.unresolved is not None and self.unresolved.end <= self.start_offset:
            self.producers.close_before(self.unresolved.end)
            self.unresolved, self.modified = None, True

    def report_incomplete(self, reason: str, expected_end: int = 0) -> None:
        """Record that the log is shorter than it was. The caller saves the manifest."""
        segment = self.active_segment
        logger.error("%s ends at byte %d, offset %d, but %s", segment.path, segment.size, self.end_offset, reason)
        self.expected_end = max(expected_end, self.end_offset)

    def repaired(self) -> None:
        """Clear the damage: the log is now a valid prefix of its former self, and this replica is out of the ISR."""
        self.damage, self.unresolved, self.expected_end = None, None, -1
        self._credible_epoch = None
        self._reported.clear()
        self.save_manifest()

    def cancel_truncation(self) -> None:
        """Cancel a truncation that is still reading. It has not changed anything yet."""
        if self.truncation is not None:
            self.truncation.stop()
            self.truncation = None

    def save_manifest(self) -> None:
        """Write the manifest in the background. The step ``manifest.saved`` waits for that."""
        self.manifest.save(self._pack_manifest())

    def _pack_manifest(self) -> bytes:
        recovery_point, summaries = self.recovery_point, [*map(summarize, self.segments)]
        if (prefix := self.synced_prefix) is not None and prefix.base >= self.segments[0].base_offset:
            recovery_point = prefix.end
            summaries[self.segment_of(prefix.base) :] = [prefix]
        return pack_manifest(
            Manifest(
                self.start_offset,
                recovery_point,
                self.cleaned_offset,
                self.written_from,
                self.expected_end,
                (0, 0) if self.unresolved is None else (self.unresolved.offset, self.unresolved.end),
                tuple(self.epochs.entries()),
                tuple(summaries),
                self.epochs_from,
                self.rewriting,
            )
        )

    # ---- background tasks

    def run(self, steps: Steps) -> Task:
        """Start a task that writes to the directory. It is stopped when the log is deleted."""
        started = self.volume.run(steps)  # this may start other tasks
        self._tasks = [task for task in (*self._tasks, started) if not task.done]
        return started

    def run_as_step(self, steps: Generator[Step, Any, Result]) -> Step:
        """Return a step that runs ``steps`` as ``run`` does. It returns their result, or None for a deleted log."""

        def report_result(resume: Callable[[Any], None]) -> Steps:
            result: Result | None = None
            try:
                result = yield from steps
            finally:
                resume(result)

        def begin(resume: Callable[[Any], None]) -> None:
            self.run(report_result(resume))

        return begin

    def retire(self) -> None:
        """Mark the log as deleted, and stop all tasks that write to its directory."""
        self.deleted = True
        self._end_tail()
        self.on_change = self.on_damage = lambda: None
        for task in self._tasks:
            task.stop()

    # ---- writing

    def create(self, metadata: bytes) -> None:
        """Create the directory and its first files."""
        self.volume.enqueue(
            [
                MakeFolder(self.folder),
                Write(f"{self.folder}/{METADATA}", 0, [metadata]),
                Allocate(self.active_segment.path, 0),
            ],
            self.volume.check,
        )

    def write(self, size: int, *content: Data) -> None:
        """Queue the last ``size`` bytes of the active segment, which hold the batches up to ``end_offset``."""
        if self.epochs.latest != self.written_epoch:
            self.record_evidence()
        if self._unsubmitted:
            self._unsubmitted_size += size
        else:
            self.modified = True
            self._unsubmitted_from, self._unsubmitted_size = self.active_segment.size - size, size
            self.volume.append_soon(self)
        self._unsubmitted += content
        self._unsubmitted_end = self.end_offset
        if size > CHUNK_BYTES_MAX:
            self.volume.submit_appends()  # waiting saves nothing, and the data is still in the processor's cache
        if self._empty:
            self._empty = False
            # An empty manifest shows that Quorate wrote this log.
            self.volume.enqueue([Allocate(f"{self.folder}/{MANIFEST}", 0)], self.volume.check)
            self.run(self._sync_new_paths())

    def take_writes(self, operations: list[Operation]) -> None:
        """Add the write of all queued batches to ``operations``, and cache it if it is small."""
        pieces, position, path = self._unsubmitted, self._unsubmitted_from, self.active_segment.path
        self._pending_ends.append(self._unsubmitted_end)
        if self._unsubmitted_size <= CHUNK_BYTES_MAX:
            chunk = b"".join(pieces)
            operations.append(Write(path, position, (chunk,)))
            self.volume.tails.add(self._tail, position, chunk)
        else:
            # The disk would copy the pieces of one write together, but it passes adjacent writes to one system call.
            for piece in pieces:
                operations.append(Write(path, position, (memoryview(piece),)))
                position += len(piece)
            self._tail.clear()
        pieces.clear()

    def _end_tail(self) -> None:
        """Submit the queued batches and drop the cached ones, before ``active_segment`` is replaced or truncated."""
        self.volume.submit_appends()
        self._tail.clear()

    def record_evidence(self) -> None:
        """Write a new epoch or gap before its batch, so that recovery can distinguish it from a flipped bit."""
        self.written_epoch, self.written_epoch_start = self.epochs.latest, self.epochs.latest_start
        path = f"{self.folder}/{WRITTEN_EPOCH}"
        self.volume.enqueue([Write(path, 0, [self._pack_evidence()])], self.volume.check)
        self._unsynced_paths.append(_UnsyncedPath(self.written_offset, path))
        if not (self.syncs_each_append or self._empty):
            self.run(self._sync_new_paths())

    def allow_rewrite(self, end: int) -> Steps:
        """Record durably that gaps before the offset ``end`` and changed segment sizes are not damage."""
        if not self.rewriting:
            self.rewriting = True
            self.save_manifest()
        yield self.manifest.saved
        self.gaps_end = max(self.gaps_end, end)
        path = f"{self.folder}/{WRITTEN_EPOCH}"
        yield self.volume.submit(Write(path, 0, [self._pack_evidence()]))
        yield self.volume.flush(path)

    def _pack_evidence(self) -> bytes:
        return pack_evidence(self.written_epoch, self.written_epoch_start, self.gaps_end)

    def _sync_new_paths(self) -> Steps:
        # A log without its topic id would be removed, with all records that it has received since.
        yield from self._sync_paths(self.end_offset + 1)

    def written(self) -> None:
        """Handle the completion of the oldest writes from ``take_writes``."""
        self.written_offset = self._pending_ends.popleft()
        if not self.syncs_each_append:
            self.durable_offset = self.written_offset
            if self.written_offset >= self._next_flush:
                self._next_flush = self.written_offset + self._settings.flush_messages
                self.run(self._flush_written())
            elif self._flush_ms < FOREVER and self._timed_flush is None:
                self._timed_flush = self.run(self._flush_by_time())
        elif not self._syncing:
            self._syncing = True
            self.run(self._sync())
        self.on_change()

    def _sync(self) -> Steps:
        while self.durable_offset < self.written_offset:
            end, generation = self.written_offset, self.generation
            write_barrier = self.segment_of(self.durable_offset)
            for path in [segment.path for segment in self.segments[write_barrier:] if segment.base_offset < end]:
                yield self.volume.flush(path)
            if self._unsynced_paths:
                yield from self._sync_paths(end)
            if generation == self.generation:
                self.durable_offset = end
                self.on_change()
        self._syncing = False

    def _flush_by_time(self) -> Steps:
        """Sync every ``flush.ms``, until nothing was written since the last sync began."""
        synced = None
        while synced != (self.generation, self.written_offset):
            yield self.volume.sleep(self._flush_ms)
            if self.volume.error is not None:
                break
            synced = self.generation, self.written_offset
            yield from self._flush_written()
        self._timed_flush = None

    def _flush_written(self) -> Steps:
        yield self.volume.flush(self.active_segment.path)

    def _auxiliary_paths(self, offset: int) -> list[_UnsyncedPath]:
        """Return the paths other than segments that must be durable, as entries for ``_unsynced_paths``."""
        paths = (f"{self.folder}/{METADATA}", f"{self.folder}/{WRITTEN_EPOCH}", self.folder, "")
        return [_UnsyncedPath(offset, path) for path in paths]

    def _sync_paths(self, end: int) -> Steps:
        """Sync the pending paths that the offsets before ``end`` depend on."""
        unsynced = [entry for entry in self._unsynced_paths if entry.offset < end]
        if unsynced:
            yield self.volume.submit()  # a flush bypasses the queue, which may still have to create these paths
        for path in dict.fromkeys([entry.path for entry in unsynced]):
            yield self.volume.flush(path)
        self._unsynced_paths = [entry for entry in self._unsynced_paths if entry not in unsynced]

    # ---- segments

    def maybe_roll(self, write_barrier: int, last: int, size: int, time: int) -> LogSegment:
        """Return the segment for the next batch, and roll a new one if the active segment has no room or is too old.

        The arguments are the batch's first and last offset, its size in bytes, and its maximum timestamp in ms.
        """
        segment = self.active_segment
        while True:
            if segment.size == 0:
                segment.first_time = time
            if segment.roll_time == UNKNOWN:
                settings = self._settings
                jitter = self.volume.env.random.randint(0, min(settings.segment_jitter_ms, settings.segment_ms))
                start = time if segment.first_time < 0 else segment.first_time
                longest = min(settings.segment_ms, settings.max_compaction_lag_ms if settings.compact else FOREVER)
                segment.roll_time = start + longest - jitter
            if last - segment.base_offset <= RELATIVE_OFFSET_MAX and (
                segment.size == 0 or (segment.size + size <= self.segment_bytes and time <= segment.roll_time)
            ):
                return segment
            # Leave no gap after the previous segment, even if the leader's log has one: recovery treats gaps as damage.
            if last - self.end_offset <= RELATIVE_OFFSET_MAX:
                segment = self.roll(self.end_offset)
            else:
                self.written_from = write_barrier
                segment = self.roll(write_barrier)

    def largest_time(self, segment: LogSegment) -> int:
        """Return the segment's maximum timestamp (ms), or its file's modification time if no batch has a timestamp.

        This is Kafka's ``LogSegment.largestTimestamp``. A file that cannot be examined counts as new, so it never
        expires.
        """
        newest, _ = segment.highest_time()
        try:
            return newest if newest >= 0 else self.volume.disk.modified_ms(segment.path)
        except StorageError:
            return self.volume.env.wall_ms()

    def roll(self, base: int) -> LogSegment:
        """Start a new segment, and sync the previous ones in the background."""
        self.modified = True
        self._end_tail()
        operations = self.active_segment.finish()
        segment = LogSegment(self.folder, base, self._settings.index_interval_bytes)
        operations += self.snapshot(base)
        operations.append(Allocate(segment.path, 0))
        self.volume.enqueue(operations, self.volume.check)
        self.segments.append(segment)
        self.active_segment = segment
        self._unsynced_paths.append(_UnsyncedPath(base, self.folder))
        self.flush_to(base)
        return segment

    def snapshot(self, offset: int) -> list[Operation]:
        """Return the operations that write a producer snapshot for ``offset``."""
        path = path_of(self.folder, offset, SNAPSHOT)
        if offset in self.snapshots:
            return []
        self.snapshots.append(offset)
        return [Remove(path), Write(path, 0, [self.producers.pack()])]

    def index_recent(self) -> None:
        """Move the older half of the active segment's recent batches to its indexes.

        Batches that the disk has not confirmed stay recent, because they cannot be looked up in the file yet.
        """
        last_offsets = self.active_segment.last_offsets
        self._index_oldest(min(len(last_offsets) // 2, bisect_left(last_offsets, self.written_offset)))

    def _index_oldest(self, count: int) -> None:
        """Index the active segment's oldest ``count`` recent batches. A full index makes the next append roll it."""
        segment = self.active_segment
        segment.index_oldest(count)
        if not segment.last_offsets:
            self._tail.clear()
        entries = segment.saved_entries + len(segment.index_offsets)
        if entries * INDEX_ENTRY.size >= self._settings.segment_index_bytes:
            segment.roll_time = FULL
        if len(segment.index_offsets) >= UNSAVED:
            self.volume.enqueue(segment.save(), self.volume.check)

    def age(self) -> None:
        """Move the batches from before the previous call to the indexes, so that reads verify them.

        The directory calls this every few seconds.
        """
        self.producers.last_stable_offset(self.high_watermark)  # a follower drops its completed transactions here
        last_offsets = self.active_segment.last_offsets
        if last_offsets:
            self._index_oldest(bisect_left(last_offsets, min(self._aged_to, self.written_offset)))
        self._aged_to = self.written_offset

    # ---- truncation

    def end_truncated(self, end: int) -> list[Operation]:
        """Update the state after a truncation to ``end``. Return the operations that must precede it on disk."""
        self.modified = True
        self._end_tail()
        self.active_segment = self.segments[-1]
        self.end_offset = end
        self.written_offset = min(self.written_offset, end)
        self.durable_offset = min(self.durable_offset, end)
        self._pending_ends = deque([min(each, end) for each in self._pending_ends])
        self.high_watermark = min(self.high_watermark, end)
        if self.written_epoch_start >= end:
            self.written_epoch = -1  # the next write records the new start of its epoch
        # If a power loss undid the truncation, a later segment would not continue the log.
        self._unsynced_paths = [
            _UnsyncedPath(min(entry.offset, end), entry.path)
            for entry in self._unsynced_paths
            if entry.path != self.active_segment.path
        ]
        self._unsynced_paths.append(_UnsyncedPath(end, self.active_segment.path))
        self.generation += 1
        base = self.active_segment.base_offset
        lowered = base < max(self.recovery_point, self.cleaned_offset) or end < max(
            self.start_offset, self.written_from, self.epochs_from
        )
        self.recovery_point = self._flush_to = min(self.recovery_point, base)
        self.cleaned_offset = min(self.cleaned_offset, base)
        self.start_offset, self.written_from = min(self.start_offset, end), min(self.written_from, end)
        self.epochs_from = min(self.epochs_from, end)
        prefix = self.synced_prefix
        # A truncation after the prefix may still remove the time index entry that a clean shutdown added.
        if prefix is not None and (
            end < prefix.end or (base == prefix.base and self.active_segment.saved_times < prefix.time_entries)
        ):
            self.synced_prefix = None
            if not lowered:
                return self._manifest_barrier()
        if not lowered:
            return []
        path = f"{self.folder}/{WRITTEN_EPOCH}"
        self.volume.on_truncation()
        return [Write(path, 0, [self._pack_evidence()]), Sync(path), *self._manifest_barrier()]

    def fully_truncated(self, start: int) -> list[Operation]:
        """Reset the state for a log with one empty segment. Return the operations that must precede that on disk."""
        overstated = self.recovery_point > 0 or self.cleaned_offset >= 0 or start < self.end_offset
        self.modified = True
        self._end_tail()
        self.active_segment = self.segments[-1]
        self.end_offset = self.written_offset = self.durable_offset = start
        self._pending_ends = deque([start] * len(self._pending_ends))
        self.high_watermark = start
        self._unsynced_paths.append(_UnsyncedPath(start, self.folder))
        self.generation += 1
        self.start_offset, self.written_epoch = start, -1
        self.recovery_point = self._flush_to = self.written_from = self.epochs_from = 0
        self.cleaned_offset, self.damage, self.unresolved, self.synced_prefix = -1, None, None, None
        if overstated:
            self.volume.on_truncation()
        else:
            self.volume.on_start_offset_change()  # Nothing has to wait for this checkpoint.
        return self._manifest_barrier()

    def _manifest_barrier(self) -> list[Operation]:
        return write_barrier([self.manifest.supersede(self._pack_manifest())], self.folder)

    # ---- the recovery point

    def flush_to(self, offset: int) -> None:
        """Sync everything before ``offset`` in the background, and then move the recovery point there."""
        self._flush_to = max(self._flush_to, offset)
        if not self._flushing:
            self._flushing = True
            self.run(self._flush())

    def wait_flushed(self, offset: int, resume: Callable[[Any], None]) -> None:
        """Call ``flush_to`` and wait until it completes. With ``offset`` bound, this method is a step."""
        self._wait_for_flush.append(resume)
        self.flush_to(offset)

    def _flush(self) -> Steps:
        failed: StorageError | None = None
        try:
            while self.recovery_point < self._flush_to:
                target, generation = self._flush_to, self.generation
                yield from self._flush_before(target)
                if generation == self.generation:
                    self.recovery_point, self.synced_prefix = target, None
                    self.save_manifest()
                    yield self.manifest.saved
                    self._remove_inner_snapshots(below=self.recovery_point)
        except StorageError as error:
            failed = error
            self.volume.fail(error)
        finally:
            # This also runs if the log was deleted meanwhile.
            self._flushing = False
            waiting, self._wait_for_flush = self._wait_for_flush, []
            for resume in waiting:
                resume(failed)

    def _flush_before(self, target: int) -> Steps:
        volume = self.volume
        yield volume.submit()  # wait for all submitted operations
        for segment in self.segments[self.segment_of(self.recovery_point) :]:
            if segment.base_offset < target:
                for suffix in SEGMENT_FILES:
                    yield volume.flush(path_of(self.folder, segment.base_offset, suffix))
        yield volume.flush(path_of(self.folder, target, SNAPSHOT))
        yield from self.save_epochs()
        yield volume.flush(self.folder)
        yield from self._sync_paths(target)

    @property
    def recovery_cost(self) -> int:
        """The work that a crash would now cause in the active segment: its unsynced bytes, and 2 KiB for each batch."""
        segment, prefix = self.active_segment, self.synced_prefix
        if prefix is None or prefix.base != segment.base_offset:
            return _cost(segment)
        return max(_cost(segment) - self._synced_cost, segment.size - prefix.size) if segment.size > prefix.size else 0

    def resume_after(self, prefix: SegmentSummary, batches: int) -> None:
        """Record that ``prefix`` is synced. ``batches`` is the segment's count of batches up to its end."""
        self.synced_prefix, self._synced_cost = prefix, prefix.size + batches * _BATCH_COST

    def checkpoint(self) -> Steps:
        """Sync the active segment with its indexes and a producer snapshot, and move the recovery point to its end.

        Appends may continue meanwhile. A damaged log is left as it is, so that recovery finds the damage again.
        """
        if self.recovery_point < self.active_segment.base_offset:
            yield partial(self.wait_flushed, self.active_segment.base_offset)
        segment, generation = self.active_segment, self.generation

        def is_current() -> bool:
            unchanged = generation == self.generation and self.recovery_point == segment.base_offset
            return unchanged and not (self.closing or self.damaged or self.truncating or self.volume.error)

        if not (segment.size and is_current()):
            return
        # Recovery verifies the batches after the last index entry.
        self._index_oldest(bisect_left(segment.last_offsets, min(self.high_watermark, self.written_offset)))
        operations = segment.save_all() + self.snapshot(segment.end)
        prefix, batches = summarize(segment), segment.batch_count
        yield self.volume.submit(*operations)
        for suffix in SEGMENT_FILES:
            yield self.volume.flush(path_of(self.folder, prefix.base, suffix))
        yield self.volume.flush(path_of(self.folder, prefix.end, SNAPSHOT))
        yield from self._sync_paths(prefix.end)
        yield self.volume.flush(self.folder)
        if is_current():
            self.resume_after(prefix, batches)
            self.save_manifest()
            yield self.manifest.saved
        self._remove_inner_snapshots(keep=-1 if self.synced_prefix is None else self.synced_prefix.end)

    def _remove_inner_snapshots(self, *, below: int = FOREVER, keep: int = -1) -> None:
        """Remove the producer snapshots before the offset ``below`` that start no segment, except for ``keep``."""
        if self.closing or self.deleted or self.volume.error is not None:
            return
        inner = set(self.snapshots).difference(map(_base, self.segments), [keep])
        if unused := sorted([offset for offset in inner if offset < below]):
            self.snapshots[:] = [offset for offset in self.snapshots if offset not in unused]
            operations = [Remove(path_of(self.folder, offset, SNAPSHOT)) for offset in unused]
            self.volume.enqueue(operations, self.volume.check)

    def flush_all(self) -> Steps:
        """Sync everything that was appended so far. Appends may continue meanwhile."""
        yield partial(self.wait_flushed, self.active_segment.base_offset)
        yield self.volume.submit()
        yield self.volume.flush(self.active_segment.path)
        yield from self.save_epochs()
        yield from self._sync_paths(self.end_offset + 1)

    def save_epochs(self) -> Steps:
        """Write ``leader-epoch-checkpoint`` if it is out of date."""
        if not self.epochs.saved:
            self.epochs.saved = True
            yield from replace(self.volume, f"{self.folder}/{EPOCHS}", pack_epochs(self.epochs.entries()))

    def close(self) -> Steps:
        """Complete the indexes and sync everything, so that the next start needs no recovery."""
        self.closing = True
        self.cancel_truncation()
        if not self.modified or not (self.end_offset or self.generation):
            yield self.manifest.saved
            return  # a log that never had a record has nothing to lose
        yield self.volume.submit(*self.active_segment.finish(), *self.snapshot(self.end_offset))
        yield partial(self.wait_flushed, self.active_segment.base_offset)
        for suffix in SEGMENT_FILES:
            yield self.volume.flush(path_of(self.folder, self.active_segment.base_offset, suffix))
        yield self.volume.flush(path_of(self.folder, self.end_offset, SNAPSHOT))
        yield from self.save_epochs()
        yield from self._sync_paths(self.end_offset + 1)
        yield self.volume.flush(self.folder)
        self.recovery_point = self.active_segment.base_offset
        self.synced_prefix = None if self.damaged or not self.active_segment.size else summarize(self.active_segment)
        self.rewriting = self.rewriting and self.compacting
        self.save_manifest()
        yield self.manifest.saved


def _cost(segment: LogSegment) -> int:
    return segment.size + segment.batch_count * _BATCH_COST


def _base(segment: LogSegment) -> int:
    return segment.base_offset
