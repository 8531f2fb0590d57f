"""Measure how the size of a database changes the cost of the search's experiments.

    python -m benchmarks.explore_size [--rows 1000000] [postgres] [mysql] [mariadb] [redis]

The servers' programs must be on the PATH. Each search has one job and an application that counts likes. The large data
is either in a table that no request uses, or in the table of the posts. In Redis, these two cases are the same.

The cost is the CPU time of all processes, including the servers, between the first experiment's verdict and the last
one's. So it leaves out the loading of the data and its first reading, which are shown as the start.
"""

import argparse
import os
import resource
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor
from contextlib import chdir, redirect_stdout
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

from quorate.cli.main import main as quorate
from quorate.explore.application.idle import process_tree
from quorate.explore.reports.events import Progressed, SearchEvent
from quorate.explore.reports.terminal import TerminalReport
from quorate.runtime.process.syscalls import read_procfs

APP = Path(__file__).resolve().with_name("scenarios") / "likes.py"
SMALL = 10
POSTS = 4


class Cost(NamedTuple):
    """The CPU time of a search in seconds, and the peak memory of its own process."""

    start: float
    experiment: float
    mebibytes: int


def _cpu_seconds(root: int) -> float:
    """Return the CPU time of a process and its descendants, including those that have ended."""
    fields = [read_procfs(f"{pid}/stat").rpartition(")")[2].split()[11:15] for pid in process_tree(root)]
    return sum(int(ticks) for some in fields for ticks in some) / os.sysconf("SC_CLK_TCK")


def measure(service: str, posts: int, others: int) -> Cost:
    actions = [f'like_{post} = "curl -fsS -XPOST $WEB/{post}"' for post in range(1, POSTS + 1)]
    scenario = [
        f'services = ["{service}"]',
        f'schema = "{sys.executable} {APP} load {posts} {others}"',
        "[apps]",
        f'web = "{sys.executable} {APP} $PORT"',
        "[actions]",
        *actions,
    ]
    times: dict[int, float] = {}

    def note(report: TerminalReport, event: SearchEvent) -> None:
        if isinstance(event, Progressed) and event.finished:
            times.setdefault(event.finished, _cpu_seconds(os.getpid()))

    with tempfile.TemporaryDirectory() as folder, chdir(folder), open("report.txt", "w") as report:
        Path("explore.toml").write_text("\n".join(scenario) + "\n")
        with patch.object(TerminalReport, "handle", note), redirect_stdout(report):
            status = quorate(["explore", "--jobs=1"])
        if status:
            raise RuntimeError(Path("report.txt").read_text())
    first, last = min(times), max(times)
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024
    return Cost(times[first], (times[last] - times[first]) / (last - first), peak)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("services", nargs="*", default=["postgres", "mysql", "redis"])
    arguments = parser.parse_args()
    print(
        "| Server | Data | CPU time of an experiment | Ratio | CPU time of the start | Memory |\n" + "| --- " * 6 + "|"
    )
    for service in arguments.services:
        sizes = {f"{SMALL} rows": (SMALL, 0), f"{arguments.rows:,} in the written table": (arguments.rows, 0)}
        if service != "redis":
            sizes[f"{arguments.rows:,} untouched"] = SMALL, arguments.rows
        usual = 0.0
        for label, (posts, others) in sizes.items():
            with ProcessPoolExecutor(1) as process:  # Each search has its own peak memory.
                cost = process.submit(measure, service, posts, others).result()
            usual = usual or cost.experiment
            cells = f"{cost.experiment * 1000:.0f} ms | {cost.experiment / usual:.2f} | {cost.start:.0f} s"
            print(f"| {service} | {label} | {cells} | {cost.mebibytes} MiB |", flush=True)


if __name__ == "__main__":
    main()
