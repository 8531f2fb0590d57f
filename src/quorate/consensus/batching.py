"""Batches that grow with the load: a busy leader holds new writes back for a moment, so that more of them share one sync.

A batch costs each member a sync and some messages, whatever its size. Without a rule, clients that wait for their answers
fall into small groups which take turns. So a leader expects as many writes as were open at once during its last batch.
It proposes when they have come, or when its patience ends. A leader with few open writes never waits.

Sources: PostgreSQL's ``commit_delay`` and ``commit_siblings``; docs/decisions/0032.
"""

from typing import Final

from quorate.common.environment import MILLISECOND
from quorate.consensus.contract import NEVER

SIBLINGS: Final = 4
"""With fewer open writes, none is held."""
FULL: Final = 256
"""So many writes are proposed at once. A larger batch saves little, and the processor would rest while the disk works."""
LINGER_MIN: Final = MILLISECOND
"""After a commit its clients are expected back for as long as it took, but at least so long."""
HELD_MAX: Final = 5 * MILLISECOND
"""No write is held longer, however far away the followers are."""


class Batching:
    """The rule for one log. Times are nanoseconds."""

    __slots__ = ("_back_by", "_expected", "_held_since", "_proposed_at", "deadline")

    def __init__(self) -> None:
        self.deadline = NEVER
        """When ``holds`` must be asked again; NEVER while nothing is held."""
        self._expected = 0
        self._held_since = NEVER
        self._proposed_at = 0
        self._back_by = 0
        """Until when the clients of the last batch are expected; NEVER while it is in flight."""

    def holds(self, waiting: int, in_flight: int, now: int) -> bool:
        """Whether the ``waiting`` writes should wait on. ``in_flight``: proposed and not committed. Ask at each drain."""
        expected = self._expected = max(self._expected, waiting + in_flight)
        if not in_flight and self._back_by == NEVER:
            self._back_by = now + max(now - self._proposed_at, LINGER_MIN)
        if expected >= SIBLINGS and 0 < waiting < min(expected, FULL):
            if self._held_since == NEVER:
                self._held_since = now
            self.deadline = self._held_since + HELD_MAX
            if not in_flight:
                self.deadline = min(self.deadline, self._back_by)
            if now < self.deadline:
                return True
        self.deadline = self._held_since = NEVER
        if waiting:
            self._expected = waiting + in_flight
            self._proposed_at, self._back_by = now, NEVER
        return False
