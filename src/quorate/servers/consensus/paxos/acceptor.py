"""The acceptor and learner roles of a Paxos member.

An acceptor makes each promise and each accepted entry durable before it responds. It rejects ballots below the promised
one.

While a lease lasts, the acceptor gives no promise to another proposer, so the leader may serve reads locally. After a
restart the acceptor does not know which leader held the lease, so it waits for one full lease period.
"""

from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.contract import Outbox
from quorate.servers.consensus.paxos.log import Log
from quorate.servers.consensus.paxos.members import Members
from quorate.servers.consensus.paxos.messages import (
    Accept,
    Accepted,
    AcceptSync,
    AdoptLog,
    AppendLog,
    Chosen,
    Entries,
    Event,
    Install,
    Message,
    Nack,
    Prepare,
    Promise,
    StorePromise,
    Write,
    proposer_of,
)
from quorate.servers.consensus.terms import Terms, differ


class Acceptor:
    """The acceptor's state. ``promised``, ``accepted`` and ``log`` include ``writes`` that are not durable yet."""

    def __init__(self, log: Log, promised: int, accepted: int, outbox: Outbox[Message]) -> None:
        self.log = log
        self.promised = promised
        self.accepted = accepted
        """The ballot in which the whole log was accepted."""
        self.has_adopted = False
        """Whether a leader has checked the log since this member started."""
        self.catch_up_to = 0
        """The decided index in the first message without entries behind those that the leader has resent, or 0."""
        self.bound_until = 0
        """The end of the lease. Until then, only the proposer of ``bound_to`` gets a promise."""
        self.bound_to = 0
        """The ballot whose leader holds the lease."""
        self._synced = 0
        """The ballot whose log this member follows entry by entry."""
        self.writes: list[Write] = []
        self.events: list[Event] = []
        self._outbox = outbox

    # ---- phase 1

    def may_promise(self, now: int, ballot: int) -> bool:
        return ballot >= self.promised and (
            now >= self.bound_until or proposer_of(ballot) == proposer_of(self.bound_to)
        )

    def promise(self, ballot: int) -> int:
        """Promise ``ballot``. Return the token of the write to wait for."""
        assert ballot >= self.promised
        if ballot > self.promised:
            self.promised = ballot
            token = self._outbox.token()
            self.writes.append(StorePromise(ballot, token))
        return self._outbox.issued

    def prepare(self, now: int, sender: int, prepare: Prepare) -> bool:
        """Respond to a Prepare. Return whether its ballot was promised."""
        if prepare.released and prepare.released == self.bound_to:
            self.bound_until = now  # the holder has released the lease
        if not self.may_promise(now, prepare.ballot):
            self._outbox.send(sender, Nack(prepare.ballot, self.promised))
            return False
        token = self.promise(prepare.ballot)
        self._outbox.send_after(token, sender, self.describe(prepare))
        return True

    def describe(self, prepare: Prepare) -> Promise:
        """Return the Promise for ``prepare``, with the entries that the proposer lacks."""
        log, accepted = self.log, self.accepted
        if accepted > prepare.accepted:
            first = min(prepare.decided, log.last) + 1
        elif accepted == prepare.accepted and log.last > prepare.last:
            first = prepare.last + 1
        else:
            first = log.last + 1
        first = max(first, log.base + 1)  # trimmed entries exist only in a snapshot
        return Promise(
            prepare.ballot, accepted, log.last, log.decided, first, log.after(first - 1), log.term_before(first)
        )

    # ---- phase 2

    def adopt(self, ballot: int, first: int, entries: Entries) -> int:
        """Replace the log from ``first`` on with ``entries``, accepted in ``ballot``. Return the write's token."""
        skipped = self.log.base + 1 - first
        if skipped > 0:  # a local snapshot covers these entries
            first, entries = first + skipped, entries[skipped:]
        self.log.replace(first, entries)
        self.accepted = self.promised = self._synced = ballot
        self.has_adopted, self.catch_up_to = True, 0
        token = self._outbox.token()
        self.writes.append(AdoptLog(ballot, first, entries, token))
        return token

    def append(self, entries: Entries) -> int:
        """Append ``entries`` in the ballot in which the log was adopted. Return the write's token."""
        self.log.append(entries)
        token = self._outbox.token()
        self.writes.append(AppendLog(entries, token))
        return token

    def accept_sync(self, sender: int, message: AcceptSync) -> None:
        if message.ballot < self.promised:
            self._outbox.send(sender, Nack(message.ballot, self.promised))
            return
        if message.ballot > self.promised:
            raise RemoteProtocolError(f"AcceptSync in ballot {message.ballot:#x}, which was never promised")
        first, entries = message.first, message.entries
        if differ(message.previous, self.log.term_before(first)):
            raise RemoteProtocolError(f"entries from {first} on continue another history")
        if message.ballot == self.accepted:
            # Within a ballot the leader's log only grows, and our vote for existing entries may have been counted.
            known = self.log.last + 1 - first
            if known > len(entries):
                raise RemoteProtocolError(
                    f"AcceptSync ends before entry {self.log.last}, which was accepted in the same ballot"
                )
            if known > 0:
                first, entries = self.log.last + 1, entries[known:]
        token = self.adopt(message.ballot, first, entries)
        self._outbox.send_after(token, sender, Accepted(message.ballot, self.log.last))
        self.learn(message.decided)

    def accept(self, sender: int, message: Accept) -> None:
        if message.ballot < self.promised:
            self._outbox.send(sender, Nack(message.ballot, self.promised))
            return
        if message.ballot != self._synced:
            return  # the AcceptSync never arrived, and the leader will repeat phase 1
        if message.entries:
            if message.first != self.log.last + 1:
                raise RemoteProtocolError(f"entries from {message.first} on do not follow {self.log.last}")
            token = self.append(message.entries)
            self._outbox.send_after(token, sender, Accepted(message.ballot, self.log.last))
        else:
            # Like a heartbeat, it follows all resent entries, whose messages may understate the decided index.
            self.catch_up_to = self.catch_up_to or message.decided
        self.learn(message.decided)

    def disconnected(self, sid: int) -> None:
        """Stop following the log of ``sid`` until its next AcceptSync. A snapshot download may come first."""
        if sid == proposer_of(self._synced):
            self._synced = self.catch_up_to = 0

    # ---- snapshots

    def trim(self, base: int) -> int:
        """Drop the entries up to ``base``, which a durable snapshot covers. Return the write's token."""
        self.log.trim(base)
        token = self._outbox.token()
        self.writes.append(Install(base, token))
        return token

    def install(self, base: int, base_members: Members, base_terms: Terms = ()) -> int:
        """Install another member's snapshot of the entries chosen up to ``base``. Return the write's token.

        The snapshot must be on disk. The accepted ballot does not change: if those entries were chosen in a later
        ballot, every phase-1 quorum contains a member that accepted that ballot, so this log is not adopted.
        """
        self.log.install(base, base_members, base_terms)
        self._synced = self.catch_up_to = 0
        token = self._outbox.token()
        self.writes.append(Install(base, token))
        return token

    # ---- chosen entries

    def learn_from_heartbeat(self, ballot: int, decided: int) -> None:
        """Learn the decided index from a heartbeat.

        It applies only to the log that this member follows. In any other log, the local entries may not be the chosen
        ones.
        """
        if ballot == self._synced:
            if decided > self.log.last:
                raise RemoteProtocolError(f"entries up to {decided} are chosen, but only {self.log.last} were sent")
            self.catch_up_to = self.catch_up_to or decided
            self.learn(decided)

    def learn(self, decided: int) -> None:
        """Mark the local entries up to ``decided`` as chosen.

        The index comes from the leader of the accepted ballot.
        """
        log = self.log
        decided = min(decided, log.last)
        if decided > log.decided:
            first = log.decided + 1
            log.decided = decided
            self.events.append(Chosen(first, log.between(first, decided)))
