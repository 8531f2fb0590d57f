"""Who may connect while a process can hardly open anything more.

Clients must not use up the descriptors that files and the other members need (``runtime.process.file_limits``). No single address may
use up those that other addresses need: it always leaves some.
"""

import logging
import resource
from collections.abc import Callable
from typing import Final

from quorate.common.environment import MILLISECOND
from quorate.runtime.process import file_limits

_log = logging.getLogger(__name__)

_SHARE: Final = 7
"""An address may have so many connections for each one that is left to others."""
_TOLD_EVERY: Final = 10_000 * MILLISECOND
"""Refused connections are logged at most so often."""


class Shares:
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


class Admission:
    """One for all ports of one kind in a process: those for clients, or those for members."""

    __slots__ = ("_limit", "_now", "_refused", "_shares", "_told_at")

    def __init__(self, now: Callable[[], int], limit: int) -> None:
        """``limit``: descriptors from this number on are not for them."""
        self._now = now
        self._limit = limit
        self._shares = Shares()
        self._refused = 0
        """Since it was logged last."""
        self._told_at = -_TOLD_EVERY

    def enter(self, descriptor: int, host: str) -> bool:
        """Whether the connection may stay. If so, ``leave`` is called when it is gone.

        The system gives each connection the lowest free number, so that the number tells how many are left.
        """
        if self._shares.enter(host, max(self._limit - descriptor, 0)):
            return True
        self._refused += 1
        now = self._now()
        if now - self._told_at >= _TOLD_EVERY:
            _log.warning(
                "refused %d connections, the last one from %s: this process may have %d files and connections (ulimit -n),"
                " and keeps the last ones for its files, the other members and other addresses",
                self._refused,
                host,
                resource.getrlimit(resource.RLIMIT_NOFILE)[0],
            )
            self._refused, self._told_at = 0, now
        return False

    def leave(self, host: str) -> None:
        self._shares.leave(host)


def for_clients(now: Callable[[], int]) -> Admission:
    return Admission(now, file_limits.for_clients())


def for_members(now: Callable[[], int]) -> Admission:
    return Admission(now, file_limits.for_members())
