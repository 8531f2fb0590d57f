"""The lookup of batches in the files of an open log.

Recent batches are found in memory (``segment``). For older ones, the index gives a starting position, and a
``SegmentScanner`` verifies every batch before it is served. Index entries are only hints: each is compared with the log
before use.
"""

from array import array
from bisect import bisect_left
from collections.abc import Callable, Generator
from logging import getLogger
from typing import Any, Final

from quorate.common.disk import File, ReadDone, Remove
from quorate.errors import StorageError
from quorate.servers.kafka.log.damage import Damage, DamageError
from quorate.servers.kafka.log.file_names import ABORTED, INDEX, TIME_INDEX, path_of
from quorate.servers.kafka.log.files.log_files import LogFiles
from quorate.servers.kafka.log.scanner import CHUNK, SegmentScanner, index_batch
from quorate.servers.kafka.log.segment import INDEX_ENTRY, LogSegment, unpack_index
from quorate.servers.kafka.log.transaction_index import ENTRY_SIZE
from quorate.servers.kafka.log.volume import Result, Step, Steps
from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.protocol.checksum import crc32c

logger = getLogger(__name__)

_EMPTY: Final = array("i")
_LARGE_GAP_BYTES: Final = 1 << 14
"""If the index entries around an offset are more than this many bytes apart, a lookup tries the later entry first."""
_ATTEMPTS: Final = 3
"""The number of index entries that are tried before a search starts at the beginning of the segment."""
_ABORTED_CHUNK: Final = 4096 * ENTRY_SIZE
SCARCE_FILES_MAX: Final = 2
"""The maximum number of slices that one response may hold while file descriptors are running low (``File.scarce``).

The remaining records wait for the next response.
"""


class FileSlice:
    """Complete batches in ``file``: ``length`` bytes from ``position``. ``end`` is the offset after them.

    If ``length`` is 0, the slice is empty, and ``file`` must not be used.
    """

    def __init__(self, file: File, position: int, length: int, end: int = -1) -> None:
        self.end = end
        self.file = file
        self.position = position
        self.length = length

    def __len__(self) -> int:
        return self.length

    def copy(self) -> bytes | None:
        """Return a copy of the batches, or None if that would need disk access. The copy keeps no file open."""
        piece = self.file.peek(self.position, self.length)
        return None if piece is None else bytes(piece)


class _NoFile:
    scarce = False

    def read(self, offset: int, length: int, done: ReadDone) -> None:
        raise AssertionError("an empty slice cannot be read")

    def peek(self, offset: int, length: int) -> None:
        return None


EMPTY_SLICE: Final = FileSlice(_NoFile(), 0, 0)


def retry_until_stable(
    log: LogFiles, attempt: Callable[[], Generator[Step, Any, Result]]
) -> Generator[Step, Any, Result]:
    """Repeat ``attempt`` until no segment was truncated, compacted or deleted while it ran.

    Raises:
        KafkaError: The attempt failed. A DamageError has already been reported to the log.
    """
    while not log.deleted:
        generation = log.segments.generation
        try:
            if log.segments.swapping:
                yield log.volume.submit()  # wait for all submitted operations
                continue
            found = yield from attempt()
        except (StorageError, KafkaError) as error:
            if generation != log.segments.generation:
                continue
            if isinstance(error, DamageError):
                log.report(error.damage)
            if isinstance(error, KafkaError):
                raise
            log.volume.fail(error)
            raise log.volume.failure() from None
        if generation == log.segments.generation:
            return found
    raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)


def find(
    log: LogFiles,
    offset: int,
    max_bytes: int,
    below: int,
    done: Callable[[FileSlice | KafkaError], None],
    at_least_one: bool,
) -> Steps:
    """Do the work of ``PartitionLog.read`` for batches that are not recent."""
    found: FileSlice | KafkaError
    try:
        found = yield from retry_until_stable(log, lambda: read_verified(log, offset, max_bytes, below, at_least_one))
    except KafkaError as error:
        found = error
    done(found)


def read_verified(
    log: LogFiles, offset: int, max_bytes: int, below: int, at_least_one: bool
) -> Generator[Step, Any, FileSlice]:
    """Return verified batches for ``PartitionLog.read``. They end before any damage.

    Raises:
        DamageError: ``offset`` is in a damaged or missing part of the log.
    """
    if offset < log.segments.all[0].base_offset:
        raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE)
    below = min(below, log.flusher.written_offset)
    for number in range(log.segments.index_of(offset), len(log.segments.all)):
        segment = log.segments.all[number]
        if segment.base_offset >= below:
            break
        scan = yield from seek(log, segment, offset, max_bytes)
        if scan.batch is None:
            check_end(log, segment, scan)
            continue  # Kafka's cleaner has left nothing between the offset and the next segment
        position = scan.position
        if scan.batch.size > max_bytes and not at_least_one:
            break
        try:
            yield from scan.advance(below, position + max_bytes)
            stop = scan.position
        except DamageError as error:
            stop = error.damage.position  # the next read starts there, and reports the damage
        if stop <= position:
            break
        return FileSlice((yield log.volume.open(segment.path)), position, stop - position, scan.next_offset)
    return EMPTY_SLICE


def read_stored_batch(log: LogFiles, offset: int) -> Generator[Step, Any, bytes]:
    """Return the batch with this base offset, or no bytes if it was deleted or compacted away. Raises KafkaError."""

    def attempt() -> Generator[Step, Any, bytes]:
        if not log.segments.all[0].base_offset <= offset < log.flusher.written_offset:
            return b""
        segment = log.segments.containing(offset)
        scan = yield from seek(log, segment, offset)
        if scan.batch is None:
            check_end(log, segment, scan)
        if scan.batch is None or scan.batch.base_offset != offset:
            return b""
        data: bytes = yield log.volume.read(segment.path, scan.position, scan.batch.size)
        return data

    return (yield from retry_until_stable(log, attempt))


def scan_of(log: LogFiles, segment: LogSegment) -> SegmentScanner:
    """Return a scanner at the start of a segment that checks batches against the log's epochs and known gaps."""
    scan = SegmentScanner(log.volume, segment, limit=log.next_base_offset(segment))
    scan.epochs, scan.written_from = log.epochs, max(log.evidence.written_from, log.evidence.epochs_from)
    scan.dense_from = max(log.evidence.gaps_end, log.evidence.written_from, log.evidence.cleaned_offset)
    return scan


def check_end(log: LogFiles, segment: LogSegment, scan: SegmentScanner) -> None:
    """Raise DamageError if records are missing after a segment. The scanner must have reached the segment's end."""
    if (
        log.evidence.written_from <= scan.next_offset < scan.limit > log.start_offset
        and segment is not log.segments.active
    ):
        raise DamageError(missing(segment, scan.next_offset, scan.limit))


def missing(segment: LogSegment, offset: int, end: int) -> Damage:
    """Return the damage for offsets that are missing after a segment."""
    return Damage(segment.path, segment.size, offset, end, f"offsets {offset} to {end - 1} are missing")


def seek(log: LogFiles, segment: LogSegment, offset: int, read_bytes: int = 0) -> Generator[Step, Any, SegmentScanner]:
    """Return a scanner at the segment's first batch that reaches ``offset``. Its ``batch`` is None if there is none.

    That batch must already be written. ``read_bytes`` is the number of bytes that the caller will read from there.

    Raises:
        DamageError: The offset is in a damaged part. Damage before it is reported and skipped.
    """
    generation = log.segments.generation
    try:
        offsets, positions = yield from _index(log, segment, offset - segment.base_offset)
    except StorageError:
        offsets = positions = _EMPTY  # if the whole directory has failed, the scan detects that
    scan = scan_of(log, segment)
    scan.chunk = min(scan.chunk + read_bytes, CHUNK)
    at = bisect_left(offsets, offset - segment.base_offset)
    entries = [(positions[each], segment.base_offset + offsets[each]) for each in range(max(at - _ATTEMPTS, 0), at)]
    entries = [entry for entry in entries if entry[1] < offset]  # a damaged index may be out of order
    if at < len(offsets) and positions[at] - (entries[-1][0] if entries else 0) > _LARGE_GAP_BYTES:
        # Try the later index entry first, because a large batch has an entry of its own.
        near = scan_of(log, segment)
        if (yield from near.begin_at(positions[at], segment.base_offset + offsets[at])) and near.next_offset <= offset:
            near.chunk, scan, entries = scan.chunk, near, []
    for position, last_offset in reversed(entries):
        if (yield from scan.begin_at(position, last_offset)):
            break
        if generation == log.segments.generation:
            index_mismatch(log, segment, INDEX, last_offset)
    while True:
        try:
            yield from scan.next()
            yield from scan.advance(offset, scan.end)
        except DamageError as error:
            if error.damage.end > offset or generation != log.segments.generation:
                raise
            log.report(error.damage)
        if scan.batch is not None or scan.position >= scan.end:
            return scan


def _index(log: LogFiles, segment: LogSegment, relative: int) -> Generator[Step, Any, tuple[array[int], array[int]]]:
    """Return the relative offsets and the positions of index entries, including one near ``relative``."""
    volume = log.volume
    while segment.pending_rewrites:
        yield volume.submit()
    if not segment.saved_entries or (segment.index_offsets and segment.index_offsets[0] < relative):
        return segment.index_offsets[:], segment.index_positions[:]
    found = volume.indexes.get(segment)
    if found is not None and (len(found[0]) >= segment.saved_entries or found[0][-1] >= relative):
        volume.indexes.move_to_end(segment)
        return found
    path = path_of(segment.folder, segment.base_offset, INDEX)
    if not volume.disk.exists(path):
        return _EMPTY, _EMPTY  # the write of its first entries is still queued
    content = yield volume.read(path, 0, segment.saved_entries * INDEX_ENTRY.size)
    found = unpack_index(content)
    if found[0] and not segment.pending_rewrites:
        volume.cache_index(segment, *found)
    return found


def index_mismatch(log: LogFiles, segment: LogSegment, suffix: str, offset: int) -> None:
    """Rebuild the segment's offset and time indexes in the background, because an entry disagrees with the log."""
    if not segment.reindexed:
        segment.reindexed = True
        path = path_of(segment.folder, segment.base_offset, suffix)
        logger.warning("%s: the entry for offset %d disagrees with the log; the indexes are rebuilt", path, offset)
        log.tasks.run(_reindex(log, segment))


def _reindex(log: LogFiles, segment: LogSegment) -> Steps:
    volume = log.volume
    yield volume.pause
    if segment is log.segments.active and segment.size and not log.closing:
        log.roll(log.end_offset)
    yield volume.submit()

    def rebuild() -> Generator[Step, Any, LogSegment | None]:
        if segment not in log.segments.all[:-1]:
            return None
        rebuilt = LogSegment(segment.folder, segment.base_offset, segment.index_interval)
        scan = scan_of(log, segment)
        while scan.position < scan.end:
            try:
                yield from scan.next()
            except DamageError:
                continue  # readers and the scrubber report the damage
            if scan.batch is not None:
                index_batch(rebuilt, scan.position, scan.batch)
        return rebuilt

    try:
        rebuilt = yield from retry_until_stable(log, rebuild)
    except KafkaError:
        return
    if rebuilt is None or log.closing:
        return
    stale = [Remove(path_of(segment.folder, segment.base_offset, suffix)) for suffix in (INDEX, TIME_INDEX)]
    operations = rebuilt.finish()
    segment.restore(rebuilt.saved_entries, 0, rebuilt.saved_times, rebuilt.max_time, rebuilt.max_time_offset)
    segment.pending_rewrites += 1
    try:
        yield volume.submit(*stale, *operations)
    finally:  # Reads wait for ``pending_rewrites``, so decrement it even if the log is deleted meanwhile.
        volume.evict_index(segment)
        segment.pending_rewrites -= 1
    log.save_manifest()


def read_aborted(log: LogFiles, segment: LogSegment, take: Callable[[bytes], object]) -> Steps:
    """Call ``take`` with the segment's transaction index, in chunks of whole entries.

    Raises:
        DamageError: The file fails its checksum. The chunks that ``take`` received must not be used.
    """
    volume, path = log.volume, path_of(segment.folder, segment.base_offset, ABORTED)
    size, expected = segment.aborted * ENTRY_SIZE, segment.aborted_crc
    if size and (segment.pending_rewrites or not volume.disk.exists(path) or volume.disk.size(path) < size):
        yield volume.submit()  # the write of the last entries may still be queued
    crc = 0
    for position in range(0, size if volume.disk.exists(path) else 0, _ABORTED_CHUNK):
        content = yield volume.read(path, position, min(_ABORTED_CHUNK, size - position))
        crc = crc32c(content, crc)
        take(content)
    if crc != expected:
        raise DamageError(
            Damage(path, 0, segment.base_offset, log.next_base_offset(segment), "the file fails its checksum")
        )
