"""Log compaction, which keeps only the newest record of each key (Kafka's ``Cleaner``).

A pass first reads the *dirty* part of a log, which was written since the last pass, and builds a map from each key to
its newest offset. It then copies all segments up to that point, without the records that ``filter`` drops. It never
touches the active segment or anything past the last stable offset. It runs in short time slices between requests.
"""

from collections.abc import Callable, Generator, Iterator
from functools import partial
from itertools import pairwise
from logging import getLogger
from typing import Any, Final

from quorate.common.time_units import MILLISECOND
from quorate.errors import StorageError
from quorate.servers.kafka.log.cleaner.filter import CleanedTransactionMetadata, RecordFilter
from quorate.servers.kafka.log.cleaner.writer import CleanedSegmentWriter
from quorate.servers.kafka.log.damage import DamageError
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.reader import check_end, read_aborted, scan_of
from quorate.servers.kafka.log.segment import RELATIVE_OFFSET_MAX, LogSegment
from quorate.servers.kafka.log.settings import LogConfig
from quorate.servers.kafka.log.transaction_index import unpack_aborted
from quorate.servers.kafka.log.validation import DECOMPRESSED_MAX
from quorate.servers.kafka.log.volume import Step, Steps
from quorate.servers.kafka.protocol import KafkaError
from quorate.servers.kafka.protocol.batches import BatchHeader, cursor_error, open_cursor, read_batch
from quorate.servers.kafka.protocol.record_loops import SLOT_BYTES, OffsetMap

log = getLogger(__name__)

_TIME_SLICE: Final = 2 * MILLISECOND
"""The time after which the cleaner yields to the event loop."""
_SEED_BYTES: Final = 8


def clean_if_dirty(partition: PartitionLog, now_ms: int) -> Generator[Step, Any, bool]:
    """Compact the log, and return whether that was needed and has completed. A damaged log is skipped."""
    if not dirty_ratio(partition, now_ms):
        return False
    return bool((yield partition.tasks.run_as_step(_clean(partition, *_dirty_range(partition, now_ms), now_ms))))


def dirty_ratio(partition: PartitionLog, now_ms: int) -> float:
    """Return the dirty fraction of the log's cleanable bytes, or 0 if it must not or need not be compacted now."""
    if not partition.settings.compact or len(partition.segments.all) < 2 or partition.moving or partition.deleted:
        return 0
    if partition.uncleanable or partition.damaged or partition.truncating or partition.compacting:
        return 0
    return _cleanable_ratio(partition, *_dirty_range(partition, now_ms), now_ms)


def _dirty_range(partition: PartitionLog, now_ms: int) -> tuple[int, int]:
    return max(partition.evidence.cleaned_offset, partition.start_offset), _cleanable_end(partition, now_ms)


def _inactive_segments(partition: PartitionLog) -> list[tuple[LogSegment, int]]:
    """Return all segments except the active one, each with the base offset of the next."""
    return [(segment, following.base_offset) for segment, following in pairwise(partition.segments.all)]


def _cleanable_end(partition: PartitionLog, now_ms: int) -> int:
    """Return the offset at which the cleanable segments end."""
    lag = partition.settings.min_compaction_lag_ms
    limit = min(partition.last_stable_offset, partition.written_offset)
    end = partition.segments.all[0].base_offset
    for segment, following in _inactive_segments(partition):
        if following > limit or (lag and partition.largest_time(segment) > now_ms - lag):
            break
        end = following
    return end


def _cleanable_ratio(partition: PartitionLog, dirty: int, end: int, now_ms: int) -> float:
    """Return the dirty fraction of the bytes before ``end``, or 0 if the log does not need cleaning yet."""
    settings = partition.settings
    clean_bytes = dirty_bytes = 0
    overdue = False
    for segment, following in _inactive_segments(partition):
        if following <= dirty:
            clean_bytes += segment.size
        elif following <= end:
            dirty_bytes += segment.size
            # The time is unknown (-1) for most segments from before a restart. They count as overdue, which is safe.
            overdue = overdue or segment.first_time < now_ms - settings.max_compaction_lag_ms
    if not dirty_bytes:
        return 0
    ratio = dirty_bytes / (clean_bytes + dirty_bytes)
    return ratio if overdue or ratio > settings.min_cleanable_dirty_ratio else 0


class _TimeSlice:
    """A timer that makes the cleaner yield to the event loop after each time slice."""

    def __init__(self, partition: PartitionLog) -> None:
        self._partition = partition
        self._started_at = partition.volume.env.now()

    def is_over(self) -> bool:
        return self._partition.volume.env.now() - self._started_at > _TIME_SLICE

    def pause(self) -> Steps:
        yield self._partition.volume.pause
        self._started_at = self._partition.volume.env.now()


def _clean(partition: PartitionLog, dirty: int, end: int, now_ms: int) -> Generator[Step, Any, bool]:
    """Run one pass, and return whether it completed. It fails if the log is truncated meanwhile, or is unreadable."""
    partition.begin_compaction()
    cleaning = _CleaningPass(partition)
    try:
        yield partial(partition.recovery_point.wait_flushed, end)
        yield from cleaning.run(dirty, end, now_ms)
    except _InterruptedError:
        return False
    except (StorageError, KafkaError) as error:
        if cleaning.generation != partition.segments.generation:
            return False  # the files that were being read no longer exist
        if isinstance(error, StorageError):
            raise
        if isinstance(error, DamageError):
            partition.report(error.damage)
        else:
            # Exclude the log from compaction. Otherwise it would remain the dirtiest, and no other log would be
            # compacted.
            partition.uncleanable = True
            log.error("%s is not compacted until the next start: %s", partition.folder, error)
        return False
    finally:
        partition.end_compaction()
    return True


class _InterruptedError(Exception):
    """The log was truncated or closed during a pass, or its settings changed."""


class _MapFullError(Exception):
    """The offset map has no room for the batch at ``offset``. The rest of the dirty part waits for the next pass."""

    def __init__(self, offset: int) -> None:
        self.offset = offset


def _rules(settings: LogConfig) -> tuple[bool, int, int]:
    """Return the settings that decide which records a pass removes."""
    return settings.compact, settings.min_compaction_lag_ms, settings.delete_retention_ms


class _CleaningPass:
    """One pass of the cleaner.

    ``generation`` equals the log's ``LogSegments.generation`` as long as only this pass has changed the segments.
    """

    def __init__(self, partition: PartitionLog) -> None:
        self._partition = partition
        self._time_slice = _TimeSlice(partition)
        self._rules = _rules(partition.settings)
        self.generation = partition.segments.generation

    def _check(self) -> None:
        partition = self._partition
        if (
            self.generation != partition.segments.generation
            or partition.closing
            or self._rules != _rules(partition.settings)
        ):
            raise _InterruptedError

    def run(self, dirty: int, end: int, now_ms: int) -> Steps:
        partition = self._partition
        self._check()
        transactions, dirty_transactions = CleanedTransactionMetadata(), CleanedTransactionMetadata()
        first_dirty = partition.segments.containing(dirty).base_offset

        def take(entries: bytes) -> None:
            transactions.add(unpack_aborted(entries))
            dirty_transactions.add(unpack_aborted(entries, first_dirty))

        for segment in [segment for segment in partition.segments.all if segment.aborted]:
            yield from read_aborted(partition, segment, take)
        self._check()
        keys, end = yield from self._build_offset_map(dirty, end, dirty_transactions)
        starts = {start for _, start in partition.epochs.entries()}
        # Compute new delete horizons from this host's time or the cluster's time, whichever is later. The cluster's
        # time alone is not enough, because it may be unknown, or one node may hold it back.
        retention_ms = partition.settings.delete_retention_ms + max(partition.volume.env.wall_ms() - now_ms, 0)
        record_filter = RecordFilter(keys, end, transactions, partition.producers.states, now_ms, retention_ms, starts)
        before = partition.segments.size
        for group in _group_segments(partition, end):
            copy = CleanedSegmentWriter(partition, group[0])
            try:
                yield from self._copy(group, record_filter, copy)
            except _InterruptedError, StorageError, KafkaError:
                yield from copy.discard()
                raise
            self.generation = yield from copy.replace(group)
            partition.save_manifest()
        # Sync before this part is marked clean: a tombstone may be removed only once the records that it deletes are
        # durably gone.
        yield partition.volume.flush(partition.folder)
        self._check()
        partition.evidence.end_rewrite(end)
        partition.save_manifest()
        log.info(
            "%s: compacted up to offset %d, from %d to %d bytes",
            partition.folder,
            end,
            before,
            partition.segments.size,
        )

    def _copy(self, group: list[LogSegment], record_filter: RecordFilter, copy: CleanedSegmentWriter) -> Steps:
        partition = self._partition
        self._check()
        record_filter.segment_end = partition.next_base_offset(group[-1])
        for segment in group:
            yield from self._for_each_batch(segment, partial(_copy_batch, record_filter, copy), copy)
        yield from copy.finish(record_filter.aborted)
        record_filter.aborted = []
        self._check()

    def _build_offset_map(
        self, dirty: int, end: int, transactions: CleanedTransactionMetadata
    ) -> Generator[Step, Any, tuple[OffsetMap, int]]:
        """Build the offset map of the dirty segments before ``end``, or of as many batches as fit into it.

        Return the map, and the offset at which the mapped batches end.
        """
        partition = self._partition
        segments = [segment for segment, following in _inactive_segments(partition) if dirty < following <= end]
        max_keys = end - partition.segments.containing(dirty).base_offset
        buffer, load_factor = partition.volume.schedule.dedupe_buffer, partition.volume.schedule.dedupe_load_factor
        seed = int.from_bytes(partition.volume.env.secret(_SEED_BYTES))

        def offset_map(capacity: int) -> OffsetMap:
            """Return a map that fits into the buffer if possible. It gets spare slots, which make it faster."""
            return OffsetMap(capacity, min(2 * capacity, buffer // SLOT_BYTES), dirty, seed)

        keys = offset_map(min(max_keys, int(buffer // SLOT_BYTES * load_factor)))
        while keys.allocate():
            if self._time_slice.is_over():
                yield from self._time_slice.pause()

        def add(data: bytes, at: int, batch: BatchHeader) -> Iterator[None]:
            nonlocal keys
            if batch.control:
                transactions.end(data, at, batch)
            elif not transactions.is_aborted(batch) and batch.last_offset >= dirty:
                records = open_cursor(data, at, batch, DECOMPRESSED_MAX)
                if keys.size + batch.count > keys.capacity:
                    if keys.size:
                        raise _MapFullError(batch.base_offset)
                    keys = offset_map(batch.count)  # Enlarge the map for this batch, so that the pass makes progress.
                    while keys.allocate():
                        yield
                while keys.add(records, batch.base_offset):
                    yield

        try:
            for segment in segments:
                yield from self._for_each_batch(segment, add)
        except _MapFullError as full:
            return keys, full.offset
        return keys, end

    def _for_each_batch(
        self,
        segment: LogSegment,
        visit: Callable[[bytes, int, BatchHeader], Iterator[None]],
        copy: CleanedSegmentWriter | None = None,
    ) -> Steps:
        """Run the steps of ``visit`` for each verified batch, with a buffer and the batch's position in it.

        The batches that ``visit`` adds to ``copy`` are written during the scan.
        """
        partition, time_slice = self._partition, self._time_slice
        scan = scan_of(partition, segment)
        yield from scan.next_from(partition.start_offset)
        while (batch := scan.batch) is not None:
            data, starts = scan.data, [scan.at]
            if scan.at + batch.size <= len(data):
                starts += scan.skip_similar()
            else:
                data, starts = (yield partition.volume.read(scan.path, scan.position, batch.size)), [0]
            for at in starts:
                batch = read_batch(data, at)
                try:
                    for _ in visit(data, at, batch):
                        if time_slice.is_over():
                            yield from time_slice.pause()
                except (ValueError, OverflowError) as error:
                    raise cursor_error(batch, error) from None
                if time_slice.is_over():
                    yield from time_slice.pause()
            if copy is not None:
                yield from copy.write_if_full()
            yield from scan.next_from(partition.start_offset)
        check_end(partition, segment, scan)


def _copy_batch(
    record_filter: RecordFilter, copy: CleanedSegmentWriter, data: bytes, at: int, batch: BatchHeader
) -> Iterator[None]:
    copy.add((yield from record_filter.filter_batch(data, at, batch)))


def _group_segments(partition: PartitionLog, end: int) -> list[list[LogSegment]]:
    """Split the segments before ``end`` into groups that each become one cleaned segment."""
    groups: list[list[LogSegment]] = []
    size = 0
    for segment, following in _inactive_segments(partition):
        if segment.base_offset >= end:
            break
        size += segment.size
        if groups and size <= partition.segment_bytes and following - groups[-1][0].base_offset <= RELATIVE_OFFSET_MAX:
            groups[-1].append(segment)
        else:
            groups.append([segment])
            size = segment.size
    return groups
