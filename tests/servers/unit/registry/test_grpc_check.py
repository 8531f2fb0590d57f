"""``GrpcCheck`` against scripted HTTP/2 responses."""

import gc
from unittest.mock import Mock

import pytest

from quorate.common.time_units import SECOND
from quorate.servers.registry.health.grpc import GrpcCheck


def frame(kind: int, flags: int, stream: int, body: bytes = b"") -> bytes:
    return len(body).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + body


SETTINGS = frame(4, 0, 0)
SERVING = frame(1, 4, 1, b"\x88") + frame(0, 0, 1, b"\0\0\0\0\x02\x08\x01") + frame(1, 5, 1, b"\0\x0bgrpc-status\x010")


def run_check(response: bytes) -> list[str | None]:
    """Return the results of a check that receives ``response`` in one piece."""
    results: list[str | None] = []
    env = Mock(now=lambda: 0, connect=lambda *_: None, call_at=lambda *_: Mock())
    check = GrpcCheck(env, ("host", 1), "", "http", 1 * SECOND, results.append)
    check.connected(Mock())
    check.received(response)
    return results


@pytest.mark.slow
def test_a_finished_check_leaves_no_http2_state_for_the_garbage_collector() -> None:
    run_check(SETTINGS + SERVING)
    gc.collect()
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        assert run_check(SETTINGS + SERVING) == [None]
        gc.collect()
        names = {type(found).__name__ for found in gc.garbage if type(found).__module__.startswith(("h2.", "hpack."))}
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
    assert not names


def test_frames_after_a_complete_response_do_not_change_the_result() -> None:
    goaway, ping = frame(7, 0, 0, b"\x7f\xff\xff\xff\0\0\0\0"), frame(6, 0, 0, bytes(8))
    assert run_check(SETTINGS + SERVING + goaway + ping) == [None]
