"""Tests that a coordinator's write takes effect exactly if it is committed, in log order, with one result."""

import pytest
from tests.servers.unit.kafka.client_requests import fetch
from tests.servers.unit.kafka.coordinator.coordinator_bench import CoordinatorBench

from quorate.servers.kafka.coordinator.write_batcher import WriteBatcher
from quorate.servers.kafka.coordinator.writer import CoordinatorWriter, Records
from quorate.servers.kafka.protocol.batches import CONTROL, TRANSACTIONAL, BatchHeader, batches

GZIP = 1


class Bench(CoordinatorBench):
    """A writer of the topic ``t`` with a timeout of 100 ms. ``events`` are its callbacks, in order."""

    def __init__(self, *replicated: str, codec: int = 0) -> None:
        super().__init__(*replicated)
        self.writer = CoordinatorWriter(self.env, WriteBatcher(self.env), self.replica("t"), 100, codec)
        self.events: list[str] = []

    def queue(self, name: str, size: int = 1, count: int = 1) -> None:
        self.writer.write(
            [(name.encode(), bytes(size))] * count,
            lambda offset: self.events.append(f"{name} at {offset}"),
            lambda code: self.events.append(f"{name} {code.name}"),
            lambda: self.events.append(f"{name} dropped"),
        )

    def write(self, *names: str, size: int = 1, count: int = 1) -> None:
        def turn() -> None:
            for name in names:
                self.queue(name, size, count)

        self.run(turn)

    def write_marker(self) -> None:
        marker: Records = [(bytes(4), bytes(6))]
        self.writer.write_own_batch(
            marker,
            lambda offset: self.events.append(f"marker at {offset}"),
            lambda code: self.events.append(f"marker {code.name}"),
            attributes=TRANSACTIONAL | CONTROL,
            producer_id=7,
            producer_epoch=0,
        )

    def take(self) -> list[str]:
        events, self.events = self.events, []
        return events

    def batches(self) -> list[BatchHeader]:
        return [batch for _, batch in batches(fetch(self.client, "t", 0)["records"])]


def test_writes_share_batches_up_to_the_maximum_size() -> None:
    bench = Bench()
    bench.configure("t", "max.message.bytes", 4000)
    bench.write(*"abcde", size=600, count=2)
    assert bench.take() == [text for at, name in enumerate("abcde") for text in (f"{name} at {2 * at}", f"{name} NONE")]
    assert [batch.last_offset for batch in bench.batches()] == [3, 7, 9]
    bench.write("large", size=3500)
    bench.write("huge", size=4000)
    assert bench.take() == ["large at 10", "large NONE", "huge dropped", "huge UNKNOWN_SERVER_ERROR"]


def test_marker_follows_the_earlier_writes_and_is_not_compressed() -> None:
    bench = Bench(codec=GZIP)

    def turn() -> None:
        bench.queue("a")
        bench.write_marker()

    bench.run(turn)
    assert bench.take() == ["a at 0", "a NONE", "marker at 1", "marker NONE"]
    bench.configure("t", "compression.type", "uncompressed")
    bench.write("b")
    assert [batch.attributes & 7 for batch in bench.batches()] == [GZIP, 0, 0]


def test_writes_that_time_out_take_effect_in_order_when_they_are_committed() -> None:
    bench = Bench("t")
    for first in (0, 4):
        with bench.stalled():
            bench.write("a", count=2)
            bench.write("b")
            bench.advance(0.1)
            assert bench.take() == ["a COORDINATOR_NOT_AVAILABLE", "b COORDINATOR_NOT_AVAILABLE"]
            bench.write("c")
        assert bench.take() == [f"a at {first}", f"b at {first + 2}", f"c at {first + 3}", "c NONE"]
    assert not bench.replica("t").consumers


def test_write_that_the_partition_rejects_is_dropped() -> None:
    bench = Bench()
    bench.delete("t")
    bench.write("a")
    bench.run(bench.writer.close)
    assert bench.take() == ["a dropped", "a COORDINATOR_NOT_AVAILABLE"]


@pytest.mark.parametrize("deleted", [False, True])
def test_closed_writer_fails_each_write_once_and_applies_none(deleted: bool) -> None:
    bench = Bench("t")

    def close() -> None:
        bench.queue("queued")
        bench.writer.close()

    with bench.stalled():
        bench.write("late")
        bench.advance(0.1)
        bench.write("sent")
        bench.take()
        bench.run(close)
        assert bench.take() == ["sent NOT_COORDINATOR", "queued NOT_COORDINATOR"]
        bench.write("after")
        bench.run(bench.write_marker)
        assert bench.take() == ["after dropped", "after NOT_COORDINATOR", "marker NOT_COORDINATOR"]
        if deleted:
            bench.delete("t")
    assert bench.take() == []
    assert deleted or [key for key, _ in bench.stored("t")] == [b"late", b"sent"]


def test_rejected_write_does_not_block_the_later_ones() -> None:
    bench = Bench("t")
    bench.configure("t", "min.insync.replicas", 2)
    bench.nodes.stop(2)
    bench.advance(0.1)
    bench.write("a")
    assert bench.take() == ["a dropped", "a COORDINATOR_NOT_AVAILABLE"]
    bench.configure("t", "min.insync.replicas", 1)
    bench.write("b")
    assert bench.take() == ["b at 0", "b NONE"]
