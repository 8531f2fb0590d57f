"""The key-value state machine: commits, sessions, leases, locks, snapshots and command validation."""

import struct
from collections.abc import Iterator, Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.servers.unit.kv.machines import KEYS, apply_one, commit, copy, restored

from lab.simulation.paxos.digest import digest_of
from quorate.errors import CorruptionError, RemoteProtocolError
from quorate.servers.kv.protocol import commands, items, validation
from quorate.servers.kv.protocol.commands import (
    ABSENT,
    ACQUIRE,
    COMMIT,
    CONFLICT,
    DELETE,
    DELETE_RANGE,
    EXISTS,
    HELD_BY,
    OK,
    PUT,
    RELEASE,
    SEQUENCE,
    UNCHANGED,
    VALUE,
    VERSION,
    Condition,
    Write,
    pack_command,
)
from quorate.servers.kv.protocol.items import StoredItem
from quorate.servers.kv.protocol.results import Result, unpack_result
from quorate.servers.kv.store.snapshot import Restorer, snapshot
from quorate.servers.kv.store.state_machine import REPLIES_MAX, KvStateMachine


def put(
    machine: KvStateMachine, key: bytes, value: bytes = b"v", *conditions: Condition, lease: int = 0, **name: int
) -> Result:
    return apply_one(machine, commit(conditions, [Write(PUT, key, value, lease=lease)], (), **name))


def grant(machine: KvStateMachine, behaviour: int = commands.DELETE_KEYS, delay: int = 0) -> int:
    body = commands.grant_lease_body(0, 1000, behaviour, delay, b"meta")
    return apply_one(machine, pack_command(commands.GRANT_LEASE, body)).numbers[0]


def test_versions_start_at_one_and_restart_after_delete() -> None:
    machine = KvStateMachine()
    assert [put(machine, b"k").numbers for _ in range(3)] == [[1], [2], [3]]
    assert apply_one(machine, commit([], [Write(DELETE, b"k")])).numbers == [1]
    assert apply_one(machine, commit([], [Write(DELETE, b"k")])).numbers == [0]
    assert put(machine, b"k").numbers == [1]
    assert machine.store.revision == 5


def test_range_reads_are_paginated() -> None:
    machine = KvStateMachine()
    for number in range(200):
        put(machine, b"k%03d" % number)
    found, more = machine.store.range(b"k010", b"k190", machine.store.revision, 100)
    assert [item.key for item in found] == [b"k%03d" % number for number in range(10, 110)]
    assert more == b"k110"
    found, more = machine.store.range(more, b"k190", machine.store.revision, 100)
    assert (len(found), more) == (80, b"")


def test_retried_command_is_applied_once_with_same_response() -> None:
    machine = KvStateMachine()
    session = apply_one(machine, pack_command(commands.OPEN_SESSION, commands.open_session_body(1000))).numbers[0]
    first = commit([Condition(ABSENT, b"k")], [Write(PUT, b"k", b"1")], session=session, seq=1)
    assert machine.apply(first) == machine.apply(first)
    assert machine.store.revision == 1
    assert machine.apply(first + first)[1] == machine.apply(first)[0]
    assert apply_one(machine, commit([], [Write(PUT, b"k", b"2")], session=session, seq=2, acked=2)).status == OK
    assert apply_one(machine, first).status == commands.ALREADY_ACKED
    assert apply_one(machine, commit([], [], session=99, seq=1)).status == commands.NO_SESSION
    again = copy(machine)
    assert apply_one(again, commit([], [Write(PUT, b"k", b"2")], session=session, seq=2)).numbers == [2]
    assert again.store.revision == 2, "the snapshot includes cached responses"
    for seq in range(3, REPLIES_MAX + 2):
        assert apply_one(machine, commit([], [], session=session, seq=seq)).status == OK
    assert apply_one(machine, commit([], [], session=session, seq=REPLIES_MAX + 2)).status == commands.TOO_MANY
    closed = pack_command(commands.CLOSE_SESSIONS, commands.numbers_body([session, 77]))
    assert apply_one(machine, closed).numbers == [1]


def test_client_may_choose_session_id() -> None:
    """Other clients cannot guess the ID, so they cannot take the sequence number of one of the session's commands."""
    machine = KvStateMachine()
    secret = 1 << 62 | 0xBADCAFE
    opened = pack_command(commands.OPEN_SESSION, commands.open_session_body(1000, secret))
    assert apply_one(machine, opened).numbers == [secret]
    first = commit([Condition(ABSENT, b"k")], [Write(PUT, b"k", b"1")], session=secret, seq=1)
    response = machine.apply(first)
    # The request is retried because its response was lost. The session keeps its cached responses.
    assert apply_one(machine, opened).numbers == [secret]
    assert machine.apply(first) == response
    assert copy(machine).apply(first) == response
    others = pack_command(commands.OPEN_SESSION, commands.open_session_body(1000))
    assert apply_one(machine, others).numbers == [1]


def test_revoking_lease_deletes_its_keys() -> None:
    machine = KvStateMachine()
    lease = grant(machine)
    put(machine, b"mine", lease=lease)
    put(machine, b"was mine", lease=lease)
    put(machine, b"was mine")
    put(machine, b"other")
    assert put(machine, b"k", lease=77).status == commands.NO_LEASE
    machine = copy(machine)
    assert apply_one(machine, pack_command(commands.REVOKE_LEASES, commands.numbers_body([lease, 78]))).numbers == [1]
    assert sorted(machine.store.current) == [b"other", b"was mine"]
    assert put(machine, b"mine", lease=lease).status == commands.NO_LEASE


@pytest.mark.parametrize("behaviour", [commands.RELEASE_LOCKS, commands.DELETE_LOCKED])
def test_locks_are_held_by_leases(behaviour: int) -> None:
    machine = KvStateMachine()
    one, two = grant(machine, behaviour, 15_000), grant(machine)

    def lock(kind: int, lease: int) -> Result:
        return apply_one(machine, commit([], [Write(kind, b"lock", b"by %d" % lease, lease=lease)]))

    assert lock(ACQUIRE, one).numbers == [1]
    assert lock(ACQUIRE, one).numbers == [1], "the holder can acquire the lock again, which changes nothing"
    assert lock(ACQUIRE, two).status == CONFLICT
    assert lock(RELEASE, two).status == CONFLICT
    assert apply_one(machine, commit([Condition(HELD_BY, b"lock", one)], [])).status == OK
    assert machine.store.current[b"lock"].lock_index == 1
    put(machine, b"lock", b"written by anyone")
    assert machine.store.current[b"lock"].holder == one
    assert machine.store.current[b"lock"].lock_index == 0, "as in Consul"
    assert lock(RELEASE, one).status == OK
    assert lock(ACQUIRE, two).status == OK
    assert machine.store.current[b"lock"].lock_index == 1
    assert lock(RELEASE, two).status == OK
    assert lock(ACQUIRE, one).status == OK
    machine = copy(machine)
    apply_one(machine, pack_command(commands.REVOKE_LEASES, commands.numbers_body([one])))
    assert (b"lock" in machine.store.current) == (behaviour == commands.RELEASE_LOCKS)
    assert lock(ACQUIRE, two).status == CONFLICT, "the lock delay has not ended"
    apply_one(machine, pack_command(commands.END_DELAYS, commands.keys_body([b"lock"])))
    assert lock(ACQUIRE, two).status == OK


def test_snapshot_is_isolated_from_concurrent_writes() -> None:
    machine = KvStateMachine()
    for number in range(3000):
        put(machine, b"k%04d" % (number % 1000), b"x" * 100)
    apply_one(machine, pack_command(commands.COMPACT, commands.numbers_body([2500])))
    digest = digest_of(machine)
    pieces = []
    for number, piece in enumerate(snapshot(machine)):
        pieces.append(piece)
        put(machine, b"k%04d" % number, b"later")
        apply_one(machine, commit([], [Write(DELETE, b"k%04d" % (999 - number)), Write(PUT, b"new%d" % number, b"")]))
        apply_one(machine, pack_command(commands.COMPACT, commands.numbers_body([machine.store.revision])))
    assert len(pieces) > 3
    assert digest_of(restored(*pieces)) == digest
    assert len(list(machine.store.changes_after(machine.store.compacted))) == 0


def compacted_during_snapshot() -> tuple[KvStateMachine, KvStateMachine, Iterator[bytes]]:
    """Return two state machines that applied the same log, and a snapshot in progress of the second one.

    The log puts, deletes and compacts "a", and then puts "b".
    """
    plain, busy = KvStateMachine(), KvStateMachine()
    for machine in (plain, busy):
        put(machine, b"a")
    pieces = snapshot(busy)
    for machine in (plain, busy):
        apply_one(machine, commit([], [Write(DELETE, b"a")]))
        apply_one(machine, pack_command(commands.COMPACT, commands.numbers_body([machine.store.revision])))
        put(machine, b"b")
    return plain, busy, pieces


def test_snapshot_in_progress_does_not_change_digest() -> None:
    plain, busy, pieces = compacted_during_snapshot()
    assert digest_of(busy) == digest_of(plain)
    assert b"a" in restored(*pieces).store.current
    assert digest_of(busy) == digest_of(plain)


@pytest.mark.parametrize("revision", range(4))
@pytest.mark.parametrize("end", [b"b", b""])
def test_snapshot_in_progress_does_not_change_responses(end: bytes, revision: int) -> None:
    """Sessions cache responses, so members that respond differently would have different states."""
    plain, busy, _pieces = compacted_during_snapshot()
    command = commit([Condition(UNCHANGED, b"", revision, end)], [Write(PUT, b"c", b"")])
    assert busy.apply(command) == plain.apply(command)


def test_truncated_or_overlong_snapshot_is_rejected() -> None:
    machine = KvStateMachine()
    lease = grant(machine)
    put(machine, b"k", b"value", lease=lease)
    (whole,) = snapshot(machine)
    for end in range(len(whole)):
        with pytest.raises(CorruptionError, match="a snapshot of the key-value store: offset"):
            restored(whole[:end])
    restorer = Restorer()
    with pytest.raises(CorruptionError, match="data after the end record"):
        restorer.feed(whole + whole)


@given(st.binary(max_size=120), st.integers(0, 9))
def test_arbitrary_bytes_are_rejected_or_applied_safely(body: bytes, kind: int) -> None:
    try:
        validation.check(pack_command(kind, body))
    except RemoteProtocolError:
        return
    machine = KvStateMachine()
    machine.apply(pack_command(kind, body))


def test_command_limits_are_enforced() -> None:
    for command, message in (
        (commit([], [Write(PUT, b"", b"")]), "a key of 0 bytes, expected 1 to 4096"),
        (commit([], [Write(PUT, b"k" * 4097, b"")]), "a key of 4097 bytes"),
        (commit([], [Write(PUT, b"k", b"v" * ((1 << 20) + 1))]), "a value of 1048577 bytes, expected at most 1048576"),
        (commit([], [Write(PUT, b"k"), Write(DELETE, b"k")]), "writes b'k' twice"),
        (commit([], [Write(DELETE_RANGE, b"a", b"z"), Write(PUT, b"k")]), "a range that contains it"),
        (commit([], [Write(DELETE_RANGE, b"a", b"m"), Write(DELETE_RANGE, b"l", b"")]), "which overlap"),
        (commit([], [])[:-1], "declares a length of"),
        (pack_command(99, b""), "unknown kind 99"),
        (
            pack_command(commands.OPEN_SESSION, commands.open_session_body(1000, 7)),
            "session id of 7, expected at least",
        ),
    ):
        with pytest.raises(RemoteProtocolError, match=message):
            validation.check(command)


def test_item_round_trip() -> None:
    item = StoredItem(b"key", b"value", 1, 2, 3, 4, 5, 6, 7)
    packed = items.pack_item(item)
    assert items.unpack_item(packed, 0) == (item, len(packed))


def sequence(*commits: tuple[Sequence[Condition], Sequence[Write], Sequence[commands.Read]]) -> bytes:
    body = commands.sequence_body([commands.commit_body(*commit) for commit in commits])
    command = pack_command(SEQUENCE, body)
    validation.check(command)
    return command


def test_sequence_is_atomic_and_sees_its_earlier_commits() -> None:
    machine = KvStateMachine()
    put(machine, b"a", b"1")
    before = digest_of(machine)
    failing = sequence(
        ([], [Write(PUT, b"b", b"1")], []),
        ([Condition(VALUE, b"b", 0, b"1")], [Write(DELETE, b"a")], []),
        ([Condition(EXISTS, b"a")], [], []),
        ([Condition(ABSENT, b"b")], [Write(PUT, b"c", b"not seen by the next")], []),
        ([Condition(ABSENT, b"c")], [], []),
    )
    result = apply_one(machine, failing)
    assert result.status == CONFLICT
    assert [(found.part, found.key) for found in result.conflicts] == [(2, b"a"), (3, b"b")]
    assert digest_of(machine) == before
    revision = machine.store.revision
    done = sequence(
        ([], [Write(PUT, b"b", b"1")], [(b"b", None)]),
        ([Condition(VERSION, b"b", 1)], [Write(PUT, b"b", b"2")], [(b"a", b"z")]),
        ([], [Write(DELETE, b"a")], [(b"a", None)]),
        ([], [Write(PUT, b"a", b"new"), Write(PUT, b"gone", b"")], []),
        ([], [Write(DELETE_RANGE, b"g", b"h")], [(b"", b"")]),
    )
    result = apply_one(machine, done)
    assert (result.status, result.revision, result.numbers) == (OK, revision + 1, [1, 2, 1, 1, 1, 1])
    assert [[item.key for item in items] for items in result.items] == [[b"b"], [b"a", b"b"], [], [b"a", b"b"]]
    a, b = machine.store.current[b"a"], machine.store.current[b"b"]
    assert (a.value, a.version, a.created, a.modified) == (b"new", 1, revision + 1, revision + 1)
    assert (b.value, b.version) == (b"2", 2)
    assert b"gone" not in machine.store.current
    assert [item.key for item in machine.store.changes_after(revision)] == [b"a", b"b"]


def test_returned_revision_is_never_reused() -> None:
    machine = KvStateMachine()
    result = apply_one(
        machine, sequence(([], [Write(PUT, b"k", b"")], [(b"k", None)]), ([], [Write(DELETE, b"k")], []))
    )
    assert result.items[0][0].modified == machine.store.revision == 1
    put(machine, b"k", b"again")
    assert machine.store.current[b"k"].modified == 2


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b"", "is truncated after 0 bytes"),
        (b"\0\1", "is truncated after 2 bytes"),
        (b"\0\1\0\0\0\7", "truncated by 7 bytes"),
        (b"\0\1\0\0\0\7\0\0\0\0\0\0\0", "1 trailing bytes"),
        (b"\0\0\0", "1 trailing bytes"),
        (b"\x10\1" + (b"\0\0\0\6" + bytes(6)) * 4097, "4097 commits in a sequence, expected 0 to 4096"),
    ],
)
def test_malformed_sequence_is_rejected(body: bytes, message: str) -> None:
    with pytest.raises(RemoteProtocolError, match=message):
        validation.check(pack_command(SEQUENCE, body))


@pytest.mark.parametrize("session", [0, 1], ids=["general path", "fast path"])
def test_keep_equal_put_leaves_unchanged_item_alone(session: int) -> None:
    machine = KvStateMachine()
    machine.apply(pack_command(commands.OPEN_SESSION, commands.open_session_body(1000)))
    seq = 0

    def put(value: bytes, flags: int = 0) -> tuple[int, int]:
        """Put the key, and return the store's revision and the key's version."""
        nonlocal seq
        seq += 1
        body = commands.commit_body([], [Write(PUT, b"k", value, flags=flags, options=commands.KEEP_EQUAL)])
        (result,) = machine.apply(pack_command(COMMIT, body, session, seq))
        return unpack_result(result).revision, unpack_result(result).numbers[0]

    assert [put(b"1"), put(b"1"), put(b"2"), put(b"2"), put(b"2", 7), put(b"2", 7)] == [
        (1, 1),
        (1, 1),
        (2, 2),
        (2, 2),
        (3, 3),
        (3, 3),
    ]
    assert machine.store.current[b"k"].modified == 3


def test_oversized_read_is_rejected_without_writing() -> None:
    """A small command can read the whole store thousands of times, which would exhaust every member's memory."""
    machine = KvStateMachine()
    value = bytes(1 << 20)
    for key in KEYS:
        machine.apply(pack_command(COMMIT, commands.commit_body([], [Write(PUT, key, value)])))
    before = digest_of(machine)
    many = commands.commit_body([], [Write(PUT, b"e", b"")], [(b"", b"")] * commands.PARTS_MAX)
    for kind, body in ((COMMIT, many), (SEQUENCE, commands.sequence_body([many]))):
        validation.check(pack_command(kind, body))
        (result,) = machine.apply(pack_command(kind, body))
        assert unpack_result(result).status == commands.TOO_LARGE
        assert digest_of(machine) == before
    some = commands.commit_body([], [Write(PUT, b"e", b"")], [(b"", b"")] * 2)
    (result,) = machine.apply(pack_command(COMMIT, some))
    assert [len(found) for found in unpack_result(result).items] == [len(KEYS) + 1] * 2


@pytest.mark.parametrize("number", range(4))
def test_snapshot_with_overflowing_counter_is_rejected(number: int) -> None:
    """A faulty member could send such a snapshot, and the next write would overflow the counter."""
    numbers = [5, 0, 1, 0]
    numbers[number] = (1 << 64) - 1
    with pytest.raises(CorruptionError, match="which is out of range"):
        Restorer().feed(struct.pack(">BQQQQ", 1, *numbers))
