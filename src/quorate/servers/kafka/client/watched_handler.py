"""Notices that a connection has ended before the server's first response."""

from collections.abc import Callable
from typing import Final

from quorate.common.environment import Connection, Handler

_CLOSED_HERE: Final = ("closed here", "dropped here")


class WatchedHandler:
    """A ``Handler`` that calls ``failed`` with the reason if the connection ends before the peer has responded.

    A completed handshake proves nothing: with TLS 1.3, a server refuses the client's certificate only after it.
    """

    def __init__(self, handler: Handler, failed: Callable[[str], None]) -> None:
        self._handler = handler
        self._failed = failed
        self._responded = False
        self.writing_paused = handler.writing_paused
        self.writing_resumed = handler.writing_resumed

    def connected(self, connection: Connection) -> None:
        self._handler.connected(connection)

    def received(self, data: bytes) -> None:
        self._responded = True
        self._handler.received(data)

    def closed(self, reason: str) -> None:
        if not self._responded and reason not in _CLOSED_HERE:
            self._failed(reason)
        self._handler.closed(reason)
