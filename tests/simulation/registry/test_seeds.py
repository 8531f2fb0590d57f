"""The service registry over simulated ensembles: no healthy instance expires, and no consistent read misses what was acknowledged."""

from collections.abc import Callable, Sequence

import pytest
from tests.support.simulating import found_again, passed

from quorate.registry.catalog.tree_cache import TreeCache
from quorate.registry.catalog.writer import _Change
from quorate.registry.health.links import CheckMessage, ReplyCallback
from quorate.registry.health.monitor import HealthMonitor
from quorate.registry.health.witnesses import Witnesses
from quorate.simulation.registry.run import SIMULATION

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
"""Members of the registry are paused, killed and cut off, over a sound ensemble."""


def test_fixed_seeds_keep_every_promise() -> None:
    totals = passed("registry", range(1, FIXED + 1))
    assert totals.seeds == FIXED
    assert totals.operations > 10 * FIXED
    assert {"consistent read", "fault: node_dies", "death judged while a node is at fault"} <= set(totals.probes)


def test_runs_that_found_a_bug() -> None:
    found_again("registry")


def test_a_thousand_instances_at_once_while_members_die() -> None:
    options = {
        "instances": 1000,
        "duration": 15_000_000_000,
        "ttl": 4_000_000_000,
        "nodes": 3,
        "enabled": ["node_dies"],
    }
    assert SIMULATION.run(1, {**options, "faults": 3, "changes": 5, "curator": False}).failure == ""


def test_the_last_death_is_judged_once_all_nodes_have_a_server_again() -> None:
    assert SIMULATION.run(814379257946).failure == ""


def test_a_trace_changes_nothing() -> None:
    for seed in (4, 27):
        assert SIMULATION.run(seed, None, True).digest == SIMULATION.run(seed).digest


def _confirmed_unseen(mirror: TreeCache, done: Callable[[bool], None]) -> None:
    done(mirror.connected)


@pytest.mark.parametrize(
    ("where", "name", "bug", "seeds", "found"),
    [
        (TreeCache, "after", _confirmed_unseen, (2, 5), "consistency"),
        (_Change, "_end_if_synced", _Change._end, (13,), "consistency"),
    ],
)
def test_bugs_that_are_planted_are_found(
    where: type, name: str, bug: Callable[..., None], seeds: Sequence[int], found: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(where, name, bug)
    assert found in {SIMULATION.run(seed).failure.partition(":")[0] for seed in seeds}


_tell, _poll, _vouch = Witnesses.broadcast, Witnesses.poll, HealthMonitor.vouch


def _no_witness(witnesses: Witnesses, heartbeat: CheckMessage, witnessed: ReplyCallback) -> None:
    _tell(witnesses, heartbeat, lambda _: None)
    witnessed(True)


def _vote_forgotten(health: HealthMonitor, heartbeat: CheckMessage) -> bool:
    health._voted.clear()
    return _vouch(health, heartbeat)


def _no_other_vote(witnesses: Witnesses, expiry: CheckMessage, ttl: int, decided: ReplyCallback) -> None:
    decided(witnesses._vote(expiry))


def _every_vote(witnesses: Witnesses, expiry: CheckMessage, ttl: int, decided: ReplyCallback) -> None:
    witnesses._alone = dict.fromkeys(witnesses._links, witnesses._env.now())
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
def test_each_rule_of_expiry_is_needed(
    where: type, name: str, bug: Callable[..., None], seeds: Sequence[int], found: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert SIMULATION.run(seeds[0], MEMBERS_FAIL).failure == ""
    monkeypatch.setattr(where, name, bug)
    assert any(SIMULATION.run(seed, MEMBERS_FAIL).failure.startswith(found) for seed in seeds)
