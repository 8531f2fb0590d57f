"""The rule by which a command waits for the intents that lock its keys.

An *intent* is a write that a transaction has prepared, but not yet finished. Only a transaction's coordinator, or
recovery, finishes an intent. Until then a read returns the value from before the transaction, and a write is repeated
with exponential backoff.

When transactions wait for one another, the younger one aborts, which prevents deadlocks. This is "wait-die":
Rosenkrantz, Stearns and Lewis, "System Level Concurrency Control for Distributed Database Systems" (1978).
"""

from collections.abc import Sequence

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.kv.protocol.results import Locker

PAUSE = 2 * MILLISECOND
PAUSE_MAX = 100 * MILLISECOND
WAIT_DIE = 100 * MILLISECOND
"""The time for which a transaction waits for an older one, which is usually about to finish."""


class LockWait:
    """The pauses between the attempts of one command.

    Args:
        seconds: The time limit.
        own_intent: The id of the intent that the command prepares or decides. If an older intent holds a lock, the
            command waits for at most ``WAIT_DIE``.
    """

    def __init__(self, seconds: float, own_intent: bytes = b"") -> None:
        self._seconds = seconds
        self._own_intent = own_intent
        self._pause = PAUSE / SECOND

    def next_pause(self, waited: float, lockers: Sequence[Locker]) -> float | None:
        """Return the seconds until the next attempt, or None to give up.

        ``waited`` is the time since the first attempt, in seconds.
        """
        young = any(self._own_intent > locker.id for locker in lockers)
        pause = self._pause
        if waited + pause > (min(self._seconds, WAIT_DIE / SECOND) if young else self._seconds):
            return None
        self._pause = min(pause * 2, PAUSE_MAX / SECOND)
        return pause
