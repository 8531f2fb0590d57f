"""A gRPC health check (grpc.health.v1.Health/Check): one request over HTTP/2, of which so much is needed here that it takes no library.

The headers are sent without compression and those of the answer are not read: whether a service serves is said in the answer's message.
"""

from collections.abc import Callable
from struct import Struct
from typing import Final

from quorate.common.environment import MILLISECOND, Connection, Environment, Timer
from quorate.common.jute import INT

ALPN: Final = "h2"
"""gRPC servers close a TLS connection that does not negotiate HTTP/2 (RFC 9113, 3.2)."""
_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_FRAME: Final = Struct(">IBI")
"""The length in the upper 24 bits and the type in the lower 8 of the first number, flags, stream (RFC 9113, 4.1)."""
_DATA, _HEADERS, _RESET, _SETTINGS, _PING, _GOAWAY = 0, 1, 3, 4, 6, 7
_ACK: Final = 1
_END_STREAM: Final = 1
_END_HEADERS: Final = 4
_PADDED: Final = 8
_STREAM: Final = 1
_FRAME_MAX: Final = 16 << 10
_SERVING: Final = b"\x08\x01"
"""The answer's message: field 1, status, is 1."""


def _frame(kind: int, flags: int, stream: int, body: bytes) -> bytes:
    return _FRAME.pack(len(body) << 8 | kind, flags, stream) + body


def _text(text: str) -> bytes:
    """A string of HPACK's, not compressed (RFC 7541, 5.2)."""
    data = text.encode()
    if len(data) < 127:
        return bytes([len(data)]) + data
    size, left = b"\x7f", len(data) - 127
    while left >= 128:
        size += bytes([left % 128 + 128])
        left //= 128
    return size + bytes([left]) + data


def request(host: str, service: str, scheme: str) -> bytes:
    """All that the client sends. ``service``: empty for the server as a whole."""
    headers = {
        ":method": "POST",
        ":scheme": scheme,
        ":path": "/grpc.health.v1.Health/Check",
        ":authority": host,
        "content-type": "application/grpc",
        "te": "trailers",
    }
    block = b"".join(b"\0" + _text(name) + _text(value) for name, value in headers.items())
    name = service.encode()[:127]
    message = b"\x0a" + bytes([len(name)]) + name if name else b""
    return (
        _PREFACE
        + _frame(_SETTINGS, 0, 0, b"")
        + _frame(_HEADERS, _END_HEADERS, _STREAM, block)
        + _frame(_DATA, _END_STREAM, _STREAM, b"\0" + INT.pack(len(message)) + message)
    )


class GrpcCheck:
    """The handler of its connection. ``told`` is called once, with an empty text if the service serves, else with what was wrong."""

    def __init__(
        self,
        env: Environment,
        address: tuple[str, int],
        service: str,
        scheme: str,
        timeout_ms: int,
        told: Callable[[str], None],
    ) -> None:
        self._request = request(f"{address[0]}:{address[1]}", service, scheme)
        self._told: Callable[[str], None] | None = told
        self._connection: Connection | None = None
        self._buffer = b""
        self._message = b""
        self._timer: Timer | None = env.call_at(env.now() + timeout_ms * MILLISECOND, self._late)
        env.connect(*address, self, timeout_ms)

    def cancel(self) -> None:
        """Nothing is told any more."""
        self._told = None
        self._end("")

    def connected(self, connection: Connection) -> None:
        self._connection = connection
        if self._told is None:
            connection.abort()
        else:
            connection.write(self._request)

    def received(self, data: bytes) -> None:
        self._buffer += data
        while len(self._buffer) >= _FRAME.size and self._told is not None:
            head, flags, stream = _FRAME.unpack_from(self._buffer)
            size, kind = head >> 8, head & 0xFF
            if size > _FRAME_MAX:
                self._end("the server does not speak HTTP/2")
                return
            if len(self._buffer) < _FRAME.size + size:
                return
            body = self._buffer[_FRAME.size : _FRAME.size + size]
            self._buffer = self._buffer[_FRAME.size + size :]
            self._frame(kind, flags, stream & 0x7FFFFFFF, body)

    def _frame(self, kind: int, flags: int, stream: int, body: bytes) -> None:
        if kind in (_SETTINGS, _PING) and not flags & _ACK and self._connection is not None:
            self._connection.write(_frame(kind, _ACK, 0, body if kind == _PING else b""))
        elif kind == _GOAWAY or (kind == _RESET and stream == _STREAM):
            self._end("the server refused the call")
        elif kind == _DATA and stream == _STREAM:
            self._message += body[1 : len(body) - body[0]] if flags & _PADDED and body else body
        if kind in (_DATA, _HEADERS) and flags & _END_STREAM and stream == _STREAM:
            # five bytes before the message say whether it is compressed, and its length
            if self._message[5:] == _SERVING:
                self._end("")
            else:
                self._end(
                    "not serving"
                    if self._message[5:]
                    else "the service is unknown, or the server has no health service"
                )

    def writing_paused(self) -> None:
        """The request is small."""

    def writing_resumed(self) -> None:
        """Nothing waits for it."""

    def closed(self, reason: str) -> None:
        self._connection = None
        self._end(reason)

    def _late(self) -> None:
        self._timer = None
        self._end("no answer in time")

    def _end(self, problem: str) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._connection is not None:
            self._connection.abort()
        told, self._told = self._told, None
        if told is not None:
            told(problem)
