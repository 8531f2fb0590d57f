"""The explorer's model of one Zab member: the production core, its disk and its applied entries.

A :class:`ZabNode` wraps the real :class:`quorate.consensus.zab.peer.Peer` with a disk that performs one write at a
time, in order. The disk keeps exactly the completed writes. A crash loses the core and all pending writes, except
possibly a prefix of an append's entries. The service is the list of applied entries.

A node's clock does not run between events, and is advanced only to expire a timer. This abstracts from all durations:
any timeout can expire at any moment that the explorer chooses.
"""

from collections.abc import Hashable
from functools import cache
from typing import Final

from quorate.common.environment import MILLISECOND
from quorate.consensus.contract import NEVER, Outbox
from quorate.consensus.zab.configuration import Address, Configuration, PeerType, ServerSpec
from quorate.consensus.zab.election import Election
from quorate.consensus.zab.history import follows
from quorate.consensus.zab.leader import SyncPhase
from quorate.consensus.zab.learner import LearnerPhase
from quorate.consensus.zab.messages import Message, NewLeader, Notification, Packet, Snap, State, Vote, ZabEntry
from quorate.consensus.zab.peer import Peer, ZabOutput
from quorate.consensus.zab.replica import (
    Adopt,
    Append,
    InstallSnapshot,
    StoreAcceptedEpoch,
    StoreConfiguration,
    StoreCurrentEpoch,
    Truncate,
    WriteRequest,
    ZabSettings,
    write_state,
)

TICK: Final = 1000 * MILLISECOND
LIMIT: Final = 5
"""The initLimit and syncLimit in ticks. Any value works, because time is abstract."""
LONG: Final = 1000 * LIMIT * TICK
"""A duration longer than all timeouts of a core together."""

Entries = tuple[ZabEntry, ...]

DOWN: Final = "down"
LOOKING: Final = "looking"
LEADING: Final = "leading"
FOLLOWING: Final = "following"


@cache
def configuration_of(voters: tuple[int, ...], observers: tuple[int, ...] = (), version: int = 0) -> Configuration:
    """Return a configuration with made-up addresses, for cores that run without a network."""
    roles = dict.fromkeys(voters, PeerType.PARTICIPANT) | dict.fromkeys(observers, PeerType.OBSERVER)
    servers = [
        ServerSpec(sid, Address(f"zk{sid}", 2888), Address(f"zk{sid}", 3888), roles[sid]) for sid in sorted(roles)
    ]
    return Configuration(tuple(servers), version)


class Oracle(Election):
    """An election that sends no messages, and lasts until the explorer names the winner."""

    def start_round(self, now: int, last_zxid: int, current_epoch: int) -> None:
        self.state = 0
        self.decided = None
        self.vote = Vote(self.sid, 0, 0)

    def reachable(self, now: int, sids: frozenset[int]) -> None:
        self._reachable = sids

    def tick(self, now: int) -> None:
        """Do nothing, because the oracle has no timers."""

    def deadline(self) -> int:
        return NEVER

    def receive(self, now: int, sender: int, notification: Notification) -> None:
        """Ignore the vote. The peer has already taken the configuration from it."""

    def notify(self, sid: int) -> None:
        """Send nothing, because the explorer spreads the configurations."""

    def settle(self, vote: Vote) -> None:
        """Keep only the winner, so that an election and a handover lead to equal states."""
        super().settle(Vote(vote.leader, 0, 0))


class NodeDisk:
    """The state that survives a crash."""

    __slots__ = ("accepted_epoch", "active", "current_epoch", "log", "pending", "snapshot", "snapshot_zxid")

    def __init__(self, active: Configuration) -> None:
        self.active = active
        self.pending: Configuration | None = None
        self.accepted_epoch = 0
        self.current_epoch = 0
        self.log: Entries = ()
        self.snapshot_zxid = 0
        self.snapshot: Entries = ()
        """The entries that the newest snapshot covers."""

    def apply_write(self, write: WriteRequest) -> None:
        if isinstance(write, Append):
            self.log += tuple(write.entries)
        elif isinstance(write, Truncate):
            self.log = tuple([entry for entry in self.log if entry.zxid <= write.zxid])
        elif isinstance(write, StoreAcceptedEpoch):
            self.accepted_epoch = write.epoch
        elif isinstance(write, StoreCurrentEpoch):
            self.current_epoch = write.epoch
        elif isinstance(write, StoreConfiguration):
            # A write changes only one of the two, or makes the pending one obsolete. So it cannot be torn.
            self.active, self.pending = write.active, write.pending
        else:
            assert isinstance(write, InstallSnapshot)
            assert isinstance(write.snapshot, tuple)
            self.snapshot_zxid, self.snapshot = write.zxid, write.snapshot
            self.log = tuple(write.entries)

    @property
    def tail(self) -> Entries:
        """The entries after the snapshot, which recovery passes to the core."""
        return tuple([entry for entry in self.log if entry.zxid > self.snapshot_zxid])

    @property
    def history(self) -> Entries:
        return self.snapshot + self.tail

    def find_gap(self) -> str:
        """Describe the first gap in the log, or return an empty string."""
        before = self.snapshot_zxid
        for entry in self.tail:
            if not follows(before, entry.zxid):
                return f"the log goes from {before:#x} to {entry.zxid:#x}"
            before = entry.zxid
        return ""

    def state(self) -> Hashable:
        epochs = self.accepted_epoch, self.current_epoch
        return epochs, self.log, self.snapshot_zxid, self.snapshot, self.active, self.pending


class ZabNode:
    """A running or stopped member. ``take`` collects the output of an event."""

    __slots__ = ("applied", "clock", "disk", "entered", "oracle", "peer", "reconfigurable", "sid", "window", "writes")

    def __init__(self, sid: int, voters: tuple[int, ...], window: int, oracle: bool, reconfigurable: bool) -> None:
        """Create a member, which is down until ``start``. It keeps ``window`` committed entries for learners."""
        self.sid = sid
        self.reconfigurable = reconfigurable
        self.window = window
        self.oracle = oracle
        self.clock = 0
        self.disk = NodeDisk(configuration_of(voters))
        self.peer: Peer | None = None
        self.writes: list[WriteRequest] = []
        self.applied: Entries = ()
        self.entered = 0
        """The epoch that this leader has entered or sent NEWLEADER for, after a quorum acknowledged it; or 0."""

    # ---- Events

    def start(self, reachable: frozenset[int]) -> None:
        disk = self.disk
        settings = ZabSettings(
            self.sid, disk.active, TICK, LIMIT, LIMIT, reconfigurable=self.reconfigurable, pending=disk.pending
        )
        self.peer = peer = Peer(
            settings, disk.snapshot_zxid, list(disk.tail), disk.accepted_epoch, disk.current_epoch, self.window
        )
        if self.oracle:
            peer.election = Oracle(peer.replica)
        self.applied = disk.snapshot
        peer.start(self.clock)
        peer.reachable(self.clock, reachable)

    def crash(self, torn: int) -> None:
        """Crash the member. The first ``torn`` entries of the append in progress still reach the disk."""
        if torn:
            write = self.writes[0]
            assert isinstance(write, Append)
            self.disk.apply_write(Append(write.entries[:torn], write.token))
        self.peer = None
        self.writes = []
        self.applied = ()
        self.entered = 0

    def write(self) -> None:
        """Perform the next write, and report it to the core."""
        write = self.writes.pop(0)
        self.disk.apply_write(write)
        self._core.persisted(write.token)

    def receive(self, channel: int, message: Notification | Packet) -> None:
        self._core.receive(channel, message)

    def elect(self, leader: int) -> None:
        self._core.election.settle(Vote(leader, 0, 0))
        self._core.tick(self.clock)

    def gossip(self, voters: tuple[int, ...], version: int) -> None:
        """Receive a vote that carries this configuration. Its sender does not matter to the oracle."""
        text = configuration_of(voters, version=version).text
        self._core.receive(0, Notification(State.FOLLOWING, Vote(0, 0, 0), 0, config=text))

    def reachable(self, sids: frozenset[int]) -> None:
        self._core.reachable(self.clock, sids)

    def accepted(self, link: int) -> None:
        self._core.accepted(self.clock, link)

    def connected(self, link: int) -> None:
        """Complete the connection to the leader. If the last attempt failed, retry it first."""
        if not self._core.dialling:
            self._retry_dial()
        self._core.connected(self.clock, link)

    def _retry_dial(self) -> None:
        self.clock = max(self.clock, self._core.deadline())
        self._core.tick(self.clock)
        if self._core.dialling:
            output = self.take()  # the core accepts only the result of a drained dial
            assert output == ({}, []), "a retry has no other output"

    def disconnected(self, link: int) -> None:
        self._core.disconnected(self.clock, link)

    def time_out(self) -> None:
        """Expire the timeouts of the current role."""
        self.clock += LONG
        self._core.tick(self.clock)

    def settle(self) -> None:
        """End the election's wait for a better vote."""
        self.clock = max(self.clock, self._core.deadline())
        self._core.tick(self.clock)

    def propose(self, payload: bytes) -> None:
        self._core.propose(payload)

    def reconfigure(self, voters: tuple[int, ...]) -> None:
        """Propose a change to these voters. The entry's payload is the text of the configuration."""
        configuration = configuration_of(voters, version=self._core.next_zxid)
        self._core.reconfigure(configuration.text, None, configuration)

    @property
    def _core(self) -> Peer:
        assert self.peer is not None
        return self.peer

    # ---- Output

    def take(self) -> tuple[dict[int, list[Message]], list[int]]:
        """Drain the core: queue its writes and apply its entries. Return its messages by channel and closed links."""
        if self.peer is None:
            return {}, []
        drained: ZabOutput = self.peer.drain()
        self.writes += drained.writes
        for event in drained.events:
            if isinstance(event, ZabEntry):
                self.applied += (event,)
            elif isinstance(event, Adopt):
                assert isinstance(event.snapshot, tuple)
                self.applied = event.snapshot
        leader = self.peer.leader
        if leader is None:
            self.entered = 0
        elif leader.epoch == self.peer.epoch:
            self.entered = leader.epoch  # a leader that is a quorum by itself may have no learner
        for messages in drained.messages.values():
            for message in messages:
                if isinstance(message, NewLeader) and leader is not None:
                    self.entered = leader.epoch
                elif isinstance(message, Snap):
                    # In production, the link gets the snapshot from the service when it sends this message.
                    message.snapshot = self.applied
        return drained.messages, drained.disconnects

    @property
    def dialling(self) -> int:
        """The sid of the leader that the member is connecting to, or -1."""
        learner = None if self.peer is None else self.peer.learner
        return learner.leader if learner is not None and learner.phase == LearnerPhase.CONNECTING else -1

    @property
    def torn(self) -> int:
        """The largest number of entries of the append in progress that a crash can leave on disk, short of all."""
        write = self.writes[0] if self.writes else None
        return len(write.entries) - 1 if isinstance(write, Append) else 0

    def state(self) -> Hashable:
        if self.peer is None:
            return self.disk.state()
        outbox: Outbox[Message] = self.peer.outbox
        writes = tuple([write_state(write, outbox) for write in self.writes])
        return self.peer.state(), self.disk.state(), writes, self.applied, self.entered


class NodeView:
    """The fields of a member that the invariants and the choice of actions use."""

    __slots__ = (
        "active", "applied", "dialling", "durable", "epoch", "established", "following", "history", "in_sync",
        "log_gap", "pending", "proposing", "role", "serving", "stored_version", "synced", "torn", "waiting", "writes",
    )  # fmt: skip

    def __init__(self, node: ZabNode) -> None:
        peer = node.peer
        leader = None if peer is None else peer.leader
        learner = None if peer is None else peer.learner
        self.role = DOWN if peer is None else LEADING if leader is not None else FOLLOWING if learner else LOOKING
        self.following = -1 if learner is None else learner.leader
        """The sid of the member's leader, or -1."""
        self.established = leader is not None and leader.established
        self.serving = learner is not None and learner.phase == LearnerPhase.SERVING
        self.synced = learner is not None and learner.phase >= LearnerPhase.ENTERING
        """True once the learner has received the leader's whole history (NEWLEADER)."""
        self.epoch = node.entered if leader is not None else learner.epoch if learner is not None else 0
        """The member's epoch. For a leader, it is set only once a quorum has acknowledged it."""
        self.applied = node.applied
        self.durable = node.disk.history
        self.log_gap = node.disk.find_gap()
        self.history: Entries = ()
        """All entries in memory, committed or not."""
        if peer is not None:
            committed = peer.replica.history.committed
            self.history = node.applied + tuple([e for e in peer.replica.history.tail() if e.zxid > committed])
        source = node.disk if peer is None else peer.replica
        self.active = source.active
        self.pending = source.pending
        self.stored_version = (node.disk.pending or node.disk.active).version
        """The version of the newest configuration on disk, whether it is active or pending."""
        self.proposing = peer is not None and peer.leading
        learners = () if leader is None else leader.learners.values()
        self.in_sync = (node.sid, *[other.sid for other in learners if other.phase == SyncPhase.SYNCED])
        """The sids of this member and of its synchronised learners."""
        self.writes = len(node.writes)
        self.torn = node.torn
        self.dialling = node.dialling
        self.waiting = peer is not None and self.role == LOOKING and peer.election.waiting

    def facts(self) -> Hashable:
        """Return the fields that the invariants depend on."""
        return (
            self.role, self.following, self.established, self.serving, self.synced, self.epoch, self.applied,
            self.durable, self.history, self.log_gap, self.active, self.stored_version,
        )  # fmt: skip
