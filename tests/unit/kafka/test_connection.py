"""A client's connection: the order of answers, what holds requests back, and how it ends."""

from typing import Any

import pytest
from tests.support.clock import Clock
from tests.unit.kafka.clients import Client, frame

from quorate.common.environment import MILLISECOND
from quorate.errors import RemoteProtocolError
from quorate.kafka.network.request import Request
from quorate.kafka.network.socket_server import SocketServer
from quorate.kafka.protocol import Api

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
        self.settings = SETTINGS | settings
        self.run: list[Request] = []
        """Requests that were run and not looked at yet."""
        self.connections = SocketServer(self.env, self, self.run.append)  # type: ignore[arg-type]

    def get(self, name: str) -> Any:
        return self.settings[name]

    def client(self, host: str = "127.0.0.1") -> Client:
        return Client(self.connections, host)

    def ran(self) -> list[Request]:
        run = list(self.run)
        self.run.clear()
        return run


def ids(requests: list[Request]) -> list[int]:
    return [request.header.correlation_id for request in requests]


def test_a_request_waits_for_the_answer_of_the_one_before() -> None:
    bench = Bench()
    client = bench.client()
    client.handler.received(frame(Api.METADATA, 1, 1) + frame(Api.METADATA, 1, 2) + frame(Api.METADATA, 1, 3))
    (first,) = bench.ran()
    held_back = not client.reading
    assert held_back
    first.send((b"one",))
    bench.env.go()
    (second,) = bench.ran()
    second.send((b"two", b"2"))
    bench.env.go()
    assert client.heard() == b"onetwo2"
    assert client.reading
    assert ids(bench.ran()) == [3]


def test_produce_requests_do_not_wait_for_one_another_but_their_answers_keep_their_order() -> None:
    bench = Bench()
    client = bench.client()
    client.handler.received(frame(Api.PRODUCE, 7, 1) + frame(Api.PRODUCE, 7, 2) + frame(Api.METADATA, 1, 3))
    first, second = bench.ran()
    second.send((b"two",))
    assert client.heard() == b""
    first.send((b"one",))
    assert client.heard() == b"onetwo"
    bench.env.go()
    (third,) = bench.ran()
    client.handler.received(frame(Api.PRODUCE, 7, 4))
    assert bench.ran() == []
    third.send(())
    bench.env.go()
    assert ids(bench.ran()) == [4]


def test_a_request_that_only_waits_for_more_hurries_when_another_one_comes() -> None:
    bench = Bench()
    client = bench.client()
    client.handler.received(frame(Api.FETCH, 4, 1))
    (fetch,) = bench.ran()
    fetch.force_complete = lambda: fetch.send((b"nothing",))
    client.handler.received(frame(Api.METADATA, 1, 2))
    assert client.heard() == b"nothing"
    assert ids(bench.ran()) == [2]


def test_a_stream_may_be_cut_anywhere() -> None:
    bench = Bench()
    stream = b"".join(frame(Api.METADATA, 1, number, b"x" * number) for number in range(40))
    for size in (1, 2, 3, 5, 11, 64):
        client = bench.client()
        for at in range(0, len(stream), size):
            client.handler.received(stream[at : at + size])
            for request in bench.ran():
                assert request.frame[request.body_offset :] == b"x" * request.header.correlation_id
                request.send((request.header.correlation_id.to_bytes(1),))
            bench.env.go()
        while (left := bench.ran()) != []:
            for request in left:
                request.send((request.header.correlation_id.to_bytes(1),))
            bench.env.go()
        assert client.heard() == bytes(range(40))
        client.abort()
        bench.env.go()


@pytest.mark.parametrize("length", [0, -1, 1001, 0x16030100])
def test_an_impossible_length_ends_the_connection(length: int) -> None:
    client = Bench().client()
    with pytest.raises(RemoteProtocolError):
        client.handler.received(length.to_bytes(4, signed=True))


def test_nothing_is_run_for_a_client_that_does_not_read() -> None:
    bench = Bench()
    client = bench.client()
    client.handler.writing_paused()
    assert not client.reading
    client.handler.received(frame(Api.METADATA, 1, 1))
    assert bench.ran() == []
    client.handler.writing_resumed()
    bench.env.go()
    assert ids(bench.ran()) == [1]
    assert client.reading


def test_a_request_is_told_when_its_client_leaves() -> None:
    bench = Bench()
    client = bench.client()
    client.handler.received(frame(Api.FETCH, 4, 1))
    (request,) = bench.ran()
    told = []
    request.on_cancel = lambda: told.append(1)
    client.abort()
    bench.env.go()
    assert told == [1]
    request.send((b"late",))
    assert client.heard() == b""


def test_late_clients_are_dropped_and_waiting_ones_are_not() -> None:
    bench = Bench()
    silent, half, waiting = bench.client("10.0.0.1"), bench.client(), bench.client()
    half.handler.received(b"\0\0\0\x20\0")
    waiting.handler.received(frame(Api.FETCH, 4, 1))
    bench.env.go(59_000)
    assert half.open
    bench.env.go(12_000)
    assert [client.open for client in (silent, half, waiting)] == [True, False, True]
    bench.env.go(600_000)
    assert [client.open for client in (silent, waiting)] == [False, True]


def test_a_client_that_takes_nothing_for_a_minute_is_dropped() -> None:
    bench = Bench()
    stuck, slow = bench.client(), bench.client()
    stuck.unread = slow.unread = 1 << 20
    for _ in range(9):
        slow.unread -= 100
        bench.env.go(10_000)
    assert [stuck.open, slow.open] == [False, True]


def test_connections_are_counted() -> None:
    bench = Bench()
    clients = [bench.client() for _ in range(4)]
    assert [client.open for client in clients] == [True, True, True, False]
    others = [bench.client("10.0.0.9") for _ in range(3)]
    assert [client.open for client in others] == [True, True, False]
    clients[0].abort()
    bench.env.go()
    assert bench.client().open


def test_requests_wait_until_the_broker_serves() -> None:
    bench = Bench()
    bench.connections.serving = False
    client = bench.client()
    client.handler.received(frame(Api.METADATA, 1, 1))
    bench.env.go(1000)
    assert bench.ran() == []
    bench.connections.serve()
    bench.env.go()
    assert ids(bench.ran()) == [1]
    assert client.reading


def test_an_error_in_a_later_turn_ends_the_connection() -> None:
    bench = Bench()
    client, other = bench.client(), bench.client()
    client.handler.received(frame(Api.METADATA, 1, 1) + b"\0\0\0\x0a" + b"\x7f" * 10)
    (first,) = bench.ran()
    first.send((b"one",))
    bench.env.go()
    assert [client.open, other.open] == [False, True]


@pytest.mark.parametrize("clients", [1, 50])
def test_thousands_of_dear_requests_leave_time_for_others(clients: int) -> None:
    """Each takes a millisecond. A controller that ran a hundred of each client would lose the lead."""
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


def test_a_deferred_request_holds_back_the_next_produce() -> None:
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
    """A limit below socket.request.max.bytes counts as that."""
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
    assert len(bench.ran()) == 5
