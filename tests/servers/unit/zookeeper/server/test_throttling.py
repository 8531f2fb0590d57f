"""Throttling of a client whose requests are queued behind an uncommitted write."""

import struct
from types import SimpleNamespace
from typing import cast

from tests.support.clock import Clock
from tests.support.fake_connection import FakeConnection
from tests.support.zookeeper_wire import path_watch_body, set_body

from quorate.common.jute import pack_buffer, pack_string
from quorate.servers.zookeeper.config.request_settings import RequestSettings
from quorate.servers.zookeeper.config.sasl import NO_LOGINS, Logins
from quorate.servers.zookeeper.protocol.constants import Op
from quorate.servers.zookeeper.server.connection import PENDING_MAX, ClientConnection
from quorate.servers.zookeeper.server.server import Replication, Server


def request(op: int, body: bytes) -> bytes:
    return pack_buffer(struct.pack(">ii", 1, op) + body)


def connected(logins: Logins = NO_LOGINS) -> tuple[Clock, Server, ClientConnection, FakeConnection]:
    """Connect a client to a follower that never commits."""
    clock = Clock()
    server = Server(
        clock, 1, RequestSettings(logins=logins), 2000, (4000, 40_000), 0, 1000, lambda *_: None, lambda: None
    )
    server.follow(cast(Replication, SimpleNamespace(following=False, epoch=0)))
    client = server.accept()
    connection = FakeConnection(clock, client)
    client.received(pack_buffer(struct.pack(">iqiq", 0, 0, 30_000, 0) + pack_buffer(bytes(16))))
    client.established(True)
    clock.go()
    return clock, server, client, connection


def login(name: str) -> bytes:
    return request(Op.AUTH, bytes(4) + pack_string("digest") + pack_string(f"{name}:secret"))


def test_throttled_connection_is_queued_only_once() -> None:
    """Each queue entry polls the connection again, so duplicate entries used to double on every round."""
    clock, server, client, connection = connected()
    reads = request(Op.EXISTS, path_watch_body("/")) * PENDING_MAX
    scan = request(Op.GET_ALL_CHILDREN_NUMBER, pack_string("/"))
    client.received(request(Op.SET_DATA, set_body("/", b"")) + reads + scan)
    for polls in range(1, 6):
        assert (server.stats.request_throttle_wait_count, connection.is_reading()) == (polls, False)
        server.finished(0)
        clock.go()


def test_client_with_long_identity_is_throttled_at_limit() -> None:
    _, server, client, connection = connected()
    client.received(login("a" * 300) + request(Op.SYNC, pack_string("/")) * 1100)
    assert (server.outstanding, connection.is_reading()) == (1001, False)


def test_total_size_of_client_identities_is_bounded() -> None:
    clock, _, client, connection = connected()
    for name in "abcdef":
        assert connection.is_open()
        client.received(login(name * 3000))
        clock.go()
    assert not connection.is_open()
