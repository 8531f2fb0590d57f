"""Whole Kafka nodes under faults. See ``support.simulating``."""

from tests.support.simulating import found_again, passed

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
"""What a batch of seeds must have come across, or it shows little."""


def test_fixed_seeds_keep_every_promise_and_come_across_everything() -> None:
    totals = passed("kafka", range(1, FIXED + 1))
    assert totals.seeds == FIXED
    assert [name for name in PROBES if name not in totals.probes] == []
    assert totals.operations > 100 * FIXED


def test_runs_that_found_a_bug_keep_every_promise() -> None:
    found_again("kafka")


def test_one_seed_gives_one_run() -> None:
    traced = SIMULATION.run(2, None, True)
    assert traced.digest == SIMULATION.run(2).digest, "a trace changes the run"
