"""DNS over TCP (RFC 7766): each query and response has a two-byte length prefix."""

import logging
from collections.abc import Callable
from typing import Final

from quorate.common.environment import BaseHandler, Connection, Environment, Timer
from quorate.common.net.limits import AddressLimiter
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.consul.dns.frontend import Respond
from quorate.servers.consul.dns.protocol import pack_frames

log = logging.getLogger(__name__)

IDLE_TIMEOUT: Final = 30 * SECOND
"""A connection is closed after this time without a complete query."""
CONNECTIONS_MAX: Final = 1_000
QUERIES_PER_TURN: Final = 100
"""The number of one client's queries that are served before other work runs."""


class DnsTcpServer:
    """Accepts DNS connections.

    ``handler`` responds to a query, now or later. If it responds with None, the connection is closed.
    """

    def __init__(self, env: Environment, handler: Callable[[bytes, Respond], None]) -> None:
        self.env = env
        self.handler = handler
        self.count = 0
        self.shares = AddressLimiter()

    def accept(self) -> _DnsConnection:
        """Return the handler for a new connection."""
        return _DnsConnection(self)


class _DnsConnection:
    """The ``environment.Handler`` of one connection."""

    def __init__(self, server: DnsTcpServer) -> None:
        self._server = server
        self._connection: Connection | None = None
        self._data = b""
        self._last_query = 0
        self._host = ""
        self._waiting = False
        """True until the latest query has its response."""
        self._handling = False
        self._paused = False
        """True while the client does not read its responses."""
        self._scheduled = False
        """True if ``_process`` will run in the next iteration of the event loop."""
        self._timer: Timer | None = None

    def connected(self, connection: Connection) -> None:
        server = self._server
        if not server.shares.enter(connection.peer[0], CONNECTIONS_MAX - server.count):
            connection.abort()
            return
        server.count += 1
        self._connection = connection
        self._host = connection.peer[0]
        self._last_query = server.env.now()
        self._check_idle()

    def _check_idle(self) -> None:
        now = self._server.env.now()
        if self._connection is None:
            return
        if now - self._last_query >= IDLE_TIMEOUT:
            self._connection.abort()
        else:
            self._timer = self._server.env.call_at(self._last_query + IDLE_TIMEOUT, self._check_idle)

    def received(self, data: bytes) -> None:
        self._data += data
        if not self._scheduled:
            self._process()

    def _process(self) -> None:
        """Serve the buffered queries, as long as the client reads the responses."""
        self._scheduled = False
        connection, data, at = self._connection, self._data, 0
        for _ in range(QUERIES_PER_TURN):
            end = at + 2 + int.from_bytes(data[at : at + 2], "big")
            if connection is None or self._paused or self._waiting or len(data) < max(end, at + 2):
                break
            query, at = data[at + 2 : end], end
            self._waiting = self._handling = True
            try:
                self._server.handler(query, self._respond)
            except Exception:
                log.exception("a DNS query failed")
                self._respond(None)
            self._handling = False
        else:
            self._schedule()
        self._data = data[at:]
        self._update_reading()

    def _respond(self, response: bytes | None) -> None:
        if self._connection is None:
            return
        if response is None:
            self._connection.abort()
            return
        self._waiting = False
        self._last_query = self._server.env.now()
        self._connection.write(pack_frames([response]))
        if not self._handling:
            self._schedule()

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._server.env.call_soon(self._process)

    def _update_reading(self) -> None:
        if self._connection is not None:
            if self._paused or self._scheduled or self._waiting:
                self._connection.pause_reading()
            else:
                self._connection.resume_reading()

    def writing_paused(self) -> None:
        self._paused = True
        self._update_reading()

    def writing_resumed(self) -> None:
        self._paused = False
        self._schedule()

    def closed(self, reason: str) -> None:
        if self._connection is not None:
            self._server.count -= 1
            self._server.shares.leave(self._host)
        self._connection = None
        if self._timer is not None:
            self._timer.cancel()


class TcpExchange(BaseHandler):
    """Sends one query. ``done`` receives the response, or None after a failure or ``timeout`` nanoseconds."""

    def __init__(self, env: Environment, address: tuple[str, int], query: bytes, timeout: int, done: Respond) -> None:
        self._query = query
        self._done: Respond | None = done
        self._data = b""
        self._connection: Connection | None = None
        self._timer = env.call_at(env.now() + timeout, lambda: self._finish(None))
        env.connect(*address, self, timeout + MILLISECOND)

    def connected(self, connection: Connection) -> None:
        self._connection = connection
        if self._done is None:
            connection.abort()
        else:
            connection.write(pack_frames([self._query]))

    def received(self, data: bytes) -> None:
        self._data += data
        end = 2 + int.from_bytes(self._data[:2])
        if len(self._data) >= end:
            self._finish(self._data[2:end])

    def closed(self, reason: str) -> None:
        self._connection = None
        self._finish(None)

    def _finish(self, response: bytes | None) -> None:
        done, self._done = self._done, None
        if done is not None:
            self._timer.cancel()
            if self._connection is not None:
                self._connection.abort()
            done(response)
