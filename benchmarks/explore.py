"""Measure whole searches of applications, with the default settings of ``quorate explore``.

    python -m benchmarks.explore [NAME …] [--rounds N] [--baseline DIR | --seccomp]

The baseline is another checkout, which runs with this Python and searches this checkout's applications. Both run
interpreted, and take turns to go first. A search that misses one of the known bugs ends the benchmark. With
--seccomp, this checkout runs where namespaces are forbidden, and its baseline is itself with namespaces.

Miniflux, with its own API tests as the traffic, is searched only if it is named. Its build needs Go. So are
polling_worker and spring_shop, which are in tests/explore/corpus. Build spring_shop there first.
It needs MySQL's server and its client.

The search must watch the fixed shop's relay during silences. While these are skipped, each of the relay's polls still
costs CPU time.
"""

import argparse
import os
import resource
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from statistics import median
from typing import NamedTuple
from xml.etree import ElementTree

from tests.explore.support import systems
from tests.explore.support.scenarios import EXPLORE, environment
from tests.support.processes import ROOT

from quorate.runtime.process import syscalls


class Application(NamedTuple):
    """A scenario, and for each of its bugs, the table or topic that a title must name. Without any, it is fixed."""

    scenario: str
    damaged: tuple[str, ...]


class Side(NamedTuple):
    """A checkout, and the command prefix under which it runs."""

    checkout: Path
    system: tuple[str, ...] = ()


class Cost(NamedTuple):
    seconds: float
    cpu_seconds: float
    """The processor time of the search and of all processes that it has started."""


APPLICATIONS = {
    "shop": Application("examples/shop/shop.toml", ("stock", "sales")),
    "fixed_shop": Application("examples/shop/shop.toml", ()),
    "django": Application("benchmarks/scenarios/django_store.toml", ("store_stock", "auth_user")),
    "write_skew": Application("benchmarks/scenarios/write_skew.toml", ("doctors",)),
    "miniflux": Application("benchmarks/scenarios/miniflux/explore.toml", ("(categories)", "(users)", "(feeds)")),
    "polling_worker": Application("tests/explore/corpus/polling_worker.toml", ("jobs",)),
    "spring_shop": Application(
        "tests/explore/corpus/spring_shop/explore.toml",
        ("t_user", "coupon:issued:1", "product::1", "t_product", "t_order"),
    ),
}


DEFAULTS = ("shop", "fixed_shop", "django", "write_skew")


def _cpu_seconds_of_children() -> float:
    """Wait for all descendants, including the orphans that this process has adopted, and return their total."""
    with suppress(ChildProcessError):
        while True:
            os.wait()
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def _search(side: Side, application: Application) -> Cost:
    checkout, system = side
    status = int(bool(application.damaged))
    variables = environment(PYTHONPATH=str(checkout / "src"), QUORATE_BUILD="interpreted", FIXED=str(1 - status))
    with tempfile.TemporaryDirectory() as folder:
        report = Path(folder, "result.xml")
        command = [*system, *EXPLORE, application.scenario, f"--junit-xml={report}"]
        cpu_before, started = _cpu_seconds_of_children(), time.monotonic()
        done = subprocess.run(command, cwd=ROOT, env=variables, capture_output=True, text=True)
        cost = Cost(time.monotonic() - started, _cpu_seconds_of_children() - cpu_before)
        if done.returncode != status or not report.exists() or not _has_found(report, application):
            expected = f"expected a complete search, with findings in {', '.join(application.damaged) or 'nothing'}"
            sys.exit(f"{checkout}: {application.scenario}: {expected}:\n{done.stderr}{done.stdout}")
    print(
        f"# {checkout}: {cost.seconds:.1f} s, {cost.cpu_seconds:.1f} CPU-s; {done.stdout.splitlines()[-1]}",
        file=sys.stderr,
    )
    return cost


def _has_found(report: Path, application: Application) -> bool:
    tree = ElementTree.parse(report)
    titles = " ".join(failure.attrib["message"] for failure in tree.iter("failure"))
    return (
        all(error.get("type") == "doubt" for error in tree.iter("error"))
        and tree.find(".//skipped") is None
        and all(name in titles for name in application.damaged)
    )


def _spread(values: list[float]) -> str:
    return f"{median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


def _measure(name: str, application: Application, sides: list[Side], rounds: int) -> None:
    series: list[tuple[Side, list[Cost]]] = [(side, []) for side in sides]
    for number in range(rounds):
        for side, costs in reversed(series) if number % 2 else series:
            costs.append(_search(side, application))
    for index, unit in enumerate(("s", "CPU-s")):
        ours, *baselines = [[cost[index] for cost in costs] for _, costs in series]
        line = f"{name}: {_spread(ours)} {unit}"
        for theirs in baselines:
            ratios = [before / after for before, after in zip(theirs, ours, strict=True)]
            line += f", baseline {_spread(theirs)} {unit}, {_spread(ratios)} times less"
        print(line, flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.explore", description=__doc__)
    parser.add_argument(
        "names", nargs="*", metavar="NAME", help=f"any of {', '.join(APPLICATIONS)} (default: {', '.join(DEFAULTS)})"
    )
    parser.add_argument("--rounds", type=int, default=3, help="the searches of each application (default: 3)")
    comparison = parser.add_mutually_exclusive_group().add_argument
    comparison("--baseline", type=Path, metavar="DIR", help="another checkout of Quorate to compare with")
    comparison("--seccomp", action="store_true", help="compare the seccomp filter with namespaces")
    arguments = parser.parse_args()
    for name in arguments.names:
        if name not in APPLICATIONS:
            parser.error(f"unknown application {name}: expected any of {', '.join(APPLICATIONS)}")
    sides = [Side(ROOT), Side(arguments.baseline.resolve())] if arguments.baseline else [Side(ROOT)]
    if arguments.seccomp:
        sides = [Side(ROOT, systems.WITHOUT_NAMESPACES), Side(ROOT, systems.PLAIN_USER)]
    for checkout, _ in sides:
        if not (checkout / "src/quorate").is_dir():
            parser.error(f"--baseline {checkout}: expected a checkout with src/quorate")
        # Without bytecode, each process of a search would compile its modules again.
        subprocess.run([sys.executable, "-m", "compileall", "-q", str(checkout / "src/quorate")], check=True)
    if "miniflux" in arguments.names:
        subprocess.run([ROOT / "benchmarks/scenarios/miniflux/build.sh"], check=True)
    syscalls.adopt_orphans()
    for name in arguments.names or DEFAULTS:
        _measure(name, APPLICATIONS[name], sides, arguments.rounds)


if __name__ == "__main__":
    main()
