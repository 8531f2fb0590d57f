"""The limits on connections, by listener and by address."""

from typing import Any

import pytest
from tests.servers.unit.kafka.network.fake_client import Client
from tests.support.clock import Clock

from quorate.servers.kafka.config.server import Listener, ServerConfig
from quorate.servers.kafka.network.connection_quotas import ConnectionQuotas
from quorate.servers.kafka.network.socket_server import SocketServer

pytestmark = pytest.mark.slow


def config(values: dict[str, Any]) -> ServerConfig:
    listeners = [Listener("PLAINTEXT", "", 9092), Listener("INSIDE", "", 9094)]
    return ServerConfig(
        1, listeners=listeners, voters={}, log_dirs=["data"], inter_broker_listener="INSIDE", values=values
    )


def test_broker_displaces_the_least_recently_used_client() -> None:
    clock = Clock()
    server = SocketServer(clock, config({"max.connections": 2}), lambda request: None)
    active, idle, refused = (Client(server) for _ in range(3))
    clock.go(10)
    active.handler.received(b"\0")
    first = Client(server, listener="INSIDE")
    assert [client.open for client in (active, idle, refused, first)] == [True, False, False, True]
    second, third = (Client(server, listener="INSIDE") for _ in range(2))
    clock.go()
    assert [client.open for client in (active, second, third)] == [False, True, False]
    assert server.open() == {"PLAINTEXT": 0, "INSIDE": 2}


def test_overrides_match_any_spelling_of_an_ipv6_address() -> None:
    quotas = ConnectionQuotas(config({"max.connections.per.ip.overrides": "0:0::1:0, 2001:DB8::1:1"}))
    admitted = [not quotas.add("PLAINTEXT", address) for address in ("::1", "2001:db8::1", "2001:db8::1", "::2")]
    assert admitted == [False, True, False, True]
