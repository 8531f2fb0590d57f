"""Runs three Zab cores, as ``zookeeper.server.member`` runs one.

Votes use the election port, which may lose any of them. All other packets use a connection that a follower opens to
its leader. A member with an erased disk starts as a new one, as in Apache ZooKeeper.
"""

from dataclasses import dataclass
from typing import Final, cast

from quorate.common.time_units import SECOND
from quorate.demos.events import Text, phrase
from quorate.demos.playground.replicated_log import LogView, ReplicatedLog
from quorate.demos.playground.world import CLIENT, WRITES, Message, Rule
from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.contract import NEVER
from quorate.servers.consensus.zab import messages
from quorate.servers.consensus.zab.configuration import parse
from quorate.servers.consensus.zab.messages import Notification, Packet, State, ZabEntry
from quorate.servers.consensus.zab.peer import Peer
from quorate.servers.consensus.zab.replica import Adopt, ZabSettings

_ENSEMBLE: Final = parse(b"server.1=zk1:2888:3888\nserver.2=zk2:2888:3888\nserver.3=zk3:2888:3888")
_TICK, _INIT_LIMIT, _SYNC_LIMIT = 1 * SECOND, 2, 1
"""The limits are short, so that a leader without a majority steps down after few moves."""
_PEER: Final = "servers.consensus.zab.peer:Peer."
_ELECTION: Final = "servers.consensus.zab.election:Election."
_LEADER: Final = "servers.consensus.zab.leader:Leader."
_LEARNER: Final = "servers.consensus.zab.learner:Learner."

LOOK = Rule(
    "A member starts with the log and the epochs on its disk, and votes for itself. A leader must tell it what is "
    "committed.",
    f"{_ELECTION}start_round",
)
CHANGE_VOTE = Rule(
    "A member joins the newest round, and supports the best vote in it: the highest epoch, then the highest zxid, then "
    "the highest member number.",
    f"{_ELECTION}_receive_looking",
)
KEEP_VOTE = Rule(
    "The member keeps its vote. It decides when a majority agrees, and all have voted or a timeout has fired.",
    f"{_ELECTION}_consider",
)
RESEND = Rule("A member repeats its vote until the election ends.", f"{_ELECTION}tick")
SETTLED = Rule("A member that has a leader keeps it, and names it to any member that looks.", f"{_ELECTION}receive")
ELECTED = Rule(
    "A majority votes for this member. It takes no writes until a majority has accepted a new epoch and its history.",
    f"{_PEER}_take_role",
)
CONNECT = Rule("A majority votes for another member, so this one connects to it.", f"{_PEER}_take_role")
REDIAL = Rule("A follower tries a few times to connect to the elected member.", f"{_PEER}_retry_dial")
NOT_LEADING = Rule("A member that does not lead closes a follower's connection.", f"{_PEER}accepted")
NEW_EPOCH = Rule(
    "The leader's epoch is higher than any that a majority has accepted. It offers that epoch to each follower.",
    f"{_LEADER}_consider_epoch",
)
JOIN = Rule("The leader already has an epoch, and offers it to a follower that joins later.", f"{_LEADER}_receive_info")
RELEASE = Rule("This follower now has the history too, so the leader lets it serve clients.", f"{_LEADER}_receive_acks")
ACCEPT_EPOCH = Rule(
    "The follower stores the epoch, which is a promise to follow no leader of an older one. It reports its last zxid.",
    f"{_LEARNER}_receive_leader_info",
)
SYNCHRONIZE = Rule(
    "A majority has accepted the epoch. The leader makes the follower's log equal to its own: DIFF adds entries, TRUNC "
    "removes some, and SNAP replaces all.",
    f"{_LEADER}_send_sync_start",
)
AWAIT_EPOCH = Rule(
    "The leader needs a majority that accepts its epoch for the first time.", f"{_LEADER}_receive_epoch_ack"
)
OPEN = Rule("The leader's history replaces the follower's, from their last common entry on.", f"{_LEARNER}_open")
LOG = Rule(
    "A follower logs proposals in the order of their zxids. Once it is in sync, it acknowledges each.",
    f"{_LEARNER}_receive_proposals",
)
APPLY = Rule("A follower that is up to date applies what the leader has committed.", f"{_LEARNER}_receive_commit")
ENTER = Rule(
    "The follower stores the leader's history, and then its epoch. Only then does it acknowledge NEWLEADER.",
    f"{_LEARNER}_enter",
)
ESTABLISH = Rule(
    "A majority has the leader's history. That commits all of it, including the proposals of earlier leaders. The "
    "leader now takes writes.",
    f"{_LEADER}_consider_established",
)
SERVE = Rule("The follower applies the committed history, and serves clients.", f"{_LEARNER}_receive_up_to_date")
COMMIT = Rule(
    "A proposal is committed once a majority, the leader included, has it on disk.", f"{_LEADER}_consider_commit"
)
NOTHING_NEW = Rule(
    "Each member counts once for each entry, and this acknowledgement commits no more.", f"{_LEADER}_receive_acks"
)
PROPOSE = Rule("The leader gives the write the next zxid, logs it, and sends it to its followers.", f"{_LEADER}propose")
PING = Rule("The leader and its followers exchange pings. Each side gives up a silent partner.", f"{_LEADER}tick")
RESIGN = Rule(
    "A member starts a new election when it leads without the support of a majority, or has lost its leader.",
    f"{_PEER}_settle",
)
CLOSE = Rule(
    "Zab needs its packets exactly once and in order. Otherwise the connection ends, and the follower starts again.",
    f"{_PEER}disconnected",
)
KEEP_COMMITTED = Rule(
    "A running member never discards an entry that it knows to be committed, so it refuses this leader each time.",
    "servers.consensus.zab.history:History.truncate",
)
_FOLLOWER_RULES: Final[dict[type, Rule]] = {
    messages.LeaderInfo: ACCEPT_EPOCH,
    messages.Diff: OPEN,
    messages.Trunc: OPEN,
    messages.Snap: OPEN,
    messages.Proposals: LOG,
    messages.Commits: APPLY,
    messages.NewLeader: ENTER,
    messages.UpToDate: SERVE,
}


@dataclass
class _Connection:
    """A follower's connection to its leader. ``open_at`` has the ends that know of it, and have not closed it."""

    follower: int
    leader: int
    open_at: set[int]


class Zab(ReplicatedLog):
    """The core of a member that is down stands for its disk."""

    names = ("client", "zookeeper/1", "zookeeper/2", "zookeeper/3")
    position_format = "#x"

    def __init__(self) -> None:
        super().__init__()
        self._peers: dict[int, Peer] = {}
        self._applied: dict[int, list[ZabEntry]] = {}
        self._visible: dict[int, set[int]] = {}
        """The members to which each believes that it is connected on the election port."""
        self._connections: dict[int, _Connection] = {}
        self._last_connection = 0
        for node in self.servers:
            self._erase(node)
            self._peers[node].start(0)
            self._peers[node].drain()  # These votes precede the connections.
        for one, other in self.links():
            self._repair(one, other)

    def _load(self, node: int, log: list[ZabEntry], accepted_epoch: int, current_epoch: int) -> None:
        settings = ZabSettings(node, _ENSEMBLE, _TICK, _INIT_LIMIT, _SYNC_LIMIT)
        self._peers[node] = Peer(settings, 0, log, accepted_epoch, current_epoch, window=len(WRITES))
        self._applied[node], self._visible[node] = [], set()

    def _log(self, node: int) -> list[ZabEntry]:
        return [*self._applied[node], *self._peers[node].replica.history.tail()]

    def _erase(self, node: int) -> None:
        self._load(node, [], 0, 0)
        self._forget_log(node)

    def _start(self, node: int) -> Rule:
        stored = self._peers[node].replica
        self._load(node, self._log(node), stored.accepted_epoch, stored.current_epoch)
        self._peers[node].start(self.clocks[node])
        self._peers[node].drain()  # These votes precede the connections.
        self._reconnect(node)
        return LOOK

    def _crash(self, node: int) -> None:
        for connection in self._connections.values():
            connection.open_at.discard(node)
        self._reconnect(node)

    def _repair(self, one: int, other: int) -> Rule | None:
        """End the connections between two members, and open their election link again if both run."""
        broken = [number for number, each in self._connections.items() if {each.follower, each.leader} == {one, other}]
        for number in broken:
            self._close(number, one, other)
        for node, remote in (one, other), (other, one):
            if node not in self.down:
                peer, visible = self._peers[node], self._visible[node]
                visible.discard(remote)
                if self.reaches(one, other):
                    visible.add(remote)
                peer.reachable(self.clocks[node], frozenset(visible))
                self._drain(node)
        return CLOSE if broken else None

    def _close(self, number: int, *ends: int) -> None:
        """Close a connection at these ends, and at the other one too unless the link is cut."""
        if (connection := self._connections.get(number)) is None:
            return
        self._discard(lambda message: message.connection == number)
        if tuple(sorted((connection.follower, connection.leader))) not in self.cuts:
            ends = connection.follower, connection.leader
        notified = sorted(connection.open_at.intersection(ends))
        connection.open_at.difference_update(notified)
        if not connection.open_at:
            del self._connections[number]
        for node in notified:
            self._peers[node].disconnected(self.clocks[node], number)
            self._drain(node)

    def _lose(self, message: Message) -> Rule | None:
        self._close(message.connection)
        return CLOSE if message.connection else None

    def _drain(self, node: int) -> None:
        peer = self._peers[node]
        while True:
            output = peer.drain()
            for event in output.events:
                if isinstance(event, ZabEntry):
                    self._applied[node].append(event)
                elif isinstance(event, Adopt):
                    self._applied[node] = list(cast(list[ZabEntry], event.snapshot))
            for channel, batch in output.messages.items():
                for message in batch:
                    self._post(node, channel, cast(Notification | Packet, message))
            if output.writes:
                peer.persisted(output.writes[-1].token)
            for number in output.disconnects:
                self._close(number, node)
            if output.dial is not None:
                self._dial(node, output.dial)
            elif not output.writes:
                return

    def _post(self, node: int, channel: int, message: Notification | Packet) -> None:
        if isinstance(message, Notification):
            self._send(Message(node, channel, _describe(message), message))
        elif connection := self._connections.get(channel):
            if isinstance(message, messages.Snap):
                message = messages.Snap(message.zxid, [one for one in self._applied[node] if one.zxid <= message.zxid])
            receiver = connection.follower if node == connection.leader else connection.leader
            self._send(Message(node, receiver, _describe(message), message, channel))

    def _dial(self, node: int, leader: int) -> None:
        if not self.reaches(node, leader):
            self._peers[node].dial_failed(self.clocks[node])
            return
        # The leader accepts the connection together with its first packet.
        self._last_connection -= 1
        self._connections[self._last_connection] = _Connection(node, leader, {node})
        self._peers[node].connected(self.clocks[node], self._last_connection)

    def _write(self, node: int, name: str) -> Rule:
        self._expect_response(node, name)
        self._peers[node].propose(name.encode())
        self._drain(node)
        return PROPOSE

    def _deadline(self, node: int) -> int | None:
        deadline = self._peers[node].deadline()
        return None if deadline == NEVER else deadline

    def _tick(self, node: int) -> Rule | None:
        peer = self._peers[node]
        role = peer.leader or peer.learner
        peer.tick(self.clocks[node])
        self._drain(node)
        if changed := _change_of_role(peer, role):
            return changed
        return None if not self.sent else PING if peer.leader else REDIAL if peer.learner else RESEND

    def _receive(self, message: Message) -> Rule | None:
        node, now = message.receiver, self.clocks[message.receiver]
        if node == CLIENT:
            self.acknowledged.add(str(message.body))
            return None
        peer, body = self._peers[node], cast(Notification | Packet, message.body)
        role, vote, before = peer.leader or peer.learner, peer.election.vote, self._replica(node)
        had_epoch = peer.leader is not None and peer.leader.epoch >= 0
        peer.tick(now)
        if message.connection and node not in (open_at := self._connections[message.connection].open_at):
            open_at.add(node)
            peer.accepted(now, message.connection)
            if peer.leader is None:
                self._drain(node)
                return NOT_LEADING
        try:
            peer.receive(message.connection or message.sender, body)
        except RemoteProtocolError:
            self._close(message.connection)
            return KEEP_COMMITTED if isinstance(body, messages.Trunc) and body.zxid < before.committed else CLOSE
        self._drain(node)
        if changed := _change_of_role(peer, role):
            return changed
        after = self._replica(node)
        match body:
            case Notification():
                return SETTLED if role else KEEP_VOTE if peer.election.vote == vote else CHANGE_VOTE
            case messages.FollowerInfo():
                return JOIN if had_epoch else NEW_EPOCH
            case messages.AckEpoch():
                return SYNCHRONIZE if self.sent else AWAIT_EPOCH
            case messages.Acks() if after.leads != before.leads:
                return ESTABLISH
            case messages.Acks() if any(isinstance(each.body, messages.UpToDate) for each in self.sent):
                return RELEASE
            case messages.Acks():
                return COMMIT if after.committed > before.committed else NOTHING_NEW
        return _FOLLOWER_RULES.get(type(body), PING)

    def _replica(self, node: int) -> LogView:
        peer = self._peers[node]
        entries = {entry.zxid: entry.payload.decode() for entry in self._log(node)}
        return LogView(entries, peer.replica.history.committed, peer.epoch if peer.leading else 0)

    def _follows(self, node: int, leader: int) -> bool:
        peer = self._peers[node]
        return peer.following and (peer.election.vote.leader, peer.epoch) == (leader, self._peers[leader].epoch)

    def _member_state(self, node: int) -> tuple[str, dict[str, object]]:
        peer = self._peers[node]
        if peer.leader:
            role = "leader" if peer.leading else "elected"
        else:
            role = "follower" if peer.following else "synchronizing" if peer.learner else "looking"
        return role, {
            "vote": "none" if node in self.down else self.names[peer.election.vote.leader],
            "accepted epoch": peer.replica.accepted_epoch,
            "current epoch": peer.epoch,
        }


def _change_of_role(peer: Peer, before: object) -> Rule | None:
    if (peer.leader or peer.learner) is before:
        return None
    return ELECTED if peer.leader else CONNECT if peer.learner else RESIGN


def _describe(message: Notification | Packet) -> Text:
    match message:
        case Notification(state=State.LOOKING, vote=vote):
            text = "Vote in round {round}: for member {leader}, with epoch {epoch} and zxid {zxid:#x}"
            return phrase(text, round=message.round, leader=vote.leader, epoch=vote.epoch, zxid=vote.zxid)
        case Notification(vote=vote):
            return phrase("Vote: my election has ended, and member {leader} has won", leader=vote.leader)
        case messages.FollowerInfo():
            return phrase("FOLLOWERINFO: I have accepted epoch {epoch}", epoch=message.accepted_epoch)
        case messages.LeaderInfo():
            return phrase("LEADERINFO: I propose epoch {epoch}", epoch=message.epoch)
        case messages.AckEpoch():
            return phrase("ACKEPOCH: agreed; my last zxid is {zxid:#x}", zxid=message.last_zxid)
        case messages.Diff():
            return phrase("DIFF: what you lack follows, up to {zxid:#x}", zxid=message.zxid)
        case messages.Trunc():
            return phrase("TRUNC: discard all after {zxid:#x}", zxid=message.zxid)
        case messages.Snap():
            return phrase("SNAP: here is all the data, as of {zxid:#x}", zxid=message.zxid)
        case messages.NewLeader():
            return phrase("NEWLEADER: you now have my whole history")
        case messages.UpToDate():
            return phrase("UPTODATE: you may serve clients")
        case messages.Proposals(entries=entries):
            listed = ", ".join(f"{entry.zxid:#x} {entry.payload.decode()}" for entry in entries)
            return phrase("PROPOSAL: store {listed}", listed=listed)
        case messages.Acks() if not message.last & messages.LAST_COUNTER:
            return phrase("ACK: I have your history, in epoch {epoch}", epoch=messages.epoch_of(message.last))
        case messages.Acks():
            return phrase("ACK: {zxid:#x} is on my disk", zxid=message.last)
        case messages.Commits():
            return phrase("COMMIT: apply the log up to {zxid:#x}", zxid=message.last)
    return phrase("PING: I am alive")
