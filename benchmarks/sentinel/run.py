"""Compare Quorate's sentinels with Redis Sentinel on this machine.

    python -m benchmarks.sentinel failover
    python -m benchmarks.sentinel footprint
    python -m benchmarks.sentinel losses        (needs root, for network namespaces)

``--write`` updates docs/reference/results.md. All child processes are stopped on exit or interrupt.
"""

import argparse
import tempfile
from collections.abc import Callable
from pathlib import Path

from tests.support.redis import OURS, REDIS, STRICT, why_no

from benchmarks import report
from benchmarks.sentinel import failover, footprint, losses

KINDS = (OURS, REDIS)
FAILOVER_KINDS = (OURS, STRICT, REDIS)
DOWN_AFTER_MS = (200, 1000)
MASTERS = (100, 1000)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.sentinel", description=(__doc__ or "").split("\n")[0])
    parser.add_argument("what", choices=("failover", "footprint", "losses"))
    parser.add_argument(
        "--rounds", type=int, default=0, help="rounds per implementation and setting (default: 4; 1 for losses)"
    )
    parser.add_argument(
        "--down-after", type=int, nargs="+", default=DOWN_AFTER_MS, help="values of down-after-milliseconds"
    )
    parser.add_argument("--masters", type=int, nargs="+", default=MASTERS, help="master counts, for footprint")
    arguments = report.parse(parser)
    if reason := why_no(REDIS):
        raise SystemExit(reason)
    machine = report.machine("Redis 7.0.15")
    with tempfile.TemporaryDirectory(prefix="quorate-sentinel-") as name:
        folder = Path(name)
        work: dict[str, Callable[[], tuple[str, report.Plot | None]]] = {
            "failover": lambda: _failover(arguments.rounds or 4, arguments.down_after, folder),
            "footprint": lambda: _footprint(arguments.masters, folder),
            "losses": lambda: (losses.table(losses.measure(arguments.rounds or 1, folder)), None),
        }
        table, plot = work[arguments.what]()
    text = f"{table}\n\n{machine}."
    print(text)
    if arguments.write:
        report.write(f"sentinel {arguments.what}", text, plot)
    return 0


def _failover(rounds: int, down_after_ms: list[int], folder: Path) -> tuple[str, report.Plot]:
    """Run two alternating batches per implementation, so that background load affects all equally."""
    results: dict[int, dict[str, list[failover.Round]]] = {}
    for milliseconds in down_after_ms:
        kinds = results[milliseconds] = {kind: [] for kind in FAILOVER_KINDS}
        for batch, count in enumerate((rounds - rounds // 2, rounds // 2)):
            for kind in FAILOVER_KINDS:
                if count:
                    directory = folder / f"{milliseconds}-{batch}-{kind}"
                    failover.measure(kind, milliseconds, count, directory, kinds[kind])
    points = [
        report.Point("from kill -9 to the next write", kind, milliseconds, one.written * 1000)
        for milliseconds, kinds in results.items()
        for kind, measured in kinds.items()
        for one in measured
    ]
    return failover.table(results), report.Plot("down-after-milliseconds", "milliseconds", points)


def _footprint(masters: list[int], folder: Path) -> tuple[str, report.Plot]:
    results = footprint.measure(KINDS, masters, folder)
    points = [
        report.Point(panel, kind, count, value)
        for count, usages in results.items()
        for kind, usage in usages.items()
        for panel, value in (("memory, MB", usage.megabytes), ("CPU, % of a core", usage.cpu))
    ]
    return footprint.table(results), report.Plot("masters", "cost of one sentinel", points)


if __name__ == "__main__":
    raise SystemExit(main())
