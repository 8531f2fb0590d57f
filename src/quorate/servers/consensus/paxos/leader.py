"""The proposer role of a Paxos member: phase 1, the phase 2 pipeline, choosing entries, and reads.

Phase 1 runs once for the whole log. Among the logs of a phase-1 quorum, the leader adopts the one with the greatest
(accepted ballot, length), which contains every chosen entry. It proposes that log again in its own ballot. An entry is
chosen only when a phase-2 quorum accepts it in this ballot. (Counting acceptances from older ballots is the error in
figure 8 of the Raft paper.)

A read adds nothing to the log. The leader records the decided index when the read arrives, and waits until a phase-2
quorum has replied to a later heartbeat. Each reply confirms that its sender has promised no ballot to another member.
That quorum intersects every phase-1 quorum, so no other member can be the leader, and the index is current.

With a lease, replies to earlier heartbeats suffice for a while, because those acceptors promise nothing else for
``lease``. The leader measures the lease from the time it sent the heartbeat, and subtracts ``clock_error`` for drift.
"""

from collections import deque
from collections.abc import Callable, Hashable, Iterable

from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.contract import Outbox
from quorate.servers.consensus.paxos import admission
from quorate.servers.consensus.paxos.acceptor import Acceptor
from quorate.servers.consensus.paxos.admission import Announced
from quorate.servers.consensus.paxos.members import Members, PaxosMember, pack, unpack
from quorate.servers.consensus.paxos.messages import (
    Accept,
    Accepted,
    AcceptSync,
    Behind,
    Entries,
    Heartbeat,
    HeartbeatReply,
    Kind,
    Lead,
    LeaderChange,
    Message,
    PaxosEntry,
    Prepare,
    Promise,
    ReadFailed,
    ReadReady,
)
from quorate.servers.consensus.paxos.settings import PaxosSettings
from quorate.servers.consensus.terms import differ

_MILLION = 1_000_000
_NO_ENTRIES: Entries = ()
_SYNC_BYTES = 128 << 10
"""The size of the messages in which a follower gets the entries that it missed. It validates each in one turn."""

NewTerm = Callable[[int, tuple[int, ...]], bytes]
"""A function that returns the payload of a leader's first entry, from its ballot and the sids that have promised."""


def no_term(ballot: int, voters: tuple[int, ...]) -> bytes:
    """Return the payload for a group that keeps no terms."""
    return b""


class _Follower:
    """The leader's view of one follower.

    ``accepted`` is the index that is durable there in our ballot. ``heard`` is the number of the latest heartbeat that
    it replied to. ``synced`` is true once it was sent our log; it then also receives new proposals. ``votes`` is true
    if it counts in quorums. ``since`` is the number of our last heartbeat before its promise, and ``target`` our last
    index then.
    """

    __slots__ = ("accepted", "heard", "since", "synced", "target", "votes")

    def __init__(self, since: int, target: int) -> None:
        self.accepted = 0
        self.heard = 0
        self.synced = False
        self.votes = False
        self.since = since
        self.target = target


class PaxosLeader:
    """The proposer of one ballot, from Prepare until it loses the ballot. ``established`` is true after phase 1."""

    def __init__(
        self,
        settings: PaxosSettings,
        acceptor: Acceptor,
        outbox: Outbox[Message],
        now: int,
        ballot: int,
        token: int,
        learners: Iterable[int] = (),
        released: int = 0,
        *,
        announced: Announced,
        awaited: tuple[int, ...] = (),
        new_term: NewTerm = no_term,
    ) -> None:
        """Start phase 1.

        ``learners`` receive the log although they are not members yet. Phase 1 needs the promises of the ``awaited``
        members even if the others are a quorum.
        """
        self._announcements = announced
        self.unrecorded = False
        """True if the configuration may differ from what a follower has announced."""
        self._awaited = awaited
        self._new_term = new_term
        self.ballot = ballot
        self.established = False
        self.ready = False
        """True once an entry of our ballot is chosen, and with it all earlier entries."""
        self._settings = settings
        self._acceptor = acceptor
        self._outbox = outbox
        self._released = released
        self.prepared: set[int] = set()
        """The members that were sent a Prepare."""
        self._token = token
        """The token of the write of our own promise."""
        self.preempted = False
        """True if this ballot cannot succeed, because we are no longer a member or lack entries."""
        self.lagging = 0
        """The member that has the entries we lack only as a snapshot, or 0."""
        self.transfer_target = 0
        """The target of a leadership transfer, or 0. No commands are accepted during a transfer."""
        self._transfer_sent = False
        """True once Lead was sent. From then on, our lease may end at any time."""
        self._promises: dict[int, Promise] = {}
        self._adopted = (0, 0)
        """The (accepted ballot, last index) of the log that we adopted."""
        self._first = 0
        """The index of our ballot's first entry."""
        self._followers: dict[int, _Follower] = {}
        """The members that have promised, by sid."""
        self._rejecting: set[int] = set()
        """The members that cannot promise yet because of another leader's lease."""
        self._queue: list[PaxosEntry] = []
        self._unsynced: deque[tuple[int, int]] = deque()
        """The (token, last index) of our own appends that are not durable yet."""
        self._durable = 0
        """The last index that is durable on our own disk in our ballot."""
        self._announced = 0
        """The decided index that was last sent to the followers."""
        self._number = 0
        self._sent: deque[tuple[int, int]] = deque()
        """The (number, send time) of the heartbeats from which a lease may still start."""
        self._lease_until = 0
        self._confirmed = 0
        """The number of the latest heartbeat that a phase-2 quorum has replied to."""
        self.confirmed_at = now
        """The time at which a quorum last confirmed our leadership."""
        self._reads: deque[tuple[int, Hashable, int]] = deque()
        """The waiting reads, as (heartbeat to be confirmed, key, index)."""
        for sid in (*acceptor.log.sids, *learners, *announced):
            if sid not in self.prepared:
                self.prepare(sid)

    # ---- phase 1

    def prepare(self, sid: int) -> None:
        """Send a Prepare to a member: initially to all members, later to each one that reconnects."""
        if sid == self._settings.sid:
            return
        self.prepared.add(sid)
        self._promises.pop(sid, None)
        self._followers.pop(sid, None)
        acceptor = self._acceptor
        log = acceptor.log
        prepare = Prepare(self.ballot, acceptor.accepted, log.last, log.decided, self._released)
        # Wait for our own promise: a ballot that is not durable could be reused after a crash.
        self._outbox.send_after(self._token, sid, prepare)

    def rejected(self, sid: int) -> None:
        """Note that a member cannot promise yet. The Prepare is repeated with the next heartbeat."""
        self._rejecting.add(sid)

    def retry_prepares(self) -> None:
        bound, self._rejecting = self._rejecting, set()
        for sid in sorted(bound):
            self.prepare(sid)

    def promised(self, now: int, sender: int, promise: Promise) -> None:
        follower = self._followers.get(sender)
        if promise.ballot != self.ballot or (follower is not None and follower.synced):
            return
        self._promises[sender] = promise
        if self.established:
            self._synchronise(sender, promise)
        else:
            self.check_promises(now)

    def check_promises(self, now: int) -> None:
        """End phase 1 if a quorum that includes us has promised. The log to be adopted defines the members."""
        if self.established or self.preempted or self._outbox.durable < self._token:
            return
        acceptor = self._acceptor
        log = acceptor.log
        source, best = max(
            self._promises.items(), key=lambda item: (item[1].accepted, item[1].last, -item[0]), default=(0, None)
        )
        first, entries, continues = log.last + 1, _NO_ENTRIES, True
        if best is not None and (best.accepted, best.last) > (acceptor.accepted, log.last):
            first, entries = best.first, best.entries
            if first > (log.decided if best.accepted > acceptor.accepted else log.last) + 1:
                self.preempted, self.lagging = True, source
                return
            adopted = best.accepted, best.last
            continues = not differ(best.previous, log.term_before(first))
        else:
            adopted = acceptor.accepted, log.last
        members = self._members_with(first, entries)
        sids = [member.sid for member in members]
        if self._settings.sid not in sids:
            self.preempted = True
            return
        for sid in sids:
            if sid not in self.prepared:
                self.prepare(sid)
        settings, announced = self._settings, self._announcements
        voters = admission.electorate(settings, members, announced, self._promises, adopted[1])
        if settings.sid not in voters or len(voters) < settings.quorums(len(sids))[0]:
            return
        if any(sid not in self._promises for sid in self._awaited):
            return
        if not continues or (entries and log.contradicts(first, entries)):
            # The best log of a quorum contains every chosen entry, so that member has lost its disk or is faulty.
            del self._promises[source]
            self.check_promises(now)
            return
        self.established = True
        self._adopted = adopted
        self.confirmed_at = now
        compared = [sid for sid in sids if sid == settings.sid or sid in self._promises]
        own = [PaxosEntry(Kind.NOOP, self._new_term(self.ballot, tuple(sorted(compared))))]
        recorded = pack([admission.updated(one, announced) if one.sid in voters else one for one in members])
        if announced and recorded != pack(members):
            own.append(PaxosEntry(Kind.MEMBERS, recorded))
        token = acceptor.adopt(self.ballot, first, (*entries, *own))
        self._first = log.last
        self._unsynced.append((token, log.last))
        for sid, promise in self._promises.items():
            self._synchronise(sid, promise)

    def _members_with(self, first: int, entries: Entries) -> Members:
        """Return the members that the log would have with ``entries`` from ``first`` on."""
        log = self._acceptor.log
        # A snapshot that was installed during phase 1 covers the promised entries up to its base.
        kept = max(first - 1, log.base)
        for entry in reversed(entries[kept + 1 - first :]):
            if entry.kind == Kind.MEMBERS:
                return unpack(entry.payload)
        return log.members_of(kept)

    def _synchronise(self, sid: int, promise: Promise) -> None:
        log = self._acceptor.log
        accepted, last = self._adopted
        if promise.accepted == self.ballot:
            first = promise.last + 1  # it reconnected, so all its entries are from this leader
        elif promise.accepted == accepted:
            first = max(min(promise.last, last), promise.decided) + 1
        else:
            first = promise.decided + 1
        follower = self._followers[sid] = _Follower(self._number, log.last)
        self._assign_votes()
        if first <= log.base:
            self._outbox.send(sid, Behind(self.ballot, log.base))
            return
        follower.synced = True
        # The AcceptSync must have the whole adopted log. Later entries may follow as if they were proposed only now.
        last = self._chunk_end(max(first, self._first))
        entries, previous = log.between(first, last), log.term_before(first)
        self._outbox.send(sid, AcceptSync(self.ballot, first, entries, min(log.decided, last), previous))
        while last < log.last:
            first, last = last + 1, self._chunk_end(last + 1)
            self._outbox.send(sid, Accept(self.ballot, first, log.between(first, last), min(log.decided, last)))

    def _chunk_end(self, first: int) -> int:
        """Return the last index of a message that starts at ``first`` and has about ``_SYNC_BYTES``."""
        log = self._acceptor.log
        size = 0
        for index in range(first, log.last):
            size += len(log.between(index, index)[0].payload)
            if size >= _SYNC_BYTES:
                return index
        return log.last

    def progress(self, sid: int) -> int:
        """Return the index up to which a member holds the log durably in our ballot."""
        follower = self._followers.get(sid)
        return 0 if follower is None else follower.accepted

    # ---- phase 2

    def propose(self, entry: PaxosEntry) -> None:
        self._queue.append(entry)

    @property
    def changing(self) -> bool:
        """Whether a membership change is queued to be written."""
        return any(entry.kind == Kind.MEMBERS for entry in self._queue)

    def flush(self) -> None:
        """Write and send the entries proposed since the last drain, together with the decided index."""
        acceptor = self._acceptor
        log = acceptor.log
        entries = tuple(self._queue)
        if not entries and self._announced == log.decided:
            return
        self._announced = log.decided
        first = log.last + 1
        message = Accept(self.ballot, first, entries, log.decided)
        for sid, follower in self._followers.items():
            if follower.synced:
                self._outbox.send(sid, message)
        if entries:
            self._queue = []
            known = log.members
            self._unsynced.append((acceptor.append(entries), log.last))
            if log.members is not known:
                self._assign_votes()
                for sid in log.sids:
                    if sid not in self.prepared:
                        self.prepare(sid)

    def accepted(self, sender: int, message: Accepted) -> None:
        follower = self._followers.get(sender)
        if message.ballot == self.ballot and message.last > self._acceptor.log.last:
            raise RemoteProtocolError(
                f"entries up to {message.last} accepted, but only {self._acceptor.log.last} were sent"
            )
        if message.ballot == self.ballot and follower is not None and message.last > follower.accepted:
            if not follower.accepted:
                self._record_voter(sender)
            follower.accepted = message.last
            self._choose()
            if sender == self.transfer_target:
                self._hand_over()

    def _record_voter(self, sid: int) -> None:
        """Log that a member has joined this history, if it has taken part in none of its elections."""
        terms = self._acceptor.log.terms
        if terms and not any(sid in term.voters for term in terms):
            self.propose(PaxosEntry(Kind.NOOP, terms[-1]._replace(voters=(*terms[-1].voters, sid)).pack()))

    def persisted(self, now: int) -> None:
        durable = self._outbox.durable
        unsynced = self._unsynced
        grown = False
        while unsynced and unsynced[0][0] <= durable:
            self._durable = unsynced.popleft()[1]
            grown = True
        if grown:
            self._choose()
        self.check_promises(now)

    def _choose(self) -> None:
        """Choose all entries that a phase-2 quorum has accepted in this ballot."""
        followers, own = self._followers, self._settings.sid
        sids = self._acceptor.log.sids
        held = [followers[sid].accepted for sid in sids if sid in followers and followers[sid].votes]
        if own in sids:
            held.append(self._durable)
        held.sort(reverse=True)
        quorum = self._settings.quorums(len(sids))[1]
        if len(held) < quorum or held[quorum - 1] < self._first:
            return
        acceptor = self._acceptor
        acceptor.learn(held[quorum - 1])
        if not self.ready:
            self.ready = True
            acceptor.events.append(LeaderChange(self._settings.sid, self.ballot, True))
            self._release_reads()

    # ---- heartbeats and reads

    def heartbeat(self, now: int) -> None:
        self._number += 1
        self._sent.append((self._number, now))
        message = Heartbeat(self.ballot, self._number, self._acceptor.log.decided)
        for sid in self._followers:
            self._outbox.send(sid, message)
        self._confirm(now)

    def heard(self, now: int, sender: int, reply: HeartbeatReply) -> None:
        follower = self._followers.get(sender)
        if reply.ballot == self.ballot and follower is not None and follower.heard < reply.number <= self._number:
            follower.heard = reply.number
            self._confirm(now)

    def _confirm(self, now: int) -> None:
        followers, own = self._followers, self._settings.sid
        sids = self._acceptor.log.sids
        heard = [followers[sid].heard for sid in sids if sid in followers and followers[sid].votes]
        if own in sids:
            heard.append(self._number)
        heard.sort(reverse=True)
        quorum = self._settings.quorums(len(sids))[1]
        confirmed = heard[quorum - 1] if len(heard) >= quorum else 0
        if confirmed <= self._confirmed:
            return
        self._confirmed = confirmed
        self.confirmed_at = now
        sent = 0
        while self._sent and self._sent[0][0] <= confirmed:
            sent = self._sent.popleft()[1]
        lease = self._settings.lease
        self._lease_until = sent + lease - lease * self._settings.clock_error // _MILLION
        self._release_reads()

    def leased(self, now: int) -> bool:
        """Return whether we hold a lease. No other member can then be the leader, so our decided index is current."""
        return self.ready and not self._transfer_sent and now < self._lease_until

    def read(self, now: int, key: Hashable) -> None:
        """Start a read. It ends with a ReadReady event, or with ReadFailed if the ballot is lost."""
        index = self._acceptor.log.decided
        if self._settings.lease and self.leased(now):
            self._acceptor.events.append(ReadReady(key, index))
            return
        # A reply that is in flight may predate the read, so the read waits for the next heartbeat.
        self._reads.append((self._number + 1, key, index))

    @property
    def wants_heartbeat(self) -> bool:
        """Whether a read is waiting for a heartbeat that has not been sent yet."""
        return bool(self._reads) and self._reads[-1][0] > self._number

    def _release_reads(self) -> None:
        reads, events = self._reads, self._acceptor.events
        while self.ready and reads and reads[0][0] <= self._confirmed:
            _, key, index = reads.popleft()
            # Before we were ready, the decided index may have been behind the chosen entries.
            events.append(ReadReady(key, max(index, self._first)))

    def fail_reads(self) -> None:
        self._acceptor.events.extend(ReadFailed(key) for _, key, _ in self._reads)
        self._reads.clear()

    # ---- membership

    def _assign_votes(self) -> None:
        for record in self._acceptor.log.members:
            follower = self._followers.get(record.sid)
            if follower is not None:
                follower.votes = admission.is_recorded(record, self._announcements)
        self.unrecorded = bool(self._announcements)

    @property
    def can_choose(self) -> bool:
        """Whether a phase-2 quorum follows the log."""
        sids, followers = self._acceptor.log.sids, self._followers
        following = [sid for sid in sids if sid in followers and followers[sid].votes and followers[sid].accepted]
        return len(following) + (self._settings.sid in sids) >= self._settings.quorums(len(sids))[1]

    def record_announcements(self) -> None:
        """Propose the next entry that admits a follower or records its addresses, if one is due."""
        log, announced = self._acceptor.log, self._announcements
        if not self.ready or self.transfer_target or log.members_at > log.decided or self.changing:
            return
        self.unrecorded = False
        for record in log.members:
            follower, new = self._followers.get(record.sid), admission.updated(record, announced)
            if follower is None or (follower.votes and new == record):
                continue
            self.unrecorded = True
            if not follower.votes and not self._may_admit(follower):
                continue
            if record.journal != admission.REVOKED and not admission.may_vote(record, announced):
                new = PaxosMember(record.sid, record.addresses, admission.REVOKED, new.rules)
            self.propose(PaxosEntry(Kind.MEMBERS, pack([new if one is record else one for one in log.members])))
            return

    def _may_admit(self, follower: _Follower) -> bool:
        """Return whether a follower has the log, and the others have confirmed this leader since it connected."""
        return follower.accepted >= follower.target and self._confirmed > follower.since

    def hand_over(self, sid: int) -> None:
        """Transfer the leadership to member ``sid`` once it has our whole log. Propose no commands until then."""
        self.transfer_target = sid
        self._hand_over()

    def cancel_hand_over(self) -> None:
        """Cancel a leadership transfer that did not complete."""
        self.transfer_target = 0

    def _hand_over(self) -> None:
        log = self._acceptor.log
        if not self._queue and self.progress(self.transfer_target) == log.last:
            self._transfer_sent = True
            self._outbox.send(self.transfer_target, Lead(self.ballot))

    def disconnected(self, sid: int) -> None:
        self._followers.pop(sid, None)
        self._promises.pop(sid, None)
        self._rejecting.discard(sid)
