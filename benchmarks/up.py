"""Compare the start time and the idle cost of ``quorate up`` with another commit's, in about 90 seconds.

    git worktree add --detach ../before cd2b0d7
    python -m benchmarks.up ../before [--write]

Both run with this Python and its packages, with all services and a new data directory. CPU time, wakeups and memory are
summed over the whole process tree, including the Redis servers. This requires Linux.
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


def _commit(checkout: Path) -> str:
    return subprocess.check_output(["git", "-C", checkout, "rev-parse", "--short=7", "HEAD"], text=True).strip()


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.up", description=(__doc__ or "").split("\n")[0])
    parser.add_argument("other", type=Path, help="a checkout of the other commit")
    parser.add_argument("--rounds", type=int, default=4, help="runs of each checkout")
    parser.add_argument("--seconds", type=float, default=6.0, help="duration of each idle measurement")
    parser.add_argument("--write", action="store_true", help="write the results to docs/benchmarks/up.md")
    arguments = parser.parse_args()
    checkouts = [ROOT, arguments.other.resolve()]
    for checkout in checkouts:
        package = checkout / "src" / "quorate"
        if not package.is_dir():
            parser.error(f"{package} is missing: expected a checkout of Quorate")
        compileall.compile_dir(package, quiet=1)
    machine = report.machine()
    ours: list[dict[str, float]] = []
    theirs: list[dict[str, float]] = []
    pairs = list(zip(checkouts, (ours, theirs), strict=True))
    for _ in range(arguments.rounds):
        for checkout, runs in pairs:
            runs.append(_measure(checkout, arguments.seconds))
        # Alternate the order, so that a drift in the machine's load affects both equally.
        pairs.reverse()
    lines = [f"| | this version | commit {_commit(checkouts[1])} | ratio |", "| --- | ---: | ---: | ---: |"]
    for name in ours[0]:
        new, old = ([run[name] for run in runs] for runs in (ours, theirs))
        lines.append(
            f"| {name} | {_cell(new)} | {_cell(old)} | {statistics.median(new) / statistics.median(old):.2f} |"
        )
    text = "\n".join([*lines, "", f"{machine}; medians and ranges of {arguments.rounds} rounds."])
    print(text)
    if arguments.write:
        report.write("up", text)


if __name__ == "__main__":
    main()
