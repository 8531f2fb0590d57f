"""The messages, writes and events of a Paxos member.

A ballot is ``round << 16 | sid``, so no two members share one. Log indices start at 1. ``decided`` is the index up to
which a log is chosen.
"""

from collections.abc import Hashable
from enum import IntEnum

_SID_BITS = 16
SID_MAX = (1 << _SID_BITS) - 1


def ballot_of(round_: int, sid: int) -> int:
    return round_ << _SID_BITS | sid


def round_of(ballot: int) -> int:
    return ballot >> _SID_BITS


def proposer_of(ballot: int) -> int:
    """Return the sid of the member that owns ``ballot``, or 0 for ballot 0."""
    return ballot & SID_MAX


class Record:
    """The base class of these records. They compare by type and fields."""

    def __eq__(self, other: object) -> bool:
        return type(other) is type(self) and vars(other) == vars(self)

    def __hash__(self) -> int:
        return hash((type(self), *vars(self).values()))

    def __repr__(self) -> str:
        return f"{type(self).__name__}({', '.join(f'{name}={value!r}' for name, value in vars(self).items())})"


class Kind(IntEnum):
    """The type of a log entry."""

    COMMAND = 0
    """A command of the service."""
    NOOP = 1
    """The first entry that a new leader proposes. Once it is chosen, all earlier entries are known to be chosen.

    Its payload is the leader's term (``consensus.terms``), or empty in a group that keeps none. The leader repeats the
    term with one more voter when a member joins.
    """
    MEMBERS = 2
    """A new configuration; see ``members``."""


class PaxosEntry(Record):
    """One log entry: a ``Kind`` and its payload."""

    def __init__(self, kind: int, payload: bytes) -> None:
        self.kind = kind
        self.payload = payload


Entries = tuple[PaxosEntry, ...]


# ---- messages between members


class Probe(Record):
    """A pre-vote: would the receiver promise this ballot?

    It changes no state, so a member that rejoins does not disrupt the leader.
    """

    def __init__(self, ballot: int) -> None:
        self.ballot = ballot


class ProbeReply(Record):
    """The reply to a Probe. ``promised`` is the greatest ballot that the sender has promised."""

    def __init__(self, ballot: int, granted: bool, promised: int) -> None:
        self.ballot = ballot
        self.granted = granted
        self.promised = promised


class Prepare(Record):
    """Phase 1a, for all entries that are not decided at the sender.

    It describes the sender's log, so that the Promise carries only the missing entries. ``released`` is the ballot of a
    leader that transferred its leadership to the sender and so released its lease, or 0.
    """

    def __init__(self, ballot: int, accepted: int, last: int, decided: int, released: int = 0) -> None:
        self.ballot = ballot
        self.accepted = accepted
        self.last = last
        self.decided = decided
        self.released = released


class Promise(Record):
    """Phase 1b. The sender's log was accepted in ballot ``accepted`` and ends at ``last``.

    If it is the better log, ``entries`` (starting at ``first``) are those that the proposer lacks. A ``first`` beyond
    the first missing index means that the sender has the entries in between only as a snapshot. ``previous`` is the id
    of the term before ``first``.
    """

    def __init__(
        self, ballot: int, accepted: int, last: int, decided: int, first: int, entries: Entries, previous: int = 0
    ) -> None:
        self.ballot = ballot
        self.previous = previous
        self.accepted = accepted
        self.last = last
        self.decided = decided
        self.first = first
        self.entries = entries


class AcceptSync(Record):
    """The first phase 2a message of a ballot: replace the log from ``first`` on with ``entries``, and accept it.

    ``previous`` is the id of the term before ``first``.
    """

    def __init__(self, ballot: int, first: int, entries: Entries, decided: int, previous: int = 0) -> None:
        self.ballot = ballot
        self.previous = previous
        self.first = first
        self.entries = entries
        self.decided = decided


class Accept(Record):
    """Phase 2a for ``entries``, starting at ``first``. It also carries ``decided`` for the learners."""

    def __init__(self, ballot: int, first: int, entries: Entries, decided: int) -> None:
        self.ballot = ballot
        self.first = first
        self.entries = entries
        self.decided = decided


class Accepted(Record):
    """Phase 2b: the sender's log is durable up to ``last`` in this ballot."""

    def __init__(self, ballot: int, last: int) -> None:
        self.ballot = ballot
        self.last = last


class Heartbeat(Record):
    """A sign that the proposer is still the leader. ``number`` counts its heartbeats."""

    def __init__(self, ballot: int, number: int, decided: int) -> None:
        self.ballot = ballot
        self.number = number
        self.decided = decided


class HeartbeatReply(Record):
    """A confirmation that the sender has promised no ballot greater than ``ballot``."""

    def __init__(self, ballot: int, number: int) -> None:
        self.ballot = ballot
        self.number = number


class Behind(Record):
    """A notice that the receiver must download a snapshot: it lacks entries up to ``base``, which are trimmed."""

    def __init__(self, ballot: int, base: int) -> None:
        self.ballot = ballot
        self.base = base


class Lead(Record):
    """A leadership transfer. The proposer of ``ballot`` has stopped serving, and the receiver has its whole log."""

    def __init__(self, ballot: int) -> None:
        self.ballot = ballot


class ReadRequest(Record):
    """A request for the index at which a read that arrived earlier may be served. The sender picks ``number``."""

    def __init__(self, number: int) -> None:
        self.number = number


class ReadReply(Record):
    """The reply to a ReadRequest. ``index`` is -1 if the sender is not the leader."""

    def __init__(self, number: int, index: int) -> None:
        self.number = number
        self.index = index


class Nack(Record):
    """A rejection of ``ballot``, with the ballot that the sender has promised.

    If ``promised`` is not greater than ``ballot``, the sender will promise ``ballot`` when the Prepare is repeated
    later.
    """

    def __init__(self, ballot: int, promised: int) -> None:
        self.ballot = ballot
        self.promised = promised


Message = (
    Probe
    | ProbeReply
    | Prepare
    | Promise
    | AcceptSync
    | Accept
    | Accepted
    | Heartbeat
    | HeartbeatReply
    | Behind
    | Lead
    | ReadRequest
    | ReadReply
    | Nack
)


# ---- disk writes, in order; a token is durable when its write and all earlier ones are


class StorePromise(Record):
    """Store the promised ballot."""

    def __init__(self, ballot: int, token: int) -> None:
        self.ballot = ballot
        self.token = token


class AdoptLog(Record):
    """Replace the log from ``first`` on with ``entries``, promised and accepted in ``ballot``.

    The write must be atomic, because the replaced entries may have been chosen with this member's vote.
    """

    def __init__(self, ballot: int, first: int, entries: Entries, token: int) -> None:
        self.ballot = ballot
        self.first = first
        self.entries = entries
        self.token = token


class AppendLog(Record):
    """Append ``entries`` in the ballot in which the log was adopted. A crash may leave a prefix of them."""

    def __init__(self, entries: Entries, token: int) -> None:
        self.entries = entries
        self.token = token


class Install(Record):
    """Record that a durable snapshot covers all entries up to ``index``. Later entries are kept."""

    def __init__(self, index: int, token: int) -> None:
        self.index = index
        self.token = token


class StoreDecided(Record):
    """Store the index up to which the log is chosen. The driver adds this write, and nothing waits for it."""

    def __init__(self, index: int) -> None:
        self.index = index
        self.token = 0


Write = StorePromise | AdoptLog | AppendLog | Install | StoreDecided


# ---- events for the service, in order


class Chosen(Record):
    """The ``entries`` starting at index ``first`` are chosen and may be applied."""

    def __init__(self, first: int, entries: Entries) -> None:
        self.first = first
        self.entries = entries


class LeaderChange(Record):
    """The leader has changed. ``leader`` is its sid as far as this member knows, or 0 if there is none.

    ``ready`` is true if this member is the leader and the preceding events include every chosen entry. It may then
    accept commands and reads.
    """

    def __init__(self, leader: int, ballot: int, ready: bool) -> None:
        self.leader = leader
        self.ballot = ballot
        self.ready = ready


class ReadReady(Record):
    """The read with this key may be served once all entries up to ``index`` are applied."""

    def __init__(self, key: Hashable, index: int) -> None:
        self.key = key
        self.index = index


class ReadFailed(Record):
    """The read with this key failed because the leader was lost. It should be retried elsewhere."""

    def __init__(self, key: Hashable) -> None:
        self.key = key


class Lagging(Record):
    """Member ``source`` has the missing entries only as a snapshot. Download it, then call ``PaxosPeer.installed``."""

    def __init__(self, source: int) -> None:
        self.source = source


Event = Chosen | LeaderChange | ReadReady | ReadFailed | Lagging
