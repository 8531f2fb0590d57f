"""The forged messages of a Paxos member: they are well-formed, but no correct member would send them at this time.

The faulty peer replays a message, sets one of its numbers to an absurd value, or campaigns with a ballot far ahead of
all others. It never claims entries that it lacks and never forgets a promise, because no crash-fault-tolerant protocol
survives that.

All invariants must still hold: no member stops because of a forged message, no acknowledged write is lost, and the
group recovers when the fault ends. At the end, no disk may hold a number that the cluster cannot continue from
(``World.check_no_absurd_state``).
"""

import copy
from collections.abc import Sequence

from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.paxos.world import SentMessage
from quorate.servers.consensus.paxos.host import Host
from quorate.servers.consensus.paxos.messages import (
    Message,
    Nack,
    Prepare,
    Probe,
    ballot_of,
    proposer_of,
    round_of,
)

REPLAY_BUFFER_SIZE = 40
"""The number of recent messages that the faulty peer can replay."""
_ROUND_JUMP_MAX = 1 << 32
"""The maximum number of rounds that the faulty peer pretends to be ahead."""
_ABSURD = (1 << 40, 1 << 47, (1 << 48) - 1, (1 << 63) - 1)
"""Absurd numbers that still fit their fields."""
_BALLOTS = ("ballot", "accepted", "promised", "released")


def forge(stream: RandomStream, host: Host, sent: Sequence[SentMessage]) -> SentMessage | None:
    """Return a forged (recipient, message), or None if the member has sent nothing yet."""
    if not sent:
        return None
    to, message = stream.choice(sent)
    mode = stream.between(0, 2)
    if mode == 0:
        return to, message
    if mode == 1:
        numbers = [name for name in sorted(vars(message)) if type(getattr(message, name)) is int]
        name = stream.choice(numbers)
        changed = copy.copy(message)
        absurd = stream.choice(_ABSURD)
        if name in _BALLOTS:
            absurd = ballot_of(absurd & (1 << 48) - 1, proposer_of(getattr(message, name)))
        setattr(changed, name, absurd)
        return to, changed
    acceptor = host.group.peer.acceptor
    ballot = ballot_of(round_of(acceptor.promised) + stream.log_uniform(1, _ROUND_JUMP_MAX), host.settings.sid)
    candidates: tuple[Message, ...] = (
        Probe(ballot),
        Prepare(ballot, acceptor.accepted, acceptor.log.last, acceptor.log.decided),
        Nack(ballot_of(round_of(acceptor.promised), to), ballot),
    )
    return to, stream.choice(candidates)
