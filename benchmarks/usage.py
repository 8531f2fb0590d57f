"""The CPU time and the memory of other processes. This requires Linux."""

import time
from collections.abc import Iterable

import psutil


def cpu_seconds(pids: Iterable[int]) -> float:
    """Return the total CPU time of the processes.

    Their clocks (see clock_getcpuclockid) have nanosecond resolution, while /proc counts in ticks of 10 ms.
    """
    return sum(time.clock_gettime((~pid << 3) | 2) for pid in pids)


def resident_mib(pid: int) -> float:
    return float(psutil.Process(pid).memory_info().rss) / (1 << 20)
