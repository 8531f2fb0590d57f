"""Limits the connections per address on the member ports, so that a flood from one address cannot lock out members."""

from typing import Final, Protocol

UNIDENTIFIED_MAX: Final = 8
"""The limit for connections that have not identified themselves. A member does so immediately."""
IDENTIFIED_MAX: Final = 64
"""The limit for identified connections. Several observers may share an address."""


class IncomingConnection(Protocol):
    """An incoming connection that can be evicted."""

    def abort(self) -> None: ...


class ConnectionLimiter:
    """Connections by address. Above the limit, the oldest connection of that address is closed.

    A real member identifies itself before it becomes the oldest.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._connections: dict[str, dict[IncomingConnection, None]] = {}

    def enter(self, connection: IncomingConnection, host: str) -> None:
        connections = self._connections.setdefault(host, {})
        connections[connection] = None
        if len(connections) > self._limit:
            oldest = next(iter(connections))
            del connections[oldest]
            oldest.abort()

    def leave(self, connection: IncomingConnection, host: str) -> None:
        connections = self._connections.get(host)
        if connections is not None:
            connections.pop(connection, None)
            if not connections:
                del self._connections[host]
