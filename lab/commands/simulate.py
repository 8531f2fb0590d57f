"""``python -m lab simulate zab``: runs seeded simulations of a protocol with faults, or traces a single seed.

Standard output has one line per failure and a summary. Progress goes to standard error if that is a terminal.
"""

import argparse
import json
import re
import secrets
import shlex
import sys
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from lab.simulation import protocols
from lab.simulation.engine import shrinker, trace_file, trace_html
from lab.simulation.engine.batch import Batch, RunSummary, Totals, options_with
from lab.simulation.engine.guarded import GuardedSimulation
from lab.simulation.engine.result import Result, Simulation
from quorate.cli import interrupts, output
from quorate.cli.duration import seconds
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.runtime.process import syscalls

SEEDS_DEFAULT: Final = "1..1000"
_RANGE: Final = re.compile(r"(\d{1,15})(?:\.\.(\d{1,15}))?", re.ASCII)
_RANDOM: Final = re.compile(r"random(?::([1-9]\d{0,8}))?", re.ASCII)
_RANDOM_SEED_COUNT: Final = 1000
_RANDOM_SEED_RANGE: Final = 10**12


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "protocol", help=f"the protocol to simulate: {', '.join(protocols.PROTOCOLS)}, or MODULE:NAME of your own"
    )
    parser.add_argument(
        "--seeds", metavar="A..B", help=f"seeds, as 1..2000, 7, 1..9,20 or random:500 (default: {SEEDS_DEFAULT})"
    )
    parser.add_argument(
        "--workers", metavar="N", type=int, default=0, help="number of processes (default: one per CPU)"
    )
    parser.add_argument(
        "--time-budget", metavar="TIME", default="", help="start no new run after this long, such as 10m"
    )
    parser.add_argument("--stop-after", metavar="N", type=int, default=0, help="stop after this many failures")
    parser.add_argument(
        "--option",
        metavar="NAME=VALUE",
        action="append",
        default=[],
        help="override an option that is otherwise chosen by the seed; values are JSON",
    )
    parser.add_argument("--options", metavar="FILE", type=Path, help="a file of such options, as --shrink writes it")
    parser.add_argument("--verbose", action="store_true", help="list how often each coverage probe was hit")
    output.add_argument(parser)
    one = parser.add_argument_group("one run")
    one.add_argument("--seed", metavar="N", type=int, help="run only this seed")
    one.add_argument("--trace", metavar="FILE", type=Path, help="write a diagram of the run to this HTML file")
    one.add_argument(
        "--trace-json", metavar="FILE", type=Path, help="write the run's events into this file, as JSON lines"
    )
    one.add_argument("--shrink", action="store_true", help="find a smaller run that fails in the same way")


def run(arguments: argparse.Namespace) -> int:
    """Return 0 if all runs passed, otherwise 1."""
    import_path = protocols.location(arguments.protocol)
    simulation = protocols.load(import_path)
    for name in ("workers", "stop_after"):
        if getattr(arguments, name) < 0:
            raise UsageError(f"--{name.replace('_', '-')} must not be negative")
    changes = _changes(arguments)
    if arguments.seed is not None:
        if arguments.seed < 0:
            raise UsageError("--seed must not be negative")
        if arguments.seeds is not None:
            raise UsageError("--seed and --seeds are mutually exclusive: expected one of them")
        return _run_one(arguments, simulation, changes)
    for name in ("trace", "trace_json", "shrink"):
        if getattr(arguments, name):
            raise UsageError(f"--{name.replace('_', '-')} applies to a single run and requires --seed")
    return _run_many(arguments, import_path, changes)


def _changes(arguments: argparse.Namespace) -> dict[str, object]:
    changes: dict[str, object] = {}
    if arguments.options is not None:
        try:
            read = json.loads(arguments.options.read_text(encoding="utf-8"))
        except (OSError, ValueError) as error:
            raise UsageError(f"{arguments.options}: {error}") from None
        if not isinstance(read, dict):
            raise UsageError(f"{arguments.options}: expected an object of options, as --shrink writes it")
        changes.update(read)
    for text in arguments.option:
        name, equals, value = text.partition("=")
        if not equals:
            raise UsageError(f"--option {text!r}: expected NAME=VALUE")
        try:
            changes[name] = json.loads(value)
        except ValueError:
            raise UsageError(f"--option {text!r}: the value is not JSON") from None
    return changes


# ---- Many runs


def parse_seeds(text: str) -> tuple[Iterable[int], int]:
    """Return the seeds, as a range if they are random, and their count. Raises UsageError."""
    match = _RANDOM.fullmatch(text)
    if match is not None:
        count = int(match[1] or _RANDOM_SEED_COUNT)
        first = secrets.randbelow(_RANDOM_SEED_RANGE)
        return range(first, first + count), count
    ranges: list[range] = []
    for part in text.split(","):
        match = _RANGE.fullmatch(part)
        if match is None:
            raise UsageError(f"--seeds {text!r}: expected ranges such as 1..2000, single seeds, or random:500")
        first, last = int(match[1]), int(match[2] or match[1])
        if last < first:
            raise UsageError(f"--seeds {text!r}: {part} ends before it begins")
        ranges.append(range(first, last + 1))
    return (seed for each in ranges for seed in each), sum(map(len, ranges))


def _run_many(arguments: argparse.Namespace, import_path: str, changes: dict[str, object]) -> int:
    budget = seconds("--time-budget", arguments.time_budget)
    seeds, count = parse_seeds(arguments.seeds or SEEDS_DEFAULT)
    if isinstance(seeds, range):
        chosen = f"{seeds.start}..{seeds.stop - 1}"
        _say(arguments, f"seeds {chosen}", random_seeds=chosen)
    workers = min(arguments.workers or syscalls.cpu_count(), count)
    progress = _Progress(count) if sys.stderr.isatty() else None
    batch = Batch(
        import_path,
        seeds,
        workers=workers,
        options=changes,
        stop_after=arguments.stop_after,
        time_budget=budget,
    )

    def report(summary: RunSummary) -> None:
        if progress is not None:
            progress.clear()
        _say(arguments, f"seed {summary.seed} failed: {summary.text}", seed=summary.seed, failure=summary.text)
        sys.stdout.flush()

    began = time.monotonic()
    # Print the summary after Ctrl-C too, so that the results of a long session are not lost.
    with interrupts.noted() as interrupted:
        try:
            batch.run(report, progress, interrupted)
        finally:
            if progress is not None:
                progress.clear()
            totals = batch.totals
            if totals.seeds:
                _summarise(arguments, totals, time.monotonic() - began, workers)
        if interrupted():
            return interrupts.INTERRUPTED
    if arguments.verbose:
        for name, (runs, times) in sorted(totals.probes.items(), key=lambda item: -item[1][1]):
            _say(arguments, f"{times:12,} times in {runs:8,} runs  {name}", probe=name, times=times, runs=runs)
    return 1 if totals.failures else 0


def _say(arguments: argparse.Namespace, text: str, **fields: object) -> None:
    """Print lines of text, or with --json the fields."""
    output.print_json(fields) if arguments.json else output.print_text(f"{text}\n")


def _summarise(arguments: argparse.Namespace, totals: Totals, elapsed: float, workers: int) -> None:
    cpu = max(totals.cpu / SECOND, 1e-9)
    virtual = totals.virtual / SECOND
    lines = [
        f"{totals.seeds:,} seeds, {totals.failures:,} failed, in {elapsed:.1f} s with {_count(workers, 'worker')}",
        f"{totals.events:,} events, {totals.events / cpu:,.0f} per second and core;"
        f" {virtual:,.0f} virtual seconds, {virtual / cpu:,.0f} per second and core",
        f"{totals.operations:,} operations, {totals.commits:,} commits",
    ]
    if totals.recovery:
        lines.append(f"longest recovery {totals.recovery / SECOND:.1f} virtual seconds, seed {totals.slowest_recovery}")
    counts = _counts(totals, "seed", "failure", "event", "operation", "commit")
    _say(arguments, "\n".join(lines), **counts, seconds=elapsed)


def _counts(source: Totals | Result, *names: str) -> dict[str, int]:
    return {f"{name}_count": getattr(source, f"{name}s") for name in names}


def _count(number: int, what: str) -> str:
    return f"{number:,} {what}{'' if number == 1 else 's'}"


class _Progress:
    """A progress bar on the last line of the terminal."""

    _WIDTH: Final = 30

    def __init__(self, count: int) -> None:
        self._count = max(count, 1)
        self._began = time.monotonic()
        self._shown = 0.0

    def __call__(self, totals: Totals) -> None:
        now = time.monotonic()
        if now - self._shown < 0.1:
            return
        self._shown = now
        full = self._WIDTH * totals.seeds // self._count
        rate = totals.seeds / max(now - self._began, 1e-9)
        left = (self._count - totals.seeds) / rate if rate else 0.0
        sys.stderr.write(
            f"\r\x1b[K[{'#' * full}{'.' * (self._WIDTH - full)}] {totals.seeds:,}/{self._count:,} seeds,"
            f" {totals.failures:,} failed, {rate:.0f} a second, {left:.0f} s left"
        )
        sys.stderr.flush()

    def clear(self) -> None:
        sys.stderr.write("\r\x1b[K")
        sys.stderr.flush()


# ---- One run


def _run_one(arguments: argparse.Namespace, simulation: Simulation, changes: dict[str, object]) -> int:
    seed: int = arguments.seed
    guarded = GuardedSimulation(simulation)
    options = options_with(simulation, seed, changes)
    result = guarded.run(seed, options)
    if guarded.crash:
        sys.stderr.write(guarded.crash)
    if arguments.shrink and not result.failure:
        _say(arguments, f"seed {seed} did not fail: there is nothing to shrink", shrunk=None)
    elif arguments.shrink:
        options = _shrink(arguments, guarded, result, options)
        result = guarded.run(seed, options)
    if arguments.trace is not None or arguments.trace_json is not None:
        result = guarded.run(seed, options, trace=True)
    _print_run(arguments, result)
    if result.trace is None:
        return 1 if result.failure else 0
    if arguments.trace is not None:
        arguments.trace.write_text(trace_html.page(result), encoding="utf-8")
        _say(arguments, f"drawn in {arguments.trace}", trace=str(arguments.trace))
    if arguments.trace_json is not None:
        with arguments.trace_json.open("w", encoding="utf-8", newline="\n") as file:
            file.writelines(trace_file.lines(result))
        _say(arguments, f"written to {arguments.trace_json}", trace_json=str(arguments.trace_json))
    return 1 if result.failure else 0


def _shrink(
    arguments: argparse.Namespace, simulation: Simulation, result: Result, overrides: Mapping[str, object] | None
) -> dict[str, object]:
    """Shrink a failing run, write the options of the smallest one to a file, and return them."""

    def say(text: str) -> None:
        sys.stderr.write(f"{text}\n")

    budget = seconds("--time-budget", arguments.time_budget)
    smallest, options = shrinker.shrink(simulation, result, overrides, time_budget=budget, progress=say)
    name = f"{arguments.protocol.rpartition(':')[2]}-{arguments.seed}.json"
    file = Path(name) if arguments.trace is None else arguments.trace.with_name(name)
    file.write_text(json.dumps(options, indent=1) + "\n", encoding="utf-8")
    words = [
        "python",
        "-m",
        "lab",
        "simulate",
        arguments.protocol,
        "--seed",
        str(arguments.seed),
        "--options",
        str(file),
    ]
    lines = [*shrinker.differences(result.options, smallest.options), f"repeat: {shlex.join(words)}"]
    _say(arguments, "\n".join(lines), shrunk=str(file), repeat=words)
    return options


def _print_run(arguments: argparse.Namespace, result: Result) -> None:
    text = f"seed {result.seed} failed: {result.failure}\n" if result.failure else ""
    text += (
        f"seed {result.seed}: {result.events:,} events in {result.virtual / SECOND:.3f} virtual seconds,"
        f" {result.operations:,} operations, {result.commits:,} commits, digest {result.digest:08x}"
    )
    counts = _counts(result, "event", "operation", "commit")
    _say(
        arguments,
        text,
        seed=result.seed,
        **counts,
        failure=str(result.failure) if result.failure else None,
        digest=f"{result.digest:08x}",
    )
