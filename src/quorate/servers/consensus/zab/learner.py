"""The follower and observer roles: accept the leader's epoch, adopt its history, and log its proposals.

The order of writes avoids ZOOKEEPER-3911, 4394, 4643, 4646 and 4785. The history is durable before the current epoch is
written. The current epoch is durable before NEWLEADER is acknowledged. No entry reaches the service before UPTODATE.

A configuration is stored as pending before its entry is logged. It is active on disk before any entry that was proposed
after its commit is acknowledged, so a leader that lacks it cannot win this member (see ``leader``).

Sources: Zab 1.0; Learner.java for the packets that a leader may send in each phase.
"""

from enum import IntEnum

from quorate.errors import LocalProtocolError, RemoteProtocolError
from quorate.servers.consensus.zab.configuration import Configuration, parse
from quorate.servers.consensus.zab.history import History, follows
from quorate.servers.consensus.zab.messages import (
    LAST_COUNTER,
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
from quorate.servers.consensus.zab.replica import Adopt, InstallSnapshot, Received, RoleChange, Truncate, ZabReplica


class LearnerPhase(IntEnum):
    """The progress of this member with its leader."""

    CONNECTING = 0
    DISCOVERY = 1
    """FOLLOWERINFO was sent; waiting for LEADERINFO."""
    SYNC_START = 2
    """ACKEPOCH was sent or is queued; waiting for DIFF, TRUNC or SNAP."""
    SYNCING = 3
    """Receiving proposals until NEWLEADER."""
    ENTERING = 4
    """NEWLEADER has arrived; the history and the epoch are being made durable."""
    SYNCED = 5
    """The acknowledgement of NEWLEADER is sent once the epoch is durable; waiting for UPTODATE."""
    SERVING = 6


class Learner:
    """The state of a follower or observer for one leader (Learner.java)."""

    def __init__(self, replica: ZabReplica, now: int, leader: int, observer: bool) -> None:
        self.leader = leader
        self.observer = observer
        self.link = 0
        """The link to the leader, or 0."""
        self.phase = LearnerPhase.CONNECTING
        self.failed: str | None = None
        """The reason why this member must start a new election, or None."""
        self.successor = -1
        """The sid of the leader to follow without an election once ``failed`` is set, or -1."""
        self.epoch = -1
        self._replica = replica
        self._settings = replica.settings
        self._received: list[ZabEntry] = []
        """The entries that are in the history but not yet submitted to the disk."""
        self._snap: Snap | None = None
        """The snapshot that replaces our history at NEWLEADER, together with the entries after it."""
        self._incoming: History | None = None
        """The new history that starts at that snapshot."""
        self._committed = 0
        """The zxid up to which the leader has committed. Entries are delivered only after UPTODATE."""
        self._install_token = 0
        """The token of a snapshot that is being written. Appends wait for it."""
        self._synced_last = 0
        self._withholding = False
        """True while acknowledgements of proposals wait for UPTODATE, which may activate a configuration."""
        self._deadline = now + self._settings.connect_limit
        self.heard = now
        """The time of the leader's last packet."""

    # ---- the link

    def connected(self, now: int, link: int) -> None:
        self.link = link
        self.phase = LearnerPhase.DISCOVERY
        replica = self._replica
        info = FollowerInfo(self._settings.sid, replica.accepted_epoch, self.observer, replica.active.version)
        replica.outbox.send(link, info)

    def lost(self, link: int) -> None:
        if link == self.link:
            self._replica.outbox.forget(link)
            self.link = 0
            self.failed = "the connection to the leader was lost"

    def receive(self, now: int, link: int, packet: Packet) -> None:
        if link != self.link or self.failed:
            return
        self.heard = now
        self._deadline = now + (
            self._settings.sync_limit if self.phase == LearnerPhase.SERVING else self._settings.init_limit
        )
        if isinstance(packet, Proposals):
            self._receive_proposals(packet)
        elif isinstance(packet, Commits):
            self._receive_commit(packet.last)
        elif isinstance(packet, Ping):
            # Apache's leader drops a learner that sends anything else before its acknowledgement of NEWLEADER.
            if self.phase == LearnerPhase.SERVING:
                self._replica.outbox.send(link, Ping(packet.zxid, b""))
        elif isinstance(packet, Service):
            self._replica.events.append(Received(link, packet))
        elif isinstance(packet, LeaderInfo):
            self._receive_leader_info(packet)
        elif isinstance(packet, Diff | Trunc | Snap):
            self._open(packet)
        elif isinstance(packet, NewLeader):
            self._receive_new_leader(packet)
        elif isinstance(packet, UpToDate):
            self._receive_up_to_date()
        elif isinstance(packet, Activate):
            self._receive_activate(packet)
        else:
            raise RemoteProtocolError(f"the leader sent {packet!r}")

    def _expect(self, packet: Packet, *phases: LearnerPhase) -> None:
        if self.phase not in phases:
            raise RemoteProtocolError(f"the leader sent {packet!r} out of order ({self.phase.name})")

    def _check_epoch(self, what: str, zxid: int) -> None:
        """Reject a zxid of a later epoch, which recovery would reject too, or of an older epoch after NEWLEADER."""
        epoch = epoch_of(zxid)
        if epoch > self.epoch or (epoch < self.epoch and self.phase > LearnerPhase.SYNCING):
            raise RemoteProtocolError(f"{what} {zxid:#x} is of epoch {epoch}, but the leader's epoch is {self.epoch}")

    # ---- discovery

    def _receive_leader_info(self, info: LeaderInfo) -> None:
        self._expect(info, LearnerPhase.DISCOVERY)
        replica = self._replica
        if info.epoch < replica.accepted_epoch:
            self.failed = f"the leader's epoch {info.epoch} is older than the accepted epoch {replica.accepted_epoch}"
            return
        self.epoch = info.epoch
        self.phase = LearnerPhase.SYNC_START
        if info.epoch == replica.accepted_epoch:
            # We have accepted this epoch before, so this ACKEPOCH must not count for a second leader's quorum.
            ack = AckEpoch(replica.history.last, -1)
            token = replica.outbox.issued
        else:
            ack = AckEpoch(replica.history.last, replica.current_epoch)
            token = replica.accept_epoch(info.epoch)
        replica.outbox.send_after(token, self.link, ack)

    # ---- synchronisation

    def _open(self, packet: Diff | Trunc | Snap) -> None:
        self._expect(packet, LearnerPhase.SYNC_START)
        self._check_epoch("synchronisation to", packet.zxid)
        self.phase = LearnerPhase.SYNCING
        replica = self._replica
        history = replica.history
        if isinstance(packet, Diff):
            # Entries that we share with the leader need no COMMIT, up to the committed zxid in the DIFF.
            self._committed = min(history.last, packet.zxid)
        elif isinstance(packet, Trunc):
            last = self._committed = history.truncate(packet.zxid)
            replica.writes.append(Truncate(last, replica.outbox.token()))
            if last != packet.zxid:
                # The leader guessed a common zxid that we lack. It finds the right one from our new last zxid.
                self.failed = f"TRUNC to {packet.zxid:#x}, but the closest earlier zxid in the history is {last:#x}"
        else:
            # Our history may be one of few copies of committed entries, and a leader that is not established yet sends
            # its latest entries after the snapshot. So keep our history until everything has arrived.
            self._committed = packet.zxid
            self._snap = packet
            self._incoming = history.replacement(packet.zxid)

    def _receive_proposals(self, packet: Proposals) -> None:
        if self.phase < LearnerPhase.SYNCING:
            self._expect(packet, LearnerPhase.SYNCING)
        history = self._incoming or self._replica.history
        for entry in packet.entries:
            zxid = entry.zxid
            # Fast path: the next zxid in the same epoch.
            if (zxid != history.last + 1 or not zxid & LAST_COUNTER) and not follows(history.last, zxid):
                if entry.zxid <= history.last and self.phase < LearnerPhase.SERVING:
                    continue  # a leader may repeat entries that its snapshot or our log already has
                raise RemoteProtocolError(f"proposal {entry.zxid:#x} does not follow {history.last:#x}")
            if zxid >> 32 != self.epoch:
                self._check_epoch("proposal", zxid)
            if entry.config is not None and self._incoming is None:
                self._receive_reconfig(entry.config)
            history.append(entry)
            self._received.append(entry)
        if packet.inform:
            self._receive_commit(packet.entries[-1].zxid)

    def _receive_commit(self, zxid: int) -> None:
        if self.phase < LearnerPhase.SYNCING:
            raise RemoteProtocolError(f"COMMIT of {zxid:#x} before synchronisation")
        last = (self._incoming or self._replica.history).last
        if zxid > last:
            raise RemoteProtocolError(f"COMMIT of {zxid:#x}, but the last proposal is {last:#x}")
        self._committed = max(self._committed, zxid)
        if self.phase == LearnerPhase.SERVING:
            self._replica.events.extend(self._replica.history.commit(zxid))

    def _receive_new_leader(self, packet: NewLeader) -> None:
        self._expect(packet, LearnerPhase.SYNCING)
        if packet.zxid != first_zxid(self.epoch):
            raise RemoteProtocolError(f"NEWLEADER of epoch {epoch_of(packet.zxid)}, but LEADERINFO said {self.epoch}")
        pending = self._announced(packet)
        self.phase = LearnerPhase.ENTERING
        # After a crash between these writes, the pending configuration must cover the history on disk.
        if pending is not None:
            self._replica.set_pending(pending)
        if self._incoming is not None:
            self._replace_history(self._incoming)
        self._replica.set_pending(pending)
        self._withholding = pending is not None
        self._synced_last = self._replica.history.last
        self._write()
        self._enter()

    def _replace_history(self, incoming: History) -> None:
        replica, snap = self._replica, self._snap
        assert snap is not None
        entries, self._received = self._received, []
        self._snap = self._incoming = None
        replica.history = incoming
        self._install_token = replica.outbox.token()
        replica.writes.append(InstallSnapshot(snap.zxid, snap.snapshot, entries, self._install_token))
        replica.events.append(Adopt(snap.zxid, snap.snapshot))

    def _enter(self) -> None:
        """Write the epoch once the history is durable. The acknowledgement is sent once the epoch is durable."""
        replica = self._replica
        outbox = replica.outbox
        if (
            self.phase != LearnerPhase.ENTERING
            or self._install_token > outbox.durable
            or outbox.durable != outbox.issued
        ):
            return
        token = replica.enter_epoch(self.epoch)
        self.phase = LearnerPhase.SYNCED
        newleader = first_zxid(self.epoch)
        outbox.send_after(token, self.link, Acks(newleader, newleader))
        # This epoch's proposals from before NEWLEADER are durable now, and the leader expects an ACK for each.
        first = max(newleader, self._committed) + 1
        if not self.observer and not self._withholding and first <= self._synced_last:
            outbox.send_after(token, self.link, Acks(first, self._synced_last))

    def _receive_up_to_date(self) -> None:
        if self.phase != LearnerPhase.SYNCED:
            raise RemoteProtocolError(f"UPTODATE out of order ({self.phase.name})")
        replica = self._replica
        self.phase = LearnerPhase.SERVING
        # A leader sends its committed history before NEWLEADER, and a COMMIT for each later entry.
        replica.events.extend(replica.history.commit(self._committed))
        if self._withholding:
            self._activate_announced()
            if self.failed:
                return
        state = State.OBSERVING if self.observer else State.FOLLOWING
        replica.events.append(RoleChange(state, self.leader, self.epoch, True))
        newleader = first_zxid(self.epoch)
        replica.outbox.send(self.link, Acks(newleader, newleader))

    # ---- reconfiguration

    def _announced(self, packet: NewLeader) -> Configuration | None:
        """Return the leader's newest configuration if it is newer than our active one."""
        if not self._settings.reconfigurable:
            return None
        # Apache's leader may send a proposal before a NEWLEADER that does not include it yet.
        texts = [packet.config, *[entry.config for entry in (self._incoming or self._replica.history).tail()]]
        found = [_configuration(text) for text in texts if text]
        newer = [configuration for configuration in found if configuration.version > self._replica.active.version]
        return max(newer, key=lambda configuration: configuration.version, default=None)

    def _receive_reconfig(self, text: bytes) -> None:
        """Make the configuration of a proposal the pending one."""
        replica, proposed = self._replica, _configuration(text)
        earlier = replica.pending
        if not self._settings.reconfigurable or proposed.version <= replica.active.version:
            return
        # A leader proposes a reconfig only when the one before is committed. Before NEWLEADER, ours may be obsolete.
        if (
            earlier is not None
            and earlier.version < proposed.version
            and (self.phase > LearnerPhase.SYNCING or earlier.version in replica.history)
        ):
            replica.activate(earlier)
        replica.set_pending(proposed)

    def _activate_announced(self) -> None:
        """Activate the configuration of NEWLEADER at UPTODATE, and acknowledge the proposals since then."""
        replica = self._replica
        pending, committed = replica.pending, max(first_zxid(self.epoch), self._committed)
        if pending is not None and pending.version <= committed:  # else a later packet commits it
            replica.activate(pending)
        self._write()
        self._withholding = False
        if not self.observer and committed < replica.history.last:
            replica.outbox.send_after(replica.outbox.issued, self.link, Acks(committed + 1, replica.history.last))
        self._consider_role(self.leader if self.leader in replica.active.voters else -1)

    def _receive_activate(self, packet: Activate) -> None:
        if self.phase < LearnerPhase.ENTERING:
            self._expect(packet, LearnerPhase.ENTERING)
        if packet.entry is not None:
            self._receive_proposals(Proposals([packet.entry]))
        self._receive_commit(packet.zxid)
        pending = self._replica.pending
        if pending is not None and pending.version == packet.zxid:
            self._replica.activate(pending)
        self._consider_role(packet.leader)

    def _consider_role(self, leader: int) -> None:
        """Leave this leader if the active configuration, in which ``leader`` (or -1) leads, needs another link."""
        active = self._replica.active
        if leader != self.leader:
            self.failed = "a reconfig has changed the leader"
        elif active.observes(self._settings.sid) != self.observer:
            self.failed = "a reconfig has changed this member's role"
        if self.failed:
            self.successor = leader

    # ---- the log

    def _write(self) -> None:
        """Submit the received entries to the disk, and acknowledge them when they are durable.

        Later proposals wait while NEWLEADER's writes are in progress, because the current epoch certifies the history
        that is durable at that point.
        """
        received = self._received
        if not received or self._incoming is not None or self._install_token > self._replica.outbox.durable:
            return
        self._received = []
        token = self._replica.append(received)
        if self.phase >= LearnerPhase.SYNCED and not self.observer and not self._withholding:
            self._replica.outbox.send_after(token, self.link, Acks(received[0].zxid, received[-1].zxid))

    def before_drain(self) -> None:
        if self.phase != LearnerPhase.ENTERING and not self.failed:
            self._write()

    def persisted(self) -> None:
        if self.phase == LearnerPhase.ENTERING:
            self._enter()

    def resign(self) -> None:
        """Stop following. Every entry in the history must either reach the log or be removed."""
        received = self._received
        if self._incoming is not None:
            received.clear()  # they belong to a history that we do not adopt
            self._snap = self._incoming = None
        elif self._install_token <= self._replica.outbox.durable:
            self.phase = LearnerPhase.ENTERING  # suppresses further acknowledgements
            self._write()
        elif received:
            self._replica.history.truncate(received[0].zxid - 1)
        if self.link:
            self._replica.disconnects.append(self.link)
            self._replica.outbox.forget(self.link)

    # ---- the service's messages

    def send(self, message: Service) -> None:
        if self.phase != LearnerPhase.SERVING:
            raise LocalProtocolError("cannot forward a request: there is no leader")
        self._replica.outbox.send(self.link, message)

    # ---- time

    def tick(self, now: int) -> None:
        if now >= self._deadline and not self.failed:
            limit = "syncLimit" if self.phase == LearnerPhase.SERVING else "initLimit"
            self.failed = f"no message from the leader in {limit} ({self.phase.name.lower()})"

    def deadline(self) -> int:
        return self._deadline


def _configuration(text: bytes) -> Configuration:
    try:
        return parse(text)
    except ValueError as error:
        raise RemoteProtocolError(f"the leader sent an invalid configuration: {error}") from None
