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
        Bounds(3, transactions=2, epochs=1),
        Bounds(3, transactions=1, crashes=1, epochs=1),
        Bounds(2, transactions=1, crashes=1, disconnects=1, epochs=3),
        Bounds(3, transactions=1, disconnects=1, epochs=1, window=0),
        Bounds(2, transactions=1, crashes=1, epochs=2, elections=True),
        Bounds(**REPLACE),
        Bounds(2, transactions=0, epochs=2, voters=(1,), reconfigs=((1, 2), (2,))),
    ],
    ids=["quiet", "crash", "two members", "snapshots", "elections", "replace a follower", "two reconfigs from boot"],
)
def test_invariants_hold_within_bounds(bounds: Bounds) -> None:
    found = explore(ZabSpace(bounds))
    assert (found.end, found.violation) == ("complete", "")


def test_state_space_covers_recovery() -> None:
    """A state space without recoveries would pass vacuously."""
    space = ZabSpace(Bounds(3, transactions=1, crashes=1, epochs=2))
    assert explore(space).end == "complete"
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


def test_counts_do_not_depend_on_hash_seeds() -> None:
    program = (
        "from quorate.verification.explorer.explorer import Explorer\n"
        "from quorate.verification.explorer.zab import Bounds, ZabSpace\n"
        "space = ZabSpace(Bounds(3, transactions=1, crashes=1, epochs=1))\n"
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


@pytest.mark.parametrize("elections", [False, True])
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


@pytest.mark.parametrize("name", MUTANTS)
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


def test_unmodified_core_passes_with_mutant_bounds() -> None:
    for limits in (QUIET, CRASH):
        assert explore(ZabSpace(Bounds(**limits))).violation == ""
