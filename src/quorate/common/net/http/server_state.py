"""The settings, limits and budgets that the connections of one HTTP server share."""

from functools import partial
from typing import Protocol

from quorate.common.environment import Environment
from quorate.common.internal_errors import Watchdog
from quorate.common.net.backlog import Backlog
from quorate.common.net.http.fast_parser import HeadCache
from quorate.common.net.http.message import OversizeHandler, Pending, Router, error_response, http_date
from quorate.common.net.limits import AddressLimiter
from quorate.common.net.time_slicing import TimeSlicer
from quorate.common.time_units import SECOND

MAX_BODY_BYTES = 1 << 20
MAX_UNHANDLED_BYTES = 64 << 20
"""The budget of all connections together for incomplete bodies and queued requests."""
IDLE_TIMEOUT = 30 * SECOND
"""The time that a client has after a response to send its next complete request.

A client may also pause for this long while it reads a response.
"""


class _Evictable(Protocol):
    def evict(self, budget: int) -> None: ...


class ServerState:
    """The router, limits and counters of an HTTP server.

    Args:
        max_body: The maximum size of a request body in bytes.
        on_oversize: May accept individual bodies that exceed ``max_body``. One such body at a time may exceed
            ``MAX_UNHANDLED_BYTES``.
        max_connections: The connection limit. No single address can use all of it.
    """

    def __init__(
        self,
        environment: Environment,
        router: Router,
        *,
        max_body: int = MAX_BODY_BYTES,
        on_oversize: OversizeHandler | None = None,
        idle: int = IDLE_TIMEOUT,
        max_connections: int = 256,
        backlog: Backlog | None = None,
    ) -> None:
        self.environment = environment
        self.router = router
        self.waiting: dict[Pending, None] = {}
        """Deferred responses, except those of blocking queries, which have their own timers."""
        self._watchdog = Watchdog(environment, lambda: [partial(self._fail, pending) for pending in self.waiting])
        self.max_body = max_body
        self.on_oversize = on_oversize
        self.idle = idle
        self.max_connections = max_connections
        self.connections = 0
        self.limiter = AddressLimiter()
        self.backlog = backlog or Backlog(environment)
        self.slicer = TimeSlicer(environment)
        self.heads = HeadCache()
        self.headers = b""
        """Encoded header lines that every complete response gets."""
        self._unhandled: dict[_Evictable, int] = {}
        """Unhandled bytes by connection, oldest first."""
        self._unhandled_bytes = 0
        self._upload: _Evictable | None = None
        """The one connection whose body is limited only by ``on_oversize``."""
        self._second = -1
        self._date = ""

    def date(self) -> str:
        """Return the current value of the Date header."""
        wall_ms = self.environment.wall_ms()
        if wall_ms // 1000 != self._second:
            self._second, self._date = wall_ms // 1000, http_date(wall_ms)
        return self._date

    def _fail(self, pending: Pending) -> None:
        if pending in self.waiting:
            cancelled = pending.cancelled
            pending.respond(error_response(500))
            if cancelled is not None:
                cancelled()

    def holds(self, connection: _Evictable, size: int) -> None:
        """Record that ``connection`` has ``size`` unhandled bytes. This may evict it or other connections."""
        unhandled = self._unhandled
        if size > MAX_UNHANDLED_BYTES // 2 and self._upload in (None, connection):
            self._upload, size = connection, 0
        elif self._upload is connection:
            self._upload = None
        if not size:
            self._unhandled_bytes -= unhandled.pop(connection, 0)
            return
        self._unhandled_bytes += size - unhandled.get(connection, 0)
        unhandled[connection] = size
        while self._unhandled_bytes > MAX_UNHANDLED_BYTES:
            next(iter(unhandled)).evict(MAX_UNHANDLED_BYTES)
