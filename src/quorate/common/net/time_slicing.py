"""Time slicing for bursts of requests, from one client or from thousands. All ports use it.

One event loop iteration reads every socket that has data. If it handled 10,000 requests at once, or a few expensive
ones, the process would send no heartbeats meanwhile. On a busy machine that takes seconds, and an ensemble expires a
client that is silent for so long.

A server calls ``full`` before each request that may be expensive. Requests that are always cheap need no clock check:
the size of one socket read bounds how many are handled at once.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from quorate.common.environment import Connection, Environment
from quorate.common.time_units import MILLISECOND

_SLICE: Final = 10 * MILLISECOND
_SLICE_INTERVAL: Final = MILLISECOND
"""The minimum interval between the starts of two slices. Most loop iterations are shorter and need no slice."""
_STEP_ITEMS: Final = 500
_LARGE_READ: Final = 128 << 10


def in_steps[Item](
    env: Environment, items: Sequence[Item], work: Callable[[Item], None], step: int = _STEP_ITEMS, start: int = 0
) -> None:
    """Call ``work`` for each item, handling ``step`` items per event loop iteration. The first batch runs now."""
    stop = start + step
    if stop < len(items):
        env.call_soon(lambda: in_steps(env, items, work, step, stop))
    for item in items[start:stop]:
        work(item)


def pace_reading(env: Environment, connection: Connection | None, data: bytes) -> None:
    """After a large read, defer the next one to the next loop iteration. The loop would otherwise read megabytes.

    This is for connections that are not paused for other reasons.
    """
    if len(data) >= _LARGE_READ and connection is not None:
        connection.pause_reading()
        env.call_soon(connection.resume_reading)


class TimeSlicer:
    """The current time slice and the deferred work of one server."""

    __slots__ = ("_env", "_next_slice_at", "_until", "_waiting")

    def __init__(self, env: Environment) -> None:
        self._env = env
        self._waiting: deque[Callable[[], None]] = deque()
        self._next_slice_at = 0
        self._until = 0
        """The end of the current slice in nanoseconds, or 0 if there is none."""

    def full(self) -> bool:
        """Return whether a request that arrives now must be deferred with ``wait``."""
        if self._waiting:
            return True
        now = self._env.now()
        if self._until:
            return now >= self._until
        if now >= self._next_slice_at:
            self._begin(now)
        return False

    def wait(self, work: Callable[[], None]) -> None:
        """Defer ``work``, which must not raise, to a later event loop iteration. Calls keep their order."""
        self._waiting.append(work)
        if not self._until:
            self._begin(self._env.now())

    def _begin(self, now: int) -> None:
        self._next_slice_at = now + _SLICE_INTERVAL
        self._until = now + _SLICE
        self._env.call_soon(self._turn)

    def _turn(self) -> None:
        now = self._env.now()
        self._until = now + _SLICE
        waiting = self._waiting
        try:
            while waiting and now < self._until:
                waiting.popleft()()
                now = self._env.now()
        finally:
            if waiting:
                self._env.call_soon(self._turn)
            else:
                self._until = 0
