"""Tests for the offset checkpoint files in a log directory."""

import pytest
from tests.support.kafka_logs import START_MS, LogBench, batch

from quorate.kafka.log import directory
from quorate.kafka.log.checkpoints import pack_offsets, unpack_offsets
from quorate.kafka.log.file_names import RECOVERY_POINTS, START_OFFSETS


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
