"""An asyncio connection to one member.

Requests have ids, so they can be pipelined. All requests of one event loop iteration are sent in one write.

A member may stop responding without closing its connections, because it is suspended or the network is partitioned. So
if a caller waits and nothing arrives, the client sends HELLO again as a ping. A member responds to HELLO immediately,
however busy it is. If no response arrives, the client closes the connection.
"""

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from heapq import heapify, heappop, heappush
from typing import cast

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import RemoteProtocolError
from quorate.runtime.process import fork
from quorate.servers.kv.protocol import wire

WatchCallback = Callable[[int, bytes], None]
"""Called with the status and body of each watch response, and with ``(LOST, b"")`` when the connection closes."""
LOST = -1
RESPONSE_MAX = 64 << 20
AS_COORDINATOR = ContextVar("quorate-kv-decides", default=False)
"""True while the current task acts as a coordinator, which may access transaction decisions."""
_DECISION_OPS = frozenset((wire.WRITE, wire.GET, wire.LIST))
GREETING = wire.MAGIC + bytes((wire.VERSION,))
SILENT_AFTER = 500 * MILLISECOND
"""The time after which a silent member is pinged, if a request is waiting for its response."""
LOST_AFTER = 1 * SECOND
"""The time without a response to the ping, after which the connection is closed."""
IDLE_TIMEOUT = 5 * SECOND
"""Replaces ``SILENT_AFTER`` when only watches are open, because they may have no events."""
_POLL_INTERVAL = 20 * MILLISECOND
_POLL_INTERVAL_IDLE = 500 * MILLISECOND


class ConnectionLostError(Exception):
    """The connection closed, or could not be opened, before the response arrived."""


class Channel(asyncio.Protocol):
    """A connection that matches responses to requests, and enforces their deadlines."""

    def __init__(self, lost: Callable[[], None]) -> None:
        """Create a channel that calls ``lost`` when the connection closes."""
        self.loop = asyncio.get_running_loop()
        self.open = False
        self.proof: Callable[[], bytes] | None = None
        """Computes the coordinator's proof. None if the member needs no proof or has received it."""
        self._lost = lost
        self._frames = wire.Frames(RESPONSE_MAX)
        self._transport: asyncio.Transport | None = None
        self._pending: dict[int, asyncio.Future[tuple[int, bytes]]] = {}
        self._watches: dict[int, WatchCallback] = {}
        self._next = 0
        self._out: list[bytes] = []
        self._deadlines: list[tuple[float, int]] = []
        """A heap of (deadline, request id), so that one timer serves all requests."""
        self._timer: asyncio.TimerHandle | None = None
        self._idle = False
        """True if no request is pending, and the timer only checks liveness."""
        self._silent_since = 0.0
        """The loop time of the last data from the member, or of the first request after an idle period."""
        self._ping_sent = False
        """True while a ping is outstanding."""

    # ---- asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport, and mark the channel as open."""
        self._transport = cast(asyncio.Transport, transport)
        self.open = True

    def data_received(self, data: bytes) -> None:
        """Pass each complete frame to its pending request or watch. A malformed frame closes the connection."""
        try:
            frames = self._frames.feed(data)
        except RemoteProtocolError:
            self.close()
            return
        self._silent_since = self.loop.time()
        self._ping_sent = False
        pending = self._pending
        for id_, status, body in frames:
            waiting = pending.pop(id_, None)
            if waiting is not None:
                if not waiting.done():
                    waiting.set_result((status, body))
            elif id_ in self._watches:
                self._watches[id_](status, body)

    def connection_lost(self, exc: Exception | None) -> None:
        """Fail all pending requests with ConnectionLostError, and report ``LOST`` to all watches."""
        self.open = False
        self._transport = None
        self._lost()
        pending, self._pending = self._pending, {}
        for waiting in pending.values():
            if not waiting.done():
                waiting.set_exception(ConnectionLostError())
                waiting.exception()  # Mark the exception as retrieved, in case the caller has stopped waiting.
        watches, self._watches = self._watches, {}
        for events in watches.values():
            events(LOST, b"")

    # ---- Requests

    def new_id(self) -> int:
        """Return a request id that is not zero and not in use."""
        while True:
            self._next = (self._next + 1) & 0xFFFFFFFF
            if self._next and self._next not in self._pending and self._next not in self._watches:
                return self._next

    def request(self, op: int, body: bytes, deadline: float, id_: int = 0) -> asyncio.Future[tuple[int, bytes]]:
        """Send a request, and return a future of the response's status and body.

        The future fails with TimeoutError at most about 20 ms after ``deadline``, which is in loop time.

        Raises:
            ConnectionLostError: The channel is closed.
        """
        if not self.open:
            raise ConnectionLostError
        if op in _DECISION_OPS and AS_COORDINATOR.get():
            self._prove(deadline)
            op, body = wire.DECISION, bytes((op,)) + body
        id_ = id_ or self.new_id()
        if not self._pending and not self._ping_sent:
            self._silent_since = self.loop.time()
        waiting: asyncio.Future[tuple[int, bytes]] = self.loop.create_future()
        self._pending[id_] = waiting
        heappush(self._deadlines, (deadline, id_))
        if self._timer is None or self._idle:
            self._schedule_poll()
        if not self._out:
            self.loop.call_soon(self._flush)
        self._out.append(wire.request(id_, op, body))
        return waiting

    def _prove(self, deadline: float) -> None:
        """Authenticate as a coordinator (see ``kv.protocol.coordinator_auth``), if the member still needs the proof.

        If there is no key or the proof is rejected, the member rejects the next request with a reason. The client then
        tries to authenticate again with the following request.
        """
        make = self.proof
        proof = make() if make is not None else b""
        if not proof:
            return

        def proved(done: asyncio.Future[tuple[int, bytes]]) -> None:
            if done.cancelled() or done.exception() or done.result()[0] != wire.DONE:
                self.proof = make

        self.proof = None
        self.request(wire.PROVE, proof, deadline).add_done_callback(proved)

    def watch(self, id_: int, events: WatchCallback) -> None:
        """Pass all responses with this id, except the first, to ``events``."""
        self._watches[id_] = events
        if self._timer is None:
            self._schedule_poll()

    def unwatch(self, id_: int) -> None:
        """Cancel a watch."""
        if self._watches.pop(id_, None) is not None and self.open:
            cancelled = self.request(wire.CANCEL, wire.U32.pack(id_), self.loop.time() + 10)
            cancelled.add_done_callback(lambda done: done.exception())

    def _poll(self) -> None:
        """Fail the requests whose deadline has passed, and check that the member is alive."""
        now = self.loop.time()
        deadlines, pending = self._deadlines, self._pending
        while deadlines and (deadlines[0][0] <= now or deadlines[0][1] not in pending):
            waiting = pending.pop(heappop(deadlines)[1], None)
            if waiting is not None and not waiting.done():
                waiting.set_exception(TimeoutError())
        if len(deadlines) > 2 * len(pending) + 1000:
            self._deadlines = [item for item in deadlines if item[1] in pending]
            heapify(self._deadlines)
        self._timer = None
        if self.open and (pending or self._watches):
            self._check_liveness(now)
            self._schedule_poll()

    def _schedule_poll(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._idle = not self._pending
        self._timer = self.loop.call_later(
            _POLL_INTERVAL_IDLE / SECOND if self._idle else _POLL_INTERVAL / SECOND, self._poll
        )

    def _check_liveness(self, now: float) -> None:
        """Ping a silent member, and close the connection if it stays silent."""
        silent = now - self._silent_since
        if self._ping_sent:
            if silent >= LOST_AFTER / SECOND:
                self.close()
        elif silent >= (SILENT_AFTER / SECOND if self._pending else IDLE_TIMEOUT / SECOND):
            self._silent_since = now
            self._ping_sent = True
            ping = self.request(wire.HELLO, GREETING, now + 2 * LOST_AFTER / SECOND)
            ping.add_done_callback(lambda done: done.cancelled() or done.exception())

    def _flush(self) -> None:
        out, self._out = self._out, []
        if self._transport is not None:
            self._transport.write(b"".join(out))

    def pause_reading(self) -> None:
        """Stop reading from the connection until ``resume_reading`` is called."""
        if self._transport is not None:
            self._transport.pause_reading()

    def resume_reading(self) -> None:
        """Resume reading after ``pause_reading``."""
        if self._transport is not None:
            self._transport.resume_reading()

    def close(self) -> None:
        """Abort the connection. Unsent data is discarded."""
        if self._transport is not None:
            self._transport.abort()

    def leave_to_parent(self) -> None:
        """Give up the connection in a forked child. The socket and the event loop belong to the parent."""
        transport, self._transport = self._transport, None
        self.open = False
        if transport is not None:
            fork.leave_to_parent(transport, transport.get_extra_info("socket").fileno())
