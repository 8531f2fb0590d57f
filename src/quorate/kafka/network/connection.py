"""One client's connection: requests in, their answers out in the same order.

Like Kafka's broker, ours runs the next request of a connection when the one before it is answered, so that a client reads what it has written before. Produce
requests are the exception: they are appended in their order anyway, and need not wait for one another's replicas.

Nothing is read from a client whose requests wait, or that does not take its answers. So a connection holds at most one read's worth of requests beyond the one that
is incomplete, and that one is as large as ``socket.request.max.bytes`` allows; memory is taken as its bytes come. ``Connections.hold`` limits the sum over all connections.
"""

from collections import deque
from collections.abc import Callable
from logging import getLogger
from typing import TYPE_CHECKING

from quorate.common.environment import Connection
from quorate.errors import RemoteProtocolError
from quorate.kafka.network.counters import RequestTimes
from quorate.kafka.network.request import Request
from quorate.kafka.protocol import Api, UnsupportedVersion, read_header
from quorate.kafka.protocol.frames import Frames
from quorate.kafka.security.principals import ANONYMOUS

if TYPE_CHECKING:
    from quorate.kafka.network.connections import Connections
    from quorate.kafka.security.authorizer import Authorizer

log = getLogger(__name__)

_PRODUCE = Api.PRODUCE.to_bytes(2)
UNDER_WAY_MAX = 64
"""Produce requests of one connection that may wait for replicas at the same time."""


class ClientConnection:
    """A runtime.environment.Handler."""

    __slots__ = (
        "_busy",
        "_connection",
        "_frames",
        "_muted_until",
        "_producing",
        "_reading",
        "_rest",
        "_scheduled",
        "_server",
        "_slow",
        "_waiting",
        "client_software",
        "heard_at",
        "host",
        "leaving",
        "listener",
        "principal",
        "unsent",
    )

    def __init__(self, server: "Connections", listener: str) -> None:
        self._server = server
        self.listener = listener
        self.principal = ANONYMOUS
        """Who the client is, as far as it has shown."""
        self.host = ""
        self.client_software = ("", "")
        """Name and version, as ApiVersions told them."""
        self.heard_at = 0
        """When bytes came last, or an answer left."""
        self.leaving: dict[Callable[[], None], None] = {}
        """Called when the client has left."""
        self.unsent = 0
        """Bytes that the client had not taken when it was last looked at."""
        self._connection: Connection | None = None
        self._frames = Frames(server.login_max_bytes.get(listener, server.request_max_bytes))
        """Requests that have not been run."""
        self._waiting: deque[Request] = deque()
        """Requests under way, the oldest first."""
        self._producing = False
        """All requests under way are Produce requests."""
        self._rest: Callable[[], None] | None = None
        """The deferred work of the last request."""
        self._busy = False
        self._scheduled = False
        self._reading = True
        self._slow = False
        """The client does not take its answers."""
        self._muted_until = 0
        """Until then no request is run, because the client is over its quota."""

    # ---- the stream

    def connected(self, connection: Connection) -> None:
        self._connection = connection
        self.host = connection.peer[0]
        self.principal = self._server.principals.of(connection.certificate)
        self.heard_at = self._server.env.now()
        refusal = self._server.admit(self)
        if refusal:
            log.warning("refused a client from %s:%d: %s", *connection.peer, refusal)
            connection.abort()

    def received(self, data: bytes) -> None:
        """Raises RemoteProtocolError."""
        self.heard_at = self._server.env.now()
        self._frames.add(data)
        self._server.hold(self, self._frames.held)
        if self._frames.whole and not self._scheduled:
            if self._server.arrivals.full():
                self._wait()
            else:
                self._go_on()

    def writing_paused(self) -> None:
        self._slow = True
        self._read(False)

    def writing_resumed(self) -> None:
        self._slow = False
        self.schedule()

    def closed(self, reason: str) -> None:
        log.debug("client %s on %s: %s", self.host, self.listener, reason)
        self._connection = None
        self._rest = None
        self._frames.clear()
        self._server.left(self)
        for request in list(self._waiting):
            if request.cancelled is not None and not request.answered:
                request.cancelled()
        for left in list(self.leaving):
            left()
        self.leaving.clear()

    def close(self) -> None:
        """Requests that the client has sent ahead are not run."""
        self._frames.clear()
        if self._connection is not None:
            self._connection.close()

    def abort(self) -> None:
        self._frames.clear()
        if self._connection is not None:
            self._connection.abort()

    def logged_in(self, principal: str) -> None:
        self.principal = principal
        self._frames.max_bytes = self._server.request_max_bytes

    @property
    def authorizer(self) -> "Authorizer | None":
        return self._server.authorizer

    @property
    def open(self) -> bool:
        return self._connection is not None

    @property
    def waits(self) -> bool:
        """The client waits for an answer."""
        return bool(self._waiting)

    @property
    def unanswered(self) -> list[Request]:
        return [request for request in self._waiting if not request.answered]

    @property
    def incomplete(self) -> bool:
        """A request has come in part."""
        return self._reading and self._frames.incomplete

    def queued(self) -> int:
        """Bytes of answers that the network has not taken."""
        return 0 if self._connection is None else self._connection.queued()

    # ---- requests

    def _turn(self) -> None:
        """As ``received``, but called by no connection that would end with an error."""
        self._scheduled = False
        try:
            self._go_on()
        except RemoteProtocolError as error:
            log.warning("client %s on %s is dropped: %s", self.host, self.listener, error)
            self.abort()
        except Exception:
            log.exception("client %s on %s is dropped: its request failed here", self.host, self.listener)
            self.abort()

    def schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._server.env.call_soon(self._turn)

    def defer(self, rest: Callable[[], None]) -> None:
        """The running request has taken long. ``rest`` is called in a later turn of the loop, before the next request, unless the connection ends."""
        self._rest = rest
        self._wait()

    def _wait(self) -> None:
        """Many requests came at once, of this client or of others: go on in one of the next turns of the loop."""
        self._scheduled = True
        self._read(False)
        self._server.arrivals.wait(self._turn)

    def _go_on(self) -> None:
        """Run the requests that are there, as far as nothing is in the way."""
        if not self._server.serving:
            self._read(False)
            return
        frames, waiting = self._frames.whole, self._waiting
        first = True
        self._busy = True
        try:
            rest, self._rest = self._rest, None
            if rest is not None and waiting and not waiting[-1].answered:
                first = False
                running = waiting[-1]
                try:
                    rest()
                except Exception:
                    running.crashed()
            while frames and self._connection is not None and not (self._slow or self._muted_until or self._rest):
                frame = frames[0]
                produces = frame.startswith(_PRODUCE)
                if waiting and not (produces and self._producing and len(waiting) < UNDER_WAY_MAX):
                    hurry, waiting[0].hurry = waiting[0].hurry, None
                    if hurry is not None:
                        hurry()
                    if waiting:
                        break
                if not first and self._server.arrivals.full():
                    self._wait()
                    break
                first = False
                frames.popleft()
                self._producing = produces
                try:
                    header, body = read_header(frame)
                except UnsupportedVersion as error:
                    # the dispatcher knows what to do: clients begin with the newest ApiVersions they have
                    header, body = error.header, len(frame)
                request = Request(self, header, frame, body, {})
                waiting.append(request)
                try:
                    self._server.run(request)
                except RemoteProtocolError:
                    raise
                except Exception:
                    request.crashed()
        finally:
            self._busy = False
        self._read(not (frames or self._slow or self._muted_until or self._rest))

    def answered(self, request: Request) -> None:
        """``request.reply`` is there; it leaves when its turn comes."""
        waiting = self._waiting
        if not waiting or waiting[0] is not request:
            return
        connection = self._connection
        now, times = self._server.env.now(), self._server.times
        while waiting and waiting[0].answered:
            request = waiting.popleft()
            timed = times.get(request.kind)
            if timed is None:
                timed = times[request.kind] = RequestTimes()
            took = now - request.began
            timed.count += 1
            timed.total += took
            timed.recent.append(took)
            if connection is not None:
                try:
                    for part in request.reply:
                        if isinstance(part, bytes):
                            connection.write(part)
                        else:
                            connection.send_file(part.file, part.position, part.length)
                except Exception:
                    log.exception("client %s on %s is dropped: a response was sent in part", self.host, self.listener)
                    self.abort()
                    connection = None
            request.reply = ()  # its parts keep files open, also deleted ones
        if not waiting:
            self.heard_at = now
        if self._frames.whole and not self._busy:
            self.schedule()

    def _read(self, reading: bool) -> None:
        if reading != self._reading and self._connection is not None:
            self._reading = reading
            (self._connection.resume_reading if reading else self._connection.pause_reading)()

    # ---- quotas

    def mute(self, duration: int) -> None:
        """Run no more requests for so many nanoseconds: the client is over its quota."""
        env = self._server.env
        until = env.now() + duration
        if until > self._muted_until:
            if not self._muted_until:
                env.call_at(until, self._unmute)
            self._muted_until = until

    def _unmute(self) -> None:
        env = self._server.env
        if self._muted_until > env.now():
            env.call_at(self._muted_until, self._unmute)
        else:
            self._muted_until = 0
            self.schedule()
