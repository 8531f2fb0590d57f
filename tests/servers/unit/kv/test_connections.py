"""Client connections of the key-value server: stalled, slow and expensive requests."""

import tracemalloc
from collections.abc import Callable
from unittest.mock import Mock

import pytest
from tests.support.clock import Clock
from tests.support.fake_connection import FakeConnection

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.kv.protocol import wire
from quorate.servers.kv.server.connections import STALL_TIMEOUT
from quorate.servers.kv.server.server import KvServer
from quorate.servers.kv.server.service import KvService

LATE = 2 * STALL_TIMEOUT // MILLISECOND
STATUS = wire.request(1, wire.STATUS, b"")


def server_of(clock: Clock, describe: Callable[[], dict[str, object]]) -> KvServer:
    server = KvServer(clock, describe)
    server.service = KvService(clock, Mock(leading=False, applied=0), 0, server.flush)
    return server


@pytest.mark.parametrize("data", [b"", b"\0", STATUS[:-1], STATUS + STATUS[:6]])
def test_client_with_incomplete_request_is_disconnected(data: bytes) -> None:
    clock = Clock()
    server = server_of(clock, lambda: {"id": 1})
    handler = server.accept()
    connection = FakeConnection(clock, handler)
    if data:
        handler.received(data)
    clock.go(STALL_TIMEOUT // MILLISECOND // 2)
    assert connection.is_open()
    clock.go(LATE)
    assert not connection.is_open()
    assert server.connections == 0


@pytest.mark.parametrize("version", [1, 3, 5])
def test_another_protocol_version_is_rejected(version: int) -> None:
    clock = Clock()
    handler = server_of(clock, lambda: {"id": 1}).accept()
    connection = FakeConnection(clock, handler)
    handler.received(wire.request(1, wire.HELLO, wire.MAGIC + bytes((version,))))
    clock.go()
    reason = f"the client uses version {version} of the store's protocol, expected 4"
    assert connection.take() == wire.reply(1, wire.REFUSED, reason.encode())


def test_expensive_requests_do_not_starve_other_clients() -> None:
    clock = Clock()
    requests: list[int] = []

    def describe() -> dict[str, object]:
        clock.spend(8)
        requests.append(0)
        return {"id": 1}

    handler = server_of(clock, describe).accept()
    connection = FakeConnection(clock, handler)
    beats: list[int] = []
    clock.call_soon(lambda: beats.append(len(requests)))
    handler.received(STATUS * 50)
    assert not connection.is_reading()
    clock.go()
    assert beats[0] <= 3
    clock.go(1000)
    assert len(requests) == 50
    assert connection.sent.count(b'"id": 1') == 50
    assert connection.is_reading()


def test_queued_requests_are_not_copied_per_time_slice() -> None:
    clock = Clock()
    peaks: list[int] = []

    def describe() -> dict[str, object]:
        clock.spend(20)
        if tracemalloc.is_tracing():
            peaks.append(tracemalloc.get_traced_memory()[1])
            handler.closed("seen enough")
        return {"id": 1}

    handler = server_of(clock, describe).accept()
    FakeConnection(clock, handler)
    count = 20_000
    handler.received(STATUS * count)
    tracemalloc.start()
    try:
        clock.go()
    finally:
        tracemalloc.stop()
    assert peaks[0] < 4 * count, "a copy would take 8 bytes per request"


def test_idle_or_slow_client_stays_connected() -> None:
    clock = Clock()
    server = server_of(clock, lambda: {"id": 1})
    idle, slow = server.accept(), server.accept()
    connections = FakeConnection(clock, idle), FakeConnection(clock, slow)
    idle.received(STATUS)
    for byte in STATUS:
        slow.received(bytes((byte,)))
        clock.go(STALL_TIMEOUT // SECOND * 900)
    clock.go(10 * LATE)
    assert [connection.is_open() for connection in connections] == [True, True]
    assert connections[1].sent == connections[0].sent != b""
