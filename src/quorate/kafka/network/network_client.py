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
from quorate.kafka.protocol.frames import Frames

log = getLogger(__name__)

ANSWER_MAX: Final = 256 << 20
"""Bytes in one answer."""
_CORRELATION_MAX: Final = 0x7FFFFFFF

Told = Callable[[Message | None], None]
"""Called once with the answer; None if the connection ended first, so that the request may have been carried out or not."""


class ServerConnection(BaseHandler):
    """Implements runtime.environment.Handler. Connects at once; what is asked before that is sent when the connection is there.

    ``ended`` is called once, when the connection is over or could not be made, before the requests that still wait are told. ``timeout``: nanoseconds.
    """

    __slots__ = (
        "_connection",
        "_ended",
        "_env",
        "_frames",
        "_heard_at",
        "_next",
        "_over",
        "_timeout",
        "_timer",
        "_unsent",
        "_waiting",
        "address",
        "client_id",
    )

    def __init__(
        self,
        env: Environment,
        address: tuple[str, int],
        client_id: str,
        ended: "Callable[[ServerConnection], None]",
        timeout: int,
    ) -> None:
        self.address = address
        self.client_id = client_id
        self._env = env
        self._ended = ended
        self._timeout = timeout
        self._connection: Connection | None = None
        self._over = False
        self._frames = Frames(ANSWER_MAX)
        self._next = 0
        self._unsent: list[bytes] = []
        self._waiting: dict[int, Callable[[bytes | None], None]] = {}
        self._heard_at = 0
        self._timer: Timer | None = None
        env.connect(*address, self, timeout // MILLISECOND)

    def ask(self, api: Api, version: int, message: Message, told: Told) -> None:
        """Raises LocalProtocolError if ``message`` cannot be sent."""
        correlation_id = self.next_correlation_id()
        frame = encode_request(api, version, correlation_id, self.client_id, message)

        def answered(frame: bytes | None) -> None:
            told(None if frame is None else decode_response(api, version, frame)[1])

        self.exchange(correlation_id, frame, answered)

    def next_correlation_id(self) -> int:
        self._next = self._next % _CORRELATION_MAX + 1
        return self._next

    def exchange(self, correlation_id: int, frame: bytes, answered: Callable[[bytes | None], None] | None) -> None:
        """Send a whole request that was written by hand. ``answered`` gets the answer's frame without its length, and may raise RemoteProtocolError; None: there is no answer."""
        if self._over:
            if answered is not None:
                self._env.call_soon(lambda: answered(None))
            return
        if answered is not None:
            if not self._waiting:
                self._heard_at = self._env.now()
                if self._timer is None and self._connection is not None:
                    self._arm()
            self._waiting[correlation_id] = answered
        if self._connection is None:
            self._unsent.append(frame)
        else:
            self._connection.write(frame)

    def abort(self) -> None:
        """End it at once; requests that wait are told None."""
        if self._connection is not None:
            self._connection.abort()
        elif not self._over:
            self._end()

    # ---- silence

    def _arm(self) -> None:
        self._timer = self._env.call_at(self._heard_at + self._timeout, self._look)

    def _look(self) -> None:
        self._timer = None
        if self._waiting and not self._over:
            if self._env.now() - self._heard_at >= self._timeout:
                log.warning("%s:%d: no answer within %d ms", *self.address, self._timeout // MILLISECOND)
                self.abort()
            else:
                self._arm()

    # ---- runtime.environment.Handler

    def connected(self, connection: Connection) -> None:
        if self._over:
            connection.abort()
            return
        self._connection = connection
        unsent, self._unsent = self._unsent, []
        for frame in unsent:
            connection.write(frame)
        if self._waiting:
            self._heard_at = self._env.now()
            self._arm()

    def received(self, data: bytes) -> None:
        """Raises RemoteProtocolError."""
        self._heard_at = self._env.now()
        frames = self._frames
        frames.add(data)
        while frames.whole and not self._over:
            frame = frames.whole.popleft()
            answered = self._waiting.pop(int.from_bytes(frame[:4]), None)
            if answered is None:
                raise RemoteProtocolError("an answer to a question that was not asked")
            answered(frame)

    def closed(self, reason: str) -> None:
        if not self._over:
            log.debug("%s:%d: %s", *self.address, reason)
            self._end()

    def _end(self) -> None:
        self._over = True
        self._connection = None
        self._unsent.clear()
        self._frames.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        waiting, self._waiting = self._waiting, {}
        self._ended(self)
        for answered in waiting.values():
            answered(None)
