"""The checkpointer advances the recovery points of a directory's logs, which bounds the work after a crash.

One limit applies to the total recovery work of all logs. Below that limit, the checkpointer syncs nothing. Above it,
the logs with the most unsynced data are synced first, so that each sync removes as much work as possible. Kafka moves a
recovery point only when it rolls a segment or the topic requires a flush, and it always reads the active segments in
full.
"""

from collections.abc import Mapping
from functools import partial
from typing import Final

from quorate.servers.kafka.log.file_names import SNAPSHOT, path_of
from quorate.servers.kafka.log.manifest import summarize
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.volume import Steps, Volume, essential

_CONCURRENT_LOGS: Final = 4
"""The number of logs that are synced at a time. Each has one sync in flight, so other syncs never wait behind many."""


def run_checkpointer(
    volume: Volume, logs: Mapping[tuple[str, int], PartitionLog], limit: int, interval_ms: int
) -> Steps:
    """Check every ``interval_ms`` that the sum of ``recovery_cost`` over all logs is at most ``limit``."""
    yield volume.sleep(interval_ms)
    while volume.error is None:
        due = _select([log for log in logs.values() if not log.damaged], limit)
        yield volume.gather([_checkpoint_each(due) for _ in due[:_CONCURRENT_LOGS]])
        yield volume.sleep(interval_ms)


def _select(logs: list[PartitionLog], limit: int) -> list[PartitionLog]:
    """Return the fewest logs that must be synced to meet the limit, with the most expensive one last."""
    excess = sum([log.recovery_point.recovery_cost for log in logs]) - limit
    if excess <= 0:
        return []
    logs.sort(key=lambda log: log.recovery_point.recovery_cost)
    first = len(logs)
    while excess > 0:
        first -= 1
        excess -= logs[first].recovery_point.recovery_cost
    return logs[first:]


def _checkpoint_each(due: list[PartitionLog]) -> Steps:
    """Take logs from the end of ``due`` and sync them, until the list is empty. Several tasks share the list."""
    while due:
        log = due.pop()
        if not log.deleted:
            yield log.tasks.run_as_step(essential(checkpoint(log)))


def checkpoint(log: PartitionLog) -> Steps:
    """Sync the active segment with its indexes and a producer snapshot, and move the recovery point to its end.

    Appends may continue meanwhile. A damaged log is left as it is, so that recovery finds the damage again.
    """
    volume, segments, point = log.volume, log.segments, log.recovery_point
    if point.offset < segments.active.base_offset:
        yield partial(point.wait_flushed, segments.active.base_offset)
    segment, generation = segments.active, segments.generation

    def is_current() -> bool:
        unchanged = generation == segments.generation and point.offset == segment.base_offset
        return unchanged and not (log.closing or log.damaged or log.truncating or volume.error)

    if not (segment.size and is_current()):
        return
    log.index_before(log.high_watermark)  # recovery verifies the batches after the last index entry
    operations = segment.save_all() + segments.add_snapshot(segment.end, log.producers)
    prefix, batches = summarize(segment), segment.batch_count
    yield from segments.submit_with_snapshots(prefix.end, *operations)
    yield from log.flusher.sync_segment(prefix.base)
    yield volume.flush(path_of(log.folder, prefix.end, SNAPSHOT))
    yield from log.flusher.sync_paths(prefix.end)
    yield volume.flush(log.folder)
    if is_current():
        point.resume_after(prefix, batches)
        log.save_manifest()
        yield log.manifest.saved
    log.remove_inner_snapshots(keep=-1 if point.synced_prefix is None else point.synced_prefix.end)
