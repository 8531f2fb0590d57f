"""One client's connection: requests in, their answers out in the same order.

Like Kafka's broker, ours runs the next request of a connection when the one before it is answered, so that a client reads what it has written before. Produce
requests are the exception: they are appended in their order anyway, and need not wait for one another's replicas.

Nothing is read from a client whose requests wait, or that does not take its answers. So a connection holds at most one read's worth of requests beyond the one that
is incomplete, and that one is as large as ``socket.request.max.bytes`` allows; memory is taken as its bytes come. ``SocketServer.hold`` limits the sum over all connections.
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
from quorate.kafka.protocol import Api, ErrorCode, UnsupportedVersionError, read_header
from quorate.kafka.protocol.frames import FrameReader
from quorate.kafka.security.authorizer import Authorizer
from quorate.kafka.security.principals import ANONYMOUS, SslPrincipalMapper
from quorate.net.time_slicing import TimeSlicer

log = getLogger(__name__)

_PRODUCE = Api.PRODUCE.to_bytes(2)
IN_FLIGHT_MAX = 64
"""Produce requests of one connection that may wait for replicas at the same time."""
_BUFFERED_MAX = 512 << 20
"""Bytes of all incomplete requests, unless ``queued.max.request.bytes`` is positive."""
STALL_TIMEOUT = 60_000 * MILLISECOND
"""For so long an incomplete request may bring nothing new, and a client may take nothing of its answers."""
_IDLE_CHECK_INTERVAL = 10_000 * MILLISECOND
_REBALANCE_TIMEOUT = 300_000 * MILLISECOND
"""The default of max.poll.interval.ms: JoinGroup and SyncGroup may wait that long for other members."""


class ClientConnection:
    """A runtime.environment.Handler."""

    __slots__ = (
        "_busy",
        "_connection",
        "_deferred",
        "_frames",
        "_in_flight",
        "_muted_until",
        "_producing",
        "_reading",
        "_scheduled",
        "_server",
        "_write_paused",
        "client_software",
        "close_callbacks",
        "host",
        "last_active_at",
        "listener",
        "principal",
        "unsent",
    )

    def __init__(self, server: "SocketServer", listener: str) -> None:
        self._server = server
        self.listener = listener
        self.principal = ANONYMOUS
        """Who the client is, as far as it has shown."""
        self.host = ""
        self.client_software = ("", "")
        """Name and version, as ApiVersions told them."""
        self.last_active_at = 0
        """When bytes came last, or an answer left."""
        self.close_callbacks: dict[Callable[[], None], None] = {}
        """Called when the client has left."""
        self.unsent = 0
        """Bytes that the client had not taken when it was last looked at."""
        self._connection: Connection | None = None
        self._frames = FrameReader(server.login_max_bytes.get(listener, server.request_max_bytes))
        """Requests that have not been run."""
        self._in_flight: deque[Request] = deque()
        """Requests under way, the oldest first."""
        self._producing = False
        """All requests under way are Produce requests."""
        self._deferred: Callable[[], None] | None = None
        """The deferred work of the last request."""
        self._busy = False
        self._scheduled = False
        self._reading = True
        self._write_paused = False
        """The client does not take its answers."""
        self._muted_until = 0
        """Until then no request is run, because the client is over its quota."""

    # ---- the stream

    def connected(self, connection: Connection) -> None:
        self._connection = connection
        self.host = connection.peer[0]
        self.principal = self._server.principals.principal(connection.certificate)
        self.last_active_at = self._server.env.now()
        reason = self._server.admit(self)
        if reason:
            log.warning("refused a client from %s:%d: %s", *connection.peer, reason)
            connection.abort()

    def received(self, data: bytes) -> None:
        """Raises RemoteProtocolError."""
        self.last_active_at = self._server.env.now()
        self._frames.add(data)
        self._server.track_buffered(self, self._frames.buffered_bytes)
        if self._frames.complete and not self._scheduled:
            if self._server.arrivals.full():
                self._yield_to_loop()
            else:
                self._process_requests()

    def writing_paused(self) -> None:
        self._write_paused = True
        self._set_reading(False)

    def writing_resumed(self) -> None:
        self._write_paused = False
        self.schedule()

    def closed(self, reason: str) -> None:
        log.debug("client %s on %s: %s", self.host, self.listener, reason)
        self._connection = None
        self._deferred = None
        self._frames.clear()
        self._server.remove(self)
        for request in list(self._in_flight):
            if request.on_cancel is not None and not request.responded:
                request.on_cancel()
        for left in list(self.close_callbacks):
            left()
        self.close_callbacks.clear()

    def close(self) -> None:
        """Requests that the client has sent ahead are not run."""
        self._frames.clear()
        if self._connection is not None:
            self._connection.close()

    def abort(self) -> None:
        self._frames.clear()
        if self._connection is not None:
            self._connection.abort()

    def set_authenticated(self, principal: str) -> None:
        self.principal = principal
        self._frames.max_bytes = self._server.request_max_bytes

    @property
    def authorizer(self) -> Authorizer | None:
        return self._server.authorizer

    @property
    def open(self) -> bool:
        return self._connection is not None

    @property
    def has_pending_requests(self) -> bool:
        """The client waits for an answer."""
        return bool(self._in_flight)

    @property
    def pending_requests(self) -> list[Request]:
        return [request for request in self._in_flight if not request.responded]

    @property
    def incomplete(self) -> bool:
        """A request has come in part."""
        return self._reading and self._frames.incomplete

    def queued(self) -> int:
        """Bytes of answers that the network has not taken."""
        return 0 if self._connection is None else self._connection.queued()

    # ---- requests

    def _resume(self) -> None:
        """As ``received``, but called by no connection that would end with an error."""
        self._scheduled = False
        try:
            self._process_requests()
        except RemoteProtocolError as error:
            log.warning("client %s on %s is dropped: %s", self.host, self.listener, error)
            self.abort()
        except Exception:
            log.exception("client %s on %s is dropped: its request failed here", self.host, self.listener)
            self.abort()

    def schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._server.env.call_soon(self._resume)

    def defer(self, deferred: Callable[[], None]) -> None:
        """The running request has taken long. ``deferred`` is called in a later turn of the loop, before the next request, unless the connection ends."""
        self._deferred = deferred
        self._yield_to_loop()

    def _yield_to_loop(self) -> None:
        """Many requests came at once, of this client or of others: go on in one of the next turns of the loop."""
        self._scheduled = True
        self._set_reading(False)
        self._server.arrivals.wait(self._resume)

    def _process_requests(self) -> None:
        """Run the requests that are there, as far as nothing is in the way."""
        if not self._server.serving:
            self._set_reading(False)
            return
        frames, waiting = self._frames.complete, self._in_flight
        first = True
        self._busy = True
        try:
            deferred, self._deferred = self._deferred, None
            if deferred is not None and waiting and not waiting[-1].responded:
                first = False
                running = waiting[-1]
                try:
                    deferred()
                except Exception:
                    running.fail_internally()
            while (
                frames
                and self._connection is not None
                and not (self._write_paused or self._muted_until or self._deferred)
            ):
                frame = frames[0]
                is_produce = frame.startswith(_PRODUCE)
                if waiting and not (is_produce and self._producing and len(waiting) < IN_FLIGHT_MAX):
                    force_complete, waiting[0].force_complete = waiting[0].force_complete, None
                    if force_complete is not None:
                        force_complete()
                    if waiting:
                        break
                if not first and self._server.arrivals.full():
                    self._yield_to_loop()
                    break
                first = False
                frames.popleft()
                self._producing = is_produce
                try:
                    header, body = read_header(frame)
                except UnsupportedVersionError as error:
                    # the dispatcher knows what to do: clients begin with the newest ApiVersions they have
                    header, body = error.header, len(frame)
                request = Request(self, header, frame, body, {})
                waiting.append(request)
                try:
                    self._server.run(request)
                except RemoteProtocolError:
                    raise
                except Exception:
                    request.fail_internally()
        finally:
            self._busy = False
        self._set_reading(not (frames or self._write_paused or self._muted_until or self._deferred))

    def response_ready(self, request: Request) -> None:
        """``request.reply`` is there; it leaves when its turn comes."""
        waiting = self._in_flight
        if not waiting or waiting[0] is not request:
            return
        connection = self._connection
        now, times = self._server.env.now(), self._server.times
        while waiting and waiting[0].responded:
            request = waiting.popleft()
            timed = times.get(request.kind)
            if timed is None:
                timed = times[request.kind] = RequestTimes()
            took = now - request.received_at
            timed.count += 1
            timed.total += took
            timed.recent.append(took)
            if connection is not None:
                try:
                    for part in request.response_parts:
                        if isinstance(part, bytes):
                            connection.write(part)
                        else:
                            connection.send_file(part.file, part.position, part.length)
                except Exception:
                    log.exception("client %s on %s is dropped: a response was sent in part", self.host, self.listener)
                    self.abort()
                    connection = None
            request.response_parts = ()  # its parts keep files open, also deleted ones
        if not waiting:
            self.last_active_at = now
        if self._frames.complete and not self._busy:
            self.schedule()

    def _set_reading(self, reading: bool) -> None:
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


class SocketServer:
    """``run`` carries out a request. Listeners are opened by the node, with ``accept``."""

    def __init__(self, env: Environment, config: ServerConfig, run: Callable[[Request], None]) -> None:
        self.env = env
        self.run = run
        self.arrivals = TimeSlicer(env)
        self.serving = True
        """Whether requests are run. A broker that has just started lets them wait until it can answer them."""
        self.authorizer: Authorizer | None = None
        """Says what clients may do; without one, all may do everything."""
        self.principals = SslPrincipalMapper()
        self.request_max_bytes: int = config.get("socket.request.max.bytes")
        self.login_max_bytes: dict[str, int] = {}
        """The same until a client has logged in, by the listeners that ask for a login."""
        queued: int = config.get("queued.max.request.bytes")
        self._max_buffered = max(queued if queued > 0 else _BUFFERED_MAX, self.request_max_bytes)
        self._buffered_by_client: dict[ClientConnection, int] = {}
        """Bytes of each incomplete request; ``_held`` is their sum."""
        self._buffered = 0
        self._max_idle: int = config.get("connections.max.idle.ms") * MILLISECOND
        self._max_connections: int = config.get("max.connections")
        self._max_per_ip: int = config.get("max.connections.per.ip")
        self.times: dict[int, RequestTimes] = {}
        """By kind of request."""
        self.accepted: dict[str, int] = {}
        """How many connections there ever were, by listener."""
        self._clients: dict[ClientConnection, None] = {}
        self._by_ip: dict[str, int] = {}
        self._timer: Timer | None = env.call_at(env.now() + _IDLE_CHECK_INTERVAL, self._close_idle)
        self._watchdog = Watchdog(
            env,
            lambda: [
                partial(self._fail_stalled, request) for client in self._clients for request in client.pending_requests
            ],
        )

    def _fail_stalled(self, request: Request) -> None:
        """Fail a request that has waited since an internal error, once it cannot be waiting for a good reason."""
        if request.force_complete is not None and not request.responded:
            request.force_complete()
        due = request.received_at + _REBALANCE_TIMEOUT if request.header.api in (Api.JOIN_GROUP, Api.SYNC_GROUP) else 0
        if self.env.now() < due and not request.responded:
            self.env.call_at(due, partial(self._fail_stalled, request))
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
        if len(self._clients) >= self._max_connections:
            return f"max.connections is {self._max_connections}"
        count = self._by_ip.get(client.host, 0)
        if count >= self._max_per_ip:
            return f"max.connections.per.ip is {self._max_per_ip}"
        self._by_ip[client.host] = count + 1
        self.accepted[client.listener] = self.accepted.get(client.listener, 0) + 1
        self._clients[client] = None
        return ""

    def track_buffered(self, client: ClientConnection, size: int) -> None:
        """The client's incomplete request has ``size`` bytes now. Beyond the limit, the client with the largest one is dropped.

        To stop reading instead would let a few clients that never finish their requests block all others.
        """
        holding = self._buffered_by_client
        self._buffered += size - holding.pop(client, 0)
        if size:
            holding[client] = size
        if self._buffered > self._max_buffered:
            largest = max(holding, key=holding.__getitem__)
            log.warning(
                "client %s on %s is dropped: incomplete requests have %d bytes, expected at most %d (queued.max.request.bytes)",
                largest.host,
                largest.listener,
                self._buffered,
                self._max_buffered,
            )
            self._buffered -= holding.pop(largest)
            largest.abort()

    def remove(self, client: ClientConnection) -> None:
        self.track_buffered(client, 0)
        if client not in self._clients:
            return
        del self._clients[client]
        count = self._by_ip[client.host] - 1
        if count:
            self._by_ip[client.host] = count
        else:
            del self._by_ip[client.host]

    def _close_idle(self) -> None:
        """Drop clients that are late. One look at all of them is cheaper than a timer for each."""
        now = self.env.now()
        for client in list(self._clients):
            unsent, before = client.queued(), client.unsent
            client.unsent = unsent
            if unsent and unsent != before:
                client.last_active_at = now
            silence = now - client.last_active_at
            if silence > STALL_TIMEOUT and (unsent or client.incomplete):
                client.abort()
            elif 0 < self._max_idle < silence and not client.has_pending_requests:
                client.close()
        self._timer = self.env.call_at(now + _IDLE_CHECK_INTERVAL, self._close_idle)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for client in list(self._clients):
            client.abort()
