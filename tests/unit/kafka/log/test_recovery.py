"""Tests for log recovery after a disk failure or an interrupted start."""

import pytest
from tests.support.kafka_logs import LogBench, VirtualTime, batch

from quorate.common.disk import Remove
from quorate.errors import StorageError
from quorate.kafka.log.directory import LogDirectory
from quorate.kafka.log.file_names import CLEAN_SHUTDOWN
from quorate.kafka.log.meta_properties import MetaProperties
from quorate.kafka.log.settings import LogConfig
from quorate.kafka.protocol.batches import set_log_fields


@pytest.mark.parametrize("known", [True, False])
def test_log_ends_where_a_segment_is_missing(known: bool) -> None:
    """The write of one segment failed and the next succeeded, so the records after the gap must be fetched again.

    Brokers open their logs before they know the topic configs.
    """
    bench = LogBench(segment_bytes=1000)
    log = bench.log()
    while len(log.segments.all) < 4:
        log.append_as_leader(batch(1, size=300), 0, bench.env.wall_ms())
    bench.settle(5)
    missing = log.segments.all[2]
    bench.wait(lambda done: bench.disk.submit([Remove(missing.path)], done))
    bench.crash()
    bench.known = known
    bench.start()
    assert bench.log().end_offset == missing.base_offset


def test_gaps_in_a_replica_of_a_compacted_log_are_not_damage() -> None:
    bench = LogBench(segment_bytes=1000)
    log = bench.log()
    for offset in range(0, 60, 5):
        data = bytearray(batch(1, size=300))
        set_log_fields(data, 0, offset, 0)
        log.append_as_follower(data, 0)
    assert len(log.segments.all) > 3
    bench.settle(5)
    bench.crash()
    bench.known = False
    bench.start()
    assert bench.log().end_offset == 56


@pytest.mark.parametrize("events", range(12))
def test_stop_before_all_logs_are_open_changes_nothing(events: int) -> None:
    """The next start must not treat unrecovered logs as clean, or forget their start offsets."""
    bench = LogBench()
    for number in range(3):
        log = bench.log("t", number)
        for _ in range(5):
            log.append_as_leader(batch(1), 0, bench.env.wall_ms())
        log.high_watermark = 5
        bench.settle(1)
        log.delete_before(3)
    bench.settle()
    bench.crash()
    bench.disk.open(lambda call: call())
    bench.env = VirtualTime(bench.scheduler, 1)
    identity = MetaProperties(1, "cluster", bytes(16))
    directory = LogDirectory(bench.env, bench.disk, identity, lambda topic: LogConfig({}), bench.failures.append)
    opened: list[StorageError | None] = []
    directory.open(opened.append)
    for _ in range(events):
        if not opened:
            bench.scheduler.step()
    if not opened:
        assert bench.wait(lambda done: directory.close(7, done)) is None
        bench.settle()
        assert not bench.files.exists(CLEAN_SHUTDOWN)
    bench.crash()
    found = bench.start()
    assert [found.logs["t", number].start_offset for number in range(3)] == [3, 3, 3]
    assert [found.logs["t", number].end_offset for number in range(3)] == [5, 5, 5]
    assert bench.failures == []
