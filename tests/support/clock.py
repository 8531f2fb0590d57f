"""An environment with a manual clock."""

import heapq
import time
from collections.abc import Callable
from random import Random

from quorate.common.environment import Handler, Listener
from quorate.common.time_units import MILLISECOND


class ManualTimer:
    def __init__(self, callback: Callable[[], None]) -> None:
        self.callback: Callable[[], None] | None = callback

    def cancel(self) -> None:
        self.callback = None


class Clock:
    """An ``Environment`` with a manual clock that refuses every connection."""

    def __init__(self) -> None:
        self.random = Random(1)
        self._now = 1_000_000 * MILLISECOND
        self._timers: list[tuple[int, int, ManualTimer]] = []
        self._count = 0

    def now(self) -> int:
        return self._now

    def wall_ms(self) -> int:
        return 1_800_000_000_000 + self._now // MILLISECOND

    def secret(self, size: int) -> bytes:
        return self.random.randbytes(size)

    def call_soon(self, callback: Callable[[], None]) -> None:
        self.call_at(self._now, callback)

    def next_period(self, period: int, phase: int = 0) -> int:
        return self.now() + period

    def call_at(self, when: int, callback: Callable[[], None]) -> ManualTimer:
        timer = ManualTimer(callback)
        self._count += 1
        heapq.heappush(self._timers, (when, self._count, timer))
        return timer

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> Listener:
        raise NotImplementedError

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        self.call_soon(lambda: handler.closed("refused"))

    def spend(self, milliseconds: int) -> None:
        """Advance the clock without firing timers, as if the current callback took this long."""
        self._now += milliseconds * MILLISECOND

    def go(self, milliseconds: int = 0) -> None:
        """Advance the clock and fire the timers that become due."""
        end = self._now + milliseconds * MILLISECOND
        while self._timers and self._timers[0][0] <= end:
            when, _, timer = heapq.heappop(self._timers)
            self._now = max(self._now, when)
            if timer.callback is not None:
                timer.callback()
        self._now = end


def time_option() -> str:
    """Return the ``--time`` for all members of one ``quorate restore``."""
    return f"--time={int(time.time()) + 1}"
