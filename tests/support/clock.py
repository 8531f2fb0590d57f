"""An environment whose time is in the test's hands."""

import heapq
from collections.abc import Callable
from random import Random

from quorate.common.environment import MILLISECOND, Handler, Listener


class Alarm:
    def __init__(self, callback: Callable[[], None]) -> None:
        self.callback: Callable[[], None] | None = callback

    def cancel(self) -> None:
        self.callback = None


class Clock:
    """An Environment in which nothing can be connected to."""

    def __init__(self) -> None:
        self.random = Random(1)
        self._now = 1_000_000 * MILLISECOND
        self._alarms: list[tuple[int, int, Alarm]] = []
        self._count = 0

    def now(self) -> int:
        return self._now

    def wall_ms(self) -> int:
        return 1_800_000_000_000 + self._now // MILLISECOND

    def secret(self, size: int) -> bytes:
        return self.random.randbytes(size)

    def call_soon(self, callback: Callable[[], None]) -> None:
        self.call_at(self._now, callback)

    def call_at(self, when: int, callback: Callable[[], None]) -> Alarm:
        alarm = Alarm(callback)
        self._count += 1
        heapq.heappush(self._alarms, (when, self._count, alarm))
        return alarm

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> Listener:
        raise NotImplementedError

    def connect(self, host: str, port: int, handler: Handler, timeout_ms: int) -> None:
        self.call_soon(lambda: handler.closed("refused"))

    def spend(self, milliseconds: int) -> None:
        """Time passes while something is done: nothing else happens."""
        self._now += milliseconds * MILLISECOND

    def go(self, milliseconds: int = 0) -> None:
        """Let time pass, and everything happen that is due."""
        end = self._now + milliseconds * MILLISECOND
        while self._alarms and self._alarms[0][0] <= end:
            when, _, alarm = heapq.heappop(self._alarms)
            self._now = max(self._now, when)
            if alarm.callback is not None:
                alarm.callback()
        self._now = end
