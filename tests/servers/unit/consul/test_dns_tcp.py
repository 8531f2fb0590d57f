"""The DNS server over TCP, with clients that send many queries and read slowly."""

import pytest
from tests.support.clock import Clock
from tests.support.fake_connection import FakeConnection

from quorate.common.time_units import MILLISECOND
from quorate.runtime.net.stream import WRITE_HIGH_WATER
from quorate.servers.consul.dns.frontend import Respond
from quorate.servers.consul.dns.tcp import CONNECTIONS_MAX, IDLE_TIMEOUT, QUERIES_PER_TURN, DnsTcpServer

pytestmark = pytest.mark.slow

LONG = 60_000
QUESTION = (5).to_bytes(2) + b"where"


def test_responses_are_generated_only_as_fast_as_the_client_reads() -> None:
    clock = Clock()
    server = DnsTcpServer(clock, lambda query, done: done(query + bytes(LONG - len(query))))
    handler = server.accept()
    connection = FakeConnection(clock, handler)
    handler.received(QUESTION * 500 + QUESTION[:3])
    clock.go()
    assert len(connection.sent) < WRITE_HIGH_WATER + 2 * LONG
    assert not connection.is_reading()
    received = 0
    while data := connection.take():
        received += len(data)
        clock.go()
    assert received == 500 * (LONG + 2)
    assert connection.is_reading()
    handler.received(QUESTION[3:])
    assert len(connection.take()) == LONG + 2
    clock.go(2 * IDLE_TIMEOUT // MILLISECOND)
    assert not connection.is_open()
    assert server.count == 0


def test_pipelined_queries_yield_to_other_work() -> None:
    clock = Clock()
    queries: list[bytes] = []

    def respond(query: bytes, done: Respond) -> None:
        queries.append(query)
        done(b"")

    handler = DnsTcpServer(clock, respond).accept()
    FakeConnection(clock, handler)
    handler.received(QUESTION * 1000)
    assert len(queries) == QUERIES_PER_TURN
    clock.go()
    assert len(queries) == 1000


def test_handler_exception_closes_the_connection() -> None:
    clock = Clock()

    def respond(query: bytes, done: Respond) -> None:
        raise ZeroDivisionError

    handler = DnsTcpServer(clock, respond).accept()
    connection = FakeConnection(clock, handler)
    handler.received(QUESTION)
    clock.go()
    assert not connection.is_open()


def test_connection_limit_of_one_address_leaves_room_for_others() -> None:
    class Other(FakeConnection):
        peer = ("10.0.0.8", 50000)

    clock = Clock()
    server = DnsTcpServer(clock, lambda query, done: done(query))
    connections = [FakeConnection(clock, server.accept()) for _ in range(CONNECTIONS_MAX)]
    assert not connections[-1].is_open()
    assert Other(clock, server.accept()).is_open()
    clock.go(2 * IDLE_TIMEOUT // MILLISECOND)
    assert server.count == 0
    assert FakeConnection(clock, server.accept()).is_open()
