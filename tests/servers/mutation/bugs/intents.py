"""Planted bugs in the store as a participant in two-phase commit."""

from collections.abc import Iterator
from functools import partial
from typing import Any, Final

from tests.servers.mutation.bugs import Bug, Catalog, Patch

from lab.simulation.intents.run import SIMULATION
from quorate.common.time_units import MILLISECOND
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.server import service as services
from quorate.servers.kv.store.intents import Intent, Locks, Outcomes
from quorate.servers.kv.store.snapshot import snapshot
from quorate.servers.kv.store.state_machine import KvStateMachine
from quorate.transactions.participants.kv import Kv
from quorate.transactions.protocol.flow import Flow
from quorate.transactions.protocol.participant import Branch, Vote

_intent = Intent.__init__
_finish = KvStateMachine._finish
_prepare = KvStateMachine._prepare
_commit_one = KvStateMachine._commit_one
_finished = KvStateMachine._finished
_vote = Kv.prepare


def _without_intents(machine: KvStateMachine) -> Iterator[bytes]:
    locks, machine.locks = machine.locks, Locks()
    pieces = list(snapshot(machine))
    machine.locks = locks
    return iter(pieces)


def _without_outcomes(machine: KvStateMachine) -> Iterator[bytes]:
    outcomes, machine.outcomes = machine.outcomes, Outcomes()
    pieces = list(snapshot(machine))
    machine.outcomes = outcomes
    return iter(pieces)


def _lock_only_writes(self: Intent, *arguments: Any) -> None:
    _intent(self, *arguments)
    self.shared, self.ranges = [], []


def _lock_only_reads(self: Locks, start: bytes, end: bytes | None) -> list[Intent]:
    return []


def _finish_twice(self: KvStateMachine, body: bytes) -> bytes:
    id_, commit, until_ms = commands.finish_of(body)
    kept: dict[bytes, Intent] = self.__dict__.setdefault("_kept", {})
    intent = self.locks.intents.get(id_) or kept.get(id_)
    result = _finish(self, body)
    if commit and intent is not None:
        if id_ in kept:
            return _finished(self, id_, intent.writes, until_ms)
        kept[id_] = intent
    return result


def _prepare_whatever_was(self: KvStateMachine, body: bytes) -> bytes:
    outcome = self.outcomes.of.get(commands.prepare_of(body)[0])
    if outcome is not None and outcome.kind == commands.ABORTED:
        outcomes, self.outcomes = self.outcomes, Outcomes()
        result = _prepare(self, body)
        self.outcomes = outcomes
        return result
    return _prepare(self, body)


def _prepare_on_no_conditions(self: KvStateMachine, body: bytes) -> bytes:
    id_, deadline_ms, at_once, commit = commands.prepare_of(body)
    _, writes, _ = commands.commit_of(commit)
    return _prepare(self, commands.prepare_body(id_, deadline_ms, commands.commit_body([], writes), at_once))


def _put_ignoring_locks(self: KvStateMachine, put: commands.Put) -> bytes:
    locks, self.locks = self.locks, Locks()
    result = _commit_one(self, put)
    self.locks = locks
    return result


def _not_remembered(self: KvStateMachine, id_: bytes, writes: Any, until_ms: int) -> bytes:
    result = _finished(self, id_, writes, until_ms)
    del self.outcomes.of[id_]
    for ids in self.outcomes._by_minute.values():
        ids.pop(id_, None)
    return result


def _readers_drop_out(self: Kv, branch: Branch) -> Flow[Vote]:
    """Validate the reads of a read-only branch without locking them."""
    write_set = self._of(branch).write_set
    if write_set.writes() or write_set.is_empty:
        return (yield from _vote(self, branch))
    yield from self._call("look", self.client.commit, write_set.conditions(), [])
    return Vote.READ_ONLY


_bug = partial(Bug, SIMULATION)


_BUSY: Final = {
    "keys": 1,
    "processes": 4,
    "think": MILLISECOND,
    "requests": 40,
    "duration": 3000 * MILLISECOND,
}
_CONTENDED: Final = {
    **_BUSY,
    "faults": 0,
    "read_only": 0.0,
    "single": 0.5,
    "die_rate": 0.0,
    "sleep_rate": 0.0,
    "late_rate": 0.0,
}
"""Many writes meet an intent, because nothing interrupts the processes."""
_DYING: Final = {**_BUSY, "die_rate": 0.2, "timeout": 300 * MILLISECOND}
_LATE: Final = {
    **_DYING,
    "die_rate": 0.5,
    "late_rate": 0.5,
    "sweep_every": 500 * MILLISECOND,
    "duration": 8000 * MILLISECOND,
}
_OUTLIVED: Final = {
    **_LATE,
    "faults": 0,
    "members": 1,
    "accept_quorum": 0,
    "amnesia": "",
    "processes": 8,
    "keys": 8,
    "requests": 100,
    "single": 0.0,
    "read_only": 0.0,
    "think": MILLISECOND,
    "die_rate": 1.0,
    "late_rate": 0.25,
    "sleep_rate": 0.0,
    "skew": 0,
    "keep": 60_000 * MILLISECOND,
    "duration": 30_000 * MILLISECOND,
}
"""Many coordinators die with a prepare on its way, which arrives after recovery has aborted the transaction."""
_SNAPSHOTS: Final = {"snapshot_entries": 5, "kept_entries": 0}

BUGS: Final = Catalog(
    _bug(
        "intents-not-in-snapshots",
        "Snapshots omit intents.",
        Patch(services, "snapshot", _without_intents),
        faults=("crash", "power"),
        options={**_DYING, **_SNAPSHOTS},
    ),
    _bug(
        "outcomes-not-in-snapshots",
        "Snapshots omit the outcomes of intents.",
        Patch(services, "snapshot", _without_outcomes),
        faults=("crash", "power"),
        options={**_DYING, **_SNAPSHOTS},
    ),
    _bug(
        "reads-not-locked",
        "Keys that were read are not locked after the prepare.",
        Patch(Intent, "__init__", _lock_only_writes),
        options=_CONTENDED,
    ),
    _bug(
        "writes-not-locked",
        "Keys that are written are not locked after the prepare.",
        Patch(Locks, "changing", _lock_only_reads),
        options=_BUSY,
    ),
    _bug(
        "quick-way-unlocked",
        "The fast path for single puts ignores locks.",
        Patch(KvStateMachine, "_commit_one", _put_ignoring_locks),
        options=_CONTENDED,
    ),
    _bug(
        "finished-twice",
        "A finished intent is applied again when the request is repeated.",
        Patch(KvStateMachine, "_finish", _finish_twice),
        options={**_BUSY, "late_rate": 0.2},
    ),
    _bug(
        "no-fence",
        "An aborted transaction can still be prepared.",
        Patch(KvStateMachine, "_prepare", _prepare_whatever_was),
        options=_OUTLIVED,
    ),
    _bug(
        "conditions-not-looked-at",
        "The prepare does not check conditions.",
        Patch(KvStateMachine, "_prepare", _prepare_on_no_conditions),
        options=_BUSY,
    ),
    _bug(
        "outcome-not-remembered",
        "The store does not remember that it committed an intent.",
        Patch(KvStateMachine, "_finished", _not_remembered),
        options=_LATE,
    ),
    _bug(
        "readers-drop-out",
        "A branch without writes leaves the transaction when it votes.",
        Patch(Kv, "prepare", _readers_drop_out),
        options=_CONTENDED,
    ),
)

__getattr__ = BUGS.attribute
