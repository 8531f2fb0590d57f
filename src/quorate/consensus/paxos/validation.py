"""What another member may say. A member is known (``handshake``), but it may be broken, or not be ours any more.

Paxos is safe if members fail by silence. A member that lies can harm what only it and a leader hold, and nothing here changes that. But nothing that it says may
stop another member, stay on another one's disk as a number that ends the cluster's life, or pass for another member's word:

- a ballot is spoken of by its proposer, and answered to its proposer;
- a log's numbers fit together, as they always do in what we send;
- no ballot or index is greater than a cluster can have by now: one election a millisecond since 2020, and a thousand entries. The bound grows faster
  than honest numbers do, so a cluster that was lied to up to the bound goes on from there. A bound on jumps could not do that: a member that was
  away while the others were lied to would refuse them for good.

The host drops a member's connection for whatever breaks these rules, before the core hears of it.
"""

from quorate.consensus.paxos.messages import (
    Accept,
    Accepted,
    AcceptSync,
    Behind,
    Entries,
    Heartbeat,
    Lead,
    Message,
    Nack,
    Prepare,
    Probe,
    ProbeReply,
    Promise,
    ReadReply,
    ReadRequest,
    ballot_of,
    proposer_of,
)
from quorate.errors import RemoteProtocolError

_ORIGIN_MS = 1_577_836_800_000
"""2020-01-01, in milliseconds since 1970."""
_ELAPSED_MIN = 1 << 32
"""Milliseconds that have passed at least, for clocks that were never set."""
_ENTRIES_PER_MS = 1000
"""A millisecond."""


class Bounds:
    """What numbers can be at ``wall_ms``, milliseconds since 1970."""

    __slots__ = ("ballot", "index")

    def __init__(self, wall_ms: int) -> None:
        passed = max(wall_ms - _ORIGIN_MS, _ELAPSED_MIN)
        self.ballot = ballot_of(passed + 1, 0)
        """All ballots are less."""
        self.index = passed * _ENTRIES_PER_MS

    def check_index(self, index: int) -> None:
        """Raises RemoteProtocolError."""
        if index > self.index:
            raise RemoteProtocolError(f"an entry {index}, which no cluster can have by now")


def check(message: Message, sender: int, own: int, bounds: Bounds) -> Entries:
    """The entries of the message, for the service to check. ``own``: the sid of this member. Raises RemoteProtocolError."""
    kind = type(message)
    if isinstance(message, ReadRequest):
        return ()
    if isinstance(message, ReadReply):
        bounds.check_index(message.index)
        return ()
    ballot = message.ballot
    speaks = isinstance(message, (Accept, Heartbeat, Probe, Prepare, AcceptSync, Behind, Lead))
    if proposer_of(ballot) != (sender if speaks else own):
        raise RemoteProtocolError(
            f"{kind.__name__}: member {sender} speaks of ballot {ballot:#x}, which is member {proposer_of(ballot)}'s"
        )
    greatest, last = ballot, 0
    entries: Entries = ()
    if isinstance(message, (Accept, AcceptSync)):
        last, entries = message.first + len(message.entries) - 1, message.entries
        fits = message.first > 0 and message.decided <= last
    elif isinstance(message, Promise):
        last, entries = message.last, message.entries
        fits = (
            message.first > 0
            and message.first + len(entries) == last + 1
            and message.decided <= last
            and message.accepted <= ballot
        )
    elif isinstance(message, Prepare):
        greatest, last = max(ballot, message.released), message.last
        fits = message.decided <= last and message.accepted <= ballot
    elif isinstance(message, (Nack, ProbeReply)):
        greatest, fits = max(ballot, message.promised), True
    else:
        last = message.last if isinstance(message, Accepted) else message.base if isinstance(message, Behind) else 0
        if isinstance(message, Heartbeat):
            last = message.decided
        fits = True
    if not fits:
        raise RemoteProtocolError(
            f"{kind.__name__}: numbers that do not fit together, from member {sender}: {_numbers(message)}"
        )
    if greatest >= bounds.ballot:
        raise RemoteProtocolError(f"{kind.__name__}: ballot {greatest:#x}, which no cluster can have by now")
    bounds.check_index(last)
    return entries


def _numbers(message: Message) -> str:
    named = [(name, getattr(message, name)) for name in message.__slots__]
    return ", ".join(f"{name} {value}" for name, value in named if isinstance(value, int))
