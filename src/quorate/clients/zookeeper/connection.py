"""Runs a client session in an environment, and reconnects to the servers in turn to keep the session alive."""

from collections.abc import Callable, Sequence

from quorate.clients.zookeeper.requests import CLOSE, Request, WatchedEvent
from quorate.clients.zookeeper.session import MAX_BUFFER, ClientSession, Done
from quorate.common.environment import BaseHandler, Connection, Environment, Timer
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.zookeeper.protocol.constants import Event, KeeperState

_BACK_OFF = 20 * MILLISECOND
_BACK_OFF_MAX = 1 * SECOND


def _ignore(_: object) -> None:
    """Do nothing. This is the default callback."""


class Client(BaseHandler):
    """A ZooKeeper client with one connection at a time. All calls and callbacks run on the environment's thread.

    Args:
        environment: The event loop and the network.
        servers: The (host, port) of each server.
        watcher: Called with each watch event and each change of the session's state.
        timeout_ms: The requested session timeout.
        credentials: Pairs such as ``("digest", b"user:password")``. The scheme ``sasl`` logs in with DIGEST-MD5.
        max_buffer: The servers' ``jute.maxbuffer``, in bytes.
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
        self.session = ClientSession(timeout_ms, self._handle_event, environment.secret, credentials, max_buffer)
        self.servers = environment.random.sample(servers, len(servers))
        """The servers, in the order in which they are tried."""
        self.next_server = 0
        self._environment = environment
        self._watcher = watcher
        self._connection: Connection | None = None
        self._timer: Timer | None = None
        """The timer of the next ping or the next connection attempt."""
        self._rounds = 0
        """The number of passes through the server list in which every server failed."""
        self._stopped = False
        self._flushing = False
        """True while a flush of the queued requests is scheduled."""

    @property
    def ready(self) -> bool:
        """Whether requests can be sent."""
        return self.session.ready

    def start(self) -> None:
        """Connect, and reconnect whenever the connection is lost."""
        self._timer = None
        host, port = self.servers[self.next_server]
        self.next_server = (self.next_server + 1) % len(self.servers)
        timeout_ms = max(self.session.timeout_ms // len(self.servers), 1)
        self._environment.connect(host, port, self, timeout_ms * MILLISECOND)

    def send(self, request: Request, done: Done) -> None:
        """Send a request.

        Args:
            request: A request from a function in ``requests``.
            done: Called once, with the reply. It must not raise.

        Raises:
            UnsentError: The client is not connected, the request is too large, or too many requests or watches are
                outstanding.
        """
        self.session.send(request, done, self._environment.now())
        if not self._flushing:
            # Use one write for all requests of this loop iteration.
            self._flushing = True
            self._environment.call_soon(self._flush)

    def stop(self) -> None:
        """Close the session and the connection. The watcher then gets KeeperState.CLOSED.

        A session without a connection is left to expire.
        """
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
        """Return the delay before the next connection attempt, in nanoseconds."""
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
        if session.must_close:
            connection.abort()

    def _tick(self) -> None:
        due = self.session.tick(self._environment.now())
        self._flush()
        self._timer = None if self.session.must_close else self._environment.call_at(due, self._tick)

    # ---- quorate.common.environment.Handler

    def connected(self, connection: Connection) -> None:
        """Start the session's handshake on the new connection, or abort it if the client has stopped."""
        if self._stopped:
            connection.abort()
            return
        self._connection = connection
        self.session.opened(self._environment.now())
        self._tick()

    def received(self, data: bytes) -> None:
        """Pass received bytes to the session, and send its output."""
        self.session.received(data, self._environment.now())
        self._flush()

    def closed(self, reason: str) -> None:
        """Report the lost connection to the session, and reconnect after a pause unless the client has stopped."""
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
