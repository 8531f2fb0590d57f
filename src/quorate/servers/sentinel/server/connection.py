"""Client connections (networking.c in Redis): requests, replies in the same order, and published events.

A deferred reply, such as a vote that must be saved first, delays the later requests of its connection only. The server
stops reading from a client while that client waits for a reply or does not read its output. Input, output and the time
to send a request are bounded. The limits for subscribers are Redis's defaults (client-output-buffer-limit pubsub 32mb
8mb 60).
"""

from collections.abc import Callable
from functools import partial
from logging import getLogger

from quorate.common.environment import Connection, Environment, Timer
from quorate.common.internal_errors import Watchdog
from quorate.common.net.time_slicing import TimeSlicer
from quorate.common.time_units import MILLISECOND, MINUTE, SECOND
from quorate.servers.sentinel.config.model import SentinelConfig
from quorate.servers.sentinel.monitor.monitor import Monitor
from quorate.servers.sentinel.protocol.requests import RequestParser
from quorate.servers.sentinel.protocol.resp import ProtocolError, ReplyError, Value, encode
from quorate.servers.sentinel.server.acl import DEFAULT
from quorate.servers.sentinel.server.process import ServerProcess, ServerStats
from quorate.servers.sentinel.server.pubsub import Channels
from quorate.servers.sentinel.server.responses import (
    INTERNAL_ERROR,
    REPLIES_ON,
    REPLIES_SKIP,
    CommandResult,
    DeferredReply,
    MultipleReplies,
)
from quorate.servers.sentinel.server.users import Users

log = getLogger(__name__)

TURN_BYTES = 64 * 1024
"""After this many bytes of replies to one client, the server lets other clients have a turn."""
UNREAD_MAX = 32 << 20
"""The hard output limit of a subscriber, in bytes. Beyond it, the subscriber is dropped."""
UNREAD_LONG_MAX = 8 << 20
"""The soft output limit, in bytes. A subscriber that exceeds it for ``UNREAD_TIME`` is dropped."""
UNREAD_TIME = 1 * MINUTE
REQUEST_TIME = 1 * MINUTE
"""The time for which a request may stay incomplete."""


class Tracking:
    """One client's CLIENT TRACKING options."""

    def __init__(self) -> None:
        self.modes: set[str] = set()
        """A subset of bcast, optin, optout and noloop."""
        self.prefixes: list[bytes] = []
        self.redirect = 0
        """The id of the client that receives the invalidations, or 0 for this client."""
        self.caching = ""
        """The CLIENT CACHING choice for the next command: ``caching-yes``, ``caching-no`` or empty."""


class Client:
    """One client connection. It implements ``common.environment.Handler`` and ``pubsub.Subscriber``."""

    def __init__(self, server: SentinelServer) -> None:
        self.server = server
        self._connection: Connection | None = None
        self._requests = RequestParser()
        self._out: list[bytes] = []
        self._out_bytes = 0
        self._busy = False
        """True while requests are being processed. Their replies are written at the end."""
        self._scheduled = False
        """True if buffered requests are scheduled for a later iteration of the event loop."""
        self._reading = True
        self._waiting: DeferredReply | None = None
        """The pending reply to the last request."""
        self._slow = False
        """True while the client does not read its output."""
        self._ending = False
        self._incomplete_since = 0
        """The time since which a request has been incomplete, or 0."""
        self._unread_since = 0
        """The time since which the output has exceeded ``UNREAD_LONG_MAX``, or 0."""
        self._timer: Timer | None = None
        self.id = 0
        self.address = ("", 0)
        self.local = ("", 0)
        self.connected_at = self.last_request_at = server.env.now()
        self.protocol = 2
        self.authenticated = server.users.open
        """True if the client has authenticated, or connected while no password was required."""
        self.username = DEFAULT
        self.name = b""
        self.library: dict[bytes, bytes] = {}
        """The lib-name and lib-ver from CLIENT SETINFO."""
        self.last_command = "NULL"
        self.request: list[bytes] = []
        """The request that is being processed, as the client sent it."""
        self.replies = REPLIES_ON
        self.no_evict = False
        """The CLIENT NO-EVICT flag. It has no effect, because a sentinel evicts no clients."""
        self.tracking: Tracking | None = None
        self.channels: dict[bytes, None] = {}
        self.patterns: dict[bytes, None] = {}

    # ---- Connection

    def connected(self, connection: Connection) -> None:
        self._connection = connection
        self.address = connection.peer
        self.local = connection.local
        rejection = self.server.admit(self)
        if rejection is not None:
            log.warning("rejected a client from %s:%d: %s", *self.address, rejection)
            connection.write(encode(rejection))
            self.close()
        elif self.server.config.timeout_s:
            self._check_timeouts()

    def received(self, data: bytes) -> None:
        stats = self.server.stats
        stats.reads += 1
        stats.input += len(data)
        self.last_request_at = self.server.env.now()
        self._requests.add(data)
        if not self._scheduled:
            if self.server.slicer.full():
                self._yield_turn()
            else:
                self.process_requests()

    def writing_paused(self) -> None:
        self._slow = True
        self._read(False)

    def writing_resumed(self) -> None:
        self._slow = False
        self.server.env.call_soon(self.process_requests)

    def closed(self, reason: str) -> None:
        log.debug("client %d, %s:%d: %s", self.id, *self.address, reason)
        self._ending = True
        self._connection = None
        self._out.clear()
        if self._timer is not None:
            self._timer.cancel()
        for channel in self.channels:
            self.server.channels.unsubscribe(self, channel)
        for pattern in self.patterns:
            self.server.channels.unsubscribe_pattern(self, pattern)
        self.server.remove(self)

    def close(self) -> None:
        """Flush the output and close the connection. No more requests are processed."""
        self._ending = True
        if not self._busy:
            self._flush()
            if self._connection is not None:
                self._connection.close()

    def kill(self) -> None:
        """Abort the connection now, or after the reply if the client's own command caused this."""
        self._ending = True
        if not self._busy and self._connection is not None:
            self._connection.abort()

    @property
    def unread(self) -> int:
        """The number of received bytes that have not been processed."""
        return self._requests.buffered_bytes

    @property
    def unsent(self) -> int:
        """The number of output bytes that have not been sent."""
        return self._out_bytes + (0 if self._connection is None else self._connection.queued())

    def drop(self) -> None:
        """Abort the connection, and discard its output."""
        self._out.clear()
        self._out_bytes = 0
        self.kill()

    # ---- Requests and replies

    def _read(self, reading: bool) -> None:
        if reading != self._reading and self._connection is not None:
            self._reading = reading
            (self._connection.resume_reading if reading else self._connection.pause_reading)()

    def _yield_turn(self) -> None:
        """Continue in a later iteration of the event loop."""
        self._scheduled = True
        self._read(False)
        self.server.slicer.wait(self._resume)

    def _resume(self) -> None:
        self._scheduled = False
        self.process_requests()

    def process_requests(self) -> None:
        """Process the buffered requests until none is left or the client must wait."""
        if self._busy:
            return
        server = self.server
        first = True
        self._busy = True
        try:
            while not (self._ending or self._waiting or self._slow or server.paused):
                if not first and (self._out_bytes >= TURN_BYTES or server.slicer.full()):
                    if not self._scheduled:
                        self._yield_turn()
                    break
                first = False
                self._requests.trusted = self.authenticated or server.users.open
                request = self._requests.take()
                if request is None:
                    break
                self._incomplete_since = 0
                self.request = request
                try:
                    self._reply(server.dispatch(self, request))
                except Exception:
                    log.exception("command %s of client %d failed", self.last_command, self.id)
                    self._reply(INTERNAL_ERROR)
                self.request = []
        except ProtocolError as error:
            log.warning("protocol error from client %d, %s:%d: %s", self.id, *self.address, error)
            self._send(encode(ReplyError(f"ERR Protocol error: {error}")))
            self._ending = True
        finally:
            self._busy = False
        self._flush()
        if self._ending:
            self.close()
            return
        self._read(not (self._scheduled or self._waiting or self._slow or server.paused))
        self._note_incomplete()

    def _reply(self, result: CommandResult) -> None:
        if isinstance(result, DeferredReply):
            if not result.done:
                self._waiting = result
                result.then(partial(self._deferred_reply, result))
                return
            result = result.value
        if isinstance(result, MultipleReplies):
            for value in result:
                self._send(encode(value, self.protocol))
            return
        if isinstance(result, ReplyError):
            self.server.stats.errors += 1
        if self.replies == REPLIES_ON:
            self._send(encode(result, self.protocol))
        elif self.replies == REPLIES_SKIP:
            self.replies = REPLIES_ON

    def failure(self) -> Callable[[], None] | None:
        """Return a callback that fails the pending command, or None if no command is pending.

        The callback does nothing if the command has replied in the meantime.
        """
        return None if self._waiting is None else partial(self._deferred_reply, self._waiting, INTERNAL_ERROR)

    def _deferred_reply(self, deferred: DeferredReply, value: Value) -> None:
        if deferred is not self._waiting:
            return
        self._waiting = None
        if self._connection is not None:
            self._reply(value)
            self.process_requests()

    def _send(self, data: bytes) -> None:
        self._out.append(data)
        self._out_bytes += len(data)

    def _flush(self) -> None:
        if self._out and self._connection is not None:
            stats = self.server.stats
            stats.writes += 1
            stats.output += self._out_bytes
            self._connection.write(self._out[0] if len(self._out) == 1 else b"".join(self._out))
        self._out.clear()
        self._out_bytes = 0

    # ---- Events

    def deliver(self, data: bytes) -> None:
        if self._ending or self._connection is None:
            return
        self._send(data)
        if self._busy:
            return
        self._flush()
        queued = self._connection.queued()
        now = self.server.env.now()
        if queued <= UNREAD_LONG_MAX:
            self._unread_since = 0
        elif not self._unread_since:
            self._unread_since = now
        if queued > UNREAD_MAX or (self._unread_since and now - self._unread_since > UNREAD_TIME):
            log.warning("dropped subscriber %d, %s:%d: it left %d bytes unread", self.id, *self.address, queued)
            self.kill()

    # ---- Timeouts

    def _note_incomplete(self) -> None:
        if not self._reading or not self._requests.buffered_bytes:
            self._incomplete_since = 0
        elif not self._incomplete_since:
            self._incomplete_since = self.server.env.now()
            if self._timer is None:
                self._check_timeouts()

    def _check_timeouts(self) -> None:
        """Close the connection if it has timed out. Otherwise, set the timer to the next deadline."""
        now = self.server.env.now()
        deadlines = [self._incomplete_since + REQUEST_TIME] if self._incomplete_since else []
        idle = self.server.config.timeout_s * SECOND
        if idle:
            # Subscribers are exempt from the idle timeout.
            last = now if self.channels or self.patterns or self._waiting else self.last_request_at
            deadlines.append(last + idle)
        self._timer = None
        if not deadlines or self._connection is None:
            return
        if min(deadlines) <= now:
            log.info("closing client %d, %s:%d: it timed out", self.id, *self.address)
            self.kill()
        else:
            self._timer = self.server.env.call_at(min(deadlines), self._check_timeouts)


Dispatch = Callable[[Client, list[bytes]], CommandResult]
"""Runs one request of a client (``commands.dispatch.run``)."""


class SentinelServer:
    """All client connections, and the state that their commands use."""

    def __init__(
        self,
        env: Environment,
        config: SentinelConfig,
        monitor: Monitor,
        channels: Channels,
        process: ServerProcess,
        dispatch: Dispatch,
    ) -> None:
        """Create the server. The monitor's events must be published on ``channels``.

        Raises:
            ConfigError: The rules of a user are invalid.
        """
        self.env = env
        self.config = config
        self.monitor = monitor
        self.channels = channels
        self.process = process
        self.dispatch = dispatch
        self.users = Users(config)
        self.stats = ServerStats(env.now())
        self.slicer = TimeSlicer(env)
        self._watchdog = Watchdog(env, lambda: filter(None, [client.failure() for client in self.connected.values()]))
        self.started = env.now()
        self.connected: dict[int, Client] = {}
        """The clients by id, oldest first."""
        self._last_id = 0
        self._paused_until = 0
        self._pause: Timer | None = None

    def accept(self) -> Client:
        """Return the handler for a new connection. ``Environment.listen`` takes this method."""
        return Client(self)

    def close(self) -> None:
        """Close all connections."""
        for client in list(self.connected.values()):
            client.close()

    # ---- Registration

    def admit(self, client: Client) -> ReplyError | None:
        """Register a new connection. Return the error if it is rejected, or else None."""
        config = self.config
        self.stats.connections += 1
        if len(self.connected) >= config.max_clients:
            self.stats.rejected += 1
            return ReplyError("ERR max number of clients reached")
        if config.protected_mode and self.users.open and client.address[0] not in ("127.0.0.1", "::1"):
            self.stats.rejected += 1
            return ReplyError(
                "DENIED This sentinel runs in protected mode and has no password, so it accepts only local "
                "connections. "
                "Set a password (requirepass or an ACL rule for the default user) or protected-mode no in its "
                "configuration file."
            )
        self._last_id += 1
        client.id = self._last_id
        self.connected[client.id] = client
        return None

    def remove(self, client: Client) -> None:
        self.connected.pop(client.id, None)

    # ---- CLIENT PAUSE

    @property
    def paused(self) -> bool:
        return self._pause is not None

    def pause(self, milliseconds: int) -> None:
        """Suspend all commands for ``milliseconds``. A pause that ends later stays in effect."""
        until = max(self._paused_until, self.env.now() + milliseconds * MILLISECOND)
        if self._pause is not None:
            self._pause.cancel()
        self._paused_until = until
        self._pause = self.env.call_at(until, self.unpause)

    def unpause(self) -> None:
        if self._pause is not None:
            self._pause.cancel()
            self._pause = None
        self._paused_until = 0
        for client in list(self.connected.values()):
            self.env.call_soon(client.process_requests)

    # ---- Users

    def users_changed(self) -> None:
        """Close the clients whose user was deleted or may no longer use their subscriptions."""
        for client in list(self.connected.values()):
            user = self.users.by_name.get(client.username)
            if user is None or not user.may_subscribe(list(client.channels), list(client.patterns)):
                client.kill()
