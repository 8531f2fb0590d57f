"""Validates messages from other members. A peer is authenticated (``handshake``), but may be faulty or compromised.

Paxos tolerates only crash failures. A Byzantine member can damage entries that only it and the leader hold, and these
checks do not prevent that. They do prevent it from stopping another member, from impersonating one, and from making one
store a number so large that the cluster cannot continue. The rules are:

- A request in a ballot comes from that ballot's proposer, and a reply goes to it.
- The indices in a message are consistent with each other.
- No ballot or index exceeds what a cluster could have reached by now, at one election and 1,000 entries per millisecond
  since 2020. This bound grows faster than real values, so a cluster that was pushed to the bound can continue. A bound
  on increments would not work: a member that was down while the others were pushed would reject them forever.

A member can still stop the others by claiming another history, if it took part in no election since the claimed fork.

The host closes the connection of a member that breaks a rule, before the core sees the message.
"""

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.paxos.messages import (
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

_ORIGIN = 1_577_836_800 * SECOND
"""2020-01-01, as the time since 1970."""
_ELAPSED_MIN = (1 << 32) * MILLISECOND
"""The minimum elapsed time, for clocks that were never set."""
_ENTRIES_PER_MS = 1000
"""The assumed maximum number of entries per millisecond."""


class Bounds:
    """The upper bounds of ballots and indices at ``wall_ms``, as the time since 1970."""

    __slots__ = ("ballot", "index")

    def __init__(self, wall_ms: int) -> None:
        elapsed_ms = max(wall_ms - _ORIGIN // MILLISECOND, _ELAPSED_MIN // MILLISECOND)
        self.ballot = ballot_of(elapsed_ms + 1, 0)
        """The exclusive upper bound of ballots."""
        self.index = elapsed_ms * _ENTRIES_PER_MS

    def check_index(self, index: int) -> None:
        """Raise RemoteProtocolError if ``index`` exceeds the bound."""
        if index > self.index:
            raise RemoteProtocolError(f"index {index} exceeds the limit for the current time")


def check(message: Message, sender: int, own: int, bounds: Bounds) -> Entries:
    """Validate a message to member ``own``, and return its entries for the service to check.

    Raises RemoteProtocolError.
    """
    kind = type(message)
    if isinstance(message, ReadRequest):
        return ()
    if isinstance(message, ReadReply):
        bounds.check_index(message.index)
        return ()
    ballot = message.ballot
    from_proposer = isinstance(message, (Accept, Heartbeat, Probe, Prepare, AcceptSync, Behind, Lead))
    if proposer_of(ballot) != (sender if from_proposer else own):
        raise RemoteProtocolError(
            f"{kind.__name__}: member {sender} used ballot {ballot:#x}, which belongs to member {proposer_of(ballot)}"
        )
    greatest, last = ballot, 0
    entries: Entries = ()
    if isinstance(message, (Accept, AcceptSync)):
        last, entries = message.first + len(message.entries) - 1, message.entries
        consistent = message.first > 0 and message.decided <= last
    elif isinstance(message, Promise):
        last, entries = message.last, message.entries
        consistent = (
            message.first > 0
            and message.first + len(entries) == last + 1
            and message.decided <= last
            and message.accepted <= ballot
        )
    elif isinstance(message, Prepare):
        greatest, last = max(ballot, message.released), message.last
        consistent = message.decided <= last and message.accepted <= ballot
    elif isinstance(message, (Nack, ProbeReply)):
        greatest, consistent = max(ballot, message.promised), True
    else:
        last = message.last if isinstance(message, Accepted) else message.base if isinstance(message, Behind) else 0
        if isinstance(message, Heartbeat):
            last = message.decided
        consistent = True
    if not consistent:
        raise RemoteProtocolError(f"{kind.__name__}: inconsistent fields from member {sender}: {_numbers(message)}")
    if greatest >= bounds.ballot:
        raise RemoteProtocolError(f"{kind.__name__}: ballot {greatest:#x} exceeds the limit for the current time")
    bounds.check_index(last)
    return entries


def _numbers(message: Message) -> str:
    return ", ".join(f"{name} {value}" for name, value in sorted(vars(message).items()) if isinstance(value, int))
