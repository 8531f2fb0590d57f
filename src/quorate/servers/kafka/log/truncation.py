"""Truncation of an open log, which removes either its last records or all of them."""

from collections.abc import Generator
from functools import partial
from logging import getLogger
from typing import Any, NamedTuple

from quorate.common.disk import Allocate, Operation, Remove, Rename, Truncate
from quorate.errors import StorageError
from quorate.servers.kafka.log.damage import Damage, DamageError, SetAsideSegments
from quorate.servers.kafka.log.file_names import ABORTED, INDEX, TIME_INDEX, path_of
from quorate.servers.kafka.log.files.log_files import LogFiles
from quorate.servers.kafka.log.leader_epoch_cache import LeaderEpochCache
from quorate.servers.kafka.log.producer_state import ProducerStateManager
from quorate.servers.kafka.log.reader import read_aborted, retry_until_stable, seek
from quorate.servers.kafka.log.scanner import copy_aside, reopen, restore_producers
from quorate.servers.kafka.log.segment import INDEX_ENTRY, TIME_ENTRY, LogSegment
from quorate.servers.kafka.log.transaction_index import ENTRY_SIZE, count_before
from quorate.servers.kafka.log.volume import Step, Steps
from quorate.servers.kafka.protocol import KafkaError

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

    That batch is usually recent, and the truncation then takes effect at once. Otherwise the log is ``truncating``
    while a task reads the files, and nothing changes until its last step.
    """
    number = log.segments.index_of(offset)
    segment = log.segments.all[number]
    if offset >= segment.recent_from and segment is log.segments.active:
        position = segment.find(offset)
        end = segment.end_before(position)
        if (not segment.aborted or log.producers.last_marker >= 0) and log.producers.can_truncate(end):
            segment.truncate(position)
            _apply(log, _Plan(number, segment, None), [])
            return
    log.tasks.begin_truncation(_truncate(log, offset, keeps=False))


def repair(log: LogFiles) -> None:
    """Set aside the segments from ``log.repair_offset`` on, so that the leader's records can replace them."""
    if log.health.damage is None:
        log.health.lacks_records = log.lost
        log.repaired()
    else:
        set_aside(log, log.segments.containing(log.repair_offset).base_offset)


def set_aside(log: LogFiles, offset: int, *, tail: bool = False) -> None:
    """Truncate as ``truncate`` does, but keep the removed records in ``*.damaged`` files."""
    log.tasks.begin_truncation(_truncate(log, offset, keeps=True, tail=tail))


def _truncate(log: LogFiles, offset: int, *, keeps: bool, tail: bool = False) -> Steps:
    damage = log.health.damage  # if the known damage changes meanwhile, a repair's ``offset`` is invalid
    yield log.volume.pause
    try:
        plan = yield from retry_until_stable(log, partial(_plan, log, offset, keeps, tail))
    except KafkaError:
        plan = None  # the log has damage before the offset, or its directory has failed
    log.tasks.end_truncation()
    if plan is not None and damage is log.health.damage:
        if keeps and damage is not None:
            log.health.lacks_records = True
        operations = _set_aside(log, plan, tail) if keeps else []
        if plan.kept.size:
            for suffix, size in (
                (INDEX, plan.kept.saved_entries * INDEX_ENTRY.size),
                (TIME_INDEX, plan.kept.saved_times * TIME_ENTRY.size),
                (ABORTED, plan.kept.aborted * ENTRY_SIZE),
            ):
                path = path_of(log.folder, plan.kept.base_offset, suffix)
                operations += (Truncate(path, size),) if size or suffix != ABORTED else (Remove(path),)
        _apply(log, plan, operations)
        if keeps and damage is not None:
            log.repaired()
    log.tasks.on_change()


def _plan(log: LogFiles, offset: int, keeps: bool, tail: bool) -> Generator[Step, Any, _Plan]:
    """Read the state that the log needs after a truncation to ``offset``. Raises DamageError.

    With ``keeps``, if a segment is only partly removed, its removed end is also copied to a ``*.damaged`` file.
    """
    volume, number = log.volume, log.segments.index_of(offset)
    old = log.segments.all[number]
    kept = LogSegment(log.folder, old.base_offset, old.index_interval)
    yield from log.segments.submit_with_snapshots(offset, *(old.finish() if offset > old.base_offset else ()))
    if offset > old.base_offset:
        scan = yield from seek(log, old, offset)
        yield from reopen(volume, kept, scan.position, log.start_offset)
        yield from read_aborted(
            log, old, lambda entries: kept.add_aborted(entries[: count_before(entries, kept.end) * ENTRY_SIZE])
        )
        if keeps and 0 < kept.size < old.size:
            yield from copy_aside(volume, old.path, kept.size, old.size, tail=tail)
    if log.producers.can_truncate(kept.end):
        return _Plan(number, kept, None)
    damages: list[Damage] = []
    producers = yield from restore_producers(
        volume, [*log.segments.all[:number], kept], log.segments.snapshots, kept.end, damages
    )
    for damage in damages:
        if damage.end > log.start_offset:
            raise DamageError(damage)
    return _Plan(number, kept, producers)


def _set_aside(log: LogFiles, plan: _Plan, tail: bool) -> list[Operation]:
    """Rename the files of the segments that are removed entirely. Leave empty files for ``_apply`` to remove."""
    first = plan.number + 1 if plan.kept.size else plan.number
    operations: list[Operation] = []
    kept: list[LogSegment] = []
    for segment in reversed(log.segments.all[first:]):
        if segment.size and log.volume.disk.exists(segment.path):
            renamed = LogSegment(log.folder, segment.base_offset, segment.index_interval)
            renamed.path, renamed.size = log.volume.aside_path(segment.path, tail=tail), segment.size
            kept.insert(0, renamed)
            operations.append(Rename(segment.path, renamed.path))
        operations.append(Allocate(segment.path, 0))
    if log.health.damage is not None:
        compacted = log.settings.compact or log.evidence.cleaned_offset >= 0
        epochs = LeaderEpochCache(log.epochs.entries())
        log.health.add_set_aside(SetAsideSegments(kept, log.end_offset, epochs, compacted))
    logger.warning(
        "%s: offsets from %d on are fetched from the leader again; the old segments are set aside as *.damaged",
        *(log.folder, plan.kept.end),
    )
    return operations


def _apply(log: LogFiles, plan: _Plan, operations: list[Operation]) -> None:
    _submit(log, log.apply_truncation(plan.number, plan.kept, plan.producers, operations))


def _submit(log: LogFiles, operations: list[Operation]) -> None:
    """Submit the operations. Until they complete, the active segment's files still contain the truncated data."""
    last = log.segments.active
    last.pending_rewrites += 1

    def settled(error: StorageError | None) -> None:
        last.pending_rewrites -= 1
        log.volume.check(error)

    log.volume.enqueue(operations, settled)


def truncate_fully(log: LogFiles, start: int) -> None:
    """Remove all records, and continue the log at ``start``."""
    log.tasks.cancel_truncation()
    _submit(log, log.apply_full_truncation(start))
