"""The client's error messages when no store member is at the given address."""

import socket
import threading

import pytest
from tests.support.processes import free_ports

from quorate.clients.kv import DeadlineExceededError, routing
from quorate.clients.kv.sync import Client
from quorate.common.time_units import MINUTE

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def patient_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    """The message names the last attempt's error, which must not be a timeout on a busy machine."""
    monkeypatch.setattr(routing, "CONNECT_TIMEOUT", 1 * MINUTE)
    monkeypatch.setattr(routing, "RECONNECT_TIMEOUT", 1 * MINUTE)


def error_message(address: str) -> str:
    with Client(address, timeout=2) as client, pytest.raises(DeadlineExceededError) as caught:
        client.get("key")
    return str(caught.value)


def test_connection_refused_is_reported() -> None:
    (port,) = free_ports(1)
    message = error_message(f"127.0.0.1:{port}")
    assert message == f"no member can be reached: timed out after 2 s (127.0.0.1:{port}: connection refused)"


def test_message_names_the_whole_time_limit() -> None:
    """It does not depend on how much of it was left at the first attempt."""
    (port,) = free_ports(1)
    with Client(f"127.0.0.1:{port}", timeout=0.01) as client, pytest.raises(DeadlineExceededError) as caught:
        client.get("key")
    assert "timed out after 0.01 s" in str(caught.value)


def test_wrong_service_on_port_is_reported() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def serve() -> None:
            while True:
                try:
                    connection, _ = listener.accept()
                except OSError:
                    return
                with connection:
                    connection.recv(100)
                    connection.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")

        thread = threading.Thread(target=serve)
        thread.start()
        message = error_message(f"127.0.0.1:{listener.getsockname()[1]}")
        listener.shutdown(socket.SHUT_RDWR)
        thread.join()
    assert "closed the connection without a greeting; check that this is the store's client port" in message
