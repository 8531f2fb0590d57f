"""The removal of the start, the end, or all of an open log."""

from collections.abc import Generator, Iterable
from functools import partial
from logging import getLogger
from typing import Any, NamedTuple

from quorate.common.disk import Allocate, Operation, Remove, Rename, Truncate
from quorate.errors import StorageError
from quorate.kafka.log.damage import Damage, DamageError, SetAsideSegments
from quorate.kafka.log.file_names import ABORTED, INDEX, REPLACED, SNAPSHOT, TIME_INDEX, damaged_path, path_of
from quorate.kafka.log.files import LogFiles
from quorate.kafka.log.leader_epoch_cache import LeaderEpochCache
from quorate.kafka.log.producer_state import ProducerStateManager
from quorate.kafka.log.reader import read_aborted, retry_until_stable, seek
from quorate.kafka.log.scanner import reopen, restore_producers
from quorate.kafka.log.segment import INDEX_ENTRY, TIME_ENTRY, LogSegment
from quorate.kafka.log.transaction_index import ENTRY_SIZE, count_before
from quorate.kafka.log.volume import Step, Steps, Volume
from quorate.kafka.protocol import KafkaError

logger = getLogger(__name__)


class _Plan(NamedTuple):
    """A prepared truncation. ``kept`` replaces the segment with index ``number``.

    ``producers`` is None if the log's producer state can be truncated in memory.
    """

    number: int
    kept: LogSegment
    producers: ProducerStateManager | None


def truncate(log: LogFiles, offset: int) -> None:
    """Remove the batch that contains ``offset``, and all later ones.

    That batch is usually recent, and the truncation then takes effect at once. Otherwise ``log.truncation`` is set
    while a task reads the files, and nothing changes until its last step.
    """
    number = log.segment_of(offset)
    segment = log.segments[number]
    if offset >= segment.recent_from and segment is log.active_segment:
        position = segment.find(offset)
        end = segment.end_before(position)
        if (not segment.aborted or log.producers.last_marker >= 0) and log.producers.can_truncate(end):
            segment.truncate(position)
            _apply(log, _Plan(number, segment, None), [])
            return
    _begin(log, offset, repair=False)


def repair(log: LogFiles) -> None:
    """Set aside the segments from ``log.repair_offset`` on, so that the leader's records can replace them."""
    if log.damage is None:
        log.repaired()
    else:
        _begin(log, log.segments[log.segment_of(log.repair_offset)].base_offset, repair=True)


def _begin(log: LogFiles, offset: int, *, repair: bool) -> None:
    log.truncation = log.run(_truncate(log, offset, repair))


def _truncate(log: LogFiles, offset: int, repair: bool) -> Steps:
    yield log.volume.pause
    damage = log.damage
    try:
        plan = yield from retry_until_stable(log, partial(_plan, log, offset))
    except KafkaError:
        plan = None  # the log has damage before the offset, or its directory has failed
    log.truncation = None
    if plan is not None and damage is log.damage:
        operations = _set_aside(log, plan.number) if repair else []
        if plan.kept.size:
            for suffix, size in (
                (INDEX, plan.kept.saved_entries * INDEX_ENTRY.size),
                (TIME_INDEX, plan.kept.saved_times * TIME_ENTRY.size),
                (ABORTED, plan.kept.aborted * ENTRY_SIZE),
            ):
                path = path_of(log.folder, plan.kept.base_offset, suffix)
                operations += (Truncate(path, size),) if size or suffix != ABORTED else (Remove(path),)
        _apply(log, plan, operations)
        if repair:
            log.repaired()
    log.on_change()


def _plan(log: LogFiles, offset: int) -> Generator[Step, Any, _Plan]:
    """Read the state that the log needs after a truncation to ``offset``. Raises DamageError."""
    volume, number = log.volume, log.segment_of(offset)
    old = log.segments[number]
    kept = LogSegment(log.folder, old.base_offset, old.index_interval)
    yield volume.submit(*(old.finish() if offset > old.base_offset else ()))
    if offset > old.base_offset:
        scan = yield from seek(log, old, offset)
        yield from reopen(volume, kept, scan.position, log.start_offset)
        yield from read_aborted(
            log, old, lambda entries: kept.add_aborted(entries[: count_before(entries, kept.end) * ENTRY_SIZE])
        )
    if log.producers.can_truncate(kept.end):
        return _Plan(number, kept, None)
    damages: list[Damage] = []
    producers = yield from restore_producers(volume, [*log.segments[:number], kept], log.snapshots, kept.end, damages)
    for damage in damages:
        if damage.end > log.start_offset:
            raise DamageError(damage)
    return _Plan(number, kept, producers)


def _set_aside(log: LogFiles, number: int) -> list[Operation]:
    """Rename the files of the segments from the index ``number`` on, and leave empty ones for ``_apply`` to remove."""
    operations: list[Operation] = []
    now = log.volume.env.wall_ms()
    kept: list[LogSegment] = []
    for segment in reversed(log.segments[number:]):
        if segment.size and log.volume.disk.exists(segment.path):
            renamed = LogSegment(log.folder, segment.base_offset, segment.index_interval)
            renamed.path, renamed.size = damaged_path(segment.path, now), segment.size
            kept.insert(0, renamed)
            operations.append(Rename(segment.path, renamed.path))
        operations.append(Allocate(segment.path, 0))
    compacted = log.settings.compact or log.cleaned_offset >= 0
    log.set_aside.append(SetAsideSegments(kept, log.end_offset, LeaderEpochCache(log.epochs.entries()), compacted))
    logger.warning(
        "%s: offsets from %d on are fetched from the leader again; the old segments are set aside as *%s",
        *(log.folder, log.segments[number].base_offset, damaged_path("", now)),
    )
    return operations


def _apply(log: LogFiles, plan: _Plan, operations: list[Operation]) -> None:
    """Make ``plan.kept`` the last segment."""
    kept, end = plan.kept, plan.kept.end
    operations += remove(log, log.segments[: plan.number : -1])
    log.volume.evict_index(log.segments[plan.number])
    log.segments[plan.number] = kept
    operations.append(Truncate(kept.path, kept.size))
    if not kept.size:
        operations += [Remove(path_of(log.folder, kept.base_offset, suffix)) for suffix in (INDEX, TIME_INDEX, ABORTED)]
    log.epochs.truncate_from_end(end)
    before = log.end_truncated(end)
    for snapshot in [snapshot for snapshot in log.snapshots if snapshot > end]:
        log.snapshots.remove(snapshot)
        operations.append(Remove(path_of(log.folder, snapshot, SNAPSHOT)))
    if plan.producers is None:
        log.producers.truncate_from_end(end)
    else:
        log.producers = plan.producers
    _submit(log, before + operations)


def _submit(log: LogFiles, operations: list[Operation]) -> None:
    """Submit the operations. Until they complete, the active segment's files still contain the truncated data."""
    last = log.active_segment
    last.pending_rewrites += 1

    def settled(error: StorageError | None) -> None:
        last.pending_rewrites -= 1
        log.volume.check(error)

    log.volume.enqueue(operations, settled)


def truncate_fully(log: LogFiles, start: int) -> None:
    """Remove all records, and continue the log at ``start``."""
    log.cancel_truncation()
    operations = remove(log, log.segments[::-1])
    operations += [Remove(path_of(log.folder, snapshot, SNAPSHOT)) for snapshot in log.snapshots]
    log.snapshots.clear()
    log.segments.append(LogSegment(log.folder, start, log.settings.index_interval_bytes))
    log.epochs.truncate_from_end(0)
    before = log.fully_truncated(start)
    operations.append(Allocate(log.active_segment.path, 0))
    log.producers = ProducerStateManager()
    _submit(log, before + operations)


def remove(log: LogFiles, segments: Iterable[LogSegment], ending: str = REPLACED) -> list[Operation]:
    """Remove segments from the log, and return the operations that remove their files in the given order.

    Reads in progress may continue for ``file.delete.delay.ms``.
    """
    operations: list[Operation] = []
    renamed_paths: list[str] = []
    removed: set[LogSegment] = set()
    snapshots = set(log.snapshots)
    for segment in segments:
        if log.volume.disk.exists(segment.path):
            operations.append(Rename(segment.path, segment.path + ending))
        else:
            operations.append(Remove(segment.path))  # it is lost, or its creation is still queued
        operations += [
            Remove(path_of(log.folder, segment.base_offset, suffix)) for suffix in (INDEX, TIME_INDEX, ABORTED)
        ]
        renamed_paths.append(segment.path + ending)
        if segment.base_offset in snapshots:
            snapshots.remove(segment.base_offset)
            operations.append(Remove(path_of(log.folder, segment.base_offset, SNAPSHOT)))
        removed.add(segment)
        log.volume.evict_index(segment)
    if renamed_paths:
        log.segments[:] = [segment for segment in log.segments if segment not in removed]
        log.snapshots[:] = sorted(snapshots)
        log.generation += 1
        log.run(_discard_segments(log, renamed_paths))
    return operations


def _discard_segments(log: LogFiles, paths: list[str]) -> Steps:
    yield log.volume.sleep(log.settings.file_delete_delay_ms)
    # Until the manifest has the new start offset, these files are the evidence that the segments were not lost.
    yield log.manifest.saved
    yield from discard_later(log.volume, paths, 0)


def discard_later(volume: Volume, paths: Iterable[str], delay_ms: int) -> Steps:
    """Delete files or directories after a delay."""
    yield volume.sleep(delay_ms)
    yield volume.submit()  # wait for their renames, however short the delay was
    for path in paths:
        yield volume.discard(path)
