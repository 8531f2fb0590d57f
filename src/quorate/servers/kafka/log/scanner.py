"""Reading and verifying a segment file batch by batch. All code that reads old batches uses ``SegmentScanner``."""

import re
from bisect import bisect_left
from collections.abc import Generator, Iterable
from contextlib import suppress
from logging import getLogger
from typing import Any, Final

from quorate.common.disk import Write
from quorate.errors import StorageError, TooManyOpenFilesError
from quorate.servers.kafka.log.damage import Damage, DamageError, SetAsideSegments
from quorate.servers.kafka.log.file_names import INDEX, SNAPSHOT, TIME_INDEX, path_of
from quorate.servers.kafka.log.leader_epoch_cache import LeaderEpochCache
from quorate.servers.kafka.log.producer_state import ProducerStateManager, unpack_producers
from quorate.servers.kafka.log.segment import RECENT, RELATIVE_OFFSET_MAX, TIME_ENTRY, LogSegment, unpack_index
from quorate.servers.kafka.log.volume import Step, Steps, Volume
from quorate.servers.kafka.protocol.batches import (
    CRC_FROM,
    HEADER,
    HEADER_SIZE,
    LENGTH_END,
    MAGIC_AT,
    PREFIX,
    BatchHeader,
)
from quorate.servers.kafka.protocol.checksum import crc32c
from quorate.servers.kafka.protocol.record_loops import verify_batches

log = getLogger(__name__)

CHUNK: Final = 1 << 20
"""The maximum number of bytes that one step reads and verifies."""
_FIRST_CHUNK: Final = 8192
_SEARCH_CHUNK: Final = 1 << 16
_CANDIDATE: Final = re.compile(rb"\x02(?<=\x00.{16})", re.DOTALL)
"""The magic byte of a possible batch, 16 bytes after the first byte of its offset."""


class SegmentScanner:
    """A cursor over the batches of a segment, from the byte ``position`` to the byte ``end``.

    After each ``yield from next()``, ``batch`` is the header of the current batch. ``at`` is its position in the buffer
    ``data``, and ``position`` is its position in the file. ``batch`` is None at the end. For a large batch, ``data``
    may hold only the beginning.

    A batch's CRC does not cover its offset, length and leader epoch. The scanner therefore also requires offsets to
    increase from ``next_offset`` and to stay below ``limit``. If ``epochs`` is set, each batch from the offset
    ``written_from`` on must have the leader epoch recorded there. From the offset ``dense_from`` on, a gap before a
    batch is damage.
    """

    def __init__(self, volume: Volume, segment: LogSegment, end: int | None = None, limit: int | None = None) -> None:
        self._volume = volume
        self.path = segment.path
        self.position = 0
        self.end = segment.size if end is None else end
        self.next_offset = segment.base_offset
        """The offset after the batches before ``position``."""
        self.limit = segment.base_offset + RELATIVE_OFFSET_MAX + 1 if limit is None else limit
        self.epochs: LeaderEpochCache | None = None
        self.written_from = 0
        self.dense_from = self.limit
        self.chunk = _FIRST_CHUNK
        """The size of the next read in bytes."""
        self.data = b""
        self.at = 0
        self.batch: BatchHeader | None = None

    def next(self, stop: int | None = None) -> Steps:
        """Move to the next batch. A batch that ends after the byte ``stop`` is not read, and ``batch`` is None.

        Raises:
            DamageError: No valid batch starts here. The next call continues after the damage.
        """
        self._skip_batch()
        if self.position >= self.end:
            return
        if stop is not None:
            self.chunk = min(self.chunk, stop - self.position)
        if len(self.data) - self.at < HEADER_SIZE:
            yield from self._fill(HEADER_SIZE)
        if len(self.data) - self.at < HEADER_SIZE:
            yield from self._fail("the file ends inside a batch header", 0)
        batch = _header(self.data, self.at)
        problem = self._header_problem(self.data, self.at, self.position)
        if not problem and stop is not None and self.position + batch.size > stop:
            return
        if not problem and not (yield from self._crc_matches(batch)):
            problem = "the batch fails its checksum"
        if not problem and batch.base_offset > self.next_offset and (yield from self._overlaps_next(batch)):
            problem = f"the batch has base offset {batch.base_offset}, which overlaps the next batch"
        if not problem and self.epochs is not None and batch.base_offset >= self.written_from:
            expected = self.epochs.epoch_of(batch.base_offset)
            if expected >= 0 and batch.leader_epoch not in (expected, -1):
                problem = f"the batch has leader epoch {batch.leader_epoch}, expected {expected}"
        if problem:
            yield from self._fail(problem, batch.size)
        if self.dense_from <= self.next_offset < batch.base_offset:
            first, self.next_offset = self.next_offset, batch.base_offset
            reason = f"offsets {first} to {batch.base_offset - 1} are missing"
            raise DamageError(Damage(self.path, self.position, first, batch.base_offset, reason))
        self.batch = batch

    def next_from(self, start: int) -> Steps:
        """Move on as ``next`` does, but skip damage before the offset ``start``, whose records are deleted."""
        while True:
            try:
                return (yield from self.next())
            except DamageError as error:
                if error.damage.end > start:
                    raise

    def advance(self, below: int, stop: int) -> Steps:
        """Verify the batches that are before the offset ``below`` and end at or before the byte ``stop``.

        Afterwards ``position`` is where the last of them ends. Raises DamageError.
        """
        while self.batch is not None and self.batch.last_offset < below:
            epoch = self.batch.leader_epoch
            self._skip_batch()
            self._skip_contiguous(epoch, below, stop)
            if self.next_offset >= below or self.position >= stop:
                return
            yield from self.next(stop)

    def skip_similar(self) -> list[int]:
        """Move past ``batch`` and the valid, buffered batches that continue its offsets in the same leader epoch.

        Return the positions of those following batches in ``data``. ``batch`` is None afterwards.
        """
        assert self.batch is not None
        epoch = self.batch.leader_epoch
        self._skip_batch()
        return self._skip_contiguous(epoch, self.limit, self.end)

    def _skip_batch(self) -> None:
        batch = self.batch
        if batch is not None:
            self.position += batch.size
            self.at += batch.size
            self.next_offset = batch.next_offset
            self.batch = None

    def _skip_contiguous(self, epoch: int, below: int, stop: int) -> list[int]:
        """Verify the buffered batches that continue the offsets and the epoch, and return their places in ``data``."""
        if self.epochs is not None:
            below = min(below, self.epochs.next_start(self.next_offset - 1, below))
        below = min(below, self.limit)
        end = min(len(self.data), self.at + stop - self.position)
        starts, at, following = verify_batches(self.data, self.at, end, self.next_offset, below, epoch)
        self.position += at - self.at
        self.at, self.next_offset = at, following
        return starts

    def _read(self, position: int, length: int) -> Generator[Step, Any, bytes]:
        """Read from the file. In an open log, a read error counts as damage if the log's directory still exists."""
        try:
            data: bytes = yield self._volume.read(self.path, position, length)
        except TooManyOpenFilesError:
            raise
        except StorageError as error:
            if self.epochs is None or not self._volume.disk.exists(self.path.rpartition("/")[0]):
                raise
            damage = Damage(self.path, self.position, self.next_offset, self.limit, f"it cannot be read: {error}")
            self.position, self.data, self.at = self.end, b"", 0
            raise DamageError(damage) from None
        return data

    def _fill(self, min_bytes: int) -> Steps:
        length = min(max(self.chunk, min_bytes), CHUNK, self.end - self.position)
        self.chunk = min(4 * self.chunk, CHUNK)
        self.data = yield from self._read(self.position, length)
        self.at = 0

    def _header_problem(self, data: bytes, at: int, position: int) -> str | None:
        offset, length, _, magic, _, _, delta = PREFIX.unpack_from(data, at)
        size, left = length + LENGTH_END, self.end - position
        if magic != 2:
            return f"the batch has magic {magic}, expected 2"
        if not HEADER_SIZE <= size <= left:
            return f"the batch length is {size} bytes, expected {HEADER_SIZE} to {left}"
        if not self.next_offset <= offset <= offset + delta < self.limit:
            expected = f"{self.next_offset} to {self.limit - 1}"
            return f"the batch has offsets {offset} to {offset + delta}, expected {expected}"
        return None

    def _crc_matches(self, batch: BatchHeader) -> Generator[Step, Any, bool]:
        """Return whether the batch's CRC is correct.

        It is read in chunks, so a corrupt length cannot exhaust memory.
        """
        if self.at + batch.size > len(self.data) and (self.at or len(self.data) < CHUNK):
            yield from self._fill(batch.size)
        buffered = memoryview(self.data)[self.at + CRC_FROM : self.at + batch.size]
        start = self.position + CRC_FROM + len(buffered)
        return (yield from self._crc(start, self.position + batch.size, crc32c(buffered))) == batch.crc

    def _crc(self, position: int, stop: int, crc: int) -> Generator[Step, Any, int]:
        """Continue ``crc`` over a range of the file. Return -1 if the file ends before ``stop``."""
        while position < stop:
            data = yield from self._read(position, min(CHUNK, stop - position))
            if not data:
                return -1
            crc = crc32c(data, crc)
            position += len(data)
        return crc

    def _overlaps_next(self, batch: BatchHeader) -> Generator[Step, Any, bool]:
        """Return whether the next batch's base offset lies within this batch, or in the offset gap before it.

        That shows that this batch's offset is corrupt, and that the gap was not left by compaction.
        """
        after = self.at + batch.size
        header = self.data[after : after + HEADER_SIZE]
        if len(header) < HEADER_SIZE <= self.end - self.position - batch.size:
            header = yield from self._read(self.position + batch.size, HEADER_SIZE)
        if len(header) < HEADER_SIZE or header[MAGIC_AT] != 2:
            return False
        return self.next_offset < _header(header, 0).base_offset < batch.next_offset

    def _fail(self, reason: str, size: int) -> Steps:
        """Move to the next valid batch, or to the end, and raise DamageError. ``size`` is what the header claims."""
        position = self.position
        found = None
        if size >= HEADER_SIZE and (yield from self._batch_at(position + size)) == self.next_offset + self._count():
            found = position + size  # only the content is damaged, so do not search for batches inside it
        start = position + 1
        while found is None and start + HEADER_SIZE <= self.end:
            data = yield from self._read(start, min(_SEARCH_CHUNK, self.end - start))
            if len(data) < HEADER_SIZE:
                break
            for match in _CANDIDATE.finditer(data, 0, len(data) - HEADER_SIZE + MAGIC_AT + 1):
                at = match.start() - MAGIC_AT
                if not self._header_problem(data, at, start + at) and (yield from self._batch_at(start + at)) >= 0:
                    found = start + at
                    break
            start += len(data) - HEADER_SIZE + 1
        end = self.limit if found is None else (yield from self._batch_at(found))
        self.position, self.data, self.at = self.end if found is None else found, b"", 0
        raise DamageError(Damage(self.path, position, self.next_offset, end, reason))

    def _count(self) -> int:
        """Return the number of offsets that the header at ``position`` claims."""
        return _header(self.data, self.at).last_offset_delta + 1

    def _batch_at(self, position: int) -> Generator[Step, Any, int]:
        """Return the base offset of the valid batch at ``position``, or -1 if there is none."""
        if position + HEADER_SIZE > self.end:
            return -1
        header = yield from self._read(position, HEADER_SIZE)
        if len(header) < HEADER_SIZE or self._header_problem(header, 0, position):
            return -1
        batch = _header(header, 0)
        crc = yield from self._crc(position + CRC_FROM, position + batch.size, 0)
        return batch.base_offset if crc == batch.crc else -1

    def begin_at(self, position: int, last_offset: int) -> Generator[Step, Any, bool]:
        """Start at an index entry, if the file agrees that the batch at ``position`` ends with ``last_offset``."""
        if not 0 <= position <= self.end - HEADER_SIZE:
            return False
        length = min(self.chunk, self.end - position)
        data = yield from self._read(position, length)
        if len(data) < HEADER_SIZE or self._header_problem(data, 0, position):
            return False
        batch = _header(data, 0)
        # Before Kafka 4, followers wrote one entry for several batches, with the last offset of all of them.
        if batch.last_offset > last_offset or (
            batch.last_offset < last_offset and batch.base_offset >= self.written_from
        ):
            return False
        self.position, self.next_offset, self.data, self.at = position, batch.base_offset, data, 0
        return True


def _header(data: bytes, at: int) -> BatchHeader:
    offset, length, epoch, _, *rest = HEADER.unpack_from(data, at)
    return BatchHeader(offset, length + LENGTH_END, epoch, *rest)


def index_batch(segment: LogSegment, position: int, batch: BatchHeader) -> None:
    """Add a batch of the file to the segment's indexes. Damaged bytes may lie between it and the previous batch."""
    if position != segment.size:
        segment.index_oldest(len(segment.last_offsets))
        segment.size = position
    if not position:
        segment.first_time = batch.max_timestamp
    segment.add(batch.last_offset, batch.size, batch.max_timestamp)
    if len(segment.last_offsets) > RECENT:
        segment.index_oldest(RECENT // 2)


def copy_aside(volume: Volume, path: str, start: int, end: int, *, tail: bool) -> Steps:
    """Copy a segment's bytes from ``start`` up to ``end`` to a ``*.damaged`` file, before they are truncated."""
    target = volume.aside_path(path, tail=tail)
    log.warning("%s: the bytes from %d on are set aside as %s", path, start, target)
    for position in range(start, end, CHUNK):
        data = yield volume.read(path, position, min(CHUNK, end - position))
        yield volume.submit(Write(target, position - start, [data]))
    yield volume.flush(target)


def read_set_aside(volume: Volume, old: SetAsideSegments, offset: int) -> Generator[Step, Any, bytes]:
    """Return valid, contiguous batches from set-aside segments that start exactly at ``offset``, or no bytes.

    Nothing is taken from a compacted log, because its segments may have records whose tombstones or markers the leader
    has dropped.
    """
    segment = next((segment for segment in reversed(old.segments) if segment.base_offset <= offset), None)
    if segment is None or old.compacted or offset >= old.end:
        return b""
    scan = SegmentScanner(volume, segment, limit=old.end)
    scan.epochs = old.epochs
    start = stop = 0
    with suppress(DamageError):
        yield from scan.next_from(offset)
        while (batch := scan.batch) is not None and batch.base_offset <= offset and stop - start < CHUNK:
            if batch.base_offset == offset and stop in (0, scan.position):
                start = start if stop else scan.position
                offset, stop = batch.next_offset, scan.position + batch.size
            yield from scan.next_from(offset)
    data: bytes = (yield volume.read(segment.path, start, stop - start)) if stop else b""
    return data


def read_snapshot(volume: Volume, folder: str, offset: int) -> Generator[Step, Any, ProducerStateManager | None]:
    """Return the producer state at ``offset``, or None if the snapshot is missing or damaged."""
    path = path_of(folder, offset, SNAPSHOT)
    if not volume.disk.exists(path):
        return None
    content = yield volume.read(path, 0, volume.disk.size(path))
    schedule = volume.schedule
    steps = unpack_producers(content, offset, volume.env.wall_ms(), schedule.producer_expiration, schedule.safeguards)
    found = yield from volume.in_turns(steps)
    if found is None:
        log.warning("%s is damaged: the producers' states are read from the log instead", path)
    return found


def restore_producers(
    volume: Volume, segments: list[LogSegment], snapshots: Iterable[int], end: int, damages: list[Damage]
) -> Generator[Step, Any, ProducerStateManager]:
    """Rebuild the producer state at the offset ``end`` from the newest snapshot up to there and the later batches.

    Damaged batches are skipped, and appended to ``damages``.
    """
    found: ProducerStateManager | None = None
    start = 0
    for snapshot in sorted([snapshot for snapshot in snapshots if snapshot <= end], reverse=True):
        if (found := (yield from read_snapshot(volume, segments[0].folder, snapshot))) is not None:
            start = snapshot
            break
    found = found or ProducerStateManager()
    for segment in segments:
        if segment.base_offset >= end or segment.end <= start:
            continue
        scan = SegmentScanner(volume, segment)
        while scan.position < scan.end and scan.next_offset < end:
            try:
                yield from scan.next()
            except DamageError as error:
                damages.append(error.damage)
            if scan.batch is not None and start <= scan.batch.base_offset and scan.batch.last_offset < end:
                found.add_batch(scan.data, scan.at, scan.batch)
    return found


def reopen(volume: Volume, segment: LogSegment, size: int, start: int = 0) -> Steps:
    """Prepare a new ``segment`` object for appends, from its index files and the end of its first ``size`` bytes.

    Index entries past ``size`` are ignored. Raises DamageError for damage from the offset ``start`` on.
    """
    offsets, positions = unpack_index((yield from _read_all(volume, segment, INDEX)))
    saved = bisect_left(positions, size)
    scan = SegmentScanner(volume, segment, size)
    if saved and not (yield from scan.begin_at(positions[saved - 1], segment.base_offset + offsets[saved - 1])):
        saved = 0
    segment.recent_from = scan.next_offset
    segment.indexed_batches = min(scan.next_offset - segment.base_offset, scan.position // HEADER_SIZE)
    segment.size = scan.position
    content = (yield from _read_all(volume, segment, TIME_INDEX)) if saved else b""
    times = bisect_left(
        range(len(content) // TIME_ENTRY.size),
        offsets[saved - 1] + 1 if saved else 0,
        key=lambda number: TIME_ENTRY.unpack_from(content, number * TIME_ENTRY.size)[1],
    )
    newest, relative = TIME_ENTRY.unpack_from(content, (times - 1) * TIME_ENTRY.size) if times else (-1, 0)
    segment.restore(saved, scan.position, times, newest, segment.base_offset + relative)
    yield from scan.next_from(start)
    while scan.batch is not None:
        index_batch(segment, scan.position, scan.batch)
        yield from scan.next_from(start)
    if saved and segment.last_offsets:
        segment.index_oldest(1)  # a gap may precede the indexed batch, so ``recent_from`` is exact only after it
    segment.first_time = yield from first_time(volume, segment)


def first_time(volume: Volume, segment: LogSegment) -> Generator[Step, Any, int]:
    """Return the maximum timestamp (ms) in the header of the segment's first batch, or -1 if there is none."""
    header = yield volume.read(segment.path, 0, min(HEADER_SIZE, segment.size))
    return _header(header, 0).max_timestamp if len(header) == HEADER_SIZE else -1


def file_size(volume: Volume, segment: LogSegment, suffix: str) -> int:
    """Return the size of one of the segment's files in bytes, or 0 if it is missing."""
    path = path_of(segment.folder, segment.base_offset, suffix)
    return volume.disk.size(path) if volume.disk.exists(path) else 0


def _read_all(volume: Volume, segment: LogSegment, suffix: str) -> Generator[Step, Any, bytes]:
    size = file_size(volume, segment, suffix)
    content: bytes = (yield volume.read(path_of(segment.folder, segment.base_offset, suffix), 0, size)) if size else b""
    return content
