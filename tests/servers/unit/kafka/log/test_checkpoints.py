"""Tests for the offset checkpoint files in a log directory."""

from collections.abc import Callable
from random import Random
from unittest.mock import Mock

import pytest
from tests.support.kafka_logs import START_MS, LogBench, batch

from quorate.servers.kafka.log import directory
from quorate.servers.kafka.log.checkpoints import pack_offsets, unpack_offsets, write_barrier
from quorate.servers.kafka.log.file_names import LOG, RECOVERY_POINTS, START_OFFSETS, path_of
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.schedule import Schedule


def test_offset_checkpoint_round_trip() -> None:
    offsets = {("orders", 0): 7, ("orders", 1): 0}
    assert unpack_offsets(pack_offsets(offsets)) == offsets


def test_empty_file_created_by_kafka_is_valid() -> None:
    assert unpack_offsets(b"") == {}


@pytest.mark.parametrize("content", [b"0\n", b"0\n1\n", b"1\n0\n", b"0\n1\norders 0\n", b"\0\0\0\0"])
def test_damaged_checkpoint_is_detected(content: bytes) -> None:
    assert unpack_offsets(content) is None


def test_empty_logs_that_skip_to_their_leaders_start_share_one_checkpoint(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = LogBench()
    logs = [bench.log(partition=number) for number in range(20)]
    packed: list[bytes] = []

    def pack(offsets: directory.Offsets) -> bytes:
        packed.append(pack_offsets(offsets))
        return packed[-1]

    monkeypatch.setattr(directory, "pack_offsets", pack)
    for log in logs:
        log.truncate_fully(7)
    bench.settle(3000)
    assert packed == [bench.disk.read(START_OFFSETS)]
    bench.crash(power_lost=True)
    bench.start()
    assert {(log.start_offset, log.end_offset, log.damaged) for log in bench.directory.logs.values()} == {(7, 7, False)}


@pytest.mark.parametrize("start", [0, 7])
def test_full_truncation_lowers_the_checkpointed_recovery_point(start: int) -> None:
    bench = LogBench(segment_bytes=200)
    for _ in range(3):
        bench.log().append_as_leader(batch(size=100), 0, START_MS)
    bench.stop()
    bench.start()
    bench.log().truncate_fully(start)
    bench.settle()
    assert unpack_offsets(bench.disk.read(RECOVERY_POINTS)) == {("t", 0): 0}


def synced_logs(seed: int = 1) -> tuple[LogBench, list[PartitionLog]]:
    """Return 20 logs of three segments each, whose recovery points of 2 are in the checkpoint."""
    bench = LogBench(seed, segment_bytes=200)
    for number in [*range(20)] * 3:
        bench.log(partition=number).append_as_leader(batch(size=100), 0, START_MS)
    bench.stop()
    bench.start()
    return bench, [*bench.directory.logs.values()]


@pytest.mark.parametrize("truncate", [PartitionLog.truncate, PartitionLog.truncate_fully])
def test_truncations_in_successive_turns_share_their_checkpoints(
    truncate: Callable[[PartitionLog, int], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    bench, logs = synced_logs()
    barriers = Mock(wraps=write_barrier)
    monkeypatch.setattr(directory, "write_barrier", barriers)
    monkeypatch.setattr(directory, "_LOGS_PER_MS", 1)
    for log in logs:
        truncate(log, 0)
        bench.settle(1)
    bench.settle()
    assert barriers.call_count <= 3
    assert set((unpack_offsets(bench.disk.read(RECOVERY_POINTS)) or {}).values()) == {0}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_no_file_is_truncated_before_its_recovery_point_is_lowered(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Periodic checkpoints, deletions and appends run among the truncations, and must not restore an old value."""
    monkeypatch.setattr(LogBench, "schedule", Schedule(recovery_points=1))
    monkeypatch.setattr(directory, "_LOGS_PER_MS", 4)
    bench, logs = synced_logs(seed)
    random = Random(seed)

    def check(step: str) -> None:
        for (topic, number), point in (unpack_offsets(bench.disk.read(RECOVERY_POINTS)) or {}).items():
            assert not point or bench.disk.exists(path_of(f"{topic}-{number}", point, LOG))

    bench.disk.on_step = check
    for number, log in enumerate(logs):
        bench.log("new", number)  # The next periodic checkpoint differs from the last one.
        bench.settle(random.choice([0, 1, 2, 3, 20]))
        if random.random() < 0.2:
            bench.directory.delete(log)
        else:
            log.truncate_fully(0)
            log.append_as_leader(batch(size=5), 1, START_MS)
    bench.stop()
    bench.disk.on_step = None
    bench.start()
    kept = [log for log in bench.directory.logs.values() if log.topic == "t"]
    assert {(log.end_offset, log.last_epoch, log.damaged) for log in kept} == {(1, 1, False)}


@pytest.mark.parametrize(("seed", "ends"), [(1, {7}), (2, {3, 7}), (3, {3, 7})])
def test_crash_while_logs_skip_ahead_is_no_loss(seed: int, ends: set[int]) -> None:
    """The shared checkpoint is written before the files of most of these logs have changed."""
    bench, logs = synced_logs(seed)
    for log in logs:
        log.truncate_fully(7)
    while bench.disk.exists(path_of("t-0", 0, LOG)):
        bench.scheduler.step()
    bench.crash()
    bench.start()
    assert {(log.end_offset, log.damaged) for log in bench.directory.logs.values()} == {(end, False) for end in ends}
