"""Compares both builds of Quorate with an original in one run: the options, the order of measurement, and the tables.

A benchmark consists of sections. Each section yields samples, and has its own place in the documentation.
"""

import argparse
import compileall
import resource
import signal
import statistics
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple, TypeVar

from tests.support.processes import ROOT

from benchmarks import report

DEFAULT, FULL, BASELINE, ORIGINAL = "default", "full", "baseline", "original"
"""The kinds of server: the two builds of this checkout, the default build of another checkout, and the original."""
BUILDS = (DEFAULT, FULL)
MISSING = "–"
_QUICK_DIVISOR = 100
_LOAD_COLUMNS = {"per_cpu": "per CPU-second", "per_second": "per second", "p50_ms": "median ms", "p99_ms": "p99 ms"}
_RATES = ("per_cpu", "per_second")

Figures = dict[str, float]
_Context = TypeVar("_Context")


class Sample(NamedTuple):
    """One measurement of one kind of server.

    Attributes:
        figures: With ``load``, any of ``per_cpu``, ``per_second``, ``p50_ms`` and ``p99_ms``, which share a row.
            Otherwise each figure has its own row, and its key is the row's label.
        load: The label of the load.
        position: The panel and the x value at which the plot shows ``per_second``.
    """

    kind: str
    figures: Figures
    load: str = ""
    position: tuple[str, int] | None = None


class Section(NamedTuple):
    """How a section is presented. ``original`` is the column heading, and ``x`` the axis label of a plot."""

    original: str = ""
    x: str = ""


Sections = Mapping[str, tuple[Callable[[_Context], Iterable[Sample]], Section]]
"""The function and the presentation of each section, by name."""


def options(name: str, description: str | None, sections: Iterable[str], seconds: float) -> argparse.ArgumentParser:
    """Return a parser with the options that all comparisons have."""
    parser = argparse.ArgumentParser(prog=f"python -m benchmarks.{name}", description=description)
    kinds = [*BUILDS, ORIGINAL]
    parser.set_defaults(kinds=kinds, seconds=seconds)
    parser.add_argument("--sections", nargs="+", choices=list(sections), default=list(sections), help="default: all")
    parser.add_argument("--kinds", nargs="+", choices=kinds, help="the servers (default: all)")
    parser.add_argument("--baseline", type=Path, metavar="DIR", help="also measure another checkout")
    parser.add_argument("--rounds", type=int, default=3, help="rounds per server and load (default: %(default)s)")
    parser.add_argument("--seconds", type=float, help="duration of a load (default: %(default)s)")
    parser.add_argument("--quick", action="store_true", help="only check that the benchmark works")
    return parser


class Comparison:
    """One run of a benchmark. The constructor parses the command line, and checks that the builds are current."""

    def __init__(self, parser: argparse.ArgumentParser) -> None:
        self.arguments = arguments = report.parse(parser)
        self.quick: bool = arguments.quick
        self.rounds: int = 1 if self.quick else arguments.rounds
        self.seconds: float = 0.3 if self.quick else arguments.seconds
        self.kinds: list[str] = [*arguments.kinds, *[BASELINE] * bool(arguments.baseline)]
        self.ours = [kind for kind in self.kinds if kind != ORIGINAL]
        if arguments.write and set(parser.get_default("kinds")) - set(self.kinds):
            parser.error("--write cannot be combined with --kinds: a page shows both builds and the original")
        for kind in self.ours:
            if problem := self._prepare(kind):
                parser.error(problem)
        for number in (signal.SIGINT, signal.SIGTERM):  # A shell starts background jobs with SIGINT ignored.
            signal.signal(number, signal.default_int_handler)
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))  # The servers inherit this limit.

    def _source(self, kind: str) -> Path:
        checkout: Path = self.arguments.baseline.resolve() if kind == BASELINE else ROOT
        return checkout / "src"

    def _prepare(self, kind: str) -> str:
        """Cache the bytecode. Return why this kind cannot run, because Python would silently run other code."""
        package = self._source(kind) / "quorate"
        if not package.is_dir():
            return f"{package} is missing: expected a checkout of Quorate"
        compileall.compile_dir(package, quiet=1)
        if kind == BASELINE:
            return ""
        command = [*self.prefix(kind), sys.executable, "-m", "quorate", "--version"]
        version = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()
        return "" if f"({kind} build)" in version else f"{version} runs, expected the {kind} build: run `make compile`"

    def prefix(self, kind: str) -> list[str]:
        """Return the words that precede a server's command, and select its code."""
        if kind == ORIGINAL:
            return []
        return ["env", f"PYTHONPATH={self._source(kind)}", f"QUORATE_BUILD={FULL if kind == FULL else DEFAULT}"]

    def size(self, count: int) -> int:
        """Return ``count``, or a small fraction of it with ``--quick``."""
        return max(1, count // _QUICK_DIVISOR) if self.quick else count

    def schedule(self, kinds: Iterable[str] | None = None, rounds: int | None = None) -> Iterator[str]:
        """Yield the kind to measure next. The order reverses each round, so that a drift affects all kinds equally."""
        order = list(self.kinds if kinds is None else kinds)
        for _ in range(min(self.rounds, rounds or self.rounds)):
            yield from order
            order.reverse()

    def run(
        self,
        page: str,
        sections: Sections[_Context],
        context: _Context,
        note: Callable[[], str] = str,
    ) -> int:
        """Measure the selected sections, and report each at once. A failed section does not stop the others.

        Args:
            page: The first word of the names of the sections.
            sections: The sections, in the order in which they must run.
            context: The argument of their functions.
            note: Returns further sentences on the section that has just been measured.

        Returns:
            The exit status.
        """
        machine = f"{report.machine()}; medians of up to {self.rounds} rounds, {self.seconds:g} s per load."
        failed = []
        for name, (measure, section) in sections.items():
            if name not in self.arguments.sections:
                continue
            started = time.monotonic()
            try:
                samples = [_logged(name, sample) for sample in measure(context)]
                self._report(f"{page} {name}", section, samples, f"{machine} {note()}".strip())
            except Exception:
                traceback.print_exc()
                failed.append(name)
            print(f"# {page} {name}: {time.monotonic() - started:.0f} s", file=sys.stderr, flush=True)
        if failed:
            print(f"benchmarks.{page}: these sections failed: {', '.join(failed)}", file=sys.stderr)
        return int(bool(failed))

    def _baseline_name(self) -> str:
        command = ["git", "-C", str(self.arguments.baseline or ROOT), "rev-parse", "--short=8", "HEAD"]
        commit = subprocess.run(command, check=False, capture_output=True, text=True).stdout.strip()
        return f"commit {commit}" if commit else BASELINE

    def _report(self, title: str, section: Section, samples: Sequence[Sample], footer: str) -> None:
        text = f"{tables(samples, ORIGINAL, section.original)}\n\n{footer}"
        print(f"## {title}\n\n{text}\n", flush=True)
        if BASELINE in self.kinds:
            print(f"{tables(samples, BASELINE, self._baseline_name())}\n", flush=True)
        if self.arguments.write:
            lines = {DEFAULT: "default build", FULL: "full build", ORIGINAL: section.original}
            points = [
                report.Point(one.position[0], lines[one.kind], one.position[1], one.figures["per_second"])
                for one in samples
                if one.position and one.kind in lines
            ]
            report.write(title, text, report.Plot(section.x, "operations per second", points))


def _logged(section: str, sample: Sample) -> Sample:
    rounded = {name: round(value, 3) for name, value in sample.figures.items()}
    print(f"# {section}: {sample.kind} {sample.load} {rounded}", file=sys.stderr, flush=True)
    return sample


def tables(samples: Sequence[Sample], reference: str, heading: str) -> str:
    """Return a Markdown table of the loads, and one of the other figures. Ratios divide by the kind ``reference``."""
    kinds = [kind for kind in (*BUILDS, reference) if any(sample.kind == kind for sample in samples)]
    names = [heading if kind == reference else f"{kind} build" for kind in kinds]
    compared = reference in kinds and len(kinds) > 1
    values: dict[str, dict[str, dict[str, list[float]]]] = {}
    for sample in samples:
        for name, value in sample.figures.items():
            values.setdefault(sample.load, {}).setdefault(name, {}).setdefault(sample.kind, []).append(value)

    def medians(load: str, name: str) -> list[float | None]:
        rounds = values[load].get(name, {})
        return [statistics.median(rounds[kind]) if kind in rounds else None for kind in kinds]

    result = []
    if loads := [load for load in values if load]:
        columns = {"load": loads}
        for name, title in _LOAD_COLUMNS.items():
            if any(name in values[load] for load in loads):
                columns[title] = [_joined(map(_number, medians(load, name))) for load in loads]
                if compared and name in _RATES:
                    columns[f"ratio {title}"] = [_ratios(medians(load, name)) for load in loads]
        head = ["ratio" if title.startswith("ratio") else title for title in columns]
        result += [f"Each cell shows {' / '.join(names)}.", _table(head, zip(*columns.values(), strict=True))]
    if figures := {name: medians("", name) for name in values.get("", ())}:
        rows = [[name, *map(_number, row), *[_ratios(row)] * compared] for name, row in figures.items()]
        result.append(_table(["figure", *names, *["ratio"] * compared], rows))
    return "\n\n".join(result)


def _table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    rule = ["---", *["---:"] * (len(head) - 1)]
    return "\n".join(f"| {' | '.join(row)} |" for row in (head, rule, *rows))


def _joined(cells: Iterable[str]) -> str:
    texts = list(cells)
    return " / ".join(texts) if set(texts) - {MISSING} else ""


def _ratios(row: Sequence[float | None]) -> str:
    *ours, theirs = row
    return _joined(MISSING if one is None or not theirs else _number(one / theirs) for one in ours)


def _number(value: float | None) -> str:
    if value is None:
        return MISSING
    return f"{value:,.{0 if abs(value) >= 100 else 1 if abs(value) >= 10 else 3 if 0 < value < 0.1 else 2}f}"
