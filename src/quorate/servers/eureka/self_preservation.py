"""Eureka's self-preservation: if many leases expire at once, a network fault is more likely than dead instances.

When it is enabled, leases are evicted only while the overdue leases and those evicted in the last minute make up at
most 15 % of all leases, by default. A registry with few leases therefore evicts none, as in Eureka.
"""

from collections.abc import Hashable
from typing import Generic, TypeVar

from quorate.common.environment import Environment
from quorate.common.time_units import MINUTE

Lease = TypeVar("Lease", bound=Hashable)


class SelfPreservation(Generic[Lease]):
    """Counts overdue and evicted leases, and decides whether another may be evicted."""

    def __init__(self, env: Environment, threshold: float) -> None:
        """``threshold`` is the share of the leases that must be renewed in time, from 0 to 1."""
        self._env = env
        self._percent = round(100 * (1 - threshold))
        self._leases: dict[Lease, bool] = {}
        """All leases, each with whether it is overdue."""
        self._overdue = 0
        self._ended: dict[Lease, int] = {}
        """The eviction times in nanoseconds, oldest first."""

    def keep(self, lease: Lease) -> None:
        """Record a new lease or a heartbeat."""
        self._overdue -= self._leases.get(lease, False)
        self._leases[lease] = False

    def drop(self, lease: Lease) -> None:
        """Forget a lease, and count it as evicted if it was overdue. An unknown lease is ignored."""
        if self._leases.pop(lease, False):
            self._overdue -= 1
            self._ended[lease] = self._env.now()

    def may_end(self, lease: Lease) -> bool:
        """Mark a lease as overdue, and return whether it may be evicted."""
        if not self._leases.get(lease, True):
            self._leases[lease] = True
            self._overdue += 1
        now = self._env.now()
        while self._ended and (oldest := next(iter(self._ended.items())))[1] <= now - MINUTE:
            del self._ended[oldest[0]]
        ended = len(self._ended)
        return (self._overdue + ended) * 100 <= (len(self._leases) + ended) * self._percent
