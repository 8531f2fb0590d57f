"""Who may connect while a process can hardly open anything more.

Clients must not use up the descriptors that files and the other members need (``runtime.process.file_limits``). No single address may
use up those that other addresses need: it always leaves some.
"""

from typing import Final

_SHARE: Final = 7
"""An address may have so many connections for each one that is left to others."""


class AddressLimiter:
    """Connections by address."""

    __slots__ = ("_counts",)

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}

    def enter(self, host: str, left: int) -> bool:
        """Count one more of ``host``, unless it has too many already where only ``left`` can still be made."""
        count = self._counts.get(host, 0)
        if count >= _SHARE * left:
            return False
        self._counts[host] = count + 1
        return True

    def leave(self, host: str) -> None:
        """One that had entered is gone."""
        count = self._counts[host] - 1
        if count:
            self._counts[host] = count
        else:
            del self._counts[host]
