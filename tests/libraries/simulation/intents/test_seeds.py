"""Two-phase commit in the store, with full members and coordinators under faults. See ``support.simulation_seeds``."""

import pytest
from tests.support.matrices import few_or_many
from tests.support.simulation_seeds import passed

from lab.simulation.intents.run import SIMULATION

pytestmark = pytest.mark.slow

RARE = 15
"""The seed that covers rare events."""

PROBES = (
    "prepared",
    "committed at once",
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
"""Events that the seeds must reach for the run to be meaningful."""


@few_or_many("seeds", (*range(1, 9), RARE), tuple(range(1, 25)))
def test_fixed_seeds_pass_and_reach_all_probes(seeds: tuple[int, ...]) -> None:
    totals = passed("intents", seeds)
    assert totals.seeds == len(seeds)
    assert [name for name in PROBES if name not in totals.probes] == []
    assert any(name.startswith("dies after prepare") for name in totals.probes)
    assert any(name.startswith("dies before finish") for name in totals.probes)
    assert totals.operations > 20 * len(seeds)


@few_or_many("seeds", (1,), (2, 3))
def test_same_seed_gives_same_run(seeds: tuple[int, ...]) -> None:
    for seed in seeds:
        traced = SIMULATION.run(seed, None, True)
        assert traced.digest == SIMULATION.run(seed).digest, "tracing changed the run"
