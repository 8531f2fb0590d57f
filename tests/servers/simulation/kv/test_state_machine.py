"""Compares the key-value state machine with a naive model on random commits."""

from collections.abc import Sequence

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.servers.unit.kv.machines import KEYS, apply_one, commit, copy

from lab.simulation.paxos.digest import digest_of
from quorate.errors import RemoteProtocolError
from quorate.servers.kv.protocol import commands, validation
from quorate.servers.kv.protocol.commands import (
    ABSENT,
    CONFLICT,
    DELETE,
    DELETE_RANGE,
    EXISTS,
    MODIFIED,
    OK,
    PUT,
    UNCHANGED,
    VALUE,
    VERSION,
    Condition,
    Write,
    pack_command,
)
from quorate.servers.kv.store.state_machine import KvStateMachine

pytestmark = pytest.mark.slow

State = dict[bytes, tuple[bytes, int, int, int]]
"""Maps each key to its value, version, creation revision and modification revision."""


class Model:
    """A naive reference model that keeps a full copy of the state for every revision."""

    def __init__(self) -> None:
        self.states: list[State] = [{}]
        self.last: dict[bytes, int] = {}
        """The revision of each key's last change or deletion."""
        self.compacted = 0

    @property
    def revision(self) -> int:
        return len(self.states) - 1

    def holds(self, condition: Condition) -> bool:
        state = self.states[-1]
        found = state.get(condition.key)
        if condition.kind == VERSION:
            return (found[1] if found else 0) == condition.number
        if condition.kind == MODIFIED:
            return (found[3] if found else 0) == condition.number
        if condition.kind == EXISTS:
            return found is not None
        if condition.kind == ABSENT:
            return found is None
        if condition.kind == VALUE:
            return found is not None and found[0] == condition.value
        # A compacted revision cannot be distinguished from a changed range.
        return condition.number >= self.compacted and all(
            at <= condition.number
            for key, at in self.last.items()
            if key >= condition.key and (not condition.value or key < condition.value)
        )

    def commit(self, conditions: Sequence[Condition], writes: Sequence[Write]) -> list[int] | None:
        if not all(self.holds(condition) for condition in conditions):
            return None
        state, revision, numbers = dict(self.states[-1]), self.revision + 1, []
        for write in writes:
            if write.kind == PUT:
                _, version, created, _ = state.get(write.key, (b"", 0, revision, 0))
                state[write.key] = (write.value, version + 1, created, revision)
                self.last[write.key] = revision
                numbers.append(version + 1)
                continue
            end = write.value if write.kind == DELETE_RANGE else write.key + b"\0"
            gone = [key for key in state if key >= write.key and (not end or key < end)]
            for key in gone:
                del state[key]
                self.last[key] = revision
            numbers.append(len(gone))
        if revision in self.last.values():
            self.states.append(state)
        return numbers


keys = st.sampled_from(KEYS)
values = st.binary(max_size=6)


conditions = st.one_of(
    st.builds(Condition, st.sampled_from((VERSION, MODIFIED)), keys, st.integers(0, 6)),
    st.builds(Condition, st.sampled_from((EXISTS, ABSENT)), keys),
    st.builds(lambda key, value: Condition(VALUE, key, 0, value), keys, values),
    st.builds(
        lambda key, end, number: Condition(UNCHANGED, key, number, end),
        keys,
        st.sampled_from([b"", *KEYS]),
        st.integers(0, 9),
    ),
)


writes = st.one_of(
    st.builds(lambda key, value: Write(PUT, key, value), keys, values),
    st.builds(lambda key: Write(DELETE, key), keys),
    st.builds(lambda key, end: Write(DELETE_RANGE, key, end), keys, st.sampled_from([b"", *KEYS])),
)


commits = st.tuples(st.lists(conditions, max_size=2), st.lists(writes, max_size=3))


@settings(max_examples=300)
@given(st.lists(commits, max_size=25), st.data())
def test_commits_and_historical_reads_match_model(
    steps: list[tuple[list[Condition], list[Write]]], data: st.DataObject
) -> None:
    model, machine = Model(), KvStateMachine()
    batch: list[bytes] = []
    other = KvStateMachine()
    for number, (wanted, todo) in enumerate(steps):
        command = commit(wanted, todo)
        try:
            validation.check(command)
        except RemoteProtocolError:
            continue  # The command writes a key twice or has overlapping ranges.
        batch.append(command)
        expected = model.commit(wanted, todo)
        result = apply_one(machine, command)
        assert result.revision == model.revision
        if expected is None:
            assert result.status == CONFLICT
            for found in result.conflicts:
                if wanted[found.part].kind != UNCHANGED:
                    _, version, _, modified = model.states[-1].get(found.key, (b"", 0, 0, 0))
                    assert (found.version, found.modified) == (version, modified)
        else:
            assert (result.status, result.numbers) == (OK, expected)
        if number % 7 == 3:
            revision = data.draw(st.integers(0, model.revision), label="compacted")
            compact = pack_command(commands.COMPACT, commands.numbers_body([revision]))
            apply_one(machine, compact)
            model.compacted = max(model.compacted, revision)
            batch.append(compact)
        store = machine.store
        for revision in range(store.compacted, model.revision + 1):
            found_items, more = store.range(b"", b"", revision, 0)
            assert not more
            shown = {item.key: (item.value, item.version, item.created, item.modified) for item in found_items}
            assert shown == model.states[revision], f"revision {revision}"
    other.apply(b"".join(batch))
    assert digest_of(other) == digest_of(machine), "batching must not change the state"
    assert digest_of(copy(machine)) == digest_of(machine), "a snapshot round trip must not change the state"
    assert list(copy(machine).store.changes_after(machine.store.compacted)) == list(
        machine.store.changes_after(machine.store.compacted)
    )
