"""Our sentinels beside Redis's own, in turn, on this machine.

    python -m benchmarks.sentinel failover --rounds 10
    python -m benchmarks.sentinel footprint
    python -m benchmarks.sentinel losses        (needs root, for network namespaces)

``--write`` puts the table into docs/benchmarks.md. Ends every process it started, also when interrupted.
"""

import argparse
import tempfile
from collections.abc import Callable
from pathlib import Path

from tests.support.redis import OURS, REDIS, why_no

from benchmarks import report
from benchmarks.sentinel import failover, footprint, losses

KINDS = (OURS, REDIS)
DOWN_AFTER_MS = (200, 500, 1000)
MASTERS = (1, 100, 1000)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.sentinel", description=(__doc__ or "").split("\n")[0])
    parser.add_argument("what", choices=("failover", "footprint", "losses"))
    parser.add_argument("--rounds", type=int, default=0, help="of each kind and setting (default: 10, losses 3)")
    parser.add_argument("--down-after", type=int, nargs="+", default=DOWN_AFTER_MS, help="milliseconds")
    parser.add_argument("--masters", type=int, nargs="+", default=MASTERS, help="how many, for footprint")
    arguments = report.parse(parser)
    if reason := why_no(REDIS):
        raise SystemExit(reason)
    machine = report.machine("Redis 7.0.15")
    with tempfile.TemporaryDirectory(prefix="quorate-sentinel-") as name:
        folder = Path(name)
        work: dict[str, Callable[[], tuple[str, report.Plot | None]]] = {
            "failover": lambda: _failover(arguments.rounds or 10, arguments.down_after, folder),
            "footprint": lambda: _footprint(arguments.masters, folder),
            "losses": lambda: (losses.table(losses.measure(arguments.rounds or 3, folder)), None),
        }
        table, plot = work[arguments.what]()
    text = f"{table}\n\n{machine}."
    print(text)
    if arguments.write:
        report.write(f"sentinel {arguments.what}", text, plot)
    return 0


def _failover(rounds: int, down_after_ms: list[int], folder: Path) -> tuple[str, report.Plot]:
    """Two batches of each kind, in turn, so that both have the same of what else the machine does."""
    found: dict[int, dict[str, list[failover.Round]]] = {}
    for milliseconds in down_after_ms:
        kinds = found[milliseconds] = {kind: [] for kind in KINDS}
        for batch, count in enumerate((rounds - rounds // 2, rounds // 2)):
            for kind in KINDS:
                if count:
                    place = folder / f"{milliseconds}-{batch}-{kind}"
                    failover.measure(kind, milliseconds, count, place, kinds[kind])
    points = [
        report.Point("from kill -9 to the next write", kind, milliseconds, one.written * 1000)
        for milliseconds, kinds in found.items()
        for kind, measured in kinds.items()
        for one in measured
    ]
    return failover.table(found), report.Plot("down-after-milliseconds", "milliseconds", points)


def _footprint(masters: list[int], folder: Path) -> tuple[str, report.Plot]:
    found = footprint.measure(KINDS, masters, folder)
    points = [
        report.Point(panel, kind, count, value)
        for count, needs in found.items()
        for kind, need in needs.items()
        for panel, value in (("memory, MB", need.megabytes), ("CPU, % of a core", need.cpu))
    ]
    return footprint.table(found), report.Plot("masters", "cost of one sentinel", points)


if __name__ == "__main__":
    raise SystemExit(main())
