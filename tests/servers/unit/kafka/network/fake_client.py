"""A fake client connection. The test controls its requests and whether it reads, and inspects the responses."""

from struct import Struct

from quorate.common.disk import File
from quorate.servers.kafka.network.socket_server import ClientConnection, SocketServer
from quorate.servers.kafka.protocol import Api

_HEADER = Struct(">hhih")


def frame(api: Api, version: int, correlation_id: int, body: bytes = b"") -> bytes:
    """Return a length-prefixed request without a client id."""
    data = _HEADER.pack(api, version, correlation_id, -1) + body
    return len(data).to_bytes(4) + data


class Client:
    """A fake ``common.environment.Connection`` that is attached to a ``SocketServer``."""

    certificate = b""

    def __init__(self, connections: SocketServer, host: str = "127.0.0.1", listener: str = "PLAINTEXT") -> None:
        self.peer = (host, 50000)
        self.local = ("127.0.0.1", 9092)
        self.sent = b""
        """The bytes sent since the last ``take_sent``. A file slice appears as its name, offset and length."""
        self.open = True
        self.reading = True
        self.unread = 0
        """The number of bytes that the client has not read."""
        self._env = connections.env
        self.handler: ClientConnection = connections.accept(listener)()
        self.handler.connected(self)

    def write(self, data: bytes) -> None:
        assert self.open
        self.sent += data

    def send_file(self, file: File, offset: int, length: int) -> None:
        self.sent += f"<{file} {offset}+{length}>".encode()

    def close(self) -> None:
        self.abort()

    def abort(self) -> None:
        if self.open:
            self.open = False
            self._env.call_soon(lambda: self.handler.closed("closed here"))

    def pause_reading(self) -> None:
        self.reading = False

    def resume_reading(self) -> None:
        self.reading = True

    def queued(self) -> int:
        return self.unread

    def take_sent(self) -> bytes:
        data, self.sent = self.sent, b""
        return data
