"""The client's error messages when no store member is at the given address."""

import socket
import threading

import pytest

from quorate.kv.client import DeadlineExceededError
from quorate.kv.client.sync import Client


def error_message(address: str) -> str:
    with Client(address, timeout=0.3) as client, pytest.raises(DeadlineExceededError) as caught:
        client.get("key")
    return str(caught.value)


def test_connection_refused_is_reported() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    message = error_message(f"127.0.0.1:{port}")
    assert message == f"no member can be reached: timed out after 0.3 s (127.0.0.1:{port}: connection refused)"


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
