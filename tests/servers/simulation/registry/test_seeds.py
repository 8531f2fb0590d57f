"""The registry under faults: TTLs, linearizable locks, keys and registrations, restores, Curator and Eureka."""

import pytest
from tests.support.matrices import few_or_many
from tests.support.simulation_seeds import passed

from lab.simulation.registry.run import SIMULATION
from quorate.common.time_units import SECOND

pytestmark = pytest.mark.slow

SHORT_LOG = 10
"""A seed with crashes and a log so short that a restarted member needs a snapshot."""


@few_or_many("seeds", (*range(1, 6), SHORT_LOG), tuple(range(1, 13)))
def test_fixed_seeds_violate_no_invariant(seeds: tuple[int, ...]) -> None:
    totals = passed("registry", seeds)
    assert totals.seeds == len(seeds)
    assert totals.operations > 10 * len(seeds)
    assert {"expired in time under a new leader", "snapshot adopted", "znode imported"} <= set(totals.probes)


def test_locks_keys_and_registrations_are_linearizable_under_partitions() -> None:
    faults = {"enabled": ["partition", "oneway", "server_cut"], "faults": 20, "collisions": False}
    totals = passed("registry", range(1, 5), 0.0, **faults, members=3, requests=400, curator=False, restores=False)
    assert {"history of consul-node: ok", "acquire: True", "lock_and_register: True"} <= set(totals.probes)
    assert "history of consul-node: unknown" not in totals.probes


def test_writes_with_colliding_ids_are_linearizable() -> None:
    options = {"enabled": ["server_cut", "crash"], "faults": 4, "duration": 5 * SECOND, "collisions": True}
    totals = passed("registry", range(1, 3), 0.0, **options, members=3, requests=300, curator=False, restores=False)
    assert {"history of consul-catalog: ok", "create_service: True", "create_check: False"} <= set(totals.probes)
    assert "history of consul-catalog: unknown" not in totals.probes


def test_restores_are_atomic_while_leaders_fail() -> None:
    faults = {"enabled": ["staging"], "faults": 40, "snapshot_entries": 5, "kept_entries": 0}
    totals = passed("registry", range(1, 4), 0.0, **faults, members=3, requests=10, curator=False, restores=True)
    assert {"restored", "leader disturbed during a restore", "snapshot has a staged restore"} <= set(totals.probes)
    assert "history of register: unknown" not in totals.probes


def test_eureka_stays_writable_and_converges() -> None:
    faults = {"enabled": ["partition", "oneway", "server_cut", "crash"], "faults": 20, "eureka": True}
    totals = passed("registry", range(1, 4), 0.0, **faults, members=3, requests=10, curator=False, restores=False)
    assert {"registered with a leader", "registered without a leader"} <= set(totals.probes)


@pytest.mark.soak
def test_thousand_instances_while_members_die() -> None:
    options = {"instances": 1000, "duration": 10 * SECOND, "ttl": 4 * SECOND, "members": 3, "enabled": ["crash"]}
    others = {"faults": 24, "requests": 5, "curator": False, "restores": False, "snapshot_entries": 100_000}
    result = SIMULATION.run(1, options | others)
    assert result.failure == ""
    assert result.probes["fault: crash"]


def test_tracing_does_not_change_the_digest() -> None:
    options = {"curator": True, "restores": True, "duration": 5 * SECOND}
    assert SIMULATION.run(4, options, True).digest == SIMULATION.run(4, options).digest
