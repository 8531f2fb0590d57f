"""A per-address connection limit that keeps one address from using up all connections.

The limit is relative to the remaining capacity. The fixed limits of the originals (``maxClientCnxns``,
``max.connections.per.ip``) are in their own packages.
"""

from typing import Final

_SHARE: Final = 7
"""An address may hold this many connections for each connection that the server can still accept."""


class AddressLimiter:
    """Counts connections by address."""

    def __init__(self) -> None:
        self.limit = 0
        """The maximum number of connections from one address, or 0 for no fixed limit."""
        self._counts: dict[str, int] = {}

    def enter(self, host: str, left: int) -> bool:
        """Count a new connection and return True, or return False if ``host`` already has too many.

        ``left`` is the number of connections that the server can still accept.
        """
        count = self._counts.get(host, 0)
        if count >= _SHARE * left or 0 < self.limit <= count:
            return False
        self._counts[host] = count + 1
        return True

    def leave(self, host: str) -> None:
        """Stop counting a connection that ``enter`` accepted."""
        count = self._counts[host] - 1
        if count:
            self._counts[host] = count
        else:
            del self._counts[host]
