"""Connections to one watched instance: one for commands and, to a Redis server, one that hears ``__sentinel__:hello``.

A link opens what is missing, logs in, gives its connections the original's names, and matches replies to requests. When a connection ends, every request
without a reply gets ``LOST``. What is sent regularly, and when to try again, is ``heartbeat``'s part.

The other sentinels are the same processes for all masters: their records share one link, so that a thousand masters do not cost a thousand connections.
"""

from collections import deque
from collections.abc import Callable
from typing import Generic, Protocol, TypeVar

from quorate.common.address import is_address
from quorate.common.environment import MILLISECOND, Connection, Environment, Timer
from quorate.errors import RemoteProtocolError
from quorate.sentinel.config.debug_parameters import DebugParameters
from quorate.sentinel.config.model import MasterConfig, SentinelConfig
from quorate.sentinel.monitor.resolver import Endpoint, HostResolver
from quorate.sentinel.protocol.resp import ReplyError, ReplyParser, Value, command

CHANNEL = "__sentinel__:hello"
PENDING_MAX = 100
"""Requests without a reply, for each record that shares the link, before no more regular ones are sent."""
UNSENT_MAX = 1 << 20
"""Bytes that the other side may leave unread before the connection is given up."""

STABLE_AFTER = 1000 * MILLISECOND
"""After a connection that ended sooner the next one waits."""

LOOKUP_GRACE = 20 * MILLISECOND
"""The longest that a reconnection waits for a look-up. A working resolver answers sooner, which keeps the link away
from an old address that another server may have taken."""

Reply = Callable[[Value], None]

LOST = ReplyError("LOST the connection ended before the reply")
"""The reply to every request that gets none."""


class LinkUser(Protocol):
    """The attributes of a monitored instance that its link reads."""

    address: Endpoint
    down_after_ms: int
    is_sentinel: bool

    @property
    def master_config(self) -> MasterConfig: ...


User = TypeVar("User", bound=LinkUser)


class LinkOwner(Protocol[User]):
    """Who is told what happens to a link."""

    def opened(self, link: "Link[User]") -> None:
        """Commands can be sent; the login is on its way already."""

    def lost(self, link: "Link[User]", reason: str) -> None:
        """A connection ended or could not be made."""

    def hello_received(self, link: "Link[User]", payload: bytes) -> None:
        """A hello was published."""

    def watch(self, link: "Link[User]", delay: int = 0) -> None:
        """Call ``link.open`` in ``delay`` nanoseconds."""

    def arm(self, link: "Link[User]") -> None:
        """Set the link's timer to its next deadline."""

    def remove_if_duplicate(self, instance: User) -> bool:
        """Handle the first resolution of an instance's host name. Return True if the instance was removed."""


class LinkConnection(Generic[User]):
    """One connection of a link. Requests are answered in order."""

    __slots__ = ("_connection", "_held", "_link", "_out", "_replies", "_subscribing", "healthy", "opened_at", "waiting")

    def __init__(self, link: "Link[User]", subscribing: bool) -> None:
        self._link = link
        self._subscribing = subscribing
        self._connection: Connection | None = None
        self._replies = ReplyParser()
        self._out: list[bytes] = []
        self._held = False
        self.healthy = False
        """It has answered as it should."""
        self.opened_at = 0
        """0 until it is established."""
        self.waiting: deque[Reply | None] = deque()

    @property
    def local_address(self) -> str:
        return "" if self._connection is None else self._connection.local[0]

    def request(self, data: bytes, reply: Reply | None, count: int = 1) -> None:
        """Send ``count`` requests; ``reply`` gets the answer to the last one."""
        self.waiting.extend([None] * (count - 1))
        self.waiting.append(reply)
        if self._held:
            self._out.append(data)
        elif self._connection is not None:
            self._connection.write(data)

    def hold(self) -> None:
        """Collect requests until ``flush``, which sends them in one write."""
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

    # ---- runtime.environment.Handler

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
                raise RemoteProtocolError("a reply to no request")

    def writing_paused(self) -> None:
        pass

    def writing_resumed(self) -> None:
        pass

    def closed(self, reason: str) -> None:
        self._connection = None
        self._link.closed(self, reason)
        while self.waiting:
            reply = self.waiting.popleft()
            if reply is not None:
                reply(LOST)


class Link(Generic[User]):
    """Instants are nanoseconds of ``Environment.now()``, 0 for never."""

    __slots__ = (
        "_commands",
        "_config",
        "_env",
        "_owner",
        "_parameters",
        "_resolver",
        "_resolving",
        "_subscription",
        "check_deferred",
        "ended",
        "failures",
        "hello_due",
        "info_due",
        "is_quorate",
        "last_message_at",
        "last_ok_at",
        "last_pong_at",
        "muted",
        "ping_due",
        "ping_since",
        "retry_at",
        "subscribed",
        "suspected",
        "timer",
        "timer_at",
        "unresolved",
        "users",
        "warned_no_config_file",
    )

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
        self._resolving: Endpoint | None = None
        """The address whose host name is being looked up."""
        self.unresolved = False
        """No look-up has said yet whether the host name exists, so no connection could be tried."""
        self.users: list[User] = []
        """The records it belongs to; several only for another sentinel."""
        self.ended = False
        self.subscribed = False
        now = env.now()
        self.ping_since = now
        """When the oldest unanswered PING was sent (last-ping-sent is its age); 0 if none is. An instance that cannot be reached counts as pinged."""
        self.last_ok_at = now
        """The last valid reply to PING (last-ok-ping-reply)."""
        self.last_pong_at = now
        """The last reply to PING of any kind (last-ping-reply)."""
        self.last_message_at = now
        """The last message of the subscription."""
        self.ping_due = self.info_due = self.hello_due = self.retry_at = 0
        """When to do that next."""
        self.failures = 0
        """Connections in a row that did not last."""
        self.timer: Timer | None = None
        self.timer_at = 0
        self.suspected = False
        """One of its records is subjectively down."""
        self.muted = False
        """No hellos are sent: writes are paused there."""
        self.is_quorate = False
        """The other end is a sentinel of this package, which says when it leads a failover."""
        self.check_deferred = False
        """The timer fired late, and judges the second time."""
        self.warned_no_config_file = False
        """The log has said that this server has no config file."""

    # ---- what the replies show

    @property
    def disconnected(self) -> bool:
        """Whether a connection that there should be is missing (flag ``disconnected``)."""
        return not (self.usable and (self.subscribed or self.users[0].is_sentinel))

    @property
    def pending(self) -> int:
        """Commands without a reply so far (link-pending-commands)."""
        return 0 if self._commands is None else len(self._commands.waiting)

    @property
    def references(self) -> int:
        """link-refcount."""
        return len(self.users)

    # ---- use

    @property
    def usable(self) -> bool:
        """Whether commands can be sent."""
        return self._commands is not None and self._commands.opened_at > 0

    def connected_since(self, instant: int) -> bool:
        """Whether commands can be sent, on the same connection as at ``instant``."""
        return self._commands is not None and 0 < self._commands.opened_at <= instant

    @property
    def local_address(self) -> str:
        """Our own address as this instance sees it."""
        return "" if self._commands is None else self._commands.local_address

    def now(self) -> int:
        return self._env.now()

    def send(self, reply: Reply | None, *arguments: str | int) -> bool:
        """Send one command under the name that this server has for it; False if there is no connection."""
        return self.send_all(reply, arguments)

    def send_all(self, reply: Reply | None, *commands: tuple[str | int, ...]) -> bool:
        """Send several in one write; ``reply`` gets the answer to the last one."""
        channel = self._commands
        if channel is None or not channel.opened_at:
            return False
        channel.request(b"".join([self._encoded(arguments) for arguments in commands]), reply, len(commands))
        return True

    def _encoded(self, arguments: tuple[str | int, ...]) -> bytes:
        user = self.users[0]
        if not user.is_sentinel:
            renamed = user.master_config.renamed_commands
            if renamed:
                name = str(arguments[0])
                return command(renamed.get(name.lower(), name), *arguments[1:])
        return command(*arguments)

    def ping_succeeded(self) -> None:
        """A PING got a valid reply."""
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

    # ---- connections

    def open(self) -> None:
        """Begin to connect what is missing. A host name is looked up again, but its last address is used meanwhile."""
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
                self.ping_since = self.now()  # the wait for the first address is not down time
        # a name with several addresses may list them in any order: a working one is kept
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
            # the last address may be outdated even if it accepts connections
            self._owner.watch(self, self._parameters.ping_period * MILLISECOND)
        self._connect()
        self._owner.arm(self)

    def _connect(self) -> None:
        address = self.users[0].address
        if not is_address(address.ip):
            return
        env = self._env
        timeout = min(max(self.users[0].down_after_ms, 1000), 5000)
        if self._commands is None:
            self._commands = LinkConnection(self, False)
            env.connect(address.ip, address.port, self._commands, timeout)
        if self._subscription is None and not self.users[0].is_sentinel:
            self._subscription = LinkConnection(self, True)
            env.connect(address.ip, address.port, self._subscription, timeout)

    def authenticate(self, channel: LinkConnection[User], subscribing: bool) -> bool:
        """Log in on a new connection; False if nobody wants it any more."""
        if self.ended or channel not in (self._commands, self._subscription):
            return False
        login = self._login()
        name = f"sentinel-{self._config.my_id[:8]}-{'pubsub' if subscribing else 'cmd'}"
        first = [login] if login else []
        first.append(("CLIENT", "SETNAME", name))
        reply: Reply | None = None
        if subscribing:
            first.append(("SUBSCRIBE", CHANNEL))
            reply = self._subscribed
        channel.request(b"".join([self._encoded(arguments) for arguments in first]), reply, len(first))
        if not subscribing:
            self._owner.opened(self)
        return True

    def _login(self) -> tuple[str | int, ...]:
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
        self.subscribed = True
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
        """Called once for each channel that is in use."""
        lasted = channel.opened_at and self.now() - channel.opened_at >= STABLE_AFTER
        if channel is self._commands:
            self._commands = None
            if not self.ping_since:
                self.ping_since = self.now()
        elif channel is self._subscription:
            self._subscription = None
            self.subscribed = False
        else:
            return
        self.failures = 0 if lasted else 1 if channel.healthy else self.failures + 1
        if not self.ended:
            self._owner.lost(self, reason)

    def drop(self) -> None:
        """Replace the connections by new ones, for example after a change of the password."""
        self.drop_commands()
        self.drop_subscription()

    def drop_commands(self) -> None:
        if self._commands is not None:
            self._drop(self._commands)

    def drop_subscription(self) -> None:
        if self._subscription is not None:
            self._drop(self._subscription)

    def _drop(self, channel: LinkConnection[User]) -> None:
        if channel.opened_at:
            channel.abort()
        else:
            # it is still being made, perhaps to an address that no longer holds
            self.closed(channel, "no longer wanted")

    def commands_age_ms(self) -> int:
        """For how long the connection for commands has been established."""
        channel = self._commands
        return 0 if channel is None or not channel.opened_at else (self.now() - channel.opened_at) // MILLISECOND

    def subscription_age_ms(self) -> int:
        channel = self._subscription
        return 0 if channel is None or not channel.opened_at else (self.now() - channel.opened_at) // MILLISECOND

    def end(self) -> None:
        """Close it for good."""
        self.ended = True
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None
        self.drop()
