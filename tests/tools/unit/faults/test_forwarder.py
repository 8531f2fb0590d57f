"""The relay between a client and a server in another process."""

from tests.support.clock import Clock
from tests.support.fake_connection import FakeConnection

from quorate.common.environment import Handler
from quorate.faults.forwarder import Forwarder
from quorate.runtime.net.stream import WRITE_HIGH_WATER


def test_each_side_is_read_only_while_the_other_takes_data() -> None:
    clock, handlers = Clock(), list[Handler]()
    forwarder = Forwarder([handlers.append])
    client = FakeConnection(clock, forwarder)
    assert not client.is_reading()
    server = FakeConnection(clock, handlers[0])
    for source, handler, target in ((client, forwarder, server), (server, handlers[0], client)):
        assert source.is_reading()
        handler.received(bytes(WRITE_HIGH_WATER + 1))
        assert not source.is_reading()
        assert len(target.take()) == WRITE_HIGH_WATER + 1
        assert source.is_reading()


def test_the_requests_of_a_client_that_has_left_reach_the_server() -> None:
    clock, handlers = Clock(), list[Handler]()
    forwarder = Forwarder([handlers.append])
    FakeConnection(clock, forwarder)
    forwarder.received(b"request")
    forwarder.closed("closed by the peer")
    server = FakeConnection(clock, handlers[0])
    assert (server.take(), server.is_open()) == (b"request", False)


def test_the_client_is_disconnected_once_no_server_is_left_to_try() -> None:
    handlers = list[Handler]()
    client = FakeConnection(Clock(), Forwarder([handlers.append] * 2))
    handlers[0].closed("refused")
    assert client.is_open()
    handlers[1].closed("refused")
    assert not client.is_open()
