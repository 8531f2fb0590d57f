"""Measure whole searches of buggy applications, with the default settings of ``quorate explore``.

    python -m benchmarks.explore [NAME …] [--rounds N] [--baseline DIR]

The baseline is another checkout, which runs with this Python and searches this checkout's applications. Both run
interpreted, and take turns to go first. A search that misses one of the known bugs ends the benchmark.

Miniflux, with its own API tests as the traffic, is searched only if it is named. Its build needs Go.
"""

import argparse
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import NamedTuple
from xml.etree import ElementTree

from tests.explore.support.scenarios import EXPLORE, environment
from tests.support.processes import ROOT


class Application(NamedTuple):
    """A scenario, and for each of its bugs, the table or topic that the title of a finding must name."""

    scenario: str
    damaged: tuple[str, ...]


APPLICATIONS = {
    "shop": Application("examples/shop/shop.toml", ("stock", "sales")),
    "django": Application("benchmarks/scenarios/django_store.toml", ("store_stock", "auth_user")),
    "write_skew": Application("benchmarks/scenarios/write_skew.toml", ("doctors",)),
    "miniflux": Application("benchmarks/scenarios/miniflux/explore.toml", ("(categories)", "(users)", "(feeds)")),
}


def _search(checkout: Path, application: Application) -> float:
    """Run one search, and return its seconds."""
    variables = environment(PYTHONPATH=str(checkout / "src"), QUORATE_BUILD="interpreted", FIXED="0")
    with tempfile.TemporaryDirectory() as folder:
        report = Path(folder, "result.xml")
        command = [*EXPLORE, application.scenario, f"--junit-xml={report}"]
        started = time.monotonic()
        done = subprocess.run(command, cwd=ROOT, env=variables, capture_output=True, text=True)
        seconds = time.monotonic() - started
        if done.returncode != 1 or not report.exists() or not _has_found(report, application):
            expected = f"expected a complete search, with findings in {', '.join(application.damaged)}"
            sys.exit(f"{checkout}: {application.scenario}: {expected}:\n{done.stderr}{done.stdout}")
    print(f"# {checkout}: {seconds:.1f} s; {done.stdout.splitlines()[-1]}", file=sys.stderr)
    return seconds


def _has_found(report: Path, application: Application) -> bool:
    tree = ElementTree.parse(report)
    titles = " ".join(failure.attrib["message"] for failure in tree.iter("failure"))
    return (
        tree.find(".//error") is None
        and tree.find(".//skipped") is None
        and all(name in titles for name in application.damaged)
    )


def _spread(values: list[float]) -> str:
    return f"{median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


def _measure(name: str, checkouts: list[Path], rounds: int) -> None:
    series: list[tuple[Path, list[float]]] = [(checkout, []) for checkout in checkouts]
    for number in range(rounds):
        for checkout, seconds in reversed(series) if number % 2 else series:
            seconds.append(_search(checkout, APPLICATIONS[name]))
    (_, ours), *baselines = series
    line = f"{name}: {_spread(ours)} s"
    for _, theirs in baselines:
        ratios = [before / after for before, after in zip(theirs, ours, strict=True)]
        line += f", baseline {_spread(theirs)} s, {_spread(ratios)} times as fast"
    print(line, flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.explore", description=__doc__)
    parser.add_argument(
        "names", nargs="*", metavar="NAME", help=f"any of {', '.join(APPLICATIONS)} (default: all but miniflux)"
    )
    parser.add_argument("--rounds", type=int, default=3, help="the searches of each application (default: 3)")
    parser.add_argument("--baseline", type=Path, metavar="DIR", help="another checkout of Quorate to compare with")
    arguments = parser.parse_args()
    for name in arguments.names:
        if name not in APPLICATIONS:
            parser.error(f"unknown application {name}: expected any of {', '.join(APPLICATIONS)}")
    checkouts = [ROOT, arguments.baseline.resolve()] if arguments.baseline else [ROOT]
    for checkout in checkouts:
        if not (checkout / "src/quorate").is_dir():
            parser.error(f"--baseline {checkout}: expected a checkout with src/quorate")
        # Without bytecode, each process of a search would compile its modules again.
        subprocess.run([sys.executable, "-m", "compileall", "-q", str(checkout / "src/quorate")], check=True)
    if "miniflux" in arguments.names:
        subprocess.run([ROOT / "benchmarks/scenarios/miniflux/build.sh"], check=True)
    for name in arguments.names or [name for name in APPLICATIONS if name != "miniflux"]:
        _measure(name, checkouts, arguments.rounds)


if __name__ == "__main__":
    main()
