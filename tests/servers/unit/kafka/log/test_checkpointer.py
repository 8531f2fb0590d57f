"""Tests for the recovery point inside the active segment: when it advances, and how recovery resumes from it."""

from collections.abc import Callable
from random import Random
from typing import Any

import pytest
from tests.support.kafka_logs import START_MS, LogBench, batch

from quorate.common.disk import Done, Operation, Remove, Truncate, Write
from quorate.errors import StorageError
from quorate.servers.kafka.log.damage import DamageError
from quorate.servers.kafka.log.file_names import ABORTED, INDEX, LOG, MANIFEST, SNAPSHOT, TIME_INDEX, path_of
from quorate.servers.kafka.log.integrity import checkpointer
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.scanner import SegmentScanner
from quorate.servers.kafka.log.schedule import Schedule
from quorate.servers.kafka.protocol.batches import CONTROL, TRANSACTIONAL, Record, build

TICK_MS = 6000
"""Enough time for one pass of the checkpointer."""


class Bench(LogBench):
    """A directory whose checkpointer syncs every log that has new records."""

    schedule = Schedule(recovery_bytes=0, scrub_rate=0)

    def __init__(self, seed: int = 1, **values: Any) -> None:
        super().__init__(seed, **{"index_interval_bytes": 300, **values})
        self.random = Random(seed)

    def fill(self, log: PartitionLog, count: int, epoch: int = 0) -> None:
        """Append plain, idempotent and transactional batches and markers, and commit them."""
        for _ in range(count):
            producer, time = self.random.choice((-1, 1, 2, 3)), START_MS + log.end_offset + self.random.randint(0, 9)
            state = log.producers.states.get(producer)
            header: dict[str, Any] = {"producer_id": producer, "producer_epoch": 0}
            if producer < 0:
                data = batch(2, time=time)
            elif state is not None and state.txn_first_offset >= 0 and self.random.random() < 0.5:
                marker = Record(self.random.randint(0, 1).to_bytes(4), bytes(6), time)
                data = build([marker], attributes=TRANSACTIONAL | CONTROL, **header)
            else:
                header["base_sequence"] = state.next_sequence if state else 0
                data = batch(2, time=time, attributes=TRANSACTIONAL * (producer > 1), **header)
            log.append_as_leader(data, epoch, time, client=False)
        self.settle(20)
        log.high_watermark = log.end_offset

    def restart(self, power_lost: bool = False) -> PartitionLog:
        self.crash(power_lost)
        self.start()
        return self.log()

    def execute(self, operation: Operation) -> None:
        assert self.wait(lambda done: self.disk.submit([operation], done)) is None

    def snapshots(self) -> list[int]:
        return sorted([int(name[:20]) for name in self.files.list("t-0") if name.endswith(SNAPSHOT)])


@pytest.fixture
def scanned(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The file position of each read by a scanner."""
    positions: list[int] = []
    read = SegmentScanner._read

    def record(self: SegmentScanner, position: int, length: int) -> Any:
        positions.append(position)
        return read(self, position, length)

    monkeypatch.setattr(SegmentScanner, "_read", record)
    return positions


def state_of(bench: Bench, log: PartitionLog) -> object:
    """Return everything that recovery must rebuild."""
    bench.settle(20)
    segment = log.segments.active
    producers = {
        producer: (state.next_sequence, state.txn_first_offset) for producer, state in log.producers.states.items()
    }
    times = range(START_MS, START_MS + log.end_offset, 37)
    found = [bench.wait(lambda done, time=time: log.offset_for_time(time, done)).offset for time in times]  # type: ignore[misc]
    aborted = path_of("t-0", segment.base_offset, ABORTED)
    transactions = bench.disk.read(aborted) if bench.files.exists(aborted) else b""
    offsets = [each.base_offset for each in bench.all_batches(log, 1000)]
    return segment.size, segment.highest_time(), log.epochs.entries(), producers, found, transactions, offsets


@pytest.mark.slow
@pytest.mark.parametrize("power_lost", [False, True])
@pytest.mark.parametrize("clean", [False, True], ids=["checkpoint", "clean stop"])
def test_recovery_resumes_inside_the_active_segment(scanned: list[int], power_lost: bool, clean: bool) -> None:
    bench = Bench()
    log = bench.log()
    for epoch in range(0, 6, 2):
        bench.fill(log, 100, epoch)
        if clean:
            bench.stop()
            log = bench.start().logs["t", 0]
        else:
            bench.settle(TICK_MS)
        synced = log.segments.active.size
        bench.fill(log, 20, epoch)
        bench.fill(log, 20, epoch + 1)
        bench.wait(bench.directory._volume.flush(log.segments.active.path))
        expected = state_of(bench, log)
        for _ in range(2):
            scanned.clear()
            log = bench.restart(power_lost)
            assert min(scanned) > synced - 1000
            assert state_of(bench, log) == expected
            assert not log.damaged
    bench.stop()
    scanned.clear()
    log = bench.start().logs["t", 0]
    assert min(scanned) > log.segments.active.size - 1000, "the indexes match the manifest"
    assert state_of(bench, log) == expected


def test_limit_applies_to_the_sum_and_syncs_are_spread(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Bench, "schedule", Schedule(recovery_bytes=400_000, scrub_rate=0))
    bench = Bench()
    logs = [bench.log("t", number) for number in range(30)]
    for log in logs:
        bench.fill(log, 5)
    bench.settle(TICK_MS)
    assert not any(log.recovery_point.synced_prefix for log in logs), "nothing is synced below the limit"

    for log in logs[:20]:
        bench.fill(log, 10)
    flush, running, peaks = type(bench.disk).flush, set[str](), []

    def count(disk: Any, path: str, done: Done) -> None:
        def finish(error: StorageError | None) -> None:
            running.discard(path)
            done(error)

        if path.startswith("t-"):
            running.add(path)
            peaks.append(len(running))
        flush(disk, path, finish)

    monkeypatch.setattr(type(bench.disk), "flush", count)
    bench.settle(TICK_MS)
    assert 360_000 < sum([log.recovery_point.recovery_cost for log in logs]) <= 400_000
    assert not any(log.recovery_point.synced_prefix for log in logs[20:]), "the smallest logs are left"
    assert max(peaks) <= 4
    peaks.clear()
    bench.settle(3 * TICK_MS)
    assert not peaks, "idle logs are not synced again"


def test_snapshots_do_not_pile_up() -> None:
    bench = Bench(segment_bytes=6000)
    log = bench.log()
    for _ in range(12):
        bench.fill(log, 20)
        bench.settle(TICK_MS)
        assert bench.snapshots() == [*(segment.base_offset for segment in log.segments.all[1:]), log.end_offset]
    assert len(log.segments.all) > 2


@pytest.mark.parametrize("power_lost", [False, True])
@pytest.mark.parametrize("events", [0, 3, 6, 9, 12, 15, 18, 100])
def test_truncation_below_the_recovery_point_lowers_it(power_lost: bool, events: int) -> None:
    """The truncation comes during or after a checkpoint. Other batches then take the same offsets and positions."""
    bench = Bench()
    log = bench.log()
    for _ in range(30):
        log.append_as_leader(batch(), 0, START_MS)
    bench.settle(20)
    task = log.tasks.run(checkpointer.checkpoint(log))
    for _ in range(events):
        if not task.done:
            bench.scheduler.step()
    bench.truncate(log, 10)
    for sequence in range(20):
        log.append_as_leader(batch(producer_id=1, producer_epoch=0, base_sequence=sequence), 1, START_MS)
    bench.settle(100)
    bench.wait(bench.directory._volume.flush(log.segments.active.path))
    log = bench.restart(power_lost)
    assert log.epochs.entries() == [(0, 0), (1, 10)]
    assert log.producers.states[1].next_sequence == 20
    assert not log.damaged


def flip(position: int) -> Callable[[str, bytes], Operation]:
    return lambda path, content: Write(path, position % len(content), [bytes([content[position] ^ 64])])


DAMAGES: dict[str, Callable[[str, bytes], Operation]] = {
    "deleted": lambda path, content: Remove(path),
    "cut": lambda path, content: Truncate(path, len(content) // 2),
    "first byte": flip(0),
    "last time": flip(-6),
    "last byte": flip(-1),
}


@pytest.mark.parametrize("suffix", [INDEX, TIME_INDEX, ABORTED, SNAPSHOT, MANIFEST])
@pytest.mark.parametrize("damage", DAMAGES)
def test_damage_to_other_files_loses_nothing(suffix: str, damage: str) -> None:
    bench = Bench()
    log = bench.log()
    bench.fill(log, 60)
    bench.settle(TICK_MS)
    expected = state_of(bench, log)
    path = f"t-0/{suffix}" if suffix == MANIFEST else path_of("t-0", log.end_offset * (suffix == SNAPSHOT), suffix)
    bench.execute(DAMAGES[damage](path, bench.disk.read(path)))
    log = bench.restart()
    assert state_of(bench, log) == expected
    assert not log.damaged


@pytest.mark.parametrize("damage", ["deleted", "cut", "last byte"])
def test_loss_of_synced_records_is_not_a_torn_tail(damage: str) -> None:
    bench = Bench()
    log = bench.log()
    bench.fill(log, 60)
    log.high_watermark, end = 0, log.end_offset
    bench.settle(TICK_MS)
    path = log.segments.active.path
    bench.execute(DAMAGES[damage](path, bench.disk.read(path)))
    assert bench.restart().health.expected_end == end


@pytest.mark.parametrize("position", [7, 11, 15, 16, 19, 70], ids=str)
def test_damage_before_the_recovery_point_is_not_served_or_forgotten(position: int) -> None:
    """The bit is in the base offset, length, leader epoch, magic, CRC or records of the second batch."""
    bench = Bench()
    log = bench.log()
    bench.fill(log, 60)
    bench.settle(TICK_MS)
    first = bench.all_batches(log)[0]
    path = path_of("t-0", 0, LOG)
    bench.execute(flip(first.size + position)(path, bench.disk.read(path)))
    log = bench.restart()
    assert len(bench.fetch(log, 0)) == first.size
    with pytest.raises(DamageError):
        bench.fetch(log, first.next_offset)
    bench.fill(log, 5)
    bench.settle(TICK_MS)
    assert bench.restart().damaged
