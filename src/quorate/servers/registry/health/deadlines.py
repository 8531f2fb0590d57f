"""Many deadlines on one timer. Postponing a deadline, which is all that most heartbeats do, is one dict update."""

import heapq
from collections.abc import Callable, Hashable

from quorate.common.environment import Environment, Timer
from quorate.common.time_units import MILLISECOND

_TICK_INTERVAL = 250 * MILLISECOND
"""While there are deadlines, the timer fires at least this often, to detect pauses of the process."""
_PAUSE_THRESHOLD = 50 * MILLISECOND
"""A timer that fires later than this means that the process was paused, and heartbeats may be waiting unread."""


class Deadlines[Item: Hashable]:
    """Calls ``due`` with each item when its deadline passes. Times are nanoseconds on the environment's clock.

    Only time in which the process runs counts. A pause postpones all deadlines by its length, minus at most one
    ``_TICK_INTERVAL``. ``resumed`` then receives that length.
    """

    def __init__(
        self, env: Environment, due: Callable[[Item], None], resumed: Callable[[int], None] = lambda pause: None
    ) -> None:
        self._env = env
        self._due = due
        self._resumed = resumed
        self._when: dict[Item, int] = {}
        self._heap: list[tuple[int, int, Item]] = []
        """The deadlines as a heap. An entry may be too early; ``_when`` has the true deadline."""
        self._number = 0
        self._timer: Timer | None = None
        self._next = 0
        self._paused = 0
        """The total time that the process has been paused. ``_when`` and ``_heap`` exclude it."""

    def __contains__(self, item: Item) -> bool:
        return item in self._when

    def __len__(self) -> int:
        return len(self._when)

    def set(self, item: Item, when: int) -> None:
        """Set or replace the item's deadline."""
        when -= self._paused + self._lateness()
        before = self._when.get(item)
        self._when[item] = when
        if before is None or when < before:
            self._push(item, when)
            self._arm()

    def drop(self, item: Item) -> None:
        """Remove the item's deadline, if it has one."""
        self._when.pop(item, None)

    def clear(self) -> None:
        """Remove all deadlines."""
        self._when.clear()
        self._heap.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def age(self, duration: int) -> None:
        """Move all deadlines ``duration`` earlier, but not into the past, which would look like a pause."""
        now = self._env.now() - self._paused
        self._when = {item: max(when - duration, min(when, now)) for item, when in self._when.items()}
        self._heap.clear()
        for item, when in self._when.items():
            self._push(item, when)
        self._arm()

    def _push(self, item: Item, when: int) -> None:
        self._number += 1
        heapq.heappush(self._heap, (when, self._number, item))

    def _arm(self) -> None:
        if not self._heap:
            return
        first = self._heap[0][0] + self._paused
        if self._timer is not None:
            if self._next <= first:
                return
            self._timer.cancel()
        self._next = min(first, self._env.now() + _TICK_INTERVAL)
        self._timer = self._env.call_at(self._next, self._fire)

    def _lateness(self) -> int:
        """Return the length of a pause that the timer has not yet accounted for."""
        late = self._env.now() - self._next if self._timer is not None else 0
        return late if late > _PAUSE_THRESHOLD else 0

    def _fire(self) -> None:
        pause = self._lateness()
        self._paused += pause
        self._timer = None
        if pause:
            self._resumed(pause)
        now = self._env.now() - self._paused
        while self._heap and self._heap[0][0] <= now:
            _, _, item = heapq.heappop(self._heap)
            when = self._when.get(item)
            if when is None:
                continue
            if when > now:
                self._push(item, when)
            else:
                del self._when[item]
                self._due(item)
        self._arm()
