"""Transactions over shards by whole members and coordinators under faults. See ``support.simulating``."""

from tests.support.simulating import passed

from quorate.simulation.shards.run import SIMULATION

FIXED = (*range(1, 25), 35)
"""The last one comes across what is rare."""

PROBES = (
    "prepared",
    "committed at once",
    "a reader meets an intent",
    "a reader finishes an intent",
    "a writer meets an intent",
    "a writer waits in vain",
    "recovery aborted",
    "recovery committed",
    "forgotten",
    "sleeps",
    "snapshot adopted",
    "txn ok",
    "told fail",
)
"""What a batch of seeds must have come across, or it shows little."""


def test_fixed_seeds_keep_every_promise_and_come_across_everything() -> None:
    totals = passed("shards", FIXED)
    assert totals.seeds == len(FIXED)
    assert [name for name in PROBES if name not in totals.probes] == []
    assert any(name.startswith("dies after prepare") for name in totals.probes)
    assert any(name.startswith("dies before finish") for name in totals.probes)
    assert totals.operations > 20 * len(FIXED)


def test_one_seed_gives_one_run() -> None:
    for seed in (1, 2, 3):
        traced = SIMULATION.run(seed, None, True)
        assert traced.digest == SIMULATION.run(seed).digest, "a trace changes the run"
