"""The server side of client connections (Kafka's ``SocketServer``). Responses are sent in request order.

As in Kafka, a connection runs its next request only after the previous one has its response, so that a client reads its
own writes. Produce requests are the exception: they are appended in order anyway, so a Produce request need not wait
until the previous one is replicated. A follower's waiting Fetch ends when the follower's next request arrives, because
that is how a follower reports a new offset (``replication.replica_fetcher``). A consumer's Fetch may wait for the full
time that it has requested. But if another request is queued behind it, the Fetch ends after ``STALL_TIMEOUT``.

Nothing is read from a client that has queued requests or does not read its responses. A connection therefore buffers at
most one read of requests, plus one incomplete request of up to ``socket.request.max.bytes``. Memory is allocated as
bytes arrive. ``SocketServer.track_buffered`` limits the total over all connections.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from logging import getLogger

from quorate.common.environment import Connection, Environment, Timer
from quorate.common.internal_errors import Watchdog
from quorate.common.net.time_slicing import TimeSlicer
from quorate.common.time_units import MILLISECOND, MINUTE, SECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.network.connection_quotas import ConnectionQuotas
from quorate.servers.kafka.network.counters import FETCH_FOLLOWER, RequestTimes
from quorate.servers.kafka.network.request import Request
from quorate.servers.kafka.protocol import Api, ErrorCode, UnsupportedVersionError, read_header
from quorate.servers.kafka.protocol.frames import FrameReader
from quorate.servers.kafka.security.authorizer import Authorizer
from quorate.servers.kafka.security.principals import ANONYMOUS, SslPrincipalMapper

log = getLogger(__name__)

_PRODUCE = Api.PRODUCE.to_bytes(2)
IN_FLIGHT_MAX = 64
"""The maximum number of Produce requests of one connection that wait for replication at the same time."""
_BUFFERED_MAX = 512 << 20
"""The limit on the total bytes of incomplete requests, unless ``queued.max.request.bytes`` is positive."""
BYTES_WITHOUT_RIGHTS = 4 << 20
"""The size limit for an incomplete request from a client without any permission. Producers send 1 MiB by default."""
STALL_TIMEOUT = 1 * MINUTE
"""A client is disconnected if an incomplete request, or the sending of a response, makes no progress for this long."""
_IDLE_CHECK_MIN, _IDLE_CHECK_MAX = 100 * MILLISECOND, 10 * SECOND
"""The bounds of the interval between idle checks, which is a quarter of ``connections.max.idle.ms``."""
_REBALANCE_TIMEOUT = 5 * MINUTE
"""The default of ``max.poll.interval.ms``. JoinGroup and SyncGroup may wait this long for other members."""


class ClientConnection:
    """One client's connection. It implements ``common.environment.Handler`` and ``RequestChannel``."""

    __slots__ = (
        "_busy",
        "_connection",
        "_deferred",
        "_frames",
        "_in_flight",
        "_muted_until",
        "_principals",
        "_producing",
        "_reading",
        "_scheduled",
        "_server",
        "_tracked",
        "_write_paused",
        "client_software",
        "close_callbacks",
        "hand_over",
        "host",
        "last_active_at",
        "listener",
        "principal",
        "token_handler",
        "unsent",
    )

    def __init__(self, server: SocketServer, listener: str, principals: SslPrincipalMapper) -> None:
        self._server = server
        self._principals = principals
        self.listener = listener
        self.principal = ANONYMOUS
        """The client's authenticated identity."""
        self.host = ""
        self.client_software = ("", "")
        """The software name and version from the client's ApiVersions request."""
        self.last_active_at = 0
        """The time at which bytes last arrived or a response was last sent, in nanoseconds."""
        self.close_callbacks: dict[Callable[[], None], None] = {}
        """The callbacks to call when the connection closes."""
        self.token_handler: Callable[[bytes], bytes | None] | None = None
        """While this callback is set, frames are SASL tokens without a header. It returns each response, if any."""
        self.hand_over: Callable[[bytes], None] | None = None
        """If set, this callback gets the bytes that follow the SASL login. They are then not run as requests here."""
        self.unsent = 0
        """The bytes that were queued for sending at the last idle check."""
        self._connection: Connection | None = None
        self._frames = FrameReader(server.login_max_bytes.get(listener, server.request_max_bytes))
        """The requests that have not been run yet."""
        self._tracked = 0
        """The size that was last passed to ``SocketServer.track_buffered``."""
        self._in_flight: deque[Request] = deque()
        """The running requests, oldest first."""
        self._producing = False
        """Whether all requests in flight are Produce requests."""
        self._deferred: Callable[[], None] | None = None
        """The deferred work of the last request."""
        self._busy = False
        self._scheduled = False
        self._reading = True
        self._write_paused = False
        """Whether the send buffer is full because the client does not read its responses."""
        self._muted_until = 0
        """No request runs before this time, because the client has exceeded its quota. 0 if it is not throttled."""

    # ---- connection events

    def connected(self, connection: Connection) -> None:
        self._connection = connection
        self.host = connection.peer[0]
        self.last_active_at = self._server.env.now()
        principal = self._principals.principal(connection.certificate)
        if principal is None:
            reason: str | None = "its certificate matches none of ssl.principal.mapping.rules"
        else:
            self.principal = principal
            reason = self._server.admit(self)
        if reason:
            log.warning("refused a client from %s:%d: %s", *connection.peer, reason)
            connection.abort()

    def received(self, data: bytes) -> None:
        """Buffer the bytes and run the complete requests. Raises RemoteProtocolError."""
        server, frames = self._server, self._frames
        self.last_active_at = server.env.now()
        frames.add(data)
        if frames.buffered_bytes != self._tracked:
            self._tracked = frames.buffered_bytes
            if self._tracked > BYTES_WITHOUT_RIGHTS:
                self._require_rights()
            server.track_buffered(self, self._tracked)
        if frames.complete and not self._scheduled:
            if server.arrivals.full():
                self._yield_to_loop()
            else:
                self._process_requests()

    def _require_rights(self) -> None:
        authorizer = self._server.authorizer
        if authorizer is not None and not authorizer.has_rights(self.principal):
            raise RemoteProtocolError(
                f"no ACL allows {self.principal} anything, and its request has more than {BYTES_WITHOUT_RIGHTS} bytes"
            )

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
        """Close the connection. Pipelined requests that have not started are dropped."""
        self._frames.clear()
        if self._connection is not None:
            self._connection.close()

    def abort(self) -> None:
        self._frames.clear()
        if self._connection is not None:
            self._connection.abort()

    def set_authenticated(self, principal: str) -> None:
        """Record the client's principal after SASL, and raise the request size limit to its normal value."""
        self.principal = principal
        self.token_handler = None
        self._frames.max_bytes = self._server.request_max_bytes
        if self.hand_over is not None:
            self.hand_over(self._frames.take())

    @property
    def authorizer(self) -> Authorizer | None:
        return self._server.authorizer

    @property
    def open(self) -> bool:
        return self._connection is not None

    @property
    def pending_requests(self) -> list[Request]:
        return [request for request in self._in_flight if not request.responded]

    @property
    def incomplete(self) -> bool:
        """Whether a request has been partly received."""
        return self._reading and self._frames.incomplete

    def queued(self) -> int:
        """Return the bytes of responses that are not sent yet."""
        return 0 if self._connection is None else self._connection.queued()

    # ---- requests

    def _resume(self) -> None:
        """Process requests from a loop callback. Unlike in ``received``, no caller closes the connection on errors."""
        self._scheduled = False
        try:
            self._process_requests()
        except RemoteProtocolError as error:
            log.warning("disconnecting client %s on %s: %s", self.host, self.listener, error)
            self.abort()
        except Exception:
            log.exception("disconnecting client %s on %s: internal error in its request", self.host, self.listener)
            self.abort()

    def schedule(self) -> None:
        """Process the queued requests in the next iteration of the event loop."""
        if not self._scheduled:
            self._scheduled = True
            self._server.env.call_soon(self._resume)

    def defer(self, deferred: Callable[[], None]) -> None:
        """Let a long-running request continue in a later iteration of the event loop.

        ``deferred`` is called before the next request runs, unless the connection closes first.
        """
        self._deferred = deferred
        self._yield_to_loop()

    def _yield_to_loop(self) -> None:
        """Continue in a later iteration of the event loop, because this or other clients sent many requests at once."""
        self._scheduled = True
        self._set_reading(False)
        self._server.arrivals.wait(self._resume)

    def _process_requests(self) -> None:
        """Run the queued requests until one of them has to wait."""
        frames, in_flight = self._frames.complete, self._in_flight
        self._busy = True
        try:
            first = self._deferred is None or not self._run_deferred()
            while (
                frames
                and self._connection is not None
                and not (self._write_paused or self._muted_until or self._deferred)
            ):
                frame = frames[0]
                if not self._server.serving:
                    break
                is_produce = frame.startswith(_PRODUCE)
                if in_flight and not (is_produce and self._producing and len(in_flight) < IN_FLIGHT_MAX):
                    if in_flight[0].kind == FETCH_FOLLOWER:
                        self.end_blocking_fetch()
                    if in_flight:
                        break
                if not first and self._server.arrivals.full():
                    self._yield_to_loop()
                    break
                first = False
                frames.popleft()
                if self.token_handler is not None:
                    if (token := self.token_handler(frame)) is not None:
                        self._connection.write(len(token).to_bytes(4) + token)
                    continue
                self._producing = is_produce
                try:
                    header, body = read_header(frame)
                except UnsupportedVersionError as error:
                    # Leave the unknown version to the dispatcher, because clients start with the newest ApiVersions
                    # that they know.
                    header, body = error.header, len(frame)
                request = Request(self, header, frame, body, {})
                in_flight.append(request)
                try:
                    self._server.run(request)
                except RemoteProtocolError:
                    raise
                except Exception:
                    request.fail_internally()
        finally:
            self._busy = False
        reading = not (frames or self._write_paused or self._muted_until or self._deferred)
        if reading != self._reading:
            self._set_reading(reading)

    def _run_deferred(self) -> bool:
        """Continue the last request, unless it has its response. Return whether it ran. It may defer work again."""
        deferred, self._deferred = self._deferred, None
        if deferred is None or not self._in_flight or self._in_flight[-1].responded:
            return False
        running = self._in_flight[-1]
        try:
            deferred()
        except Exception:
            running.fail_internally()
        return True

    def end_blocking_fetch(self) -> None:
        """Complete a Fetch that only waits for more data, if another request is queued behind it."""
        if self._in_flight and self._frames.complete:
            waiting = self._in_flight[0]
            force_complete, waiting.force_complete = waiting.force_complete, None
            if force_complete is not None:
                force_complete()

    def response_ready(self, request: Request) -> None:
        """Send the response to ``request`` as soon as the responses to all earlier requests are sent."""
        in_flight = self._in_flight
        if not in_flight or in_flight[0] is not request:
            return
        connection = self._connection
        now, times = self._server.env.now(), self._server.times
        while in_flight and in_flight[0].responded:
            request = in_flight.popleft()
            request_times = times.get(request.kind)
            if request_times is None:
                request_times = times[request.kind] = RequestTimes()
            latency = now - request.received_at
            request_times.count += 1
            request_times.total += latency
            request_times.recent.append(latency)
            if connection is not None:
                try:
                    for part in request.response_parts:
                        if isinstance(part, bytes):
                            connection.write(part)
                        else:
                            connection.send_file(part.file, part.position, part.length)
                except Exception:
                    log.exception(
                        "disconnecting client %s on %s: a response was only partly sent", self.host, self.listener
                    )
                    self.abort()
                    connection = None
            request.response_parts = ()  # drop the parts, because they keep files open, even deleted ones
        if not in_flight:
            self.last_active_at = now
        if self._frames.complete and not self._busy:
            self.schedule()

    def _set_reading(self, reading: bool) -> None:
        if reading != self._reading and self._connection is not None:
            self._reading = reading
            (self._connection.resume_reading if reading else self._connection.pause_reading)()

    # ---- quotas

    def mute(self, duration: int) -> None:
        """Throttle the client: run no further request for ``duration`` nanoseconds."""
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
    """All client connections of a node, with their limits and idle timeouts.

    ``run`` executes a request. The node opens the listeners, and passes them the result of ``accept``.
    """

    def __init__(self, env: Environment, config: ServerConfig, run: Callable[[Request], None]) -> None:
        self.env = env
        self.run = run
        self.arrivals = TimeSlicer(env)
        self.serving = True
        """Whether requests are run. They wait if a broker must listen before it can serve, to learn its port."""
        self.authorizer: Authorizer | None = None
        """The authorizer for requests. Without one, every request is allowed."""
        self._security = config.security
        listeners = (*config.listeners, *config.controller_listeners)
        self._sasl_listeners = {each.name for each in listeners if each.protocol.startswith("SASL")}
        self.request_max_bytes: int = config.get("socket.request.max.bytes")
        self.login_max_bytes: dict[str, int] = {}
        """The request size limit before authentication, for each SASL listener."""
        queued: int = config.get("queued.max.request.bytes")
        self._max_buffered = max(queued if queued > 0 else _BUFFERED_MAX, self.request_max_bytes)
        self._buffered_by_client: dict[ClientConnection, int] = {}
        """The bytes of each client's incomplete request. ``_buffered`` is their sum."""
        self._buffered = 0
        self._max_idle: int = config.get("connections.max.idle.ms") * MILLISECOND
        quarter = self._max_idle // 4 if self._max_idle > 0 else _IDLE_CHECK_MAX
        self._idle_check_interval = min(max(quarter, _IDLE_CHECK_MIN), _IDLE_CHECK_MAX)
        self.quotas = ConnectionQuotas(config)
        self.times: dict[int, RequestTimes] = {}
        """The request latencies, by ``Request.kind``."""
        self.accepted: dict[str, int] = {}
        """The total number of accepted connections, by listener."""
        self._clients: dict[ClientConnection, None] = {}
        self._timer: Timer | None = env.call_at(env.now() + self._idle_check_interval, self._close_idle)
        self._watchdog = Watchdog(
            env,
            lambda: [
                partial(self._fail_stalled, request) for client in self._clients for request in client.pending_requests
            ],
        )

    def _fail_stalled(self, request: Request) -> None:
        """Fail a request that has been pending since an internal error.

        JoinGroup and SyncGroup may be waiting for other members, so they fail only after ``_REBALANCE_TIMEOUT``.
        """
        if request.force_complete is not None and not request.responded:
            request.force_complete()
        due = request.received_at + _REBALANCE_TIMEOUT if request.header.api in (Api.JOIN_GROUP, Api.SYNC_GROUP) else 0
        if self.env.now() < due and not request.responded:
            self.env.call_at(due, partial(self._fail_stalled, request))
        else:
            request.fail(ErrorCode.REQUEST_TIMED_OUT)

    def accept(self, listener: str) -> Callable[[], ClientConnection]:
        """Return the handler factory that ``Environment.listen`` needs for a listener."""
        # With SASL, the login names the principal, and the rules for certificates do not apply.
        principals = SslPrincipalMapper() if listener in self._sasl_listeners else self._security.principals(listener)
        return partial(ClientConnection, self, listener, principals)

    def serve(self) -> None:
        """Start to run requests, including those that were held."""
        if not self.serving:
            self.serving = True
            for client in self._clients:
                client.schedule()

    def __len__(self) -> int:
        return len(self._clients)

    def open(self) -> dict[str, int]:
        """Return the number of open connections for each listener that has ever had one."""
        return dict(self.quotas.by_listener)

    def admit(self, client: ClientConnection) -> str | None:
        """Register a new connection. Return the reason if it is rejected, or None."""
        reason = self.quotas.add(client.listener, client.host)
        if reason:
            return reason
        if self.quotas.exceeded:
            self._close_least_recently_used()
        self.accepted[client.listener] = self.accepted.get(client.listener, 0) + 1
        self._clients[client] = None
        return None

    def _close_least_recently_used(self) -> None:
        """Make room for a connection on the inter-broker listener."""
        others = [client for client in self._clients if client.listener != self.quotas.protected]
        if others:
            oldest = min(others, key=lambda client: client.last_active_at)
            log.warning(
                "disconnecting client %s on %s: a broker needs its place (max.connections)",
                oldest.host,
                oldest.listener,
            )
            self.remove(oldest)
            oldest.abort()

    def track_buffered(self, client: ClientConnection, size: int) -> None:
        """Record that the client's incomplete request now has ``size`` bytes.

        If the total exceeds the limit, the client with the largest incomplete request is disconnected. Pausing reads
        instead would let a few clients that never finish their requests block all others.
        """
        buffered = self._buffered_by_client
        self._buffered += size - buffered.pop(client, 0)
        if size:
            buffered[client] = size
        if self._buffered > self._max_buffered:
            largest = max(buffered, key=buffered.__getitem__)
            log.warning(
                "disconnecting client %s on %s: incomplete requests have %d bytes, "
                "expected at most %d (queued.max.request.bytes)",
                largest.host,
                largest.listener,
                self._buffered,
                self._max_buffered,
            )
            self._buffered -= buffered.pop(largest)
            largest.abort()

    def remove(self, client: ClientConnection) -> None:
        self.track_buffered(client, 0)
        if client not in self._clients:
            return
        del self._clients[client]
        self.quotas.remove(client.listener, client.host)

    def _close_idle(self) -> None:
        """Disconnect idle and stalled clients. One periodic scan is cheaper than a timer for each client."""
        now = self.env.now()
        for client in list(self._clients):
            unsent, before = client.queued(), client.unsent
            client.unsent = unsent
            if unsent and unsent != before:
                client.last_active_at = now
            idle_time = now - client.last_active_at
            if idle_time > STALL_TIMEOUT and (unsent or client.incomplete):
                client.abort()
            elif 0 < self._max_idle < idle_time:
                client.close()
            elif idle_time > STALL_TIMEOUT:
                # End a waiting Fetch if a request is queued behind it. Reading is paused in that state, so a disconnect
                # would go unnoticed.
                client.end_blocking_fetch()
        self._timer = self.env.call_at(now + self._idle_check_interval, self._close_idle)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for client in list(self._clients):
            client.abort()
