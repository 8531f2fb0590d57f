"""Planted bugs in the Zab core: acknowledgements, quorums, epochs, synchronisation and role changes."""

from functools import partial
from typing import Any, Final
from unittest import mock

from tests.servers.mutation.bugs import Bug, Patch, patched
from tests.servers.mutation.bugs.zab.options import SLOW_WRITES

from lab.simulation.zookeeper.options import GLOBAL_SESSIONS
from lab.simulation.zookeeper.run import SIMULATION
from quorate.servers.consensus.contract import Outbox
from quorate.servers.consensus.zab.configuration import Configuration
from quorate.servers.consensus.zab.history import History
from quorate.servers.consensus.zab.leader import Leader, LearnerState, SyncPhase
from quorate.servers.consensus.zab.learner import Learner, LearnerPhase
from quorate.servers.consensus.zab.messages import (
    AckEpoch,
    Acks,
    Diff,
    FollowerInfo,
    LeaderInfo,
    NewLeader,
    Proposals,
    Trunc,
    ZabEntry,
    first_zxid,
)
from quorate.servers.consensus.zab.peer import Peer
from quorate.servers.consensus.zab.replica import StoreAcceptedEpoch, StoreCurrentEpoch, ZabReplica, ZabSettings

_peer = Peer.__init__
_flush = Leader._flush
_leader_resign = Leader.resign
_consider_commit = Leader._consider_commit
_consider_epoch = Leader._consider_epoch
_consider_established = Leader._consider_established
_receive_info = Leader._receive_info
_receive_epoch_ack = Leader._receive_epoch_ack
_synchronise = Leader._synchronise
_open = Learner._open
_receive_commit = Learner._receive_commit
_receive_up_to_date = Learner._receive_up_to_date

# ---- Acknowledgements


def _send_at_once(self: Outbox[Any], token: int, channel: int, message: Any) -> None:
    self.send(channel, message)


def _enter_at_once(self: Learner) -> None:
    replica = self._replica
    if self.phase == LearnerPhase.ENTERING and self._install_token <= replica.outbox.durable:
        self.phase = LearnerPhase.SYNCED
        _enter_epoch(replica, self.epoch)
        newleader = first_zxid(self.epoch)
        replica.outbox.send(self.link, Acks(newleader, newleader))


def _enter_epoch(self: ZabReplica, epoch: int) -> int:
    """Like the real method, but without the durability check."""
    self.current_epoch = epoch
    token = self.outbox.token()
    self.writes.append(StoreCurrentEpoch(epoch, token))
    return token


def _epoch_before_history(self: Learner, packet: NewLeader) -> None:
    self.phase = LearnerPhase.ENTERING
    self._synced_last = self._replica.history.last
    _enter_epoch(self._replica, self.epoch)
    self._write()


def _flush_and_count(self: Leader) -> None:
    _flush(self)
    if self.established:
        self._durable_zxid = self.last_proposed


# ---- Quorums


def _commit_with_one(self: Leader) -> None:
    active = self._replica.active
    self._replica.active = Configuration(active.servers[:1])
    try:
        _consider_commit(self)
    finally:
        self._replica.active = active


def _establish_with_observers(self: Leader) -> None:
    synced = [learner for learner in self.learners.values() if learner.phase == SyncPhase.SYNCED]
    with mock.patch.object(self, "_has_quorums", return_value=2 * (1 + len(synced)) > len(self._replica.active.voters)):
        _consider_established(self)


def _count_any_epoch_ack(self: Leader, learner: LearnerState, ack: AckEpoch) -> None:
    _receive_epoch_ack(self, learner, AckEpoch(ack.last_zxid, max(ack.current_epoch, 0)))


def _forget_spent_voters(self: Leader, learner: LearnerState, info: FollowerInfo) -> None:
    _receive_info(self, learner, info)
    self.spent.clear()


def _never_abdicate(self: Leader, learner: LearnerState, ack: AckEpoch) -> None:
    _receive_epoch_ack(self, learner, ack)
    if self.failed is not None and "more recent history" in self.failed:
        self.failed = None
        self._epoch_acks.add(learner.sid)
        self._consider_epoch_acks()


# ---- Epochs


def _forget_accepted_epoch(
    self: Peer, settings: ZabSettings, base: int, tail: list[ZabEntry], accepted: int, current: int, window: int
) -> None:
    _peer(self, settings, base, tail, current, current, window)


def _forget_current_epoch(
    self: Peer, settings: ZabSettings, base: int, tail: list[ZabEntry], accepted: int, current: int, window: int
) -> None:
    _peer(self, settings, base, tail, accepted, 0, window)


def _accept_older_epochs(self: Learner, info: LeaderInfo) -> None:
    replica = self._replica
    self.epoch = info.epoch
    self.phase = LearnerPhase.SYNC_START
    replica.accepted_epoch = info.epoch
    token = replica.outbox.token()
    replica.writes.append(StoreAcceptedEpoch(info.epoch, token))
    replica.outbox.send_after(token, self.link, AckEpoch(replica.history.last, replica.current_epoch))


def _lead_newer_members(self: Leader, learner: LearnerState, info: FollowerInfo) -> None:
    accepted = min(info.accepted_epoch, self.epoch) if self.epoch >= 0 else info.accepted_epoch
    _receive_info(self, learner, FollowerInfo(info.sid, accepted, info.observer))


def _accept_without_writing(self: Learner, info: LeaderInfo) -> None:
    replica = self._replica
    if info.epoch < replica.accepted_epoch:
        self.failed = "older"
        return
    current = replica.current_epoch if info.epoch > replica.accepted_epoch else -1
    self.epoch = replica.accepted_epoch = info.epoch
    self.phase = LearnerPhase.SYNC_START
    replica.outbox.send_after(replica.outbox.issued, self.link, AckEpoch(replica.history.last, current))


def _reuse_the_epoch(self: Leader) -> None:
    accepted, self._accepted = self._accepted, {sid: max(epoch - 1, 0) for sid, epoch in self._accepted.items()}
    replica = self._replica
    before = replica.accepted_epoch
    replica.accepted_epoch = max(before - 1, 0)
    _consider_epoch(self)
    if self.epoch < 0:
        replica.accepted_epoch = before
    self._accepted = accepted


# ---- Synchronisation


def _skip_trunc(self: Learner, packet: Any) -> None:
    _open(self, Diff(packet.zxid) if isinstance(packet, Trunc) else packet)


def _trunc_in_memory(self: Learner, packet: Any) -> None:
    before = len(self._replica.writes)
    _open(self, packet)
    if isinstance(packet, Trunc):
        del self._replica.writes[before:]


def _commit_the_tail(self: Learner, packet: Any) -> None:
    _open(self, packet)
    self._committed = self._replica.history.last


def _deliver_before_up_to_date(self: Learner, zxid: int) -> None:
    _receive_commit(self, zxid)
    self._replica.events.extend(self._replica.history.commit(zxid))


def _serve_before_the_history(self: Learner) -> None:
    events = self._replica.events
    before = len(events)
    _receive_up_to_date(self)
    new = events[before:]
    events[before:] = new[-1:] + new[:-1]


def _lead_before_the_history(self: Leader) -> None:
    events = self._replica.events
    before = len(events)
    _consider_established(self)
    new = events[before:]
    events[before:] = new[-1:] + new[:-1]


def _propose_to_the_synced_only(self: Leader) -> None:
    syncing = [learner for learner in self.learners.values() if learner.phase == SyncPhase.SYNCING]
    for learner in syncing:
        learner.phase = SyncPhase.EPOCH_ACKED
    _flush(self)
    for learner in syncing:
        learner.phase = SyncPhase.SYNCING


def _history_without_its_tail(self: Leader, learner: LearnerState) -> None:
    after = History.after
    committed = self._replica.history.committed if self.established else self._initial_last

    def committed_only(history: History, zxid: int) -> list[ZabEntry]:
        return [entry for entry in after(history, zxid) if entry.zxid <= committed]

    with patched(Patch(History, "after", committed_only)):
        _synchronise(self, learner)


# ---- Role changes


def _resign_without_writing(self: Learner) -> None:
    self._received = []
    if self.link:
        self._replica.disconnects.append(self.link)
        self._replica.outbox.forget(self.link)


def _leader_resigns_without_writing(self: Leader) -> None:
    self._proposed = []
    _leader_resign(self)


def _inform_before_commit(self: Leader) -> None:
    proposed = self._proposed
    _flush(self)
    if proposed:
        for learner in self.learners.values():
            if learner.phase >= SyncPhase.SYNCING and learner.observer:
                self._replica.outbox.send(learner.link, Proposals(proposed, inform=True))


_bug = partial(Bug, SIMULATION, without=("liar", "reconfig"))

BUGS: Final = (
    _bug(
        "acknowledge-before-durable",
        "An acknowledgement is sent before the write that it depends on is durable.",
        Patch(Outbox, "send_after", _send_at_once),
    ),
    _bug(
        "newleader-before-history",
        "NEWLEADER is acknowledged while its history is still being written.",
        Patch(Learner, "_enter", _enter_at_once),
        issue="ZK-3911, ZK-4646, ZK-4785",
    ),
    _bug(
        "epoch-before-history",
        "A learner writes the current epoch before the history of that epoch.",
        Patch(Learner, "_receive_new_leader", _epoch_before_history),
        issue="ZK-4643",
    ),
    _bug(
        "leader-counts-itself",
        "The leader counts its own vote for a proposal before its log is durable.",
        Patch(Leader, "_flush", _flush_and_count),
        issue="Multi-Paxos, rule 2",
    ),
    _bug(
        "minority-commits",
        "One acknowledgement commits a proposal.",
        Patch(Leader, "_consider_commit", _commit_with_one),
    ),
    _bug(
        "observers-count",
        "A synchronised observer counts towards the quorum of a new epoch.",
        Patch(Leader, "_consider_established", _establish_with_observers),
        faults=("crash", "partition", "sniper", "slow_disk"),
        options={"voters": 3, "observers": 1, "faults": 40, "sniper": 0.1, "core_only": True},
    ),
    _bug(
        "second-epoch-ack",
        "A voter that had already accepted the epoch, possibly from another leader, counts towards the ACKEPOCH "
        "quorum.",
        Patch(Leader, "_receive_epoch_ack", _count_any_epoch_ack),
        Patch(Leader, "_receive_info", _forget_spent_voters),
        faults=("crash", "sniper"),
        options={"blind": True, "sniper": 0.1},
    ),
    _bug(
        "never-abdicate",
        "A leader keeps leading when a voter has a more recent history.",
        Patch(Leader, "_receive_epoch_ack", _never_abdicate),
        issue="ZK-1154",
        faults=("crash", "sniper", "partition"),
        options={"blind": True, "voters": 3, "faults": 40},
    ),
    _bug(
        "accepted-epoch-forgotten",
        "A restart resets the accepted epoch to the current epoch.",
        Patch(Peer, "__init__", _forget_accepted_epoch),
    ),
    _bug(
        "current-epoch-forgotten",
        "A restart resets the current epoch to 0.",
        Patch(Peer, "__init__", _forget_current_epoch),
    ),
    _bug(
        "older-epoch-accepted",
        "A learner follows a leader whose epoch is older than its accepted epoch, and the leader allows it.",
        Patch(Learner, "_receive_leader_info", _accept_older_epochs),
        Patch(Leader, "_receive_info", _lead_newer_members),
        faults=("crash", "partition", "sniper"),
        options={"voters": 3, "faults": 40, "blind": True, "sniper": 0.1, "core_only": True},
    ),
    _bug(
        "accepted-epoch-in-memory",
        "A learner acknowledges an epoch that it keeps only in memory.",
        Patch(Learner, "_receive_leader_info", _accept_without_writing),
    ),
    _bug(
        "epoch-reused",
        "The new epoch equals the highest accepted epoch instead of exceeding it by one.",
        Patch(Leader, "_consider_epoch", _reuse_the_epoch),
        faults=("crash", "sniper"),
        options={"blind": True, "sniper": 0.1},
    ),
    _bug(
        "trunc-skipped",
        "A learner ignores TRUNC.",
        Patch(Learner, "_open", _skip_trunc),
    ),
    _bug(
        "trunc-in-memory",
        "A truncation of the history does not reach the disk.",
        Patch(Learner, "_open", _trunc_in_memory),
        issue="ZK-5094",
    ),
    _bug(
        "tail-committed",
        "A learner treats its whole log as committed when synchronisation begins.",
        Patch(Learner, "_open", _commit_the_tail),
        issue="ZK-4394",
        options={
            **GLOBAL_SESSIONS,
            **SLOW_WRITES,
            "voters": 5,
            "enabled": ["reset", "slow_disk", "lagging"],
            "faults": 40,
            "commit_log": 500,
        },
    ),
    _bug(
        "delivered-before-uptodate",
        "Commits that arrive during synchronisation are applied immediately.",
        Patch(Learner, "_receive_commit", _deliver_before_up_to_date),
        issue="ZK-4394",
    ),
    _bug(
        "learner-serves-early",
        "A learner serves clients before it has applied the received history.",
        Patch(Learner, "_receive_up_to_date", _serve_before_the_history),
        issue="ZK-2807",
    ),
    _bug(
        "leader-serves-early",
        "A new leader serves clients before it has applied the history of its epoch.",
        Patch(Leader, "_consider_established", _lead_before_the_history),
    ),
    _bug(
        "proposals-to-synced-only",
        "A learner receives no proposals between NEWLEADER and its acknowledgement.",
        Patch(Leader, "_flush", _propose_to_the_synced_only),
        issue="issue 1 of Apache's specification of Zab",
    ),
    _bug(
        "tail-not-sent",
        "A learner that joins late receives only the committed part of the history.",
        Patch(Leader, "_synchronise", _history_without_its_tail),
        issue="ZK-4925",
    ),
    _bug(
        "learner-drops-received",
        "When a learner stops following, its unwritten proposals stay in memory and are never logged.",
        Patch(Learner, "resign", _resign_without_writing),
        issue="ZK-2845",
    ),
    _bug(
        "leader-drops-proposed",
        "When a leader steps down, its unwritten proposals stay in memory.",
        Patch(Leader, "resign", _leader_resigns_without_writing),
        issue="ZK-2845",
        options={
            **SLOW_WRITES,
            **GLOBAL_SESSIONS,
            "voters": 3,
            "enabled": ["reset", "crash", "slow_disk"],
            "faults": 30,
        },
    ),
    _bug(
        "observers-informed-early",
        "Observers receive proposals as if they were committed.",
        Patch(Leader, "_flush", _inform_before_commit),
        options={"voters": 3, "observers": 1},
    ),
)
