"""Runs three ``PaxosPeer`` cores, as ``paxos.host`` runs one.

The cores get no announcements, so they trust their disks, as in Lamport's paper (see ``paxos.admission``).
"""

from random import Random
from typing import Final, cast

from quorate.common.time_units import MILLISECOND
from quorate.demos.events import Text, phrase
from quorate.demos.playground.replicated_log import LogView, ReplicatedLog
from quorate.demos.playground.world import CLIENT, Message, Rule
from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.paxos import messages
from quorate.servers.consensus.paxos.message_format import format_ballot
from quorate.servers.consensus.paxos.peer import PaxosPeer
from quorate.servers.consensus.paxos.settings import PaxosSettings

_HEARTBEAT: Final = 150 * MILLISECOND
"""Half an election timeout, so that a leader without a majority steps down after few moves."""
_PEER: Final = "servers.consensus.paxos.peer:PaxosPeer."
_LEADER: Final = "servers.consensus.paxos.leader:PaxosLeader."
_ACCEPTOR: Final = "servers.consensus.paxos.acceptor:Acceptor."

PROBE = Rule(
    "A member that hears no leader asks the others whether they would elect it. This pre-vote changes no state.",
    f"{_PEER}_start_probe",
)
GRANT = Rule("A member grants a pre-vote if it has not heard from a leader lately either.", f"{_PEER}_probed")
DENY = Rule(
    "A member refuses a pre-vote while it leads, until its own timeout for the leader has fired, or if it has promised "
    "a higher ballot.",
    f"{_PEER}_probed",
)
PREPARE = Rule(
    "With the pre-votes of a majority, itself included, a member begins phase 1. It sends Prepare with a new ballot.",
    f"{_PEER}_prepare",
)
NO_ELECTION = Rule("Only a granted pre-vote of the current attempt can start an election.", f"{_PEER}_count_grants")
PROMISE = Rule(
    "A member stores its promise to reject lower ballots. It reports the accepted entries that the proposer may lack.",
    f"{_ACCEPTOR}prepare",
)
REJECT = Rule("A member rejects any ballot that is lower than the one that it has promised.", f"{_ACCEPTOR}may_promise")
ADOPT = Rule(
    "A majority has promised. The proposer must adopt the log that was accepted in the highest ballot, or the longest "
    "of those. That is the other member's log. It adds a no-op entry, and proposes it all in its own ballot.",
    f"{_LEADER}check_promises",
)
KEEP = Rule(
    "A majority has promised, and none of it has a newer log than the proposer. It adds a no-op entry to its own log. "
    "Once that entry is chosen, so are all before it.",
    f"{_LEADER}check_promises",
)
SYNCHRONIZE = Rule("A member that promises after the election gets the leader's log too.", f"{_LEADER}_synchronise")
STALE = Rule("The message is a repetition, or its ballot is outdated or given up, so it is ignored.", f"{_PEER}receive")
REPLACE = Rule(
    "The first Accept of a ballot replaces the end of the member's log with the leader's. The member stores that.",
    f"{_ACCEPTOR}accept_sync",
)
ACCEPT = Rule("The member has promised no higher ballot, so it stores the entry and accepts it.", f"{_ACCEPTOR}accept")
LEARN = Rule("The leader tells the others which entries are chosen, so that they apply them.", f"{_ACCEPTOR}learn")
CHOOSE = Rule(
    "An entry is chosen once a majority, the leader included, has accepted it in the leader's ballot.",
    f"{_LEADER}_choose",
)
NOTHING_NEW = Rule("Each member counts once for each entry, and this response chooses no more.", f"{_LEADER}accepted")
PROPOSE = Rule("In phase 2, the leader adds the write to its own log, and sends it in an Accept.", f"{_LEADER}flush")
HEARTBEAT = Rule("The leader sends heartbeats, so that no follower starts an election.", f"{_LEADER}heartbeat")
FOLLOW = Rule("A heartbeat of the promised ballot postpones the member's election timeout.", f"{_PEER}_heartbeat")
CONFIRM = Rule("A leader stays in office for as long as a majority answers its heartbeats.", f"{_LEADER}_confirm")
STEP_DOWN = Rule("A proposer gives up its ballot when no majority has answered for a while.", f"{_PEER}tick")
OUTBID = Rule(
    "The proposer learns of a higher ballot, and gives up its own. If a majority has answered it lately, it begins "
    "phase 1 again with an even higher one.",
    f"{_PEER}_receive_nack",
)
RECONNECT = Rule(
    "A TCP connection that has lost data ends, with all its messages. On the new one, a proposer repeats its Prepare.",
    f"{_PEER}connected",
)
MISFIT = Rule(
    "The message does not fit the member's log, so it closes the connection. On the new one, a proposer repeats its "
    "Prepare.",
    f"{_PEER}receive",
)
RECOVER = Rule("A member restarts with the promise and the log that are on its disk.", f"{_PEER}__init__")


class Paxos(ReplicatedLog):
    """The core of a member that is down stands for its disk."""

    names = ("client", "kv/1", "kv/2", "kv/3")
    position_format = "d"

    def __init__(self) -> None:
        super().__init__()
        self._peers: dict[int, PaxosPeer] = {}
        for node in self.servers:
            self._erase(node)
        for one, other in self.links():
            self._repair(one, other)

    def _settings(self, node: int) -> PaxosSettings:
        return PaxosSettings(node, tuple(self.servers), heartbeat=_HEARTBEAT)

    def _erase(self, node: int) -> None:
        self._peers[node] = PaxosPeer(self._settings(node), self.clocks[node], Random(node))
        self._forget_log(node)

    def _start(self, node: int) -> Rule:
        stored = self._peers[node].acceptor
        self._peers[node] = PaxosPeer(
            self._settings(node),
            self.clocks[node],
            Random(node),
            promised=stored.promised,
            accepted=stored.accepted,
            entries=stored.log.after(0),
            decided=stored.log.decided,
        )
        self._reconnect(node)
        return RECOVER

    def _crash(self, node: int) -> None:
        self._reconnect(node)

    def _repair(self, one: int, other: int) -> Rule | None:
        """Replace the connection between two members. If one is down, the other only learns that it has ended."""
        self._discard(lambda message: message.uses(one, other))
        for node, remote in (one, other), (other, one):
            if node not in self.down:
                self._peer(node).disconnected(remote)
                if self.reaches(one, other):
                    self._peers[node].connected(remote)
                self._drain(node)
        return RECONNECT if self.reaches(one, other) else None

    def _lose(self, message: Message) -> Rule | None:
        return None if message.receiver == CLIENT else self._repair(message.sender, message.receiver)

    def _peer(self, node: int) -> PaxosPeer:
        """Return a core that knows the time."""
        self._peers[node].tick(self.clocks[node])
        return self._peers[node]

    def _drain(self, node: int) -> list[messages.Message]:
        """Carry out a core's output, and return the messages that it has sent."""
        peer, sent = self._peers[node], []
        while True:
            output = peer.drain()
            for receiver, batch in output.messages.items():
                for message in batch:
                    self._send(Message(node, receiver, _describe(message), message))
                sent += batch
            if not output.writes:
                return sent
            peer.persisted(output.writes[-1].token)

    def _write(self, node: int, name: str) -> Rule:
        self._expect_response(node, name)
        self._peer(node).propose(name.encode())
        self._drain(node)
        return PROPOSE

    def _deadline(self, node: int) -> int:
        return self._peers[node].deadline()

    def _tick(self, node: int) -> Rule | None:
        was_proposer = self._peers[node].leader is not None
        is_proposer = self._peer(node).leader is not None
        sent = self._drain(node)
        if was_proposer and not is_proposer:
            return STEP_DOWN
        return None if not sent else HEARTBEAT if is_proposer else PROBE

    def _receive(self, message: Message) -> Rule | None:
        node = message.receiver
        if node == CLIENT:
            self.acknowledged.add(str(message.body))
            return None
        peer, body = self._peer(node), cast(messages.Message, message.body)
        proposer, before = peer.leader, self._replica(node)
        was_established = proposer is not None and proposer.established
        try:
            peer.receive(message.sender, body)
        except RemoteProtocolError:
            self._repair(message.sender, node)
            return MISFIT
        sent, after = self._drain(node), self._replica(node)
        if any(isinstance(each, messages.Nack) for each in sent):
            return REJECT
        match body:
            case messages.Probe():
                return GRANT if any(isinstance(each, messages.ProbeReply) and each.granted for each in sent) else DENY
            case messages.ProbeReply():
                return NO_ELECTION if peer.leader is proposer else PREPARE
            case messages.Prepare():
                return PROMISE
            case messages.Promise(entries=entries) if sent and not was_established:
                return ADOPT if entries else KEEP
            case messages.Promise() if sent:
                return SYNCHRONIZE
            case messages.AcceptSync():
                return REPLACE
            case messages.Accept() if sent:
                return ACCEPT
            case messages.Accept() if after.committed > before.committed:
                return LEARN
            case messages.Accepted() if after.committed > before.committed:
                return CHOOSE
            case messages.Accepted(ballot=ballot) if proposer and ballot == proposer.ballot:
                return NOTHING_NEW
            case messages.Heartbeat():
                return FOLLOW
            case messages.HeartbeatReply(ballot=ballot) if proposer and ballot == proposer.ballot:
                return CONFIRM
            case messages.Nack() if peer.leader is not proposer:
                return OUTBID
        return STALE

    def _replica(self, node: int) -> LogView:
        peer = self._peers[node]
        log = peer.acceptor.log
        leads = peer.leader.ballot if peer.leader and peer.leading else 0
        return LogView(dict(enumerate(map(_label, log.after(0)), 1)), log.decided, leads)

    def _follows(self, node: int, leader: int) -> bool:
        return self._peers[node].following == self._replica(leader).leads

    def _member_state(self, node: int) -> tuple[str, dict[str, object]]:
        peer = self._peers[node]
        role = "leader" if peer.leading else "candidate" if peer.leader else "follower"
        ballots = {"promised ballot": peer.acceptor.promised, "accepted in ballot": peer.acceptor.accepted}
        return role, {label: format_ballot(ballot) if ballot else "none" for label, ballot in ballots.items()}


def _label(entry: messages.PaxosEntry) -> str:
    return entry.payload.decode() or "no-op"


def _describe(message: messages.Message) -> Text:
    fields = vars(message)
    entries = enumerate(fields.get("entries", ()), fields.get("first", 0))
    listed = ", ".join(f"{index} {_label(entry)}" for index, entry in entries)
    match message:
        case messages.Probe():
            text = "Probe: would you elect me in ballot {ballot}?"
        case messages.ProbeReply(granted=True):
            text = "ProbeReply: yes, I would"
        case messages.ProbeReply():
            text = "ProbeReply: no, I would not"
        case messages.Prepare():
            text = "Prepare {ballot}: promise to reject lower ballots"
        case messages.Promise() if listed:
            text = "Promise {ballot}: I promise, and I have accepted {listed}"
        case messages.Promise():
            text = "Promise {ballot}: I promise, and I have nothing newer than you"
        case messages.AcceptSync():
            text = "AcceptSync {ballot}: from entry {first} on, the log is [{listed}]"
        case messages.Accept() if listed:
            text = "Accept {ballot}: store {listed}"
        case messages.Accept():
            text = "Accept {ballot}: the log is chosen up to entry {decided}"
        case messages.Accepted():
            text = "Accepted {ballot}: I have stored the log up to entry {last}"
        case messages.Heartbeat():
            text = "Heartbeat {ballot}: I still lead"
        case messages.Nack():
            text = "Nack {ballot}: I have promised {promised}"
        case _:
            text = "HeartbeatReply {ballot}: I still follow you"
    ballots = {name: format_ballot(fields[name]) for name in ("ballot", "promised") if name in fields}
    return phrase(text, **fields | ballots, listed=listed)
