"""One member of an ensemble as a single core (QuorumPeer.java). It implements ``consensus.contract``.

A member is LOOKING (``election``), LEADING (``leader``), or FOLLOWING or OBSERVING (``learner``):

    LOOKING --elected itself--> LEADING --no quorum, or a newer history or epoch--> LOOKING
    LOOKING --elected another--> FOLLOWING or OBSERVING --leader lost or silent--> LOOKING

If a reconfig changes the leader or this member's role, the member takes its next role without an election.

On the election port, a channel is the peer's sid. On the quorum port, it is a negative link number that the driver
picks. The driver dials the leader when a drain requests it, and reports ``connected``. On a leader, it reports
``accepted``.
"""

from collections.abc import Hashable

from quorate.errors import LocalProtocolError, RemoteProtocolError
from quorate.servers.consensus.contract import Outbox
from quorate.servers.consensus.zab.configuration import Configuration, parse, version_of
from quorate.servers.consensus.zab.election import Election
from quorate.servers.consensus.zab.history import History
from quorate.servers.consensus.zab.leader import Leader
from quorate.servers.consensus.zab.learner import Learner, LearnerPhase
from quorate.servers.consensus.zab.messages import (
    LeaderInfo,
    Message,
    Notification,
    Packet,
    Service,
    State,
    Vote,
    ZabEntry,
)
from quorate.servers.consensus.zab.replica import RoleChange, ServiceEvent, WriteRequest, ZabReplica, ZabSettings
from quorate.servers.consensus.zab.timings import LEADER_REDIAL_MAX, REDIAL_MIN

CONNECT_ATTEMPTS = 5
"""The number of dials before giving up on an elected member that does not act as the leader."""
CONNECT_ATTEMPTS_UNREACHABLE = 2
"""The number of dials before giving up on an elected leader that is also unreachable on the election port.

It does not apply to a leader that a reconfig names. Apache then closes its election links before it starts to lead.
"""
CONNECT_ATTEMPTS_REFUSED = 12
"""The number of dials before giving up on any leader, which takes 3.6 s if they are refused.

Apache opens its quorum port only while it leads, and it may have changed its vote after we elected it.
"""


class ZabOutput:
    """The output of the core since the last drain. ``replica`` defines the writes and events.

    The driver must submit the writes, handle the events, send the messages, and close and dial links, in that order.
    """

    __slots__ = ("dial", "disconnects", "events", "messages", "writes")

    def __init__(
        self,
        writes: list[WriteRequest],
        events: list[ServiceEvent],
        messages: dict[int, list[Message]],
        disconnects: list[int],
        dial: int | None,
    ) -> None:
        self.writes = writes
        self.events = events
        self.messages = messages
        self.disconnects = disconnects
        self.dial = dial
        """The sid of the leader whose quorum port must be dialled, or None."""


class Peer:
    """The Zab core of one member of an ensemble."""

    def __init__(
        self,
        settings: ZabSettings,
        base: int,
        tail: list[ZabEntry],
        accepted_epoch: int,
        current_epoch: int,
        window: int,
    ) -> None:
        """Create the core from the recovered state.

        Args:
            settings: The settings of this member.
            base: The zxid of the service's recovered state.
            tail: The logged entries after ``base``.
            accepted_epoch: The acceptedEpoch on disk.
            current_epoch: The currentEpoch on disk.
            window: The number of committed entries to keep for learners.
        """
        self.outbox: Outbox[Message] = Outbox()
        self.replica = ZabReplica(settings, History(base, tail, window), accepted_epoch, current_epoch, self.outbox)
        # Election and quorum messages share the outbox, on separate channels.
        self.election = Election(self.replica)
        self.settings = settings
        self.leader: Leader | None = None
        self.learner: Learner | None = None
        self.reason = ""
        """The reason for the member's last election, for the log."""
        self._now = 0
        self._dial: int | None = None
        self._dial_at = 0
        self._dial_wait = REDIAL_MIN
        self._dials = 0
        self._dialling = False
        self._handover = False
        """True if a reconfig has named the leader, without an election."""
        self._rejected = False
        """True if we rejected the last leader's epoch or one of its packets. That will probably happen again."""
        self._reachable: frozenset[int] = frozenset()
        self._defected: set[int] = set()
        self._probed: dict[int, int] = {}
        """The configuration version that this leader has sent to each absent member since that member's last vote."""

    # ---- the contract

    def recovering(self) -> int:
        """Return the token of the write that makes the recovered state durable. Call it before ``start``.

        After a process is killed, the recovered state may exist only in the page cache. No promise may depend on it
        until it is on disk.
        """
        return self.outbox.token()

    def start(self, now: int) -> None:
        self._now = now
        self._start_election("started")

    def tick(self, now: int) -> None:
        self._now = now
        if self.leader is not None:
            if self.leader.established and now >= self.leader.check_at and self.replica.active.reconfigured:
                self._notify_absent(self.leader)
            self.leader.tick(now)
        elif self.learner is not None:
            learner = self.learner
            learner.tick(now)
            if learner.phase == LearnerPhase.CONNECTING and not self._dialling and now >= self._dial_at:
                self._start_dial()
        else:
            self.election.tick(now)
        self._settle()

    def deadline(self) -> int:
        if self.leader is not None:
            return self.leader.deadline()
        if self.learner is not None:
            if self.learner.phase == LearnerPhase.CONNECTING and not self._dialling:
                return min(self.learner.deadline(), self._dial_at)
            return self.learner.deadline()
        return self.election.deadline()

    def receive(self, sender: int, message: Notification | Packet) -> None:
        """Handle a message. Raises RemoteProtocolError for a protocol violation; the link must then be closed."""
        if isinstance(message, Notification):
            self._receive_notification(sender, message)
        elif self.leader is not None:
            self.leader.receive(self._now, sender, message)
            if not self.leader.established:
                self._consider_support()
        elif self.learner is not None:
            try:
                self.learner.receive(self._now, sender, message)
            except LocalProtocolError as error:
                self._rejected = True
                raise RemoteProtocolError(str(error)) from error
            if isinstance(message, LeaderInfo) and self.learner.failed and not self.election.votes:
                self._rejected = True  # its epoch is too old, and it steps down only for a voter
        self._settle()

    def persisted(self, token: int) -> None:
        self.outbox.persisted(token)
        if self.leader is not None:
            self.leader.persisted()
        elif self.learner is not None:
            self.learner.persisted()
        self._settle()

    def propose(self, payload: bytes, decoded: object = None) -> int:
        """Propose a payload, and return its zxid. Raises LocalProtocolError if this member is not the leader."""
        if self.leader is None:
            raise LocalProtocolError("cannot propose: this member is not the leader")
        return self.leader.propose(payload, decoded)

    def reconfigure(self, payload: bytes, decoded: object, configuration: Configuration) -> int:
        """Propose a payload that changes the configuration. See ``propose`` and ``Leader.reconfigure``."""
        if self.leader is None:
            raise LocalProtocolError("cannot reconfigure: this member is not the leader")
        return self.leader.reconfigure(payload, decoded, configuration)

    def moved(self, now: int, version: int) -> None:
        """Report that a configuration moves this member's quorum port to another host. See ``Leader.moved``."""
        self._now = now
        if self.leader is not None:
            self.leader.moved(version)
            self._settle()

    def open_writes(self) -> tuple[int, int]:
        """Return the number of proposals that wait for a drain, and the number of other uncommitted ones."""
        return self.leader.open_writes() if self.leader is not None and self.leader.established else (0, 0)

    def drain(self, hold: bool = False) -> ZabOutput:
        """Return the output since the last drain. With ``hold``, new proposals wait for a later drain."""
        if self.leader is not None and not hold:
            self.leader.before_drain()
        elif self.learner is not None:
            self.learner.before_drain()
        replica = self.replica
        drained = ZabOutput(replica.writes, replica.events, self.outbox.take(), replica.disconnects, self._dial)
        # Replace empty lists too: output that arises while the driver executes this one belongs to the next drain.
        replica.writes, replica.events, replica.disconnects = [], [], []
        self._dial = None
        return drained

    # ---- calls from the service

    @property
    def next_zxid(self) -> int:
        assert self.leader is not None
        return self.leader.next_zxid

    @property
    def leading(self) -> bool:
        """Whether this member may propose."""
        leader = self.leader
        return leader is not None and leader.established and not leader.failed and not leader.retired

    @property
    def following(self) -> bool:
        """Whether requests can be sent to the leader."""
        return self.learner is not None and self.learner.phase == LearnerPhase.SERVING and not self.learner.failed

    def sync(self, link: int, key: Hashable) -> None:
        """Signal when everything proposed so far is committed. See ``Leader.sync``. Only a leader may call it."""
        if self.leader is None:
            raise LocalProtocolError("cannot sync: this member is not the leader")
        self.leader.sync(link, key)

    def send_to_leader(self, message: Service) -> None:
        if self.learner is None:
            raise LocalProtocolError("cannot forward a request: there is no leader")
        self.learner.send(message)

    def send_to_learner(self, link: int, message: Service) -> None:
        if self.leader is not None and link in self.leader.learners:
            self.outbox.send(link, message)

    @property
    def epoch(self) -> int:
        return self.replica.current_epoch

    @property
    def dialling(self) -> bool:
        """Whether the leader is being dialled, or will be after the next drain."""
        return self._dialling

    @property
    def awaits_quorum(self) -> bool:
        """Whether this member is in an election, or its elected leader has not proposed an epoch yet."""
        if self.leader is not None:
            return self.leader.epoch < 0
        return self.learner is None or self.learner.phase <= LearnerPhase.DISCOVERY

    # ---- channels

    def reachable(self, now: int, sids: frozenset[int]) -> None:
        """Set the members that are connected on the election port."""
        self._now = now
        self._reachable = sids
        self._probed = {sid: version for sid, version in self._probed.items() if sid in sids}
        self.election.reachable(now, sids)
        self._consider_support()
        self._settle()

    def accepted(self, now: int, link: int) -> None:
        """Report an incoming connection on the quorum port."""
        self._now = now
        if self.leader is not None:
            self.leader.accept(now, link)
        else:
            self.replica.disconnects.append(link)

    def connected(self, now: int, link: int) -> None:
        """Report that the dial of the leader's quorum port succeeded."""
        self._now = now
        if self.learner is not None and self._awaits_dial():
            self._dialling = False
            self.learner.connected(now, link)
        else:
            self.replica.disconnects.append(link)

    def dial_failed(self, now: int) -> None:
        self._now = now
        if self._awaits_dial():
            self._retry_dial(now)

    def _awaits_dial(self) -> bool:
        """Return whether this role's dial has been drained. Any earlier result belongs to a former leader's dial."""
        return self._dialling and self._dial is None

    def _retry_dial(self, now: int) -> None:
        self._dialling = False
        self._dial_at = now + self._dial_wait
        self._dial_wait = min(self._dial_wait * 2, LEADER_REDIAL_MAX)
        learner = self.learner
        if (
            learner is not None
            and not self._handover
            and self._dials >= CONNECT_ATTEMPTS_UNREACHABLE
            and learner.leader not in self._reachable
        ):
            learner.failed = "the leader cannot be reached"
        elif learner is not None and self._dials >= CONNECT_ATTEMPTS_REFUSED and not learner.failed:
            learner.failed = "the elected member does not accept connections"
        self._settle()

    def disconnected(self, now: int, link: int) -> None:
        self._now = now
        self.outbox.forget(link)
        if self.leader is not None:
            self.leader.lost(link)
            self._consider_support()
        elif self.learner is not None:
            learner = self.learner
            if learner.link == link and learner.phase == LearnerPhase.DISCOVERY:
                # It is not the leader yet, and closes links until its own election has ended.
                learner.link = 0
                learner.phase = LearnerPhase.CONNECTING
                if self._dials >= CONNECT_ATTEMPTS:
                    learner.failed = "the elected member is not leading"
                self._retry_dial(now)
            else:
                learner.lost(link)
        self._settle()

    # ---- changes of role

    def _receive_notification(self, sender: int, notification: Notification) -> None:
        election = self.election
        self._probed.pop(sender, None)
        if self.settings.reconfigurable and notification.config != self.replica.active.text:
            self._compare_configurations(sender, notification)
        election.receive(self._now, sender, notification)
        learner = self.learner
        if (
            learner is not None
            and sender == learner.leader
            and learner.phase <= LearnerPhase.DISCOVERY
            and notification.state == State.LOOKING
            and notification.round > election.round
        ):
            learner.failed = "the elected member is looking for a leader again"
        if self.leader is None:
            return
        if notification.state != State.LOOKING or (notification.round, notification.vote) == (
            election.round,
            election.vote,
        ):
            self._defected.discard(sender)
        else:
            # It is in another round, has restarted in this round, or votes for another member.
            self._defected.add(sender)
            self._consider_support()

    def _compare_configurations(self, sender: int, notification: Notification) -> None:
        """Adopt a newer configuration from a vote, or send ours to a member that lacks a reconfig.

        A vote's configuration counts as committed (see ``configuration``). Raises RemoteProtocolError if it is
        malformed.
        """
        replica, learner = self.replica, self.learner
        active, version = replica.active, version_of(notification.config)
        if version < active.version and active.reconfigured and notification.state == State.LOOKING:
            self.election.notify(sender)
        # A member that has joined a leader gets the configuration from it, in order with the entries.
        if version <= active.version or (learner is not None and learner.phase > LearnerPhase.DISCOVERY):
            return
        try:
            newer = parse(notification.config)
        except ValueError as error:
            raise RemoteProtocolError(f"member {sender} sent an invalid configuration: {error}") from None
        if self.leader is not None:
            self.leader.resign()
        elif learner is not None:
            learner.resign()
        replica.activate(newer)
        if self.election.state != State.LOOKING or newer.lines() != active.lines():
            self._start_election(f"member {sender} has a newer configuration: {newer}")

    def _notify_absent(self, leader: Leader) -> None:
        """Send our vote to the members that seem connected on the election port, but do not follow us.

        A member that has missed a reconfig may not know our address, so we must dial it. If it has lost power, our old
        link is half-open, and only a write reveals that. The election protocol has no pings.

        One write per silence and configuration is enough, and more would do harm. Apache dials its peers again only
        after a silence of up to a minute, so regular votes would keep it LOOKING.
        """
        active = self.replica.active
        absent = sorted(self._reachable - {learner.sid for learner in leader.learners.values()})
        for sid in absent:
            if active.server(sid) is not None and self._probed.get(sid) != active.version:
                self.election.notify(sid)
        self._probed = dict.fromkeys(absent, active.version)

    def _consider_support(self) -> None:
        """Step down at once if a quorum is no longer possible, instead of waiting for initLimit."""
        leader = self.leader
        if leader is None or leader.established:
            return
        supporters = (
            {learner.sid for learner in leader.learners.values()}
            | (self._reachable - self._defected)
            | {self.settings.sid}
        )
        supporters -= leader.spent
        if not self.replica.active.is_quorum(supporters) and not leader.failed:
            leader.failed = "too few voters still support this leader"

    def _settle(self) -> None:
        """Make the change of role that the last event requires, if any."""
        leader, learner = self.leader, self.learner
        if leader is not None and leader.failed:
            leader.resign()
            self._start_election(leader.failed, leader.successor)
        elif learner is not None and learner.failed:
            learner.resign()
            self._start_election(learner.failed, learner.successor)
        elif leader is None and learner is None and self.election.decided is not None:
            self._take_role()
        elif leader is not None and leader.established and self.election.vote.epoch != leader.epoch:
            self.election.established(leader.epoch)
        elif (
            learner is not None and learner.phase == LearnerPhase.SERVING and self.election.vote.epoch != learner.epoch
        ):
            self.election.established(learner.epoch)

    def _start_election(self, reason: str, successor: int = -1) -> None:
        """Leave the current role. If ``successor`` is a voter, it is the result of the election."""
        self.reason = reason
        self.leader = None
        self.learner = None
        self._dial = None
        self._dialling = False
        replica = self.replica
        replica.events.append(RoleChange(State.LOOKING, -1, replica.current_epoch, False))
        self.election.incomplete = replica.incomplete
        self._handover = successor in replica.active.voters
        if self._handover:
            self.election.settle(Vote(successor, replica.history.last, replica.current_epoch))
        else:
            self.election.start_round(self._now, replica.history.last, replica.current_epoch)
        if self.election.decided is not None:
            self._take_role()

    def _take_role(self) -> None:
        vote = self.election.decided
        assert vote is not None
        self.election.decided = None
        self._defected.clear()
        self._probed.clear()
        rejected, self._rejected = self._rejected, False
        state = self.election.state
        self.replica.events.append(RoleChange(state, vote.leader, self.replica.current_epoch, False))
        if state == State.LEADING:
            self.leader = Leader(self.replica, self._now)
            self.leader.persisted()
        else:
            self.learner = Learner(self.replica, self._now, vote.leader, state == State.OBSERVING)
            self._dial_wait = REDIAL_MIN
            self._dials = 0
            if rejected:
                self._dial_at = self._now + LEADER_REDIAL_MAX
            else:
                self._start_dial()
        self._settle()

    def _start_dial(self) -> None:
        assert self.learner is not None
        self._dials += 1
        self._dialling = True
        self._dial = self.learner.leader
