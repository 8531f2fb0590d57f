"""Runs a client's session in an environment: it connects to one server after the other to keep the session alive."""

from collections.abc import Callable, Sequence

from quorate.common.environment import MILLISECOND, BaseHandler, Connection, Environment, Timer
from quorate.zookeeper.client.requests import CLOSE, Request, WatchedEvent
from quorate.zookeeper.client.session import MAX_BUFFER, ClientSession, Done
from quorate.zookeeper.protocol.constants import Event, KeeperState

_BACK_OFF = 20 * MILLISECOND
_BACK_OFF_MAX = 1000 * MILLISECOND


def _ignore(_: object) -> None:
    """The default for callbacks that the caller does not need."""


class Client(BaseHandler):
    """``servers`` are pairs of host and port. ``watcher`` hears of watches and of the session's state. The rest is as in ``ClientSession``.

    All calls and callbacks are on the environment's thread. The client is the handler of its connection, of which it has one at a time.
    """

    def __init__(
        self,
        environment: Environment,
        servers: Sequence[tuple[str, int]],
        watcher: Callable[[WatchedEvent], None] = _ignore,
        *,
        timeout_ms: int = 10_000,
        credentials: Sequence[tuple[str, bytes]] = (),
        max_buffer: int = MAX_BUFFER,
    ) -> None:
        self.session = ClientSession(timeout_ms, self._handle_event, environment.random, credentials, max_buffer)
        self.servers = environment.random.sample(servers, len(servers))
        """In the order in which they are tried."""
        self.next_server = 0
        self._environment = environment
        self._watcher = watcher
        self._connection: Connection | None = None
        self._timer: Timer | None = None
        """Of the next ping, or of the next attempt to connect."""
        self._rounds = 0
        """How often all servers were tried in vain."""
        self._stopped = False
        self._flushing = False
        """Soon it is written what was asked."""

    @property
    def ready(self) -> bool:
        """Whether requests can be sent."""
        return self.session.ready

    def start(self) -> None:
        """Connect, and again whenever the connection is lost."""
        self._timer = None
        host, port = self.servers[self.next_server]
        self.next_server = (self.next_server + 1) % len(self.servers)
        timeout_ms = max(self.session.timeout_ms // len(self.servers), 1)
        self._environment.connect(host, port, self, timeout_ms)

    def send(self, request: Request, done: Done) -> None:
        """Send the request; ``done`` is called once, with the reply. Raises Unsent."""
        self.session.send(request, done, self._environment.now())
        if not self._flushing:
            # one write for all requests of a turn
            self._flushing = True
            self._environment.call_soon(self._flush)

    ask = send
    """An alias of :meth:`send`, under the name that was documented first."""

    def stop(self) -> None:
        """Close the session and the connection; ``watcher`` then hears of KeeperState.CLOSED. A session that has no connection is left to expire."""
        if self._stopped:
            return
        self._stopped = True
        if self.ready:
            self.send(CLOSE, _ignore)
        elif self._connection is not None:
            self._connection.abort()
        elif self._timer is not None:
            self._timer.cancel()
            self._end()

    def _end(self) -> None:
        self._timer = None
        self._watcher(WatchedEvent(Event.NONE, KeeperState.CLOSED))

    def pause(self) -> int:
        """Nanoseconds to the next attempt to connect."""
        if self.next_server:
            return MILLISECOND
        self._rounds += 1
        longest = min(_BACK_OFF << min(self._rounds, 10), _BACK_OFF_MAX)
        return int(longest * self._environment.random.random())

    def _handle_event(self, event: WatchedEvent) -> None:
        if event.type == Event.NONE:
            if event.state == KeeperState.SYNC_CONNECTED:
                self._rounds = 0
            elif event.state == KeeperState.AUTH_FAILED:
                self._stopped = True
        self._watcher(event)

    def _flush(self) -> None:
        self._flushing = False
        session, connection = self.session, self._connection
        if connection is None:
            return
        if session.out:
            connection.write(b"".join(session.out))
            session.out.clear()
        if session.over:
            connection.abort()

    def _tick(self) -> None:
        due = self.session.tick(self._environment.now())
        self._flush()
        self._timer = None if self.session.over else self._environment.call_at(due, self._tick)

    # ---- quorate.common.environment.Handler

    def connected(self, connection: Connection) -> None:
        if self._stopped:
            connection.abort()
            return
        self._connection = connection
        self.session.opened(self._environment.now())
        self._tick()

    def received(self, data: bytes) -> None:
        self.session.received(data, self._environment.now())
        self._flush()

    def closed(self, reason: str) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._connection = None
        try:
            self.session.closed()
        finally:
            if self._stopped:
                self._end()
            else:
                self._timer = self._environment.call_at(self._environment.now() + self.pause(), self.start)
