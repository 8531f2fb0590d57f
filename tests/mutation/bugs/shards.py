"""Planted bugs in cross-shard transactions."""

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any, Final

from tests.mutation.bugs import Bug, Catalog, Patch

from lab.simulation.shards.run import SIMULATION
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.kv.protocol import commands, decisions, intent_resolver
from quorate.kv.protocol.intent_resolver import Work
from quorate.kv.protocol.results import Locker
from quorate.kv.server import service as services
from quorate.kv.store.intents import Intent, Locks, Outcomes
from quorate.kv.store.snapshot import snapshot
from quorate.kv.store.state_machine import KvStateMachine
from quorate.transactions.participants.kv import Kv
from quorate.transactions.protocol.flow import Failed, Flow, gather
from quorate.transactions.protocol.participant import Branch, Vote

_intent = Intent.__init__
_finish = KvStateMachine._finish
_prepare = KvStateMachine._prepare
_commit_one = KvStateMachine._commit_one
_finished = KvStateMachine._finished
_against = Locks.against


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


def _settle_none(lockers: Sequence[Locker], group: int) -> Work[list[Locker]]:
    yield from ()
    return list(lockers)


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
    id_, decision, deadline_ms, at_once, commit = commands.prepare_of(body)
    _, writes, _ = commands.commit_of(commit)
    return _prepare(self, commands.prepare_body(id_, decision, deadline_ms, commands.commit_body([], writes), at_once))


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


def _abort_alone(place: decisions.DecisionKeys, deadline: float, by: str) -> Work[bool | None]:
    record = yield from intent_resolver._record(place)
    if record is not None:
        return decisions.is_commit(record)
    time = yield from intent_resolver._clock()
    return False if time > deadline + decisions.GRACE / SECOND else None


def _prepared_is_committed(place: decisions.DecisionKeys, deadline: float, by: str) -> Work[bool | None]:
    record = yield from intent_resolver._record(place)
    return record is None or decisions.is_commit(record)


def _readers_drop_out(self: Kv, branch: Branch) -> Flow[Vote]:
    """Validate the reads of a read-only shard without locking them."""
    work = yield from self._of(branch)
    assert work.shards is not None
    work.prepare_sent = True
    writing = {group: parts for group, parts in work.shards.items() if parts[1]}
    found = yield from gather(
        [
            self._prepare(branch, group, *parts, False)
            if group in writing
            else self._call("look", self.client.commit, parts[0], parts[1])
            for group, parts in work.shards.items()
        ]
    )
    for result in found:
        if isinstance(result, Failed):
            raise result.error
    branch.token = ",".join(str(group) for group in sorted(writing))
    return Vote.YES if writing else Vote.READ_ONLY


_bug = partial(Bug, SIMULATION)


_BUSY: Final = {
    "keys": 1,
    "groups": 2,
    "processes": 4,
    "think": MILLISECOND,
    "requests": 40,
    "duration": 3000 * MILLISECOND,
}
_DYING: Final = {**_BUSY, "die_rate": 0.2, "timeout": 300 * MILLISECOND}
_LATE: Final = {
    **_DYING,
    "groups": 3,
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
        "decided-is-not-in-force",
        "A request that meets an intent does not look up its decision.",
        Patch(intent_resolver, "settle_all", _settle_none),
        options={**_BUSY, "early": 1.0, "single": 0.5},
    ),
    _bug(
        "reads-not-locked",
        "Keys that were read are not locked after the prepare.",
        Patch(Intent, "__init__", _lock_only_writes),
        options=_BUSY,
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
        options={**_BUSY, "single": 0.5},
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
        "A shard does not remember that it committed an intent.",
        Patch(KvStateMachine, "_finished", _not_remembered),
        options=_LATE,
    ),
    _bug(
        "aborted-without-decision",
        "A request that waits too long aborts the intent without recording a decision.",
        Patch(intent_resolver, "_decision", _abort_alone),
        options={**_BUSY, "timeout": 300 * MILLISECOND, "sleep_rate": 0.2, "skew": 2000 * MILLISECOND},
    ),
    _bug(
        "prepared-is-committed",
        "An undecided intent counts as committed.",
        Patch(intent_resolver, "_decision", _prepared_is_committed),
        options=_BUSY,
    ),
    _bug(
        "readers-drop-out",
        "A shard without writes leaves the transaction when it votes.",
        Patch(Kv, "prepare", _readers_drop_out),
        options=_BUSY,
    ),
)

__getattr__ = BUGS.attribute
