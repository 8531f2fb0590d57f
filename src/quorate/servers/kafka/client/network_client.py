"""A pipelined client connection to a broker or controller (one connection of Kafka's ``NetworkClient``).

Brokers respond to the requests of a connection in order. Controllers respond to each request when it completes. If the
server sends nothing for ``timeout`` while a request is in flight, the connection is aborted, because the server's host
may have died without closing it.
"""

from collections.abc import Callable
from logging import getLogger
from typing import Final

from quorate.common.environment import BaseHandler, Connection, Environment, Timer
from quorate.common.time_units import MILLISECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.protocol import Api, Message, decode_response, encode_request
from quorate.servers.kafka.protocol.frames import FrameReader

log = getLogger(__name__)

RESPONSE_MAX_BYTES: Final = 256 << 20
"""The maximum size of a response."""
_CORRELATION_MAX: Final = 0x7FFFFFFF
SASL_CORRELATION_ID: Final = 0
"""The correlation id of SASL requests. No other request uses it."""

ResponseHandler = Callable[[Message | None], None]
"""A callback that is called once with the response.

It gets None if the connection closed first. The server may or may not have executed the request in that case.
"""


class NodeConnection(BaseHandler):
    """A connection to another node. It connects at once, and queues requests until it is connected.

    Args:
        on_close: Called once when the connection closes or fails, before the callbacks of the requests in flight.
        timeout: The connect timeout, and the longest silence while a request is in flight, in nanoseconds.
    """

    __slots__ = (
        "_closed",
        "_connection",
        "_correlation_id",
        "_env",
        "_frames",
        "_in_flight",
        "_last_received_at",
        "_on_close",
        "_reauthenticate",
        "_reauthenticate_at",
        "_reauthenticating",
        "_timeout",
        "_timer",
        "_unsent",
        "address",
        "client_id",
    )

    def __init__(
        self,
        env: Environment,
        address: tuple[str, int],
        client_id: str,
        on_close: Callable[[NodeConnection], None],
        timeout: int,
    ) -> None:
        self.address = address
        self.client_id = client_id
        self._env = env
        self._on_close = on_close
        self._timeout = timeout
        self._connection: Connection | None = None
        self._closed = False
        self._frames = FrameReader(RESPONSE_MAX_BYTES)
        self._correlation_id = 0
        self._unsent: list[bytes] = []
        self._in_flight: dict[int, Callable[[bytes | None], None]] = {}
        self._last_received_at = 0
        self._timer: Timer | None = None
        self._reauthenticate: Callable[[], None] | None = None
        self._reauthenticate_at = 0
        self._reauthenticating = False
        env.connect(*address, self, timeout)

    def send_request(self, api: Api, version: int, message: Message, callback: ResponseHandler) -> None:
        """Send a request. Raises LocalProtocolError if ``message`` cannot be encoded."""
        correlation_id = self.next_correlation_id()
        frame = encode_request(api, version, correlation_id, self.client_id, message)

        def on_frame(frame: bytes | None) -> None:
            callback(None if frame is None else decode_response(api, version, frame)[1])

        self.send_frame(correlation_id, frame, on_frame)

    def next_correlation_id(self) -> int:
        self._correlation_id = self._correlation_id % _CORRELATION_MAX + 1
        return self._correlation_id

    def send_frame(self, correlation_id: int, frame: bytes, on_frame: Callable[[bytes | None], None] | None) -> None:
        """Send a request frame that the caller has encoded.

        ``on_frame`` gets the response frame without its length, and may raise RemoteProtocolError. Pass None if the
        request has no response.
        """
        if self._closed:
            if on_frame is not None:
                self._env.call_soon(lambda: on_frame(None))
            return
        if on_frame is not None:
            self._expect(correlation_id, on_frame)
        if self._reauthenticate is not None and self._env.now() >= self._reauthenticate_at:
            reauthenticate, self._reauthenticate = self._reauthenticate, None
            self._reauthenticating = True
            reauthenticate()
        if self._connection is None or self._reauthenticating:
            self._unsent.append(frame)
        else:
            self._connection.write(frame)

    def _expect(self, correlation_id: int, on_frame: Callable[[bytes | None], None]) -> None:
        if not self._in_flight:
            self._last_received_at = self._env.now()
            if self._timer is None and self._connection is not None:
                self._arm()
        self._in_flight[correlation_id] = on_frame

    def _flush(self, connection: Connection) -> None:
        unsent, self._unsent = self._unsent, []
        for frame in unsent:
            connection.write(frame)

    def abort(self) -> None:
        """Close the connection at once. The callbacks of the requests in flight get None."""
        if self._connection is not None:
            self._connection.abort()
        elif not self._closed:
            self._close()

    # ---- SASL re-authentication (KIP-368)

    def set_authenticated(self, reauthenticate: Callable[[], None] | None, at: int) -> None:
        """Send the requests that waited for a re-authentication.

        If ``reauthenticate`` is given, the first request at or after the time ``at`` (nanoseconds) calls it. Requests
        then wait until this method is called again.
        """
        self._reauthenticate, self._reauthenticate_at = reauthenticate, at
        self._reauthenticating = False
        if self._connection is not None:
            self._flush(self._connection)

    def expect_sasl_response(self, on_frame: Callable[[bytes], None]) -> None:
        """Pass the next response with ``SASL_CORRELATION_ID`` to ``on_frame``, unless the connection closes first."""
        self._expect(SASL_CORRELATION_ID, lambda frame: None if frame is None else on_frame(frame))

    # ---- request timeout

    def _arm(self) -> None:
        self._timer = self._env.call_at(self._last_received_at + self._timeout, self._check_timeout)

    def _check_timeout(self) -> None:
        self._timer = None
        if self._in_flight and not self._closed:
            if self._env.now() - self._last_received_at >= self._timeout:
                log.warning("%s:%d: no response within %d ms", *self.address, self._timeout // MILLISECOND)
                self.abort()
            else:
                self._arm()

    # ---- common.environment.Handler

    def connected(self, connection: Connection) -> None:
        if self._closed:
            connection.abort()
            return
        self._connection = connection
        self._flush(connection)
        if self._in_flight:
            self._last_received_at = self._env.now()
            self._arm()

    def received(self, data: bytes) -> None:
        """Pass each complete response to its callback. Raises RemoteProtocolError."""
        self._last_received_at = self._env.now()
        frames = self._frames
        frames.add(data)
        while frames.complete and not self._closed:
            frame = frames.complete.popleft()
            on_frame = self._in_flight.pop(int.from_bytes(frame[:4]), None)
            if on_frame is None:
                raise RemoteProtocolError("the correlation id of a response matches no request in flight")
            on_frame(frame)

    def closed(self, reason: str) -> None:
        if not self._closed:
            log.debug("%s:%d: %s", *self.address, reason)
            self._close()

    def _close(self) -> None:
        self._closed = True
        self._connection = self._reauthenticate = None
        self._unsent.clear()
        self._frames.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        in_flight, self._in_flight = self._in_flight, {}
        self._on_close(self)
        for on_frame in in_flight.values():
            on_frame(None)
