"""Adaptive group commit: a busy leader delays new writes briefly, so that more of them share one fsync.

Each batch costs every member one fsync and a few messages, whatever its size. Without a delay, clients that wait for
their responses split into small groups that alternate. So the leader expects as many writes as were outstanding during
its last batch, and proposes when they have arrived or a timeout expires. A leader with few outstanding writes never
waits.

Sources: PostgreSQL's ``commit_delay`` and ``commit_siblings``.
"""

from typing import Final

from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus.contract import NEVER

SIBLINGS: Final = 4
"""The default minimum number of outstanding writes at which the leader delays any."""
FULL: Final = 256
"""The batch size that is proposed without delay. A larger batch saves little and leaves the CPU idle during the
fsync.
"""
LINGER_MIN: Final = MILLISECOND
"""After a commit, the leader waits for its clients' next writes as long as the commit took, but at least this long."""
HELD_MAX: Final = 5 * MILLISECOND
"""The default maximum delay of a write, however long the round trip to the followers is."""


class Batching:
    """The batching policy of one log. Times are in nanoseconds."""

    __slots__ = ("_expected", "_held_since", "_proposed_at", "_return_deadline", "_siblings", "deadline", "held_max")

    def __init__(self, siblings: int = SIBLINGS) -> None:
        self._siblings = siblings
        self.deadline = NEVER
        """The time at which ``holds`` must be called again, or NEVER while no write is delayed."""
        self.held_max = HELD_MAX
        """The maximum delay of a write."""
        self._expected = 0
        self._held_since = NEVER
        self._proposed_at = 0
        self._return_deadline = 0
        """The time until which the clients of the last batch are expected, or NEVER while that batch is in flight."""

    def holds(self, waiting: int, in_flight: int, now: int) -> bool:
        """Return whether the waiting writes should be delayed further. Call it on every drain.

        Args:
            waiting: The number of writes that are not proposed yet.
            in_flight: The number of writes that are proposed but not committed.
            now: The current time.
        """
        expected = self._expected = max(self._expected, waiting + in_flight)
        if not in_flight and self._return_deadline == NEVER:
            self._return_deadline = now + max(now - self._proposed_at, LINGER_MIN)
        if expected >= self._siblings and 0 < waiting < min(expected, FULL):
            if self._held_since == NEVER:
                self._held_since = now
            self.deadline = self._held_since + self.held_max
            if not in_flight:
                self.deadline = min(self.deadline, self._return_deadline)
            if now < self.deadline:
                return True
        self.deadline = self._held_since = NEVER
        if waiting:
            self._expected = waiting + in_flight
            self._proposed_at, self._return_deadline = now, NEVER
        return False
