"""Helpers that commit, prepare and finish transactions on a state machine."""

from collections.abc import Sequence

from quorate.servers.kv.protocol import commands, validation
from quorate.servers.kv.protocol.commands import (
    COMMIT,
    FINISH,
    PREPARE,
    PUT,
    Condition,
    Read,
    Write,
    commit_body,
    pack_command,
)
from quorate.servers.kv.protocol.results import Result, unpack_result
from quorate.servers.kv.store.snapshot import Restorer, snapshot
from quorate.servers.kv.store.state_machine import KvStateMachine

DECISION = b"quorate/txn/shop/d/q.shop.1"
MINUTE_MS = 60_000


def do(machine: KvStateMachine, kind: int, body: bytes, session: int = 0, seq: int = 0, acked: int = 0) -> Result:
    command = pack_command(kind, body, session, seq, acked)
    validation.check(command)
    (result,) = machine.apply(command)
    return unpack_result(result)


def commit(
    machine: KvStateMachine,
    conditions: Sequence[Condition] = (),
    writes: Sequence[Write] = (),
    reads: Sequence[Read] = (),
) -> Result:
    return do(machine, COMMIT, commit_body(conditions, writes, reads))


def put(key: bytes, value: bytes = b"new", **more: int) -> Write:
    return Write(PUT, key, value, **more)


def prepare(
    machine: KvStateMachine,
    id_: bytes,
    conditions: Sequence[Condition] = (),
    writes: Sequence[Write] = (),
    *,
    deadline: int = MINUTE_MS,
    at_once: bool = False,
) -> Result:
    body = commit_body(conditions, writes)
    return do(machine, PREPARE, commands.prepare_body(id_, deadline, body, at_once))


def finish(machine: KvStateMachine, id_: bytes, committed: bool, until: int = MINUTE_MS) -> Result:
    return do(machine, FINISH, commands.finish_body(id_, committed, until))


def restored(machine: KvStateMachine) -> KvStateMachine:
    restorer = Restorer()
    for piece in snapshot(machine):
        restorer.feed(piece)
    restorer.finish()
    return restorer.machine
