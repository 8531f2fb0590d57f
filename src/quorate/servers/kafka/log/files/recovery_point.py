"""The recovery point of a log.

Everything before it is synced, including the indexes, so crash recovery reads only what follows it. It moves when a
segment is rolled. The checkpointer and a clean shutdown also move it into the active segment (``synced_prefix``).
"""

from collections.abc import Callable
from typing import Any, Final, Protocol

from quorate.errors import StorageError
from quorate.servers.kafka.log.checkpoints import CheckpointFile
from quorate.servers.kafka.log.file_names import SNAPSHOT, path_of
from quorate.servers.kafka.log.files.flusher import LogFlusher
from quorate.servers.kafka.log.files.segments import LogSegments
from quorate.servers.kafka.log.files.tasks import LogTasks
from quorate.servers.kafka.log.manifest import SegmentSummary
from quorate.servers.kafka.log.volume import Steps, Volume, essential

_BATCH_COST: Final = 2048
"""The overhead of recovering one batch. It takes about as long as recovering this many bytes of content."""


class _Log(Protocol):
    """The parts of ``LogFiles`` that a move of the recovery point needs."""

    volume: Volume
    folder: str
    segments: LogSegments
    flusher: LogFlusher
    tasks: LogTasks
    manifest: CheckpointFile

    def save_manifest(self) -> None: ...

    def save_epochs(self) -> Steps: ...

    def remove_inner_snapshots(self, *, below: int) -> None: ...


class RecoveryPoint:
    """The place at which recovery starts to read a log.

    Invariants:
        - The segments before ``offset`` are synced, with their indexes and the producer snapshot at ``offset``.
        - ``offset`` does not move up if ``LogSegments.generation`` changed during the syncs.
        - The snapshots that an earlier point needs are removed only after the manifest has the new point.
    """

    __slots__ = ("_flushing", "_log", "_synced_cost", "_target", "_waiting", "offset", "synced_prefix")

    def __init__(self, log: _Log, offset: int) -> None:
        self._log = log
        self.offset = offset
        """The base offset of the first segment that is not completely synced."""
        self.synced_prefix: SegmentSummary | None = None
        """The synced part of that segment, with a producer snapshot at its end. Recovery resumes after it."""
        self._synced_cost = 0
        self._target = offset
        """The offset that a running or requested flush must reach."""
        self._flushing = False
        self._waiting: list[Callable[[Any], None]] = []

    @property
    def recovery_cost(self) -> int:
        """The work to recover the active segment after a crash: its unsynced bytes, plus 2 KiB per unsynced batch."""
        segment, prefix = self._log.segments.active, self.synced_prefix
        cost = segment.size + segment.batch_count * _BATCH_COST
        if prefix is None or prefix.base != segment.base_offset:
            return cost
        return max(cost - self._synced_cost, segment.size - prefix.size) if segment.size > prefix.size else 0

    def flush_to(self, offset: int) -> None:
        """Sync everything before ``offset`` in the background, and then move the recovery point there."""
        self._target = max(self._target, offset)
        if not self._flushing:
            self._flushing = True
            self._log.tasks.run(self._flush())

    def wait_flushed(self, offset: int, resume: Callable[[Any], None]) -> None:
        """Call ``flush_to`` and wait until it completes. A task can yield ``partial(wait_flushed, offset)`` as a step.

        The step never completes if the log is deleted. If a deletion is possible, the caller must therefore run as one
        of the log's tasks.
        """
        self._waiting.append(resume)
        self.flush_to(offset)

    def _flush(self) -> Steps:
        log = self._log
        failed: StorageError | None = None
        try:
            yield from essential(self._advance())
        except StorageError as error:
            failed = error
            log.volume.fail(error)
        self._flushing = False
        waiting, self._waiting = self._waiting, []
        for resume in waiting:
            resume(failed)

    def _advance(self) -> Steps:
        log = self._log
        while self.offset < self._target:
            target, generation = self._target, log.segments.generation
            yield from self._flush_before(target)
            if generation == log.segments.generation:
                self.offset, self.synced_prefix = target, None
                log.save_manifest()
                yield log.manifest.saved
                log.remove_inner_snapshots(below=self.offset)

    def _flush_before(self, target: int) -> Steps:
        log = self._log
        yield from log.segments.submit_with_snapshots(target)  # this also waits for all submitted operations
        for segment in log.segments.starting_with(self.offset):
            if segment.base_offset < target:
                yield from log.flusher.sync_segment(segment.base_offset)
        yield log.volume.flush(path_of(log.folder, target, SNAPSHOT))
        yield from log.save_epochs()
        yield log.volume.flush(log.folder)
        yield from log.flusher.sync_paths(target)

    def resume_after(self, prefix: SegmentSummary, batches: int) -> None:
        """Record that ``prefix`` is synced. ``batches`` is the segment's count of batches up to its end."""
        self.synced_prefix, self._synced_cost = prefix, prefix.size + batches * _BATCH_COST

    def closed(self, prefix: SegmentSummary | None) -> None:
        """Record that the whole log is synced. ``prefix`` is the active segment, or None if recovery must read it."""
        self.offset, self.synced_prefix = self._log.segments.active.base_offset, prefix

    def truncate(self) -> bool:
        """Move back to the start of the active segment after its truncation. Return whether the prefix was dropped."""
        segment, prefix = self._log.segments.active, self.synced_prefix
        self.offset = self._target = min(self.offset, segment.base_offset)
        # A truncation after the prefix may still remove the time index entry that a clean shutdown added.
        if prefix is not None and (
            segment.end < prefix.end
            or (segment.base_offset == prefix.base and segment.saved_times < prefix.time_entries)
        ):
            self.synced_prefix = None
            return True
        return False

    def reset(self) -> None:
        """Record that all segments were removed."""
        self.offset = self._target = 0
        self.synced_prefix = None
