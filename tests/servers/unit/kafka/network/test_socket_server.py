"""Tests for a client connection of ``SocketServer``: response order, backpressure, limits and timeouts."""

import pytest
from tests.servers.unit.kafka.network.fake_client import Client, frame
from tests.support.clock import Clock

from quorate.common.time_units import MILLISECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.network.counters import FETCH_CONSUMER, FETCH_FOLLOWER
from quorate.servers.kafka.network.request import Request
from quorate.servers.kafka.network.socket_server import SocketServer
from quorate.servers.kafka.protocol import Api

pytestmark = pytest.mark.slow

SETTINGS = {
    "socket.request.max.bytes": 1000,
    "queued.max.request.bytes": -1,
    "connections.max.idle.ms": 600_000,
    "max.connections": 5,
    "max.connections.per.ip": 3,
}


class Bench:
    def __init__(self, **settings: int) -> None:
        self.env = Clock()
        config = ServerConfig(1, voters={}, log_dirs=["data"], values=SETTINGS | settings)
        self.run: list[Request] = []
        """The requests that were dispatched since the last ``take_dispatched``."""
        self.connections = SocketServer(self.env, config, self.run.append)

    def client(self, host: str = "127.0.0.1") -> Client:
        return Client(self.connections, host)

    def take_dispatched(self) -> list[Request]:
        run = list(self.run)
        self.run.clear()
        return run


def ids(requests: list[Request]) -> list[int]:
    return [request.header.correlation_id for request in requests]


def test_request_waits_for_the_previous_response() -> None:
    bench = Bench()
    client = bench.client()
    client.handler.received(frame(Api.METADATA, 1, 1) + frame(Api.METADATA, 1, 2) + frame(Api.METADATA, 1, 3))
    (first,) = bench.take_dispatched()
    held_back = not client.reading
    assert held_back
    first.send((b"one",))
    bench.env.go()
    (second,) = bench.take_dispatched()
    second.send((b"two", b"2"))
    bench.env.go()
    assert client.take_sent() == b"onetwo2"
    assert client.reading
    assert ids(bench.take_dispatched()) == [3]


def test_produce_requests_are_pipelined_and_responses_stay_in_order() -> None:
    bench = Bench()
    client = bench.client()
    client.handler.received(frame(Api.PRODUCE, 7, 1) + frame(Api.PRODUCE, 7, 2) + frame(Api.METADATA, 1, 3))
    first, second = bench.take_dispatched()
    second.send((b"two",))
    assert client.take_sent() == b""
    first.send((b"one",))
    assert client.take_sent() == b"onetwo"
    bench.env.go()
    (third,) = bench.take_dispatched()
    client.handler.received(frame(Api.PRODUCE, 7, 4))
    assert bench.take_dispatched() == []
    third.send(())
    bench.env.go()
    assert ids(bench.take_dispatched()) == [4]


def test_consumer_fetch_keeps_waiting_when_another_request_arrives() -> None:
    bench = Bench()
    client = bench.client()
    client.handler.received(frame(Api.FETCH, 4, 1))
    (fetch,) = bench.take_dispatched()
    fetch.kind = FETCH_CONSUMER
    fetch.force_complete = lambda: fetch.send((b"nothing",))
    client.handler.received(frame(Api.METADATA, 1, 2))
    assert client.take_sent() == b""
    assert bench.take_dispatched() == []
    fetch.send((b"records",))
    bench.env.go()
    assert client.take_sent() == b"records"
    assert ids(bench.take_dispatched()) == [2]


def test_consumer_fetch_holds_back_other_requests_for_a_minute_at_most() -> None:
    """The broker does not read meanwhile, so it would not notice that the client has disconnected."""
    bench = Bench()
    client = bench.client()
    client.handler.received(frame(Api.FETCH, 4, 1))
    (fetch,) = bench.take_dispatched()
    fetch.kind = FETCH_CONSUMER
    fetch.force_complete = lambda: fetch.send((b"nothing",))
    bench.env.go(100_000)
    client.handler.received(frame(Api.METADATA, 1, 2))
    bench.env.go(59_000)
    assert client.take_sent() == b""
    bench.env.go(12_000)
    assert client.take_sent() == b"nothing"
    assert client.reading
    assert ids(bench.take_dispatched()) == [2]


def test_follower_fetch_completes_when_another_request_arrives() -> None:
    bench = Bench()
    client = bench.client()
    client.handler.received(frame(Api.FETCH, 4, 1))
    (fetch,) = bench.take_dispatched()
    fetch.kind = FETCH_FOLLOWER
    fetch.force_complete = lambda: fetch.send((b"nothing",))
    client.handler.received(frame(Api.METADATA, 1, 2))
    assert client.take_sent() == b"nothing"
    assert ids(bench.take_dispatched()) == [2]


def test_stream_can_be_split_at_any_byte() -> None:
    bench = Bench()
    stream = b"".join(frame(Api.METADATA, 1, number, b"x" * number) for number in range(40))
    for size in (1, 2, 3, 5, 11, 64):
        client = bench.client()
        for at in range(0, len(stream), size):
            client.handler.received(stream[at : at + size])
            for request in bench.take_dispatched():
                assert request.frame[request.body_offset :] == b"x" * request.header.correlation_id
                request.send((request.header.correlation_id.to_bytes(1),))
            bench.env.go()
        while (left := bench.take_dispatched()) != []:
            for request in left:
                request.send((request.header.correlation_id.to_bytes(1),))
            bench.env.go()
        assert client.take_sent() == bytes(range(40))
        client.abort()
        bench.env.go()


@pytest.mark.parametrize("length", [0, -1, 1001, 0x16030100])
def test_invalid_frame_length_closes_the_connection(length: int) -> None:
    client = Bench().client()
    with pytest.raises(RemoteProtocolError):
        client.handler.received(length.to_bytes(4, signed=True))


def test_requests_pause_while_the_client_does_not_read() -> None:
    bench = Bench()
    client = bench.client()
    client.handler.writing_paused()
    assert not client.reading
    client.handler.received(frame(Api.METADATA, 1, 1))
    assert bench.take_dispatched() == []
    client.handler.writing_resumed()
    bench.env.go()
    assert ids(bench.take_dispatched()) == [1]
    assert client.reading


def test_request_is_cancelled_when_its_client_disconnects() -> None:
    bench = Bench()
    client = bench.client()
    client.handler.received(frame(Api.FETCH, 4, 1))
    (request,) = bench.take_dispatched()
    cancelled = []
    request.on_cancel = lambda: cancelled.append(1)
    client.abort()
    bench.env.go()
    assert cancelled == [1]
    request.send((b"late",))
    assert client.take_sent() == b""


def test_idle_stalled_and_waiting_clients_time_out() -> None:
    bench = Bench()
    silent, half, waiting = bench.client("10.0.0.1"), bench.client(), bench.client()
    half.handler.received(b"\0\0\0\x20\0")
    waiting.handler.received(frame(Api.FETCH, 4, 1))
    bench.env.go(59_000)
    assert half.open
    bench.env.go(12_000)
    assert [client.open for client in (silent, half, waiting)] == [True, False, True]
    bench.env.go(600_000)
    assert [client.open for client in (silent, waiting)] == [False, False]


def test_client_that_reads_nothing_for_a_minute_is_disconnected() -> None:
    bench = Bench()
    stuck, slow = bench.client(), bench.client()
    stuck.unread = slow.unread = 1 << 20
    for _ in range(9):
        slow.unread -= 100
        bench.env.go(10_000)
    assert [stuck.open, slow.open] == [False, True]


def test_connection_limits_are_enforced() -> None:
    bench = Bench()
    clients = [bench.client() for _ in range(4)]
    assert [client.open for client in clients] == [True, True, True, False]
    others = [bench.client("10.0.0.9") for _ in range(3)]
    assert [client.open for client in others] == [True, True, False]
    clients[0].abort()
    bench.env.go()
    assert bench.client().open


def test_requests_wait_until_the_broker_is_ready() -> None:
    bench = Bench()
    bench.connections.serving = False
    client = bench.client()
    client.handler.received(frame(Api.METADATA, 1, 1))
    bench.env.go(1000)
    assert bench.take_dispatched() == []
    bench.connections.serve()
    bench.env.go()
    assert ids(bench.take_dispatched()) == [1]
    assert client.reading


def test_error_in_a_queued_request_closes_the_connection() -> None:
    bench = Bench()
    client, other = bench.client(), bench.client()
    client.handler.received(frame(Api.METADATA, 1, 1) + b"\0\0\0\x0a" + b"\x7f" * 10)
    (first,) = bench.take_dispatched()
    first.send((b"one",))
    bench.env.go()
    assert [client.open, other.open] == [False, True]


@pytest.mark.parametrize("clients", [1, 50])
def test_many_expensive_requests_do_not_starve_timers(clients: int) -> None:
    """Each request takes a millisecond. A controller that ran 100 per client in a row would lose its leadership."""
    bench = Bench(**{"max.connections": clients})
    env = bench.env
    ran: list[int] = []

    def run(request: Request) -> None:
        env.spend(1)
        ran.append(request.header.correlation_id)
        request.send(())

    bench.connections.run = run
    before: list[int] = []
    env.call_at(env.now() + 100 * MILLISECOND, lambda: before.append(len(ran)))
    senders = [bench.client(f"10.0.0.{number}") for number in range(clients)]
    for client in senders:
        client.handler.received(b"".join(frame(Api.METADATA, 1, number) for number in range(1000 // clients)))
    env.go(5000)
    assert 0 < before[0] < 200
    assert sorted(ran) == sorted(list(range(1000 // clients)) * clients)
    assert all(client.reading for client in senders)


def test_deferred_request_holds_back_the_next_produce() -> None:
    bench = Bench()
    order: list[int] = []

    def run(request: Request) -> None:
        number = request.header.correlation_id
        order.append(number)
        request.connection.defer(lambda: order.append(-number))

    bench.connections.run = run
    client = bench.client()
    client.handler.received(frame(Api.PRODUCE, 7, 1) + frame(Api.PRODUCE, 7, 2))
    assert (order, client.reading) == ([1], False)
    bench.env.go()
    assert (order, client.reading) == ([1, -1, 2, -2], True)


@pytest.mark.parametrize("limit", [1, 1000])
def test_incomplete_requests_share_one_limit(limit: int) -> None:
    """A limit below ``socket.request.max.bytes`` is raised to that value."""
    bench = Bench(**{"queued.max.request.bytes": limit})
    data = frame(Api.PRODUCE, 7, 1, bytes(900))
    large, small, leaving = bench.client(), bench.client(), bench.client()
    leaving.handler.received(data[:400])
    leaving.close()
    bench.env.go()
    large.handler.received(data[:400])
    large.handler.received(data[400:800])
    assert (large.open, small.open) == (True, True)
    for _ in range(5):
        small.handler.received(data[:300])
        assert (large.open, small.open) == (False, True)
        small.handler.received(data[300:])
        bench.env.go()
    assert len(bench.take_dispatched()) == 5
