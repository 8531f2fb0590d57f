"""Fast leader election (FastLeaderElection.java): members exchange votes until a quorum agrees.

A LOOKING member starts a round (its logical clock plus one), votes for itself, and broadcasts its vote. It then handles
the votes that it receives:

- A better vote in its own round: it adopts that vote and broadcasts it.
- A vote in a newer round: it moves to that round.
- A vote in an older round: it replies, so that the sender catches up.

Votes are ordered by (current epoch, last zxid, sid). When a quorum of the round's votes equals its own, the member
waits FINALIZE_WAIT for a better vote, and then settles. A settled member replies with its leader. A LOOKING member
joins that leader when a quorum names it and the leader itself reports LEADING.

The wait is a heuristic, not a safety rule, because discovery rejects a leader that is behind. So the wait ends as soon
as every reachable voter has voted in this round. Apache ZooKeeper always waits.

A member whose disk has lost part of its history (``incomplete``) could form a quorum with a lagging member, and the two
would discard acknowledged transactions. So it abstains by sending zxid -1, which Apache's servers ignore too. It either
joins a leader that has a quorum without it, or waits for the votes of all other voters and supports the best one. If
those that abstain are a quorum, they may have had the only copies, so the best vote must reach what this member lost.

Weights can make one member a quorum. After its start it has no connections yet, so it also waits for unreachable voters
before it elects itself. If it has no history, its disk may have been replaced, so it abstains for up to initLimit.

Apache dials its peers again only in a new round, or after a silence, which our resends prevent. A participant that
abstains or has weight 0 starts no round for it, and would keep a quorum of Apache's servers apart. So it sends a prompt
every PROMPT_INTERVAL: a vote of the next round that is worse than any real one. Quorate's members ignore it.

Only the votes of the active configuration count. The voters of a pending one get all notifications too, because the
leader needs them to establish its epoch. Apache ignores older rounds, so the voters also move to their round.
"""

from quorate.servers.consensus.contract import NEVER
from quorate.servers.consensus.zab.configuration import version_of
from quorate.servers.consensus.zab.messages import Notification, State, Vote, epoch_of
from quorate.servers.consensus.zab.replica import ZabReplica
from quorate.servers.consensus.zab.timings import FINALIZE_WAIT, PROMPT_INTERVAL, RESEND_MAX, RESEND_MIN

NO_VOTE = -(1 << 63)
"""The leader, zxid and epoch in an observer's vote, which proposes no member."""
_ABSTENTION = -1
"""The zxid in the vote of a member that abstains."""
_PROMPT = -2
"""The zxid in a prompt. No member proposes it, so the vote is part of no quorum."""


class _Ballot:
    """A received vote, with the sender's round and state."""

    def __init__(self, notification: Notification) -> None:
        self.vote = notification.vote
        self.round = notification.round
        self.state = notification.state
        self.version = notification.version

    def agrees(self, other: _Ballot) -> bool:
        """Compare as Vote.equals does. For settled members it ignores zxids and rounds, which depend on timing."""
        mine, theirs = self.vote, other.vote
        if self.state == State.LOOKING or other.state == State.LOOKING:
            return mine == theirs and self.round == other.round
        if (self.version > 0) != (other.version > 0):
            return mine.leader == theirs.leader
        return mine.leader == theirs.leader and mine.epoch == theirs.epoch


class Election:
    """The election state of one member, driven by ``peer``. Messages go to the outbox under the receivers' sids."""

    def __init__(self, replica: ZabReplica) -> None:
        self.sid = replica.settings.sid
        self.round = 0
        """The logical clock."""
        self.state = State.LOOKING
        self.vote = Vote(NO_VOTE, NO_VOTE, NO_VOTE)
        """The proposed vote while LOOKING, and afterwards the final vote."""
        self.decided: Vote | None = None
        """The result, set when the election ends. ``peer`` consumes it."""
        self.incomplete = False
        """True if the member may have lost transactions that it acknowledged. ``peer`` sets it before each round."""
        self.awaits_all_until = NEVER
        """The time until which the first election also waits for unreachable voters, whose links may still open."""
        self._awaited: set[int] = set()
        """The voters whose notifications an incomplete member still awaits. It abstains while there are any."""
        self._abstaining: set[int] = set()
        """The other voters whose last vote, while this member abstained, was an abstention."""
        self._abstain_until = NEVER
        self._replica = replica
        self._own = self.vote
        self._received: dict[int, _Ballot] = {}
        self._settled: dict[int, _Ballot] = {}
        self._unanswered: set[int] = set()
        """The members without a vote that get their reply with our next broadcast, or when the election ends."""
        self._nonvoter_round = 0
        """The highest round of a non-voter. Our next is no older, because a reconfig that we missed may need it."""
        self._reachable: frozenset[int] = frozenset()
        self._finalize_at = NEVER
        self._resend_at = NEVER
        self._resend_wait = RESEND_MIN
        self._prompt_at = NEVER

    @property
    def voters(self) -> tuple[int, ...]:
        return self._replica.active.voters

    @property
    def votes(self) -> bool:
        """Whether this member is a voter."""
        return self.sid in self.voters

    @property
    def waiting(self) -> bool:
        """Whether a quorum agrees with our vote, and we are waiting in case a better vote arrives."""
        return self._finalize_at != NEVER

    @property
    def abstains(self) -> bool:
        """Whether this member withholds its vote, because it may have lost transactions."""
        return self.state == State.LOOKING and bool(self._awaited)

    def _decides_alone(self) -> bool:
        return len(self.voters) > 1 and self._replica.active.is_quorum([self.sid])

    def _joining(self) -> list[int]:
        """Return the sids that vote only in the pending configuration."""
        pending = self._replica.pending
        return [] if pending is None else [sid for sid in pending.voters if sid not in self.voters]

    # ---- entering and leaving an election

    def start_round(self, now: int, last_zxid: int, current_epoch: int) -> None:
        """Start a round with a vote for ourselves."""
        self.state = State.LOOKING
        self.decided = None
        self.round, self._nonvoter_round = max(self.round + 1, self._nonvoter_round), 0
        self._own = Vote(self.sid, last_zxid, current_epoch) if self.votes else Vote(NO_VOTE, NO_VOTE, NO_VOTE)
        maybe_replaced = not self.incomplete and not self._replica.current_epoch and self._decides_alone()
        self._awaited = set(self.voters) - {self.sid} if maybe_replaced or (self.incomplete and self.votes) else set()
        self._abstaining = set()
        self._abstain_until = now + self._replica.settings.init_limit if maybe_replaced else NEVER
        self.vote = Vote(self.sid, _ABSTENTION, current_epoch) if self._awaited else self._own
        self._received = {}
        self._settled = {}
        weightless = not self.votes and self._replica.active.server(self.sid) in self._replica.active.participants
        self._prompt_at = now + PROMPT_INTERVAL if self._awaited or weightless else NEVER
        self._resend_wait = RESEND_MIN
        self._resend_at = now + self._resend_wait
        self._finalize_at = NEVER
        self._broadcast()
        self._consider(now)

    def established(self, epoch: int) -> None:
        """Record the established epoch, so that every member reports the same vote from now on (ZOOKEEPER-1732)."""
        self.vote = Vote(self.vote.leader, self.vote.zxid, epoch)

    def settle(self, vote: Vote) -> None:
        """End the election with this vote. ``peer`` calls it without an election if a reconfig names the leader."""
        if vote.leader == self.sid:
            self.state = State.LEADING
        else:
            self.state = State.OBSERVING if self._replica.active.observes(self.sid) else State.FOLLOWING
        self.vote = vote
        self.decided = vote
        self.awaits_all_until = NEVER
        self._finalize_at = self._resend_at = self._abstain_until = NEVER
        for sid in sorted({*self._joining(), *self._unanswered}):
            self.notify(sid)

    # ---- events

    def reachable(self, now: int, sids: frozenset[int]) -> None:
        """Set the members that are connected on the election port. Call it whenever that set changes."""
        appeared = sids - self._reachable
        self._reachable = sids
        if self.state == State.LOOKING:
            for sid in sorted(appeared):
                self.notify(sid)
            self._consider(now)

    def tick(self, now: int) -> None:
        if self.state != State.LOOKING:
            return
        if self._finalize_at != NEVER and now >= self._finalize_at:
            self.settle(self.vote)
        elif self._abstain_until != NEVER and now >= self._abstain_until:
            self._end_abstention(now)
            self._consider(now)
        elif now >= self._resend_at:
            self._resend_wait = min(self._resend_wait * 2, RESEND_MAX)
            self._resend_at = now + self._resend_wait
            self._broadcast()
            if self._prompt_at != NEVER and now >= self._prompt_at:
                self._prompt(now)

    def _prompt(self, now: int) -> None:
        self._prompt_at = now + PROMPT_INTERVAL
        replica = self._replica
        for sid in self.voters:
            if sid != self.sid:
                vote = Vote(sid, _PROMPT, 0)
                replica.outbox.send(sid, Notification(State.LOOKING, vote, self.round + 1, config=replica.active.text))

    def deadline(self) -> int:
        return min(
            (at for at in (self._finalize_at, self._resend_at, self._abstain_until) if at != NEVER), default=NEVER
        )

    def receive(self, now: int, sender: int, notification: Notification) -> None:
        if notification.vote.zxid == _PROMPT:
            return
        if self.state == State.LOOKING and self._names_weightless_leader(notification):
            if sender != notification.vote.leader:
                self.notify(notification.vote.leader)  # broadcasts omit it, and we need its reply
            self._receive_settled(sender, notification)
            return
        if sender not in self.voters:
            self._receive_from_nonvoter(now, sender, notification)
            return
        if self.state != State.LOOKING:
            if notification.state == State.LOOKING:
                self.notify(sender)
            return
        if notification.vote.leader not in self.voters:
            return
        if notification.state == State.LOOKING:
            self._receive_looking(now, sender, notification)
        elif notification.state in (State.FOLLOWING, State.LEADING):
            self._receive_settled(sender, notification)

    def _receive_from_nonvoter(self, now: int, sender: int, notification: Notification) -> None:
        # Two members without a vote must not reply to each other without end.
        if notification.state != State.LOOKING or not (self.votes or self.state == State.FOLLOWING):
            return
        if self.votes:
            self._nonvoter_round = max(self._nonvoter_round, notification.round)
        if self.state != State.LOOKING or notification.round <= self.round:
            self.notify(sender)
        elif sender in self._joining() and not self._awaited:
            self.round, self._received = notification.round, {}
            self._propose(now, self._own)
            self._consider(now)
        else:
            self._unanswered.add(sender)  # Apache answers an older round at once, which would be a busy loop

    def _names_weightless_leader(self, notification: Notification) -> bool:
        """Return whether the sender has a leader of weight 0. Apache's leader stays if a reconfig takes its weight."""
        leader, active = notification.vote.leader, self._replica.active
        return (
            notification.state in (State.FOLLOWING, State.LEADING)
            and leader not in (self.sid, *active.voters)
            and active.server(leader) in active.participants
            and version_of(notification.config) == active.version
        )

    def _receive_looking(self, now: int, sender: int, notification: Notification) -> None:
        if self._awaited:
            self._receive_abstaining(now, sender, notification)
        if self._awaited or notification.vote.zxid == _ABSTENTION:
            return
        if self.vote.leader == NO_VOTE and self._replica.settings.reconfigurable:
            # No voter moves to the round of an empty vote, and Apache's need ours if a pending reconfig adds us.
            self.round = min(self.round, notification.round)
        if notification.round < self.round:
            self._correct(sender)
            return
        if notification.round > self.round:
            self.round = notification.round
            self._received = {}
            self._propose(now, max(notification.vote, self._own, key=Vote.order))
        elif notification.vote.order() > self.vote.order():
            self._propose(now, notification.vote)
        elif notification.vote.order() < self.vote.order() or sender not in self._received:
            # It may have received our vote before it was LOOKING, and a settled member discards votes.
            self._correct(sender)
        self._received[sender] = _Ballot(notification)
        self._consider(now)

    def _correct(self, sender: int) -> None:
        """Send our vote to a voter that lacks it. A voter would only repeat its own to a member without a vote."""
        if self.votes:
            self.notify(sender)

    def _receive_abstaining(self, now: int, sender: int, notification: Notification) -> None:
        """Collect the votes of all other voters while abstaining, until the best one covers what this member lost."""
        self._awaited.discard(sender)
        self.round = max(self.round, notification.round)
        if notification.vote.zxid == _ABSTENTION:
            self._abstaining.add(sender)
        else:
            self._abstaining.discard(sender)
            self._own = max(notification.vote, self._own, key=Vote.order)
        if self._awaited:
            return
        lost = self._replica.lost
        covered = (self._own.epoch, self._own.zxid) >= (epoch_of(lost), lost)
        if covered or not self._replica.active.is_quorum([*self._abstaining, self.sid]):
            self._end_abstention(now)
        else:
            self._awaited = set(self.voters) - {self.sid}

    def _end_abstention(self, now: int) -> None:
        self._awaited, self._abstain_until, self._prompt_at = set(), NEVER, NEVER
        self._received = {}
        self._propose(now, self._own)

    def _receive_settled(self, sender: int, notification: Notification) -> None:
        ballot = _Ballot(notification)
        vote = notification.vote
        if notification.round == self.round:
            self._received[sender] = ballot
            if self._can_join(self._received, ballot):
                self.settle(vote)
                return
        self._settled[sender] = ballot
        if self._can_join(self._settled, ballot):
            self.round = notification.round
            self.settle(vote)

    def _can_join(self, ballots: dict[int, _Ballot], ballot: _Ballot) -> bool:
        """Return whether a quorum, counting us, supports this ballot, and its leader reports LEADING.

        An Apache server counts itself only if it has already cast the same vote. A leader that lacks only our vote
        would then wait for initLimit.
        """
        supporters = [sid for sid, other in ballots.items() if sid != self.sid and ballot.agrees(other)]
        if not self._replica.active.is_quorum(supporters if self._awaited else [*supporters, self.sid]):
            return False
        leader = ballot.vote.leader
        if leader == self.sid:
            return self.round == ballot.round and not self._awaited
        leader_ballot = ballots.get(leader)
        return leader_ballot is not None and leader_ballot.state == State.LEADING

    # ---- our own vote

    def _propose(self, now: int, vote: Vote) -> None:
        self.vote = vote
        self._finalize_at = NEVER
        self._resend_wait = RESEND_MIN
        self._resend_at = now + self._resend_wait
        self._broadcast()

    def _consider(self, now: int) -> None:
        """End the election, at once or after the finalize wait, if a quorum of the round agrees with us."""
        if self.vote.leader == NO_VOTE or self._awaited:
            self._finalize_at = NEVER
            return
        supporters = [
            sid for sid, ballot in self._received.items() if ballot.round == self.round and ballot.vote == self.vote
        ]
        if not self._replica.active.is_quorum([*supporters, self.sid]):
            self._finalize_at = NEVER
            return
        heard = self._received.keys() | {self.sid}
        elects_itself = self.vote.leader == self.sid and self._decides_alone()
        starting = self.awaits_all_until != NEVER and now < self.awaits_all_until
        if all(sid in heard for sid in self.voters if sid in self._reachable or elects_itself or starting):
            self.settle(self.vote)
        elif self._finalize_at == NEVER:
            self._finalize_at = now + FINALIZE_WAIT

    def _broadcast(self) -> None:
        for sid in (*self.voters, *sorted({*self._joining(), *self._unanswered})):
            self.notify(sid)

    def notify(self, sid: int) -> None:
        """Send our state, vote and active configuration to another member."""
        replica = self._replica
        self._unanswered.discard(sid)
        if sid != self.sid:
            # A LOOKING Apache server repeats its vote only after a silence, or in reply to an older round.
            clock = 0 if self.abstains and sid in self._awaited else self.round
            replica.outbox.send(sid, Notification(self.state, self.vote, clock, config=replica.active.text))
