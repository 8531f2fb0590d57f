"""Runs the Kafka simulation, with whole nodes under faults, on fixed seeds."""

from tests.support.simulation_seeds import found_again, passed

from quorate.simulation.kafka.run import SIMULATION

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


def test_regression_seeds_pass() -> None:
    found_again("kafka")


def test_same_seed_gives_the_same_run() -> None:
    traced = SIMULATION.run(2, None, True)
    assert traced.digest == SIMULATION.run(2).digest, "tracing must not change the run"
