"""A client whose requests wait behind a write that is not committed."""

import struct
from types import SimpleNamespace
from typing import cast

from tests.support.clock import Clock
from tests.support.line import Line
from tests.support.zookeeper_wire import path_watch_body, set_body

from quorate.common.jute import pack_buffer, pack_string
from quorate.zookeeper.config.request_settings import RequestSettings
from quorate.zookeeper.protocol.constants import Op
from quorate.zookeeper.server.connection import PENDING_MAX, ClientConnection
from quorate.zookeeper.server.server import Replication, Server


def request(op: int, body: bytes) -> bytes:
    return pack_buffer(struct.pack(">ii", 1, op) + body)


def connected() -> tuple[Clock, Server, ClientConnection, Line]:
    """A client of a follower that commits nothing."""
    clock = Clock()
    server = Server(clock, 1, RequestSettings(), 2000, (4000, 40_000), 0, 1000, lambda *_: None, lambda: None)
    server.follow(cast(Replication, SimpleNamespace(following=False)))
    client = server.accept()
    line = Line(clock, client)
    client.received(pack_buffer(struct.pack(">iqiq", 0, 0, 30_000, 0) + pack_buffer(bytes(16))))
    client.established(True)
    clock.go()
    return clock, server, client, line


def login(name: str) -> bytes:
    return request(Op.AUTH, bytes(4) + pack_string("digest") + pack_string(f"{name}:secret"))


def test_a_connection_waits_once_for_however_many_reasons() -> None:
    """Each place in the queue has it looked at again: two places became four, and so on."""
    clock, server, client, line = connected()
    reads = request(Op.EXISTS, path_watch_body("/")) * PENDING_MAX
    scan = request(Op.GET_ALL_CHILDREN_NUMBER, pack_string("/"))
    client.received(request(Op.SET_DATA, set_body("/", b"")) + reads + scan)
    for looks in range(1, 6):
        assert (server.stats.request_throttle_wait_count, line.is_reading()) == (looks, False)
        server.finished(0)
        clock.go()


def test_a_client_with_a_long_name_is_throttled_at_the_limit() -> None:
    _, server, client, line = connected()
    client.received(login("a" * 300) + request(Op.SYNC, pack_string("/")) * 1100)
    assert (server.outstanding, line.is_reading()) == (1001, False)


def test_the_names_of_a_client_are_bounded_together() -> None:
    clock, _, client, line = connected()
    for name in "abcdef":
        assert line.is_open()
        client.received(login(name * 3000))
        clock.go()
    assert not line.is_open()
