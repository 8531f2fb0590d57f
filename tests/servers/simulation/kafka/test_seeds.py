"""Runs the Kafka simulation, with whole nodes under faults, on fixed seeds."""

import pytest
from tests.support.simulation_seeds import passed

from lab.simulation.kafka import options
from lab.simulation.kafka.run import SIMULATION, Run
from quorate.common.time_units import MILLISECOND, SECOND

pytestmark = pytest.mark.slow

FIXED = 12

PROBES = (
    "a consumer goes on from its committed offsets",
    "a node stops cleanly",
    "a producer gives up",
    "fault: bit_rot",
    "fault: blackout",
    "fault: liar",
    "fault: power",
    "fault: reassign",
    "fault: wipe",
    "offsets are committed",
    "stopped by its disk",
)
"""The probes that the fixed seeds must hit. Otherwise the seeds cover too little."""


def test_fixed_seeds_pass_and_hit_every_probe() -> None:
    totals = passed("kafka", range(1, FIXED + 1))
    assert totals.seeds == FIXED
    assert [name for name in PROBES if name not in totals.probes] == []
    assert totals.operations > 100 * FIXED


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.soak)])
def test_seeds_pass_with_separate_controllers(seed: int) -> None:
    """One seed in five draws this topology, but none of the fixed ones does."""
    result = SIMULATION.run(seed, {"apart": True, "enabled": ["crash", "rolling", "reassign"], "faults": 8})
    assert not result.failure


def test_concurrent_transactions_without_pauses_survive_changes_of_leaders() -> None:
    """Seeds draw at most two transactional producers, which pause. Here requests are held and writes are delayed."""
    idle = {"producers": 1, "consumers": 0, "members": 0, "assigned": 0}
    load = {"transactors": 6, "think": MILLISECOND, "delay": 3 * MILLISECOND, "duration": 2 * SECOND}
    result = SIMULATION.run(1, {**idle, **load, "old_transactors": 3, "enabled": ["crash", "prefer"], "faults": 4})
    assert not result.failure


def test_older_epochs_commit_only_the_partitions_that_a_member_has_kept() -> None:
    idle = {"producers": 1, "consumers": 0, "transactors": 0, "members": 0, "nodes": 3, "apart": False}
    load = {"assigned": 3, "partitions": 3, "think": 20 * MILLISECOND, "duration": 4 * SECOND}
    result = SIMULATION.run(1, {**idle, **load, "enabled": ["crash", "prefer"], "faults": 3})
    assert not result.failure
    assert result.probes["a commit with an older epoch is accepted"]
    assert result.probes["a member commits a partition that it has revoked"]


@pytest.mark.parametrize("apart", [False, True], ids=["combined", "separate"])
def test_cluster_without_faults_logs_no_warning(apart: bool, caplog: pytest.LogCaptureFixture) -> None:
    load = {"producers": 3, "consumers": 1, "transactors": 1, "members": 1, "assigned": 1, "duration": 3 * SECOND}
    run = Run(3, options.complete(3, {**load, "apart": apart, "enabled": [], "faults": 0}), False)
    run.execute()
    assert not run.world.failure
    assert run.world.commits
    assert caplog.text == ""


def test_same_seed_gives_the_same_run() -> None:
    traced = SIMULATION.run(2, None, True)
    assert traced.digest == SIMULATION.run(2).digest, "tracing must not change the run"
