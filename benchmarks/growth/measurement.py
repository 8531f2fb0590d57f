"""The measurement of one service at one size, and the table rows of several sizes."""

import collections
import contextlib
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple, TypeVar

import psutil
from tests.support.processes import ServerProcess

from benchmarks.growth import probe
from benchmarks.usage import cpu_seconds

TIMEOUT_S = 600.0
"""The longest wait for any condition."""
_SETTLE_S = 0.05
"""Time for the probe to record the turn that sent the last response."""
_TURN_END_S = 0.002
"""Time for a server to end its turn. The kernel updates the CPU clock of another process when it stops running."""
_GROWTH_FACTOR, _GROWTH_S = 2, 0.0003
"""A cost grows if it rises by this factor and by this much CPU time. Smaller differences are noise."""

_Result = TypeVar("_Result")


class Duration(NamedTuple):
    """Seconds of CPU time, which other load on the machine hardly changes, and elapsed seconds."""

    cpu: float
    elapsed: float


class Measurement:
    """The results at one size. A service's module calls the methods as it goes through its phases.

    Attributes:
        megabytes: The resident memory of the largest server.
        restart: The time from starting a killed server until it serves all its data.
        turns: The longest turn of any server, by phase.
        costs: The CPU seconds of all servers for each repetition of a request, by its name.
    """

    def __init__(self, size: int) -> None:
        self.size = size
        self.megabytes = 0.0
        self.restart: Duration | None = None
        self.turns: dict[str, Duration] = {}
        self.costs: dict[str, list[float]] = collections.defaultdict(list)
        self._records: dict[ServerProcess, Path] = {}

    def attach(self, *servers: ServerProcess) -> None:
        """Make servers run under the probe. Call this before they start."""
        for server in servers:
            record = self._records[server] = server.log.with_suffix(".turns")
            record.write_bytes(probe.RECORD.pack(0, 0))
            at = server.command.index("-m") + 1
            server.command[at : at + 1] = [probe.__name__, str(record)]

    def record_memory(self) -> None:
        """Record the memory that the servers use now."""
        self.megabytes = max(psutil.Process(one.pid).memory_info().rss for one in self._records if one.alive) / 1e6

    def _cpu(self) -> float:
        return cpu_seconds(one.pid for one in self._records if one.alive)

    def cost(self, request: Callable[[], _Result]) -> tuple[float, _Result]:
        """Return the CPU seconds of all servers during a request, and its result."""
        time.sleep(_TURN_END_S)
        before = self._cpu()
        result = request()
        time.sleep(_TURN_END_S)
        return self._cpu() - before, result

    @contextlib.contextmanager
    def phase(self, name: str) -> Iterator[None]:
        """Record the longest turn during the block, and print where turns above the limit spent their time."""
        logged = {server: len(server.output()) for server in self._records}
        for record in self._records.values():
            with record.open("r+b") as file:  # Truncation would invalidate the probe's mapping.
                file.write(probe.RECORD.pack(0, 0))
        started, used = time.monotonic(), self._cpu()
        yield
        time.sleep(_SETTLE_S)
        cpu, elapsed = zip(*(probe.RECORD.unpack(one.read_bytes()) for one in self._records.values()), strict=True)
        self.turns[name] = Duration(max(cpu), max(elapsed))
        total = f"{time.monotonic() - started:.1f} s, {self._cpu() - used:.2f} s of CPU"
        print(f"# {self.size:,} {name}: {total}, longest turn {1000 * max(cpu):.0f} ms of CPU", file=sys.stderr)
        lines = [line for server, start in logged.items() for line in server.output()[start:].splitlines()]
        for line, count in collections.Counter(one for one in lines if probe.STACK_PREFIX in one).most_common(5):
            print(f"#   {count} x {line}", file=sys.stderr)

    @contextlib.contextmanager
    def restarting(self, server: ServerProcess) -> Iterator[None]:
        """Kill a server and start it again, as the phase "restart". The block waits until it serves all its data."""
        server.kill()
        with self.phase("restart"):
            started = time.monotonic()
            server.start()
            yield
            self.restart = Duration(cpu_seconds([server.pid]), time.monotonic() - started)


def rows(unit: str, measurements: Sequence[Measurement]) -> str:
    """Return rows of a Markdown table with one column per size. A request has a row only if its cost grows."""
    table = {
        f"**{unit}**": [f"**{one.size:,}**" for one in measurements],
        "memory, MB": [f"{one.megabytes:,.0f}" for one in measurements],
    }
    if restarts := [one.restart for one in measurements if one.restart]:
        table["restart, s"] = [f"{cpu:.1f} ({elapsed:.1f})" for cpu, elapsed in restarts]
    for phase in measurements[0].turns:
        turns = [one.turns[phase] for one in measurements]
        table[f"longest turn: {phase}, ms"] = [f"{1000 * cpu:,.0f} ({1000 * elapsed:,.0f})" for cpu, elapsed in turns]
    for name in measurements[0].costs:
        # Background work and other load only add to a repetition, so the cheapest one is the request's own cost.
        costs = [min(one.costs[name]) for one in measurements]
        if costs[-1] > max(_GROWTH_FACTOR * costs[0], costs[0] + _GROWTH_S):
            table[f"grows: {name}, ms"] = [f"{1000 * cost:,.2f}" for cost in costs]
    return "\n".join(f"| {' | '.join([name, *cells])} |" for name, cells in table.items())
