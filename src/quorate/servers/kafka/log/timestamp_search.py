"""The lookup of records by timestamp. Only batches that should contain the record are decompressed and parsed."""

from bisect import bisect_left
from collections.abc import Callable, Generator
from typing import Any

from quorate.servers.kafka.log.damage import DamageError
from quorate.servers.kafka.log.file_names import TIME_INDEX, path_of
from quorate.servers.kafka.log.files.log_files import LogFiles
from quorate.servers.kafka.log.reader import index_mismatch, retry_until_stable, seek
from quorate.servers.kafka.log.segment import TIME_ENTRY, LogSegment
from quorate.servers.kafka.log.validation import DECOMPRESSED_MAX
from quorate.servers.kafka.log.volume import Step, Steps
from quorate.servers.kafka.protocol import KafkaError
from quorate.servers.kafka.protocol.batches import BatchHeader, cursor_error, open_cursor


class TimestampAndOffset:
    """The result of a timestamp search. The timestamp is in ms. All fields are -1 if no record was found."""

    def __init__(self, offset: int, timestamp: int, leader_epoch: int) -> None:
        self.offset = offset
        self.timestamp = timestamp
        self.leader_epoch = leader_epoch


TimestampSearch = Generator[Step, Any, TimestampAndOffset | None]


def search(
    log: LogFiles, attempt: Callable[[], TimestampSearch], done: Callable[[TimestampAndOffset | KafkaError], None]
) -> Steps:
    """Run ``attempt`` with ``retry_until_stable``, and pass its result or error to ``done``."""
    result: TimestampAndOffset | KafkaError
    try:
        result = (yield from retry_until_stable(log, attempt)) or TimestampAndOffset(-1, -1, -1)
    except KafkaError as error:
        result = error
    done(result)


def first_since(log: LogFiles, timestamp: int, start: int) -> TimestampSearch:
    """Find the first record from the offset ``start`` on whose timestamp is at least ``timestamp``."""
    found = None
    for segment in log.segments.starting_with(start):
        if segment.highest_time()[0] >= timestamp:
            offset = yield from _search_start(log, segment, timestamp)
            found = yield from _find_record(log, segment, offset, timestamp, start)
            if found is not None:
                break
    # The timestamps of lost records are unknown, so the requested record may be among them.
    damage = log.health.damage
    if damage is not None and damage.end > start and found is not None and found.offset == damage.end:
        raise DamageError(damage)
    return found


def highest(log: LogFiles) -> TimestampSearch:
    """Find the first record with the log's maximum timestamp."""
    segment = max(log.segments.all, key=lambda segment: segment.highest_time()[0])
    timestamp, offset = segment.highest_time()
    return None if timestamp < 0 else (yield from _find_record(log, segment, offset, timestamp, 0))


def _search_start(log: LogFiles, segment: LogSegment, timestamp: int) -> Generator[Step, Any, int]:
    """Return an offset in the segment before which all records are older than ``timestamp``."""
    while segment.pending_rewrites:
        yield log.volume.submit()
    generation, entries = log.segments.generation, b"".join(segment.unsaved_times)
    path = path_of(segment.folder, segment.base_offset, TIME_INDEX)
    if segment.saved_times and log.volume.disk.exists(path):
        saved = yield log.volume.read(path, 0, segment.saved_times * TIME_ENTRY.size)
        entries = saved[: len(saved) // TIME_ENTRY.size * TIME_ENTRY.size] + entries
    size = TIME_ENTRY.size
    count = bisect_left(
        range(len(entries) // size), timestamp, key=lambda n: TIME_ENTRY.unpack_from(entries, n * size)[0]
    )
    if not count:
        return segment.base_offset
    time, relative = TIME_ENTRY.unpack_from(entries, (count - 1) * size)
    offset: int = segment.base_offset + relative
    if segment.base_offset <= offset < min(segment.end, log.flusher.written_offset):
        batch = (yield from seek(log, segment, offset)).batch
        if batch is not None and batch.max_timestamp == time:
            return offset
    if generation == log.segments.generation and not log.flusher.written_offset <= offset < segment.end:
        index_mismatch(log, segment, TIME_INDEX, offset)
    return segment.base_offset


def _find_record(log: LogFiles, segment: LogSegment, offset: int, timestamp: int, start: int) -> TimestampSearch:
    """Find the first record from ``start`` on with at least this timestamp, skipping batches before ``offset``."""
    written = log.flusher.written_offset
    if max(offset, start) >= written:
        return None
    scan = yield from seek(log, segment, max(offset, start))
    while (batch := scan.batch) is not None:
        if batch.max_timestamp >= timestamp:
            data = yield log.volume.read(segment.path, scan.position, batch.size)
            if len(data) < batch.size:
                return None  # the segment was truncated meanwhile
            found = yield from _find_in_batch(log, data, batch, timestamp, start)
            if found is not None:
                return found
        if batch.next_offset >= written:
            break
        yield from scan.next()
    return None


def _find_in_batch(log: LogFiles, data: bytes, batch: BatchHeader, timestamp: int, start: int) -> TimestampSearch:
    min_delta = None if batch.log_append_time else timestamp - batch.base_timestamp
    try:
        records = open_cursor(data, 0, batch, DECOMPRESSED_MAX)
        while not records.find(min_delta, start - batch.base_offset):
            if not records.end_step():
                return None
            yield log.volume.pause
    except (ValueError, OverflowError) as error:
        raise cursor_error(batch, error) from None
    time = batch.max_timestamp if min_delta is None else batch.base_timestamp + records.timestamp_delta
    return TimestampAndOffset(batch.base_offset + records.offset_delta, time, batch.leader_epoch)
