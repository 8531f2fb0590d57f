"""Requests that arrive together, of thousands of clients or of one, are handled in slices of time. All ports share this rule.

One turn of the loop reads every socket that has something. If it handled 10,000 requests at once, or a few that are dear, the process would send no
heartbeat meanwhile. On a busy machine that takes seconds, and the members of an ensemble give up a client that is silent for so long.

A server asks ``full`` before each request that may be dear. Requests that are always cheap need no look at the clock: of those, no more are
handled at once than one read from a socket brings.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from quorate.common.environment import MILLISECOND, Environment

_SLICE: Final = 10 * MILLISECOND
_FREE: Final = MILLISECOND
"""So often, at most, a slice begins: most turns of the loop are over sooner, and need none."""


class TimeSlicer:
    """One for each server."""

    __slots__ = ("_env", "_free_until", "_until", "_waiting")

    def __init__(self, env: Environment) -> None:
        self._env = env
        self._waiting: deque[Callable[[], None]] = deque()
        self._free_until = 0
        self._until = 0
        """When the slice ends, in nanoseconds; 0 while there is none."""

    def full(self) -> bool:
        """Whether a request that is there now has to ``wait``."""
        if self._waiting:
            return True
        now = self._env.now()
        if self._until:
            return now >= self._until
        if now >= self._free_until:
            self._begin(now)
        return False

    def wait(self, work: Callable[[], None]) -> None:
        """Have ``work``, which must not raise, called in one of the next turns of the loop, in the order of the calls."""
        self._waiting.append(work)
        if not self._until:
            self._begin(self._env.now())

    def _begin(self, now: int) -> None:
        self._free_until = now + _FREE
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
