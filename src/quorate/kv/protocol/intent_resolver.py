"""How to get past an intent: learn the decision about its transaction, and finish the intent accordingly.

One record decides a transaction (``decisions``). Readers see a committed decision immediately, even in shards that have
not heard of it: a reader that meets an intent looks for the record, finishes the intent, and goes on. So no reader sees
one part of a transaction without the rest.

If there is no decision yet, a reader takes the value from before the transaction, for the decision will come after the
read. A writer waits for a while; when the transaction's time is up, the first writer records that it is aborted.
Percolator's readers do the same: Peng and Dabek, "Large-scale Incremental Processing Using Distributed Transactions and
Notifications" (2010).

Among transactions that wait for one another the younger one gives way, so that they do not wait in a ring: "wait-die",
Rosenkrantz, Stearns and Lewis, "System Level Concurrency Control for Distributed Database Systems" (1978).

The functions are generators that yield the requests they need. Members and the simulator each carry them out in their
own way. A client asks a member to finish an intent (``Settle``), for only coordinators and members may decide.
"""

from collections.abc import Generator, Sequence
from typing import TypeVar

from quorate.kv.protocol import commands, decisions
from quorate.kv.protocol.commands import CONFLICT, LOCKED
from quorate.kv.protocol.items import StoredItem
from quorate.kv.protocol.results import Locker, Result

Value = TypeVar("Value")

PAUSE_SECONDS = 0.002
PAUSE_SECONDS_MAX = 0.1
WAIT_DIE_SECONDS = 0.1
"""So long a transaction waits for an older one, which most often is about to be finished."""


class Get:
    """For a key; answered with its StoredItem or None, which is not older than the question, whatever intent is on it."""

    __slots__ = ("key",)

    def __init__(self, key: bytes) -> None:
        self.key = key


class Submit:
    """A command, to ``group``, or where that is 0 to the one that has ``key``; answered with its Result. ``own``: the one that all this is for."""

    __slots__ = ("body", "group", "key", "kind", "own")

    def __init__(self, kind: int, body: bytes, group: int, key: bytes = b"", own: bool = False) -> None:
        self.own = own
        self.kind = kind
        self.body = body
        self.group = group
        self.key = key


class Pause:
    """For about so many seconds."""

    __slots__ = ("seconds",)

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds


class Settle:
    """An intent in ``group``: finish it if its transaction is decided, as ``settle`` does. Answered with whether it is finished now."""

    __slots__ = ("group", "locker")

    def __init__(self, locker: Locker, group: int) -> None:
        self.locker = locker
        self.group = group


class Clock:
    """Answered with the time in seconds since 1970. It decides only when something is tried, never what comes of it."""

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
    """Whether the intent, in this group, is finished now. ``by``: who writes an abort, if one has to be written. Raises RemoteProtocolError for what is no
    decision."""
    keys = decisions.decision_keys_of(locker)
    if keys is None:
        return False
    committed = yield from _decision(keys, locker.deadline_ms / 1000, by)
    if committed is None:
        return False
    yield from _submit(commands.FINISH, commands.finish_body(locker.id, committed, locker.deadline_ms), group)
    return True


def _decision(keys: decisions.DecisionKeys, deadline: float, by: str) -> Work[bool | None]:
    """Whether the transaction is committed, None if nothing is decided."""
    while True:
        record = yield from _get(keys.key)
        if record is not None:
            return decisions.is_commit(record)
        time = yield from _clock()
        if time <= deadline + decisions.GRACE_SECONDS:
            return None
        revision, horizon = decisions.horizon_of((yield from _get(keys.horizon)))
        if deadline < horizon:
            # what there is now is all that there will be
            record = yield from _get(keys.key)
            return record is not None and decisions.is_commit(record)
        body = commands.commit_body(decisions.undecided(keys, revision), [decisions.abort(keys, time, by)])
        result = yield from _submit(commands.COMMIT, body, 0, keys.key)
        if result.status != CONFLICT:
            return False


def settle_all(lockers: Sequence[Locker], group: int) -> Work[list[Locker]]:
    """Those that cannot be finished yet."""
    left = []
    for locker in lockers:
        if not (yield Settle(locker, group)):
            left.append(locker)
    return left


def execute(
    kind: int, body: bytes, group: int, seconds: float, own_intent: bytes = b"", first: Result | None = None
) -> Work[Result]:
    """The command's result, after what is in its way; LOCKED with those that cannot be finished if that took longer than ``seconds``.

    ``own_intent``: the id of the intent that it is to prepare, or to decide about: it gives way to older ones. ``first``: what came of it the first time.
    """
    began = yield from _clock()
    pause = PAUSE_SECONDS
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
            if waited + pause > (min(seconds, WAIT_DIE_SECONDS) if young else seconds):
                result.lockers = left
                return result
            yield Pause(pause)
            pause = min(pause * 2, PAUSE_SECONDS_MAX)
        else:
            pause = PAUSE_SECONDS
        result = None
