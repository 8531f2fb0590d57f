"""The reuse of connections by the HTTP client."""

from unittest.mock import Mock

import pytest

from quorate.common.net.http.client import Exchange
from quorate.common.net.http.server_state import IDLE_TIMEOUT
from quorate.common.time_units import MILLISECOND, SECOND


@pytest.mark.parametrize(("idle", "reused"), [(IDLE_TIMEOUT // 2, True), (IDLE_TIMEOUT - 100 * MILLISECOND, False)])
def test_connection_is_not_reused_when_the_server_is_about_to_drop_it(idle: int, reused: bool) -> None:
    """Eureka's clients send a heartbeat every 30 s, which is also the server's idle timeout."""
    env, connection = Mock(now=lambda: 0), Mock()
    exchange = Exchange(env, ("host", 1), "POST", "/", (), b"", 1 * SECOND, Mock(), keep=True)
    exchange.connected(connection)
    exchange.received(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
    env.now = lambda: idle
    assert exchange.resend(b"", Mock()) == reused
    assert connection.abort.called != reused
