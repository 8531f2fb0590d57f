"""The harness of the long-life tests: it runs a workload in paced rounds and watches the servers.

A run fails if a background job does not show its effect, if data differs from the workload's model (also after
``kill -9`` of all servers), if a server logs anything unexpected above INFO, or if a resource keeps growing.
"""

import contextlib
import os
import re
import time
from abc import ABC, abstractmethod
from collections import Counter, defaultdict
from collections.abc import Collection, Hashable, Iterable, Sequence
from itertools import pairwise
from pathlib import Path
from typing import ClassVar, NamedTuple

import psutil
from tests.support.processes import wait_until

TIMEOUT = 60.0
"""Seconds for one request, and by which an expiry may be late."""
MIB = 1 << 20
TIMES = 3
"""The number of times that each job must show its effect."""
MIN_ROUNDS = 40
SLOW_JOBS_SECONDS = 300
"""A run of at least this length also requires the jobs whose interval cannot be set below a minute."""
_SLICE_PERIOD, _SOAK_PERIOD = 0.2, 2.0
"""Seconds from the start of one round to the start of the next."""
_OVERTIME = 200
"""Seconds beyond a run's length within which the jobs must have reached their counts."""
_EXTENSIONS = 2
"""The maximum number of times that a short run with growth is doubled. Warm-up and noise end, but a leak does not."""
_PROGRESS_SECONDS = 300
_CLOCK_ERROR = 0.05
"""Servers round their clocks."""
_SLOW_DISK = r"sync.* took \d+"
"""A warning about the machine, not about the server."""
_INFO = re.compile(r"\d{4}-\d\d-\d\d \S+ (\[myid:\d+\] )?INFO |\d+:X \d\d \w+ \d{4} \S+ \* ")
"""The start of an INFO line, in Quorate's format and in that of Redis."""


class Server(NamedTuple):
    """A process under observation. ``data`` is its data folder, if it has one."""

    pid: int
    log: Path
    data: Path | None = None


class Usage(NamedTuple):
    memory: int
    """Resident bytes."""
    open_files: int
    threads: int
    disk: int
    """Bytes in the data folder."""
    disk_files: int

    def __str__(self) -> str:
        return (
            f"{self.memory / MIB:.1f} MiB, {self.open_files} open files, {self.threads} threads, "
            f"{self.disk / MIB:.1f} MiB in {self.disk_files} files"
        )


TOLERANCE = Usage(memory=3 * MIB, open_files=4, threads=4, disk=2 * MIB, disk_files=30)
"""The allowed growth per quarter of a run, or a tenth if that is more. Exceeding it twice in a row is a leak."""


def usage_of(server: Server) -> Usage:
    process = psutil.Process(server.pid)
    assert process.status() != psutil.STATUS_ZOMBIE, f"the server has ended:\n{server.log.read_text()[-3000:]}"
    sizes = []
    for folder, _, names in os.walk(server.data) if server.data else ():
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                sizes.append(os.stat(f"{folder}/{name}").st_size)
    return Usage(process.memory_info().rss, process.num_fds(), process.num_threads(), sum(sizes), len(sizes))


def freeze(servers: Iterable[Server]) -> None:
    """Stop the processes, so that none sees another one die and warns of it when they are killed one by one."""
    processes = [psutil.Process(server.pid) for server in servers]
    for process in processes:
        process.suspend()
    wait_until(lambda: all(one.status() == psutil.STATUS_STOPPED for one in processes), TIMEOUT, "all servers stop")


def minima(samples: Sequence[Usage]) -> list[Usage]:
    """Return the minimum of each resource in the last three quarters of a run. The first is the warm-up.

    A minimum ignores bursts and the sawtooth of a periodic cleanup. A leak raises it in every quarter.
    """
    bounds = [len(samples) * quarter // 4 for quarter in (1, 2, 3, 4)]
    return [Usage(*map(min, zip(*samples[start:end], strict=True))) for start, end in pairwise(bounds)]


def leaks(samples: Sequence[Usage]) -> list[str]:
    """Describe the resources whose minimum rose by more than ``TOLERANCE`` twice in a row."""
    return [
        f"{name} keeps growing: {first}, {second}, {third}"
        for name, tolerance, first, second, third in zip(Usage._fields, TOLERANCE, *minima(samples), strict=True)
        if min(second - first, third - second) > max(tolerance, first // 10)
    ]


def unexpected(lines: Iterable[str], expected: Sequence[str]) -> list[str]:
    """Return the log lines that are not at level INFO and match none of the ``expected`` patterns."""
    return [line for line in lines if not _INFO.match(line) and not any(re.search(one, line) for one in expected)]


class Workload(ABC):
    """The servers of one service, their clients, and a model of what was acknowledged."""

    JOBS: ClassVar[Sequence[str]]
    SLOW_JOBS: ClassVar[Sequence[str]] = ()
    """Jobs with an interval of a minute or more."""
    EXPECTED: ClassVar[Sequence[str]] = ()
    """Patterns of the warnings that the workload provokes."""
    EXPECTED_AT_START: ClassVar[Sequence[str]] = ()
    """Patterns of further warnings, allowed only while servers start or are killed."""

    def __init__(self, folder: Path, stack: contextlib.ExitStack, slow: bool) -> None:
        """``stack`` is closed at the end of the run. If ``slow`` is set, ``SLOW_JOBS`` are exercised too."""
        self.folder = folder
        self.stack = stack
        self.slow = slow
        self.jobs = Counter[str]()
        self._pending = defaultdict[str, dict[Hashable, float]](dict)
        self._files: dict[str, set[Path]] = {}

    @abstractmethod
    def start(self) -> None:
        """Start the servers and connect the clients."""

    @abstractmethod
    def servers(self) -> dict[str, Server]:
        """Return the Quorate processes by name."""

    @abstractmethod
    def round(self, number: int) -> None:
        """Apply a little load, and count the jobs that have shown their effect."""

    @abstractmethod
    def verify(self) -> None:
        """Compare the service's data with the model."""

    def before_crash(self) -> None:  # noqa: B027
        """Do the last work that needs running servers, such as closing clients."""

    @abstractmethod
    def restart(self) -> None:
        """Kill all servers, which are frozen, start them, and wait until they serve."""

    def expect_expiry(self, job: str, key: Hashable, earliest: float) -> None:
        """Note that ``job`` must remove ``key``, but not before ``earliest`` (``time.monotonic``)."""
        self._pending[job][key] = earliest

    def pending(self, job: str) -> list[Hashable]:
        return list(self._pending[job])

    def observe_expiry(self, job: str, present: Collection[Hashable]) -> list[Hashable]:
        """Count and return the keys that ``job`` has removed. Fails if one went early or is long overdue."""
        now = time.monotonic()
        gone = []
        for key, earliest in list(self._pending[job].items()):
            if key in present:
                assert now < earliest + TIMEOUT, f"{job}: {key!r} is {now - earliest:.0f} s overdue"
            else:
                assert now > earliest - _CLOCK_ERROR, f"{job}: {key!r} went {earliest - now:.2f} s early"
                del self._pending[job][key]
                gone.append(key)
        self.jobs[job] += len(gone)
        return gone

    def observe_files(self, created: str, removed: str, folder: Path, pattern: str) -> None:
        """Count the job ``created`` if a matching file is new since the last call, and ``removed`` if one is gone."""
        found = set(folder.glob(pattern))
        before = self._files.get(created, found)
        self._files[created] = found
        self.jobs[created] += bool(found - before)
        self.jobs[removed] += bool(before - found)


class Run:
    """One run of a workload, of at least ``seconds``. With 0 it ends as soon as all jobs were seen ``TIMES`` times."""

    def __init__(self, kind: type[Workload], folder: Path, seconds: float = 0) -> None:
        folder.mkdir(exist_ok=True)
        self._stack = contextlib.ExitStack()
        self._workload = kind(folder, self._stack, seconds >= SLOW_JOBS_SECONDS)
        self._required = [*kind.JOBS, *(kind.SLOW_JOBS if self._workload.slow else ())]
        self._seconds = seconds
        self._rounds = 0
        self._elapsed = 0.0
        self._samples = defaultdict[str, list[Usage]](list)
        self._cpu: dict[str, float] = {}
        self._lines_read = Counter[str]()
        self._problems: list[str] = []

    def execute(self) -> None:
        """Run the workload, and raise AssertionError with all problems found."""
        workload = self._workload
        with self._stack:
            workload.start()
            self._check_logs(workload.EXPECTED_AT_START)
            try:
                self._load(MIN_ROUNDS)
                for _ in range(0 if workload.slow else _EXTENSIONS):
                    if self._leaks():
                        self._load(2 * self._rounds)
                workload.verify()
            except Exception as error:
                self._check_logs()
                error.add_note("\n".join(self._problems))
                raise
            self._check_logs()
            self._problems += self._leaks()
            workload.before_crash()
            freeze(workload.servers().values())
            workload.restart()
            workload.verify()
            self._check_logs(workload.EXPECTED_AT_START)
        assert not self._problems, "\n".join(self._problems)

    def _load(self, rounds: int) -> None:
        """Run until there were ``rounds`` rounds, the minimum duration has passed, and all jobs were seen."""
        workload = self._workload
        period = _SOAK_PERIOD if workload.slow else _SLICE_PERIOD
        began = time.monotonic() - self._elapsed
        progress = _PROGRESS_SECONDS
        while (missing := self._missing()) or self._rounds < rounds or self._elapsed < self._seconds:
            assert not missing or self._elapsed < self._seconds + _OVERTIME, f"not seen {TIMES} times: {missing}"
            due = time.monotonic() + period
            workload.round(self._rounds)
            self._rounds += 1
            for name, server in workload.servers().items():
                self._samples[name].append(usage_of(server))
                self._cpu[name] = sum(psutil.Process(server.pid).cpu_times()[:2])
            # This sleep only paces the load. No result depends on it.
            time.sleep(max(0, due - time.monotonic()))
            self._elapsed = time.monotonic() - began
            if self._elapsed > progress:
                progress += _PROGRESS_SECONDS
                self._check_logs()
                print("\n".join([*self.report(), *self._problems]), flush=True)  # noqa: T201

    def _leaks(self) -> list[str]:
        return [f"{name}: {leak}" for name, samples in self._samples.items() for leak in leaks(samples)]

    def _missing(self) -> list[str]:
        return [job for job in self._required if self._workload.jobs[job] < TIMES]

    def _check_logs(self, also_expected: Sequence[str] = ()) -> None:
        """Check the lines that are new since the last call."""
        for name, server in self._workload.servers().items():
            lines = server.log.read_text(errors="replace").split("\n")[self._lines_read[name] : -1]
            self._lines_read[name] += len(lines)
            found = unexpected(lines, [*self._workload.EXPECTED, *also_expected, _SLOW_DISK])
            self._problems += [f"{name} logged: {line}" for line in found[:40]]

    def report(self) -> list[str]:
        """Return the rounds, the job counts, and each server's resource usage at the start, when warm, and at the
        end.
        """
        counts = ", ".join(f"{job} {self._workload.jobs[job]}" for job in self._required)
        lines = [f"{type(self._workload).__name__}: {self._rounds} rounds in {self._elapsed:.0f} s; {counts}"]
        for name, samples in self._samples.items():
            warm = samples[len(samples) // 4]
            lines.append(f"  {name}: start {samples[0]}; warm {warm}; end {samples[-1]}; CPU {self._cpu[name]:.0f} s")
        return lines
