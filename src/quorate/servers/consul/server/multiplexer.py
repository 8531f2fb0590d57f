"""Carries all protocols between servers on ``ports.server``, so that one place authenticates them.

A connection starts with a header: ``u8 channel, u8 length, name``. The channel selects the protocol. The name says
which listener the connecting server expects, and a server that has no such listener closes the connection. Names
contain the server's random ID, so a connection is closed if the address has passed to another server, or if the server
has lost its data.
"""

from collections.abc import Callable
from enum import IntEnum
from typing import NamedTuple

from quorate.common.address import split_host_port
from quorate.common.delegating_environment import DelegatingEnvironment
from quorate.common.environment import Connection, Environment, Handler, Listener, Timer
from quorate.servers.consul.timings import HANDSHAKE_TIMEOUT


class Channel(IntEnum):
    """The protocols. The values differ from the first byte of TLS and of Consul's RPC."""

    DISCOVERY = 0xA0
    PAXOS = 0xA1
    FORWARDING = 0xA2
    EUREKA = 0xA3


class Route(NamedTuple):
    """A listener on another server. ``address`` is the "host:port" of its server port."""

    address: str
    channel: int
    name: str = ""


Resolve = Callable[[str, int], Route | None]
"""Takes the host and port of an outgoing connection. Returns its route, or None if the server's address is unknown."""
_Listeners = dict[tuple[str, int], Callable[[], Handler]]


class Multiplexer:
    """The listeners of one server port. ``env`` authenticates connections in both directions."""

    def __init__(self, env: Environment) -> None:
        self._env = env
        self._listeners: _Listeners = {}

    def accept(self) -> Handler:
        """Return the handler of a new connection to the server port."""
        return _Incoming(self._env, self._listeners)

    def environment(self, resolve: Resolve) -> Environment:
        """Return an environment that listens on (name, channel) in place of (host, port).

        Outgoing connections take the route that ``resolve`` returns.
        """
        return _Channels(self._env, self._listeners, resolve)


class _Channels(DelegatingEnvironment):
    def __init__(self, inner: Environment, listeners: _Listeners, resolve: Resolve) -> None:
        super().__init__(inner)
        self._listeners = listeners
        self._resolve = resolve

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> Listener:
        return _Listener(self._listeners, (host, port), accept)

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        route = self._resolve(host, port)
        if route is None:
            self.call_soon(lambda: handler.closed("the server's address is unknown"))
            return
        name = route.name.encode()
        header = bytes((route.channel, len(name))) + name
        self.inner.connect(*split_host_port(route.address), _Outgoing(header, handler), timeout)


class _Listener:
    """A ``Listener`` without a socket. It is in ``listeners`` until it is closed."""

    def __init__(self, listeners: _Listeners, address: tuple[str, int], accept: Callable[[], Handler]) -> None:
        self.address = address
        self._listeners = listeners
        self._accept = listeners[address] = accept

    def close(self) -> None:
        if self._listeners.get(self.address) is self._accept:
            del self._listeners[self.address]


class _Outgoing:
    """Writes the header, and passes all events to ``handler``."""

    def __init__(self, header: bytes, handler: Handler) -> None:
        self._header = header
        self._handler = handler

    def connected(self, connection: Connection) -> None:
        connection.write(self._header)
        self._handler.connected(connection)

    def received(self, data: bytes) -> None:
        self._handler.received(data)

    def writing_paused(self) -> None:
        self._handler.writing_paused()

    def writing_resumed(self) -> None:
        self._handler.writing_resumed()

    def closed(self, reason: str) -> None:
        self._handler.closed(reason)


class _Incoming:
    """Reads the header, then passes all events to the handler of the listener that it names."""

    _connection: Connection
    _timer: Timer

    def __init__(self, env: Environment, listeners: _Listeners) -> None:
        self._env = env
        self._listeners = listeners
        self._buffer = b""
        self._handler: Handler | None = None

    def connected(self, connection: Connection) -> None:
        self._connection = connection
        self._timer = self._env.call_at(self._env.now() + HANDSHAKE_TIMEOUT, connection.abort)

    def received(self, data: bytes) -> None:
        if self._handler is not None:
            self._handler.received(data)
            return
        data = self._buffer = self._buffer + data
        if not min(Channel) <= data[0] <= max(Channel):
            self._connection.abort()
            return
        if len(data) < 2 or len(data) < (end := 2 + data[1]):
            return
        accept = self._listeners.get((data[2:end].decode("latin-1"), data[0]))
        if accept is None:
            self._connection.abort()
            return
        self._timer.cancel()
        self._buffer = b""
        handler = self._handler = accept()
        handler.connected(self._connection)
        if data[end:]:
            handler.received(data[end:])

    def writing_paused(self) -> None:
        if self._handler is not None:
            self._handler.writing_paused()

    def writing_resumed(self) -> None:
        if self._handler is not None:
            self._handler.writing_resumed()

    def closed(self, reason: str) -> None:
        self._timer.cancel()
        if self._handler is not None:
            self._handler.closed(reason)
