"""Eureka's self-preservation: when many leases end at once, the network between clients and members is more likely at fault than the instances.

Where it is switched on, leases end only while those that are overdue, and those that ended within the last minute, are at most 15 % of all leases. So a
registry that has few of them ends none: Eureka does the same.
"""

from collections.abc import Hashable
from typing import Final, Generic, TypeVar

from quorate.common.environment import MILLISECOND, Environment

_PERCENT: Final = 15
_MINUTE: Final = 60_000 * MILLISECOND

Lease = TypeVar("Lease", bound=Hashable)


class SelfPreservation(Generic[Lease]):
    def __init__(self, env: Environment) -> None:
        self._env = env
        self._leases: dict[Lease, bool] = {}
        """Whether each is overdue."""
        self._overdue = 0
        self._ended: dict[Lease, int] = {}
        """When, in nanoseconds; the oldest first."""

    def keep(self, lease: Lease) -> None:
        """It is a new lease, or has got a heartbeat."""
        self._overdue -= self._leases.get(lease, False)
        self._leases[lease] = False

    def drop(self, lease: Lease) -> None:
        """It is none any more. What is none at all does no harm."""
        if self._leases.pop(lease, False):
            self._overdue -= 1
            self._ended[lease] = self._env.now()

    def may_end(self, lease: Lease) -> bool:
        """No heartbeat came in time."""
        if not self._leases.get(lease, True):
            self._leases[lease] = True
            self._overdue += 1
        now = self._env.now()
        while self._ended and (oldest := next(iter(self._ended.items())))[1] <= now - _MINUTE:
            del self._ended[oldest[0]]
        ended = len(self._ended)
        return (self._overdue + ended) * 100 <= (len(self._leases) + ended) * _PERCENT
