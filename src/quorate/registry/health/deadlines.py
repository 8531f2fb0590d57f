"""Many deadlines on one timer. To put one off costs no more than an entry in a dictionary: most heartbeats do nothing else."""

import heapq
from collections.abc import Callable, Hashable
from typing import Generic, TypeVar

from quorate.common.environment import MILLISECOND, Environment, Timer

_PULSE = 250 * MILLISECOND
"""The timer is called so often while there are deadlines, to see whether this process runs."""
_LATE = 50 * MILLISECOND
"""A timer that is called so much later than it was due: this process stood still, and heartbeats may wait unread."""

Item = TypeVar("Item", bound=Hashable)


class Deadlines(Generic[Item]):
    """Calls ``due`` with what was ``set`` when its time has come. Times are nanoseconds of the environment's clock.

    Only time in which this process runs counts: each time that it stood still puts all deadlines off by as much, but for one pulse at most.
    """

    def __init__(self, env: Environment, due: Callable[[Item], None]) -> None:
        self._env = env
        self._due = due
        self._when: dict[Item, int] = {}
        self._heap: list[tuple[int, int, Item]] = []
        """May be too early: ``_when`` is right."""
        self._number = 0
        self._timer: Timer | None = None
        self._next = 0
        self._paused = 0
        """For how long this process stood still until now. ``_when`` and ``_heap`` are without it."""

    def __contains__(self, item: Item) -> bool:
        return item in self._when

    def __len__(self) -> int:
        return len(self._when)

    def set(self, item: Item, when: int) -> None:
        """In place of another one that it may have."""
        when -= self._paused + self._lateness()
        before = self._when.get(item)
        self._when[item] = when
        if before is None or when < before:
            self._push(item, when)
            self._arm()

    def drop(self, item: Item) -> None:
        self._when.pop(item, None)

    def clear(self) -> None:
        self._when.clear()
        self._heap.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def age(self, duration: int) -> None:
        """All deadlines are ``duration`` earlier, but not in the past: that would look as if this process had stood still."""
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
        self._next = min(first, self._env.now() + _PULSE)
        self._timer = self._env.call_at(self._next, self._fire)

    def _lateness(self) -> int:
        """For how long this process has stood still, if the timer has not seen it yet."""
        late = self._env.now() - self._next if self._timer is not None else 0
        return late if late > _LATE else 0

    def _fire(self) -> None:
        self._paused += self._lateness()
        self._timer = None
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
