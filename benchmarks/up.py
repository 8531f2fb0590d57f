"""Measure the start time and the idle cost of ``quorate up``, in half a minute.

    python -m benchmarks.up [--write]
    python -m benchmarks.up --baseline DIR    # compare with another checkout, which runs with this Python

Each run has all services and a new data directory. CPU time, wakeups and memory are summed over the whole process tree,
including the Redis servers. This requires Linux.

Python's bytecode is already cached. A memory page that several processes share is counted once. The idle work is
failure detection: heartbeats, pings and Redis's own timer.
"""

import argparse
import compileall
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import psutil

from benchmarks import report

ROOT = Path(__file__).resolve().parents[1]
_SETTLE_SECONDS = 2.0
"""The time after ``ready`` in which the sentinels find each other, and the registry's members register."""


def _usage(processes: list[psutil.Process]) -> tuple[float, int]:
    """Return the CPU seconds of the processes' threads, and how often they were scheduled."""
    rows = [
        file.read_text().split()
        for process in processes
        for file in Path(f"/proc/{process.pid}").glob("task/*/schedstat")
    ]
    return sum(int(row[0]) for row in rows) / 1e9, sum(int(row[2]) for row in rows)


def _measure(checkout: Path, idle_seconds: float) -> dict[str, float]:
    """Run the checkout's cluster once, and return its figures by name."""
    with tempfile.TemporaryDirectory(prefix="quorate-up-") as folder, tempfile.TemporaryFile("w+") as errors:
        started = time.perf_counter()
        with subprocess.Popen(
            [sys.executable, "-m", "quorate", "up", "--data-dir", "data"],
            cwd=folder,
            env={**os.environ, "PYTHONPATH": str(checkout / "src")},
            stdout=subprocess.PIPE,
            stderr=errors,
        ) as up:
            try:
                assert up.stdout is not None
                if up.stdout.readline() != b"ready\n":
                    errors.seek(0)
                    raise SystemExit(f"{checkout}: `quorate up` did not become ready: {errors.read()}")
                ready = time.perf_counter() - started
                supervisor = psutil.Process(up.pid)
                # Redis still has short-lived children of its own.
                tree = [supervisor, *supervisor.children()]
                figures = {"time until ready (s)": ready, "CPU time until ready (s)": _usage(tree)[0]}
                return figures | _idle(supervisor, idle_seconds)
            finally:
                up.terminate()


def _idle(supervisor: psutil.Process, seconds: float) -> dict[str, float]:
    time.sleep(_SETTLE_SECONDS)
    tree = [supervisor, *supervisor.children(recursive=True)]
    started, before = time.perf_counter(), _usage(tree)
    time.sleep(seconds)
    elapsed, after = time.perf_counter() - started, _usage(tree)
    return {
        "idle CPU (% of a core)": 100 * (after[0] - before[0]) / elapsed,
        "idle wakeups per second": (after[1] - before[1]) / elapsed,
        "memory (MiB, proportional set size)": sum(process.memory_full_info().pss for process in tree) / (1 << 20),
        "processes": len(tree),
    }


def _cell(values: list[float]) -> str:
    return f"{statistics.median(values):.3g} ({min(values):.3g} to {max(values):.3g})"


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.up", description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--rounds", type=int, default=3, help="runs of each checkout")
    parser.add_argument("--seconds", type=float, default=5.0, help="duration of each idle measurement")
    output = parser.add_mutually_exclusive_group()
    output.add_argument("--baseline", type=Path, metavar="DIR", help="another checkout of Quorate to compare with")
    output.add_argument("--write", action="store_true", help="write the results to docs/reference/results.md")
    arguments = parser.parse_args()
    checkouts = {"Quorate": ROOT}
    if arguments.baseline:
        checkouts["baseline"] = arguments.baseline.resolve()
    for checkout in checkouts.values():
        package = checkout / "src" / "quorate"
        if not package.is_dir():
            parser.error(f"{package} is missing: expected a checkout of Quorate")
        compileall.compile_dir(package, quiet=1)
    machine = report.machine()
    runs: dict[str, list[dict[str, float]]] = {name: [] for name in checkouts}
    for number in range(arguments.rounds):
        # Alternate the order, so that a drift in the machine's load affects both checkouts equally.
        for name in reversed(checkouts) if number % 2 else checkouts:
            runs[name].append(_measure(checkouts[name], arguments.seconds))
    lines = [f"| | {' | '.join(runs)} |", "| --- |" + " ---: |" * len(runs)]
    for figure in runs["Quorate"][0]:
        cells = [_cell([run[figure] for run in rounds]) for rounds in runs.values()]
        lines.append(f"| {figure} | {' | '.join(cells)} |")
    text = "\n".join([*lines, "", f"{machine}; medians and ranges of {arguments.rounds} rounds."])
    print(text)
    if arguments.write:
        report.write("up", text)


if __name__ == "__main__":
    main()
