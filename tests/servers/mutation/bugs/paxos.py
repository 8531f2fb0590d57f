"""Planted bugs in Paxos, its storage, its host and the key-value store."""

from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import partial
from typing import Any, Final

from tests.servers.mutation.bugs import Bug, Catalog, Patch

from lab.simulation.paxos.options import FAULTS
from lab.simulation.paxos.run import SIMULATION
from quorate.common.disk import Disk, Done, Sync
from quorate.common.time_units import MILLISECOND
from quorate.errors import StorageError
from quorate.servers.consensus.contract import Outbox
from quorate.servers.consensus.paxos import admission, readiness, snapshots, validation
from quorate.servers.consensus.paxos import journal as journals
from quorate.servers.consensus.paxos import peer as peers
from quorate.servers.consensus.paxos.acceptor import Acceptor
from quorate.servers.consensus.paxos.group import Group
from quorate.servers.consensus.paxos.host import Host
from quorate.servers.consensus.paxos.journal import GroupLog, Journal
from quorate.servers.consensus.paxos.leader import PaxosLeader
from quorate.servers.consensus.paxos.messages import (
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
from quorate.servers.consensus.paxos.peer import PaxosPeer
from quorate.servers.consensus.paxos.settings import PaxosSettings
from quorate.servers.consensus.terms import Term
from quorate.servers.kv.protocol.commands import Put
from quorate.servers.kv.protocol.commands import Write as StoreWrite
from quorate.servers.kv.server import service as services
from quorate.servers.kv.server.expiry import ExpiryTracker
from quorate.servers.kv.server.service import KvService
from quorate.servers.kv.store.snapshot import snapshot
from quorate.servers.kv.store.state_machine import LEASE, KvStateMachine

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
_assign_votes = PaxosLeader._assign_votes


def _skip_validation(message: Message, sender: int, own: int, bounds: object) -> Entries:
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
    """Like the real method, but count every member that receives the log."""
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
    """Like the real method, but without the check for a later promise."""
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
        from quorate.servers.consensus.paxos.group import _Reads

        self.peer.read(_Reads(self._owner.env.now(), keys))
    return self.peer.drain()


def _lease_from_response(self: PaxosLeader, now: int) -> None:
    confirmed = self._confirmed
    _confirm(self, now)
    if self._confirmed > confirmed:
        self._lease_until = now + self._settings.lease * 99 // 100


def _read_at_once(self: PaxosLeader, now: int, key: Hashable) -> None:
    self._acceptor.events.append(ReadReady(key, self._acceptor.log.decided))


def _read_by_old_heartbeat(self: PaxosLeader, now: int, key: Hashable) -> None:
    self._reads.append((self._number, key, self._acceptor.log.decided))
    self._release_reads()


def _pack_in_pieces(self: Journal, write: Write, pieces: list[bytes]) -> None:
    if isinstance(write, AdoptLog) and write.entries:
        _pack(self, AdoptLog(write.ballot, write.first, (), write.token), pieces)
        _pack(self, AppendLog(write.entries, write.token), pieces)
    else:
        _pack(self, write, pieces)


def _apply_unchosen(self: Acceptor, sender: int, message: Accept) -> None:
    _accept_older(self, sender, message)
    if message.ballot == self._synced:
        self.learn(self.log.last)


def _sync_folder(path: str) -> Sync:
    return Sync(path.rpartition("/")[0] or path)


def _trim_early(self: Group, force: bool = False) -> None:
    idle = self._writer is None
    _maybe_snapshot(self, force)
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


def _keep_last_response_only(
    self: KvStateMachine, kind: int, body: bytes | Put, id_: int, seq: int, acked: int
) -> bytes:
    reply = _once(self, kind, body, id_, seq, acked)
    session = self.sessions.get(id_)
    if session is not None and seq in session.replies:
        session.replies = {seq: reply}
    return reply


def _anonymous_ballot(round_: int, sid: int) -> int:
    return ballot_of(round_, 1)


def _settled_at_once(self: Journal, done: Done) -> None:
    done(None)


def _hand_over_keeping_the_lease(self: PaxosLeader) -> None:
    from quorate.servers.consensus.paxos.messages import Lead

    if not self._queue and self.progress(self.transfer_target) == self._acceptor.log.last:
        self._outbox.send(self.transfer_target, Lead(self.ballot))


_heartbeat = PaxosPeer._heartbeat


def _learn_in_any_ballot(self: PaxosPeer, sender: int, message: Any) -> None:
    self.acceptor.learn(message.decided)
    _heartbeat(self, sender, message)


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


def _renew_at_once(self: KvService, ids: Sequence[int], callback: Callable[[list[int] | None], None]) -> None:
    now = self.env.now()
    callback([id_ for id_ in ids if not self.expiry.keep_alive(now, id_)] if self.leading else None)


_read_segment = journals._Reader.__init__


def _unreadable_is_empty(self: journals._Reader, disk: Disk, path: str, shown: str, number: int) -> None:
    try:
        _read_segment(self, disk, path, shown, number)
    except StorageError:
        self._data, self.size, self._number = b"", 0, number


def _always(*arguments: Any) -> bool:
    return True


def _all_followers_vote(self: PaxosLeader) -> None:
    _assign_votes(self)
    for follower in self._followers.values():
        follower.votes = True


def _ready_with_a_leader(group: Group, *arguments: Any) -> str | None:
    return None if group.leader else "there is no leader"


def _same_term_id(self: Host, ballot: int, voters: tuple[int, ...]) -> bytes:
    return Term(0, 1, ballot, 0, voters).pack()


_recover = Journal.recover


def _recover_without_decided(self: Journal, durable_end: bytes = b"") -> tuple[GroupLog, list[str]]:
    log, notes = _recover(self, durable_end)
    log.decided = 0
    return log, notes


_bug = partial(Bug, SIMULATION)


BUGS: Final = Catalog(
    _bug(
        "send-before-durable",
        "Promises are sent before they are on disk.",
        Patch(Outbox, "send_after", _send_at_once),
        faults=("power", "blackout"),
    ),
    _bug(
        "promise-in-memory",
        "A promise is not written.",
        Patch(Acceptor, "promise", _promise_in_memory),
        faults=("crash", "blackout"),
    ),
    _bug(
        "minority-accepts",
        "An entry is chosen with one acceptance too few.",
        Patch(PaxosSettings, "quorums", _minority_accepts),
    ),
    _bug(
        "learners-count",
        "A member that is catching up counts towards the quorum before it is added.",
        Patch(PaxosLeader, "_choose", _choose_with_learners),
        faults=("members",),
    ),
    _bug(
        "minority-promises",
        "A member leads with one promise too few.",
        Patch(PaxosSettings, "quorums", _minority_promises),
        faults=("partition",),
    ),
    _bug(
        "own-log-preferred",
        "A new leader ignores the entries that others accepted.",
        Patch(Acceptor, "describe", _describe_nothing),
        faults=("crash",),
    ),
    _bug(
        "older-ballot-accepted",
        "A member accepts entries of a ballot older than the promised one.",
        Patch(Acceptor, "accept", _accept_older),
        faults=("delayed_leader_messages",),
        options={**_THREE, "clients": 6, "requests": 1000, "faults": 40, "disk_latency": 4 * MILLISECOND},
    ),
    _bug(
        "promises-count-as-acceptances",
        "Entries accepted in older ballots count as chosen (figure 8 of the Raft paper).",
        Patch(PaxosLeader, "_synchronise", _count_promises),
        issue="Raft, figure 8",
        faults=("crash", "partition"),
    ),
    _bug(
        "lease-not-kept",
        "An acceptor promises another leader while it is bound by a lease.",
        Patch(Acceptor, "may_promise", _may_always_promise),
        # Only a restarted acceptor grants a probe before its lease has ended.
        faults=("forgetful_voter",),
        without=FAULTS,
        options={**_LEASED, **_THREE, "faults": 40},
    ),
    _bug(
        "lease-forgotten",
        "A restarted member does not wait out a lease that may bind it.",
        Patch(PaxosPeer, "__init__", _free_at_restart),
        without=("failing_read",),
        faults=("forgetful_voter",),
        options={**_LEASED, **_THREE, "faults": 40},
    ),
    _bug(
        "lease-by-last-event",
        "A lease is checked against the time of the last event.",
        Patch(Group, "drain", _drain_untimed),
        issue="etcd #20418",
        faults=("sleeping_leader",),
        options=_LEASED,
    ),
    _bug(
        "lease-from-the-answer",
        "A lease starts when the followers' responses arrive.",
        Patch(PaxosLeader, "_confirm", _lease_from_response),
        faults=("late_answers",),
        options={**_LEASED, **_THREE},
    ),
    _bug(
        "read-at-once",
        "A leader serves reads without confirming its leadership.",
        Patch(PaxosLeader, "read", _read_at_once),
        faults=("partition", "pause"),
        options=_UNLEASED,
    ),
    _bug(
        "read-by-old-heartbeat",
        "A read is confirmed by a heartbeat that was sent before it.",
        Patch(PaxosLeader, "read", _read_by_old_heartbeat),
        faults=("deaf_leader",),
        without=FAULTS,
        # The next leader must choose an entry before the deaf one sends another heartbeat.
        options={"lease": 0, "sharing": 1, "clients": 6, "requests": 1000, "faults": 40}
        | {"heartbeat": 50 * MILLISECOND, "election_timeout": 200 * MILLISECOND}
        | {"delay": MILLISECOND // 2, "disk_latency": MILLISECOND // 10},
    ),
    _bug(
        "adopted-in-pieces",
        "Log adoption truncates and appends in separate writes, so a crash can fall between them.",
        Patch(Journal, "_pack", _pack_in_pieces),
        without=("failing_read",),
        faults=("crash_at_adoption", "crash", "delayed_leader_messages"),
        options={"sharing": 1, "requests": 1000, "faults": 40},
    ),
    _bug(
        "applied-unchosen",
        "A follower applies entries as soon as it accepts them.",
        Patch(Acceptor, "accept", _apply_unchosen),
    ),
    _bug(
        "journal-not-synced",
        "The journal is not synced.",
        Patch(journals, "Sync", _sync_folder),
        faults=("power", "blackout"),
    ),
    _bug(
        "snapshot-not-synced",
        "A snapshot is renamed into place before it is durable.",
        Patch(snapshots, "Sync", _sync_folder),
        faults=("power",),
        options={"snapshot_entries": 5, "kept_entries": 0},
    ),
    _bug(
        "trimmed-early",
        "The log is trimmed before its snapshot is durable.",
        Patch(Group, "_maybe_snapshot", _trim_early),
        faults=("crash", "power"),
        options={"snapshot_entries": 5, "kept_entries": 0},
    ),
    _bug(
        "answers-not-in-snapshot",
        "Snapshots omit the responses that are cached for retried commands.",
        Patch(services, "snapshot", _forgetful_snapshot),
        faults=("crash", "power"),
        options={"snapshot_entries": 5, "kept_entries": 0},
    ),
    _bug(
        "done-twice", "A retried command is executed again.", Patch(KvStateMachine, "_once", _twice), faults=("crash",)
    ),
    _bug(
        "last-answer-kept",
        "Only the response to a session's last command is cached.",
        Patch(KvStateMachine, "_once", _keep_last_response_only),
        faults=("crash",),
        options={"sharing": 3, "clients": 6},
    ),
    _bug(
        "ballots-shared",
        "Two members may use the same ballot.",
        Patch(peers, "ballot_of", _anonymous_ballot),
        faults=("partition",),
    ),
    _bug(
        "not-settled",
        "A member sends messages before its recovered state is durable.",
        Patch(Journal, "settle", _settled_at_once),
        faults=("lost_promise", "crash"),
    ),
    _bug(
        "lease-kept-when-handed-over",
        "A leader keeps serving lease reads after a handover.",
        Patch(PaxosLeader, "_hand_over", _hand_over_keeping_the_lease),
        faults=("deaf_leader",),
        without=FAULTS,
        options={**_LEASED, "clients": 6, "requests": 1000, "faults": 40},
    ),
    _bug(
        "learned-in-any-ballot",
        "A follower treats its own entries as chosen although the leader's log lacks them.",
        Patch(PaxosPeer, "_heartbeat", _learn_in_any_ballot),
        faults=("partition", "oneway"),
    ),
    _bug(
        "leases-end-at-election",
        "A new leader expires the leases whose renewal time it does not know.",
        Patch(ExpiryTracker, "begin", _end_at_election),
        faults=("crash",),
        options=_HELD,
    ),
    _bug(
        "leases-forgotten-at-election",
        "A new leader expires only the leases granted after its election.",
        Patch(ExpiryTracker, "begin", _forget_at_election),
        options=_HELD,
    ),
    _bug(
        "renewed-without-asking",
        "A leader renews leases without confirming its leadership.",
        Patch(KvService, "keep_alive", _renew_at_once),
        faults=("stranded",),
        options={**_HELD, **_THREE},
    ),
    _bug(
        "lock-delay-ignored",
        "A lock whose lease expired can be acquired immediately.",
        Patch(KvStateMachine, "_free", _free_at_once),
        options=_HELD,
    ),
    _bug(
        "unreadable-is-empty",
        "An unreadable journal segment is treated as a new one.",
        Patch(journals._Reader, "__init__", _unreadable_is_empty),
        faults=("failing_read",),
    ),
    _bug(
        "numbers-believed",
        "A member accepts any numbers that another member sends.",
        Patch(validation, "check", _skip_validation),
        faults=("liar",),
        options=_THREE,
    ),
    _bug(
        "identity-from-configuration",
        "Logs with the same configuration count as the same, so two empty members overwrite the third.",
        Patch(Host, "_new_term", _same_term_id),
        options={**_THREE, "amnesia": "empty"},
    ),
    _bug(
        "decided-not-stored",
        "A restarted member does not know which entries are chosen, so members with old disks overwrite them.",
        Patch(Journal, "recover", _recover_without_decided),
        options={**_THREE, "amnesia": "old"},
    ),
    _bug(
        "empty-members-count",
        "A member that has lost its disk completes a quorum.",
        Patch(admission, "may_vote", _always),
        options={**_THREE, "amnesia": "one empty"},
    ),
    _bug(
        "joiners-accept",
        "A member with a new disk counts in phase 2 before it is admitted.",
        Patch(PaxosLeader, "_assign_votes", _all_followers_vote),
        faults=("swap_disk",),
    ),
    _bug(
        "ready-without-the-state",
        "A member with a new disk is ready as soon as it knows a leader.",
        Patch(readiness, "problem", _ready_with_a_leader),
        faults=("swap_disk",),
    ),
)

__getattr__ = BUGS.attribute
