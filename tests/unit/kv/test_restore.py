"""The RESTORE command, which applies one step of a Consul snapshot."""

import pytest
from tests.unit.kv.machines import apply_one, commit, copy

from quorate.errors import RemoteProtocolError
from quorate.kv.protocol import commands
from quorate.kv.protocol.commands import PUT, RESERVED, RESTORE_SPAN, Write
from quorate.kv.protocol.items import StoredItem
from quorate.kv.store.state_machine import KvStateMachine

FLOOR = 1000


def step(kind: int, body: bytes, floor: int = FLOOR) -> bytes:
    return commands.pack_command(commands.RESTORE, commands.restore_body(floor, kind, body))


def replace(*keys: bytes) -> bytes:
    items = [StoredItem(key, b"saved", 1, 1, 1, flags=7, lock_index=3) for key in keys]
    return step(commands.REPLACE_RANGE, commands.replace_range_body(b"", b"", items))


def test_restore_keeps_decisions_and_leased_keys() -> None:
    machine = KvStateMachine()
    apply_one(machine, commands.pack_command(commands.GRANT_LEASE, commands.grant_lease_body(5, 0)))
    writes = [Write(PUT, key) for key in (b"changed", b"added", RESERVED + b"1")]
    apply_one(machine, commit([], [*writes, Write(PUT, b"leased", lease=5)]))
    for _ in range(2):
        assert apply_one(machine, replace(b"changed", b"deleted")).status == commands.OK
    assert sorted(machine.store.current) == [b"changed", b"deleted", b"leased", RESERVED + b"1"]
    assert machine.store.current[b"changed"] == StoredItem(b"changed", b"saved", 2, 2, FLOOR + 1, 0, 7, 3)
    assert copy(machine).digest() == machine.digest()
    with pytest.raises(RemoteProtocolError, match="reserved for decisions"):
        apply_one(machine, replace(RESERVED + b"1"))


def test_a_late_step_does_not_undo_newer_writes() -> None:
    machine = KvStateMachine()
    apply_one(machine, replace(b"key"))
    apply_one(machine, step(commands.REVOKE_LEASES, b"", FLOOR + RESTORE_SPAN))
    apply_one(machine, commit([], [Write(PUT, b"key", b"newer")]))
    assert apply_one(machine, replace(b"key")).status == commands.FENCED
    assert machine.store.current[b"key"].value == b"newer"


def test_restore_waits_for_prepared_transactions() -> None:
    machine = KvStateMachine()
    prepare = commands.prepare_body(b"t/1", b"", 1, commands.commit_body([], [Write(PUT, b"key")]))
    apply_one(machine, commands.pack_command(commands.PREPARE, prepare))
    assert apply_one(machine, replace(b"other")).status == commands.LOCKED
