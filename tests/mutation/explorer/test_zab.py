"""The Zab state space: the real core is safe, the mutants are not, and the explorer's assumptions hold."""

import os
import subprocess
import sys
from collections import Counter
from typing import Any

import pytest
from tests.mutation.explorer.mutants import CRASH, HANDOVER, MUTANTS, QUIET, REPLACE, mutated

from quorate.consensus.zab.messages import Activate, Diff, Snap, Trunc
from quorate.errors import UsageError
from quorate.verification.explorer.explorer import Exploration, Explorer
from quorate.verification.explorer.zab import Action, Bounds, Effect, Event, World, ZabSpace, freeze
from quorate.verification.explorer.zab_node import LEADING, ZabNode
from quorate.verification.explorer.zab_trace_format import format_trace


def explore(space: ZabSpace, max_states: int = 0) -> Exploration[World, Action]:
    return Explorer(space, max_states=max_states).run()


# ---- Unmodified core


@pytest.mark.parametrize(
    "bounds",
    [
        Bounds(**QUIET),
        Bounds(3, transactions=2, epochs=1),
        pytest.param(Bounds(3, transactions=1, crashes=1, epochs=1), marks=pytest.mark.soak),
        pytest.param(Bounds(2, transactions=1, crashes=1, disconnects=1, epochs=3), marks=pytest.mark.soak),
        pytest.param(Bounds(3, transactions=1, disconnects=1, epochs=1, window=0), marks=pytest.mark.soak),
        Bounds(2, transactions=1, crashes=1, epochs=2, elections=True),
        Bounds(**REPLACE),
        Bounds(2, transactions=0, epochs=2, voters=(1,), reconfigs=((1, 2), (2,))),
    ],
    ids=[
        "quiet",
        "two writes",
        "crash",
        "two members",
        "snapshots",
        "elections",
        "replace a follower",
        "two reconfigs from boot",
    ],
)
def test_invariants_hold_within_bounds(bounds: Bounds) -> None:
    found = explore(ZabSpace(bounds))
    assert (found.end, found.violation) == ("complete", "")


def test_crash_is_safe_and_covers_recovery() -> None:
    """A state space without recoveries would pass vacuously."""
    space = ZabSpace(Bounds(**CRASH))
    found = explore(space)
    assert (found.end, found.violation) == ("complete", "")
    assert {Diff, Trunc} <= {type(message) for message in space.messages}
    assert any(view.established and view.epoch == 2 and view.applied for view in space.views)
    assert any(view.serving and view.epoch == 2 and view.applied for view in space.views)
    # The second epoch truncated an unapplied entry of the first.
    assert any(view.serving and view.epoch == 2 and not view.history for view in space.views)


def test_handover_is_safe_and_covers_each_outcome_of_a_reconfig() -> None:
    space = ZabSpace(Bounds(**HANDOVER))
    found = explore(space)
    assert (found.end, found.violation) == ("complete", "")
    assert Activate in {type(message) for message in space.messages}
    # The new voter leads, the old one leads again without the change, or it recovers the pending change.
    assert {view.active.voters for view in space.views if view.established and view.epoch == 2} == {(1,), (2,)}
    assert any(view.role == LEADING and view.epoch == 2 and view.pending for view in space.views)


@pytest.mark.soak
@pytest.mark.parametrize(
    "limits",
    [HANDOVER | {"transactions": 1}, REPLACE | {"transactions": 0, "crashes": 1, "epochs": 2}],
    ids=["handover during a write", "replace a follower with a crash"],
)
def test_invariants_hold_for_larger_reconfigs(limits: dict[str, Any]) -> None:
    found = explore(ZabSpace(Bounds(**limits)))
    assert (found.end, found.violation) == ("complete", "")


def test_leader_without_commit_log_sends_snapshots() -> None:
    space = ZabSpace(Bounds(3, transactions=2, epochs=1, window=0))
    assert explore(space).end == "complete"
    assert any(isinstance(message, Snap) and message.snapshot for message in space.messages)
    assert any(view.serving and len(view.applied) == 2 for view in space.views)


@pytest.mark.parametrize("members", [2, pytest.param(3, marks=pytest.mark.soak)])
def test_counts_do_not_depend_on_hash_seeds(members: int) -> None:
    program = (
        "from quorate.verification.explorer.explorer import Explorer\n"
        "from quorate.verification.explorer.zab import Bounds, ZabSpace\n"
        f"space = ZabSpace(Bounds({members}, transactions=1, crashes=1, epochs=1))\n"
        "found = Explorer(space).run()\n"
        "print(found.generated, found.levels, space.local_steps, len(space.nets))\n"
    )
    path = os.pathsep.join(entry for entry in sys.path if entry)
    outputs = [
        subprocess.run(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONHASHSEED": seed, "PYTHONPATH": path},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for seed in ("1", "2")
    ]
    assert outputs[0]
    assert outputs[0] == outputs[1]


FORMS_MAX = 5


class ComparingSpace(ZabSpace):
    """A state space that runs each event on several concrete forms of a member's state, not only the first."""

    def __init__(self, bounds: Bounds) -> None:
        self.forms: dict[int, list[bytes]] = {}
        self.compared: set[tuple[int, Event, int]] = set()
        super().__init__(bounds)

    def _effect(self, number: int, event: Event) -> Effect:
        first = super()._effect(number, event)
        for index, form in enumerate(self.forms[number]):
            if (number, event, index) in self.compared:
                continue
            self.compared.add((number, event, index))
            other = self.run(form, event)
            assert (other.node, other.sends, other.closes, other.error) == (
                first.node,
                first.sends,
                first.closes,
                first.error,
            ), f"members in equal states handle {event} differently"
        return first

    def intern(self, node: ZabNode) -> int:
        number = super().intern(node)
        forms = self.forms.setdefault(number, [])
        if len(forms) < FORMS_MAX:
            form = freeze(node)
            if form not in forms:
                forms.append(form)
        return number


@pytest.mark.parametrize("elections", [pytest.param(False, marks=pytest.mark.soak), True])
def test_members_in_equal_states_behave_equally(elections: bool) -> None:
    """The forms differ in tokens, clocks and dead fields, which ``state`` omits. Their behaviour must not differ."""
    space = ComparingSpace(Bounds(2, transactions=1, crashes=1, disconnects=1, epochs=3, elections=elections))
    assert explore(space, max_states=10_000).violation == ""
    assert len(space.compared) > 5_000


def test_members_in_equal_states_behave_equally_during_reconfigs() -> None:
    space = ComparingSpace(Bounds(**HANDOVER | {"reconfigs": ((1, 2), (2,))}))
    assert explore(space, max_states=6_000).violation == ""
    assert any(view.active.voters == (2,) for view in space.views)


@pytest.mark.parametrize(
    ("limits", "words"),
    [
        ({"members": 0}, "members must be from 1 to 7, not 0"),
        ({"epochs": 0}, "epochs must be from 1"),
        ({"reconfigs": ((),)}, "voters must be different members from 1 to 3"),
        ({"voters": (1, 1)}, "voters must be different members from 1 to 3"),
        ({"crashes": -1}, "crashes must be from 0"),
        ({"transactions": 256}, "transactions must be from 0 to 255"),
    ],
)
def test_invalid_bounds_are_rejected(limits: dict[str, Any], words: str) -> None:
    with pytest.raises(UsageError, match=words):
        Bounds(**limits)


# ---- Mutants


LONG_SEARCHES = {
    "acknowledges NEWLEADER before its history is durable",
    "leads on against a more recent history",
    "counts an ACKEPOCH of -1",
    "accepts an older epoch",
    "forgets the current epoch over a restart",
    "skips TRUNC",
    "commits its own tail",
    "delivers before UPTODATE",
}
"""The mutants that only ``make soak`` runs."""


def test_each_invariant_has_a_mutant_in_ci() -> None:
    assert MUTANTS.keys() >= LONG_SEARCHES
    invariants = {name: invariant for name, (_, _, invariant) in MUTANTS.items()}
    assert {invariants[name] for name in MUTANTS.keys() - LONG_SEARCHES} == set(invariants.values())


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=pytest.mark.soak if name in LONG_SEARCHES else ()) for name in MUTANTS]
)
def test_mutant_yields_shortest_counterexample(name: str) -> None:
    patches, limits, invariant = MUTANTS[name]
    with mutated(*patches):
        space = ZabSpace(Bounds(**limits))
        found = explore(space)
        assert found.violation.partition(":")[0] == invariant
        assert found.trace is not None
        if limits is QUIET:
            shorter = Explorer(ZabSpace(Bounds(**limits)), max_depth=len(found.trace.steps)).run()
            assert (shorter.end, shorter.violation) == ("depth", "")
        state = found.trace.initial
        for step in found.trace.steps:
            assert step in space.successors(state)
            state = step[1]
        counterexample = format_trace(space, found.trace, found.violation)
    causes = Counter(lines[0].split()[0] for row in counterexample.rows for lines in row.lines.values())
    assert causes["<-"] == sum(len(row.arrows) for row in counterexample.rows)
    assert "reconfigs" in limits or causes["<-"] > 5  # the others start at boot
    assert len(counterexample.rows) == len(found.trace.steps)
