"""Batches of seeds on worker processes: totals, failure reports and worker failures."""

import os
from collections.abc import Mapping
from pathlib import Path

import pytest
from tests.servers.unit.simulation.lock_service import FORGETFUL, LOCATION, SIMULATION, LockService
from tests.support.limits import TIMEOUT_S

from lab.simulation.engine.batch import Batch, RunSummary, Totals
from lab.simulation.engine.result import Result
from quorate.errors import QuorateError, UsageError

pytestmark = pytest.mark.slow

BUGGY = range(1, 61)
"""Seeds of which only some fail with the forgetful service."""


def located(name: str) -> str:
    return LOCATION.replace("SIMULATION", name)


def run_here(
    seeds: range, service: LockService = SIMULATION, options: Mapping[str, object] | None = None
) -> list[Result]:
    """Run the seeds in this process, for comparison."""
    return [service.run(seed, options) for seed in seeds]


def run_batch(batch: Batch) -> tuple[list[RunSummary], Totals]:
    summaries: list[RunSummary] = []
    totals = batch.run(summaries.append)
    return summaries, totals


@pytest.mark.parametrize("workers", [1, 3])
def test_totals_are_the_sums_of_the_runs(workers: int) -> None:
    results = run_here(BUGGY)
    summaries, totals = run_batch(Batch(LOCATION, BUGGY, workers=workers))
    assert summaries == []
    assert (totals.seeds, totals.failures) == (len(results), 0)
    assert totals.events == sum(result.events for result in results)
    assert totals.virtual == sum(result.virtual for result in results)
    assert totals.commits == sum(result.commits for result in results)
    assert totals.operations == sum(result.operations for result in results)
    assert totals.recovery == max(result.recovery for result in results)
    crashes = [result.probes["crash"] for result in results]
    assert totals.probes["crash"] == [sum(count > 0 for count in crashes), sum(crashes)]


def test_failures_are_reported_with_the_options_that_repeat_them() -> None:
    expected = {result.seed: result for result in run_here(BUGGY, FORGETFUL) if result.failure}
    assert 0 < len(expected) < len(BUGGY)
    summaries, totals = run_batch(Batch(located("FORGETFUL"), BUGGY, workers=2))
    assert totals.failures == len(expected)
    assert {summary.seed: summary.text for summary in summaries} == {
        seed: result.failure for seed, result in expected.items()
    }
    one = summaries[0]
    again = run_here(range(one.seed, one.seed + 1), FORGETFUL, one.options)[0]
    assert (again.failure, again.digest) == (one.failure, one.digest)


def test_options_override_random_values() -> None:
    _, totals = run_batch(
        Batch(LOCATION, range(1, 20), options={"clients": 1, "requests": 2, "enabled": [], "loss": 0.0})
    )
    assert (totals.seeds, totals.commits) == (19, 38)


def test_stop_after_limits_failures() -> None:
    summaries, totals = run_batch(Batch(located("FORGETFUL"), range(1, 100_000), workers=2, stop_after=3))
    assert len(summaries) >= 3
    assert totals.seeds < 99_999


def test_time_budget_stops_the_batch() -> None:
    _, totals = run_batch(Batch(LOCATION, range(1, 10**9), time_budget=1.0))
    assert 0 < totals.seeds < 10**9 - 1
    assert totals.failures == 0


def test_exception_fails_only_its_seed() -> None:
    summaries, totals = run_batch(Batch(located("EXPLODING"), range(1, 11), workers=2))
    assert [(summary.seed, summary.failure) for summary in summaries] == [(5, "")]
    assert summaries[0].text == "the simulator crashed: ZeroDivisionError: the simulator itself is wrong"
    assert "lock_service.py" in summaries[0].crash
    assert (totals.seeds, totals.failures) == (10, 1)


def test_dead_worker_is_replaced() -> None:
    summaries, totals = run_batch(Batch(located("DYING"), range(1, 11)))
    assert [summary.seed for summary in summaries] == [5]
    assert summaries[0].text == "the simulator crashed: the worker exited with status 9 during this run"
    assert (totals.seeds, totals.failures) == (10, 1)


def test_hanging_run_times_out() -> None:
    summaries, totals = run_batch(Batch(located("HANGING"), range(1, 11), timeout=1.0))
    assert [summary.seed for summary in summaries] == [5]
    assert summaries[0].text == "the simulator crashed: the run timed out after 1 s of real time"
    assert (totals.seeds, totals.failures) == (10, 1)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"client": 2}, "unknown simulation option 'client': expected one of clients"),
        ({"clients": 0}, "simulation option clients: at least one is needed"),
    ],
)
def test_invalid_option_is_a_usage_error(options: Mapping[str, object], message: str) -> None:
    with pytest.raises(UsageError, match=message):
        run_batch(Batch(LOCATION, range(1, 11), workers=2, options=options))


def test_a_simulation_that_cannot_be_loaded_is_named() -> None:
    with pytest.raises(QuorateError, match="No module named 'quorate_nowhere'"):
        run_batch(Batch("quorate_nowhere:SIMULATION", range(1, 11)))


def test_progress_reports_every_seed() -> None:
    seen: list[int] = []
    Batch(LOCATION, range(1, 11)).run(lambda summary: None, lambda totals: seen.append(totals.seeds))
    assert seen == sorted(seen)
    assert seen[-1] == 10


def children() -> set[int]:
    """Return the IDs of this process's children."""
    found: set[int] = set()
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                fields = (entry / "stat").read_text().rpartition(")")[2].split()
            except OSError:
                continue  # The process has exited.
            if int(fields[1]) == os.getpid():
                found.add(int(entry.name))
    return found


def test_no_worker_outlives_an_interrupted_batch() -> None:
    def stop(totals: Totals) -> None:
        if totals.seeds:
            raise KeyboardInterrupt

    before = children()
    with pytest.raises(KeyboardInterrupt):
        Batch(LOCATION, range(1, 10**6), workers=2).run(lambda summary: None, stop)
    assert children() == before


def test_busy_worker_exits_when_its_input_closes() -> None:
    batch = Batch(located("HANGING"), range(1, 11))
    batch._start()
    [worker] = batch._workers
    try:
        assert b"ready" in worker.output.readline()
        worker.assign([4, 5])
        assert b'"seed": 4' in worker.output.readline()
        worker.input.close()
        assert worker.process.wait(TIMEOUT_S) == 0
    finally:
        worker.terminate()
