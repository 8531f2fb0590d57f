"""Carries requests to one server: over pooled HTTP connections, or by a call in the same process.

A server's responses always have a Content-Length, so they are parsed here. h11 would double the CPU time of a forwarded
request. A large response is read only while the ``Backlog`` has room, so slow clients cannot fill the agent's memory.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple, Protocol
from urllib.parse import quote, urlencode

from quorate.common.environment import BaseHandler, Connection, Environment
from quorate.common.net.backlog import Backlog
from quorate.common.net.http.message import Request, Response, Router
from quorate.common.time_units import SECOND

_CONNECT_TIMEOUT: Final = 3 * SECOND
_IDLE_MAX: Final = 64
_IDLE_TIMEOUT: Final = 20 * SECOND
"""The time after which an unused connection is closed.

It is far below the servers' idle timeout, because a write is lost if a server closes the connection while the request
is being sent.
"""
_HEAD_MAX: Final = 64 << 10
_BODY_MAX: Final = 1 << 30
_LARGE: Final = 256 << 10
"""A response of at least this size counts against the backlog. Smaller ones, like heartbeat responses, never wait."""
_NOT_FORWARDED: Final = frozenset(
    {"accept-encoding", "connection", "content-length", "expect", "host", "keep-alive", "origin", "sec-fetch-site"}
    | {"proxy-authorization", "proxy-connection", "te", "trailer", "transfer-encoding", "upgrade"}
)
"""The request headers that describe the client's connection, or that the agent has already checked."""


class Failure(NamedTuple):
    """The outcome of a request without a response. Unless ``sent``, the server certainly has not received it."""

    reason: str
    sent: bool


Callback = Callable[[Response | Failure], None]
Cancel = Callable[[], None]


class Transport(Protocol):
    """A way to reach one server."""

    def send(self, request: Request, callback: Callback) -> Cancel:
        """Send a request once, and call ``callback`` later. Return a function that cancels the callback."""

    def close_idle(self, everything: bool) -> None:
        """Close the unused connections: all of them, or those that have been unused for long."""


class LocalTransport:
    """The server in the agent's own process."""

    def __init__(self, env: Environment, router: Router) -> None:
        self._env = env
        self._router = router

    def send(self, request: Request, callback: Callback) -> Cancel:
        active = True

        def deliver(response: Response) -> None:
            self._env.call_soon(lambda: callback(response) if active else None)

        def cancel() -> None:
            nonlocal active
            active = False
            if not isinstance(result, Response):
                result.cancel()

        result = self._router(request)
        if isinstance(result, Response):
            deliver(result)
        else:
            result.attach(deliver)
        return cancel

    def close_idle(self, everything: bool) -> None:
        """Do nothing: there are no connections."""


class HttpTransport:
    """The connections to one server. A host name is resolved again for each new connection."""

    def __init__(self, env: Environment, backlog: Backlog, host: str, port: int) -> None:
        self._env = env
        self._backlog = backlog
        self._address = host, port
        self._idle: dict[_Channel, int] = {}
        """The unused connections, with the time of their last use, oldest first."""

    def send(self, request: Request, callback: Callback) -> Cancel:
        if self._idle:
            channel, _ = self._idle.popitem()
            channel.start(_encode(request), callback)
        else:
            channel = _Channel(self._env, self._backlog, self._idle)
            channel.start(_encode(request), callback)
            self._env.connect(*self._address, channel, _CONNECT_TIMEOUT)
        return channel.abort

    def close_idle(self, everything: bool) -> None:
        oldest = self._env.now() - _IDLE_TIMEOUT
        for channel in [channel for channel, used in self._idle.items() if everything or used < oldest]:
            channel.abort()


def _encode(request: Request) -> bytes:
    target = quote(request.path, errors="surrogateescape")
    if request.query:
        target += f"?{urlencode(request.query, errors='surrogateescape')}"
    lines = "".join(
        [
            f"{name}: {value if value.isprintable() else ' '.join(value.split())}\r\n"
            for name, value in request.headers.items()
            if name not in _NOT_FORWARDED
        ]
    )
    # Every server accepts the name localhost, whatever name the agent knows it by.
    head = (
        f"{request.method} {target} HTTP/1.1\r\nHost: localhost\r\n{lines}Content-Length: {len(request.body)}\r\n\r\n"
    )
    return head.encode("latin-1", "replace") + request.body


class _Channel(BaseHandler):
    """One connection, which carries one request at a time."""

    def __init__(self, env: Environment, backlog: Backlog, idle: dict[_Channel, int]) -> None:
        self._env = env
        self._backlog = backlog
        self._idle = idle
        self._connection: Connection | None = None
        self._callback: Callback | None = None
        self._unsent = b""
        self._buffer = bytearray()
        self._response: Response | None = None
        """The response whose body of ``_length`` bytes is arriving."""
        self._length = 0
        self._keep = True

    def start(self, data: bytes, callback: Callback) -> None:
        self._callback = callback
        if self._connection is None:
            self._unsent = data
        else:
            self._connection.write(data)

    def abort(self) -> None:
        self._callback = self._response = None
        self._buffer.clear()
        self._backlog.unread(self, 0)
        self._idle.pop(self, None)
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.abort()

    def queued(self) -> int:
        """Return the number of bytes of the response that have yet to arrive."""
        return self._length - len(self._buffer)

    def drop(self, why: str) -> None:
        """Do nothing: ``Failover`` decides when a server has stopped responding."""

    def connected(self, connection: Connection) -> None:
        if self._callback is None:
            connection.abort()
            return
        self._connection = connection
        data, self._unsent = self._unsent, b""
        connection.write(data)

    def received(self, data: bytes) -> None:
        callback, buffer = self._callback, self._buffer
        if callback is None:
            self.abort()
            return
        buffer += data
        is_new = self._response is None
        try:
            response = self._response = self._response or self._read_head()
        except ValueError:
            self.closed("the peer is not an HTTP server; does only one side use TLS or `encrypt`?")
            return
        if response is None:
            return
        if len(buffer) < self._length:
            if is_new and self._length >= _LARGE and self._connection is not None:
                self._connection.pause_reading()
                self._backlog.run(partial(self._read_body, self._connection))
            return
        if self._length >= _LARGE:
            self._backlog.unread(self, 0)
        response.body = bytes(buffer)
        self._response = self._callback = None
        if self._keep and len(buffer) == self._length and len(self._idle) < _IDLE_MAX:
            self._idle[self] = self._env.now()
        else:
            self.abort()
        buffer.clear()
        callback(response)

    def _read_body(self, connection: Connection) -> None:
        if self._response is not None:
            self._backlog.unread(self, self._length)
        connection.resume_reading()

    def _read_head(self) -> Response | None:
        """Remove a complete head from the buffer and return it, or return None. Raises ValueError."""
        buffer = self._buffer
        end = buffer.find(b"\r\n\r\n", 0, _HEAD_MAX)
        if not b"HTTP/1.1 ".startswith(buffer[:9]) or (end < 0 and len(buffer) >= _HEAD_MAX):
            raise ValueError("invalid response head")
        if end < 0:
            return None
        first, *lines = buffer[:end].decode("latin-1").split("\r\n")
        del buffer[: end + 4]
        response, headers = Response(int(first[9:12])), []
        self._length = 0 if response.bodiless else -1
        for line in lines:
            name, _, value = line.partition(": ")
            folded = name.lower()
            if folded == "content-length":
                self._length = int(value)
            elif "\n" in line:
                raise ValueError("a line break in a header")
            elif folded == "content-type":
                response.content_type = value
            elif folded == "connection":
                self._keep = value.lower() != "close"
            elif folded != "date":
                headers.append((name, value))
        if not 0 <= self._length <= _BODY_MAX:
            raise ValueError("invalid Content-Length")
        response.headers = tuple(headers)
        return response

    def closed(self, reason: str) -> None:
        callback = self._callback
        self.abort()
        if callback is not None:
            callback(Failure(reason, sent=not self._unsent))
