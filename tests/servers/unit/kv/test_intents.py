"""Intents, locks and outcomes of prepared transactions, and how they interact with all other commands."""

from collections.abc import Sequence

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.servers.unit.kv.intents import DECISION, MINUTE_MS, commit, do, finish, prepare, put, restored

from lab.simulation.paxos.digest import digest_of
from quorate.errors import CorruptionError, RemoteProtocolError
from quorate.servers.kv.protocol import commands, validation
from quorate.servers.kv.protocol.commands import (
    ABORTED,
    ABSENT,
    ABSENT_OR_MODIFIED,
    ACQUIRE,
    COMMIT,
    COMMITTED,
    CONFLICT,
    DELETE,
    DELETE_RANGE,
    EXISTS,
    FENCED,
    FINISH,
    FULL,
    HELD_BY,
    LEASED,
    LOCKED,
    MODIFIED,
    OK,
    OTHER_INTENT,
    PREPARE,
    PREPARED,
    PUT,
    RELEASE,
    SEQUENCE,
    TIDY,
    UNCHANGED,
    UNDECIDED,
    VALUE,
    VERSION,
    Condition,
    Read,
    Write,
    commit_body,
    pack_command,
)
from quorate.servers.kv.protocol.results import unpack_result
from quorate.servers.kv.store import intents
from quorate.servers.kv.store.snapshot import Restorer, snapshot
from quorate.servers.kv.store.state_machine import KvStateMachine

T1, T2 = b"q.shop.1/kv", b"q.shop.2/kv"


def value(machine: KvStateMachine, key: bytes) -> bytes | None:
    item = machine.store.current.get(key)
    return None if item is None else item.value


@pytest.fixture
def machine() -> KvStateMachine:
    """Return a state machine with the keys a, r, s1 and w set to ``old``, and one prepared transaction.

    The transaction writes ``w``, and has read ``r`` and the range from s to t.
    """
    machine = KvStateMachine()
    for key in (b"a", b"r", b"s1", b"w"):
        commit(machine, writes=[put(key, b"old")])
    conditions = [Condition(VERSION, b"r", 1), Condition(UNCHANGED, b"s", 4, b"t")]
    found = prepare(machine, T1, conditions, [put(b"w")])
    assert (found.status, found.numbers) == (OK, [PREPARED, 0])
    return machine


# ---- prepare and finish


def test_finish_applies_prepared_writes_once_at_one_revision(machine: KvStateMachine) -> None:
    revision = machine.store.revision
    assert value(machine, b"w") == b"old"
    for _ in range(2):
        assert finish(machine, T1, True).numbers == [COMMITTED, revision + 1]
        assert machine.store.revision == revision + 1
        item = machine.store.current[b"w"]
        assert (item.value, item.version, item.modified) == (b"new", 2, revision + 1)
    assert machine.outcome(T1) == (COMMITTED, revision + 1)
    assert commit(machine, writes=[put(b"w"), put(b"r"), put(b"s1")]).status == OK


def test_abort_leaves_only_its_outcome(machine: KvStateMachine) -> None:
    revision = machine.store.revision
    assert finish(machine, T1, False).numbers == [ABORTED, 0]
    assert (machine.store.revision, value(machine, b"w")) == (revision, b"old")
    assert machine.outcome(T1) == (ABORTED, 0)
    assert commit(machine, writes=[put(b"w"), put(b"r"), put(b"s1")]).status == OK


def test_outcomes_do_not_change(machine: KvStateMachine) -> None:
    finish(machine, T1, True)
    committed = digest_of(machine)
    assert finish(machine, T1, False).numbers[0] == COMMITTED
    assert digest_of(machine) == committed
    prepare(machine, T2, writes=[put(b"a")])
    finish(machine, T2, False)
    aborted = digest_of(machine)
    assert finish(machine, T2, True).numbers[0] == ABORTED
    assert (digest_of(machine), value(machine, b"a")) == (aborted, b"old")


def test_commit_of_unprepared_transaction_is_undecided_and_has_no_effect() -> None:
    machine = KvStateMachine()
    before = digest_of(machine)
    assert finish(machine, T1, True).numbers == [UNDECIDED, 0]
    assert digest_of(machine) == before


def test_abort_fences_later_prepare() -> None:
    machine = KvStateMachine()
    assert finish(machine, T1, False).numbers == [ABORTED, 0]
    assert prepare(machine, T1, writes=[put(b"a")]).status == FENCED
    assert not machine.locks.intents
    assert prepare(machine, T1, writes=[put(b"a")], at_once=True).status == FENCED
    assert value(machine, b"a") is None


def test_prepare_is_idempotent(machine: KvStateMachine) -> None:
    conditions = [Condition(VERSION, b"r", 1), Condition(UNCHANGED, b"s", 4, b"t")]
    before = digest_of(machine)
    assert prepare(machine, T1, conditions, [put(b"w")]).numbers == [PREPARED, 0]
    assert digest_of(machine) == before
    assert prepare(machine, T1, conditions, [put(b"w", b"another")]).status == OTHER_INTENT
    revision = finish(machine, T1, True).revision
    # The transaction's own write has invalidated its conditions. The retry must still succeed.
    assert prepare(machine, T1, conditions, [put(b"w")]).numbers == [COMMITTED, revision]
    assert machine.store.current[b"w"].version == 2


def test_prepare_checks_conditions(machine: KvStateMachine) -> None:
    found = prepare(machine, T2, [Condition(VERSION, b"a", 7)], [put(b"b")])
    assert (found.status, found.conflicts[0].key) == (CONFLICT, b"a")
    assert T2 not in machine.locks.intents
    assert commit(machine, writes=[put(b"b")]).status == OK


def test_one_phase_prepare_commits_and_records_outcome() -> None:
    machine = KvStateMachine()
    for _ in range(2):
        assert prepare(machine, T1, [Condition(ABSENT, b"a")], [put(b"a")], at_once=True).numbers == [COMMITTED, 1]
    assert (value(machine, b"a"), machine.store.revision, machine.outcome(T1)) == (b"new", 1, (COMMITTED, 1))
    assert not machine.locks.intents
    assert finish(machine, T1, False).numbers == [COMMITTED, 1]


def test_read_only_transaction_locks_its_reads() -> None:
    machine = KvStateMachine()
    prepare(machine, T1, [Condition(ABSENT, b"a")])
    assert commit(machine, writes=[put(b"a")]).status == LOCKED
    assert finish(machine, T1, True).numbers == [COMMITTED, 0]
    assert commit(machine, writes=[put(b"a")]).status == OK


def test_read_locks_are_shared(machine: KvStateMachine) -> None:
    assert (
        prepare(machine, T2, [Condition(VERSION, b"r", 1), Condition(UNCHANGED, b"r\0", 4, b"w")], [put(b"x")]).status
        == OK
    )
    finish(machine, T1, True)
    assert commit(machine, writes=[put(b"r")]).lockers[0].id == T2
    finish(machine, T2, True)
    assert commit(machine, writes=[put(b"r")]).status == OK


# ---- other commands on locked keys

LEASE = 77
BLOCKED: dict[str, tuple[Sequence[Condition], Sequence[Write], Sequence[Read]]] = {
    "put of a written key": ((), [put(b"w")], ()),
    "put of a read key": ((), [put(b"r")], ()),
    "put in a range that was read": ((), [put(b"s2")], ()),
    "delete of a written key": ((), [Write(DELETE, b"w")], ()),
    "delete of a read key": ((), [Write(DELETE, b"r")], ()),
    "delete in a range that was read": ((), [Write(DELETE, b"s1")], ()),
    "delete of a range with a written key": ((), [Write(DELETE_RANGE, b"v", b"x")], ()),
    "delete of a range with a read key": ((), [Write(DELETE_RANGE, b"q", b"ra")], ()),
    "delete of everything from a read range on": ((), [Write(DELETE_RANGE, b"sz", b"")], ()),
    "lock of a written key": ((), [Write(ACQUIRE, b"w", lease=LEASE)], ()),
    "lock of a read key": ((), [Write(ACQUIRE, b"r", lease=LEASE)], ()),
    "unlock of a written key": ((), [Write(RELEASE, b"w", lease=LEASE)], ()),
    "put with a lease of a read key": ((), [put(b"r", lease=LEASE)], ()),
    "on a version": ([Condition(VERSION, b"w", 1)], [put(b"a")], ()),
    "on a version that is wrong already": ([Condition(VERSION, b"w", 9)], [put(b"a")], ()),
    "on a revision": ([Condition(MODIFIED, b"w", 4)], [put(b"a")], ()),
    "on existence": ([Condition(EXISTS, b"w")], [put(b"a")], ()),
    "on absence": ([Condition(ABSENT, b"w")], [put(b"a")], ()),
    "on a value": ([Condition(VALUE, b"w", 0, b"old")], [put(b"a")], ()),
    "on a holder": ([Condition(HELD_BY, b"w", 0)], [put(b"a")], ()),
    "on absence or a revision": ([Condition(ABSENT_OR_MODIFIED, b"w", 4)], [put(b"a")], ()),
    "on a range": ([Condition(UNCHANGED, b"v", 4, b"")], [put(b"a")], ()),
    "and reads a written key": ((), [put(b"a")], [(b"w", None)]),
    "and reads a range with a written key": ((), [put(b"a")], [(b"a", b"")]),
}
NOT_BLOCKED: dict[str, tuple[Sequence[Condition], Sequence[Write], Sequence[Read]]] = {
    "put of another key": ((), [put(b"a")], ()),
    "put just after a range that was read": ((), [put(b"t")], ()),
    "on a read key": ([Condition(VERSION, b"r", 1), Condition(UNCHANGED, b"s", 4, b"t")], [put(b"a")], ()),
    "and reads what was read": ((), [put(b"a")], [(b"r", None), (b"s", b"t")]),
    "delete of a range between": ((), [Write(DELETE_RANGE, b"t", b"w")], ()),
}


@pytest.mark.parametrize("name", BLOCKED)
@pytest.mark.parametrize("kind", [COMMIT, SEQUENCE, PREPARE])
def test_command_on_locked_key_reports_locker_and_has_no_effect(machine: KvStateMachine, name: str, kind: int) -> None:
    do(machine, commands.GRANT_LEASE, commands.grant_lease_body(LEASE, 1000))
    conditions, writes, reads = BLOCKED[name]
    body = commit_body(conditions, writes, reads)
    if kind == SEQUENCE:
        body = commands.sequence_body([commit_body([], [put(b"b")]), body])
    elif kind == PREPARE:
        if reads or any(write.kind not in (PUT, DELETE) or write.lease for write in writes):
            return  # Validation rejects these; see test_invalid_command_is_rejected.
        body = commands.prepare_body(T2, MINUTE_MS, body)
    before = digest_of(machine)
    found = do(machine, kind, body)
    assert found.status == LOCKED
    assert [(entry.id, entry.deadline_ms) for entry in found.lockers] == [(T1, MINUTE_MS)]
    assert found.lockers[0].transaction == "q.shop.1"
    assert digest_of(machine) == before
    finish(machine, T1, False)
    assert do(machine, kind, body).status != LOCKED


@pytest.mark.parametrize("name", NOT_BLOCKED)
def test_command_without_lock_conflict_succeeds(machine: KvStateMachine, name: str) -> None:
    assert commit(machine, *NOT_BLOCKED[name]).status == OK


@pytest.mark.parametrize("key", [b"w", b"r", b"s2"])
@pytest.mark.parametrize("conditional", [False, True])
def test_single_put_fast_path_respects_locks(machine: KvStateMachine, key: bytes, conditional: bool) -> None:
    session = do(machine, commands.OPEN_SESSION, commands.open_session_body(1000)).numbers[0]
    version = 0 if key == b"s2" else 1
    body = commit_body([Condition(VERSION, key, version)] if conditional else [], [put(key)])
    assert do(machine, COMMIT, body, session, 1).status == LOCKED
    # A retry gets the cached response, but a new command is evaluated again.
    finish(machine, T1, False)
    assert do(machine, COMMIT, body, session, 1).status == LOCKED
    assert do(machine, COMMIT, body, session, 2).status == OK


def test_leased_keys_cannot_be_prepared(machine: KvStateMachine) -> None:
    do(machine, commands.GRANT_LEASE, commands.grant_lease_body(LEASE, 1000))
    commit(machine, writes=[put(b"a", lease=LEASE), Write(ACQUIRE, b"b", lease=LEASE)])
    for key in (b"a", b"b"):
        assert prepare(machine, T2, writes=[put(key)]).status == LEASED
        assert prepare(machine, T2, [Condition(EXISTS, key)], [put(b"x")]).status == LEASED
        revision = machine.store.revision
        assert prepare(machine, T2, [Condition(UNCHANGED, key, revision, key + b"\0")], [put(b"x")]).status == LEASED
    # A one-phase commit holds no locks afterwards, so a lease cannot expire while it is pending.
    assert prepare(machine, T2, writes=[put(b"b")], at_once=True).status == OK
    held = machine.locks.intents[T1]
    do(machine, commands.REVOKE_LEASES, commands.numbers_body([LEASE]))
    assert machine.locks.intents == {T1: held}
    assert value(machine, b"a") is None
    assert finish(machine, T1, True).numbers[0] == COMMITTED


def test_commands_without_key_access_are_not_blocked(machine: KvStateMachine) -> None:
    session = do(machine, commands.OPEN_SESSION, commands.open_session_body(1000)).numbers[0]
    assert do(machine, commands.COMPACT, commands.numbers_body([machine.store.revision])).status == OK
    assert do(machine, commands.END_DELAYS, commands.keys_body([b"w"])).status == OK
    assert do(machine, commands.CLOSE_SESSIONS, commands.numbers_body([session])).status == OK
    assert finish(machine, T1, True).numbers[0] == COMMITTED


# ---- validation


def prepared(id_: bytes, body: bytes) -> bytes:
    return pack_command(PREPARE, commands.prepare_body(id_, 0, body))


@pytest.mark.parametrize(
    ("command", "why"),
    [
        (prepared(b"", commit_body([], [put(b"a")])), "an id of 0 bytes"),
        (prepared(b"x" * 129, commit_body([], [put(b"a")])), "an id of 129 bytes"),
        (prepared(b"x", commit_body([], [])), "must have a condition or a write"),
        (prepared(b"x", commit_body([], [put(b"a")], [(b"a", None)])), "and no reads"),
        (prepared(b"x", commit_body([], [put(b"a", lease=7)])), "without a lease"),
        (prepared(b"x", commit_body([], [put(b"a", options=commands.KEEP_LEASE)])), "without a lease"),
        (prepared(b"x", commit_body([], [Write(DELETE_RANGE, b"a", b"b")])), "nor a deletion"),
        (prepared(b"x", commit_body([], [Write(ACQUIRE, b"a", lease=7)])), "nor a deletion"),
        (prepared(b"x", commit_body([], [put(DECISION)])), "reserved for decisions"),
        (prepared(b"x", commit_body([Condition(EXISTS, DECISION)], [])), "reserved for decisions"),
        (prepared(b"x", commit_body([Condition(UNCHANGED, b"a", 1, b"")], [])), "reserved for decisions"),
        (prepared(b"x", commit_body([Condition(UNCHANGED, DECISION, 1, DECISION + b"z")], [])), "for decisions"),
        (prepared(b"x", commit_body([], [put(b"a")]) + b"!"), "1 trailing bytes"),
        (prepared(b"x", commit_body([], [put(b"a")])[:-1]), "is truncated after"),
        (pack_command(FINISH, commands.finish_body(b"", True, 0)), "an id of 0 bytes"),
        (pack_command(FINISH, commands.finish_body(b"x" * 129, True, 0)), "an id of 129 bytes"),
        (pack_command(FINISH, b"\0\1\2" + bytes(8) + b"x"), "flag value 2"),
        (pack_command(FINISH, commands.finish_body(b"x", True, 0) + b"!"), "1 trailing bytes"),
        (pack_command(TIDY, commands.tidy_body(b"", 0)), "prefix of 0 bytes"),
        (pack_command(TIDY, commands.tidy_body(b"x" * 129, 0)), "prefix of 129 bytes"),
    ],
)  # fmt: skip
def test_invalid_command_is_rejected(command: bytes, why: str) -> None:
    with pytest.raises(RemoteProtocolError, match=why):
        validation.check(command)


def test_validation_returns_keys_and_ranges_of_prepare() -> None:
    body = commit_body([Condition(EXISTS, b"a"), Condition(UNCHANGED, b"b", 1, b"c")], [put(b"d")])
    assert validation.check(prepared(b"x", body)) == (PREPARE, [b"a", b"d"], [(b"b", b"c")])


VALID_COMMANDS = [
    pack_command(
        PREPARE,
        commands.prepare_body(
            T1, 7, commit_body([Condition(UNCHANGED, b"s", 1, b"t")], [put(b"a"), Write(DELETE, b"b")])
        ),
    ),
    pack_command(
        PREPARE, commands.prepare_body(T2, 7, commit_body([Condition(VALUE, b"a", 0, b"x")], [put(b"a")]), True)
    ),
    pack_command(FINISH, commands.finish_body(T1, True, 7)),
    pack_command(TIDY, commands.tidy_body(b"q.", 7)),
]


@settings(max_examples=400)
@given(st.sampled_from(VALID_COMMANDS), st.integers(0, 1 << 16), st.binary(max_size=9), st.integers(0, 9))
def test_validated_command_can_be_applied(command: bytes, at: int, data: bytes, cut: int) -> None:
    at %= len(command)
    changed = command[:at] + data + command[at + cut :]
    # Fix the length field, so that validation gets past the length check.
    changed = (len(changed) - commands.HEAD.size & 0xFFFFFFFF).to_bytes(4, "big") + changed[4:]
    try:
        validation.check(changed)
    except RemoteProtocolError:
        return
    machine = KvStateMachine()
    commit(machine, writes=[put(b"a"), put(b"s1")])
    for _ in range(2):
        (result,) = machine.apply(changed)
        unpack_result(result)
    assert digest_of(restored(machine)) == digest_of(machine)


# ---- limits


def test_limits_are_enforced(monkeypatch: pytest.MonkeyPatch) -> None:
    for bound, most in (("INTENTS_MAX", 2), ("LOCKS_MAX", 4), ("INTENT_BYTES_MAX", 150), ("RANGES_MAX", 2)):
        with monkeypatch.context() as patch:
            patch.setattr(intents, bound, most)
            machine = KvStateMachine()
            results = [
                prepare(
                    machine,
                    b"%d" % at,
                    [Condition(UNCHANGED, b"r%d" % at, 0, b"r%d\0" % at), Condition(ABSENT, b"s%d" % at)],
                    [put(b"k%d" % at)],
                )
                for at in range(3)
            ]
            assert [found.status for found in results] == [OK, OK, FULL], bound
            finish(machine, b"0", True)
            assert prepare(machine, b"9", writes=[put(b"k")]).status == OK
    monkeypatch.setattr(intents, "OUTCOMES_MAX", 3)
    machine = KvStateMachine()
    prepare(machine, b"q.a.1", writes=[put(b"a")])
    for id_ in (b"q.a.2", b"q.a.3"):
        assert finish(machine, id_, False).numbers == [ABORTED, 0]
    assert prepare(machine, b"q.a.4", writes=[put(b"b")]).status == FULL
    # A prepared transaction has already reserved the slot for its outcome.
    assert finish(machine, b"q.a.1", True).numbers == [COMMITTED, 1]
    assert finish(machine, b"q.a.5", False).status == FULL
    assert do(machine, TIDY, commands.tidy_body(b"q.a.", 10 * MINUTE_MS)).numbers == [3]
    assert finish(machine, b"q.a.5", False, 20 * MINUTE_MS).status == OK
    monkeypatch.setattr(intents, "SPACES_MAX", 2)
    assert do(machine, TIDY, commands.tidy_body(b"q.b.", 1)).status == OK
    assert do(machine, TIDY, commands.tidy_body(b"q.c.", 1)).status == FULL
    assert do(machine, TIDY, commands.tidy_body(b"q.b.", 2)).status == OK


# ---- garbage collection of outcomes


def test_tidy_drops_old_outcomes_and_fences_old_prepares() -> None:
    machine = KvStateMachine()
    for at in range(1, 4):
        prepare(machine, b"q.a.%d" % at, writes=[put(b"k")], deadline=at * MINUTE_MS)
        finish(machine, b"q.a.%d" % at, True)
    prepare(machine, b"q.b.1", writes=[put(b"k")], deadline=MINUTE_MS)
    finish(machine, b"q.b.1", True)
    assert do(machine, TIDY, commands.tidy_body(b"q.a.", 3 * MINUTE_MS)).numbers == [2]
    assert [machine.outcome(b"q.a.%d" % at)[0] for at in (1, 2, 3)] == [UNDECIDED, UNDECIDED, COMMITTED]
    assert machine.outcome(b"q.b.1")[0] == COMMITTED
    # A long-delayed prepare is not mistaken for a new one.
    assert prepare(machine, b"q.a.1", writes=[put(b"k")], deadline=MINUTE_MS).status == FENCED
    assert prepare(machine, b"q.a.9", writes=[put(b"k")], deadline=3 * MINUTE_MS).status == OK
    # An abort request must not report the forgotten commit as aborted.
    assert finish(machine, b"q.a.1", False, MINUTE_MS).numbers == [UNDECIDED, 0]
    # The horizon never moves backwards.
    do(machine, TIDY, commands.tidy_body(b"q.a.", 1))
    assert prepare(machine, b"q.a.1", writes=[put(b"k")], deadline=MINUTE_MS).status == FENCED


# ---- snapshots


def test_snapshot_preserves_intents_outcomes_and_horizons(machine: KvStateMachine) -> None:
    prepare(machine, T2, writes=[put(b"b")])
    finish(machine, T2, True)
    finish(machine, b"q.shop.3/kv", False)
    do(machine, TIDY, commands.tidy_body(b"q.old.", 7))
    other = restored(machine)
    assert digest_of(other) == digest_of(machine)
    for name in BLOCKED:
        conditions, writes, reads = BLOCKED[name]
        if not any(write.lease for write in writes):
            assert commit(other, conditions, writes, reads).status == LOCKED, name
    assert prepare(other, b"q.shop.3/kv", writes=[put(b"a")]).status == FENCED
    assert prepare(other, b"q.old.1/kv", writes=[put(b"a")], deadline=6).status == FENCED
    for each in (machine, other):
        assert finish(each, T1, True).numbers[0] == COMMITTED
        assert finish(each, T2, False).numbers[0] == COMMITTED
    assert digest_of(other) == digest_of(machine)


def test_digest_covers_intents_outcomes_and_horizons() -> None:
    def digest_after(*steps: int) -> bytes:
        machine = KvStateMachine()
        if 1 in steps:
            prepare(machine, T1, writes=[put(b"a")])
        if 2 in steps:
            prepare(machine, T1, writes=[put(b"a")], deadline=MINUTE_MS + 1)
        if 3 in steps:
            finish(machine, T1, False)
        if 4 in steps:
            finish(machine, T1, False, MINUTE_MS + 1)
        if 5 in steps:
            do(machine, TIDY, commands.tidy_body(b"q.", 7))
        return digest_of(machine)

    variants = [(), (1,), (2,), (3,), (4,), (5,)]
    assert len({digest_after(*steps) for steps in variants}) == len(variants)


def test_corrupt_snapshot_is_detected(machine: KvStateMachine) -> None:
    finish(machine, T1, False)
    data = b"".join(snapshot(machine))
    at = data.index(b"\x09" + len(T1).to_bytes(2, "big") + bytes((ABORTED,)))
    restorer = Restorer()
    with pytest.raises(CorruptionError, match="an outcome of kind 9"):
        restorer.feed(data[: at + 3] + b"\x09" + data[at + 4 :])
