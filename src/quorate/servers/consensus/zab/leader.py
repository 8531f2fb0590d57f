"""The leader role: discovery, synchronisation of learners, and broadcast.

Guarantees:

- An entry is reported as committed only when a quorum of voters has it on disk. The leader counts itself only for
  entries that are durable in its own log.
- Entries are committed once, in order, within this epoch. The quorum that acknowledges NEWLEADER commits the history of
  older epochs.
- While a configuration is pending, every quorum must be one of the active and of the pending configuration. That also
  holds for the entries that were proposed before the reconfig was committed.

The leader requires that a link either delivers in order or closes.

Sources: Zab 1.0; Leader.java and LearnerHandler.java for the choice of DIFF, TRUNC or SNAP.
"""

from collections import deque
from collections.abc import Collection, Hashable
from enum import IntEnum

from quorate.errors import LocalProtocolError, RemoteProtocolError
from quorate.servers.consensus.zab.configuration import Configuration
from quorate.servers.consensus.zab.messages import (
    LAST_COUNTER,
    SYNC,
    AckEpoch,
    Acks,
    Activate,
    Commits,
    Diff,
    FollowerInfo,
    LeaderInfo,
    NewLeader,
    Packet,
    Ping,
    Proposals,
    Service,
    Snap,
    State,
    Trunc,
    UpToDate,
    ZabEntry,
    epoch_of,
    first_zxid,
)
from quorate.servers.consensus.zab.replica import LearnerLost, Received, RoleChange, Synced, Touched, ZabReplica

_HANDED_OVER = "a reconfig has changed the leader"


class SyncPhase(IntEnum):
    """The progress of a learner, as its leader sees it."""

    NEW = 0
    """The learner is connected, but has sent nothing yet."""
    INFORMED = 1
    """FOLLOWERINFO has arrived."""
    EPOCH_ACKED = 2
    """ACKEPOCH has arrived, and the leader waits for a quorum of them."""
    SYNCING = 3
    """The learner was sent the history and NEWLEADER, and receives proposals."""
    SYNCED = 4
    """The learner has acknowledged NEWLEADER."""


class LearnerState:
    """The leader's state for one connected learner (LearnerHandler)."""

    __slots__ = ("acked", "config_version", "early", "heard", "last_zxid", "link", "observer", "phase", "sid")

    def __init__(self, link: int, now: int) -> None:
        self.link = link
        self.sid = -1
        self.observer = False
        """Whether it gets only committed entries. Other learners acknowledge proposals, even without a vote."""
        self.config_version = 0
        """The version of its active configuration when it connected."""
        self.phase = SyncPhase.NEW
        self.last_zxid = 0
        self.acked = 0
        """The zxid up to which it has this epoch's proposals on disk, or 0 before it acknowledges NEWLEADER."""
        self.early = 0
        """The last zxid of this epoch that it acknowledged before NEWLEADER. It counts only after that."""
        self.heard = now


class Leader:
    """The state of a member from its election as leader until it steps down (Leader.java)."""

    def __init__(self, replica: ZabReplica, now: int) -> None:
        self.learners: dict[int, LearnerState] = {}
        self.epoch = -1
        """The proposed epoch, or -1 until a quorum has sent its accepted epochs."""
        self.established = False
        self.failed: str | None = None
        """The reason why this member must step down, or None."""
        self.retired = False
        """True once a reconfig has ended this leadership. The links stay open until the learners have read that."""
        self.successor = -1
        """The sid of the leader that the reconfig named, or -1."""
        self.last_proposed = 0
        self._replica = replica
        self._settings = replica.settings
        self._initial_epoch = replica.current_epoch
        self._initial_last = replica.history.last
        self._accepted = {self._settings.sid: replica.accepted_epoch}
        self._epoch_token = 0
        self._epoch_acks = {self._settings.sid}
        self.spent: set[int] = set()
        """The voters that accepted this epoch before we could count them.

        They cannot contribute to the ACKEPOCH quorum.
        """
        self._epoch_acked = False
        self._entered_token = -1
        """The token of the write of the current epoch, or -1. Once durable, it is our own NEWLEADER acknowledgement."""
        self._proposed: list[ZabEntry] = []
        self._logged: deque[tuple[int, int]] = deque()
        """The (token, last zxid) of the appends that are not durable yet."""
        self._durable_zxid = 0
        self._syncs: deque[tuple[int, Synced]] = deque()
        self._moved_by = 0
        """The version of the last configuration that is known to give this member another quorum address."""
        self._replaced: list[tuple[int, Configuration]] = []
        """The configurations that a reconfig has replaced, each with the last zxid that still needs its quorum."""
        self._init_deadline = now + self._settings.init_limit
        self._gather_deadline = now + self._settings.sync_limit
        self._ping_at = now + self._settings.tick // 2
        self.check_at = now + self._settings.sync_limit
        """The time at which an established leader next checks that it has a quorum."""
        self._consider_epoch()

    # ---- links

    def accept(self, now: int, link: int) -> None:
        self.learners[link] = LearnerState(link, now)

    def lost(self, link: int) -> None:
        learner = self.learners.pop(link, None)
        if learner is None:
            return
        self._replica.outbox.forget(link)
        if learner.phase != SyncPhase.NEW:
            self._replica.events.append(LearnerLost(link))
        if not self.established:
            # It may reconnect with another accepted epoch. Its acknowledgements stay valid.
            self._accepted.pop(learner.sid, None)
        elif self.retired:
            self._consider_handed_over()
        elif not self.failed and not self._has_quorums(self._followers(SyncPhase.INFORMED)):
            # The members that left cannot rejoin, because they also see that we have no quorum.
            self.failed = "too few voters are connected"

    def _followers(self, phase: SyncPhase) -> list[int]:
        """Return our own sid, and those of the followers that have reached ``phase``."""
        sids = [learner.sid for learner in self.learners.values() if self._follows(learner) and learner.phase >= phase]
        return [self._settings.sid, *sids]

    def _follows(self, learner: LearnerState) -> bool:
        return not learner.observer or self._promoted(learner)

    def _promoted(self, learner: LearnerState) -> bool:
        """Return whether this is an observer that helps to establish the epoch, as a voter of the pending list.

        It learns of its vote only when the epoch is established. Until then it makes the same promises as a follower.
        Our active list may lack it: until a list has a version, a new member takes its role from its own zoo.cfg.
        """
        active, pending = self._replica.active, self._replica.pending
        if self.established or pending is None:
            return False
        return learner.observer and learner.sid not in active.voters and learner.sid in pending.voters

    def _has_quorums(self, sids: Collection[int]) -> bool:
        """Return whether these members are a quorum of every configuration that the leader depends on."""
        pending = self._replica.pending
        return (
            self._replica.active.is_quorum(sids)
            and (pending is None or pending.is_quorum(sids))
            and all(replaced.is_quorum(sids) for _, replaced in self._replaced)
        )

    def _votes(self, learner: LearnerState) -> bool:
        """Return whether the learner counts for the active or the pending configuration."""
        active, pending = self._replica.active, self._replica.pending
        return self._follows(learner) and (
            learner.sid in active.voters or (pending is not None and learner.sid in pending.voters)
        )

    def _drop(self, learner: LearnerState) -> None:
        self._replica.disconnects.append(learner.link)
        self.lost(learner.link)

    def receive(self, now: int, link: int, packet: Packet) -> None:
        learner = self.learners.get(link)
        if learner is None:
            return
        learner.heard = now
        if isinstance(packet, Acks):
            self._receive_acks(learner, packet)
        elif isinstance(packet, Service):
            if learner.phase != SyncPhase.SYNCED or not self.established:
                raise RemoteProtocolError(f"request of learner {learner.sid} before it is in sync")
            self._replica.events.append(Received(link, packet))
        elif isinstance(packet, Ping):
            if packet.data:
                self._replica.events.append(Touched(link, packet.data))
        elif isinstance(packet, FollowerInfo):
            self._receive_info(learner, packet)
        elif isinstance(packet, AckEpoch):
            self._receive_epoch_ack(learner, packet)
        else:
            raise RemoteProtocolError(f"a learner sent {packet!r}")

    # ---- discovery

    def _receive_info(self, learner: LearnerState, info: FollowerInfo) -> None:
        if learner.phase != SyncPhase.NEW:
            raise RemoteProtocolError(f"second FOLLOWERINFO of learner {info.sid}")
        if info.sid == self._settings.sid:
            raise RemoteProtocolError(f"a learner identifies itself with our own sid {info.sid}; is myid unique?")
        if self._settings.reconfigurable and info.config_version > self._replica.active.version:
            # It may hold entries that were committed without our configuration. Its votes will update ours.
            self._drop(learner)
            return
        learner.sid = info.sid
        learner.observer = info.observer
        learner.config_version = info.config_version
        learner.phase = SyncPhase.INFORMED
        for other in list(self.learners.values()):
            if other.sid == info.sid and other.link != learner.link:
                self._drop(other)
        if self.epoch < 0:
            if self._votes(learner):
                self._accepted[info.sid] = info.accepted_epoch
            self._consider_epoch()
        elif info.accepted_epoch > self.epoch and (self._votes(learner) or self._replica.active.reconfigured):
            # It cannot follow a leader of this epoch. A new election yields an epoch that all can accept.
            if not self._votes(learner):
                self._replica.accept_epoch(info.accepted_epoch)  # a former voter has no say in the next epoch
            self.failed = (
                f"member {info.sid} accepted epoch {info.accepted_epoch}, newer than this leader's {self.epoch}"
            )
        else:
            if info.accepted_epoch == self.epoch and info.sid not in self._epoch_acks and not self._epoch_acked:
                self.spent.add(info.sid)
            self._replica.outbox.send_after(self._epoch_token, learner.link, LeaderInfo(self.epoch))

    def _consider_epoch(self) -> None:
        if self.epoch >= 0 or not self._has_quorums(self._accepted):
            return
        self.epoch = max(self._accepted.values()) + 1
        replica = self._replica
        self._epoch_token = replica.accept_epoch(self.epoch)
        if self._settings.reconfigurable and replica.active.version == 0 and replica.pending is None:
            # An established configuration must outrank the initial lists of members that join later (ZOOKEEPER-1783).
            replica.set_pending(replica.active.with_version(first_zxid(self.epoch)))
        for learner in self.learners.values():
            if learner.phase == SyncPhase.INFORMED:
                self._replica.outbox.send_after(self._epoch_token, learner.link, LeaderInfo(self.epoch))
        self._consider_epoch_acks()

    def _receive_epoch_ack(self, learner: LearnerState, ack: AckEpoch) -> None:
        if learner.phase != SyncPhase.INFORMED or self.epoch < 0:
            raise RemoteProtocolError(f"ACKEPOCH of learner {learner.sid} out of order")
        learner.phase = SyncPhase.EPOCH_ACKED
        learner.last_zxid = ack.last_zxid
        if self._epoch_acked:
            self._synchronise(learner)
            return
        if ack.current_epoch >= 0 and self._votes(learner):
            # A member that votes only in the pending configuration cannot be elected instead. It has not activated that
            # configuration, so its extra entries are not committed unless a quorum of the active one has them too.
            electable = learner.sid in self._replica.active.voters
            if electable and (ack.current_epoch, ack.last_zxid) > (self._initial_epoch, self._initial_last):
                self.failed = (
                    f"member {learner.sid} has a more recent history: epoch {ack.current_epoch}, zxid "
                    f"{ack.last_zxid:#x}"
                )
                return
            self._epoch_acks.add(learner.sid)
        self._consider_epoch_acks()

    def _consider_epoch_acks(self) -> None:
        if self._epoch_acked or self.epoch < 0 or not self._has_quorums(self._epoch_acks):
            return
        self._epoch_acked = True
        self.spent.clear()
        self._enter_epoch()
        for learner in list(self.learners.values()):
            if learner.phase == SyncPhase.EPOCH_ACKED:
                self._synchronise(learner)

    def _enter_epoch(self) -> None:
        """Store the current epoch as soon as all earlier writes are durable."""
        outbox = self._replica.outbox
        if self._epoch_acked and self._entered_token < 0 and outbox.durable == outbox.issued:
            self._entered_token = self._replica.enter_epoch(self.epoch)
            self._consider_established()

    # ---- synchronisation

    def _synchronise(self, learner: LearnerState) -> None:
        """Send the learner our history, and add it to the broadcast."""
        active, pending = self._replica.active, self._replica.pending
        outdated = self._settings.reconfigurable and active.reconfigured and learner.config_version < active.version
        if outdated or self.retired or (self.established and pending is not None):
            # Apache's learners acknowledge proposals before they activate the configuration in NEWLEADER, and activate
            # it even if it is not committed. The learner gets the active one from our vote, and connects again.
            self._drop(learner)
            return
        self._flush()
        history = self._replica.history
        # Establishing the epoch will commit the whole initial history.
        committed = history.committed if self.established else self._initial_last
        start = self._send_sync_start(learner, committed)
        entries = history.after(start)
        if learner.observer:
            entries = [entry for entry in entries if entry.zxid <= committed]
        send = self._replica.outbox.send
        if entries:
            send(learner.link, Proposals(entries))
            for first, last in _runs([entry.zxid for entry in entries if entry.zxid <= committed]):
                send(learner.link, Commits(first, last))
        send(learner.link, NewLeader(first_zxid(self.epoch), (pending or active).text))
        learner.phase = SyncPhase.SYNCING

    def _send_sync_start(self, learner: LearnerState, committed: int) -> int:
        """Send DIFF, TRUNC or SNAP. Return the zxid after which the learner needs proposals.

        - DIFF: the learner's last zxid is in our history, or is counter 0 of an epoch whose initial history is a prefix
          of our history. Apache's learners use such a zxid for the state with which they started an epoch.
        - TRUNC: the learner has extra entries after one that we share. This requires that both are in the same epoch,
          because otherwise the shared entry is a guess, or that all our entries are older.
        - SNAP: in all other cases, including when we no longer keep the entries that it lacks.
        """
        history = self._replica.history
        send = self._replica.outbox.send
        theirs = learner.last_zxid
        # Apache's observer acknowledges NEWLEADER before it logs a DIFF, but after it stores a snapshot.
        if theirs >= history.base and not self._promoted(learner):
            shared = history.before(theirs + 1)
            if shared == theirs or self._is_epoch_start(theirs):
                send(learner.link, Diff(committed))
                return theirs
            if theirs & LAST_COUNTER and (epoch_of(shared) == epoch_of(theirs) or shared == history.last):
                send(learner.link, Trunc(shared))
                return shared
        send(learner.link, Snap(history.committed))
        return history.committed

    def _is_epoch_start(self, zxid: int) -> bool:
        """Return whether ``zxid`` is counter 0 of an epoch whose initial history is a prefix of this leader's."""
        epoch = epoch_of(zxid)
        if zxid & LAST_COUNTER:
            return False
        if epoch in (0, self._initial_epoch, self.epoch):
            return True
        return epoch_of(self._replica.history.before(zxid + LAST_COUNTER)) == epoch

    def _receive_acks(self, learner: LearnerState, acks: Acks) -> None:
        if learner.phase < SyncPhase.SYNCING:
            raise RemoteProtocolError(f"ACK of learner {learner.sid} out of order")
        if epoch_of(acks.last) < self.epoch:
            return  # Apache's followers also acknowledge the older epochs' proposals of the synchronisation
        if epoch_of(acks.last) > self.epoch or (acks.last > self.last_proposed and acks.last & LAST_COUNTER):
            raise RemoteProtocolError(f"learner {learner.sid} acknowledged {acks.last:#x}, which was never proposed")
        if learner.phase == SyncPhase.SYNCING:
            if acks.first != first_zxid(self.epoch):
                learner.early = max(learner.early, acks.last)
                return
            learner.phase = SyncPhase.SYNCED
            learner.acked = learner.early
            if self.established:
                self._replica.outbox.send(learner.link, UpToDate())
        learner.acked = max(learner.acked, acks.last)
        if self.established:
            self._consider_commit()
        else:
            self._consider_established()

    def _consider_established(self) -> None:
        if self.established or self._entered_token < 0 or self._entered_token > self._replica.outbox.durable:
            return
        if not self._has_quorums(self._followers(SyncPhase.SYNCED)):
            return
        replica = self._replica
        self.established = True
        self.last_proposed = self._durable_zxid = first_zxid(self.epoch)
        replica.events.extend(replica.history.commit(self._initial_last))
        if replica.pending is not None:
            replica.activate(replica.pending)
        for learner in self.learners.values():
            if learner.phase == SyncPhase.SYNCED:
                replica.outbox.send(learner.link, UpToDate())
        if self._settings.sid in replica.active.voters:
            replica.events.append(RoleChange(State.LEADING, self._settings.sid, self.epoch, True))
        else:
            self._retire(-1)

    # ---- broadcast

    @property
    def next_zxid(self) -> int:
        return self.last_proposed + 1

    def propose(self, payload: bytes, decoded: object) -> int:
        if not self.established or self.failed or self.retired:
            raise LocalProtocolError("cannot propose: this member is not the leader of an established epoch")
        zxid = self.last_proposed + 1
        if zxid & LAST_COUNTER == LAST_COUNTER:
            self.failed = "the epoch's zxids are exhausted"
        entry = ZabEntry(zxid, payload, decoded)
        self._replica.history.append(entry)
        self._proposed.append(entry)
        self.last_proposed = zxid
        return zxid

    def reconfigure(self, payload: bytes, decoded: object, configuration: Configuration) -> int:
        """Propose a reconfig, whose version must be ``next_zxid``. No other one may be pending.

        If the configuration files have outlived their data (a wipe or a restore), the active version can be later than
        that zxid, and no member would activate the change. The leader then steps down for a later epoch, and returns 0.
        """
        assert self._replica.pending is None, "only one reconfig may be in progress"
        assert configuration.version == self.next_zxid
        active = self._replica.active
        if configuration.version <= active.version:
            if epoch_of(active.version) > self._replica.accepted_epoch:
                self._replica.accept_epoch(epoch_of(active.version))
            self.failed = f"a reconfig needs a zxid after version={active.version:x}; repeat it in the next epoch"
            return 0
        zxid = self.propose(payload, decoded)
        self._proposed[-1].config = configuration.text
        self._replica.set_pending(configuration)
        return zxid

    def moved(self, version: int) -> None:
        """Report that the configuration of ``version`` has other hosts for our quorum port, not just other spellings.

        Only the driver can tell, and commits do not wait for its lookups. After the commit, an election follows.
        """
        self._moved_by = version
        if self._replica.active.version >= version and not self.retired:
            self.failed = _HANDED_OVER

    def in_sync(self, configuration: Configuration) -> bool:
        """Return whether we and our synchronised followers are a quorum of ``configuration``.

        A follower that the last reconfig has made an observer does not count. It will return as an observer, and no
        leader could then commit a change that needs its acknowledgement.
        """
        active = self._replica.active
        return configuration.is_quorum([sid for sid in self._followers(SyncPhase.SYNCED) if not active.observes(sid)])

    def sync(self, link: int, key: Hashable) -> None:
        """Signal when everything proposed so far is committed, before any later commit.

        The signal is a SYNC packet to the learner on ``link``, or a Synced event if ``link`` is 0.
        """
        event = Synced(link, key)
        if self.last_proposed <= max(self._replica.history.committed, first_zxid(self.epoch)):
            self._synced(event)
        else:
            self._syncs.append((self.last_proposed, event))

    def _synced(self, event: Synced) -> None:
        if event.link == 0:
            self._replica.events.append(event)
        elif event.link in self.learners:
            self._replica.outbox.send(event.link, Service(SYNC, None, zxid=0))

    @property
    def pending_syncs(self) -> int:
        return len(self._syncs)

    def _flush(self) -> None:
        """Log and send the proposals since the last flush, as one write and one message for all followers."""
        proposed = self._proposed
        if not proposed:
            return
        self._proposed = []
        self._logged.append((self._replica.append(proposed), proposed[-1].zxid))
        message = Proposals(proposed)
        for learner in self.learners.values():
            if learner.phase >= SyncPhase.SYNCING and not learner.observer:
                self._replica.outbox.send(learner.link, message)

    def open_writes(self) -> tuple[int, int]:
        waiting = len(self._proposed)
        committed = max(self._replica.history.committed, first_zxid(self.epoch))
        return waiting, self.last_proposed - committed - waiting

    def before_drain(self) -> None:
        self._flush()

    def resign(self) -> None:
        """Step down and close the links. Proposed entries stay in the history, so they must reach the log."""
        self._flush()
        for link in list(self.learners):
            self._replica.disconnects.append(link)
            self.lost(link)

    def persisted(self) -> None:
        durable = self._replica.outbox.durable
        logged = self._logged
        while logged and logged[0][0] <= durable:
            self._durable_zxid = logged.popleft()[1]
        if self.established:
            self._consider_commit()
        else:
            self._enter_epoch()
            self._consider_established()

    def _consider_commit(self) -> None:
        if self.retired:
            return
        replica = self._replica
        acked = {learner.sid: learner.acked for learner in self.learners.values() if not learner.observer}
        acked[self._settings.sid] = self._durable_zxid
        zxid = replica.active.acknowledged(acked)
        for last, replaced in self._replaced:
            theirs = replaced.acknowledged(acked)
            if theirs < last:
                zxid = min(zxid, theirs)
        pending = replica.pending
        if pending is not None and zxid >= pending.version:
            self._commit_with_syncs(pending.version - 1)
            if pending.acknowledged(acked) >= pending.version:
                self._activate(pending, acked)
                self._consider_commit()
            return
        self._commit_with_syncs(zxid)

    def _commit_with_syncs(self, zxid: int) -> None:
        if zxid <= first_zxid(self.epoch):
            return
        # Keep each sync in its position: its session may have written since, and gets its replies in order.
        syncs = self._syncs
        while syncs and syncs[0][0] <= zxid:
            self._commit(syncs[0][0])
            self._synced(syncs.popleft()[1])
        self._commit(zxid)
        if self._replaced:
            committed = self._replica.history.committed
            self._replaced = [(last, replaced) for last, replaced in self._replaced if last > committed]

    def _commit(self, zxid: int) -> None:
        replica = self._replica
        entries = replica.history.commit(zxid)
        if not entries:
            return
        replica.events.extend(entries)
        commits = Commits(entries[0].zxid, entries[-1].zxid)
        informs = Proposals(entries, inform=True)
        for learner in self.learners.values():
            if learner.phase >= SyncPhase.SYNCING:
                replica.outbox.send(learner.link, informs if learner.observer else commits)

    # ---- reconfiguration

    def _activate(self, configuration: Configuration, acked: dict[int, int]) -> None:
        """Commit the reconfig, which is the next entry, and name the leader that continues."""
        replica, sid = self._replica, self._settings.sid
        self._flush()  # a successor must have all our entries, because this member may vote in its election
        (entry,) = replica.history.commit(configuration.version)
        replica.events.append(entry)
        leader = self._next_leader(configuration, acked)
        # Followers may acknowledge the entries so far before they activate it, and then join a leader of the old one.
        self._replaced.append((self.last_proposed, replica.active))
        replica.activate(configuration)
        for learner in self.learners.values():
            if learner.phase >= SyncPhase.SYNCING:
                replica.outbox.send(learner.link, Activate(entry.zxid, leader, entry if learner.observer else None))
        if leader != sid:
            self._retire(leader)

    def _next_leader(self, configuration: Configuration, acked: dict[int, int]) -> int:
        """Return our own sid if we keep our vote and our addresses, else the voter that has acknowledged most."""
        sid = self._settings.sid
        old, new = self._replica.active.server(sid), configuration.server(sid)
        moved = old is None or new is None or old.quorum_ports != new.quorum_ports
        if sid in configuration.voters and not moved and self._moved_by != configuration.version:
            return sid
        others = [other for other in configuration.voters if other != sid and other in acked]
        return max(others, key=lambda other: (acked[other], other), default=sid)

    def _retire(self, successor: int) -> None:
        self.retired = True
        self.successor = successor
        self._consider_handed_over()

    def _consider_handed_over(self) -> None:
        if not any(learner.phase == SyncPhase.SYNCED for learner in self.learners.values()):
            self.failed = _HANDED_OVER

    # ---- time

    def tick(self, now: int) -> None:
        settings = self._settings
        if not self.established and now >= self._init_deadline:
            self.failed = "no quorum of learners synchronised within initLimit"
            return
        if self.epoch < 0 and now >= self._gather_deadline:
            # Connecting needs no disk or state transfer, so a member that has not connected by now follows another
            # leader.
            self.failed = "no quorum of learners connected within syncLimit"
            return
        if now >= self._ping_at:
            self._ping_at = now + settings.tick // 2
            for learner in list(self.learners.values()):
                limit = settings.sync_limit if learner.phase == SyncPhase.SYNCED else settings.init_limit
                if now - learner.heard > limit:
                    self._drop(learner)
                elif learner.phase == SyncPhase.SYNCED and self.established:
                    self._replica.outbox.send(learner.link, Ping(self.last_proposed))
        if self.established and now >= self.check_at:
            self.check_at = now + settings.tick
            silent = [learner.sid for learner in self.learners.values() if now - learner.heard > settings.sync_limit]
            alive = [sid for sid in self._followers(SyncPhase.SYNCED) if sid not in silent]
            if self.retired:
                self.failed = _HANDED_OVER
            elif not self._has_quorums(alive):
                self.failed = f"the members in sync ({', '.join(map(str, sorted(alive)))}) are not a quorum"

    def deadline(self) -> int:
        if self.established:
            return min(self._ping_at, self.check_at)
        return min(self._ping_at, self._gather_deadline if self.epoch < 0 else self._init_deadline)


def _runs(zxids: list[int]) -> list[tuple[int, int]]:
    """Group consecutive zxids into (first, last) ranges, which end at epoch boundaries."""
    runs: list[tuple[int, int]] = []
    for zxid in zxids:
        if runs and runs[-1][1] + 1 == zxid:
            runs[-1] = (runs[-1][0], zxid)
        else:
            runs.append((zxid, zxid))
    return runs
