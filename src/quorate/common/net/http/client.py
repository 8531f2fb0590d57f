"""The HTTP/1.1 client.

``ClientProtocol`` turns requests into bytes and bytes into responses, without I/O. ``Exchange`` runs it on an
``Environment``, for health checks and for requests between servers. The registry's Python client runs it on asyncio.
"""

from collections.abc import Callable, Sequence
from typing import Final

from quorate.common.environment import BaseHandler, Connection, Environment, Timer
from quorate.common.extras import importing
from quorate.common.net.http.server_state import IDLE_TIMEOUT
from quorate.common.time_units import SECOND
from quorate.errors import RemoteProtocolError

BODY_MAX: Final = 4 << 10
"""The default limit for a response body, in bytes. An ``Exchange`` does not wait for the rest."""
_REUSE_MAX: Final = IDLE_TIMEOUT - 5 * SECOND
"""The longest time between two requests on one connection.

After a longer time, the server could close the idle connection while the request is on its way.
"""

ResponseCallback = Callable[[int, bytes], None]
"""Receives the status and the first bytes of the body, or 0 and a short reason if there was no response."""


class ClientProtocol:
    """The client side of one HTTP/1.1 connection.

    Attributes:
        status: The status of the current response; 0 until its head has arrived.
        reason: The reason phrase of the current response.
        headers: The headers of the current response, with names in lower case.
        body: The part of the body that has arrived.
    """

    def __init__(self) -> None:
        # h11 is imported with the first request, because the import takes a tenth of a server's start-up time.
        with importing("http", "the HTTP client"):
            import h11

        self._h11 = h11.Connection(h11.CLIENT)
        self.status = 0
        self.reason = b""
        self.headers: Sequence[tuple[bytes, bytes]] = ()
        self.body = bytearray()

    @property
    def reusable(self) -> bool:
        """Whether the response is complete and the connection may carry another request."""
        import h11

        return self._h11.our_state is h11.DONE and self._h11.their_state is h11.DONE

    def header(self, name: bytes) -> bytes:
        """Return the first value of the response header with this lower-case name, or empty bytes."""
        return next((value for key, value in self.headers if key == name), b"")

    def send(self, method: str, target: str, headers: Sequence[tuple[str, str]], body: bytes) -> bytes:
        """Start a request and return the bytes to write. ``headers`` must include Host and Content-Length.

        Raises:
            ValueError: HTTP does not allow the method, the target or a header.
        """
        import h11

        if self.reusable:
            self._h11.start_next_cycle()
        self.status, self.headers = 0, ()
        self.body.clear()
        fields = [(name.encode(), value.encode()) for name, value in headers]
        try:
            head = h11.Request(method=method, target=target, headers=fields)
        except h11.LocalProtocolError:
            # The text of h11's error quotes the header, which may be a secret.
            raise ValueError("the method, the path or a header is not valid in HTTP") from None
        return b"".join(self._h11.send(event) or b"" for event in (head, h11.Data(body), h11.EndOfMessage()))

    def receive(self, data: bytes, body_max: int) -> bool:
        """Parse bytes from the server. Empty ``data`` means that the server closed the connection.

        Returns:
            True once the response is complete, or once at least ``body_max`` bytes of its body have arrived.

        Raises:
            RemoteProtocolError: The bytes are not valid HTTP, or the connection was closed too early.
        """
        import h11

        if not data and not self.status:
            raise RemoteProtocolError("the connection was closed without an HTTP response")
        try:
            self._h11.receive_data(data)
            while True:
                event = self._h11.next_event()
                if isinstance(event, h11.Response):
                    self.status, self.reason, self.headers = event.status_code, event.reason, event.headers
                elif isinstance(event, h11.Data):
                    self.body += event.data
                    if len(self.body) >= body_max:
                        return True
                elif not isinstance(event, h11.InformationalResponse):
                    return isinstance(event, h11.EndOfMessage)
        except h11.RemoteProtocolError as error:
            raise RemoteProtocolError(str(error)) from None


class Exchange(BaseHandler):
    """One request and its response, on a new connection. The object is the handler of that connection.

    ``callback`` is called once. With ``keep``, the connection stays open after the response, for ``resend``.
    """

    def __init__(
        self,
        env: Environment,
        address: tuple[str, int],
        method: str,
        target: str,
        headers: Sequence[tuple[str, str]],
        body: bytes,
        timeout: int,
        callback: ResponseCallback,
        body_max: int = BODY_MAX,
        *,
        keep: bool = False,
    ) -> None:
        self._protocol = ClientProtocol()
        fields = list(headers)
        if all(name.lower() != "host" for name, _ in fields):
            fields.insert(0, ("host", f"{address[0]}:{address[1]}"))
        if not keep:
            fields.append(("connection", "close"))
        self._env = env
        self._head = method, target, fields
        self._timeout = timeout
        self._request = self._encode(body)
        self._callback: ResponseCallback | None = callback
        self._body_max = body_max
        self._connection: Connection | None = None
        self._sent = env.now()
        self._timer: Timer | None = env.call_at(self._sent + self._timeout, self._on_timeout)
        env.connect(*address, self, timeout)

    @property
    def response(self) -> ClientProtocol:
        """The status, headers and body that have arrived so far."""
        return self._protocol

    def resend(self, body: bytes, callback: ResponseCallback) -> bool:
        """After a response, send the same request with another body. Return False if it needs a new connection."""
        now = self._env.now()
        if self._connection is None or now - self._sent > _REUSE_MAX:
            self.cancel()
            return False
        self._callback, self._sent = callback, now
        self._timer = self._env.call_at(now + self._timeout, self._on_timeout)
        self._connection.write(self._encode(body))
        return True

    def _encode(self, body: bytes) -> bytes:
        method, target, fields = self._head
        return self._protocol.send(method, target, [*fields, ("content-length", str(len(body)))], body)

    def cancel(self) -> None:
        """Close the connection without calling the callback."""
        self._callback = None
        self._finish(0, b"")

    def connected(self, connection: Connection) -> None:
        if self._callback is None:
            connection.abort()
        else:
            self._connection = connection
            connection.write(self._request)

    def received(self, data: bytes) -> None:
        if self._callback is None:
            self.cancel()
            return
        protocol = self._protocol
        try:
            done = protocol.receive(data, self._body_max)
        except RemoteProtocolError as error:
            self._finish(0, f"invalid HTTP response: {error}".encode())
            return
        if done:
            self._finish(protocol.status, bytes(protocol.body[: self._body_max]), keep=protocol.reusable)

    def closed(self, reason: str) -> None:
        self._connection = None
        status = self._protocol.status
        self._finish(status, bytes(self._protocol.body) if status else reason.encode())

    def _on_timeout(self) -> None:
        self._timer = None
        self._finish(0, b"no response within the timeout")

    def _finish(self, status: int, body: bytes, keep: bool = False) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._connection is not None and not keep:
            self._connection.abort()
            self._connection = None
        callback, self._callback = self._callback, None
        if callback is not None:
            callback(status, body)
