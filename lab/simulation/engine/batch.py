"""Runs many seeds of one simulation in worker processes.

An idle worker gets the next chunk of seeds, which takes a fraction of a second. A run can break its worker: the
simulator raises an exception, the process dies, or it times out. That run counts as failed, and another worker runs the
rest of the chunk. No worker outlives its batch.
"""

import json
import os
import selectors
import subprocess
import sys
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from difflib import get_close_matches
from typing import IO, Any, Final

from lab.simulation.engine.result import Simulation
from quorate.common.time_units import SECOND
from quorate.errors import QuorateError, UsageError

CHUNK_SECONDS: Final = 0.25
CHUNK_MAX: Final = 256
RUN_TIMEOUT: Final = 600.0
"""The wall-clock limit of one run, in seconds."""
_POLL_SECONDS: Final = 0.2


def options_with(simulation: Simulation, seed: int, changes: Mapping[str, object]) -> dict[str, object] | None:
    """Return the seed's options with ``changes`` applied, or None if there are no changes.

    Raises:
        UsageError: an option is unknown, or the schedule is malformed.
    """
    if not changes:
        return None
    options = simulation.options(seed)
    for name, value in changes.items():
        if name not in options:
            close = get_close_matches(name, options, 3) or list(options)
            raise UsageError(f"unknown simulation option {name!r}: expected one of {', '.join(close)}")
        options[name] = value
    schedule = options.get("schedule")
    if isinstance(schedule, list):
        _check_schedule(schedule, getattr(simulation, "faults", ()))
    return options


def _check_schedule(schedule: list[Any], faults: Collection[str]) -> None:
    """Check that each entry is ``[time, kind, ...]``, and that its kind is in ``faults`` unless that is empty."""
    for index, fault in enumerate(schedule):
        match fault:
            case [int() as when, str() as kind, *_] if when >= 0 and not isinstance(when, bool):
                if faults and kind not in faults:
                    close = get_close_matches(kind, faults, 3) or list(faults)
                    raise UsageError(
                        f"simulation option schedule: fault {index + 1}: unknown kind {kind!r}, expected "
                        f"{', '.join(close)}"
                    )
            case _:
                raise UsageError(
                    f"simulation option schedule: fault {index + 1}: expected [nanoseconds, kind, ...], not "
                    f"{fault!r:.80}"
                )


def crash_summary(crash: str) -> str:
    """Return a one-line summary of a traceback, or of the reason why a worker died."""
    lines = crash.strip().splitlines()
    return f"the simulator crashed: {lines[-1] if lines else 'no reason given'}"


class RunSummary:
    """A worker's report of one run.

    Attributes:
        failure: the invariant violation, or "".
        crash: the failure of the simulator itself, or "".
        options: the run's options if it failed, otherwise empty.
        cpu: the CPU time, in nanoseconds.
        virtual: the virtual time, in nanoseconds.
        recovery: the recovery time, in virtual nanoseconds.
    """

    def __init__(self, response: Mapping[str, Any]) -> None:
        self.seed: int = response["seed"]
        self.failure: str = response.get("failure", "")
        self.crash: str = response.get("crash", "")
        self.cpu: int = response.get("cpu", 0)
        self.events: int = response.get("events", 0)
        self.virtual: int = response.get("virtual", 0)
        self.recovery: int = response.get("recovery", 0)
        self.commits: int = response.get("commits", 0)
        self.operations: int = response.get("operations", 0)
        self.digest: int = response.get("digest", 0)
        self.probes: Mapping[str, int] = response.get("probes", {})
        self.options: Mapping[str, object] = response.get("options", {})

    @property
    def text(self) -> str:
        """The failure or crash, in one line."""
        return crash_summary(self.crash) if self.crash else self.failure


class Totals:
    """The running totals of a batch. ``failures`` includes crashes of the simulator."""

    def __init__(self) -> None:
        self.seeds = 0
        self.failures = 0
        self.events = 0
        self.cpu = 0
        self.virtual = 0
        self.commits = 0
        self.operations = 0
        self.recovery = 0
        self.slowest_recovery = 0
        """The seed with the longest recovery."""
        self.probes: dict[str, list[int]] = {}
        """For each probe: the number of runs that hit it, and the total number of hits."""

    def add(self, summary: RunSummary) -> None:
        self.seeds += 1
        self.failures += bool(summary.failure or summary.crash)
        self.events += summary.events
        self.cpu += summary.cpu
        self.virtual += summary.virtual
        self.commits += summary.commits
        self.operations += summary.operations
        if summary.recovery > self.recovery:
            self.recovery = summary.recovery
            self.slowest_recovery = summary.seed
        for name, count in summary.probes.items():
            counts = self.probes.setdefault(name, [0, 0])
            counts[0] += count > 0
            counts[1] += count


class _Worker:
    def __init__(self, task: bytes) -> None:
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(entry for entry in sys.path if entry)}
        # The worker gets its own process group, so that Ctrl-C reaches only the parent, which then ends the workers.
        self.process = subprocess.Popen(
            [sys.executable, "-m", "lab.simulation.engine.batch_worker"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=environment,
            process_group=0,
        )
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.input: IO[bytes] = self.process.stdin
        self.output: IO[bytes] = self.process.stdout
        self.seeds: deque[int] = deque()
        """The assigned seeds that have no result yet, in the order in which they run."""
        self.ready = False
        self.buffer = b""
        self.last_activity = time.monotonic()
        self.send(task)

    def send(self, line: bytes) -> None:
        try:
            self.input.write(line + b"\n")
            self.input.flush()
        except BrokenPipeError:
            return  # The worker is dead; the end of its output reports that.

    def assign(self, seeds: list[int]) -> None:
        self.seeds.extend(seeds)
        self.last_activity = time.monotonic()
        self.send(json.dumps(seeds).encode())

    def terminate(self) -> int:
        """Kill the worker and return its exit status."""
        self.process.kill()
        status = self.process.wait()
        self.output.close()
        try:
            self.input.close()
        except BrokenPipeError:
            return status  # Unsent input is dropped.
        return status


class Batch:
    """A set of seeds to run in parallel.

    Args:
        location: the simulation, as ``module:attribute``.
        seeds: the seeds to run.
        workers: the number of worker processes.
        options: values that override the options that each seed draws.
        stop_after: the number of failures that ends the batch; 0 for no limit.
        time_budget: no seed starts later than this many seconds after the first worker is ready; 0 for no limit.
        timeout: the seconds after which a run counts as hung.
    """

    def __init__(
        self,
        location: str,
        seeds: Iterable[int],
        *,
        workers: int = 1,
        options: Mapping[str, object] | None = None,
        stop_after: int = 0,
        time_budget: float = 0.0,
        timeout: float = RUN_TIMEOUT,
    ) -> None:
        self.totals = Totals()
        self._task = json.dumps({"location": location, "options": dict(options or {})}).encode()
        self._seeds: Iterator[int] = iter(seeds)
        self._retry_seeds: deque[int] = deque()
        """The seeds that a dead worker did not run."""
        self._worker_count = workers
        self._stop_after = stop_after
        self._time_budget = time_budget
        self._timeout = timeout
        self._workers: list[_Worker] = []
        self._selector = selectors.DefaultSelector()
        self._assigning = True

    def run(
        self,
        report: Callable[[RunSummary], None],
        progress: Callable[[Totals], None] | None = None,
        interrupted: Callable[[], bool] = lambda: False,
    ) -> Totals:
        """Run the seeds and return the totals.

        Args:
            report: called at once for each failure or crash.
            progress: called periodically with the totals.
            interrupted: polled several times a second; the batch ends when it returns True.

        Raises:
            UsageError: the simulation rejects the options.
            QuorateError: the workers cannot start.
        """
        deadline = float("inf")
        try:
            for _ in range(self._worker_count):
                self._start()
            while self._workers:
                if time.monotonic() >= deadline:
                    self._assigning = False
                events = self._selector.select(_POLL_SECONDS)
                if interrupted():
                    return self.totals
                for key, _ in events:
                    self._read(key.data, report)
                    if self._stop_after and self.totals.failures >= self._stop_after:
                        return self.totals
                self._check_timeouts(report)
                for worker in list(self._workers):
                    if worker.ready and not worker.seeds:
                        if self._time_budget and deadline == float("inf"):
                            deadline = time.monotonic() + self._time_budget
                        self._assign(worker)
                if progress is not None:
                    progress(self.totals)
        finally:
            for worker in self._workers:
                worker.terminate()
            self._selector.close()
        return self.totals

    def _start(self) -> None:
        worker = _Worker(self._task)
        self._workers.append(worker)
        self._selector.register(worker.output, selectors.EVENT_READ, worker)

    def _drop(self, worker: _Worker) -> int:
        self._selector.unregister(worker.output)
        self._workers.remove(worker)
        return worker.terminate()

    def _assign(self, worker: _Worker) -> None:
        """Assign the next chunk of seeds to the worker, or end the worker if none is left."""
        totals = self.totals
        each = totals.cpu / totals.seeds / SECOND if totals.seeds else CHUNK_SECONDS
        size = max(1, min(CHUNK_MAX, int(CHUNK_SECONDS / max(each, 1e-9))))
        chunk: list[int] = []
        while self._assigning and len(chunk) < size:
            seed = self._retry_seeds.popleft() if self._retry_seeds else next(self._seeds, None)
            if seed is None:
                break
            chunk.append(seed)
        if chunk:
            worker.assign(chunk)
        else:
            self._drop(worker)

    def _read(self, worker: _Worker, report: Callable[[RunSummary], None]) -> None:
        data = os.read(worker.output.fileno(), 1 << 16)
        if not data:
            self._died(worker, report)
            return
        worker.last_activity = time.monotonic()
        *lines, worker.buffer = (worker.buffer + data).split(b"\n")
        for line in lines:
            response = json.loads(line)
            if "broken" in response:
                raise QuorateError(f"a worker cannot load the simulation: {response['broken']}")
            if "usage" in response:
                raise UsageError(response["usage"])
            if "ready" in response:
                worker.ready = True
                continue
            worker.seeds.popleft()
            self._count(RunSummary(response), report)

    def _count(self, summary: RunSummary, report: Callable[[RunSummary], None]) -> None:
        self.totals.add(summary)
        if summary.failure or summary.crash:
            report(summary)

    def _died(self, worker: _Worker, report: Callable[[RunSummary], None]) -> None:
        status = self._drop(worker)
        if not worker.seeds:
            raise QuorateError(f"a worker exited with status {status} before its first run")
        self._fail_current_seed(worker, f"the worker exited with status {status} during this run", report)

    def _check_timeouts(self, report: Callable[[RunSummary], None]) -> None:
        now = time.monotonic()
        for worker in list(self._workers):
            if worker.seeds and now - worker.last_activity > self._timeout:
                self._drop(worker)
                self._fail_current_seed(worker, f"the run timed out after {self._timeout:g} s of real time", report)

    def _fail_current_seed(self, worker: _Worker, reason: str, report: Callable[[RunSummary], None]) -> None:
        """Count the worker's current seed as crashed, and queue its other seeds for other workers."""
        seed = worker.seeds.popleft()
        self._retry_seeds.extend(worker.seeds)
        self._count(RunSummary({"seed": seed, "crash": reason}), report)
        self._start()
