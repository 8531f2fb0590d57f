"""Clients of the store that say nothing, or never end what they say."""

import tracemalloc

import pytest
from tests.support.clock import Clock
from tests.support.line import Line

from quorate.kv.protocol import wire
from quorate.kv.server.connections import STALLED_SECONDS
from quorate.kv.server.server import KvServer

LATE = 2 * STALLED_SECONDS * 1000
STATUS = wire.request(1, wire.STATUS, b"")


@pytest.mark.parametrize("said", [b"", b"\0", STATUS[:-1], STATUS + STATUS[:6]])
def test_a_client_that_leaves_a_request_unfinished_is_hung_up_on(said: bytes) -> None:
    clock = Clock()
    front = KvServer(clock, lambda: {"id": 1})
    handler = front.accept()
    line = Line(clock, handler)
    if said:
        handler.received(said)
    clock.go(STALLED_SECONDS * 1000 // 2)
    assert line.is_open()
    clock.go(LATE)
    assert not line.is_open()
    assert front.connections == 0


def test_dear_requests_of_one_client_leave_room_for_others() -> None:
    clock = Clock()
    asked: list[int] = []

    def describe() -> dict[str, object]:
        clock.spend(8)
        asked.append(0)
        return {"id": 1}

    handler = KvServer(clock, describe).accept()
    line = Line(clock, handler)
    beats: list[int] = []
    clock.call_soon(lambda: beats.append(len(asked)))
    handler.received(STATUS * 50)
    assert not line.is_reading()
    clock.go()
    assert beats[0] <= 3
    clock.go(1000)
    assert len(asked) == 50
    assert line.sent.count(b'"id": 1') == 50
    assert line.is_reading()


def test_requests_that_wait_are_not_copied_for_each_slice_of_time() -> None:
    clock = Clock()
    peaks: list[int] = []

    def describe() -> dict[str, object]:
        clock.spend(20)
        if tracemalloc.is_tracing():
            peaks.append(tracemalloc.get_traced_memory()[1])
            handler.closed("seen enough")
        return {"id": 1}

    handler = KvServer(clock, describe).accept()
    Line(clock, handler)
    count = 20_000
    handler.received(STATUS * count)
    tracemalloc.start()
    try:
        clock.go()
    finally:
        tracemalloc.stop()
    assert peaks[0] < 4 * count, "a copy takes 8 bytes for each request"


def test_a_client_that_is_idle_or_slow_stays() -> None:
    clock = Clock()
    front = KvServer(clock, lambda: {"id": 1})
    idle, slow = front.accept(), front.accept()
    lines = Line(clock, idle), Line(clock, slow)
    idle.received(STATUS)
    for byte in STATUS:
        slow.received(bytes((byte,)))
        clock.go(STALLED_SECONDS * 900)
    clock.go(10 * LATE)
    assert [line.is_open() for line in lines] == [True, True]
    assert lines[1].sent == lines[0].sent != b""
