"""Shared helpers for simulation tests: fixed seeds on all CPUs, and fresh seeds within a time budget.

A failure names its seed. ``python -m lab simulate PROTOCOL --seed N --trace out.html`` replays and renders it.
QUORATE_SEEDS=A..B selects the fresh seeds.
"""

import os
from collections.abc import Iterable

from tests.support import soaking

from lab.commands.simulate import parse_seeds
from lab.simulation.engine.batch import Batch, RunSummary, Totals
from lab.simulation.protocols import location
from quorate.runtime.process import syscalls

_FRESH_SPAN = 10**9


def passed(protocol: str, seeds: Iterable[int], time_budget: float = 0.0, **options: object) -> Totals:
    """Run the seeds and assert that none fails. ``options`` override those that each seed draws."""
    failures: list[str] = []

    def report(summary: RunSummary) -> None:
        failures.append(f"seed {summary.seed}: {summary.failure or summary.crash}")

    workers = syscalls.cpu_count()
    totals = Batch(location(protocol), seeds, workers=workers, options=options, time_budget=time_budget).run(report)
    assert not failures, "\n".join(failures)
    return totals


def fresh(protocol: str, seconds: float) -> str:
    """Run consecutive seeds from ``soaking.seed()``, or those in QUORATE_SEEDS. Return a one-line summary."""
    given = os.environ.get("QUORATE_SEEDS")
    if given:
        return f"{protocol}: {passed(protocol, parse_seeds(given)[0]).seeds:,} seeds, {given}"
    first = soaking.seed()
    totals = passed(protocol, range(first, first + _FRESH_SPAN), seconds)
    assert totals.seeds, f"no seed from {first} completed in {seconds:g} s"
    injected = sum(often for name, (often, _) in totals.probes.items() if name.startswith("fault: "))
    return f"{protocol}: {totals.seeds:,} seeds from {first} on, {injected:,} faults, {totals.operations:,} operations"
