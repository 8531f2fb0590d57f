"""One request on its own connection: connect, send, read the response, and time out."""

from collections.abc import Callable
from typing import Final

from quorate.common.environment import BaseHandler, Connection, Environment

RESPONSE_MAX: Final = 1 << 20
"""The maximum size of a response, in bytes."""


class OneShot(BaseHandler):
    """Sends one request as soon as it is constructed, for any protocol.

    Args:
        is_complete: Returns whether the bytes received so far are the whole response.
        timeout: The time allowed for connecting. The whole exchange may take twice as long.
        callback: Called once with the bytes received when the response is complete, the connection ends or the time is
            up. It gets ``b""`` if the response is too large.
    """

    def __init__(
        self,
        env: Environment,
        address: tuple[str, int],
        request: bytes,
        is_complete: Callable[[bytes], bool],
        timeout: int,
        callback: Callable[[bytes], None],
    ) -> None:
        self._request = request
        self._is_complete = is_complete
        self._callback: Callable[[bytes], None] | None = callback
        self._received = b""
        self._connection: Connection | None = None
        self._timer = env.call_at(env.now() + 2 * timeout, self._finish)
        env.connect(*address, self, timeout)

    def connected(self, connection: Connection) -> None:
        self._connection = connection
        connection.write(self._request)

    def received(self, data: bytes) -> None:
        self._received += data
        if len(self._received) > RESPONSE_MAX:
            self._received = b""
            self._finish()
        elif self._is_complete(self._received):
            self._finish()

    def closed(self, reason: str) -> None:
        self._connection = None
        self._finish()

    def _finish(self) -> None:
        callback, self._callback = self._callback, None
        if callback is None:
            return
        self._timer.cancel()
        if self._connection is not None:
            self._connection.abort()
        callback(self._received)
