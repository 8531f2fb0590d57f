"""``quorate kafka --salvage``, which discards the damaged records of a log that no other replica can repair.

Each damaged or missing range ends with an empty batch, like those that compaction leaves. Consumers and followers then
skip these offsets. The damaged segments are set aside as ``*.damaged`` files.
"""

from collections.abc import Iterator
from functools import partial
from logging import getLogger

from quorate.servers.kafka.log.cleaner.writer import CleanedSegmentWriter
from quorate.servers.kafka.log.damage import DamageError
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.producer_state import AbortedTxn
from quorate.servers.kafka.log.reader import check_end, read_aborted, scan_of
from quorate.servers.kafka.log.segment import LogSegment
from quorate.servers.kafka.log.transaction_index import unpack_aborted
from quorate.servers.kafka.log.volume import Steps
from quorate.servers.kafka.protocol.batches import CONTROL, TRANSACTIONAL, Record, build

logger = getLogger(__name__)


def salvage(log: PartitionLog) -> Steps:
    """Verify the whole log, and rewrite each damaged segment. Nothing else may use the log meanwhile."""
    if log.health.expected_end >= 0 or log.lost:
        log.accept_loss()
    if log.segments.active.size:
        log.roll(log.end_offset)
    yield partial(log.recovery_point.wait_flushed, log.segments.active.base_offset)
    for segment in log.segments.all[:-1]:
        yield from _rewrite(log, segment)
    log.repaired()
    yield log.manifest.saved
    logger.info("%s is salvaged", log.folder)


def _rewrite(log: PartitionLog, segment: LogSegment) -> Steps:
    copy, scan = CleanedSegmentWriter(log, segment), scan_of(log, segment)
    aborted: list[AbortedTxn] = []
    yield from read_aborted(log, segment, lambda entries: aborted.extend(unpack_aborted(entries)))
    epochs = {producer: state.epoch for producer, state in log.producers.states.items()}
    damaged = False
    while True:
        try:
            yield from scan.next()
            if scan.batch is None:
                check_end(log, segment, scan)
                break
            epochs[scan.batch.producer_id] = scan.batch.producer_epoch
            copy.add((yield log.volume.read(segment.path, scan.position, scan.batch.size)))
            yield from copy.write_if_full()
        except DamageError as error:
            damaged = True
            first, end = scan.next_offset, error.damage.end
            if scan.position >= scan.end:
                end = scan.next_offset = scan.limit
            if first < end:
                logger.warning(
                    "%s: the records at offsets %d to %d are lost and will be skipped", log.folder, first, end - 1
                )
            for batch in _replacement(log, first, end, aborted, epochs):
                copy.add(batch)
    if damaged:
        yield from copy.finish(aborted)
        yield from copy.replace([segment], set_aside=True)
    else:
        yield from copy.discard()


def _replacement(
    log: PartitionLog, first: int, end: int, aborted: list[AbortedTxn], producer_epochs: dict[int, int]
) -> Iterator[bytes]:
    """Yield the batches that replace the offsets from ``first`` up to ``end``.

    These are empty batches, and the abort markers that the transaction index lists. Without its marker, a consumer
    would treat all later transactions of that producer as aborted.

    Each empty batch has one offset: the last of a range, or the first of a leader epoch. A follower could not append a
    longer batch if its own log or a leader epoch ended inside it.
    """
    now = log.volume.env.wall_ms()
    for entry in [*(entry for entry in aborted if first <= entry.last_offset < end), None]:
        stop = end if entry is None else entry.last_offset
        if first < stop:
            starts = [start for _, start in log.epochs.entries() if first <= start < stop - 1]
            for offset in (*starts, stop - 1):
                yield build([], base_offset=offset, last_offset=offset, leader_epoch=_epoch(log, offset))
        if entry is not None:
            yield build(
                [Record(bytes(4), bytes(6), now)],  # version 0, abort; version 0, coordinator epoch 0
                base_offset=stop,
                leader_epoch=_epoch(log, stop),
                attributes=TRANSACTIONAL | CONTROL,
                producer_id=entry.producer_id,
                producer_epoch=producer_epochs.get(entry.producer_id, 0),
            )
        first = stop + 1


def _epoch(log: PartitionLog, offset: int) -> int:
    return log.epochs.epoch_of(max(offset, log.start_offset))
