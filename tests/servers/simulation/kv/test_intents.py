"""Checks the isolation of prepared transactions on random sequences of commands."""

from collections.abc import Sequence
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.servers.unit.kv.intents import commit, finish, prepare, put, restored

from lab.simulation.paxos.digest import digest_of
from quorate.servers.kv.protocol.commands import (
    ABSENT,
    DELETE,
    DELETE_RANGE,
    EXISTS,
    LOCKED,
    OK,
    PREPARED,
    UNCHANGED,
    VERSION,
    Condition,
    Write,
)
from quorate.servers.kv.protocol.results import Result
from quorate.servers.kv.store import intents
from quorate.servers.kv.store.state_machine import KvStateMachine

pytestmark = pytest.mark.slow

KEYS = st.sampled_from([b"a", b"b", b"c", b"d"])


RANGES = st.tuples(st.sampled_from([b"a", b"b", b"c"]), st.sampled_from([b"b", b"c", b"d", b"e"])).filter(
    lambda found: found[0] < found[1]
)


CONDITIONS = st.one_of(
    st.builds(lambda key, number: Condition(VERSION, key, number), KEYS, st.integers(0, 2)),
    st.builds(lambda key: Condition(EXISTS, key), KEYS),
    st.builds(lambda key: Condition(ABSENT, key), KEYS),
    st.builds(lambda bounds, back: (bounds, back), RANGES, st.integers(0, 2)),
)


WRITES = st.lists(
    st.one_of(st.builds(put, KEYS, st.binary(min_size=1, max_size=2)), st.builds(lambda key: Write(DELETE, key), KEYS)),
    max_size=2,
    unique_by=lambda write: write.key,
)


READS = st.lists(st.one_of(st.builds(lambda key: (key, None), KEYS), RANGES), max_size=1)


STEPS = st.one_of(
    st.tuples(st.just("commit"), st.lists(CONDITIONS, max_size=2), WRITES, READS),
    st.tuples(st.just("prepare"), st.integers(1, 4), st.lists(CONDITIONS, max_size=2), WRITES),
    st.tuples(st.just("finish"), st.integers(1, 4), st.booleans()),
    st.tuples(st.just("delete range"), RANGES),
)


def conditions_at(machine: KvStateMachine, drawn: Sequence[Any]) -> list[Condition]:
    """Build conditions from drawn values. Range conditions get a recent revision; nothing is ever compacted."""
    found = []
    for each in drawn:
        if isinstance(each, Condition):
            found.append(each)
        else:
            (start, end), back = each
            found.append(Condition(UNCHANGED, start, max(machine.store.revision - back, 0), end))
    return found


def observed(found: Result) -> object:
    """Return what the client of a commit observes, except for revisions, which depend on other commits."""
    shown = [[(item.key, item.value, item.version) for item in items] for items in found.items]
    return found.status, found.numbers, shown, [(entry.key, entry.version) for entry in found.conflicts]


@settings(max_examples=400)
@given(st.lists(STEPS, max_size=25))
# each step has one of the shapes in STEPS
def test_unblocked_commit_is_independent_of_pending_outcomes(steps: list[tuple]) -> None:  # type: ignore[type-arg]
    machine = KvStateMachine()
    expected: dict[bytes, list[Condition]] = {}
    for kind, *rest in steps:
        if kind == "finish":
            number, committed = rest
            id_ = b"%d" % number
            intent = machine.locks.intents.get(id_)
            if intent is not None:
                # The conditions that held at prepare time still hold.
                probe = restored(machine)
                probe.locks = intents.Locks()
                assert commit(probe, expected[id_], []).status == OK
            finish(machine, id_, committed)
            continue
        if kind == "prepare":
            number, drawn, writes = rest
            conditions = conditions_at(machine, drawn)
            if not conditions and not writes:
                continue
            if prepare(machine, b"%d" % number, conditions, writes).numbers[:1] == [PREPARED]:
                expected.setdefault(b"%d" % number, conditions)
            continue
        if kind == "commit":
            drawn, writes, reads = rest
            conditions = conditions_at(machine, drawn)
        else:
            conditions, writes, reads = [], [Write(DELETE_RANGE, *rest[0])], []
        after = [restored(machine) for _ in range(2)]
        for committed, other in zip((True, False), after, strict=True):
            for id_ in list(other.locks.intents):
                finish(other, id_, committed)
        found = commit(machine, conditions, writes, reads)
        if found.status != LOCKED:
            assert [observed(commit(other, conditions, writes, reads)) for other in after] == [observed(found)] * 2
        assert digest_of(restored(machine)) == digest_of(machine)
