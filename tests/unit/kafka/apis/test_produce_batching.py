"""Tests for ``AppendBatcher``: which appends wait, for how long, and in which order they run."""

from tests.support.clock import Clock
from tests.unit.kafka.network.fake_client import Client, frame

from quorate.kafka.apis.produce_batching import AppendBatcher
from quorate.kafka.config.server import ServerConfig
from quorate.kafka.network.request import Request
from quorate.kafka.network.socket_server import SocketServer
from quorate.kafka.protocol import Api


class Bench:
    """Producers whose appends stay in flight until ``commit``."""

    def __init__(self, producers: int) -> None:
        self.env = Clock()
        self.batcher = AppendBatcher(self.env)
        self.appended: list[Request] = []
        server = SocketServer(self.env, ServerConfig(1, voters={}, log_dirs=["data"], values=SETTINGS), self._run)
        self.clients = [Client(server) for _ in range(producers)]

    def _run(self, request: Request) -> None:
        self.batcher.submit(request, lambda: self.appended.append(request))

    def send(self, *producers: int) -> None:
        for producer in producers:
            self.clients[producer].handler.received(frame(Api.PRODUCE, 7, producer))

    def in_flight(self) -> list[int]:
        return [request.header.correlation_id for request in self.appended]

    def commit(self) -> None:
        appended, self.appended = self.appended, []
        for request in appended:
            self.batcher.completed(request)
            request.send(())
        self.env.go()


SETTINGS = {
    "socket.request.max.bytes": 1000,
    "queued.max.request.bytes": -1,
    "connections.max.idle.ms": 600_000,
    "max.connections": 100,
    "max.connections.per.ip": 100,
}
MANY = range(16)


def busy() -> Bench:
    """Return a broker that has just answered all of many producers."""
    bench = Bench(len(MANY))
    bench.send(*MANY)
    bench.env.go(20)
    assert bench.in_flight() == list(MANY)
    bench.commit()
    return bench


def test_few_producers_never_wait_however_many_requests_they_pipeline() -> None:
    bench = Bench(3)
    for _ in range(3):
        bench.send(*[0, 1, 2] * 20)
        assert bench.in_flight() == [0, 1, 2] * 20
        bench.commit()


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


def test_producers_of_a_stalled_partition_do_not_keep_delaying_others() -> None:
    bench = busy()
    bench.send(*MANY[1:])
    bench.env.go(1000)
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
    bench.env.go(20)
    assert bench.in_flight() == [0]
