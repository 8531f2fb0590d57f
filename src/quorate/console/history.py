"""The console's memory: the samples of its plots, and the last results of slow queries."""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Coroutine, Hashable, Mapping
from typing import Any, Final, TypeVar

from quorate.common.time_units import MINUTE, SECOND

_T = TypeVar("_T")
Points = tuple[list[float], list[float | None]]
"""The times in seconds since the Unix epoch, and the value at each."""

_SPAN: Final = 5 * MINUTE
_STEP: Final = 1 * SECOND
"""The minimum time between two samples, and between two runs of a query, however many browsers are open."""
_PLOTS_MAX: Final = 100
_WAIT: Final = 1 * SECOND
_STALE_AFTER: Final = 10 * SECOND


class _Series:
    def __init__(self) -> None:
        self.samples: deque[tuple[float, float | None]] = deque()
        self.sampled_at = 0.0
        self.counters: Mapping[Any, int] = {}

    def add(self, now: float, value: float | None) -> None:
        self.sampled_at = now
        if value is not None:
            self.samples.append((round(now, 2), round(value, 2)))
        elif self.samples and self.samples[-1][1] is not None:
            self.samples.append((round(now, 2), None))
        while self.samples and self.samples[0][0] < now - _SPAN / SECOND:
            self.samples.popleft()

    def points(self) -> Points:
        return [at for at, _ in self.samples], [value for _, value in self.samples]


class Plots:
    """The last five minutes of the most recently viewed plots. Each view of a plot adds a sample."""

    def __init__(self, clock: Callable[[], float] = time.time) -> None:
        self._clock = clock
        self._series: dict[Hashable, _Series] = {}

    def _get(self, name: Hashable) -> _Series:
        series = self._series[name] = self._series.pop(name, _Series())
        if len(self._series) > _PLOTS_MAX:
            del self._series[next(iter(self._series))]
        return series

    def points(self, name: Hashable) -> Points:
        return self._get(name).points()

    def gauge(self, name: Hashable, value: float | None) -> Points:
        """Add a value, and return the plot. None is an unknown value, and leaves a gap."""
        series, now = self._get(name), self._clock()
        if now - series.sampled_at >= _STEP / SECOND:
            series.add(now, value)
        return series.points()

    def rate(self, name: Hashable, counters: Mapping[Any, int]) -> Points:
        """Add the counters' total growth per second, and return the plot. A new or reset counter adds nothing."""
        series, now = self._get(name), self._clock()
        elapsed = now - series.sampled_at
        if elapsed >= _STEP / SECOND:
            growth = sum(max(count - series.counters.get(key, count), 0) for key, count in counters.items())
            series.add(now, growth / elapsed if elapsed < _SPAN / SECOND else None)
            series.counters = counters
        return series.points()


class Recent:
    """A cache of query results, which concurrent requests share.

    It keeps a hung service from delaying a page that also shows other services.
    """

    def __init__(self) -> None:
        self._running: dict[str, asyncio.Task[Any]] = {}
        self._finished: dict[str, tuple[float, asyncio.Task[Any]]] = {}

    async def get(self, name: str, query: Callable[[], Coroutine[Any, Any, _T]], *, wait: bool = False) -> _T | None:
        """Return the result of ``query``, or raise its exception.

        A query that takes more than a second continues in the background. The previous result is then returned, if it
        is less than ten seconds old. If there is no such result, this method returns None, or waits for the query if
        ``wait`` is true.
        """
        if self._age(name) >= _STEP / SECOND:
            if name not in self._running:
                self._running[name] = asyncio.create_task(query())
                self._running[name].add_done_callback(lambda task: self._done(name, task))
            usable = self._age(name) < _STALE_AFTER / SECOND - _WAIT / SECOND
            await asyncio.wait([self._running[name]], timeout=None if wait and not usable else _WAIT / SECOND)
        return self._finished[name][1].result() if self._age(name) < _STALE_AFTER / SECOND else None

    def _age(self, name: str) -> float:
        return time.monotonic() - self._finished[name][0] if name in self._finished else float("inf")

    def _done(self, name: str, task: asyncio.Task[Any]) -> None:
        del self._running[name]
        if not task.cancelled():
            task.exception()  # Retrieve any exception, because asyncio logs it if no request has waited for it.
            self._finished[name] = time.monotonic(), task
