"""The forged messages of an ensemble member (see ``lab.simulation.engine.byzantine``).

The faulty peer changes some of the messages that its correct core sends, and adds others.
"""

from typing import Final

from lab.simulation.engine.byzantine import ABSURD_32, ABSURD_64
from lab.simulation.engine.scheduler import RandomStream
from quorate.common.jute import INT
from quorate.servers.consensus.zab.messages import (
    REQUEST,
    REVALIDATE,
    AckEpoch,
    Acks,
    Commits,
    Diff,
    FollowerInfo,
    LeaderInfo,
    Message,
    NewLeader,
    Notification,
    Ping,
    Proposals,
    Service,
    Snap,
    Trunc,
    UpToDate,
    Vote,
    ZabEntry,
    epoch_of,
    first_zxid,
)
from quorate.servers.consensus.zab.peer import Peer
from quorate.servers.consensus.zab.replica import (
    Append,
    InstallSnapshot,
    StoreAcceptedEpoch,
    StoreCurrentEpoch,
    WriteRequest,
)
from quorate.servers.zookeeper.protocol.acl import OPEN_ACL
from quorate.servers.zookeeper.protocol.constants import Op
from quorate.servers.zookeeper.protocol.txns import HEADER, Create, CreateSession, Multi, Txn

_SHARE: Final = 0.1
"""The fraction of messages that are forged. Most forgeries close their link, and a link must last through every
phase.
"""
_EPOCH_JUMP_MAX: Final = 1 << 16
"""The maximum number of epochs that the faulty peer pretends to be ahead."""
_SESSION: Final = b"the liar"
"""The session id at the start of every forged transaction."""


def tamper(stream: RandomStream, peer: Peer, message: Message) -> list[Message]:
    """Return the messages that the faulty peer sends instead of ``message``."""
    if not stream.chance(_SHARE):
        return [message]
    if isinstance(message, Notification):
        return [stream.choice((message, _absurd_vote(stream, message))), message]
    return stream.choice((_absurd, _forged, _out_of_order))(stream, peer, message)


def forgery_in(write: WriteRequest) -> str:
    """Describe the forged value that ``write`` would store, or return "" if there is none."""
    if isinstance(write, StoreAcceptedEpoch | StoreCurrentEpoch) and write.epoch >= ABSURD_32[0]:
        return f"epoch {write.epoch:#x}"
    for entry in write.entries if isinstance(write, Append | InstallSnapshot) else ():
        if entry.payload.startswith(_SESSION):
            return f"the forged transaction {entry.zxid:#x}"
    return ""


def _absurd_vote(stream: RandomStream, honest: Notification) -> Notification:
    numbers = [honest.vote.zxid, honest.vote.epoch, honest.round]
    numbers[stream.between(0, 2)] = stream.choice(ABSURD_64)
    zxid, epoch, round_ = numbers
    return Notification(honest.state, Vote(honest.vote.leader, zxid, epoch), round_, config=honest.config)


def _absurd(stream: RandomStream, peer: Peer, message: Message) -> list[Message]:
    epoch, zxid = stream.choice(ABSURD_32), stream.choice(ABSURD_64)
    if isinstance(message, FollowerInfo):
        # An epoch that is far ahead but not absurd is accepted, and the ensemble continues from it.
        ahead = message.accepted_epoch + stream.log_uniform(1, _EPOCH_JUMP_MAX)
        return [FollowerInfo(message.sid, stream.choice((epoch, ahead)), message.observer, message.config_version)]
    if isinstance(message, LeaderInfo):
        return [LeaderInfo(epoch)]
    if isinstance(message, AckEpoch):
        return [stream.choice((AckEpoch(zxid, message.current_epoch), AckEpoch(message.last_zxid, epoch)))]
    if isinstance(message, Diff | Trunc | NewLeader):
        return [type(message)(zxid)]
    if isinstance(message, Acks | Commits):
        return [type(message)(zxid, zxid)]
    if isinstance(message, Proposals):
        later = peer.replica.accepted_epoch + stream.log_uniform(1, _EPOCH_JUMP_MAX)
        return [_proposal(first_zxid(stream.choice((epoch, later))) + 1), message]
    return [message]


def _forged(stream: RandomStream, peer: Peer, message: Message) -> list[Message]:
    """Prepend a corrupt transaction or request, or a transaction of a past epoch."""
    if isinstance(message, Proposals):
        zxid = message.entries[0].zxid
        return [Proposals([ZabEntry(zxid, _damaged(stream, zxid))], message.inform), message]
    last = peer.replica.history.last
    if isinstance(message, Ping) and peer.leading and epoch_of(last) < peer.epoch:
        return [_proposal(last + 1), message]
    return [Service(stream.choice((REQUEST, REVALIDATE)), b"cut"), message]


def _out_of_order(stream: RandomStream, peer: Peer, message: Message) -> list[Message]:
    epoch, last = peer.replica.accepted_epoch, peer.replica.history.last
    wrong: list[Message] = [FollowerInfo(peer.settings.sid, epoch, False), LeaderInfo(epoch), AckEpoch(last, epoch)]
    if isinstance(message, FollowerInfo | LeaderInfo | AckEpoch | Ping):
        # During synchronization these would be plausible.
        wrong += [Diff(last), Trunc(0), NewLeader(first_zxid(epoch)), UpToDate()]
    if isinstance(message, FollowerInfo | LeaderInfo | AckEpoch | Diff | Trunc | Snap):
        wrong += [Acks(last, last), Commits(last, last), _proposal(last + 1)]
    return [stream.choice([other for other in wrong if type(other) is not type(message)]), message]


def _create(zxid: int, path: str = "/lie") -> bytes:
    return Txn(int.from_bytes(_SESSION), 0, zxid, 0, Create(Op.CREATE, path, b"", OPEN_ACL, False, 1)).pack()


def _proposal(zxid: int) -> Proposals:
    return Proposals([ZabEntry(zxid, _create(zxid))])


def _damaged(stream: RandomStream, zxid: int) -> bytes:
    whole = _create(zxid)
    cut = whole[: stream.between(len(_SESSION), HEADER.size + 12)]
    unknown = whole[: HEADER.size - INT.size] + INT.pack(stream.choice(ABSURD_32)) + whole[HEADER.size :]
    misplaced = Txn(int.from_bytes(_SESSION), 0, zxid, 0, Multi([CreateSession(1)])).pack()
    return stream.choice((cut, unknown, misplaced, _create(zxid, stream.choice(("", "/zookeeper/", "/..")))))
