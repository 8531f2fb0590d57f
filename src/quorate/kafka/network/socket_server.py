"""One client's connection: requests in, their answers out in the same order.

Like Kafka's broker, ours runs the next request of a connection when the one before it is answered, so that a client reads what it has written before. Produce
requests are the exception: they are appended in their order anyway, and need not wait for one another's replicas.

Nothing is read from a client whose requests wait, or that does not take its answers. So a connection holds at most one read's worth of requests beyond the one that
is incomplete, and that one is as large as ``socket.request.max.bytes`` allows; memory is taken as its bytes come. ``Connections.hold`` limits the sum over all connections.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from logging import getLogger

from quorate.common.environment import MILLISECOND, Connection, Environment, Timer
from quorate.common.internal_errors import Watchdog
from quorate.errors import RemoteProtocolError
from quorate.kafka.config.server import ServerConfig
from quorate.kafka.network.counters import RequestTimes
from quorate.kafka.network.request import Request
from quorate.kafka.protocol import Api, ErrorCode, UnsupportedVersion, read_header
from quorate.kafka.protocol.frames import Frames
from quorate.kafka.security.authorizer import Authorizer
from quorate.kafka.security.principals import ANONYMOUS, Principals
from quorate.net.time_slicing import Arrivals

log = getLogger(__name__)

_PRODUCE = Api.PRODUCE.to_bytes(2)
UNDER_WAY_MAX = 64
"""Produce requests of one connection that may wait for replicas at the same time."""
_HELD_MAX = 512 << 20
"""Bytes of all incomplete requests, unless ``queued.max.request.bytes`` is positive."""
REQUEST_TIME = 60_000 * MILLISECOND
"""For so long an incomplete request may bring nothing new, and a client may take nothing of its answers."""
_LOOK = 10_000 * MILLISECOND
_REBALANCE = 300_000 * MILLISECOND
"""The default of max.poll.interval.ms: JoinGroup and SyncGroup may wait that long for other members."""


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
    def authorizer(self) -> Authorizer | None:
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


class Connections:
    """``run`` carries out a request. Listeners are opened by the node, with ``accept``."""

    def __init__(self, env: Environment, config: ServerConfig, run: Callable[[Request], None]) -> None:
        self.env = env
        self.run = run
        self.arrivals = Arrivals(env)
        self.serving = True
        """Whether requests are run. A broker that has just started lets them wait until it can answer them."""
        self.authorizer: Authorizer | None = None
        """Says what clients may do; without one, all may do everything."""
        self.principals = Principals()
        self.request_max_bytes: int = config.get("socket.request.max.bytes")
        self.login_max_bytes: dict[str, int] = {}
        """The same until a client has logged in, by the listeners that ask for a login."""
        queued: int = config.get("queued.max.request.bytes")
        self._held_max = max(queued if queued > 0 else _HELD_MAX, self.request_max_bytes)
        self._holding: dict[ClientConnection, int] = {}
        """Bytes of each incomplete request; ``_held`` is their sum."""
        self._held = 0
        self._idle: int = config.get("connections.max.idle.ms") * MILLISECOND
        self._most: int = config.get("max.connections")
        self._most_per_ip: int = config.get("max.connections.per.ip")
        self.times: dict[int, RequestTimes] = {}
        """By kind of request."""
        self.accepted: dict[str, int] = {}
        """How many connections there ever were, by listener."""
        self._clients: dict[ClientConnection, None] = {}
        self._by_ip: dict[str, int] = {}
        self._timer: Timer | None = env.call_at(env.now() + _LOOK, self._look)
        self._watchdog = Watchdog(
            env, lambda: [partial(self._stranded, request) for client in self._clients for request in client.unanswered]
        )

    def _stranded(self, request: Request) -> None:
        """Fail a request that has waited since an internal error, once it cannot be waiting for a good reason."""
        if request.hurry is not None and not request.answered:
            request.hurry()
        due = request.began + _REBALANCE if request.header.api in (Api.JOIN_GROUP, Api.SYNC_GROUP) else 0
        if self.env.now() < due and not request.answered:
            self.env.call_at(due, partial(self._stranded, request))
        else:
            request.fail(ErrorCode.REQUEST_TIMED_OUT)

    def accept(self, listener: str) -> Callable[[], ClientConnection]:
        """What ``Environment.listen`` calls for each connection on that listener."""
        return lambda: ClientConnection(self, listener)

    def serve(self) -> None:
        if not self.serving:
            self.serving = True
            for client in self._clients:
                client.schedule()

    def __len__(self) -> int:
        return len(self._clients)

    def open(self) -> dict[str, int]:
        """Connections by listener, of those that ever had one."""
        found = dict.fromkeys(self.accepted, 0)
        for client in self._clients:
            found[client.listener] += 1
        return found

    def admit(self, client: ClientConnection) -> str:
        """Why it is refused, or ""."""
        if len(self._clients) >= self._most:
            return f"max.connections is {self._most}"
        count = self._by_ip.get(client.host, 0)
        if count >= self._most_per_ip:
            return f"max.connections.per.ip is {self._most_per_ip}"
        self._by_ip[client.host] = count + 1
        self.accepted[client.listener] = self.accepted.get(client.listener, 0) + 1
        self._clients[client] = None
        return ""

    def hold(self, client: ClientConnection, size: int) -> None:
        """The client's incomplete request has ``size`` bytes now. Beyond the limit, the client with the largest one is dropped.

        To stop reading instead would let a few clients that never finish their requests block all others.
        """
        holding = self._holding
        self._held += size - holding.pop(client, 0)
        if size:
            holding[client] = size
        if self._held > self._held_max:
            largest = max(holding, key=holding.__getitem__)
            log.warning(
                "client %s on %s is dropped: incomplete requests have %d bytes, expected at most %d (queued.max.request.bytes)",
                largest.host,
                largest.listener,
                self._held,
                self._held_max,
            )
            self._held -= holding.pop(largest)
            largest.abort()

    def left(self, client: ClientConnection) -> None:
        self.hold(client, 0)
        if client not in self._clients:
            return
        del self._clients[client]
        count = self._by_ip[client.host] - 1
        if count:
            self._by_ip[client.host] = count
        else:
            del self._by_ip[client.host]

    def _look(self) -> None:
        """Drop clients that are late. One look at all of them is cheaper than a timer for each."""
        now = self.env.now()
        for client in list(self._clients):
            unsent, before = client.queued(), client.unsent
            client.unsent = unsent
            if unsent and unsent != before:
                client.heard_at = now
            silence = now - client.heard_at
            if silence > REQUEST_TIME and (unsent or client.incomplete):
                client.abort()
            elif 0 < self._idle < silence and not client.waits:
                client.close()
        self._timer = self.env.call_at(now + _LOOK, self._look)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for client in list(self._clients):
            client.abort()
