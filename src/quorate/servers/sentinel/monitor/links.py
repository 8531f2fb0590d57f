"""The connections to one monitored instance (``instanceLink`` in Redis).

A link has a command connection. A link to a Redis server also has a subscription to ``__sentinel__:hello``, and a
connection for publishing hellos. A server whose writes are paused blocks PUBLISH, and all commands behind it.

The link opens missing connections, authenticates, sets the same client names as Redis Sentinel, and matches replies to
requests. When a connection closes, every pending request gets ``LOST``. ``heartbeat`` schedules the periodic commands
and the reconnections.

All masters share one link to each other sentinel, so a thousand masters do not need a thousand connections.
"""

from collections import deque
from collections.abc import Callable
from typing import Protocol

from quorate.common.address import is_address
from quorate.common.environment import BaseHandler, Connection, Environment, Timer
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.sentinel.config.debug_parameters import DebugParameters
from quorate.servers.sentinel.config.model import MasterConfig, SentinelConfig
from quorate.servers.sentinel.monitor.resolver import Endpoint, HostResolver
from quorate.servers.sentinel.protocol.resp import ReplyError, ReplyParser, Value, command
from quorate.servers.sentinel.timings import LINK_TIMEOUT_MAX, LINK_TIMEOUT_MIN

CHANNEL = "__sentinel__:hello"
PENDING_MAX = 100
"""The limit on pending requests per user of a link. Beyond it, periodic commands are skipped."""
HELLOS_PENDING_MAX = 3
"""The number of hellos without a reply beyond which their connection is replaced."""
UNSENT_MAX = 1 << 20
"""The limit on bytes that the peer leaves unread. Beyond it, the connection is aborted."""

STABLE_AFTER = 1 * SECOND
"""A connection that closes sooner than this counts as a failure, and delays the next attempt."""

LOOKUP_GRACE = 20 * MILLISECOND
"""The longest time that a reconnection waits for a DNS lookup.

A working resolver replies sooner, which keeps the link away from an old address that another server may now have.
"""

Reply = Callable[[Value], None]

LOST = ReplyError("LOST the connection ended before the reply")
"""The reply that a request gets if its connection closes first."""


class LinkUser(Protocol):
    """The attributes of a monitored instance that its link reads."""

    address: Endpoint
    down_after_ms: int
    is_sentinel: bool

    @property
    def master_config(self) -> MasterConfig: ...


class LinkOwner[User: LinkUser](Protocol):
    """The object that schedules a link and receives its events."""

    def opened(self, link: Link[User]) -> None:
        """Commands can now be sent. The authentication is already on its way."""

    def lost(self, link: Link[User], reason: str) -> None:
        """A connection closed or could not be opened."""

    def hello_received(self, link: Link[User], payload: bytes) -> None:
        """A hello arrived on the subscription."""

    def watch(self, link: Link[User], delay: int = 0) -> None:
        """Call ``link.open`` in ``delay`` nanoseconds."""

    def arm(self, link: Link[User]) -> None:
        """Set the link's timer to its next deadline."""

    def remove_if_duplicate(self, instance: User) -> bool:
        """Handle the first resolution of an instance's host name. Return True if the instance was removed."""


class LinkConnection[User: LinkUser](BaseHandler):
    """One connection of a link. Replies arrive in the order of the requests."""

    def __init__(self, link: Link[User], subscribing: bool) -> None:
        self._link = link
        self._subscribing = subscribing
        self._connection: Connection | None = None
        self._replies = ReplyParser()
        self._out: list[bytes] = []
        self._held = False
        self.healthy = False
        """True once the peer has sent a valid reply to PING or SUBSCRIBE."""
        self.opened_at = 0
        """The time at which the connection was established, or 0."""
        self.waiting: deque[Reply | None] = deque()

    @property
    def local_address(self) -> str:
        return "" if self._connection is None else self._connection.local[0]

    def request(self, data: bytes, reply: Reply | None, count: int = 1) -> None:
        """Send ``count`` requests. ``reply`` receives the reply to the last one."""
        if count > 1:
            self.waiting.extend([None] * (count - 1))
        self.waiting.append(reply)
        if self._held:
            self._out.append(data)
        elif self._connection is not None:
            self._connection.write(data)

    def hold(self) -> None:
        """Buffer requests until ``flush``, which sends them in one write."""
        self._held = True

    def flush(self) -> None:
        self._held = False
        if self._out and self._connection is not None:
            self._connection.write(b"".join(self._out))
            self._out.clear()
            if self._connection.queued() > UNSENT_MAX:
                self._connection.abort()

    def abort(self) -> None:
        if self._connection is not None:
            self._connection.abort()

    # ---- common.environment.Handler

    def connected(self, connection: Connection) -> None:
        self._connection = connection
        self.opened_at = self._link.now()
        if not self._link.authenticate(self, self._subscribing):
            connection.abort()

    def received(self, data: bytes) -> None:
        for value in self._replies.feed(data):
            if self.waiting:
                reply = self.waiting.popleft()
                if reply is not None:
                    reply(value)
            elif self._subscribing:
                self._link.published(value)
            else:
                raise RemoteProtocolError("received a reply while no request was pending")

    def closed(self, reason: str) -> None:
        self._connection = None
        self._link.closed(self, reason)
        while self.waiting:
            reply = self.waiting.popleft()
            if reply is not None:
                reply(LOST)


class Link[User: LinkUser]:
    """The connections and PING state of one server. Times are nanoseconds of ``Environment.now()``, or 0 for never."""

    def __init__(
        self,
        env: Environment,
        config: SentinelConfig,
        parameters: DebugParameters,
        resolver: HostResolver,
        owner: LinkOwner[User],
    ) -> None:
        self._env = env
        self._config = config
        self._parameters = parameters
        self._resolver = resolver
        self._owner = owner
        self._commands: LinkConnection[User] | None = None
        self._subscription: LinkConnection[User] | None = None
        self._hellos: LinkConnection[User] | None = None
        """The connection for PUBLISH. It is opened on demand, and its state does not affect the link's."""
        self._first_hello: tuple[bytes, Reply] | None = None
        """The request that waits for that connection, and its callback."""
        self._resolving: Endpoint | None = None
        """The address whose host name is being resolved."""
        self.unresolved = False
        """True while no lookup has shown whether the host name exists, so that no connection could be attempted."""
        self.users: list[User] = []
        """The instances that use this link. Only a link to a sentinel has more than one."""
        self.ended = False
        now = env.now()
        self.ping_since = now
        """The send time of the oldest PING without a reply, or 0. Its age is last-ping-sent.

        An unreachable instance counts as pinged.
        """
        self.last_ok_at = now
        """The time of the last valid reply to PING (last-ok-ping-reply)."""
        self.last_pong_at = now
        """The time of the last reply of any kind to PING (last-ping-reply)."""
        self.last_message_at = now
        """The time of the last message on the subscription."""
        self.phase = 0
        """The phase of its periodic commands (``Environment.next_period``)."""
        self.ping_due = self.info_due = self.hello_due = self.retry_at = 0
        """The next deadline of each periodic action."""
        self.failures = 0
        """The number of consecutive connections that failed or closed early."""
        self.timer: Timer | None = None
        self.timer_at = 0
        self.suspected = False
        """True if one of the users is in SDOWN."""
        self.paused = False
        """True if this sentinel has paused the server's writes, and has yet to end the pause."""
        self.is_quorate = False
        """True if the peer is a Quorate sentinel, which reports when it leads a failover."""
        self.check_deferred = False
        """True if the timer fired late, so that the SDOWN check waits for the next firing."""

    # ---- Fields of replies

    @property
    def disconnected(self) -> bool:
        """True if a required connection is missing (the ``disconnected`` flag)."""
        return not (self.usable and (self.subscribed or self.users[0].is_sentinel))

    @property
    def pending(self) -> int:
        """The number of commands without a reply (link-pending-commands)."""
        return 0 if self._commands is None else len(self._commands.waiting)

    @property
    def subscribed(self) -> bool:
        """True if the server has confirmed the subscription to hellos."""
        return self._subscription is not None and self._subscription.healthy

    # ---- Commands

    @property
    def usable(self) -> bool:
        """True if commands can be sent."""
        return self._commands is not None and self._commands.opened_at > 0

    def connected_since(self, instant: int) -> bool:
        """Return whether the command connection has been open since ``instant``."""
        return self._commands is not None and 0 < self._commands.opened_at <= instant

    @property
    def local_address(self) -> str:
        """The local IP address of the command connection."""
        return "" if self._commands is None else self._commands.local_address

    def now(self) -> int:
        return self._env.now()

    def send(self, reply: Reply | None, *arguments: str | bytes | int) -> bool:
        """Send one command, applying ``rename-command``. Return False if there is no connection."""
        return self.send_all(reply, arguments)

    def send_all(self, reply: Reply | None, *commands: tuple[str | bytes | int, ...]) -> bool:
        """Send several commands in one write. ``reply`` receives the reply to the last one."""
        channel = self._commands
        if channel is None or not channel.opened_at:
            return False
        channel.request(b"".join([self.encoded(arguments) for arguments in commands]), reply, len(commands))
        return True

    def publish(self, reply: Reply, hello: str) -> None:
        """Send a hello, unless the instance is unreachable. It replaces one that still waits for a connection."""
        if self.users[0].is_sentinel or not self.usable:
            self.send(reply, "PUBLISH", CHANNEL, hello)
            return
        request = self.encoded(("PUBLISH", CHANNEL, hello))
        if self._hellos is not None and len(self._hellos.waiting) > HELLOS_PENDING_MAX:
            self._drop_hellos()
        if self._hellos is not None and self._hellos.opened_at:
            self._hellos.request(request, reply)
            return
        self._first_hello = request, reply
        if self._hellos is None:
            self._hellos = LinkConnection(self, False)
            self._dial(self._hellos)

    def encoded(self, arguments: tuple[str | bytes | int, ...]) -> bytes:
        """Encode a command, applying ``rename-command``."""
        user = self.users[0]
        if not user.is_sentinel:
            renamed = user.master_config.renamed_commands
            if renamed:
                name = str(arguments[0])
                return command(renamed.get(name.lower(), name), *arguments[1:])
        return command(*arguments)

    def ping_succeeded(self) -> None:
        """Record a valid reply to PING."""
        self.last_ok_at = self.now()
        self.ping_since = 0
        if self._commands is not None:
            self._commands.healthy = True

    def hold(self) -> None:
        if self._commands is not None:
            self._commands.hold()

    def flush(self) -> None:
        if self._commands is not None:
            self._commands.flush()

    # ---- Connections

    def open(self) -> None:
        """Open the missing connections. A host name is resolved again, and its last address is used meanwhile."""
        address = self.users[0].address
        if self.ended or address.port == 0:
            return
        if is_address(address.host) or self._resolving is address:
            self._connect()
            return
        self._resolving = address
        if not is_address(address.ip) and not self.suspected and not self.failures:
            self.unresolved = True
        grace = min(LOOKUP_GRACE, self.users[0].down_after_ms * MILLISECOND // 10)
        self._owner.watch(self, grace)
        self._resolver.resolve(address.host, lambda found: self._resolved(address, found))

    def _resolved(self, address: Endpoint, found: list[str] | None) -> None:
        if self.ended or self._resolving is not address:
            return
        self._resolving = None
        if address is not self.users[0].address:
            self._owner.watch(self)
            return
        if found is not None and (self.unresolved or (found and not is_address(address.ip))):
            self.unresolved = False
            if not self.suspected:
                self.ping_since = self.now()  # The wait for the first address is not downtime.
        # A name with several addresses may list them in any order, so a working address is kept.
        if found and address.ip != found[0] and not (self.usable and address.ip in found):
            first = not is_address(address.ip)
            address.ip = found[0]
            self._resolver.remember(address.host, address.ip)
            if first and self._owner.remove_if_duplicate(self.users[0]):
                return
            self.drop()
        self.retry_at = 0
        if not is_address(address.ip):
            self.failures += 1
            error = "cannot be looked up" if found is None else "is unknown"
            self._owner.lost(self, f"the host name {address.host} {error}")
            return
        if not found:
            # The last address may be outdated even if it accepts connections.
            self._owner.watch(self, self._parameters.ping_period * MILLISECOND)
        self._connect()
        self._owner.arm(self)

    def _connect(self) -> None:
        if not is_address(self.users[0].address.ip):
            return
        if self._commands is None:
            self._commands = LinkConnection(self, False)
            self._dial(self._commands)
        if self._subscription is None and not self.users[0].is_sentinel:
            self._subscription = LinkConnection(self, True)
            self._dial(self._subscription)

    def _dial(self, channel: LinkConnection[User]) -> None:
        address = self.users[0].address
        self._env.connect(address.ip, address.port, channel, self.timeout)

    @property
    def timeout(self) -> int:
        """The time that the server has to accept a connection, in nanoseconds."""
        return min(max(self.users[0].down_after_ms * MILLISECOND, LINK_TIMEOUT_MIN), LINK_TIMEOUT_MAX)

    def authenticate(self, channel: LinkConnection[User], subscribing: bool) -> bool:
        """Authenticate and name a new connection. Return False if it is no longer needed."""
        if self.ended or channel not in (self._commands, self._subscription, self._hellos):
            return False
        login = self.login()
        purpose = "pubsub" if subscribing else "hello" if channel is self._hellos else "cmd"
        first = [login] if login else []
        first.append(("CLIENT", "SETNAME", self.client_name(purpose)))
        reply: Reply | None = None
        if subscribing:
            first.append(("SUBSCRIBE", CHANNEL))
            reply = self._subscribed
        channel.request(b"".join([self.encoded(arguments) for arguments in first]), reply, len(first))
        if channel is self._commands:
            self._owner.opened(self)
        elif channel is self._hellos and self._first_hello is not None:
            channel.request(*self._first_hello)
            self._first_hello = None
        return True

    def client_name(self, purpose: str) -> str:
        """Return the name that Redis Sentinel gives a connection with this purpose."""
        return f"sentinel-{self._config.my_id[:8]}-{purpose}"

    def login(self) -> tuple[str | int, ...]:
        """Return the AUTH command for a new connection, or an empty tuple if there is no password."""
        instance = self.users[0]
        if instance.is_sentinel:
            # Without sentinel-pass, a sentinel sends its own requirepass to the others.
            password = self._config.sentinel_pass or self._config.requirepass
            user = self._config.sentinel_user if self._config.sentinel_pass else ""
        else:
            config = instance.master_config
            user, password = config.auth_user or "", config.auth_pass or ""
        if not password:
            return ()
        return ("AUTH", user, password) if user else ("AUTH", password)

    def _subscribed(self, reply: Value) -> None:
        if isinstance(reply, ReplyError):
            if reply is not LOST and self._subscription is not None:
                self._subscription.abort()
            return
        if self._subscription is not None:
            self._subscription.healthy = True
        self.last_message_at = self.now()

    def published(self, message: Value) -> None:
        self.last_message_at = self.now()
        if isinstance(message, list) and len(message) == 3 and message[0] == b"message":
            payload = message[2]
            if isinstance(payload, bytes):
                self._owner.hello_received(self, payload)

    def closed(self, channel: LinkConnection[User], reason: str) -> None:
        """Handle the end of a connection. Connections that were already replaced are ignored."""
        was_stable = channel.opened_at and self.now() - channel.opened_at >= STABLE_AFTER
        if channel is self._commands:
            self._commands = None
            self._drop_hellos()
            if not self.ping_since:
                self.ping_since = self.now()
        elif channel is self._subscription:
            self._subscription = None
        else:
            if channel is self._hellos:
                self._hellos = None
            return
        self.failures = 0 if was_stable else 1 if channel.healthy else self.failures + 1
        if not self.ended:
            self._owner.lost(self, reason)

    def drop(self) -> None:
        """Close all connections so that they are reopened, for example after a password change."""
        self.drop_commands()
        self.drop_subscription()
        self._drop_hellos()

    def drop_commands(self) -> None:
        if self._commands is not None:
            self._drop(self._commands)

    def drop_subscription(self) -> None:
        if self._subscription is not None:
            self._drop(self._subscription)

    def _drop_hellos(self) -> None:
        channel, self._hellos = self._hellos, None
        if channel is not None:
            channel.abort()

    def _drop(self, channel: LinkConnection[User]) -> None:
        if channel.opened_at:
            channel.abort()
        else:
            # The connection is still being opened, possibly to an outdated address.
            self.closed(channel, "no longer wanted")

    def commands_age_ms(self) -> int:
        """Return the age of the command connection, or 0 if there is none."""
        channel = self._commands
        return 0 if channel is None or not channel.opened_at else (self.now() - channel.opened_at) // MILLISECOND

    def subscription_age_ms(self) -> int:
        channel = self._subscription
        return 0 if channel is None or not channel.opened_at else (self.now() - channel.opened_at) // MILLISECOND

    def end(self) -> None:
        """Close the link permanently."""
        self.ended = True
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None
        self.drop()
