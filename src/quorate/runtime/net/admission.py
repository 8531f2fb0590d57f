"""Rejects new connections when the process is running out of file descriptors.

Clients must not use up the descriptors that files and the other members need (``runtime.process.file_limits``).
"""

import logging
import resource
from collections.abc import Callable
from typing import Final

from quorate.common.net.limits import AddressLimiter
from quorate.common.time_units import SECOND
from quorate.runtime.process import file_limits

_log = logging.getLogger(__name__)

_LOG_INTERVAL: Final = 10 * SECOND
"""The minimum interval between log lines about rejected connections."""


class Admission:
    """Admission control for all client ports of a process, or for all member ports."""

    def __init__(self, now: Callable[[], int], limit: int) -> None:
        """Admit only connections whose file descriptor number is below ``limit``."""
        self._now = now
        self._limit = limit
        self._limiter = AddressLimiter()
        self._refused = 0
        """The number of connections rejected since the last log line."""
        self._logged_at = -_LOG_INTERVAL

    def enter(self, descriptor: int, host: str) -> bool:
        """Return whether the connection is admitted. If it is, ``leave`` must be called when it closes.

        The kernel assigns the lowest free descriptor number, so the number shows how many descriptors are left.
        """
        if self._limiter.enter(host, max(self._limit - descriptor, 0)):
            return True
        self._refused += 1
        now = self._now()
        if now - self._logged_at >= _LOG_INTERVAL:
            _log.warning(
                "refused %d connections, the last one from %s: this process may open %d files and connections"
                " (ulimit -n), and reserves the last ones for its files, the other members and other addresses",
                self._refused,
                host,
                resource.getrlimit(resource.RLIMIT_NOFILE)[0],
            )
            self._refused, self._logged_at = 0, now
        return False

    def leave(self, host: str) -> None:
        self._limiter.leave(host)


def for_clients(now: Callable[[], int]) -> Admission:
    return Admission(now, file_limits.for_clients())


def for_members(now: Callable[[], int]) -> Admission:
    return Admission(now, file_limits.for_members())
