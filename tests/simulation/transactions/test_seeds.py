"""Simulates two-phase commit under faults. See ``support.simulation_seeds``."""

import pytest
from tests.mutation.bugs import bugs
from tests.support.simulation_seeds import found_again, passed

from quorate.simulation.transactions.run import SIMULATION

FIXED = (*range(1, 51), 65, 72, 73, 112)
"""The last seeds cover rare events."""

PROBES = (
    "prepared and committed",
    "prepared and rolled back",
    "told committed",
    "told aborted",
    "told doubt",
    "recovery committed",
    "recovery aborted",
    "left to recovery",
    "forgotten",
    "heuristic, commit",
    "heuristic, abort",
    *[f"fault: {fault}" for fault in ("die", "sleep", "crash", "store_away", "by_hand")],
    *[f"{what} {point}" for what in ("die", "sleep") for point in ("before decide", "after commit", "before prepare")],
)
"""Events that the seeds must reach for the run to be meaningful."""


def test_fixed_seeds_are_atomic_and_reach_all_probes() -> None:
    totals = passed("txn", FIXED)
    missing = [probe for probe in PROBES if probe not in totals.probes]
    assert not missing


def test_regression_runs_pass_and_still_detect_their_bug() -> None:
    found_again("txn")
    with (
        bugs("txn")["forgotten-means-aborted"].applied(),
        pytest.raises(AssertionError, match="got 'aborted', but the branches are"),
    ):
        found_again("txn")


@pytest.mark.parametrize(
    "seeds", [range(1, 5), pytest.param(range(5, 500), marks=pytest.mark.soak)], ids=["few", "many"]
)
def test_mysql_in_place_of_mariadb(seeds: range) -> None:
    for seed in seeds:
        assert not SIMULATION.run(seed, {"mysql": True}).failure, seed


def test_same_seed_gives_same_run() -> None:
    first, second = SIMULATION.run(7), SIMULATION.run(7)
    assert (first.digest, first.events, dict(first.probes)) == (second.digest, second.events, dict(second.probes))
    scheduled = SIMULATION.run(7, dict(first.options))
    assert scheduled.digest == first.digest
