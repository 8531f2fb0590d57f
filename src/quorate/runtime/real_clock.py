"""The system's clocks, for code that runs inside a user's tests.

Such a test may freeze ``time.time`` and ``time.monotonic`` with freezegun, which leaves ``time.clock_gettime`` alone.
"""

import time


def monotonic() -> float:
    return time.clock_gettime(time.CLOCK_MONOTONIC)


def wall() -> float:
    """Return the seconds since the Unix epoch."""
    return time.clock_gettime(time.CLOCK_REALTIME)
