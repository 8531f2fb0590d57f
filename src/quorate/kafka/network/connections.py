"""All clients of this broker: who may connect, and who has been silent for too long."""

from collections.abc import Callable
from functools import partial
from logging import getLogger
from typing import TYPE_CHECKING

from quorate.common.environment import MILLISECOND, Environment, Timer
from quorate.common.internal_errors import Watchdog
from quorate.kafka.network.connection import ClientConnection
from quorate.kafka.network.counters import RequestTimes
from quorate.kafka.protocol import Api, ErrorCode
from quorate.kafka.security.principals import Principals
from quorate.net.time_slicing import Arrivals

if TYPE_CHECKING:
    from quorate.kafka.config.server import ServerConfig
    from quorate.kafka.network.request import Request
    from quorate.kafka.security.authorizer import Authorizer

log = getLogger(__name__)

_HELD_MAX = 512 << 20
"""Bytes of all incomplete requests, unless ``queued.max.request.bytes`` is positive."""
REQUEST_TIME = 60_000 * MILLISECOND
"""For so long an incomplete request may bring nothing new, and a client may take nothing of its answers."""
_LOOK = 10_000 * MILLISECOND
_REBALANCE = 300_000 * MILLISECOND
"""The default of max.poll.interval.ms: JoinGroup and SyncGroup may wait that long for other members."""


class Connections:
    """``run`` carries out a request. Listeners are opened by the node, with ``accept``."""

    def __init__(self, env: Environment, config: "ServerConfig", run: "Callable[[Request], None]") -> None:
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

    def _stranded(self, request: "Request") -> None:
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
