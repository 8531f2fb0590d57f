"""Intent resolution: read the decision of an intent's transaction, and finish the intent accordingly.

One record decides a transaction (``decisions``). Readers see a committed decision immediately, even in shards that have
not been notified: a reader that runs into an intent reads the record, finishes the intent, and continues. So no reader
sees one part of a transaction without the rest.

If there is no decision yet, a reader returns the value from before the transaction, because the decision will be
ordered after the read. A writer waits. Once the transaction is past its deadline, the first writer records its abort.
Percolator's readers do the same: Peng and Dabek, "Large-scale Incremental Processing Using Distributed Transactions and
Notifications" (2010).

When transactions wait for one another, the younger one aborts, which prevents deadlocks. This is "wait-die":
Rosenkrantz, Stearns and Lewis, "System Level Concurrency Control for Distributed Database Systems" (1978).

The functions are generators that yield the steps they need. Clients, members and the simulator each execute the steps
in their own way. A client has a member finish the intent (``Settle``), because only coordinators and members may write
decisions.
"""

from collections.abc import Generator, Sequence
from typing import TypeVar

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.kv.protocol import commands, decisions
from quorate.kv.protocol.commands import CONFLICT, LOCKED
from quorate.kv.protocol.items import StoredItem
from quorate.kv.protocol.results import Locker, Result

Value = TypeVar("Value")

PAUSE = 2 * MILLISECOND
PAUSE_MAX = 100 * MILLISECOND
WAIT_DIE_TIMEOUT = 100 * MILLISECOND
"""The time for which a transaction waits for an older one, which is usually about to finish."""


class Get:
    """A step that reads a key linearizably, ignoring intents. Its result is the ``StoredItem`` or None."""

    __slots__ = ("key",)

    def __init__(self, key: bytes) -> None:
        self.key = key


class Submit:
    """A step that submits a command, and whose result is a ``Result``.

    The command goes to ``group``, or to the shard of ``key`` if ``group`` is 0. ``own`` marks the caller's own command,
    as opposed to one that resolves an intent.
    """

    __slots__ = ("body", "group", "key", "kind", "own")

    def __init__(self, kind: int, body: bytes, group: int, key: bytes = b"", own: bool = False) -> None:
        self.own = own
        self.kind = kind
        self.body = body
        self.group = group
        self.key = key


class Pause:
    """A step that sleeps for about ``seconds``."""

    __slots__ = ("seconds",)

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds


class Settle:
    """A step that runs ``settle`` on an intent in ``group``. Its result is True if the intent is finished."""

    __slots__ = ("group", "locker")

    def __init__(self, locker: Locker, group: int) -> None:
        self.locker = locker
        self.group = group


class Clock:
    """A step whose result is the Unix time in seconds. The time affects when an abort is tried, never safety."""

    __slots__ = ()


Step = Get | Submit | Settle | Pause | Clock
Work = Generator[Step, object, Value]


def _get(key: bytes) -> Work[StoredItem | None]:
    found = yield Get(key)
    assert found is None or isinstance(found, StoredItem)
    return found


def _submit(kind: int, body: bytes, group: int, key: bytes = b"", own: bool = False) -> Work[Result]:
    found = yield Submit(kind, body, group, key, own)
    assert isinstance(found, Result)
    return found


def _clock() -> Work[float]:
    found = yield Clock()
    assert isinstance(found, float)
    return found


def settle(locker: Locker, group: int, by: str) -> Work[bool]:
    """Finish an intent if its transaction is decided or overdue. Return True if the intent is finished.

    ``by`` names the author of the abort record, if one is written. Raises RemoteProtocolError for an invalid decision
    record.
    """
    keys = decisions.decision_keys_of(locker)
    if keys is None:
        return False
    committed = yield from _decision(keys, locker.deadline_ms / 1000, by)
    if committed is None:
        return False
    yield from _submit(commands.FINISH, commands.finish_body(locker.id, committed, locker.deadline_ms), group)
    return True


def _record(keys: decisions.DecisionKeys) -> Work[StoredItem | None]:
    record = yield from _get(keys.key)
    if record is None:
        record = yield from _get(keys.settled)
    return record


def _decision(keys: decisions.DecisionKeys, deadline: float, by: str) -> Work[bool | None]:
    """Return True if the transaction is committed, False if it is aborted, and None if it is undecided."""
    while True:
        record = yield from _record(keys)
        if record is not None:
            return decisions.is_commit(record)
        time = yield from _clock()
        if time <= deadline + decisions.GRACE / SECOND:
            return None
        revision, horizon = decisions.horizon_of((yield from _get(keys.horizon)))
        if deadline < horizon:
            # Below the horizon, no record can be written any more, so this read is final.
            record = yield from _record(keys)
            return record is not None and decisions.is_commit(record)
        body = commands.commit_body(decisions.undecided(keys, revision), [decisions.abort(keys, time, by)])
        result = yield from _submit(commands.COMMIT, body, 0, keys.key)
        if result.status != CONFLICT:
            return False


def settle_all(lockers: Sequence[Locker], group: int) -> Work[list[Locker]]:
    """Settle each intent, and return those that cannot be finished yet."""
    left = []
    for locker in lockers:
        if not (yield Settle(locker, group)):
            left.append(locker)
    return left


def execute(
    kind: int, body: bytes, group: int, seconds: float, own_intent: bytes = b"", first: Result | None = None
) -> Work[Result]:
    """Submit a command, resolve the intents that block it, and return its result.

    Args:
        kind: The kind of the command.
        body: The body of the command.
        group: The group of the shard.
        seconds: The time limit. After it, the result is LOCKED and lists the unresolved intents.
        own_intent: The id of the intent that the command prepares or decides. It yields to older intents.
        first: The result of the first attempt, if the caller has made it.
    """
    began = yield from _clock()
    pause = PAUSE / SECOND
    result = first
    while True:
        if result is None:
            result = yield from _submit(kind, body, group, own=True)
        if result.status != LOCKED:
            return result
        left = yield from settle_all(result.lockers, group)
        if left:
            waited = (yield from _clock()) - began
            young = own_intent and any(own_intent > locker.id for locker in left)
            if waited + pause > (min(seconds, WAIT_DIE_TIMEOUT / SECOND) if young else seconds):
                result.lockers = left
                return result
            yield Pause(pause)
            pause = min(pause * 2, PAUSE_MAX / SECOND)
        else:
            pause = PAUSE / SECOND
        result = None
