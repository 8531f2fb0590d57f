"""Retention, as in ``UnifiedLog.deleteOldSegments``: only whole segments below the high watermark are deleted."""

from collections.abc import Callable
from logging import getLogger

from quorate.servers.kafka.log.file_names import DELETED
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.segment import LogSegment

log = getLogger(__name__)


def delete_old_segments(partition: PartitionLog, now_ms: int) -> None:
    """Delete the segments before the log start offset, and those that exceed the retention time or size.

    Time and size apply only if ``cleanup.policy`` is known to include ``delete``. A segment stays while the producer
    snapshot at its end is pending, because a crash would leave no other record of its producers.
    """
    _delete(
        partition,
        lambda segment, following: following <= partition.start_offset and segment is not partition.segments.active,
    )
    settings = partition.settings
    if not (settings.delete and settings.known):
        return
    excess = partition.segments.size - settings.retention_bytes
    if settings.retention_bytes >= 0 and excess > 0:

        def exceeds_size(segment: LogSegment, following: int) -> bool:
            nonlocal excess
            excess -= segment.size
            return excess >= 0

        _delete(partition, exceeds_size)
    if settings.retention_ms >= 0:
        oldest = now_ms - settings.retention_ms
        _delete(partition, lambda segment, following: _newest(partition, segment, following) < oldest)


def _newest(partition: PartitionLog, segment: LogSegment, following: int) -> int:
    """Return the segment's maximum timestamp (ms). ``following`` is the next segment's base offset, or the log end.

    If records are missing between the two segments, they are assumed to be as new as the next segment.
    """
    newest = partition.largest_time(segment)
    if segment.end < following:
        return max(newest, partition.largest_time(partition.segments.containing(following)))
    return newest


def _delete(partition: PartitionLog, predicate: Callable[[LogSegment, int], bool]) -> None:
    """Delete the oldest segments for as long as ``predicate(segment, next base offset)`` returns True."""
    segments = partition.segments.all
    deletable: list[LogSegment] = []
    for number, segment in enumerate(segments):
        following = segments[number + 1].base_offset if number + 1 < len(segments) else partition.end_offset
        if following > partition.high_watermark or (segment is partition.segments.active and segment.size == 0):
            break
        if not predicate(segment, following):
            break
        deletable.append(segment)
    if len(deletable) == len(segments):
        partition.roll(partition.end_offset)
    while deletable and segments[len(deletable)].base_offset in partition.segments.pending_snapshots:
        deletable.pop()
    if not deletable:
        return
    start = segments[len(deletable)].base_offset
    log.info(
        "%s: deleting %d segments, starting at offset %d", partition.folder, len(deletable), deletable[0].base_offset
    )
    partition.volume.enqueue(partition.segments.remove(deletable, DELETED), partition.volume.check)
    partition.increment_start_offset(start)
