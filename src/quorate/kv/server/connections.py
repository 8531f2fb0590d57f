"""The connections of clients, without the meaning of their requests: frames, answers, flow control.

A connection's answers are gathered while a batch of events is handled and written once.

Flow control: a client gets new answers only as fast as it reads. While more than FLUSH_BYTES and what the network has
queued wait for a client, the member handles none of its requests, sends it no changes, and reads nothing more from it.
A client that reads nothing for STALLED_SECONDS is disconnected, and so is one that has sent nothing but a part of a request. Large values are written as the store has them, without
a copy, so that many connections can wait for the same ones.
"""

import logging
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from quorate.common.environment import MILLISECOND, Connection, Environment, Timer
from quorate.errors import RemoteProtocolError
from quorate.kv.protocol import wire
from quorate.net.backlog import Backlog
from quorate.net.time_slicing import TimeSlicer

log = logging.getLogger(__name__)

UNREAD_MAX: Final = 64 << 20
"""Bytes that may wait for a client that does not read (results of its writes still come); then it is dropped."""
FLUSH_BYTES: Final = 256 << 10
"""Answers are written when so many bytes of them are gathered, so that it shows whether the client takes them."""
LARGE: Final = 32 << 10
"""Values from so many bytes on are written without a copy."""
STALLED_SECONDS: Final = 60
"""A client that takes nothing of what waits for it for so long is dropped, or adds nothing to a request that is not whole, or says nothing at
first; it may take twice as long to notice."""
IN_FLIGHT_MAX: Final = 4096
"""Requests of one connection that wait for their answers; it is not read from meanwhile."""


class Connections:
    """All clients of a member."""

    def __init__(self, env: Environment, backlog: Backlog | None = None) -> None:
        self.env = env
        self.backlog = backlog or Backlog(env)
        self.arrivals = TimeSlicer(env)
        self._dirty: dict[ClientConnection, None] = {}
        self._connections: dict[ClientConnection, None] = {}
        self._scheduled = False
        self._stalled: dict[ClientConnection, int] = {}
        """Connections whose clients do not take their answers, and how many bytes waited when they were last looked at."""
        self._sweep: Timer | None = None

    def opened(self, connection: "ClientConnection") -> None:
        self._connections[connection] = None
        if self._sweep is None:
            self._schedule_sweep()

    def gone(self, connection: "ClientConnection") -> None:
        self._connections.pop(connection, None)
        self._dirty.pop(connection, None)
        self.resumed(connection)

    def stalled(self, connection: "ClientConnection") -> None:
        self._stalled[connection] = -1

    def resumed(self, connection: "ClientConnection") -> None:
        if self._stalled.pop(connection, None) is not None:
            self.backlog.unread(connection, 0)

    def _schedule_sweep(self) -> None:
        self._sweep = self.env.call_at(self.env.now() + STALLED_SECONDS * 1000 * MILLISECOND, self._drop_late)

    def _drop_late(self) -> None:
        """One look at all of them is cheaper than a timer for each."""
        self._sweep = None
        for connection, before in list(self._stalled.items()):
            waiting = connection.queued()
            if waiting == before:
                connection.drop(f"it has taken nothing for {STALLED_SECONDS} s")
            elif connection in self._stalled:
                self._stalled[connection] = waiting
        for connection in list(self._connections):
            if connection.is_late():
                connection.drop(f"no whole request has come from it for {STALLED_SECONDS} s")
        if self._connections:
            self._schedule_sweep()

    def touch(self, connection: "ClientConnection") -> None:
        """It has something to write."""
        self._dirty[connection] = None
        if not self._scheduled:
            self._scheduled = True
            self.env.call_soon(self._flush)

    def _flush(self) -> None:
        self._scheduled = False
        self.flush()

    def flush(self) -> None:
        """Write what was gathered."""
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
    """One client's, without its requests. Implements runtime.environment.Handler."""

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
        """What had come at the last look: whole requests, and bytes of the next one."""
        self._connection: Connection | None = None
        self._out: list[bytes] = []
        self._size = 0
        """Bytes in ``_out``."""
        self._shares = False
        """Some of ``_out`` is large and not to be copied."""
        self._held: deque[Callable[[], None]] = deque()
        """What makes the answers of reads that wait for their turn, or for the client to take more."""
        self._in_turn = False
        """The first of them has its turn soon."""
        self._requests: deque[tuple[int, int, bytes]] = deque()
        """Received, and handled once the client takes more, or others have had their turn."""
        self._in_flight = 0
        self._paused = False
        """The client does not take what it was sent."""
        self._reading_paused = False
        """We do not read from it."""

    # ---- runtime.environment.Handler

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
        """The client takes more. Requests come before watches, which may have much to tell: sessions and leases are kept alive by requests."""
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
        """Whether nothing has come since the last look though the client has to say something: its first request, or the rest of one."""
        frames, before = self._frames, self._last_progress
        self._last_progress = frames.count, len(frames.rest)
        return self._last_progress == before and not self._reading_paused and (bool(frames.rest) or not frames.count)

    # ---- what the requests are

    def _handle(self, requests: deque[tuple[int, int, bytes]]) -> None:
        """Handle them in their order; those that have to wait become ``_requests``, without a copy."""
        raise NotImplementedError

    def _catch_up(self) -> None:
        """Tell the client, which takes more, what its watches are behind with."""
        raise NotImplementedError

    # ---- answers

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
        """The same, of a body that is not put together: its large pieces are shared with the store."""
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
        """A bug of ours ends the request that met it, and nothing else. Called where its exception is handled.

        ``changes``: the request may have taken effect, so its outcome is unknown.
        """
        log.exception("a request failed")
        if changes:
            self.respond(id_, wire.UNKNOWN)
        else:
            self.respond(id_, wire.REFUSED, b"an internal error: the member's log tells more")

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
                    self.drop("it does not read its answers")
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
    """The large ones as they are, the small ones between them put together."""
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
