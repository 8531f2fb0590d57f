"""The identity and the history of a replicated log, as the list of its terms.

A *term* is the part of a log that one leader wrote. The leader gives it a random id. So two logs that have the same
term at an index are equal up to that index, as in Raft's log matching property. That stays true when members lose
their disks and use an epoch again. The id of the first term is the *origin*, which identifies the log.

Consensus assumes that a member never forgets, but a volume can be missing, restored or copied to the wrong machine.
Members that have forgotten can form a quorum, and write different entries at indices and epochs that were already used.
The log then has a *fork*. Neither a cluster id from the configuration nor the logs' offsets can reveal it. These rules
do:

- **Identity.** The list of terms is stored in the log and in each snapshot. A log gets a new origin when a cluster is
  created, when data is imported, and when a backup is restored. A Kafka controller that is restored from other nodes
  instead keeps the origin, and adds a term. Comparing two lists therefore detects both another cluster and a fork of
  the same cluster.
- **Comparison.** Whenever two members connect, each sends its terms, and the highest index that it knows to be
  committed. Each member also stores that index on disk. ``zookeeper.server.history_guard`` does this within Apache's
  formats, and ``kafka.metadata.position`` for the brokers, which only read the log.
- **Prevention.** A member that has lost its log has no vote, and creating a cluster is an explicit act
  (``paxos.admission``). After a member starts, its first election waits up to one election timeout for all other
  members, and then includes every connected one. ZooKeeper waits only 200 ms after a quorum agrees, as Apache's does.
- **Conflict.** Two histories are never merged. Members with conflicting histories exchange no further messages, and
  change no entry. A member stops if the members that share its history cannot form a quorum. It also stops if it has
  created a cluster of one member, and then learns that it was already part of a larger one.

So if a single member returns with a conflicting history, the majority keeps serving, even if it lacks writes that this
member acknowledged. The returning member stops and keeps its files, and ``quorate rejoin`` moves its history aside. The
other members report which entries exist only on the stopped one.

The comparison has three limits:

- If every copy of a write is lost or on a node that is down, the running nodes serve without it. They report a conflict
  when a node with the write returns, but forget that conflict if they all restart while that node is down.
- A member learns that a write is committed a moment after the client does, and stores that index within 100 ms. If it
  crashes in between, and all other copies of the write are rolled back, the loss is not detected.
- A full list keeps only the first term and the most recent ones (``TERMS_MAX``). A fork within the dropped terms is not
  detected.

The encoding of a history is ``u64 end`` and its terms, each
``u64 first, u64 id, u64 epoch, u64 began_ms, u8 count, count * u64 voter``.

In Paxos, a leader's first entry is a no-op whose payload is its term, with ``first`` set to 0. The voters are those
that took part in its election. When a new member has received the log, the leader logs the term again with that member
added. Sentinel's no-ops are empty.
"""

import struct
from bisect import bisect_right
from collections.abc import Sequence
from datetime import UTC, datetime
from struct import Struct
from typing import Final, NamedTuple

from quorate.errors import RemoteProtocolError

UNKNOWN: Final = 0
"""The id of a term that is not known. It matches every id."""
TERMS_MAX: Final = 1024
"""The number of terms that a history keeps. The oldest ones after the origin merge into one unknown term."""
_END: Final = Struct(">Q")
_TERM: Final = Struct(">QQQQB")
_VOTERS_MAX: Final = 255
_TIMESTAMP_MAX: Final = 1 << 37


class Term(NamedTuple):
    """The entries from the index ``first`` up to the next term.

    ``epoch`` is the leader's ballot or epoch, or 0 for a restore. ``began_ms`` is only for messages. ``voters`` are the
    members whose logs the leader had compared with its own.
    """

    first: int
    id: int
    epoch: int
    began_ms: int
    voters: tuple[int, ...]

    def pack(self) -> bytes:
        voters = self.voters[:_VOTERS_MAX]
        head = _TERM.pack(self.first, self.id, self.epoch, self.began_ms, len(voters))
        return head + struct.pack(f">{len(voters)}Q", *voters)

    def __str__(self) -> str:
        if not self.began_ms:
            return f"{self.id:016x}"
        began = datetime.fromtimestamp(min(self.began_ms // 1000, _TIMESTAMP_MAX), UTC)
        return f"{self.id:016x} of {began:%Y-%m-%d %H:%M:%S} UTC"


Terms = tuple[Term, ...]
_NO_TERM: Final = Term(0, UNKNOWN, 0, 0, ())


class Position(NamedTuple):
    """A committed entry of one history, as a reader of the log remembers it. The default is before all entries."""

    origin: int = UNKNOWN
    term: int = UNKNOWN
    entry: int = 0


def differ(one: int, other: int) -> bool:
    """Return whether two term ids are known to be different."""
    return one != other and UNKNOWN not in (one, other)


def term_at(terms: Terms, index: int) -> Term:
    """Return the term of an entry. The last term has no end."""
    count = bisect_right(terms, index, key=lambda term: term.first)
    return terms[count - 1] if count else _NO_TERM


def up_to(terms: Terms, index: int) -> Terms:
    """Return the terms of the entries up to ``index``."""
    return terms[: bisect_right(terms, index, key=lambda term: term.first)]


def appended(terms: Terms, term: Term) -> Terms:
    """Return ``terms`` followed by ``term``, and at most ``TERMS_MAX`` of them."""
    if len(terms) >= TERMS_MAX:
        voters = tuple(sorted({*terms[1].voters, *terms[2].voters}))
        terms = (terms[0], Term(terms[1].first, UNKNOWN, 0, 0, voters), *terms[3:])
    return (*terms, term)


def unpack_terms(data: bytes, at: int = 0) -> Terms:
    """Decode the terms from offset ``at`` to the end of ``data``. Raises RemoteProtocolError."""
    terms: list[Term] = []
    try:
        while at < len(data):
            first, id_, epoch, began_ms, count = _TERM.unpack_from(data, at)
            voters = struct.unpack_from(f">{count}Q", data, at + _TERM.size)
            at += _TERM.size + 8 * count
            if len(terms) == TERMS_MAX or (terms and first <= terms[-1].first):
                raise RemoteProtocolError(f"invalid term {len(terms) + 1}: expected at most {TERMS_MAX}, in order")
            terms.append(Term(first, id_, epoch, began_ms, voters))
    except struct.error as error:
        raise RemoteProtocolError(f"truncated term: {error}") from None
    return tuple(terms)


class TermHistory(NamedTuple):
    """The terms of a log, which is known to be committed up to the index ``end``. Later terms may be uncommitted."""

    terms: Terms = ()
    end: int = 0

    def pack(self) -> bytes:
        return b"".join([_END.pack(self.end), *[term.pack() for term in self.terms]])

    @staticmethod
    def unpack(data: bytes) -> TermHistory:
        """Decode a history. Raises RemoteProtocolError."""
        if len(data) < _END.size:
            raise RemoteProtocolError(f"a history of {len(data)} bytes, expected at least {_END.size}")
        return TermHistory(unpack_terms(data, _END.size), _END.unpack_from(data)[0])

    def position(self, index: int) -> Position:
        """Return the position of the committed entry ``index``."""
        terms = self.terms
        return Position(terms[0].id, term_at(terms, index).id, index) if terms and index else Position()

    def contradicts(self, position: Position) -> bool:
        """Return whether ``position`` is in another history. One after ``end`` may also be in this one's future."""
        if not self.end or not self.terms:
            return False
        if differ(position.origin, self.terms[0].id):
            return True
        return position.entry <= self.end and differ(position.term, term_at(self.terms, position.entry).id)

    def fork(self, other: TermHistory) -> int:
        """Return the first index from which the two logs can never be merged, or 0 if one may continue the other.

        They cannot if they have committed different entries, or if they have different terms of one epoch.
        """
        ours, theirs = self.terms, other.terms
        shared = min(self.end, other.end)
        starts = [term.first for term in (*ours, *theirs) if term.first <= shared]
        forks = [index for index in starts if differ(term_at(ours, index).id, term_at(theirs, index).id)]
        epochs = {term.epoch: term for term in ours if term.epoch}
        for term in theirs:
            own = epochs.get(term.epoch, _NO_TERM)
            if differ(own.id, term.id):
                forks.append(min(own.first, term.first))
        return min(forks, default=0)

    def has_heard(self, member: int, fork: int) -> bool:
        """Return whether a leader of the entries from ``fork`` on has compared its log with that of ``member``.

        If so, the member was in this history, and its disk has been replaced since. Otherwise this history was made
        without the member, which may have the acknowledged writes that it lacks.
        """
        branch: Sequence[Term] = self.terms[max(len(up_to(self.terms, fork)) - 1, 0) :]
        return any(member in term.voters for term in branch)

    def describe(self, fork: int) -> str:
        """Return the name of the history after a fork, and its length."""
        return f"{term_at(self.terms, fork)} (committed up to {self.end})"
