"""Tests for the grouping of appends into writes, and for reads of the newest batches from memory."""

from collections.abc import Callable, Sequence
from random import Random

import pytest
from tests.support.kafka_logs import START_MS, LogBench, batch, whole_batches

from lab.simulation.engine.disk.device import VirtualDisk
from quorate.common.disk import Done, Operation, Write
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.tail_cache import CACHE_BYTES_MAX, CHUNK_BYTES_MAX

ALL = 1 << 40


def append(log: PartitionLog, count: int = 1, size: int = 10) -> int:
    return log.append_as_leader(batch(count, size=size), 0, START_MS).first_offset


def test_appends_of_one_iteration_are_one_submission_with_one_write_per_log(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = LogBench()
    logs = [bench.log("t", number) for number in range(3)]
    for log in logs:
        append(log)
    bench.settle()
    submitted: list[Sequence[Operation]] = []
    submit = VirtualDisk.submit

    def record(disk: VirtualDisk, operations: Sequence[Operation], done: Done) -> None:
        submitted.append(operations)
        submit(disk, operations, done)

    monkeypatch.setattr(VirtualDisk, "submit", record)
    for log in logs * 4:
        append(log)
    bench.settle(100)
    (writes,) = submitted
    assert [each.path for each in writes if isinstance(each, Write)] == [log.segments.active.path for log in logs]
    assert [log.written_offset for log in logs] == [5, 5, 5]


def test_failing_callback_does_not_stall_the_other_logs() -> None:
    bench = LogBench()
    first, second = bench.log("t", 0), bench.log("t", 1)
    for log in (first, second):
        append(log)
    bench.settle()

    def fail() -> None:
        raise RuntimeError

    first.tasks.subscribe(fail)
    for log in (first, second):
        append(log)
    with pytest.raises(RuntimeError):
        bench.settle()
    bench.settle()
    assert second.written_offset == 2


def test_readers_share_written_batches() -> None:
    bench = LogBench()
    log = bench.log()
    append(log, 3)
    assert log.read_tail(0, ALL, ALL) is None
    bench.settle(100)
    one, other = log.read_tail(0, ALL, ALL), log.read_tail(0, 3, 1000)
    assert one == (bench.fetch(log, 0), 3)
    assert other is not None
    assert one[0] is other[0]


@pytest.mark.parametrize("seed", range(5))
def test_tail_equals_the_file(seed: int) -> None:
    random, bench = Random(seed), LogBench(seed, segment_bytes=4000)
    log = bench.log()
    hits = 0
    for _ in range(200):
        for _ in range(random.randrange(4)):
            append(log, random.randint(1, 3), random.randrange(50))
        if random.random() < 0.1:
            bench.truncate(log, max(log.end_offset - random.randrange(8), 0))
            append(log, 2, random.randrange(50))
        bench.settle(random.choice((0, 50)))
        offset = max(log.written_offset - random.randrange(12), 0)
        below, max_bytes = min(offset + random.randrange(16), log.written_offset), random.randrange(1000)
        found = log.read_tail(offset, below, max_bytes)
        if found is not None:
            hits += 1
            data = bench.fetch(log, offset, max_bytes, below, at_least_one=False)
            assert found == (data, whole_batches(data)[-1].next_offset)
    assert hits > 30


@pytest.mark.parametrize(
    "event",
    [
        lambda bench: bench.directory.delete(bench.log()),
        lambda bench: bench.log().increment_start_offset(1),
        lambda bench: bench.log().truncate_fully(0),
        lambda bench: bench.log().volume.close(),
        lambda bench: append(bench.log(), size=CHUNK_BYTES_MAX),
    ],
    ids=["deletion", "start offset", "truncation", "offline", "large batch"],
)
def test_tail_is_not_served_after(event: Callable[[LogBench], object]) -> None:
    bench = LogBench()
    log = bench.log()
    append(log)
    bench.settle(100)
    append(log)
    event(bench)
    bench.settle(100)
    assert log.read_tail(0, ALL, ALL) is None


def test_logs_share_one_memory_limit() -> None:
    bench = LogBench()
    logs = [bench.log("t", number) for number in range(20)]
    for _ in range(8):
        for log in logs:
            append(log, size=50_000)
        bench.settle(100)
    cached = [found for log in logs for offset in range(8) if (found := log.read_tail(offset, offset + 1, ALL))]
    assert CACHE_BYTES_MAX * 0.4 < sum(len(data) for data, _ in cached) <= CACHE_BYTES_MAX
    assert all(log.read_tail(7, ALL, ALL) for log in logs)
