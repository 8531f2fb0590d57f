"""The layout of transaction decisions in the store.

The decision log (``transactions.logs.kv``) writes them. Clients and members that run into an intent read them, and
record the abort of an overdue transaction (``intent_resolver``)::

    quorate/txn/<space>/d/<gtid>    the decision record, JSON (docs/formats.md)
    quorate/txn/<space>/f/<gtid>    the record once it is settled, so that recovery need not list it
    quorate/txn/<space>/horizon     Unix time; a transaction with an earlier deadline can no longer be decided
    quorate/txn/<space>/sweep       the time and the coordinator of the last sweep
    quorate/txn/<space>/r/<participant>/<name>    a participant's register; its version is that of the key

A record is written once, on two conditions: no record exists, and the horizon is still the one that the deadline was
compared with. So the first writer decides. A transaction that has no record and a deadline before the horizon is
aborted. To conclude that, a reader must read the horizon first and the record *afterwards*. In the other order, the
record could be written, and the horizon raised past it, between the two reads.

A record moves from ``d/`` to ``f/`` in one commit, and stays there until it is deleted. If it becomes unsettled again,
it is under both. So a reader that tries ``d/`` and then ``f/`` cannot miss it.
"""

import json

from quorate.common.time_units import SECOND
from quorate.errors import RemoteProtocolError
from quorate.kv.protocol import commands
from quorate.kv.protocol.commands import Condition, Write
from quorate.kv.protocol.items import StoredItem
from quorate.kv.protocol.results import Locker

ROOT = commands.RESERVED.decode()
RECORD_VERSION = 1
GRACE = 2 * SECOND
"""The time after its deadline for which an undecided transaction is left alone, to allow for clock skew."""


def prefix_of(space: str) -> str:
    """Return the prefix of all keys of a space."""
    return f"{ROOT}{space}/"


def key_of(prefix: str, gtid: str) -> str:
    return f"{prefix}d/{gtid}"


def settled_key_of(prefix: str, gtid: str) -> str:
    return f"{prefix}f/{gtid}"


def register_prefix_of(prefix: str, participant: str) -> str:
    """Return the prefix of the keys of a participant's registers."""
    return f"{prefix}r/{participant}/"


class DecisionKeys:
    """The keys of a transaction's decision record and of its space's horizon."""

    __slots__ = ("gtid", "horizon", "key", "settled")

    def __init__(self, prefix: str, gtid: str) -> None:
        self.gtid = gtid
        self.key = key_of(prefix, gtid).encode()
        self.settled = settled_key_of(prefix, gtid).encode()
        self.horizon = f"{prefix}horizon".encode()


def decision_keys_of(locker: Locker) -> DecisionKeys | None:
    """Return the decision keys of an intent, or None if its decision log is not in this store."""
    try:
        decision, gtid = locker.decision.decode(), locker.transaction
    except UnicodeDecodeError:
        return None
    space, between, name = decision.removeprefix(ROOT).partition("/d/")
    if not decision.startswith(ROOT) or not between or not space or "/" in space or name != gtid:
        return None
    return DecisionKeys(prefix_of(space), gtid)


def horizon_of(item: StoredItem | None) -> tuple[int, float]:
    """Return the horizon's modification revision and its value. Raises RemoteProtocolError."""
    try:
        return (0, 0.0) if item is None else (item.modified, float(item.value))
    except ValueError:
        raise RemoteProtocolError(
            f"{item and item.key!r}: {item and item.value[:40]!r} is not a valid horizon"
        ) from None


def undecided(keys: DecisionKeys, horizon_revision: int) -> list[Condition]:
    """Return the conditions under which a decision may be written."""
    return [
        Condition(commands.VERSION, keys.key, 0),
        Condition(commands.VERSION, keys.settled, 0),
        Condition(commands.MODIFIED, keys.horizon, horizon_revision),
    ]


def is_commit(item: StoredItem) -> bool:
    """Return True if a decision record says commit. Raises RemoteProtocolError if it is invalid."""
    try:
        found = json.loads(item.value)
        if found["v"] != RECORD_VERSION or found["decision"] not in ("commit", "abort"):
            raise ValueError
        return bool(found["decision"] == "commit")
    except (ValueError, KeyError, TypeError, RecursionError):
        raise RemoteProtocolError(f"{item.key!r} holds no decision of version {RECORD_VERSION}") from None


def abort(keys: DecisionKeys, at: float, by: str) -> Write:
    """Return the write by which a client or member aborts an overdue transaction that blocks it."""
    found = {
        "v": RECORD_VERSION,
        "gtid": keys.gtid,
        "decision": "abort",
        "branches": {},
        "at": round(at, 3),
        "by": by,
        "reason": "undecided, and its time is up",
    }
    return Write(commands.PUT, keys.key, json.dumps(found, separators=(",", ":")).encode(), options=commands.KEEP_FLAGS)
