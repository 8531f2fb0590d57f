"""A clock that runs only while an application has nothing to compute.

On a loaded machine, a second without a request does not show that the work has finished: the process may be waiting for
a processor. So the search measures silence in idle time, in which no thread of the application, its actions or its
servers was ready to run. Without procfs(5), all time is idle time.
"""

import asyncio
import os
import time
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from quorate.runtime.process.syscalls import cpu_count, process_ids, process_status, thread_ids

TICK: Final = 0.02
"""The seconds between two samples. Each wait is too long by up to this time, and a sample costs about a millisecond."""
LONG_TICK: Final = 0.1
"""The seconds between samples during a startup or a long silence, when frequent samples would waste CPU time."""
_DELAY_MAX: Final = TICK
"""The most extra time that a late sample can add to the clock.

If the search was delayed, its proxies were delayed too, so the application may have been waiting for them.
"""
_SLOWDOWN_MAX: Final = 5.0
"""The largest factor by which load can extend a timeout. It is limited because a container sees the host's load."""
_PROCESSORS: Final = cpu_count()
_POLLING_RATE: Final = 0.1
"""The speed of the idle clock while the application is busy with polls that find nothing.

Without this, the clock would never advance for an app that polls in a loop without sleeping.
"""


class _Status(NamedTuple):
    can_run: bool
    """Whether the thread is running, or is waiting for a processor or for the disk."""
    parent: int
    threads: int


def _status(name: str) -> _Status:
    """Return fields 3, 4 and 20 of proc_pid_stat(5) for a process or thread. If it has ended, its parent is 0."""
    fields = process_status(name)
    return _Status(fields[0] in b"RD", int(fields[1]), int(fields[17])) if fields else _Status(False, 0, 0)


def _can_run(pid: int) -> bool:
    main = _status(str(pid))
    if main.can_run or main.threads <= 1:
        return main.can_run
    return any(_status(f"{pid}/task/{thread}").can_run for thread in thread_ids(pid) if thread != pid)


class _ProcessTable:
    """The parents and children of all processes. The runners share it, because listing the processes is expensive."""

    def __init__(self) -> None:
        self._listed_at = 0.0
        self._parents: dict[int, int] = {}
        self._children: dict[int, list[int]] = {}

    def tree(self, root: int) -> list[int]:
        """Return a process and its descendants, parents first."""
        if time.monotonic() - self._listed_at > TICK / 2:
            self._refresh()
        found = [root]
        for pid in found:
            found += [child for child in self._children.get(pid, ()) if child != root]
        return found

    def _refresh(self) -> None:
        alive = dict.fromkeys(process_ids())
        self._listed_at = time.monotonic()
        if alive.keys() == self._parents.keys():
            return
        known, self._parents, self._children = self._parents, {}, {}
        for pid in alive:
            # Reuse the known parent while it is alive, because a process is reparented only when its parent exits.
            parent = known[pid] if known.get(pid) in alive else _status(str(pid)).parent
            self._parents[pid] = parent
            self._children.setdefault(parent, []).append(pid)


process_tree: Final = _ProcessTable().tree


def is_idle(root: int) -> bool:
    """Return whether no thread of a process or its descendants is ready to run."""
    return not any(map(_can_run, process_tree(root)))


def slowdown() -> float:
    """Return the factor by which the machine's load extends a timeout."""
    return min(max(1.0, os.getloadavg()[0] / _PROCESSORS), _SLOWDOWN_MAX)


def now() -> float:
    """Return the time of the event loop in seconds. It is the monotonic clock, except in a simulation."""
    return asyncio.get_running_loop().time()


class IdleClock:
    """Measures the idle time of several process trees, in seconds.

    The clock advances once each tree has been seen idle since the previous advance. The trees need not be idle at the
    same moment, because that hardly ever happens on a loaded machine: each timer that fires makes its process wait for
    a processor.
    """

    def __init__(self) -> None:
        self.now = 0.0
        self.fair_time = 0.0
        """The time that has passed, divided by the load per processor. Timeouts use it."""
        self._sampled_at = now()
        self._seen_idle: set[int] = set()

    def skip(self) -> None:
        """Leave out the time since the previous sample, in which the application is known to have worked."""
        self._sampled_at = now()

    def sample(
        self,
        roots: Iterable[int],
        is_idle: Callable[[int], bool],
        interval: float,
        *,
        slowdown: float,
        has_polled: bool,
    ) -> None:
        """Account for the time since the previous sample. ``interval`` is the planned time between the two."""
        previous, self._sampled_at = self._sampled_at, now()
        step = min(self._sampled_at - previous, interval + _DELAY_MAX)
        self.fair_time += step / slowdown

        awaited = set(roots) - self._seen_idle
        self._seen_idle |= set(filter(is_idle, awaited))
        if awaited <= self._seen_idle:
            self._seen_idle.clear()
            self.now += step
        elif has_polled:
            self.now += interval * _POLLING_RATE
