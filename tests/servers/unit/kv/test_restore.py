"""The commands STAGE and RESTORE, which replace the state with a Consul snapshot's."""

import pytest
from tests.servers.unit.kv.machines import apply_one, commit, copy

from lab.simulation.paxos.digest import digest_of
from quorate.errors import RemoteProtocolError
from quorate.servers.kv.protocol import commands, rows
from quorate.servers.kv.protocol.commands import ACQUIRE, PUT, RESERVED, STAGED_ITEM, Write
from quorate.servers.kv.protocol.items import StoredItem, pack_item
from quorate.servers.kv.store.state_machine import DELAY, KvStateMachine, Timed

REVISION, SESSION = 1000, commands.SESSION_CHOSEN


@pytest.fixture
def machine() -> KvStateMachine:
    machine = KvStateMachine()
    apply_one(machine, commands.pack_command(commands.OPEN_SESSION, commands.open_session_body(1000, SESSION)))
    return machine


def stage(*keys: bytes, revision: int = REVISION) -> bytes:
    records = [STAGED_ITEM + pack_item(StoredItem(key, b"saved", 1, 1, 1, flags=7, lock_index=3)) for key in keys]
    return commands.pack_command(commands.STAGE, commands.stage_body(SESSION, revision, records))


def restore(stages: int = 1) -> bytes:
    return commands.pack_command(commands.RESTORE, commands.restore_body(SESSION, stages, []))


def test_restore_keeps_decisions_and_the_keys_and_locks_of_native_leases(machine: KvStateMachine) -> None:
    apply_one(machine, commands.pack_command(commands.GRANT_LEASE, commands.grant_lease_body(5, 0)))
    writes = [Write(PUT, key) for key in (b"changed", b"added", RESERVED + b"1")]
    apply_one(machine, commit([], [*writes, Write(PUT, b"leased", lease=5), Write(ACQUIRE, b"lock", lease=5)]))
    for key in (b"changed", b"deleted", b"lock"):
        apply_one(machine, stage(key))
    assert machine.store.current[b"changed"].value == b""

    other = copy(machine)
    for one in (machine, other):
        assert apply_one(one, restore(3)).status == commands.OK
    assert sorted(machine.store.current) == [b"changed", b"deleted", b"leased", b"lock", RESERVED + b"1"]
    assert machine.store.current[b"changed"] == StoredItem(b"changed", b"saved", REVISION, 1, REVISION, 0, 7, 3)
    assert machine.store.current[b"lock"].holder == 5
    assert digest_of(copy(machine)) == digest_of(machine) == digest_of(other)
    with pytest.raises(RemoteProtocolError, match="reserved for decisions"):
        apply_one(machine, stage(RESERVED + b"1"))


def test_a_lock_that_a_restore_takes_from_its_session_gets_the_lock_delay(machine: KvStateMachine) -> None:
    grant = commands.grant_lease_body(5, 0, commands.RELEASE_LOCKS, 15_000)
    body = rows.change_rows_body(0, [rows.RowOperation(rows.PUT, rows.lease_row(5))], commands.GRANT_LEASE, grant)
    apply_one(machine, commands.pack_command(commands.CHANGE_ROWS, body))
    apply_one(machine, commit([], [Write(ACQUIRE, b"lock", lease=5)]))
    timers: dict[Timed, int] = {}
    machine.timed = timers.__setitem__
    apply_one(machine, stage(b"lock"))
    apply_one(machine, restore())
    assert not machine.leases
    assert machine.delays == {b"lock": 15_000}
    assert timers[DELAY, b"lock"] == 15_000


@pytest.mark.parametrize(("stages", "revision"), [(2, REVISION), (1, 1)], ids=["incomplete", "overtaken"])
def test_a_restore_that_cannot_be_completed_changes_nothing(
    machine: KvStateMachine, stages: int, revision: int
) -> None:
    apply_one(machine, stage(b"key", revision=revision))
    apply_one(machine, commit([], [Write(PUT, b"key", b"newer")]))
    assert apply_one(machine, restore(stages)).status == commands.FENCED
    assert machine.store.current[b"key"].value == b"newer"


def test_restore_fails_while_a_transaction_is_prepared(machine: KvStateMachine) -> None:
    prepare = commands.prepare_body(b"t/1", 1, commands.commit_body([], [Write(PUT, b"key")]))
    apply_one(machine, commands.pack_command(commands.PREPARE, prepare))
    apply_one(machine, stage(b"other"))
    assert apply_one(machine, restore()).status == commands.LOCKED
