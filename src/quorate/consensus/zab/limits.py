"""Limits the connections per address on the member ports, so that a flood from one address cannot lock out members."""

from typing import Final, Protocol

UNNAMED_MAX: Final = 8
"""The limit for connections that have not identified themselves. A member does so immediately."""
NAMED_MAX: Final = 64
"""The limit for identified connections. Several observers may share an address."""


class Caller(Protocol):
    """An incoming connection that can be evicted."""

    def abort(self) -> None: ...


class Lobby:
    """Connections by address. Above the limit, the oldest connection of that address is closed.

    A real member identifies itself before it becomes the oldest.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._callers: dict[str, dict[Caller, None]] = {}

    def enter(self, caller: Caller, host: str) -> None:
        callers = self._callers.setdefault(host, {})
        callers[caller] = None
        if len(callers) > self._limit:
            oldest = next(iter(callers))
            del callers[oldest]
            oldest.abort()

    def leave(self, caller: Caller, host: str) -> None:
        callers = self._callers.get(host)
        if callers is not None:
            callers.pop(caller, None)
            if not callers:
                del self._callers[host]
