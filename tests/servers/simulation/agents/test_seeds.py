"""Consul agents and their servers under faults: registrations, liveness, sessions, locks and forwarded writes."""

import pytest
from tests.support.simulation_seeds import passed

from lab.simulation.agents.run import SIMULATION

pytestmark = pytest.mark.slow

FIXED = (3, 17, 50)


def test_fixed_seeds_violate_no_invariant() -> None:
    totals = passed("agents", FIXED)
    assert totals.seeds == len(FIXED)
    assert {"change acknowledged", "lock acquired", "node failed", "session ended with its node"} <= set(totals.probes)


def test_tracing_does_not_change_the_digest() -> None:
    options = {"duration": 5_000_000_000}
    assert SIMULATION.run(3, options, True).digest == SIMULATION.run(3, options).digest
