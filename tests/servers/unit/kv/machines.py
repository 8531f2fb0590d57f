"""Helpers that build commands, apply them to a state machine and restore snapshots."""

from collections.abc import Sequence

from quorate.servers.kv.protocol import commands, validation
from quorate.servers.kv.protocol.commands import (
    COMMIT,
    Condition,
    Write,
    pack_command,
)
from quorate.servers.kv.protocol.results import Result, unpack_result
from quorate.servers.kv.store.snapshot import Restorer, snapshot
from quorate.servers.kv.store.state_machine import KvStateMachine

KEYS = [b"a", b"b", b"ba", b"c", b"d\xff"]


def commit(
    conditions: Sequence[Condition], writes: Sequence[Write], reads: Sequence[commands.Read] = (), **name: int
) -> bytes:
    return pack_command(COMMIT, commands.commit_body(conditions, writes, reads), **name)


def apply_one(machine: KvStateMachine, command: bytes) -> Result:
    validation.check(command)
    (result,) = machine.apply(command)
    return unpack_result(result)


def restored(*pieces: bytes) -> KvStateMachine:
    restorer = Restorer()
    for piece in pieces:
        restorer.feed(piece)
    restorer.finish()
    return restorer.machine


def copy(machine: KvStateMachine) -> KvStateMachine:
    return restored(*snapshot(machine))
