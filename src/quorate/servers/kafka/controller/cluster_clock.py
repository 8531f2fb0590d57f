"""The cluster's time, by which records and offsets expire. Apache Kafka uses each broker's own clock instead.

Brokers report their wall clocks in their heartbeats, and the response has the median of all known clocks. Of an even
number, it is the earlier of the middle two. So most of the clocks have reached the cluster's time, and one clock that
is ahead deletes nothing.
"""

from collections.abc import Collection
from typing import Final

from quorate.common.environment import Environment
from quorate.common.time_units import HOUR, MILLISECOND, MINUTE

UNKNOWN: Final = -1
"""The cluster's time while only one clock is known. Nothing is that old, so nothing expires."""
_TIME_MAX: Final = 1 << 62
_ALONE_TIME: Final = 1 * HOUR
"""The time after which an active controller stops waiting for a second clock. The others may be gone for good."""
_REPORT_GAP: Final = 10 * MINUTE
"""After this long without a heartbeat, the controller has not been active, and begins to wait again."""


class ClusterClock:
    """The clocks that a controller knows. The monotonic clock advances them between reports."""

    def __init__(self, env: Environment) -> None:
        self._env = env
        self._origins: dict[int, int] = {}
        """Each node's wall time at the origin of our monotonic clock, in milliseconds."""
        self._active_since = self._reported_at = -_REPORT_GAP // MILLISECOND

    def report(self, controller: int, broker: int, wall_ms: int, registered: Collection[int]) -> int:
        """Record a broker's clock, and return the cluster's time in milliseconds, or UNKNOWN.

        ``controller`` is this node's id. The clock of a broker that is down still counts while the broker is in
        ``registered``, so that retention continues.
        """
        now = self._env.now() // MILLISECOND
        if now - self._reported_at >= _REPORT_GAP // MILLISECOND:
            self._active_since = now
        self._reported_at = now
        self._origins[broker] = min(wall_ms, _TIME_MAX) - now
        self._origins[controller] = self._env.wall_ms() - now
        origins = sorted(origin for node, origin in self._origins.items() if node in registered or node == controller)
        if len(origins) == 1 < len(registered) and now - self._active_since < _ALONE_TIME // MILLISECOND:
            return UNKNOWN
        return origins[(len(origins) - 1) // 2] + now
