"""Tests that a coordinator serves only after it has replayed its whole log, and starts again after an error."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from tests.servers.unit.kafka.client_requests import batch
from tests.support.kafka_nodes import Nodes

from quorate.errors import RemoteProtocolError, StorageError
from quorate.servers.kafka.coordinator.loader import BYTES_PER_TURN, RECORDS_PER_TURN, CoordinatorLoader
from quorate.servers.kafka.coordinator.turn_queue import TurnQueue
from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.protocol.batches import BatchHeader, Record

DATA = batch("a", "b")


class Bench:
    """A loader of a log that ends at the offset ``end``. The test completes each read, so it can make one fail."""

    def __init__(self, end: int = 2) -> None:
        self.nodes = Nodes(0)
        self.env = env = self.nodes.client_env
        self.reads: list[Callable[[object], None]] = []
        self.events: list[str] = []
        self.file = SimpleNamespace(read=lambda *arguments: self.reads.append(arguments[-1]))
        log = SimpleNamespace(topic="t", partition=0, start_offset=0, end_offset=end, read=self.file.read)
        replica: Any = SimpleNamespace(log=log, consumers={}, partition=SimpleNamespace(high_watermark=end))
        begin, loaded = lambda: self.events.append("begin"), lambda: self.events.append("loaded")
        self.loader = CoordinatorLoader(env, TurnQueue(env), replica, 1 << 20, begin, self.replay, loaded)

    def replay(self, header: BatchHeader, record: Record) -> None:
        if record.value == b"invalid":
            raise RemoteProtocolError("invalid")
        self.events.append((record.value or b"").decode())

    def turn(self, action: Callable[[], None] = lambda: None) -> None:
        """Run one turn of the event loop."""
        self.nodes.client_env.machine.enter(self.env, action)

    def complete(self, result: object) -> None:
        self.turn()
        self.turn(lambda: self.reads.pop()(result))

    def find(self, length: int = 1) -> None:
        self.complete(SimpleNamespace(file=self.file, position=0, length=length))

    def read(self, data: bytes | StorageError) -> None:
        self.find()
        self.complete(data)


@pytest.mark.parametrize("fault", ["log", "disk", "checksum"])
@pytest.mark.parametrize("stopped", [False, True])
def test_error_restarts_the_load_after_a_backoff(fault: str, stopped: bool) -> None:
    bench = Bench()
    if fault == "log":
        bench.complete(KafkaError(ErrorCode.KAFKA_STORAGE_ERROR))
    else:
        bench.read(StorageError("cannot read") if fault == "disk" else DATA.replace(b"\2b\0", b"\2c\0"))
    bench.nodes.advance(0.9)
    assert (bench.events, bench.reads) == (["begin"], [])
    if stopped:
        bench.loader.stop()
    bench.nodes.advance(0.2)
    if not stopped:
        bench.read(DATA)
    assert bench.events[1:] == ([] if stopped else ["begin", "a", "b", "loaded"])


def test_invalid_record_is_skipped() -> None:
    bench = Bench(3)
    bench.read(batch("a", "invalid", "b"))
    assert bench.events == ["begin", "a", "b", "loaded"]


def test_load_ends_if_compaction_has_removed_the_last_records() -> None:
    bench = Bench(5)
    bench.read(DATA)
    assert bench.events == ["begin", "a", "b"]
    bench.find(length=0)
    assert bench.events[3:] == ["loaded"]


@pytest.mark.parametrize(
    ("value", "count"), [("a", RECORDS_PER_TURN), ("a" * (BYTES_PER_TURN // 2), 2)], ids=["many", "large"]
)
@pytest.mark.parametrize("stopped", [False, True])
def test_long_log_is_replayed_in_several_turns(value: str, count: int, stopped: bool) -> None:
    bench = Bench(count + 1)
    bench.read(batch(*[value] * (count + 1)))
    assert len(bench.events) == 1 + count
    if stopped:
        bench.loader.stop()
    bench.nodes.advance(0.001)
    assert bench.events[1 + count :] == ([] if stopped else [value, "loaded"])


def test_stopped_loader_does_not_begin() -> None:
    bench = Bench()
    bench.loader.stop()
    bench.turn()
    assert bench.events == []


@pytest.mark.parametrize("found", [False, True])
def test_stopped_loader_ignores_the_result_of_its_read(found: bool) -> None:
    bench = Bench()
    bench.turn()
    if found:
        bench.find()
    bench.loader.stop()
    bench.complete(StorageError("closed") if found else KafkaError(ErrorCode.KAFKA_STORAGE_ERROR))
    bench.nodes.advance(2)
    assert bench.events == ["begin"]
