"""Tests for ``AppendBatcher``: which appends wait, for how long, and in which order they run."""

from collections.abc import Sequence
from functools import partial

import pytest
from tests.servers.unit.kafka.client_requests import batch, begin_produce, one_node, produce, produce_result
from tests.servers.unit.kafka.network.fake_client import Client, frame
from tests.support import kafka_nodes
from tests.support.clock import Clock

from quorate.servers.consensus.batching import Batching
from quorate.servers.consensus.contract import NEVER
from quorate.servers.kafka.apis.busy_thresholds import DEFAULT_THRESHOLDS, BusyThresholds
from quorate.servers.kafka.apis.produce_batching import DELAY_MAX, SMALL, AppendBatcher
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.network.request import Request
from quorate.servers.kafka.network.socket_server import SocketServer
from quorate.servers.kafka.node import KafkaNode
from quorate.servers.kafka.protocol import Api, ErrorCode


class Bench:
    """Producers whose appends stay in flight until ``commit``."""

    def __init__(self, producers: int) -> None:
        self.env = Clock()
        self.batcher = AppendBatcher(self.env, DEFAULT_THRESHOLDS)
        self.appended: list[Request] = []
        self.route = "near"
        """The route of the next requests."""
        server = SocketServer(self.env, ServerConfig(1, voters={}, log_dirs=["data"], values=SETTINGS), self._run)
        self.clients = [Client(server) for _ in range(producers)]

    def _run(self, request: Request) -> None:
        self.batcher.submit(request, request, self.route, lambda: self.appended.append(request))

    def send(self, *producers: int) -> None:
        for producer in producers:
            self.clients[producer].handler.received(frame(Api.PRODUCE, 7, producer))

    def in_flight(self) -> list[int]:
        return [request.header.correlation_id for request in self.appended]

    def commit(self, failed: bool = False) -> None:
        appended, self.appended = self.appended, []
        for request in appended:
            if request in self.batcher.timed:
                self.batcher.replicated(request, not failed)
            self.batcher.completed(request)
            request.send(())
        self.env.go()

    def load(self, producers: Sequence[int], round_ms: int, rounds: int = 100) -> int:
        """Send rounds of requests, each of which takes ``round_ms`` to replicate. Return how many requests waited."""
        waited = 0
        for _ in range(rounds):
            for sent, producer in enumerate(producers, 1):
                self.send(producer)
                waited += len(self.appended) < sent
            while len(self.appended) < len(producers):
                self.env.go(1)
            self.env.go(round_ms)
            self.commit()
        return waited


SETTINGS = {
    "socket.request.max.bytes": 1000,
    "queued.max.request.bytes": -1,
    "connections.max.idle.ms": 600_000,
    "max.connections": 100,
    "max.connections.per.ip": 100,
}
MANY = range(16)


def busy() -> Bench:
    """Return a broker whose rounds have slowed down under load, and that has just answered all of its producers."""
    bench = Bench(len(MANY))
    bench.load([0], 1, rounds=1)
    assert bench.load(MANY, 5, rounds=50)
    return bench


def test_few_producers_never_wait_however_many_requests_they_pipeline() -> None:
    bench = Bench(3)
    bench.load([0], 1, rounds=1)
    assert bench.load([0, 1, 2] * 5, 5) == 0


def test_producers_of_a_lightly_loaded_broker_never_wait() -> None:
    bench = Bench(len(MANY))
    bench.load([0], 1, rounds=1)
    assert bench.load(MANY, 20) == 0


def test_producers_never_wait_if_rounds_are_as_slow_without_load() -> None:
    bench = Bench(len(MANY))
    bench.load([0], 5, rounds=1)
    assert bench.load(MANY, 5) == 0


def test_neither_a_failure_nor_a_round_on_another_route_counts_as_the_fastest() -> None:
    bench = Bench(len(MANY))
    bench.load([0], 1, rounds=1)
    bench.route = "far"
    bench.send(0)
    bench.commit(failed=True)
    assert bench.load(MANY, 5) == 0


def test_slow_route_does_not_delay_the_appends_of_another() -> None:
    bench = busy()
    bench.send(0)
    assert bench.in_flight() == []
    bench.route = "other"
    bench.send(1)
    assert bench.in_flight() == [0, 1]


def test_appends_of_a_busy_broker_run_together_when_the_last_producer_is_back() -> None:
    bench = busy()
    bench.send(0, *MANY[:-1])
    assert bench.in_flight() == []
    bench.send(MANY[-1])
    assert bench.in_flight() == [0, *MANY]


def test_only_one_append_waits_for_producers_that_have_left() -> None:
    bench = busy()
    bench.send(0)
    bench.env.go(20)
    assert bench.in_flight() == [0]
    bench.commit()
    bench.send(0)
    assert bench.in_flight() == [0]


@pytest.mark.parametrize("stalled_ms", [1000, 30])
def test_producers_of_a_stalled_partition_do_not_keep_delaying_others(stalled_ms: int) -> None:
    bench = busy()
    bench.send(*MANY[1:])
    bench.env.go(stalled_ms)
    bench.appended.clear()
    for _ in range(2):
        bench.send(0)
        bench.env.go(20)
        bench.commit()
    bench.send(0)
    assert bench.in_flight() == [0]


def test_delayed_append_runs_even_if_its_producer_has_disconnected() -> None:
    bench = busy()
    bench.send(0)
    bench.clients[0].close()
    assert bench.in_flight() == []
    bench.env.go(20)
    assert bench.in_flight() == [0]


@pytest.fixture
def delaying(monkeypatch: pytest.MonkeyPatch) -> kafka_nodes.Client:
    """A client of a real node that delays every small append. In virtual time, no load would make it do so."""

    class Always(Batching):
        def holds(self, waiting: int, in_flight: int, now: int) -> bool:
            if self.deadline == NEVER:
                self.deadline = now + DELAY_MAX
            if not waiting or now >= self.deadline:
                self.deadline = NEVER
            return self.deadline != NEVER

    monkeypatch.setattr(kafka_nodes, "KafkaNode", partial(KafkaNode, thresholds=BusyThresholds(appends_per_second=0)))
    monkeypatch.setattr("quorate.servers.kafka.apis.produce_batching._WINDOW", 0)
    monkeypatch.setattr("quorate.servers.kafka.apis.produce_batching.Batching", Always)
    return one_node("t")[1]


@pytest.mark.parametrize(("value", "acks"), [("x" * SMALL, -1), ("x", 1)], ids=["large", "acks=1"])
@pytest.mark.patches
def test_request_that_never_waits_overtakes_only_other_connections(
    delaying: kafka_nodes.Client, value: str, acks: int
) -> None:
    nodes = delaying.nodes
    other = kafka_nodes.Client(nodes, 1)
    delayed = begin_produce(delaying, "t", batch("a"))
    nodes.advance(0.001)
    assert produce(other, "t", batch(value), acks=acks)["base_offset"] == 0
    assert produce(delaying, "t", batch(value), acks=acks)["base_offset"] == 2
    assert produce_result(delayed())["base_offset"] == 1


@pytest.mark.patches
def test_delayed_append_does_not_reach_the_log_of_a_stopped_broker(delaying: kafka_nodes.Client) -> None:
    nodes = delaying.nodes
    broker = nodes.nodes[1].broker
    assert broker is not None
    log = broker.replicas.get("t", 0).log
    delayed = begin_produce(delaying, "t", batch("a"))
    nodes.advance(0.001)
    broker.replicas.stop()
    nodes.until(lambda: delayed() is not None)
    assert produce_result(delayed())["error_code"] == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert log.end_offset == 0
