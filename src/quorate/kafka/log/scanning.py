"""Reading a segment's file from one batch to the next: to recover it, and to learn what its producers did."""

from collections.abc import Generator, Iterable
from typing import Any, Final

from quorate.kafka.log.epochs import LeaderEpochs
from quorate.kafka.log.names import INDEX, SNAPSHOT, TIME_INDEX, path_of
from quorate.kafka.log.producers import Aborted, ProducerStates, unpack_producers
from quorate.kafka.log.segment import MOST_OFFSETS, RECENT, TIME_ENTRY, Segment, unpack_index
from quorate.kafka.log.volume import Step, Volume
from quorate.kafka.protocol.batches import CRC_FROM, HEADER, HEADER_SIZE, LENGTH_END, MAGIC_AT, Batch
from quorate.kafka.protocol.checksum import crc32c

_CHUNK: Final = 1 << 20
_FEW: Final = 4096
"""Bytes to read where only a header is wanted, and the next batches may be small."""

Reading = Generator[Step, Any, None]


class Scan:
    """Goes through a segment from ``position`` to ``end``, batch by batch.

    After each ``yield from next()``, ``batch`` is the header of the batch at ``at`` in ``data``, and ``position`` where it is in the file; None at the end, or where no whole
    batch begins. Of a large batch ``data`` may have only the beginning. ``position`` is then the end of what is valid.
    """

    __slots__ = ("_checked", "_chunk", "_volume", "at", "batch", "data", "end", "path", "position")

    def __init__(self, volume: Volume, path: str, position: int, end: int, *, checked: bool = False) -> None:
        """``checked``: every byte is read, and a batch with a bad CRC is none."""
        self._volume = volume
        self._checked = checked
        self._chunk = _CHUNK if checked else _FEW
        self.path = path
        self.position = position
        self.end = end
        self.data = b""
        self.at = 0
        self.batch: Batch | None = None

    def next(self) -> Reading:
        if self.batch is not None:
            self.position += self.batch.size
            self.at += self.batch.size
            self.batch = None
        left = self.end - self.position
        if left < HEADER_SIZE:
            return
        if len(self.data) - self.at < HEADER_SIZE:
            yield from self._fill()
            if len(self.data) < HEADER_SIZE:
                return
        batch = _header(self.data, self.at)
        if self.data[self.at + MAGIC_AT] != 2 or not HEADER_SIZE <= batch.size <= left:
            return
        if batch.control and self.at + batch.size > len(self.data):
            yield from self._fill()
        if self._checked and not (yield from self._is_whole(batch)):
            return
        self.batch = batch

    def _fill(self) -> Reading:
        # large batches are stepped over, small ones come many at once
        self._chunk = _CHUNK if self._checked or self.at <= len(self.data) else _FEW
        self.data = yield self._volume.read(self.path, self.position, min(self._chunk, self.end - self.position))
        self.at = 0

    def _is_whole(self, batch: Batch) -> Generator[Step, Any, bool]:
        """Whether its CRC is right. A wrong length must not make us take memory for it."""
        if self.at and self.at + batch.size > len(self.data):
            yield from self._fill()
        crc = crc32c(memoryview(self.data)[self.at + CRC_FROM : self.at + batch.size])
        position = self.position + len(self.data) - self.at
        stop = self.position + batch.size
        while position < stop:
            data = yield self._volume.read(self.path, position, min(_CHUNK, stop - position))
            if not data:
                return False
            crc = crc32c(data, crc)
            position += len(data)
        return crc == batch.crc


def _header(data: bytes, at: int) -> Batch:
    offset, length, epoch, _, *rest = HEADER.unpack_from(data, at)
    return Batch(offset, length + LENGTH_END, epoch, *rest)


def recover(
    volume: Volume, segment: Segment, size: int, epochs: LeaderEpochs, producers: ProducerStates
) -> Generator[Step, Any, list[Aborted]]:
    """Read the whole segment, whose file has ``size`` bytes: what is valid becomes ``segment.size``. Its indexes, ``epochs`` and ``producers`` grow with it.

    Returns the transactions that were aborted in it.
    """
    scan = Scan(volume, segment.path, 0, size, checked=True)
    aborted: list[Aborted] = []
    following = segment.base
    yield from scan.next()
    while (batch := scan.batch) is not None:
        if (
            batch.last_offset_delta < 0
            or not following <= batch.base_offset <= batch.last_offset <= segment.base + MOST_OFFSETS
        ):
            break
        if 0 <= batch.leader_epoch < epochs.latest:
            break  # it was cut off before a later leader's batches came, and that was lost with the power
        following = batch.next_offset
        if segment.size == 0:
            segment.first_time = batch.max_timestamp
        segment.add(batch.last_offset, batch.size, batch.max_timestamp)
        if len(segment.lasts) > RECENT:
            segment.condense(RECENT // 2)
        if batch.leader_epoch > epochs.latest:
            epochs.assign(batch.leader_epoch, batch.base_offset)
        ended = producers.add_batch(scan.data, scan.at, batch)
        if ended is not None:
            aborted.append(ended)
        yield from scan.next()
    return aborted


def restore_producers(
    volume: Volume, folder: str, segments: list[Segment], snapshots: Iterable[int], end: int
) -> Generator[Step, Any, ProducerStates]:
    """The producers' states at the offset ``end``, from the newest of ``snapshots`` up to there and the batches since."""
    found: ProducerStates | None = None
    start = 0
    for snapshot in sorted([snapshot for snapshot in snapshots if snapshot <= end], reverse=True):
        path = path_of(folder, snapshot, SNAPSHOT)
        if volume.disk.exists(path):
            content = yield volume.read(path, 0, volume.disk.size(path))
            found = unpack_producers(content, volume.env.wall_ms(), volume.producer_expiration_ms)
            if found is not None:
                start = snapshot
                break
    found = found or ProducerStates()
    for number, segment in enumerate(segments):
        if segment.base >= end or (number + 1 < len(segments) and segments[number + 1].base <= start):
            continue
        scan = Scan(volume, segment.path, 0, segment.size)
        yield from scan.next()
        while (batch := scan.batch) is not None and batch.last_offset < end:
            if batch.base_offset >= start:
                found.add_batch(scan.data, scan.at, batch)
            yield from scan.next()
    return found


def reopen(volume: Volume, segment: Segment, size: int) -> Generator[Step, Any, int]:
    """Make a segment ready for more appends from its indexes and the end of its file, which has ``size`` valid bytes. Returns the next offset.

    Entries beyond the end, and the zeros behind the entries in files that Kafka left after a crash, do not count.
    """
    index, time_index = (path_of(segment.folder, segment.base, suffix) for suffix in (INDEX, TIME_INDEX))
    disk = volume.disk
    _, positions = unpack_index((yield volume.read(index, 0, disk.size(index))) if disk.exists(index) else b"")
    saved = 0
    while saved < len(positions) and (positions[saved - 1] if saved else 0) < positions[saved] < size:
        saved += 1
    position = positions[saved - 1] if saved else 0
    scan = Scan(volume, segment.path, position, size)
    yield from scan.next()
    following = segment.base if scan.batch is None else scan.batch.base_offset
    segment.recent_from = following
    segment.size = position
    while (batch := scan.batch) is not None:
        segment.add(batch.last_offset, batch.size, batch.max_timestamp)
        following = batch.next_offset
        yield from scan.next()
    content = (yield volume.read(time_index, 0, disk.size(time_index))) if disk.exists(time_index) else b""
    times, newest, newest_offset = 0, -1, segment.base
    for time, relative in TIME_ENTRY.iter_unpack(content[: len(content) // TIME_ENTRY.size * TIME_ENTRY.size]):
        if time <= newest or segment.base + relative >= following:
            break
        times, newest, newest_offset = times + 1, time, segment.base + relative
    segment.restore(saved, position, times, newest, newest_offset)
    first = Scan(volume, segment.path, 0, size)
    yield from first.next()
    if first.batch is not None:
        segment.first_time = first.batch.max_timestamp
    return following
