"""One member of a Paxos group: roles, elections and timeouts. It implements ``consensus.contract``.

A member that has no contact with a leader for a random time between one and two election timeouts sends a probe (a
pre-vote). The probe changes no state, and another member grants it if it has had no contact with a leader either. With
grants from a phase-1 quorum, the member prepares a ballot greater than any that it has seen.

So a member that rejoins, or is partitioned from some members, cannot depose a working leader. Competing candidates back
off for random times. A leader steps down when no phase-2 quorum has confirmed it for an election timeout, unless
it is the only member.

On a machine that is short of CPU, live members can be silent for longer than that, which would cause repeated
elections. So the timeout adapts: it doubles when a suspected member sends a message on the same connection, and halves
after a stable period. A process that dies closes its connections, so it is replaced as quickly as before.

A disk that was replaced or rolled back shows only at a start. So the first election after a start waits one election
timeout for all members, and includes all connected ones. ``admission`` says who has a vote.
"""

from collections.abc import Hashable, Sequence
from random import Random

from quorate.common.environment import next_multiple
from quorate.errors import LocalProtocolError, QuorateError, UsageError
from quorate.servers.consensus.contract import NEVER, Outbox
from quorate.servers.consensus.paxos import admission
from quorate.servers.consensus.paxos.acceptor import Acceptor
from quorate.servers.consensus.paxos.leader import NewTerm, PaxosLeader, no_term
from quorate.servers.consensus.paxos.log import Log
from quorate.servers.consensus.paxos.members import Members, PaxosMember, pack
from quorate.servers.consensus.paxos.messages import (
    Accept,
    Accepted,
    AcceptSync,
    Behind,
    Event,
    Heartbeat,
    HeartbeatReply,
    Kind,
    Lagging,
    Lead,
    LeaderChange,
    Message,
    Nack,
    PaxosEntry,
    Prepare,
    Probe,
    ProbeReply,
    Promise,
    ReadFailed,
    ReadReady,
    ReadReply,
    ReadRequest,
    Record,
    Write,
    ballot_of,
    proposer_of,
    round_of,
)
from quorate.servers.consensus.paxos.settings import PaxosSettings
from quorate.servers.consensus.terms import Terms

_TIMEOUT_FACTOR_MAX = 8
"""The maximum factor by which the election timeout grows."""
_STABLE_TIMEOUTS = 32
"""The election timeout halves after this many timeout periods without a false alarm."""


class _RemoteRead(Record):
    """The key of a read that another member requested."""

    def __init__(self, sid: int, number: int) -> None:
        self.sid = sid
        self.number = number


class PaxosOutput:
    """The output of the core since the last drain. ``messages`` is keyed by the receiver's sid."""

    def __init__(self, writes: list[Write], events: list[Event], messages: dict[int, list[Message]]) -> None:
        self.writes = writes
        self.events = events
        self.messages = messages


class PaxosPeer:
    """The core of one member of one group.

    Channels are sids. The driver keeps one connection to every other member, and reports its state through
    ``connected`` and ``disconnected``. The messages of one connection arrive in order.
    """

    def __init__(
        self,
        settings: PaxosSettings,
        now: int,
        random: Random,
        *,
        promised: int = 0,
        accepted: int = 0,
        entries: Sequence[PaxosEntry] = (),
        decided: int = 0,
        base: int = 0,
        members: Members = (),
        terms: Terms = (),
        new_term: NewTerm = no_term,
        own: PaxosMember | None = None,
    ) -> None:
        """Create the core from the recovered state.

        Args:
            settings: The settings of this member of the group.
            now: The current time, in nanoseconds.
            random: The source of random election timeouts.
            promised: The promised ballot on disk.
            accepted: The accepted ballot on disk.
            entries: The entries on disk after ``base``.
            decided: An index up to which the log is known to be chosen. It may be too low.
            base: The index up to which the log is trimmed.
            members: The configuration at ``base``. The default is the members in ``settings``, without addresses.
            terms: The terms up to ``base``.
            new_term: Names each term of this member as the leader.
            own: What this member announces. Without it, members are trusted never to lose their logs.
        """
        self.settings = settings
        self.outbox: Outbox[Message] = Outbox()
        members = members or tuple([PaxosMember(sid, {}) for sid in settings.members])
        log = Log(entries, decided, base=base, base_members=members, base_terms=terms)
        self.acceptor = Acceptor(log, promised, accepted, self.outbox)
        self.learners: dict[int, None] = {}
        """The sids that receive the log while this member is the leader, although they are not members yet."""
        self.leader: PaxosLeader | None = None
        self.following = 0
        """The ballot of the leader that this member follows, or 0 after an election timeout."""
        self.announced: dict[int, PaxosMember] = {} if own is None else {own.sid: own}
        """The announcements of this member and the connected ones."""
        self.joining = False
        """True if the cluster is known to exist, so that this member helps to begin none."""
        self._first_election = own is not None
        self._new_term = new_term
        self._started_at = now
        self._random = random
        self._now = now
        self._reachable: set[int] = set()
        self._round = round_of(promised)
        """The greatest round seen."""
        self._probe = 0
        """The ballot of our current probe, or 0."""
        self._grants: set[int] = set()
        self._deadline = 0
        self._election_timeout = settings.election_timeout
        """The current, adapted election timeout."""
        self._timeout_changed_at = now
        """The time at which the election timeout last changed."""
        self._suspected: set[int] = set()
        """The members that timed out although they were connected."""
        self._paused = False
        """True if this process was paused, so that messages from the others may still be unread."""
        self._heard_at = now - settings.election_timeout
        """The time of the last message from a leader."""
        self._reads: dict[int, Hashable] = {}
        """The reads that were forwarded to the leader, by request number."""
        # Start at a random number, so that a late reply to the previous process matches no read.
        self._read_number = random.getrandbits(62)
        self._transfer_deadline = NEVER
        if settings.lease and promised:
            # The lease holder before the restart is unknown, so promise nothing for one lease period.
            self.acceptor.bound_until = now + settings.lease
        self._reset_election_timer(now)
        if self._starts_eagerly():
            # A group with a single member does not need to wait.
            self._schedule_early_probe()

    # ---- the contract

    @property
    def leading(self) -> bool:
        """Whether commands may be proposed."""
        return self.leader is not None and self.leader.ready and not self.leader.transfer_target

    def propose(self, payload: bytes) -> None:
        """Propose a command. Raises LocalProtocolError if this member is not the leader."""
        if self.leader is None or not self.leading:
            raise LocalProtocolError("cannot propose a command: this member is not the leader")
        self.leader.propose(PaxosEntry(Kind.COMMAND, payload))

    def read(self, key: Hashable) -> None:
        """Start a read, on any member. It ends with a ReadReady or a ReadFailed event."""
        if self.leader is not None:
            self.leader.read(self._now, key)
            return
        leader = proposer_of(self.following)
        if leader not in self._reachable:
            self.acceptor.events.append(ReadFailed(key))
            return
        self._read_number += 1
        self._reads[self._read_number] = key
        self.outbox.send(leader, ReadRequest(self._read_number))

    # ---- snapshots

    def trim(self, base: int) -> None:
        """Drop the entries up to ``base``, which are applied and covered by a durable snapshot."""
        self.acceptor.trim(base)

    def installed(self, base: int, members: Members, terms: Terms = ()) -> None:
        """Report that the service has adopted another member's snapshot at ``base``, and that it is on disk.

        ``base`` must be greater than the local decided index.
        """
        acceptor = self.acceptor
        acceptor.install(base, members, terms)
        self.resync()

    def resync(self) -> None:
        """Make the leader repeat its Prepare and send the missing entries, after a snapshot download ends or fails."""
        ballot = self.acceptor.promised
        if self.leader is None and proposer_of(ballot) in self._reachable:
            self.outbox.send_after(self.outbox.issued, proposer_of(ballot), Nack(ballot, ballot))

    # ---- membership

    @property
    def members(self) -> Members:
        return self.acceptor.log.members

    def add_learner(self, sid: int) -> None:
        """Replicate the log to a future member for as long as this member is the leader."""
        self.learners[sid] = None
        if self.leader is not None and sid in self._reachable:
            self.leader.prepare(sid)

    def remove_learner(self, sid: int) -> None:
        self.learners.pop(sid, None)

    def reaches(self, sid: int) -> bool:
        """Return whether there is a connection to member ``sid``."""
        return sid in self._reachable

    @property
    def changing(self) -> bool:
        """Whether a new configuration is proposed, but not chosen yet."""
        log = self.acceptor.log
        return log.members_at > log.decided or (self.leader is not None and self.leader.changing)

    def without_vote(self) -> list[int]:
        """Return the members that are known to wait for their admission."""
        return [member.sid for member in self.members if not admission.may_vote(member, self.announced)]

    def announce(self, member: PaxosMember) -> None:
        """Report what a member says about itself, before its first message. One that is not listed is a learner."""
        self.announced[member.sid] = member
        if self.leader is not None and member.sid not in self.acceptor.log.sids:
            self.leader.prepare(member.sid)

    def join(self) -> None:
        """Report that the cluster exists, although this member has no log."""
        self.joining, self._probe = True, 0
        if self.leader is not None:
            self._step_down()

    def change_members(self, members: Members) -> None:
        """Propose a new configuration that adds or removes one member.

        Raises:
            LocalProtocolError: This member is not the leader.
            QuorateError: Another change is in progress.
            UsageError: The change is invalid or unsafe.
        """
        leader, log = self.leader, self.acceptor.log
        if leader is None or not self.leading:
            raise LocalProtocolError("cannot change the membership: this member is not the leader")
        if self.changing:
            raise QuorateError("another membership change is in progress")
        before, after = {member.sid for member in log.members}, {member.sid for member in members}
        if len(before ^ after) != 1 or len(after) != len(members):
            raise UsageError(
                f"members {sorted(before)} cannot become {sorted(after)}: one is added or removed at a time"
            )
        if not after:
            raise UsageError("the last member cannot be removed")
        if not self.settings.may_change(len(before), len(after)):
            raise UsageError(
                f"with phase-2 quorums of {self.settings.accept_quorum} a group of {len(before)} cannot become one "
                f"of {len(after)} safely"
            )
        silent = sorted(after - self._reachable.difference(self.without_vote()) - {self.settings.sid})
        if len(after) - len(silent) < max(self.settings.quorums(len(after))):
            raise UsageError(
                f"members {sorted(after)} would have no quorum, because there is no connection with {silent}, or they "
                "are still catching up: start or remove these first"
            )
        recorded = [one if one.sid in before else admission.updated(one, self.announced) for one in members]
        leader.propose(PaxosEntry(Kind.MEMBERS, pack(recorded)))

    def hand_over(self, sid: int) -> None:
        """Transfer the leadership to member ``sid``.

        Raises LocalProtocolError if this member is not the leader, and UsageError if ``sid`` is not another member.
        """
        if self.leader is None or not self.leading:
            raise LocalProtocolError("cannot transfer the leadership: this member is not the leader")
        if sid not in self.acceptor.log.sids or sid == self.settings.sid:
            raise UsageError(
                f"member {sid} cannot take over from {self.settings.sid}: the members are {self.acceptor.log.sids}"
            )
        if sid in self.without_vote():
            raise UsageError(f"member {sid} cannot take over from {self.settings.sid}: it is still catching up")
        self.leader.hand_over(sid)
        self._transfer_deadline = self._now + self.settings.election_timeout
        self.acceptor.events.append(LeaderChange(self.settings.sid, self.leader.ballot, False))

    def persisted(self, token: int) -> None:
        self.outbox.persisted(token)
        if self.leader is not None:
            self.leader.persisted(self._now)

    def retime(self, heartbeat: int, election_timeout: int) -> None:
        """Change these two settings of a group without leases. They apply from the next deadline on."""
        assert not self.settings.lease
        self.settings.heartbeat = heartbeat
        self.settings.election_timeout = self._election_timeout = election_timeout

    def deadline(self) -> int:
        return self._deadline

    def tick(self, now: int) -> None:
        self._now = now
        if now < self._deadline:
            return
        leader, settings = self.leader, self.settings
        stalled = now - self._deadline >= settings.election_timeout // 4
        self._paused = stalled and not self._paused and (leader is not None or self.following != 0)
        if (
            self._election_timeout > settings.election_timeout
            and now - self._timeout_changed_at >= _STABLE_TIMEOUTS * self._election_timeout
        ):
            self._election_timeout, self._timeout_changed_at = self._election_timeout // 2, now
        if leader is None:
            if self.following and now - self._heard_at < self._election_timeout:
                self._reset_election_timer(self._heard_at)
            elif self._paused:
                self._deadline = now + settings.turn
            else:
                self._start_probe()
        elif (
            now - leader.confirmed_at >= self._election_timeout
            and not self._paused
            and self.acceptor.log.sids != (settings.sid,)
        ):
            self._suspected = {sid for sid in self.acceptor.log.sids if sid in self._reachable}
            self._suspected.difference_update(self.without_vote())
            self._first_election = False  # A connected member whose disk hangs must not prevent every election.
            self._step_down()
        else:
            if leader.transfer_target and now >= self._transfer_deadline:
                leader.cancel_hand_over()
                self.acceptor.events.append(LeaderChange(self.settings.sid, leader.ballot, True))
            self._send_heartbeats(leader)

    def drain(self) -> PaxosOutput:
        leader, acceptor = self.leader, self.acceptor
        if leader is not None and leader.established:
            if leader.unrecorded:
                leader.record_announcements()
            leader.flush()
            if leader.wants_heartbeat:
                self._send_heartbeats(leader)
            if leader.ready and self._removed():
                self._step_down()
        writes, acceptor.writes = acceptor.writes, []
        events, acceptor.events = acceptor.events, []
        if events:
            events = self._reply_to_remote_reads(events)
        return PaxosOutput(writes, events, self.outbox.take())

    # ---- connections

    def connected(self, sid: int) -> None:
        self._reachable.add(sid)
        leader = self.leader
        if leader is not None and (sid in self.acceptor.log.sids or sid in self.learners or sid in leader.prepared):
            leader.prepare(sid)
        elif leader is None and self._starts_eagerly() and proposer_of(self.following) not in self._reachable:
            self._schedule_early_probe()

    def disconnected(self, sid: int) -> None:
        self._reachable.discard(sid)
        self.announced.pop(sid, None)
        self._suspected.discard(sid)
        self._grants.discard(sid)
        self.outbox.forget(sid)
        self.acceptor.disconnected(sid)
        if self.leader is not None:
            self.leader.disconnected(sid)
        elif sid == proposer_of(self.following):
            self._fail_reads()
            if self.settings.eager:
                # If the leader is alive, the others still receive its heartbeats and reject the probe.
                self._heard_at = self._now - self._election_timeout
                self._schedule_early_probe()

    # ---- elections

    def _starts_eagerly(self) -> bool:
        return self.settings.eager or (self.settings.eager_first and not self.acceptor.promised)

    def _reset_election_timer(self, since: int) -> None:
        timeout = self._election_timeout
        self._deadline = since + timeout + self._random.randrange(timeout)

    def _schedule_early_probe(self) -> None:
        """Probe soon, if a quorum is reachable. Members take turns by sid, so that their ballots do not compete."""
        sids = self.acceptor.log.sids
        available = sorted(sid for sid in sids if sid in self._reachable or sid == self.settings.sid)
        if self.settings.sid in available and len(available) >= self.settings.quorums(len(sids))[0]:
            turn = self._now + available.index(self.settings.sid) * self.settings.turn
            self._deadline = min(self._deadline, turn)

    def _start_probe(self) -> None:
        """Send a probe to all members, because no leader is known."""
        if self.following:
            self._suspected = {proposer_of(self.following)} & self._reachable
            self.following = 0
            self._fail_reads()
            self.acceptor.events.append(LeaderChange(0, self.acceptor.promised, False))
        if self.settings.sid not in self._electorate(self._reachable) or (self.joining and not self.acceptor.log.last):
            self._reset_election_timer(self._now)
            return
        self._probe = ballot_of(self._round + 1, self.settings.sid)
        self._grants = set()
        for sid in self.acceptor.log.sids:
            if sid != self.settings.sid:
                self.outbox.send(sid, Probe(self._probe))
        self._reset_election_timer(self._now)
        self._count_grants()

    def _electorate(self, present: set[int]) -> list[int]:
        return admission.electorate(self.settings, self.members, self.announced, present, self.acceptor.log.last)

    def _count_grants(self) -> None:
        if not self._probe or len(self._electorate(self._grants)) < self.settings.quorums(len(self.members))[0]:
            return
        awaited = self._awaited()
        if self._grants.issuperset(awaited) and self.acceptor.may_promise(self._now, self._probe):
            self._prepare(self._probe, awaited=awaited)

    def _awaited(self) -> tuple[int, ...]:
        """Return the other members that must take part in an election, beyond a quorum."""
        first = self._first_election and not self.acceptor.has_adopted
        # A member that is not recorded counts in phase 2 only if it takes part in the election.
        recorded = [admission.is_recorded(one, self.announced) for one in self.members if one.sid in self.announced]
        if not first and (all(recorded) or sum(recorded) >= max(self.settings.quorums(len(self.members)))):
            return ()
        everyone = first and self._now - self._started_at < self.settings.election_timeout
        joiners = [] if self.acceptor.log.last else self.without_vote()  # They take no part in founding a cluster.
        others = [sid for sid in self.acceptor.log.sids if sid != self.settings.sid and sid not in joiners]
        return tuple([sid for sid in others if everyone or sid in self._reachable])

    def _prepare(self, ballot: int, released: int = 0, awaited: tuple[int, ...] = ()) -> None:
        self._probe = 0
        self.following = 0
        self._fail_reads()
        self._round = round_of(ballot)
        token = self.acceptor.promise(ballot)
        self.leader = PaxosLeader(
            self.settings,
            self.acceptor,
            self.outbox,
            self._now,
            ballot,
            token,
            self.learners,
            released,
            announced=self.announced,
            awaited=awaited,
            new_term=self._new_term,
        )
        self.leader.check_promises(self._now)
        self._deadline = self._next_heartbeat_time()
        self._check_preempted()

    def _next_heartbeat_time(self) -> int:
        """Return the next heartbeat time, which is a multiple of the interval."""
        return next_multiple(self._now, self.settings.heartbeat)

    def _check_preempted(self) -> None:
        leader = self.leader
        if leader is not None and leader.preempted:
            if leader.lagging:
                self.acceptor.events.append(Lagging(leader.lagging))
            self._step_down()

    def _removed(self) -> bool:
        """Return whether the removal of this member is chosen."""
        log = self.acceptor.log
        return self.settings.sid not in log.sids and log.members_at <= log.decided

    def _fail_reads(self) -> None:
        self.acceptor.events.extend(ReadFailed(key) for key in self._reads.values())
        self._reads.clear()

    def _step_down(self) -> None:
        leader = self.leader
        assert leader is not None
        self.leader = None
        self.learners.clear()
        leader.fail_reads()
        self.acceptor.events.append(LeaderChange(0, self.acceptor.promised, False))
        self._reset_election_timer(self._now)

    def _follow(self, ballot: int) -> None:
        """Follow the proposer of ``ballot``, which is the leader or about to be."""
        self._probe = 0
        self._round = max(self._round, round_of(ballot))
        if self.leader is not None:
            self._step_down()
        if self.following != ballot:
            self._fail_reads()
            self.following = ballot
            self.acceptor.events.append(LeaderChange(proposer_of(ballot), ballot, False))
            self._reset_election_timer(self._now)
        self._heard_at = self._now

    def _send_heartbeats(self, leader: PaxosLeader) -> None:
        leader.retry_prepares()
        if leader.established:
            leader.heartbeat(self._now)
            acceptor, settings = self.acceptor, self.settings
            if settings.lease:
                acceptor.bound_until, acceptor.bound_to = self._now + settings.lease, leader.ballot
        self._deadline = self._next_heartbeat_time()

    # ---- messages

    def receive(self, sender: int, message: Message) -> None:
        """Handle a message. Raises RemoteProtocolError for a protocol violation; the connection must then be closed."""
        acceptor, now = self.acceptor, self._now
        if sender in self._suspected:
            # The timeout was a false alarm.
            self._suspected.clear()
            self._election_timeout = min(
                2 * self._election_timeout, _TIMEOUT_FACTOR_MAX * self.settings.election_timeout
            )
            self._timeout_changed_at = now
        if isinstance(message, Accept):
            acceptor.accept(sender, message)
            self._note_leader_message(sender, message.ballot)
        elif isinstance(message, Accepted):
            if self.leader is not None:
                self.leader.accepted(sender, message)
        elif isinstance(message, Heartbeat):
            self._heartbeat(sender, message)
        elif isinstance(message, HeartbeatReply):
            if self.leader is not None:
                self.leader.heard(now, sender, message)
        elif isinstance(message, AcceptSync):
            acceptor.accept_sync(sender, message)
            self._note_leader_message(sender, message.ballot)
        elif isinstance(message, Prepare):
            if self._begins_another_history(message):
                # The proposer repeats its Prepare, which is acceptable once it has a log.
                self.outbox.send(sender, Nack(message.ballot, acceptor.promised))
            elif acceptor.prepare(now, sender, message):
                self._follow(message.ballot)
        elif isinstance(message, Promise):
            if self.leader is not None:
                self.leader.promised(now, sender, message)
                self._check_preempted()
        elif isinstance(message, ReadRequest):
            self._on_read_request(sender, message)
        elif isinstance(message, ReadReply):
            self._read_replied(sender, message)
        elif isinstance(message, Behind):
            if message.ballot == acceptor.promised and message.base > acceptor.log.decided:
                acceptor.events.append(Lagging(sender))
        elif isinstance(message, Lead):
            if message.ballot == self.following and self.leader is None:
                self._prepare(ballot_of(self._round + 1, self.settings.sid), released=message.ballot)
        elif isinstance(message, Probe):
            self._probed(sender, message)
        elif isinstance(message, ProbeReply):
            self._round = max(self._round, round_of(message.promised))
            if message.granted and message.ballot == self._probe:
                self._grants.add(sender)
                self._count_grants()
        else:
            self._receive_nack(sender, message)

    def _begins_another_history(self, prepare: Prepare) -> bool:
        return self.joining and not prepare.last and not self.acceptor.log.last

    def _note_leader_message(self, sender: int, ballot: int) -> None:
        if ballot == self.acceptor.promised and proposer_of(ballot) == sender:
            self._follow(ballot)

    def _heartbeat(self, sender: int, message: Heartbeat) -> None:
        acceptor, settings = self.acceptor, self.settings
        if message.ballot != acceptor.promised:
            self.outbox.send(sender, Nack(message.ballot, acceptor.promised))
            return
        self._follow(message.ballot)
        acceptor.learn_from_heartbeat(message.ballot, message.decided)
        if settings.lease:
            acceptor.bound_until, acceptor.bound_to = self._now + settings.lease, message.ballot
        self.outbox.send(sender, HeartbeatReply(message.ballot, message.number))

    def _probed(self, sender: int, probe: Probe) -> None:
        quiet = self.leader is None and self._now - self._heard_at >= self._election_timeout
        acceptor = self.acceptor
        # A proposer that has lost its disk may ask for a ballot that it has used before.
        granted = quiet and acceptor.may_promise(self._now, probe.ballot) and probe.ballot != acceptor.promised
        self.outbox.send(sender, ProbeReply(probe.ballot, granted, acceptor.promised))

    def _on_read_request(self, sender: int, request: ReadRequest) -> None:
        if self.leader is None:
            self.outbox.send(sender, ReadReply(request.number, -1))
        else:
            self.leader.read(self._now, _RemoteRead(sender, request.number))

    def _read_replied(self, sender: int, reply: ReadReply) -> None:
        if sender != proposer_of(self.following):
            return
        key = self._reads.pop(reply.number, None)
        if key is not None:
            self.acceptor.events.append(ReadFailed(key) if reply.index < 0 else ReadReady(key, reply.index))

    def _reply_to_remote_reads(self, events: list[Event]) -> list[Event]:
        """Send the results of remote reads to their members. Return the remaining events."""
        own: list[Event] = []
        for event in events:
            if isinstance(event, ReadReady | ReadFailed) and isinstance(event.key, _RemoteRead):
                index = event.index if isinstance(event, ReadReady) else -1
                if event.key.sid in self._reachable:
                    self.outbox.send(event.key.sid, ReadReply(event.key.number, index))
            else:
                own.append(event)
        return own

    def _receive_nack(self, sender: int, nack: Nack) -> None:
        self._round = max(self._round, round_of(nack.promised))
        leader = self.leader
        if leader is None or nack.ballot != leader.ballot:
            return
        if nack.promised <= leader.ballot:
            leader.rejected(sender)
        elif leader.ready and not leader.transfer_target and self._now - leader.confirmed_at < self._election_timeout:
            # A rejoining member has promised a ballot that failed. We still have a quorum, so prepare a greater one.
            leader.fail_reads()
            self.acceptor.events.append(LeaderChange(0, self.acceptor.promised, False))
            self._prepare(ballot_of(self._round + 1, self.settings.sid))
        else:
            self._step_down()
