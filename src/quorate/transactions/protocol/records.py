"""The decision record of a transaction, which is written once by compare-and-set.

It is versioned JSON, so that the log's own tools can read it (``psql``, ``quorate kv get``).

The object has ``v``, ``gtid``, ``decision`` ("commit" or "abort"), ``branches`` (a token for each participant), ``at``
(Unix seconds) and ``by``. ``reason``, ``done``, ``heuristic`` and ``resolved`` are optional. The store's token is
empty. PostgreSQL's is ``xid start:timeline:LSN:system``, with the server's start in Unix milliseconds and its system
identifier. Kafka's is ``register:version:topic:partition:offset``, which locates a record of the first attempt.
"""

import json
from collections.abc import Mapping, Sequence
from enum import Enum
from typing import Any

from quorate.errors import RemoteProtocolError
from quorate.transactions.gtid import Gtid, parse
from quorate.transactions.protocol.participant import Branch

VERSION = 1
RESTORED = "restored from a witness"
"""The reason of a COMMIT that a sweep has written again, with the branches at its own participants."""
DONE_SUFFIX = ',"done":true}'
"""This suffix replaces a packed record's closing brace to mark it as done, if it has no heuristic outcomes."""
_JSON = json.JSONEncoder(separators=(",", ":"))


class Decision(Enum):
    """The decision of a transaction."""

    COMMIT = "commit"
    ABORT = "abort"


class Resolution:
    """An operator's acknowledgement that a heuristic outcome has been repaired. ``at`` is the Unix time in seconds."""

    def __init__(self, by: str, at: float, reason: str) -> None:
        self.by = by
        self.at = at
        self.reason = reason


class DecisionRecord:
    """A transaction's entry in the decision log.

    Attributes:
        gtid: The transaction's id.
        decision: Commit or abort.
        branches: For a commit, all branches that voted yes, with their tokens. For an abort, those that were found.
        at: The time of the decision, in seconds since the Unix epoch.
        by: The coordinator or operator that decided.
        reason: The reason for an abort or a manual decision, or "".
        done: True if every branch is known to have applied the decision.
        heuristic: The outcomes of branches that were ended against the decision, by participant.
        resolved: An operator's acknowledgement of those outcomes, or None.
    """

    def __init__(
        self,
        gtid: Gtid,
        decision: Decision,
        branches: Sequence[Branch],
        at: float,
        by: str,
        reason: str = "",
        *,
        done: bool = False,
        heuristic: Mapping[str, str] | None = None,
        resolved: Resolution | None = None,
    ) -> None:
        self.gtid = gtid
        self.decision = decision
        self.branches = list(branches)
        self.at = at
        self.by = by
        self.reason = reason
        self.done = done
        self.heuristic = dict(heuristic or {})
        self.resolved = resolved

    @property
    def waits_for_operator(self) -> bool:
        return bool(self.heuristic) and self.resolved is None

    @property
    def settled(self) -> bool:
        """True if neither recovery nor an operator has anything left to do."""
        return self.done and not self.waits_for_operator

    @property
    def participants(self) -> set[str]:
        """The names of the participants that have a branch or a heuristic outcome in the record."""
        return {branch.participant for branch in self.branches} | self.heuristic.keys()

    def excludes(self, participant: str) -> bool:
        """Return True if this is a COMMIT that was decided without the participant's vote."""
        return self.decision is Decision.COMMIT and self.reason != RESTORED and self.branch(participant) is None

    def branch(self, participant: str) -> Branch | None:
        for branch in self.branches:
            if branch.participant == participant:
                return branch
        return None

    def pack(self) -> bytes:
        found: dict[str, object] = {
            "v": VERSION,
            "gtid": self.gtid.text,
            "decision": self.decision.value,
            "branches": {branch.participant: branch.token for branch in self.branches},
            "at": round(self.at, 3),
            "by": self.by,
        }
        if self.reason:
            found["reason"] = self.reason
        if self.done:
            found["done"] = True
        if self.heuristic:
            found["heuristic"] = self.heuristic
        if self.resolved is not None:
            resolved = self.resolved
            found["resolved"] = {"by": resolved.by, "at": round(resolved.at, 3), "reason": resolved.reason}
        return _JSON.encode(found).encode()

    def __repr__(self) -> str:
        return f"DecisionRecord({self.pack().decode()})"


def amended(
    record: DecisionRecord,
    *,
    done: bool = False,
    heuristic: Mapping[str, str] | None = None,
    branches: Sequence[Branch] = (),
    resolved: Resolution | None = None,
) -> DecisionRecord:
    """Return a copy of the record with the given information added. The decision itself never changes."""
    found = DecisionRecord(
        record.gtid,
        record.decision,
        [Branch(branch.gtid, branch.participant, branch.token) for branch in record.branches],
        record.at,
        record.by,
        record.reason,
        done=record.done or done,
        heuristic=record.heuristic,
    )
    more = {name: what for name, what in (heuristic or {}).items() if record.heuristic.get(name) != what}
    found.heuristic.update(more)
    # An acknowledgement covers only the outcomes that were known when it was made.
    found.resolved = resolved if resolved is not None or more else record.resolved
    for branch in branches:
        kept = found.branch(branch.participant)
        if kept is None:
            found.branches.append(branch)
        elif not kept.token:
            kept.token = branch.token
    return found


def merged(stored: DecisionRecord, change: DecisionRecord) -> DecisionRecord:
    """Merge ``change`` into the stored record, keeping the information of both."""
    seen = stored.heuristic.items() <= change.heuristic.items()
    return amended(
        stored,
        done=change.done,
        heuristic=change.heuristic,
        branches=change.branches,
        resolved=change.resolved if seen else None,
    )


def unpack(data: bytes) -> DecisionRecord:
    """Decode a record. Raises RemoteProtocolError if it is invalid."""
    try:
        found = json.loads(data)
        if found["v"] != VERSION:
            raise RemoteProtocolError(f"a decision record of version {found['v']!r}, expected {VERSION}")
        gtid = parse(found["gtid"])
        if gtid is None:
            raise RemoteProtocolError(f"a decision record of {found['gtid']!r}, which is not a transaction id")
        return DecisionRecord(
            gtid,
            Decision(found["decision"]),
            [Branch(gtid, str(name), str(token)) for name, token in found["branches"].items()],
            float(found["at"]),
            str(found["by"]),
            str(found.get("reason", "")),
            done=bool(found.get("done", False)),
            heuristic={str(name): str(what) for name, what in found.get("heuristic", {}).items()},
            resolved=_resolution(found.get("resolved")),
        )
    except (ValueError, KeyError, TypeError, AttributeError, OverflowError, RecursionError) as error:
        raise RemoteProtocolError(f"invalid decision record: {error!r} in {data[:200]!r}") from None


def _resolution(found: Any) -> Resolution | None:
    return None if found is None else Resolution(str(found["by"]), float(found["at"]), str(found["reason"]))
