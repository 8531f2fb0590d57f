"""Client connections: framing, response buffering and flow control. ``server`` handles the requests themselves.

A connection's responses are buffered while a batch of events is handled, and then written at once.

A client gets new responses only as fast as it reads them. Its unsent responses may fill the network's queue and another
``FLUSH_BYTES``. Above that limit, the member handles none of that client's requests, sends it no watch events, and
stops reading from it. A client is disconnected if it reads nothing for ``STALL_TIMEOUT``, or leaves a request
incomplete for that long. Large values are written without a copy, so that many connections can wait for the same bytes.
"""

import logging
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from quorate.common.environment import Connection, Environment, Timer
from quorate.common.net.backlog import Backlog
from quorate.common.net.time_slicing import TimeSlicer
from quorate.common.time_units import MINUTE, SECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.kv.protocol import wire

log = logging.getLogger(__name__)

UNREAD_MAX: Final = 64 << 20
"""A client that does not read its responses is dropped when more than this many bytes are queued for it.

Flow control alone does not bound the queue, because the results of earlier writes are still added to it.
"""
FLUSH_BYTES: Final = 256 << 10
"""The buffer size at which responses are written. The write reveals whether the client is reading."""
LARGE: Final = 32 << 10
"""The size from which a value is written without a copy."""
STALL_TIMEOUT: Final = 1 * MINUTE
"""The time after which a client is dropped if it makes no progress. Detection may take twice as long.

This applies if it reads none of its responses, adds nothing to an incomplete request, or sends no first request.
"""
IN_FLIGHT_MAX: Final = 4096
"""The maximum number of unfinished requests of a connection. With more, the member stops reading the connection."""


class Connections:
    """The client connections of a member."""

    def __init__(self, env: Environment, backlog: Backlog | None = None) -> None:
        self.env = env
        self.backlog = backlog or Backlog(env)
        self.arrivals = TimeSlicer(env)
        self._dirty: dict[ClientConnection, None] = {}
        self._connections: dict[ClientConnection, None] = {}
        self._scheduled = False
        self._stalled: dict[ClientConnection, int] = {}
        """The connections whose clients are not reading, with the bytes that were queued at the last sweep."""
        self._sweep: Timer | None = None

    def opened(self, connection: ClientConnection) -> None:
        self._connections[connection] = None
        if self._sweep is None:
            self._schedule_sweep()

    def gone(self, connection: ClientConnection) -> None:
        self._connections.pop(connection, None)
        self._dirty.pop(connection, None)
        self.resumed(connection)

    def stalled(self, connection: ClientConnection) -> None:
        self._stalled[connection] = -1

    def resumed(self, connection: ClientConnection) -> None:
        if self._stalled.pop(connection, None) is not None:
            self.backlog.unread(connection, 0)

    def _schedule_sweep(self) -> None:
        self._sweep = self.env.call_at(self.env.now() + STALL_TIMEOUT, self._drop_late)

    def _drop_late(self) -> None:
        """Drop the clients that have made no progress. One sweep is cheaper than a timer for each connection."""
        self._sweep = None
        for connection, before in list(self._stalled.items()):
            waiting = connection.queued()
            if waiting == before:
                connection.drop(f"the client has read nothing for {STALL_TIMEOUT // SECOND} s")
            elif connection in self._stalled:
                self._stalled[connection] = waiting
        for connection in list(self._connections):
            if connection.is_late():
                connection.drop(f"the client has sent no complete request for {STALL_TIMEOUT // SECOND} s")
        if self._connections:
            self._schedule_sweep()

    def touch(self, connection: ClientConnection) -> None:
        """Schedule a flush of the connection."""
        self._dirty[connection] = None
        if not self._scheduled:
            self._scheduled = True
            self.env.call_soon(self._flush)

    def _flush(self) -> None:
        self._scheduled = False
        self.flush()

    def flush(self) -> None:
        """Write all buffered responses."""
        if self._dirty:
            dirty, self._dirty = self._dirty, {}
            for connection in dirty:
                connection.flush()

    @property
    def connections(self) -> int:
        return len(self._connections)

    def close(self) -> None:
        for connection in list(self._connections):
            connection.abort()


class ClientConnection:
    """The transport side of one client's connection. Implements ``common.environment.Handler``."""

    __slots__ = (
        "_connection",
        "_connections",
        "_frames",
        "_held",
        "_in_flight",
        "_in_turn",
        "_last_progress",
        "_out",
        "_paused",
        "_reading_paused",
        "_requests",
        "_shares",
        "_size",
    )

    def __init__(self, connections: Connections) -> None:
        self._connections = connections
        self._frames = wire.Frames()
        self._last_progress = (-1, 0)
        """The number of complete requests, and the bytes of the next one, at the last sweep."""
        self._connection: Connection | None = None
        self._out: list[bytes] = []
        self._size = 0
        """The bytes in ``_out``."""
        self._shares = False
        """True if ``_out`` has a large piece, which must not be copied."""
        self._held: deque[Callable[[], None]] = deque()
        """Callbacks that build read responses. They wait for their turn in the backlog, or for the client to read."""
        self._in_turn = False
        """True if the first callback in ``_held`` is scheduled in the backlog."""
        self._requests: deque[tuple[int, int, bytes]] = deque()
        """Received requests that wait until the client reads, or until other connections have had their time slice."""
        self._in_flight = 0
        self._paused = False
        """True while the client is not reading its responses."""
        self._reading_paused = False
        """True while the member is not reading from the client."""

    # ---- common.environment.Handler

    def connected(self, connection: Connection) -> None:
        self._connection = connection
        self._connections.opened(self)

    def received(self, data: bytes) -> None:
        requests = self._frames.feed(data)
        if self._paused or self._requests:
            self._requests.extend(requests)
        else:
            self._handle(deque(requests))
        self._update_flow_control()

    def writing_paused(self) -> None:
        self._paused = True
        self._connections.stalled(self)
        self._update_flow_control()

    def writing_resumed(self) -> None:
        self._paused = False
        self._connections.resumed(self)
        self._connections.env.call_soon(self._resume)

    def _resume(self) -> None:
        """Continue after a pause. Requests go before watch events, because requests keep sessions and leases alive."""
        if self._requests and not self._paused and self._connection is not None:
            requests, self._requests = self._requests, deque()
            try:
                self._handle(requests)
            except RemoteProtocolError as error:
                self.drop(str(error))
        self._next_held()
        self._catch_up()
        self._update_flow_control()

    def closed(self, reason: str) -> None:
        self._connection = None
        self._out.clear()
        self._held.clear()
        self._requests.clear()
        self._connections.gone(self)

    def abort(self) -> None:
        if self._connection is not None:
            self._connection.abort()

    def drop(self, why: str) -> None:
        if self._connection is not None:
            log.warning("client %s:%d is dropped: %s", *self._connection.peer, why)
            self._connection.abort()

    def queued(self) -> int:
        return 0 if self._connection is None else self._connection.queued()

    def is_late(self) -> bool:
        """Return True if the client owes a request, and has sent nothing since the last sweep.

        A client owes its first request, and the rest of any request that it has begun.
        """
        frames, before = self._frames, self._last_progress
        self._last_progress = frames.count, len(frames.rest)
        return self._last_progress == before and not self._reading_paused and (bool(frames.rest) or not frames.count)

    # ---- Implemented by the subclass

    def _handle(self, requests: deque[tuple[int, int, bytes]]) -> None:
        """Handle the requests in order. If some must wait, store this same deque in ``_requests``."""
        raise NotImplementedError

    def _catch_up(self) -> None:
        """Send the events that the client's watches have missed."""
        raise NotImplementedError

    # ---- Responses

    def respond(self, id_: int, status: int, body: bytes = b"") -> None:
        if self._connection is None:
            return
        self._in_flight -= 1
        if not self._out:
            self._connections.touch(self)
        self._out.append(wire.reply(id_, status, body))
        self._size += len(body)
        if self._size >= FLUSH_BYTES:
            self.flush()

    def _respond_pieces(self, id_: int, status: int, pieces: Sequence[bytes]) -> None:
        """Respond with a body in pieces, of which the large ones are shared with the store."""
        self._in_flight -= 1
        self._send_pieces(id_, status, pieces)

    def _send_pieces(self, id_: int, status: int, pieces: Sequence[bytes]) -> None:
        if self._connection is None:
            return
        sizes = [len(piece) for piece in pieces]
        size = sum(sizes)
        self._shares = self._shares or max(sizes) >= LARGE
        self._out.append(wire.reply_head(id_, status, size))
        self._out += pieces
        self._size += size
        if self._size < FLUSH_BYTES:
            self._connections.touch(self)
        else:
            self.flush()

    def _failed(self, id_: int, changes: bool = False) -> None:
        """Fail one request after an internal error. Must be called in an ``except`` block.

        ``changes`` means that the request may have taken effect, so that its outcome is unknown.
        """
        log.exception("a request failed")
        if changes:
            self.respond(id_, wire.UNKNOWN)
        else:
            self.respond(id_, wire.REFUSED, b"an internal error: see the member's log")

    def flush(self) -> None:
        connection = self._connection
        if connection is not None and self._out:
            out, self._out = self._out, []
            self._size = 0
            if self._shares:
                self._shares = False
                _write_pieces(connection, out)
            else:
                connection.write(out[0] if len(out) == 1 else b"".join(out))
            if self._paused:
                queued = connection.queued()
                if queued > UNREAD_MAX:
                    self.drop("the client does not read its responses")
                    return
                self._connections.backlog.unread(self, queued)
        self._update_flow_control()

    def _update_flow_control(self) -> None:
        connection = self._connection
        stop = self._paused or self._in_flight > IN_FLIGHT_MAX or bool(self._requests)
        if connection is not None and stop != self._reading_paused:
            self._reading_paused = stop
            if stop:
                connection.pause_reading()
            else:
                connection.resume_reading()

    def _hold(self, send_response: Callable[[], None]) -> None:
        self._held.append(send_response)
        self._next_held()

    def _next_held(self) -> None:
        if self._held and not self._in_turn and not self._paused:
            self._in_turn = True
            self._connections.backlog.run(self._run_held)

    def _run_held(self) -> None:
        self._in_turn = False
        if self._held and not self._paused:
            self._held.popleft()()
            self._next_held()


def _write_pieces(connection: Connection, pieces: Sequence[bytes]) -> None:
    """Write the large pieces as they are, and join the small ones between them."""
    small: list[bytes] = []
    for piece in pieces:
        if len(piece) < LARGE:
            small.append(piece)
            continue
        if small:
            connection.write(b"".join(small))
            small = []
        connection.write(piece)
    if small:
        connection.write(b"".join(small))
