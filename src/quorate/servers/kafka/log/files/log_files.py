"""The files of an open log, with its offsets and its manifest (Kafka's ``LocalLog``).

Each other module of this package owns one part of the log's state. This module makes the changes that involve several
of those parts, such as a roll or a truncation.
"""

from bisect import bisect_left
from functools import partial
from typing import NamedTuple

from quorate.common.disk import Allocate, MakeFolder, Operation, Sync, Write
from quorate.errors import StorageError
from quorate.servers.kafka.log.checkpoints import CheckpointFile, pack_epochs, replace, write_barrier
from quorate.servers.kafka.log.damage import Damage
from quorate.servers.kafka.log.file_names import EPOCHS, MANIFEST, METADATA, SNAPSHOT, WRITTEN_EPOCH, path_of
from quorate.servers.kafka.log.files.evidence import LogEvidence
from quorate.servers.kafka.log.files.flusher import LogFlusher
from quorate.servers.kafka.log.files.health import LogHealth
from quorate.servers.kafka.log.files.recovery_point import RecoveryPoint
from quorate.servers.kafka.log.files.segments import LogSegments
from quorate.servers.kafka.log.files.tasks import LogTasks
from quorate.servers.kafka.log.files.writer import LogWriter
from quorate.servers.kafka.log.leader_epoch_cache import LeaderEpochCache
from quorate.servers.kafka.log.manifest import Manifest, pack_manifest, summarize
from quorate.servers.kafka.log.producer_state import ProducerStateManager
from quorate.servers.kafka.log.segment import FULL, INDEX_ENTRY, RELATIVE_OFFSET_MAX, UNKNOWN, UNSAVED, LogSegment
from quorate.servers.kafka.log.settings import FOREVER, LogConfig
from quorate.servers.kafka.log.volume import Steps, Volume


class LoadedLog(NamedTuple):
    """The state with which a log is opened (Kafka's ``LoadedLogOffsets``). The defaults are those of a new log."""

    segments: list[LogSegment]
    snapshots: list[int]
    """The offsets of the producer snapshots."""
    epochs: LeaderEpochCache
    producers: ProducerStateManager
    evidence: LogEvidence
    start_offset: int = 0
    recovery_point: int = 0
    high_watermark: int = 0
    modified: bool = True
    """Whether the files differ from those that a clean shutdown leaves."""


class LogFiles:
    """The files of an open log. It connects the objects that own the log's state (see the package's docstring).

    Other objects assign only ``high_watermark`` and ``settings``, which belong to the replica.

    Invariants:
        - ``start_offset <= end_offset``, and the active segment ends at ``end_offset``.
        - Before a truncation removes data, the manifest and the checkpoints are durably updated to exclude that data.

    Args:
        volume: The disk of the log directory.
        folder: The partition's directory.
        settings: The topic's settings.
        loaded: The state of the files. This object takes over its parts.
    """

    __slots__ = (
        "_aged_to",
        "_modified",
        "_settings",
        "closing",
        "compacting",
        "deleted",
        "end_offset",
        "epochs",
        "evidence",
        "flusher",
        "folder",
        "health",
        "high_watermark",
        "manifest",
        "producers",
        "recovery_point",
        "segment_bytes",
        "segments",
        "start_offset",
        "tasks",
        "volume",
        "writer",
    )

    def __init__(self, volume: Volume, folder: str, settings: LogConfig, loaded: LoadedLog) -> None:
        self.volume = volume
        self.folder = folder
        self.start_offset = loaded.start_offset
        """The log start offset."""
        self.end_offset = loaded.segments[-1].end
        """The log end offset, which the next record gets."""
        self.high_watermark = loaded.high_watermark
        """The high watermark, for retention, compaction and the checkpoint.

        It starts at the checkpointed value, and the replica updates it.
        """
        self.epochs = loaded.epochs
        self.producers = loaded.producers
        self.evidence = loaded.evidence
        self.tasks = LogTasks(volume)
        self.segments = LogSegments(volume, loaded.segments, loaded.snapshots, self._discard_later)
        self.health = LogHealth(self.segments)
        self.flusher = LogFlusher(volume, self.segments, self.tasks, settings)
        self.writer = LogWriter(volume, self.segments, self.epochs, self.evidence, self.flusher, self.tasks)
        self.manifest = CheckpointFile(volume, f"{folder}/{MANIFEST}", self.tasks.run)
        self.recovery_point = RecoveryPoint(self, loaded.recovery_point)
        self.compacting = False
        """Whether the cleaner is reading the segments. Retention must not delete any meanwhile."""
        self.deleted = False
        """Whether the log was deleted, and its directory renamed."""
        self.closing = False
        self._modified = loaded.modified
        """Whether a clean shutdown has anything to write or sync, apart from appends."""
        self._aged_to = 0
        self._configure(settings)

    @property
    def settings(self) -> LogConfig:
        """The topic's settings, which can be replaced while the log is open."""
        return self._settings

    @settings.setter
    def settings(self, settings: LogConfig) -> None:
        self._configure(settings)

    def _configure(self, settings: LogConfig) -> None:
        self._settings = settings
        self.segment_bytes = settings.segment_bytes
        self.flusher.configure(settings, self.end_offset, self.recovery_point.offset)
        self.segments.active.roll_time = UNKNOWN
        for segment in self.segments.all:
            segment.index_interval = settings.index_interval_bytes

    def next_base_offset(self, segment: LogSegment) -> int:
        """Return the base offset of the next segment, or the log end offset for the last segment."""
        segments, number = self.segments.all, self.segments.index_of(segment.base_offset) + 1
        return segments[number].base_offset if number < len(segments) else self.end_offset

    def increment_start_offset(self, offset: int) -> None:
        """Move the log start offset up to ``offset``."""
        if offset > self.start_offset:
            self.start_offset = offset
            self.epochs.truncate_from_start(offset)
            self._forget_old_damage()
            self.volume.on_start_offset_change()
            self.save_manifest()

    # ---- damage

    @property
    def damaged(self) -> bool:
        """Whether the log has lost records at any offset, or may have lost some (see ``LogHealth.rejoined``)."""
        return self.health.damage is not None or self.health.expected_end >= 0 or self.health.rejoined

    @property
    def expected_end(self) -> int:
        """See ``LogHealth.expected_end``."""
        return self.health.expected_end

    @property
    def checkpointed_end(self) -> int:
        """See ``LogHealth.checkpointed_end``."""
        return self.health.checkpointed_end

    @property
    def lost(self) -> bool:
        """Whether the log is known to end too early, in a way that no power failure explains."""
        return self.health.lacks_records or self.health.expected_end > self.end_offset

    def caught_up(self) -> None:
        """Record that the log has all committed records again."""
        self.health.lacks_records = False
        self.save_manifest()

    @property
    def repair_offset(self) -> int:
        """The offset from which a repair fetches the leader's records again.

        A compacted log is fetched in full, because the leader may have dropped the tombstone of a record that this
        replica would keep.
        """
        damage = self.health.damage
        if damage is None:
            return self.end_offset
        if self._settings.compact:
            return self.start_offset
        return max(self.segments.containing(damage.offset).base_offset, self.start_offset)

    def report(self, damage: Damage) -> None:
        """Record damage that a reader has found, and notify the replica."""
        if damage.end <= self.start_offset:
            return
        if self.health.add(damage):
            self.volume.env.call_soon(lambda: self.tasks.on_damage())
        prefix = self.recovery_point.synced_prefix
        if prefix is not None and damage.end > prefix.base:
            self.remove_inner_snapshots()  # recovery then reads the whole segment, and finds the damage again

    def report_unresolved(self, first: int, end: int) -> None:
        """Record that markers may be lost for the transactions between these offsets. The caller saves the manifest."""
        self.report(self.health.add_unresolved(first, end))
        self._forget_old_damage()

    def _forget_old_damage(self) -> None:
        if (unresolved := self.health.forget_before(self.start_offset)) is not None:
            self.producers.close_before(unresolved.end)
            self._modified = True

    def report_incomplete(self, reason: str, expected_end: int = 0) -> None:
        """Record that the log is shorter than it was. The caller saves the manifest."""
        self.health.add_incomplete(self.end_offset, expected_end, reason)

    def repaired(self) -> None:
        """Clear the damage: the log now holds only its valid first part, and this replica is out of the ISR."""
        self.health.repaired()
        self.save_manifest()

    # ---- the manifest and the leader epochs

    def save_manifest(self) -> None:
        """Write the manifest in the background. The step ``manifest.saved`` waits for that."""
        self.manifest.save(self._pack_manifest())

    def _pack_manifest(self) -> bytes:
        segments, evidence, unresolved = self.segments, self.evidence, self.health.unresolved
        recovery_point, summaries = self.recovery_point.offset, [*map(summarize, segments.all)]
        if (prefix := self.recovery_point.synced_prefix) is not None and prefix.base >= segments.all[0].base_offset:
            recovery_point = prefix.end
            summaries[segments.index_of(prefix.base) :] = [prefix]
        return pack_manifest(
            Manifest(
                self.start_offset,
                recovery_point,
                evidence.cleaned_offset,
                evidence.written_from,
                self.health.expected_end,
                (0, 0) if unresolved is None else (unresolved.offset, unresolved.end),
                tuple(self.epochs.entries()),
                tuple(summaries),
                evidence.epochs_from,
                evidence.rewriting,
                self.health.lacks_records,
            )
        )

    def _manifest_barrier(self) -> list[Operation]:
        return write_barrier([self.manifest.supersede(self._pack_manifest())], self.folder)

    def save_epochs(self) -> Steps:
        """Write ``leader-epoch-checkpoint`` if it is out of date."""
        if not self.epochs.saved:
            self.epochs.saved = True
            yield from replace(self.volume, f"{self.folder}/{EPOCHS}", pack_epochs(self.epochs.entries()))

    # ---- rolls and indexes

    def maybe_roll(self, first: int, last: int, size: int, time: int) -> LogSegment:
        """Return the segment for the next batch, and roll a new one if the active segment has no room or is too old.

        Args:
            first: The batch's first offset.
            last: Its last offset.
            size: Its size in bytes.
            time: Its maximum timestamp in milliseconds.
        """
        segment = self.segments.active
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
                self.evidence.allow_segment_gaps(first)
                segment = self.roll(first)

    def roll(self, base: int) -> LogSegment:
        """Start a new segment, and sync the previous ones in the background."""
        self._modified = True
        self.writer.end_segment()
        segment = LogSegment(self.folder, base, self._settings.index_interval_bytes)
        operations = self.segments.active.finish() + self.segments.add_snapshot(base, self.producers)
        operations.append(self.segments.add(segment))
        self.volume.enqueue(operations, self.volume.check)
        self.flusher.require(base, self.folder)
        self.recovery_point.flush_to(base)
        return segment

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

    def index_before(self, offset: int) -> None:
        """Move the active segment's recent batches before ``offset`` to its indexes.

        Batches that the disk has not confirmed stay recent, because they cannot be looked up in the file yet. A full
        index makes the next append roll the segment.
        """
        segment = self.segments.active
        segment.index_oldest(bisect_left(segment.last_offsets, min(offset, self.flusher.written_offset)))
        if not segment.last_offsets:
            self.writer.tail.clear()
        entries = segment.saved_entries + len(segment.index_offsets)
        if entries * INDEX_ENTRY.size >= self._settings.segment_index_bytes:
            segment.roll_time = FULL
        if len(segment.index_offsets) >= UNSAVED:
            self.volume.enqueue(segment.save(), self.volume.check)

    def index_recent(self) -> None:
        """Move the older half of the active segment's recent batches to its indexes. At least one must exist."""
        last_offsets = self.segments.active.last_offsets
        self.index_before(last_offsets[len(last_offsets) // 2])

    def age(self) -> None:
        """Index the recent batches that were written before the previous call, so that reads verify them.

        The directory calls this every few seconds.
        """
        self.producers.last_stable_offset(self.high_watermark)  # a follower drops its completed transactions here
        if self.segments.active.last_offsets:
            self.index_before(self._aged_to)
        self._aged_to = self.flusher.written_offset

    # ---- compaction

    def begin_compaction(self) -> None:
        """Prevent retention from deleting segments until ``end_compaction``."""
        self.compacting = True

    def end_compaction(self) -> None:
        """Record that the cleaner's pass has completed or failed."""
        self.compacting = False

    def allow_rewrite(self, end: int) -> Steps:
        """Record durably that gaps before the offset ``end`` and changed segment sizes are not damage."""
        if not self.evidence.rewriting:
            self.evidence.begin_rewrite()
            self.save_manifest()
        yield self.manifest.saved
        self.evidence.allow_batch_gaps(end)
        path = f"{self.folder}/{WRITTEN_EPOCH}"
        yield self.volume.submit(Write(path, 0, [self.evidence.pack()]))
        yield self.volume.flush(path)

    def begin_swap(self, group: list[LogSegment], copy: LogSegment) -> list[Operation]:
        """Call ``LogSegments.begin_swap``, and return its operations."""
        self._modified = True  # a shutdown may come before the caller saves the manifest
        return self.segments.begin_swap(group, copy)

    # ---- removal

    def apply_truncation(
        self, number: int, kept: LogSegment, producers: ProducerStateManager | None, first: list[Operation]
    ) -> list[Operation]:
        """Make ``kept`` the last segment. Return the operations for that, which the caller submits at once.

        Args:
            number: The index of the segment that ``kept`` replaces.
            kept: A prefix of that segment.
            producers: The producer state at its end, or None if the current state can be truncated in memory.
            first: The operations that must precede the removal of the data. They follow the manifest's update.
        """
        base, end = kept.base_offset, kept.end
        self._modified = True
        operations = first + self.segments.truncate(number, kept)
        self.epochs.truncate_from_end(end)
        self.writer.truncate(end)
        self.flusher.truncate(end)
        lowered = self.evidence.truncate(base, end) or base < self.recovery_point.offset or end < self.start_offset
        prefix_dropped = self.recovery_point.truncate()
        self.start_offset, self.end_offset = min(self.start_offset, end), end
        self.high_watermark = min(self.high_watermark, end)
        if producers is None:
            self.producers.truncate_from_end(end)
        else:
            self.producers = producers
        if not lowered:
            return self._manifest_barrier() + operations if prefix_dropped else operations
        path = f"{self.folder}/{WRITTEN_EPOCH}"
        self.volume.on_truncation()
        return [Write(path, 0, [self.evidence.pack()]), Sync(path), *self._manifest_barrier(), *operations]

    def apply_full_truncation(self, start: int) -> list[Operation]:
        """Leave one empty segment at ``start``. Return the operations for that, which the caller submits at once."""
        overstated = self.recovery_point.offset > 0 or self.evidence.cleaned_offset >= 0 or start < self.end_offset
        self._modified = True
        operations = self.segments.reset(LogSegment(self.folder, start, self._settings.index_interval_bytes))
        self.epochs.truncate_from_end(0)
        self.writer.reset(start)
        self.flusher.skip_to(start)
        self.flusher.require(start, self.folder)
        self.evidence.reset()
        self.recovery_point.reset()
        self.health.reset()
        self.start_offset = self.end_offset = self.high_watermark = start
        self.producers = ProducerStateManager()
        if overstated:
            self.volume.on_truncation()
        else:
            self.volume.on_start_offset_change()  # Nothing has to wait for this checkpoint.
        return self._manifest_barrier() + operations

    def remove_inner_snapshots(self, *, below: int = FOREVER, keep: int = -1) -> None:
        """Remove the producer snapshots before the offset ``below``, except those at a segment start or at ``keep``."""
        if self.closing or self.deleted or self.volume.error is not None:
            return
        if operations := self.segments.remove_inner_snapshots(below, keep):
            self.volume.enqueue(operations, self.volume.check)

    def _discard_later(self, paths: list[str]) -> None:
        """Delete the files of removed segments. Reads in progress may continue for ``file.delete.delay.ms``."""
        self.tasks.run(self._discard(paths))

    def _discard(self, paths: list[str]) -> Steps:
        yield self.volume.sleep(self._settings.file_delete_delay_ms)
        # Wait until the manifest has the new start offset. Until then, these files show the loader that the segments
        # were deleted on purpose, and not lost.
        yield self.manifest.saved
        yield from self.volume.discard_later(paths, 0)

    # ---- creation and closing

    def create(self, metadata: bytes) -> None:
        """Create the directory and its first files."""
        self.volume.enqueue(
            [
                MakeFolder(self.folder),
                Write(f"{self.folder}/{METADATA}", 0, [metadata]),
                Allocate(self.segments.active.path, 0),
            ],
            self.volume.check,
        )

    def flush_all(self) -> Steps:
        """Sync everything that was appended so far. Appends may continue meanwhile."""
        yield partial(self.recovery_point.wait_flushed, self.segments.active.base_offset)
        yield self.volume.submit()
        yield from self.flusher.sync_active()
        yield from self.save_epochs()
        yield from self.flusher.sync_paths(self.end_offset + 1)

    def close(self) -> Steps:
        """Complete the indexes and sync everything, so that the next start needs no recovery."""
        segments = self.segments
        self.closing = True
        self.tasks.cancel_truncation()
        if not (self._modified or self.writer.has_appended) or not (self.end_offset or segments.generation):
            yield self.manifest.saved
            return  # a log that never had a record has nothing to lose
        operations = segments.active.finish() + segments.add_snapshot(self.end_offset, self.producers)
        yield from segments.submit_with_snapshots(self.end_offset, *operations)
        yield partial(self.recovery_point.wait_flushed, segments.active.base_offset)
        yield from self.flusher.sync_segment(segments.active.base_offset)
        yield self.volume.flush(path_of(self.folder, self.end_offset, SNAPSHOT))
        yield from self.save_epochs()
        yield from self.flusher.sync_paths(self.end_offset + 1)
        yield self.volume.flush(self.folder)
        self.recovery_point.closed(None if self.damaged or not segments.active.size else summarize(segments.active))
        if not self.compacting:
            self.evidence.end_rewrite(self.evidence.cleaned_offset)
        self.save_manifest()
        yield self.manifest.saved

    def retire(self) -> None:
        """Mark the log as deleted, and stop all tasks that write to its directory."""
        self.deleted = True
        self.segments.abandon()
        self.writer.end_segment()
        self.tasks.stop()
