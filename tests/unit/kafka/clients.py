"""A client's connection in the test's hands: what it sends, what it was sent, and whether it reads."""

from struct import Struct

from quorate.common.disk import File
from quorate.kafka.network.socket_server import ClientConnection, SocketServer
from quorate.kafka.protocol import Api

_HEADER = Struct(">hhih")


def frame(api: Api, version: int, correlation_id: int, body: bytes = b"") -> bytes:
    """A request without a client id; with its length."""
    data = _HEADER.pack(api, version, correlation_id, -1) + body
    return len(data).to_bytes(4) + data


class Client:
    """A runtime.environment.Connection."""

    certificate = b""

    def __init__(self, connections: SocketServer, host: str = "127.0.0.1") -> None:
        self.peer = (host, 50000)
        self.local = ("127.0.0.1", 9092)
        self.sent = b""
        """Since it was looked at last; of files their names and places."""
        self.open = True
        self.reading = True
        self.unread = 0
        """Bytes that the client does not take."""
        self._env = connections.env
        self.handler: ClientConnection = connections.accept("PLAINTEXT")()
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

    def heard(self) -> bytes:
        data, self.sent = self.sent, b""
        return data
