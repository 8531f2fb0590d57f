"""Tests for retention by time and by size. Uncommitted records are never deleted."""

from tests.support.kafka_logs import START_MS, LogBench, batch

from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.settings import LogConfig

HOUR_MS = 3_600_000


def fill(bench: LogBench, count: int, time: int = START_MS) -> PartitionLog:
    """Append ``count`` segments with one batch each."""
    log = bench.log()
    for _ in range(count):
        log.append_as_leader(batch(size=100, time=time), 0, bench.env.wall_ms())
    bench.settle(10)
    return log


def bases(log: PartitionLog) -> list[int]:
    return [segment.base_offset for segment in log.segments.all]


def test_segments_expire_by_time() -> None:
    """The newest record of a segment decides. When all segments have expired, an empty one replaces them."""
    bench = LogBench(segment_bytes=200, retention_ms=2 * HOUR_MS, message_timestamp_after_max_ms=HOUR_MS)
    fill(bench, 3)
    log = fill(bench, 2, START_MS + HOUR_MS)
    log.high_watermark = log.end_offset
    assert bases(log) == [0, 1, 2, 3, 4]
    bench.settle(HOUR_MS)
    assert bases(log) == [0, 1, 2, 3, 4]
    bench.settle(HOUR_MS + 600_000)
    assert (bases(log), log.start_offset) == ([3, 4], 3)
    bench.settle(HOUR_MS)
    assert (bases(log), log.start_offset, log.end_offset, log.segments.size) == ([5], 5, 5, 0)
    fill(bench, 1)
    bench.stop()
    bench.start()
    assert (bases(bench.log()), bench.log().start_offset, bench.log().end_offset) == ([5], 5, 6)


def test_segments_without_timestamps_expire_by_their_modification_time() -> None:
    """A restart does not reset their age, and the active segment expires too."""
    bench = LogBench(segment_bytes=200, retention_ms=2 * HOUR_MS)
    fill(bench, 2, -1)
    bench.settle(HOUR_MS)
    fill(bench, 1, -1)
    bench.settle(HOUR_MS // 2)
    bench.stop()
    bench.start()
    log = bench.log()
    log.high_watermark = log.end_offset
    bench.settle(HOUR_MS // 4)
    assert bases(log) == [0, 1, 2]
    bench.settle(HOUR_MS // 2)
    assert bases(log) == [2]
    bench.settle(HOUR_MS)
    assert (bases(log), log.segments.size) == ([3], 0)


def test_very_old_records_are_deleted_at_the_next_check() -> None:
    bench = LogBench()
    log = fill(bench, 2, 631_152_000_000)
    log.high_watermark = log.end_offset
    bench.settle(31_000)
    assert (log.start_offset, log.end_offset) == (2, 2)


def test_nothing_is_deleted_before_the_topic_config_is_known() -> None:
    """A broker that cannot reach a controller must not apply Kafka's defaults instead."""
    bench = LogBench(retention_ms=-1)
    log = fill(bench, 2, 631_152_000_000)
    log.high_watermark = log.end_offset
    bench.known = False
    bench.stop()
    bench.start()
    bench.settle(400_000)
    log = bench.log()
    assert (log.start_offset, log.end_offset) == (0, 2)
    log.settings = LogConfig({})
    bench.settle(400_000)
    assert log.start_offset == 2


def test_segments_are_deleted_by_size() -> None:
    """The log keeps at least ``retention.bytes``."""
    bench = LogBench(segment_bytes=200, retention_bytes=500)
    log = fill(bench, 10)
    size = log.segments.all[0].size
    log.high_watermark = 4
    bench.settle(40_000)
    assert bases(log) == [4, 5, 6, 7, 8, 9]
    log.high_watermark = log.end_offset
    bench.settle(400_000)
    assert log.segments.size - size < 500 <= log.segments.size


def test_compacted_topic_ignores_retention() -> None:
    bench = LogBench(segment_bytes=200, retention_ms=1000, retention_bytes=0, cleanup_policy="compact")
    log = bench.log()
    for _ in range(3):
        log.append_as_leader(batch(size=100, keys=[b"k"]), 0, START_MS)
    bench.settle(10)
    log.high_watermark = log.end_offset
    log.delete_before(1)
    bench.settle(60_000)
    assert log.end_offset == 3
    assert len(bench.all_batches(log)) >= 1


def test_idle_directory_writes_nothing() -> None:
    bench = LogBench()
    log = fill(bench, 3)
    log.high_watermark = log.end_offset
    bench.settle(70_000)
    before = bench.files.changes
    bench.settle(300_000)
    assert bench.files.changes == before


def test_segment_files_are_removed_after_a_delay() -> None:
    """A reader of a deleted segment can continue for a minute."""
    bench = LogBench(segment_bytes=200)
    log = fill(bench, 3)
    log.high_watermark = log.end_offset
    log.delete_before(2)
    bench.settle(30_000)
    assert log.segments.all[0].base_offset == 2
    names = bench.disk.list("t-0")
    assert "00000000000000000000.log.deleted" in names
    assert "00000000000000000000.index" not in names
    bench.settle(61_000)
    assert not [name for name in bench.disk.list("t-0") if name.endswith(".log.deleted")]


def test_deleted_topic_is_removed_after_a_delay() -> None:
    bench = LogBench()
    bench.directory.delete(fill(bench, 1))
    bench.settle(1000)
    (folder,) = [name for name in bench.disk.list("") if name.startswith("t-0.")]
    assert folder.endswith("-delete")
    bench.crash()
    bench.start()
    bench.settle(1000)
    assert not [name for name in bench.disk.list("") if name.startswith("t-0")]
    assert not bench.directory.logs
