"""Real sentinels that monitor simulated Redis servers under injected faults, with fixed seeds."""

from collections.abc import Sequence

import pytest
from tests.support.matrices import few_or_many
from tests.support.simulation_seeds import passed

from lab.simulation.sentinel.run import SIMULATION
from quorate.common.time_units import SECOND

pytestmark = pytest.mark.slow

PROBES = (
    "+odown",
    "+elected-leader",
    "+promoted-slave",
    "+slave-reconf-done",
    "+config-update-from",
    "+convert-to-slave",
    "+reboot",
    "-in-sync",
    "an order is late",
    "overridden by SENTINEL RECOVER",
    "fault: absence",
    "fault: rollback",
    "fault: isolated",
    "fault: liar",
    "fault: switchover",
    "fault: rogue_client",
    "lost what was acknowledged",
)
"""The probes that the fixed seeds must hit to give meaningful coverage."""


@few_or_many("seeds", (1, 2, 3, 4, 5, 11), range(1, 13))
def test_fixed_seeds_pass_and_hit_every_probe(seeds: Sequence[int]) -> None:
    totals = passed("sentinel", seeds)
    assert totals.seeds == len(seeds)
    assert [name for name in PROBES if name not in totals.probes] == []
    assert totals.operations > 100 * len(seeds)


@pytest.mark.parametrize("seed", [pytest.param(1, marks=pytest.mark.soak), 3])
def test_master_by_host_name_under_resolver_faults(seed: int) -> None:
    result = SIMULATION.run(seed, {"hostnames": True, "enabled": ["resolver", "crash", "reset"], "faults": 20})
    assert not result.failure
    assert "fault: resolver" in result.probes


def test_runs_are_deterministic() -> None:
    options = {"down_after": SECOND}  # Shorter timeouts only add heartbeats.
    traced = SIMULATION.run(2, options, True)
    assert traced.digest == SIMULATION.run(2, options).digest, "tracing changed the run"
