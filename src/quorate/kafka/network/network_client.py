"""One connection to a broker or controller: requests, several at a time, and their answers.

Brokers answer the requests of a connection in their order, controllers as they are done. If a server is silent for ``timeout`` while a request waits, it is taken for dead and the connection ends: its host may be gone
without a word.
"""

from collections.abc import Callable
from logging import getLogger
from typing import Final

from quorate.common.environment import MILLISECOND, BaseHandler, Connection, Environment, Timer
from quorate.errors import RemoteProtocolError
from quorate.kafka.protocol import Api, Message, decode_response, encode_request
from quorate.kafka.protocol.frames import FrameReader

log = getLogger(__name__)

RESPONSE_MAX_BYTES: Final = 256 << 20
"""Bytes in one answer."""
_CORRELATION_MAX: Final = 0x7FFFFFFF

ResponseHandler = Callable[[Message | None], None]
"""Called once with the answer; None if the connection ended first, so that the request may have been carried out or not."""


class NodeConnection(BaseHandler):
    """Implements runtime.environment.Handler. Connects at once; what is asked before that is sent when the connection is there.

    ``on_close`` is called once, when the connection is over or could not be made, before the requests that still wait are told. ``timeout``: nanoseconds.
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
        on_close: "Callable[[NodeConnection], None]",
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
        env.connect(*address, self, timeout // MILLISECOND)

    def send_request(self, api: Api, version: int, message: Message, callback: ResponseHandler) -> None:
        """Raises LocalProtocolError if ``message`` cannot be sent."""
        correlation_id = self.next_correlation_id()
        frame = encode_request(api, version, correlation_id, self.client_id, message)

        def on_frame(frame: bytes | None) -> None:
            callback(None if frame is None else decode_response(api, version, frame)[1])

        self.send_frame(correlation_id, frame, on_frame)

    def next_correlation_id(self) -> int:
        self._correlation_id = self._correlation_id % _CORRELATION_MAX + 1
        return self._correlation_id

    def send_frame(self, correlation_id: int, frame: bytes, on_frame: Callable[[bytes | None], None] | None) -> None:
        """Send a whole request that was written by hand. ``on_frame`` gets the answer's frame without its length, and may raise RemoteProtocolError; None: there is no answer."""
        if self._closed:
            if on_frame is not None:
                self._env.call_soon(lambda: on_frame(None))
            return
        if on_frame is not None:
            if not self._in_flight:
                self._last_received_at = self._env.now()
                if self._timer is None and self._connection is not None:
                    self._arm()
            self._in_flight[correlation_id] = on_frame
        if self._connection is None:
            self._unsent.append(frame)
        else:
            self._connection.write(frame)

    def abort(self) -> None:
        """End it at once; requests that wait are told None."""
        if self._connection is not None:
            self._connection.abort()
        elif not self._closed:
            self._close()

    # ---- silence

    def _arm(self) -> None:
        self._timer = self._env.call_at(self._last_received_at + self._timeout, self._check_timeout)

    def _check_timeout(self) -> None:
        self._timer = None
        if self._in_flight and not self._closed:
            if self._env.now() - self._last_received_at >= self._timeout:
                log.warning("%s:%d: no answer within %d ms", *self.address, self._timeout // MILLISECOND)
                self.abort()
            else:
                self._arm()

    # ---- runtime.environment.Handler

    def connected(self, connection: Connection) -> None:
        if self._closed:
            connection.abort()
            return
        self._connection = connection
        unsent, self._unsent = self._unsent, []
        for frame in unsent:
            connection.write(frame)
        if self._in_flight:
            self._last_received_at = self._env.now()
            self._arm()

    def received(self, data: bytes) -> None:
        """Raises RemoteProtocolError."""
        self._last_received_at = self._env.now()
        frames = self._frames
        frames.add(data)
        while frames.complete and not self._closed:
            frame = frames.complete.popleft()
            on_frame = self._in_flight.pop(int.from_bytes(frame[:4]), None)
            if on_frame is None:
                raise RemoteProtocolError("an answer to a question that was not asked")
            on_frame(frame)

    def closed(self, reason: str) -> None:
        if not self._closed:
            log.debug("%s:%d: %s", *self.address, reason)
            self._close()

    def _close(self) -> None:
        self._closed = True
        self._connection = None
        self._unsent.clear()
        self._frames.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        waiting, self._in_flight = self._in_flight, {}
        self._on_close(self)
        for on_frame in waiting.values():
            on_frame(None)
