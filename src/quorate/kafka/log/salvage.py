"""``quorate kafka --salvage``: gives up the damaged records of a log that no other replica can repair.

An empty batch, as compaction leaves them, takes the place of each damaged or missing range. Consumers and followers
then pass over these offsets. The damaged segments are set aside.
"""

from functools import partial
from logging import getLogger

from quorate.kafka.log.aborted import unpack_aborted
from quorate.kafka.log.copying import Copy
from quorate.kafka.log.damage import DamageError
from quorate.kafka.log.partition import PartitionLog
from quorate.kafka.log.producers import Aborted
from quorate.kafka.log.reading import check_end, read_aborted, scan_of
from quorate.kafka.log.segment import Segment
from quorate.kafka.log.volume import Steps
from quorate.kafka.protocol.batches import build

logger = getLogger(__name__)


def salvage(log: PartitionLog) -> Steps:
    """Verify the whole log, and rewrite each damaged segment. Nothing else may use the log meanwhile."""
    if log.incomplete:
        log.accept_loss()
    if log.segment.size:
        log.roll(log.end_offset)
    yield partial(log.flushed, log.segment.base)
    for segment in log.segments[:-1]:
        yield from _rewrite(log, segment)
    log.repaired()
    yield log.manifest.saved
    logger.info("%s is salvaged", log.folder)


def _rewrite(log: PartitionLog, segment: Segment) -> Steps:
    copy, scan = Copy(log, segment), scan_of(log, segment)
    damaged = False
    while True:
        try:
            yield from scan.next()
            if scan.batch is None:
                check_end(log, segment, scan)
                break
            yield from copy.add((yield log.volume.read(segment.path, scan.position, scan.batch.size)))
        except DamageError as error:
            damaged = True
            first, end = scan.following, error.damage.end
            if scan.position >= scan.end:
                end = scan.following = scan.limit
            if first < end:
                epoch = log.epochs.epoch_of(max(first, log.start_offset))
                yield from copy.add(build([], base_offset=first, last_offset=end - 1, leader_epoch=epoch))
                logger.warning("%s: the records at offsets %d to %d are given up", log.folder, first, end - 1)
    if not damaged:
        yield from copy.give_up()
        return
    aborted: list[Aborted] = []
    yield from read_aborted(log, segment, lambda entries: aborted.extend(unpack_aborted(entries)))
    yield from copy.end(aborted)
    yield from copy.replace([segment], set_aside=True)
