"""Bounds how many connections one address may have at a member's port, so that a flood from there keeps no other member out."""

from typing import Final, Protocol

UNNAMED_MAX: Final = 8
"""Connections of one address that have not said who they are. A member says so at once."""
NAMED_MAX: Final = 64
"""Connections of one address that have: observers may share one."""


class Caller(Protocol):
    def abort(self) -> None: ...


class Lobby:
    """Connections by address. Where one is too many, the oldest of its address goes: a member that calls is heard before it is."""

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
