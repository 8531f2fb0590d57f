"""The system's clocks, for code that runs inside a user's tests.

Such a test may freeze ``time.time`` and ``time.monotonic`` with freezegun, which leaves ``time.clock_gettime`` alone.
"""

import asyncio
import time


def monotonic() -> float:
    return time.clock_gettime(time.CLOCK_MONOTONIC)


def wall() -> float:
    """Return the seconds since the Unix epoch."""
    return time.clock_gettime(time.CLOCK_REALTIME)


class EventLoop(asyncio.SelectorEventLoop):
    """An event loop whose timers expire even while the time is frozen."""

    def time(self) -> float:
        return monotonic()
