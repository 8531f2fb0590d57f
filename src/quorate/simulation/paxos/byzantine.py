"""What a member says that lies within its rights: messages of its own, well-formed, that no honest member would send at this time.

It repeats itself, gives one number of what it said an absurd value, or runs for leader with a ballot far ahead of all others. It does not say that it holds
what it does not hold, and does not forget what it promised: no protocol for members that fail by silence bears that.

The judge asks for all that it asks for without liars. So nobody stops because of a lie, whatever is acknowledged stays, and the groups recover when the liar is honest
again. In the end no disk may hold a number that a cluster cannot go on from (``World.check_no_absurd_state``).
"""

import copy
from collections.abc import Sequence

from quorate.consensus.paxos import wire
from quorate.consensus.paxos.host import Host
from quorate.consensus.paxos.messages import (
    Heartbeat,
    HeartbeatReply,
    Message,
    Nack,
    Prepare,
    Probe,
    ballot_of,
    proposer_of,
    round_of,
)
from quorate.simulation.engine.scheduler import RandomStream
from quorate.simulation.paxos.world import SentMessage

REPLAY_BUFFER_SIZE = 40
"""Messages that it can repeat."""
_ROUND_JUMP_MAX = 1 << 32
"""Elections that it pretends to know of, at most."""
_ABSURD = (1 << 40, 1 << 47, (1 << 48) - 1, (1 << 63) - 1)
"""Each fits its field."""
_BALLOTS = ("ballot", "accepted", "promised", "released")


def forge(stream: RandomStream, host: Host, sent: Sequence[SentMessage]) -> SentMessage | None:
    """To whom, of which group, and what; None if it has nothing to say yet."""
    if not sent:
        return None
    to, group, message = stream.choice(sent)
    mode = stream.between(0, 2)
    if mode == 0:
        return to, group, message
    if mode == 1:
        numbers = [name for name in message.__slots__ if type(getattr(message, name)) is int]
        name = stream.choice(numbers)
        changed = copy.copy(message)
        absurd = stream.choice(_ABSURD)
        if name in _BALLOTS:
            absurd = ballot_of(absurd & (1 << 48) - 1, proposer_of(getattr(message, name)))
        setattr(changed, name, absurd)
        return to, group, changed
    acceptor = host.groups[group].peer.acceptor
    ballot = ballot_of(round_of(acceptor.promised) + stream.log_uniform(1, _ROUND_JUMP_MAX), host.settings.sid)
    candidates: tuple[Message, ...] = (
        Probe(ballot),
        Prepare(ballot, acceptor.accepted, acceptor.log.last, acceptor.log.decided),
        Nack(ballot_of(round_of(acceptor.promised), to), ballot),
    )
    return to, group, stream.choice(candidates)


def frame(group: int, message: Message) -> bytes:
    if isinstance(message, Heartbeat):
        return wire.frame(wire.pack_heartbeats([(group, message)]))
    if isinstance(message, HeartbeatReply):
        return wire.frame(wire.pack_heartbeat_replies([(group, message)]))
    return wire.frame(wire.pack(group, message))
