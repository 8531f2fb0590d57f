"""The registry on simulated ensembles: no healthy instance expires, and consistent reads see acknowledged writes."""

from collections.abc import Callable, Sequence

import pytest
from tests.support.simulation_seeds import passed

from quorate.registry.catalog.tree_cache import TreeCache
from quorate.registry.catalog.writer import _Change
from quorate.registry.health.links import CheckMessage, ReplyCallback
from quorate.registry.health.monitor import HealthMonitor
from quorate.registry.health.witnesses import Witnesses
from quorate.simulation.registry.run import SIMULATION

pytestmark = pytest.mark.slow

FIXED = 12
MEMBERS_FAIL = {
    "enabled": ["silent_client", "node_dies", "node_cut"],
    "faults": 12,
    "ttl": 4_000_000_000,
    "instances": 1,
    "changes": 5,
    "voters": 1,
    "observers": 0,
    "curator": False,
}
"""Options that pause, kill and partition registry members while the ensemble stays healthy."""


def test_fixed_seeds_violate_no_invariant() -> None:
    totals = passed("registry", range(1, FIXED + 1))
    assert totals.seeds == FIXED
    assert totals.operations > 10 * FIXED
    assert {"consistent read", "fault: node_dies", "death judged while a node is at fault"} <= set(totals.probes)


def test_thousand_instances_while_members_die() -> None:
    options = {
        "instances": 1000,
        "duration": 15_000_000_000,
        "ttl": 4_000_000_000,
        "nodes": 3,
        "enabled": ["node_dies"],
    }
    assert SIMULATION.run(1, {**options, "faults": 3, "changes": 5, "curator": False}).failure == ""


def test_last_death_is_checked_after_all_nodes_reconnect() -> None:
    assert SIMULATION.run(814379257946).failure == ""


def test_tracing_does_not_change_the_digest() -> None:
    for seed in (4, 27):
        assert SIMULATION.run(seed, None, True).digest == SIMULATION.run(seed).digest


def _confirm_without_reading(cache: TreeCache, done: Callable[[bool], None]) -> None:
    done(cache.connected)


@pytest.mark.parametrize(
    ("where", "name", "bug", "seeds", "found"),
    [
        (TreeCache, "after", _confirm_without_reading, (2, 5), "consistency"),
        (_Change, "_end_if_synced", _Change._end, (13,), "consistency"),
    ],
)
def test_planted_bugs_are_detected(
    where: type, name: str, bug: Callable[..., None], seeds: Sequence[int], found: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(where, name, bug)
    assert found in {SIMULATION.run(seed).failure.partition(":")[0] for seed in seeds}


_broadcast, _poll, _vouch = Witnesses.broadcast, Witnesses.poll, HealthMonitor.vouch


def _no_witness(witnesses: Witnesses, heartbeat: CheckMessage, witnessed: ReplyCallback) -> None:
    _broadcast(witnesses, heartbeat, lambda _: None)
    witnessed(True)


def _vote_forgotten(health: HealthMonitor, heartbeat: CheckMessage) -> bool:
    health._voted.clear()
    return _vouch(health, heartbeat)


def _no_other_vote(witnesses: Witnesses, expiry: CheckMessage, ttl: int, decided: ReplyCallback) -> None:
    decided(witnesses._vote(expiry))


def _every_vote(witnesses: Witnesses, expiry: CheckMessage, ttl: int, decided: ReplyCallback) -> None:
    witnesses._unwitnessed_until = dict.fromkeys(witnesses._links, witnesses._env.now())
    _poll(witnesses, expiry, ttl, decided)


@pytest.mark.parametrize(
    ("where", "name", "bug", "seeds", "found"),
    [
        (Witnesses, "broadcast", _no_witness, (2, 7), "health"),
        (HealthMonitor, "vouch", _vote_forgotten, (1, 5), "health"),
        (Witnesses, "poll", _no_other_vote, (1, 4), "health"),
        (Witnesses, "poll", _every_vote, (1, 2), "lateness"),
    ],
)
def test_every_expiry_rule_is_necessary(
    where: type, name: str, bug: Callable[..., None], seeds: Sequence[int], found: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert SIMULATION.run(seeds[0], MEMBERS_FAIL).failure == ""
    monkeypatch.setattr(where, name, bug)
    assert any(SIMULATION.run(seed, MEMBERS_FAIL).failure.startswith(found) for seed in seeds)
