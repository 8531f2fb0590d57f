"""What a client says that was given an address where no member of the store answers."""

import socket
import threading

import pytest

from quorate.kv.client import DeadlineExceededError
from quorate.kv.client.sync import Client


def refusal(address: str) -> str:
    with Client(address, timeout=0.3) as client, pytest.raises(DeadlineExceededError) as caught:
        client.get("key")
    return str(caught.value)


def test_nobody_listens() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    said = refusal(f"127.0.0.1:{port}")
    assert said == f"no member can be reached: timed out after 0.3 s (127.0.0.1:{port}: connection refused)"


def test_another_service_listens() -> None:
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
        said = refusal(f"127.0.0.1:{listener.getsockname()[1]}")
        listener.shutdown(socket.SHUT_RDWR)
        thread.join()
    assert "closed the connection without a greeting, expected the port for the store's clients" in said
