"""Deliberate bugs in Paxos, its disk, its host and the store: each must be noticed, or what the simulation finds in good code means nothing."""

from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import partial
from typing import Any, Final

from tests.mutation.bugs import Bug, Catalogue, Patch

from quorate.common.disk import Disk, Done, Sync
from quorate.consensus.contract import Outbox
from quorate.consensus.paxos import journal as journals
from quorate.consensus.paxos import peer as peers
from quorate.consensus.paxos import snapshots, validation
from quorate.consensus.paxos.acceptor import Acceptor
from quorate.consensus.paxos.group import Group
from quorate.consensus.paxos.journal import Journal
from quorate.consensus.paxos.leader import PaxosLeader
from quorate.consensus.paxos.links import Links
from quorate.consensus.paxos.messages import (
    Accept,
    Accepted,
    AcceptSync,
    AdoptLog,
    AppendLog,
    Entries,
    Message,
    Prepare,
    Promise,
    ReadReady,
    Write,
    ballot_of,
)
from quorate.consensus.paxos.peer import PaxosPeer
from quorate.consensus.paxos.settings import PaxosSettings
from quorate.errors import StorageError
from quorate.kv.protocol.commands import Put
from quorate.kv.protocol.commands import Write as StoreWrite
from quorate.kv.server import service as services
from quorate.kv.server.expiry import ExpiryTracker
from quorate.kv.server.service import KvService
from quorate.kv.store.snapshot import snapshot
from quorate.kv.store.state_machine import LEASE, KvStateMachine
from quorate.simulation.engine.scheduler import MILLISECOND
from quorate.simulation.paxos.run import SIMULATION

_LEASED: Final = {"heartbeat": 20 * MILLISECOND, "election_timeout": 160 * MILLISECOND, "lease": 160 * MILLISECOND}
_UNLEASED: Final = {"lease": 0}
_HELD: Final = {"holders": 4}
_THREE: Final = {"members": 3, "accept_quorum": 0}

_promise = Acceptor.promise
_synchronise = PaxosLeader._synchronise
_peer = PaxosPeer.__init__
_pack = Journal._pack
_maybe_snapshot = Group._maybe_snapshot
_quorums = PaxosSettings.quorums
_choose = PaxosLeader._choose
_once = KvStateMachine._once
_confirm = PaxosLeader._confirm


def _believe(message: Message, sender: int, own: int, bounds: object) -> Entries:
    return message.entries if isinstance(message, Accept | AcceptSync | Promise) else ()


def _send_at_once(self: Outbox[Any], token: int, channel: int, message: Any) -> None:
    self.send(channel, message)


def _promise_in_memory(self: Acceptor, ballot: int) -> int:
    self.promised = ballot
    return self._outbox.issued


def _minority_accepts(self: PaxosSettings, size: int) -> tuple[int, int]:
    prepare, accept = _quorums(self, size)
    return prepare, max(accept - 1, 1)


def _choose_with_learners(self: PaxosLeader) -> None:
    """As the original, but whoever is sent the log counts."""
    held = sorted([self._durable, *[follower.accepted for follower in self._followers.values()]], reverse=True)
    quorum = self._settings.quorums(len(self._acceptor.log.sids))[1]
    if len(held) >= quorum and held[quorum - 1] >= self._first:
        self._acceptor.learn(held[quorum - 1])
        if self.ready:
            return
    _choose(self)


def _minority_promises(self: PaxosSettings, size: int) -> tuple[int, int]:
    prepare, accept = _quorums(self, size)
    return max(prepare - 1, 1), accept


def _describe_nothing(self: Acceptor, prepare: Prepare) -> Promise:
    return Promise(prepare.ballot, 0, 0, 0, 1, ())


def _accept_older(self: Acceptor, sender: int, message: Accept) -> None:
    """As the original, without its look at what was promised since."""
    if message.ballot != self._synced or (message.entries and message.first != self.log.last + 1):
        return
    if message.entries:
        token = self.append(message.entries)
        self._outbox.send_after(token, sender, Accepted(message.ballot, self.log.last))
    self.learn(message.decided)


def _count_promises(self: PaxosLeader, sid: int, promise: Promise) -> None:
    _synchronise(self, sid, promise)
    self._first = 0
    if sid in self._followers:
        self._followers[sid].accepted = min(promise.last, self._adopted[1])
        self._choose()


def _may_always_promise(self: Acceptor, now: int, ballot: int) -> bool:
    return ballot >= self.promised


def _free_at_restart(self: PaxosPeer, *arguments: Any, **named: Any) -> None:
    _peer(self, *arguments, **named)
    self.acceptor.bound_until = 0


def _drain_untimed(self: Group) -> Any:
    if self._queued_reads:
        keys, self._queued_reads = self._queued_reads, []
        from quorate.consensus.paxos.group import _Reads

        self.peer.read(_Reads(self._owner.env.now(), keys))
    return self.peer.drain()


def _lease_from_the_answer(self: PaxosLeader, now: int) -> None:
    confirmed = self._confirmed
    _confirm(self, now)
    if self._confirmed > confirmed:
        self._lease_until = now + self._settings.lease * 99 // 100


def _read_at_once(self: PaxosLeader, now: int, key: Hashable) -> None:
    self._acceptor.events.append(ReadReady(key, self._acceptor.log.decided))


def _read_by_old_heartbeat(self: PaxosLeader, now: int, key: Hashable) -> None:
    self._reads.append((self._number, key, self._acceptor.log.decided))
    self._release_reads()


def _pack_in_pieces(self: Journal, group: int, write: Write, pieces: list[bytes]) -> None:
    if isinstance(write, AdoptLog) and write.entries:
        _pack(self, group, AdoptLog(write.ballot, write.first, (), write.token), pieces)
        _pack(self, group, AppendLog(write.entries, write.token), pieces)
    else:
        _pack(self, group, write, pieces)


def _apply_unchosen(self: Acceptor, sender: int, message: Accept) -> None:
    _accept_older(self, sender, message)
    if message.ballot == self._synced:
        self.learn(self.log.last)


def _sync_folder(path: str) -> Sync:
    return Sync(path.rpartition("/")[0] or path)


def _trim_early(self: Group, asked: bool = False) -> None:
    idle = self._writer is None
    _maybe_snapshot(self, asked)
    if idle and self._writer is not None:
        self._trim(self.applied)


def _forgetful_snapshot(machine: KvStateMachine) -> Iterator[bytes]:
    kept = [(session, session.replies) for session in machine.sessions.values()]
    for session, _ in kept:
        session.replies = {}
    pieces = list(snapshot(machine))
    for session, replies in kept:
        session.replies = replies
    return iter(pieces)


def _twice(self: KvStateMachine, kind: int, body: bytes | Put, id_: int, seq: int, acked: int) -> bytes:
    return self._execute(kind, body)


def _only_the_last_answer(self: KvStateMachine, kind: int, body: bytes | Put, id_: int, seq: int, acked: int) -> bytes:
    reply = _once(self, kind, body, id_, seq, acked)
    session = self.sessions.get(id_)
    if session is not None and seq in session.replies:
        session.replies = {seq: reply}
    return reply


def _anonymous_ballot(round_: int, sid: int) -> int:
    return ballot_of(round_, 1)


def _settled_at_once(self: Journal, done: Done) -> None:
    done(None)


def _own_members(self: PaxosLeader, first: int, entries: Any) -> tuple[int, ...]:
    return self._acceptor.log.sids


def _hand_over_keeping_the_lease(self: PaxosLeader) -> None:
    from quorate.consensus.paxos.messages import Lead

    if not self._queue and self.progress(self.handing_to) == self._acceptor.log.last:
        self._outbox.send(self.handing_to, Lead(self.ballot))


_heartbeat = PaxosPeer._heartbeat


def _learn_in_any_ballot(self: PaxosPeer, sender: int, message: Any) -> None:
    self.acceptor.learn(message.decided)
    _heartbeat(self, sender, message)


_redial = Links._redial


def _lesser_waits(self: Links, sid: int) -> None:
    if sid < self._sid:
        _redial(self, sid)


_begin = ExpiryTracker.begin


def _end_at_election(self: ExpiryTracker, now: int) -> None:
    _begin(self, now)
    for item in self._deadlines:
        if item[0] == LEASE:
            self._set(item, now)


def _forget_at_election(self: ExpiryTracker, now: int) -> None:
    self.end()
    self._leading = True


def _free_at_once(self: KvStateMachine, write: StoreWrite, holder: int) -> bool:
    return holder in (0, write.lease)


def _renew_at_once(self: KvService, ids: Sequence[int], told: Callable[[list[int] | None], None]) -> None:
    now = self.env.now()
    told([id_ for id_ in ids if not self.expiry.keep_alive(now, id_)] if self.leading else None)


_read_segment = journals._Reader.__init__


def _unreadable_is_empty(self: journals._Reader, disk: Disk, path: str, shown: str, number: int) -> None:
    try:
        _read_segment(self, disk, path, shown, number)
    except StorageError:
        self._data, self.size, self._number = b"", 0, number


_bug = partial(Bug, SIMULATION)


BUGS: Final = Catalogue(
    _bug("send-before-durable", "promises leave before they are on disk", Patch(Outbox, "send_after", _send_at_once), faults=("power", "blackout")),
    _bug("promise-in-memory", "a promise is not written", Patch(Acceptor, "promise", _promise_in_memory), faults=("crash", "blackout")),
    _bug("minority-accepts", "one acceptance too few makes an entry chosen", Patch(PaxosSettings, "quorums", _minority_accepts)),
    _bug("learners-count", "a member that is sent the log before it is added counts towards the quorum", Patch(PaxosLeader, "_choose", _choose_with_learners), faults=("members",)),
    _bug("minority-promises", "one promise too few makes a leader", Patch(PaxosSettings, "quorums", _minority_promises), faults=("partition",)),
    _bug("own-log-preferred", "a new leader ignores what others accepted", Patch(Acceptor, "describe", _describe_nothing), faults=("crash",)),
    _bug("older-ballot-accepted", "entries of a ballot older than the promised one are accepted", Patch(Acceptor, "accept", _accept_older), faults=("late_words",), options={**_THREE, "clients": 6, "requests": 1000, "faults": 40, "disk_latency": 4 * MILLISECOND}),
    _bug("promises-count-as-acceptances", "what was accepted in older ballots counts as chosen", Patch(PaxosLeader, "_synchronise", _count_promises), issue="Raft, figure 8", faults=("crash", "partition")),
    _bug("lease-not-kept", "an acceptor bound by a lease promises another", Patch(Acceptor, "may_promise", _may_always_promise), faults=("oneway", "partition", "hand_over"), options=_LEASED),
    _bug("lease-forgotten", "a member that restarts does not wait out the lease it may be bound by", Patch(PaxosPeer, "__init__", _free_at_restart), without=("failing_read",), faults=("forgetful_voter",), options={**_LEASED, **_THREE, "faults": 40}),
    _bug("lease-by-last-event", "a lease is judged by the time of the last event", Patch(Group, "drain", _drain_untimed), issue="etcd #20418", faults=("sleeping_leader",), options=_LEASED),
    _bug("lease-from-the-answer", "a lease is counted from when followers' answers arrive", Patch(PaxosLeader, "_confirm", _lease_from_the_answer), faults=("late_answers",), options={**_LEASED, **_THREE}),
    _bug("read-at-once", "a leader answers reads without asking", Patch(PaxosLeader, "read", _read_at_once), faults=("partition", "pause"), options=_UNLEASED),
    _bug("read-by-old-heartbeat", "a read is confirmed by a heartbeat sent before it", Patch(PaxosLeader, "read", _read_by_old_heartbeat), faults=("deaf_leader",), options={"lease": 0, "sharing": 1, "clients": 6, "requests": 1000, "faults": 40}),
    _bug("adopted-in-pieces", "a log is cut, then appended to, and a crash comes between", Patch(Journal, "_pack", _pack_in_pieces), without=("failing_read",), faults=("crash_at_adoption", "crash", "late_words"), options={"sharing": 1, "requests": 1000, "faults": 40}),
    _bug("applied-unchosen", "a follower applies what it has accepted", Patch(Acceptor, "accept", _apply_unchosen)),
    _bug("journal-not-synced", "the journal is written and not synced", Patch(journals, "Sync", _sync_folder), faults=("power", "blackout")),
    _bug("snapshot-not-synced", "a snapshot gets its name before it is on disk", Patch(snapshots, "Sync", _sync_folder), faults=("power",), options={"snapshot_entries": 5, "kept_entries": 0}),
    _bug("trimmed-early", "the log is trimmed before its snapshot is on disk", Patch(Group, "_maybe_snapshot", _trim_early), faults=("crash", "power"), options={"snapshot_entries": 5, "kept_entries": 0}),
    _bug("answers-not-in-snapshot", "the answers that are kept for repeated commands are not in snapshots", Patch(services, "snapshot", _forgetful_snapshot), faults=("crash", "power"), options={"snapshot_entries": 5, "kept_entries": 0}),
    _bug("done-twice", "a repeated command is done again", Patch(KvStateMachine, "_once", _twice), faults=("crash",)),
    _bug("last-answer-kept", "of a session's commands only the last one's answer is kept", Patch(KvStateMachine, "_once", _only_the_last_answer), faults=("crash",), options={"sharing": 3, "clients": 6}),
    _bug("ballots-shared", "two members may use one ballot", Patch(peers, "ballot_of", _anonymous_ballot), faults=("partition",)),
    _bug("not-settled", "a member speaks before what it recovered is durable", Patch(Journal, "settle", _settled_at_once), faults=("word_lost", "crash")),
    _bug("members-of-own-log", "a new leader counts its quorum by the members its own log names", Patch(PaxosLeader, "_members_with", _own_members), faults=("members", "partition", "crash")),
    _bug("lease-kept-when-handed-over", "a leader that hands over goes on answering reads alone", Patch(PaxosLeader, "_hand_over", _hand_over_keeping_the_lease), faults=("hand_over", "oneway"), options=_LEASED),
    _bug("learned-in-any-ballot", "a follower takes its own entries for decided that the leader's log does not have", Patch(PaxosPeer, "_heartbeat", _learn_in_any_ballot), faults=("partition", "oneway")),
    _bug("leases-end-at-election", "a new leader ends the leases of which it does not know when they were renewed", Patch(ExpiryTracker, "begin", _end_at_election), faults=("crash",), options=_HELD),
    _bug("leases-forgotten-at-election", "a new leader ends only the leases that were granted since", Patch(ExpiryTracker, "begin", _forget_at_election), options=_HELD),
    _bug("renewed-without-asking", "a leader renews leases without asking whether it still leads", Patch(KvService, "keep_alive", _renew_at_once), faults=("stranded",), options={**_HELD, **_THREE}),
    _bug("lock-delay-ignored", "a lock that was lost with its lease can be taken at once", Patch(KvStateMachine, "_free", _free_at_once), options=_HELD),
    _bug("unreadable-is-empty", "a segment of the journal that cannot be read is taken for a new one", Patch(journals._Reader, "__init__", _unreadable_is_empty), faults=("failing_read",)),
    _bug("lesser-waits", "of two members the lesser waits until the greater dials, who may know nothing of it", Patch(Links, "_redial", _lesser_waits), faults=("members", "hand_over"), options=_THREE),
    _bug("numbers-believed", "a member believes whatever numbers another one sends", Patch(validation, "check", _believe), faults=("liar",), options=_THREE),
)  # fmt: skip

__getattr__ = BUGS.attribute
