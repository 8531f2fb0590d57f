"""Whole searches of simulated applications give the verdicts in ``traces/``, in that order.

After you change the search, run these tests with ``QUORATE_REWRITE=1``, and check that you can explain the diff.
"""

import os
from pathlib import Path

import pytest
from tests.explore.support import programs
from tests.explore.support.simulation import Program, Simulation

from quorate.explore.explain.findings import Result, Verdict

TRACES = Path(__file__).with_name("traces")
ORDERS = Program({"order": programs.enqueue})
APPLICATIONS = {
    "atomic_counter": {"web": Program({"count": programs.increment})},
    "lost_update": {"web": Program({"count": programs.read_then_write("count")})},
    "retried_increment": {"web": Program({"count": programs.increment_with_retry})},
    "dual_write": {"web": Program({"pay": programs.write_twice})},
    "lost_job": {"web": ORDERS, "worker": programs.polling(programs.take_then_ship)},
    "leased_job": {"web": ORDERS, "worker": programs.polling(programs.ship_under_lease)},
    "doubled_timer": {
        "web": Program({"remind": programs.remind_later}),
        "worker": programs.polling(programs.send_due_reminder),
    },
}


def trace_of(simulation: Simulation, result: Result) -> str:
    lines = []
    for outcome in result.outcomes:
        detail = outcome.symptom if outcome.verdict is Verdict.WRONG else outcome.failure
        lines.append(f"{outcome}: {outcome.verdict.value}" + (f" ({detail})" if detail else ""))
    lines += [f"finding {finding.number}: {finding.outcome}" for finding in result.findings]
    lines += [f"gap: {gap}" for gap in result.gaps]
    starts = ", ".join(f"{count} of {app}" for app, count in simulation.starts.items())
    lines.append(f"{'complete' if result.is_complete else 'incomplete'}; starts: {starts}")
    return "\n".join(lines) + "\n"


@pytest.mark.parametrize("name", APPLICATIONS)
def test_a_search_gives_its_trace(name: str, tmp_path: Path) -> None:
    simulation = Simulation(APPLICATIONS[name])
    trace = trace_of(simulation, simulation.search(tmp_path))
    if os.environ.get("QUORATE_REWRITE"):
        (TRACES / f"{name}.txt").write_text(trace)
    assert trace == (TRACES / f"{name}.txt").read_text()


@pytest.mark.parametrize("name", APPLICATIONS)
def test_actions_and_recorded_requests_give_the_same_findings(name: str, tmp_path: Path) -> None:
    def findings(*, is_recorded: bool) -> set[tuple[str, str]]:
        result = Simulation(APPLICATIONS[name], is_recorded=is_recorded).search(tmp_path)
        assert result.is_complete
        return {(found.outcome.cause.anomaly.name, found.outcome.cause.place) for found in result.findings}

    assert findings(is_recorded=True) == findings(is_recorded=False)


@pytest.mark.parametrize("name", ["lost_update", "lost_job"])
def test_several_jobs_give_the_same_verdicts(name: str, tmp_path: Path) -> None:
    def verdicts(jobs: int) -> dict[str, bool]:
        result = Simulation(APPLICATIONS[name]).search(tmp_path, jobs=jobs, processors=jobs)
        assert result.is_complete
        return {str(outcome): outcome.verdict is Verdict.WRONG for outcome in result.outcomes}

    assert verdicts(jobs=3) == verdicts(jobs=1)
