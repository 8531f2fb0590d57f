"""The measurement of one service at one size, and the table of several sizes."""

import collections
import contextlib
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import psutil
from tests.support.processes import ServerProcess

from benchmarks.growth import probe

TIMEOUT_S = 600.0
"""The longest wait for any condition."""
_SETTLE_S = 0.05
"""Time for the probe to record the turn that sent the last response."""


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
    """

    def __init__(self, size: int) -> None:
        self.size = size
        self.megabytes = 0.0
        self.restart = Duration(0, 0)
        self.turns: dict[str, Duration] = {}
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
        return sum(sum(psutil.Process(one.pid).cpu_times()[:2]) for one in self._records if one.alive)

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
            self.restart = Duration(sum(psutil.Process(server.pid).cpu_times()[:2]), time.monotonic() - started)


def table(unit: str, measurements: Sequence[Measurement]) -> str:
    """Return a Markdown table with one column per size. ``unit`` names what the sizes count."""
    rows = {
        unit: [f"{one.size:,}" for one in measurements],
        "---": ["---:"] * len(measurements),
        "memory, MB": [f"{one.megabytes:,.0f}" for one in measurements],
        "restart, s": [f"{one.restart.cpu:.1f} ({one.restart.elapsed:.1f})" for one in measurements],
    }
    for phase in measurements[0].turns:
        turns = [one.turns[phase] for one in measurements]
        rows[f"longest turn: {phase}, ms"] = [f"{1000 * cpu:,.0f} ({1000 * elapsed:,.0f})" for cpu, elapsed in turns]
    return "\n".join(f"| {' | '.join([name, *cells])} |" for name, cells in rows.items())
