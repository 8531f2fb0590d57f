"""Removes the beginning, the end, or all of a running log."""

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
    """``kept`` takes the place of the segment ``number``. ``producers`` is None if the log's own can be cut."""

    number: int
    kept: LogSegment
    producers: ProducerStateManager | None


def truncate(log: LogFiles, offset: int) -> None:
    """Remove the batch that has ``offset``, and all behind it.

    Usually that is among the recent batches, and takes effect at once. Otherwise ``log.truncation`` is set while the
    files are read in steps, and nothing changes until the last of them.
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
    """Set aside the segments from ``log.repair_offset`` on, so that the leader's records can take their place."""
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
    """Read what the log will need when it ends before ``offset``. Raises DamageError."""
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
    """Rename the files of the segment ``number`` and those behind it, and leave empty ones for ``_apply`` to remove."""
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
    """Until the operations are carried out, the files of the last segment still have what was cut."""
    last = log.active_segment
    last.pending_rewrites += 1

    def settled(error: StorageError | None) -> None:
        last.pending_rewrites -= 1
        log.volume.check(error)

    log.volume.disk.submit(operations, settled)


def truncate_fully(log: LogFiles, start: int) -> None:
    """Remove everything; the log goes on at ``start``."""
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
    """Take segments out of the log, and their files away in this order. Who reads such a file may go on for ``file.delete.delay.ms``."""
    operations: list[Operation] = []
    gone: list[str] = []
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
        gone.append(segment.path + ending)
        if segment.base_offset in snapshots:
            snapshots.remove(segment.base_offset)
            operations.append(Remove(path_of(log.folder, segment.base_offset, SNAPSHOT)))
        removed.add(segment)
        log.volume.evict_index(segment)
    if gone:
        log.segments[:] = [segment for segment in log.segments if segment not in removed]
        log.snapshots[:] = sorted(snapshots)
        log.generation += 1
        log.run(_discard_segments(log, gone))
    return operations


def _discard_segments(log: LogFiles, paths: list[str]) -> Steps:
    yield log.volume.sleep(log.settings.file_delete_delay_ms)
    # until the manifest has the new start offset, these files are the evidence that the segments were not lost
    yield log.manifest.saved
    yield from discard_later(log.volume, paths, 0)


def discard_later(volume: Volume, paths: Iterable[str], delay_ms: int) -> Steps:
    yield volume.sleep(delay_ms)
    yield volume.submit()  # so they have got their new names, however short the time was
    for path in paths:
        yield volume.discard(path)
