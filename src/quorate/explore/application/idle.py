"""A clock that runs only while an application has nothing to compute.

On a loaded machine, a second without a request does not show that the work has finished: the process may be waiting for
a processor. So the search measures silence in idle time, in which no thread of the application, its actions or its
servers was ready to run. Without procfs(5), all time is idle time.
"""

import asyncio
import os
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from quorate.runtime.process.syscalls import (
    cpu_count,
    open_thread_status,
    process_ids,
    process_status,
    read_procfs,
    thread_ids,
)

TICK: Final = 0.02
"""The seconds between two samples. Each wait is too long by up to this time, and a sample costs about a millisecond."""
LONG_TICK: Final = 0.1
"""The seconds between samples during a startup or a long silence, when frequent samples would waste CPU time."""
SHORT_TICKS: Final = (0.001, 0.002, 0.004, 0.008, 0.016)
"""The seconds between samples after the clocks have moved, until the timers that were due have run."""
_DELAY_MAX: Final = TICK
"""The most extra time that a late sample can add to the clock.

If the search was delayed, its proxies were delayed too, so the application may have been waiting for them.
"""
_SLOWDOWN_MAX: Final = 5.0
"""The largest factor by which load can extend a timeout. It is limited because a container sees the host's load."""
_PROCESSORS: Final = cpu_count()
_THREAD_COUNT: Final = 17
"""The index of ``num_threads`` in the result of ``_read_status``."""
_CPU_TIMES: Final = slice(11, 13)
"""The indexes of ``utime`` and ``stime`` in the result of ``process_status``."""
_POLLING_RATE: Final = 0.1
"""The speed of the idle clock while the application is busy with polls that find nothing.

Without this, the clock would never advance for an app that polls in a loop without sleeping.
"""


class _Threads:
    """The threads of one process. Their files in procfs stay open, because opening costs more than reading."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._files: dict[int, int] = {}

    def can_run(self) -> bool:
        """Return whether a thread is running, or is waiting for a processor or for the disk."""
        count = -1
        for thread, file in list(self._files.items()):
            status = _read_status(file)
            if not status:
                os.close(self._files.pop(thread))
            elif status[0] in b"RD":
                self._files = {thread: file} | self._files  # The same thread is probably busy the next time too.
                return True
            elif count < 0:
                count = int(status.split()[_THREAD_COUNT])
        return count != len(self._files) and self._can_new_thread_run()

    def _can_new_thread_run(self) -> bool:
        added = {}
        for thread in set(thread_ids(self._pid)) - self._files.keys():
            with suppress(FileNotFoundError, ProcessLookupError):
                added[thread] = self._files[thread] = open_thread_status(self._pid, thread)
        return any(_read_status(file).startswith((b"R", b"D")) for file in added.values())

    def close(self) -> None:
        for file in self._files.values():
            os.close(file)


def _read_status(file: int) -> bytes:
    """Return the fields of proc_pid_stat(5) from the third on, or nothing if the thread has ended."""
    try:
        return os.pread(file, 1024, 0).rpartition(b") ")[2]
    except ProcessLookupError:
        return b""


def _parent(pid: int) -> int:
    """Return a process's parent, or 0 if it has ended."""
    fields = process_status(str(pid))
    return int(fields[1]) if fields else 0


def _census() -> str:
    """Return the number of all threads and the newest id. One of them changes whenever a process begins or ends."""
    return read_procfs("loadavg").partition("/")[2]


class _ProcessTable:
    """The parents and children of all processes. The runners share it, because listing the processes is expensive."""

    def __init__(self) -> None:
        self._listed_at = 0.0
        self._census = ""
        self._parents: dict[int, int] = {}
        self._children: dict[int, list[int]] = {}
        self._threads: dict[int, _Threads] = {}

    def is_idle(self, root: int) -> bool:
        """Return whether no thread of a process or its descendants is ready to run."""
        for pid in self.tree(root):
            if pid not in self._threads:
                self._threads[pid] = _Threads(pid)
            if self._threads[pid].can_run():
                return False
        return True

    def tree(self, root: int) -> list[int]:
        """Return a process and its descendants, parents first."""
        age = time.monotonic() - self._listed_at
        # A container may get a census that is out of date, so the list also ends by its age.
        if age > LONG_TICK or (age > TICK / 2 and _census() != self._census):
            self._refresh()
        found = [root]
        for pid in found:
            found += [child for child in self._children.get(pid, ()) if child != root]
        return found

    def _refresh(self) -> None:
        self._census = _census()
        alive = dict.fromkeys(process_ids())
        self._listed_at = time.monotonic()
        if alive.keys() == self._parents.keys():
            return
        for pid in self._threads.keys() - alive.keys():
            self._threads.pop(pid).close()
        known, self._parents, self._children = self._parents, {}, {}
        for pid in alive:
            # Reuse the known parent while it is alive, because a process is reparented only when its parent exits.
            parent = known[pid] if known.get(pid) in alive else _parent(pid)
            self._parents[pid] = parent
            self._children.setdefault(parent, []).append(pid)


_TABLE: Final = _ProcessTable()
process_tree: Final = _TABLE.tree
is_idle: Final = _TABLE.is_idle


def cpu_time(pids: Iterable[int]) -> float:
    """Return the seconds for which some processes have run. The kernel counts them in steps of about 10 ms."""
    ticks = sum(int(field) for pid in pids for field in process_status(str(pid))[_CPU_TIMES])
    return ticks / os.sysconf("SC_CLK_TCK")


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
        self.skipped = 0.0
        """The part of the idle time that has not passed in reality."""
        self.was_idle = False
        """Whether all trees were idle in the latest sample."""
        self._sampled_at = now()
        self._seen_idle: set[int] = set()

    @property
    def elapsed(self) -> float:
        """The time as the apps see it, whether they are idle or not. It has no defined zero."""
        return now() + self.skipped

    def add_skipped(self, seconds: float) -> None:
        self.now += seconds
        self.fair_time += seconds
        self.skipped += seconds

    def leave_out_work(self) -> None:
        """Leave out the time since the previous sample, in which the application is known to have worked."""
        self.was_idle = False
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

        awaited, seen_earlier = set(roots) - self._seen_idle, set(self._seen_idle)
        self._seen_idle |= set(filter(is_idle, awaited))
        self.was_idle = awaited <= self._seen_idle and all(map(is_idle, seen_earlier))
        if awaited <= self._seen_idle:
            self._seen_idle.clear()
            self.now += step
        elif has_polled:
            self.now += interval * _POLLING_RATE
