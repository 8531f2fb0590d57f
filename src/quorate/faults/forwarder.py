"""Relays a client's connection to a server in another process."""

import logging
from collections.abc import Callable, Iterable
from typing import cast

from quorate.common.environment import Connection, Handler
from quorate.runtime.net.stream import Stream

log = logging.getLogger(__name__)

Address = tuple[str, int]
Route = Callable[[str, str, int], Address]
"""Takes a service, and the host and port of one of its servers. Returns the proxy's address for that server."""


class Rewriter:
    """Changes the bytes of one connection. This class passes them as they are.

    ``request`` and ``response`` take any piece of the stream, and return the bytes to send now. They raise
    RemoteProtocolError.
    """

    def request(self, data: bytes) -> bytes:
        return data

    def response(self, data: bytes) -> bytes:
        return data

    def reply(self) -> bytes:
        """Return bytes to send directly to the client, in response to a request that was not forwarded."""
        return b""


class Forwarder:
    """Relays a client's connection to the first server that one of ``connectors`` can reach.

    Reading from one side pauses while the other side cannot accept more data. When one side closes, the other receives
    the queued data and is then closed too.
    """

    def __init__(self, connectors: Iterable[Callable[[Handler], None]], rewriter: Rewriter | None = None) -> None:
        self._connectors = iter(connectors)
        self._rewriter = rewriter or Rewriter()
        self._client: Connection | None = None
        self._server: Connection | None = None
        self._early = b""
        """The requests that were already read when the connection to the server was being opened."""

    def connected(self, connection: Connection) -> None:
        self._client = connection
        connection.pause_reading()
        next(self._connectors)(_ServerSide(self))

    def received(self, data: bytes) -> None:
        data = self._rewriter.request(data)
        if self._client is not None and (reply := self._rewriter.reply()):
            self._client.write(reply)
        if self._server is None:
            self._early += data
        elif data:
            self._server.write(data)

    def writing_paused(self) -> None:
        if self._server is not None:
            self._server.pause_reading()

    def writing_resumed(self) -> None:
        if self._server is not None:
            self._server.resume_reading()

    def abort(self) -> None:
        """End both connections at once."""
        for connection in (self._client, self._server):
            if connection is not None:
                connection.abort()

    def relay_eof(self) -> bool:
        """Pass the client's half-close on to the server, which then decides which responses it still sends."""
        if self._server is not None:
            cast(Stream, self._server).write_eof()
        return self._server is not None

    def closed(self, reason: str) -> None:
        self._client = None
        if self._server is not None:
            self._server.close()


class _ServerSide:
    """The handler of a forwarder's connection to the server."""

    def __init__(self, forwarder: Forwarder) -> None:
        self._forwarder = forwarder

    def connected(self, connection: Connection) -> None:
        forwarder = self._forwarder
        forwarder._server = connection
        early, forwarder._early = forwarder._early, b""
        self.writing_resumed()
        connection.write(early)
        if forwarder._client is None:
            connection.close()

    def received(self, data: bytes) -> None:
        if (client := self._forwarder._client) is not None and (data := self._forwarder._rewriter.response(data)):
            client.write(data)

    def writing_paused(self) -> None:
        if (client := self._forwarder._client) is not None:
            client.pause_reading()

    def writing_resumed(self) -> None:
        if (client := self._forwarder._client) is not None:
            client.resume_reading()

    def closed(self, reason: str) -> None:
        forwarder = self._forwarder
        if forwarder._client is None:
            return
        if forwarder._server is None:
            log.warning("a server cannot be reached: %s", reason)
            if connect := next(forwarder._connectors, None):
                connect(self)
                return
        forwarder._client.close()
