"""Log recovery, which reads the segments that cannot be trusted at start-up and rebuilds their indexes.

An invalid batch is a *torn tail* only if a crash explains it: the data was not synced, and either nothing valid follows
in the file or a whole sector was never written. The log ends there, and valid batches after it are set aside in a
``*.damaged`` file. Any other invalid batch is *damage*: it stays in place and is reported, and recovery continues after
it.
"""

from collections.abc import Generator
from logging import getLogger
from struct import Struct
from typing import Any, Final

from quorate.common.disk import Operation, Remove, Rename, Truncate, Write
from quorate.servers.kafka.log.damage import Damage, DamageError
from quorate.servers.kafka.log.file_names import ABORTED, INDEX, SNAPSHOT, TIME_INDEX, path_of
from quorate.servers.kafka.log.leader_epoch_cache import LeaderEpochCache
from quorate.servers.kafka.log.producer_state import AbortedTxn, ProducerStateManager
from quorate.servers.kafka.log.scanner import (
    CHUNK,
    SegmentScanner,
    copy_aside,
    index_batch,
    read_snapshot,
    restore_producers,
)
from quorate.servers.kafka.log.segment import LogSegment
from quorate.servers.kafka.log.transaction_index import pack_aborted
from quorate.servers.kafka.log.volume import Step, Steps, Volume
from quorate.servers.kafka.protocol.batches import (
    CONTROL,
    HEADER_SIZE,
    LENGTH_END,
    LOG_FIELDS,
    TRANSACTIONAL,
    BatchHeader,
    read_batch,
)

log = getLogger(__name__)

_SECTOR: Final = 512
_REPLAYED: Final = Struct(">q13xhi8xqqhi")
"""A batch's base offset, attributes, last offset delta, maximum timestamp, producer id, epoch and base sequence."""


class LogRecovery:
    """The recovery of one log. It modifies ``segments``, ``snapshots`` and ``epochs`` in place.

    Args:
        synced: The data before this offset was durable, so a crash cannot explain a fault in it.
        written_from: From this offset on, a gap between two segments means lost records.
        dense_from: From this offset on, each batch must start where the previous one ends.
        epochs_from: Up to this offset, leader epochs may decrease.
    """

    def __init__(
        self,
        volume: Volume,
        segments: list[LogSegment],
        snapshots: list[int],
        epochs: LeaderEpochCache,
        synced: int,
        written_from: int,
        dense_from: int,
        epochs_from: int,
    ) -> None:
        self._volume = volume
        self._segments = segments
        self._snapshots = snapshots
        self._epochs = epochs
        self._synced = synced
        self._written_from = written_from
        self._dense_from = dense_from
        self._epochs_from = epochs_from
        self._epoch_is_new = False
        """Whether the batch that was read last is the only one with the latest epoch."""
        self.producers = ProducerStateManager()
        self.operations: list[Operation] = []
        """The changes to the files, for the caller to submit."""
        self.damages: list[Damage] = []
        self.unresolved: list[tuple[int, int]] = []
        """For each damaged range with an open transaction before it: the transaction's start, and the range's end."""
        self.lost = False
        """Whether recovery cut off data that was more than an interrupted write."""
        self.tail_damaged = False
        """Whether recovery cut off an invalid batch that no crash explains."""

    def run(self, first: int, producers: ProducerStateManager | None) -> Steps:
        """Read the segments from the index ``first`` on.

        If ``producers`` is given, the first segment is already open up to the recovery point, and ``producers`` is the
        state at that point.
        """
        segments, snapshots = self._segments, self._snapshots
        base, folder = segments[first].base_offset, segments[first].folder
        self._epochs.truncate_from_end(segments[first].end)
        for snapshot in [snapshot for snapshot in snapshots if snapshot > max(base, self._synced)]:
            snapshots.remove(snapshot)
            self.operations.append(Remove(path_of(folder, snapshot, SNAPSHOT)))
        if producers is None:
            producers = yield from restore_producers(self._volume, segments[: first + 1], snapshots, base, self.damages)
        self.producers = producers
        for number in range(first, len(segments)):
            segment = segments[number]
            if number > first:
                if segment.base_offset > self._synced and not (yield from self._follows(segments[number - 1], segment)):
                    self.drop(number)
                    break
                if self._written_from <= segments[number - 1].end < segment.base_offset:
                    self._note_unreadable(segment.base_offset)
                yield from self._begin(segment)
            if not (yield from self._read(number)):
                self.drop(number + 1)
                break
        for segment in segments[first:-1]:
            self.operations += segment.finish()

    def _begin(self, segment: LogSegment) -> Steps:
        """Continue from the segment's producer snapshot if it was synced.

        The snapshot is preferred to the replayed state, because compaction or damage may have removed batches.
        """
        folder, base = segment.folder, segment.base_offset
        saved = (yield from read_snapshot(self._volume, folder, base)) if base in self._snapshots else None
        if saved is not None:
            self.producers = saved
            return
        if base not in self._snapshots:
            self._snapshots.append(base)
        path = path_of(folder, base, SNAPSHOT)
        pieces = yield from self._volume.in_turns(self.producers.pack())
        self.operations += Remove(path), Write(path, 0, pieces)

    def _follows(self, before: LogSegment, segment: LogSegment) -> Generator[Step, Any, bool]:
        """Return whether an unsynced segment continues the previous one.

        A power loss can drop the end of the earlier segment, or bring back a segment that a truncation removed.
        """
        if (
            segment.base_offset < before.end
            or max(self._written_from, self._synced) <= before.end < segment.base_offset
        ):
            return False
        header = yield self._volume.read(segment.path, 0, HEADER_SIZE)
        return len(header) < HEADER_SIZE or not 0 <= LOG_FIELDS.unpack_from(header)[2] < self._epochs.latest

    def _read(self, number: int) -> Generator[Step, Any, bool]:
        """Read one segment. Return False if the log ends in it."""
        segment, last = self._segments[number], number + 1 == len(self._segments)
        size = self._volume.disk.size(segment.path)
        bounded = not last and self._segments[number + 1].base_offset <= self._synced
        scan = SegmentScanner(self._volume, segment, size, self._segments[number + 1].base_offset if bounded else None)
        if bounded:
            scan.dense_from = self._dense_from
        scan.position, scan.next_offset = segment.size, segment.end
        if not segment.size:
            self.operations += [
                Remove(path_of(segment.folder, segment.base_offset, suffix)) for suffix in (INDEX, TIME_INDEX, ABORTED)
            ]
        aborted: list[AbortedTxn] = []
        intact = True
        while intact and scan.position < size:
            try:
                yield from scan.next()
            except DamageError as error:
                intact = yield from self._handle_invalid(error.damage, scan, last)
                if not intact:
                    size = error.damage.position
            if (batch := scan.batch) is not None:
                skips = scan.position == segment.size and batch.base_offset > scan.next_offset >= self._dense_from
                if skips:
                    # No later batch contradicts this offset, so the scanner could not detect that it is wrong.
                    reason = f"the batch has unexpected base offset {batch.base_offset}"
                    log.error("%s", Damage(segment.path, scan.position, scan.next_offset, batch.next_offset, reason))
                    self.tail_damaged = True
                    yield from self._truncate(segment.path, scan.position, size, keep=True)
                    intact, size = False, scan.position
                    break
                index_batch(segment, scan.position, batch)
                self._note_epoch(scan, batch)
                if (ended := self.producers.add_batch(scan.data, scan.at, batch)) is not None:
                    aborted.append(ended)
                if batch.leader_epoch in (self._epochs.latest, -1):
                    self._replay_similar(segment, scan, aborted)
        segment.index_oldest(len(segment.last_offsets))
        segment.size = size
        if aborted:
            self.operations.append(segment.add_aborted(pack_aborted(aborted)))
        return intact

    def _replay_similar(self, segment: LogSegment, scan: SegmentScanner, aborted: list[AbortedTxn]) -> None:
        """Add the batches of ``scan.skip_similar`` to the indexes and the producer state."""
        starts = scan.skip_similar()
        if not starts:
            return
        self._epoch_is_new = False
        data, producers, unpack = scan.data, self.producers, _REPLAYED.unpack_from
        lasts, times, add = [], [], producers.add
        for at in starts:
            offset, attributes, delta, time, producer, epoch, sequence = unpack(data, at)
            lasts.append(offset + delta)
            times.append(time)
            if producer < 0:
                continue
            if not attributes & CONTROL:
                add(producer, epoch, sequence, offset, offset + delta, time, attributes & TRANSACTIONAL != 0)
            elif (ended := producers.add_batch(data, at, read_batch(data, at))) is not None:
                aborted.append(ended)
        shift = scan.position - scan.at
        segment.last_offsets.fromlist(lasts)
        segment.positions.fromlist([at + shift for at in starts])
        segment.times.fromlist(times)
        segment.size = scan.position
        segment.index_oldest(len(segment.last_offsets))

    def _note_unreadable(self, end: int) -> None:
        """Record that the batches before ``end`` were unreadable. They may have included transaction markers."""
        if (first := self.producers.first_open(end)) < end:
            self.unresolved.append((first, end))

    def _note_epoch(self, scan: SegmentScanner, batch: BatchHeader) -> None:
        epochs, epoch = self._epochs, batch.leader_epoch
        was_new, self._epoch_is_new = self._epoch_is_new, epoch > epochs.latest
        if epoch in (epochs.latest, -1):
            return
        if epoch > epochs.latest or (epoch >= 0 and batch.base_offset <= self._epochs_from):
            epochs.assign(epoch, batch.base_offset if epochs.latest >= 0 else scan.next_offset)
            return
        # The CRC does not cover the epoch. Either this batch has the wrong epoch, or the previous batch does, if it is
        # the only batch of the latest epoch.
        offset, reason = batch.base_offset, f"leader epoch {epoch} follows epoch {epochs.latest}"
        if was_new and epoch >= max(epochs.epoch_of(epochs.latest_start - 1), 0):
            offset = epochs.latest_start
            epochs.truncate_from_end(offset)
            epochs.assign(epoch, offset)
        self.damages.append(Damage(scan.path, scan.position, offset, batch.next_offset, reason))

    def _handle_invalid(self, damage: Damage, scan: SegmentScanner, last: bool) -> Generator[Step, Any, bool]:
        """Handle an invalid batch, with ``scan`` at the next valid one. Return whether recovery continues."""
        final = scan.position == scan.end
        start = damage.position
        length = min(scan.position - start, CHUNK) + _SECTOR
        data = yield self._volume.read(damage.path, start, length - (start + length) % _SECTOR)
        short = len(data) < HEADER_SIZE or start + LENGTH_END + LOG_FIELDS.unpack_from(data)[1] > scan.end
        interrupted = final and (short or data.endswith(bytes(2)))
        torn = damage.offset >= self._synced and (interrupted or _has_blank_sector(data, start))
        if not torn and not (final and last):
            self.damages.append(damage)
            self._note_unreadable(damage.end)
            return True
        if torn:
            log.warning("%s: truncated at byte %d of %d after an incomplete write", damage.path, start, scan.end)
        else:
            log.error("%s", damage)
            self.tail_damaged = True
        yield from self._truncate(damage.path, start, scan.end, keep=not (torn and final))
        return False

    def _truncate(self, path: str, start: int, end: int, *, keep: bool) -> Steps:
        """Truncate the file at the byte ``start``. With ``keep``, the bytes up to ``end`` are set aside."""
        self.operations.append(Truncate(path, start))
        if not keep:
            return
        self.lost = True
        yield from copy_aside(self._volume, path, start, end, tail=not self.tail_damaged)

    def drop(self, number: int, *, deleted: bool = False) -> None:
        """End the log before the segment with index ``number``, and set the segments from there on aside.

        ``deleted`` means that a deletion of these segments was interrupted. They are then removed instead of set aside.
        """
        for segment in self._segments[number:]:
            self.operations += [
                Remove(path_of(segment.folder, segment.base_offset, x)) for x in (INDEX, TIME_INDEX, ABORTED)
            ]
            if not deleted and self._volume.disk.size(segment.path):
                self.lost = True
                target = self._volume.aside_path(segment.path, tail=not self.tail_damaged)
                log.warning("%s is not contiguous with the log; renaming it to %s", segment.path, target)
                self.operations.append(Rename(segment.path, target))
            else:
                self.operations.append(Remove(segment.path))
        del self._segments[number:]


def _has_blank_sector(data: bytes, position: int) -> bool:
    """Return whether the data from ``position`` is all zeros in a whole sector, or in the rest of its first sector."""
    first = _SECTOR - position % _SECTOR
    sectors = [data[:first], *(data[at : at + _SECTOR] for at in range(first, len(data) - _SECTOR + 1, _SECTOR))]
    return any(not sector.strip(b"\0") for sector in sectors)
