"""Virtual time: the event queue, the machines' clocks, and the random streams of a run.

All times are integer nanoseconds. Calls that are due at the same instant run in the order in which they were scheduled,
so a seed determines its run.
"""

from collections.abc import Callable, Sequence
from heapq import heappop, heappush
from random import Random
from typing import TypeVar

Item = TypeVar("Item")


Call = Callable[..., None]

_MILLION = 1_000_000


class Scheduler:
    """The event queue. ``now`` is the virtual time, and ``events`` counts the calls made."""

    def __init__(self) -> None:
        self.now = 0
        self.events = 0
        self._heap: list[tuple[int, int, Call, tuple[object, ...]]] = []
        self._issued = 0

    def at(self, when: int, call: Call, *args: object) -> None:
        self._issued += 1
        heappush(self._heap, (when if when > self.now else self.now, self._issued, call, args))

    def after(self, delay: int, call: Call, *args: object) -> None:
        self._issued += 1
        heappush(self._heap, (self.now + delay, self._issued, call, args))

    def step(self) -> bool:
        """Make the next call. Return False if the queue is empty."""
        if not self._heap:
            return False
        self.now, _, call, args = heappop(self._heap)
        self.events += 1
        call(*args)
        return True


class Clock:
    """A machine's monotonic clock, with its own origin, a drift in parts per million, and forward jumps."""

    def __init__(self, offset: int = 0, drift_ppm: int = 0) -> None:
        self._base = offset
        self._since = 0
        self._drift = drift_ppm

    def local(self, now: int) -> int:
        """Return the clock's reading at the virtual time ``now``."""
        past = now - self._since
        return self._base + past + past * self._drift // _MILLION

    def when(self, local: int) -> int:
        """Return the first virtual time at which the clock reads at least ``local``. It may be in the past."""
        now = self._since + (local - self._base) * _MILLION // (_MILLION + self._drift)
        while self.local(now) < local:
            now += 1
        return now

    def change(self, now: int, jump: int, drift_ppm: int) -> None:
        """Move the clock forward by ``jump``, and set its drift from now on."""
        assert jump >= 0, "a monotonic clock never goes back"
        self._base = self.local(now) + jump
        self._since = now
        self._drift = drift_ppm


class RandomStream:
    """A named stream of random numbers. A draw that is added to one stream does not shift the others.

    It uses only ``Random.random``, whose values are the same in every Python version.
    """

    def __init__(self, seed: int, name: str) -> None:
        self._random = Random(f"{seed}/{name}").random

    def chance(self, probability: float) -> bool:
        return self._random() < probability

    def between(self, low: int, high: int) -> int:
        """Return a uniform integer between ``low`` and ``high``, both inclusive."""
        return low + int(self._random() * (high - low + 1))

    def around(self, mean: int) -> int:
        """Return a value with this mean and a long tail. Most values are below the mean."""
        return int(mean * 4 * self._random() * self._random())

    def log_uniform(self, low: int, high: int) -> int:
        """Return a log-uniform integer: it is as likely to be between 1 and 10 as between 10 and 100."""
        return int(low * (high / low) ** self._random())

    def choice(self, items: Sequence[Item]) -> Item:
        return items[int(self._random() * len(items))]

    def shuffled(self, items: Sequence[Item]) -> list[Item]:
        rest = list(items)
        result = []
        while rest:
            result.append(rest.pop(int(self._random() * len(rest))))
        return result
