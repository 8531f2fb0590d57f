"""A member's part of its Paxos group: its core, its service, snapshots and membership changes. ``host`` drives it."""

import logging
from collections import deque
from collections.abc import Callable, Hashable
from typing import Protocol

from quorate.common.callbacks import recursive
from quorate.common.disk import Disk
from quorate.common.environment import Environment
from quorate.errors import (
    CorruptionError,
    LocalProtocolError,
    QuorateError,
    RemoteProtocolError,
    StorageError,
    UsageError,
)
from quorate.servers.consensus.paxos import members, snapshot_transfer, snapshots, wire
from quorate.servers.consensus.paxos.members import Members, PaxosMember
from quorate.servers.consensus.paxos.message_format import format_ballot
from quorate.servers.consensus.paxos.messages import (
    Chosen,
    Entries,
    Event,
    Kind,
    Lagging,
    LeaderChange,
    PaxosEntry,
    ReadFailed,
    ReadReady,
)
from quorate.servers.consensus.paxos.peer import PaxosOutput, PaxosPeer
from quorate.servers.consensus.paxos.reconfiguration import ChangeCallback, Reconfiguration, format_addresses
from quorate.servers.consensus.paxos.validation import Bounds
from quorate.servers.consensus.state_machine import Restorer, StateMachine
from quorate.servers.consensus.terms import TermHistory, Terms, unpack_terms, up_to

log = logging.getLogger(__name__)

_APPLY_BYTES = 128 << 10
"""The bytes of entries that a member applies in one drain while it catches up, so that it stays responsive."""


class Limits:
    """The snapshot limits of a group.

    Args:
        snapshot_bytes: The bytes of log after which a snapshot is due.
        snapshot_entries: The number of entries after which a snapshot is due.
        kept_entries: The number of entries before a snapshot that are kept for lagging members, until a restart.
        kept_bytes: The limit on their size. An empty member gets the whole log in one frame, if it needs no snapshot.
        chunk_bytes: The bytes of a snapshot that are sent in one message.
        held_bytes: The bytes, beyond the snapshot's size, by which the log may grow while a member downloads it. 0
            means four times ``snapshot_bytes``.
    """

    def __init__(
        self,
        *,
        snapshot_bytes: int = 64 << 20,
        snapshot_entries: int = 200_000,
        kept_entries: int = 2_000,
        kept_bytes: int = 32 << 20,
        chunk_bytes: int = 1 << 20,
        held_bytes: int = 0,
    ) -> None:
        self.snapshot_bytes = snapshot_bytes
        self.snapshot_entries = snapshot_entries
        self.kept_entries = kept_entries
        self.kept_bytes = kept_bytes
        self.chunk_bytes = chunk_bytes
        self.held_bytes = held_bytes or 4 * snapshot_bytes


class GroupHost(Protocol):
    """The parts of the host that a group uses."""

    @property
    def env(self) -> Environment: ...

    @property
    def snapshot_disk(self) -> Disk: ...

    def schedule(self) -> None:
        """Schedule a drain."""

    def send_item(self, sid: int, kind: int, body: list[bytes]) -> None: ...

    def in_conflict(self, sid: int, theirs: TermHistory) -> bool:
        """Return whether member ``sid`` has another history than the group, and if so, stop talking to it."""

    def failed(self, reason: str) -> None:
        """Stop this member."""

    def role_changed(self) -> None:
        """Report that the leader has changed or is unknown."""


class _Reads:
    """A batch of reads that were requested at ``request_time`` and wait together."""

    def __init__(self, request_time: int, keys: list[Hashable]) -> None:
        self.request_time = request_time
        self.keys = keys


class Group:
    """One replicated log, as a ``state_machine.LogReplica``. The host must set ``service`` and ``peer`` before use."""

    service: StateMachine
    peer: PaxosPeer

    def __init__(self, owner: GroupHost, limits: Limits, folder: str) -> None:
        self.applied = 0
        self.leader = 0
        self._owner = owner
        self._limits = limits
        self._folder = folder
        self._leading = False
        self._unapplied: deque[PaxosEntry] = deque()
        """The chosen entries after ``applied``. There are none while the service knows that it leads."""
        self._apply_budget = 0
        self._elected: LeaderChange | None = None
        """This member's election, which the service learns of once it has applied all chosen entries."""
        self._queued_reads: list[Hashable] = []
        self._waiting: list[tuple[int, _Reads]] = []
        self._fresh_at = -1
        """The applied state includes everything acknowledged before this time; -1 if no such time is known."""
        self._log_bytes = 0
        """The bytes of log since the last snapshot started."""
        self._logged = 0
        """The total bytes of log."""
        self._holds = snapshot_transfer.SnapshotHolds(limits.held_bytes)
        self._backups: list[tuple[int, Callable[[int], None]]] = []
        """The waiting backups: the index that the snapshot must reach, and the callback."""
        self._snapshot = 0
        """The index of the newest snapshot."""
        self._writer: snapshots.Writer | None = None
        self._download: snapshot_transfer.SnapshotDownload | None = None
        self._reconfiguration: Reconfiguration | None = None
        self._pending_hand_over: tuple[int, ChangeCallback] | None = None

    # ---- calls from the service

    @property
    def leading(self) -> bool:
        return self._leading and self.peer.leading

    @property
    def downloading(self) -> bool:
        return self._download is not None

    @property
    def history(self) -> TermHistory:
        return TermHistory(self.peer.acceptor.log.terms, self.applied)

    def propose(self, payload: bytes) -> None:
        self.peer.propose(payload)
        self._owner.schedule()

    def read(self, key: Hashable, staleness: int = 0) -> None:
        if staleness and 0 <= self._owner.env.now() - staleness <= self._fresh_at:
            self.service.read_ready(key)
            return
        self._queued_reads.append(key)
        self._owner.schedule()

    # ---- calls from the host

    def restored(self, index: int, log_bytes: int) -> None:
        """Record the recovered state: the index of the loaded snapshot (0 for none) and the size of the log."""
        self.applied = self._snapshot = index
        self._log_bytes = log_bytes
        entries = self.peer.acceptor.log
        if entries.decided > index:
            self.peer.acceptor.events.append(Chosen(index + 1, entries.between(index + 1, entries.decided)))

    def drain(self) -> PaxosOutput:
        if self._queued_reads:
            now = self._owner.env.now()
            # Check the lease against the current time, not that of the last event: the process may have been paused.
            self.peer.tick(now)
            keys, self._queued_reads = self._queued_reads, []
            self.peer.read(_Reads(now, keys))
        return self.peer.drain()

    def check(self, entries: Entries) -> None:
        """Validate another member's entries before they enter the log. Raises RemoteProtocolError."""
        for entry in entries:
            if entry.kind == Kind.COMMAND:
                self.service.check(entry.payload)
            elif entry.kind == Kind.MEMBERS:
                members.check(entry.payload)
            else:
                unpack_terms(entry.payload)

    def handle(self, events: list[Event]) -> None:
        """Handle the events of a drain, after its writes are submitted and its messages sent."""
        self._apply_budget = _APPLY_BYTES
        behind = bool(self._unapplied)
        for event in events:
            if isinstance(event, Chosen):
                # A snapshot that was adopted since the event arose covers its entries.
                covered = self.applied + len(self._unapplied) + 1 - event.first
                assert covered >= 0
                self._unapplied += event.entries[covered:]
                if behind:  # The backlog must shrink, however fast new entries are chosen.
                    self._apply_budget += sum([len(entry.payload) for entry in event.entries])
                self._apply(self._leading)
            elif isinstance(event, ReadReady):
                assert isinstance(event.key, _Reads)
                self._waiting.append((event.index, event.key))
                self._release()
            elif isinstance(event, ReadFailed):
                assert isinstance(event.key, _Reads)
                for key in event.key.keys:
                    self.service.read_failed(key)
            elif isinstance(event, LeaderChange):
                self._elected = event if event.ready and self._unapplied else None
                if self._elected is None:
                    self._change_role(event)
            else:
                self._lagging(event)
        if self._unapplied:
            self._apply(everything=False)
        if self._unapplied:
            self._owner.schedule()
        elif self._elected is not None:
            elected, self._elected = self._elected, None
            self._change_role(elected)
        if self._reconfiguration is not None:
            self._advance_reconfiguration()
        self.service.flush()
        self._maybe_snapshot()

    def _apply(self, everything: bool) -> None:
        apply, unapplied = self.service.apply, self._unapplied
        size = 0
        while unapplied and (everything or size < self._apply_budget):
            entry = unapplied.popleft()
            if entry.kind == Kind.COMMAND:
                apply(self.applied + 1, entry.payload)
            size += len(entry.payload)
            self.applied += 1
        self._apply_budget -= size
        self._log_bytes += size
        self._logged += size
        if self._waiting:
            self._release()

    def _release(self) -> None:
        waiting, self._waiting = self._waiting, []
        for index, reads in waiting:
            if index > self.applied:
                self._waiting.append((index, reads))
                continue
            self._fresh_at = max(self._fresh_at, reads.request_time)
            for key in reads.keys:
                self.service.read_ready(key)

    def _change_role(self, role: LeaderChange) -> None:
        self.leader = role.leader
        self._leading = role.ready
        if role.ready:
            log.info("leading, ballot %s", format_ballot(role.ballot))
        elif role.leader:
            log.info("member %d leads, ballot %s", role.leader, format_ballot(role.ballot))
        else:
            log.info("no leader")
        if not role.ready and self._reconfiguration is not None:
            self._advance_reconfiguration()  # a removed leader steps down once its removal is chosen
            self._end_reconfiguration(
                LocalProtocolError("this member is no longer the leader; the outcome of the change is unknown")
            )
        pending = self._pending_hand_over
        if pending is not None and (role.ready or role.leader not in (0, self.peer.settings.sid)):
            self._pending_hand_over = None
            sid, callback = pending
            callback(QuorateError(f"member {sid} did not become the leader") if role.ready else None)
        self.service.role_changed(role.leader, self.leading)
        self._owner.role_changed()

    # ---- snapshots

    def make_room(self) -> None:
        """Let the journal shrink: trim all entries that a snapshot covers, or take a new snapshot."""
        if self._snapshot > self.peer.acceptor.log.base:
            self._trim(self._snapshot)
        else:
            self._maybe_snapshot(force=True)

    def _maybe_snapshot(self, force: bool = False) -> None:
        """Start a snapshot if one is due. With ``force``, start one if anything was applied since the last one."""
        limits = self._limits
        due = self._log_bytes >= limits.snapshot_bytes or self.applied - self._snapshot >= limits.snapshot_entries
        if self._writer is not None or self.applied <= self._snapshot or not (due or force):
            return
        owner = self._owner
        self._log_bytes = 0
        index = self.applied
        members = self.peer.acceptor.log.members_of(index)
        self._writer = snapshots.Writer(
            owner.env,
            owner.snapshot_disk,
            index,
            members,
            self.service.snapshot(),
            self._held,
            self._snapshot_done,
            terms=up_to(self.peer.acceptor.log.terms, index),
        )

    def _snapshot_done(self, error: StorageError | None) -> None:
        assert self._writer is not None
        index = self._writer.index
        self._writer = None
        if error is not None:
            self._owner.failed(f"the disk failed: {error}")
            return
        self._snapshot = max(self._snapshot, index)
        self._notify_backups()
        self._trim(self._kept_after(index))

    def back_up(self, callback: Callable[[int], None]) -> None:
        """Ensure a snapshot of everything applied so far.

        ``callback`` gets its index once it is on disk, or 0 if nothing was ever applied.
        """
        self._backups.append((self.applied, callback))
        self._notify_backups()

    def _notify_backups(self) -> None:
        backups, self._backups = self._backups, []
        for index, callback in backups:
            if index <= self._snapshot:
                callback(self._snapshot)
            else:
                self._backups.append((index, callback))
        if self._backups:
            self._maybe_snapshot(force=True)

    def serve(self, sid: int, body: bytes) -> None:
        """Send the snapshot chunk that member ``sid`` requests. Raises RemoteProtocolError."""
        self.read_snapshot(sid, body, lambda chunk: self._owner.send_item(sid, wire.SNAPSHOT_CHUNK, chunk))

    def read_snapshot(self, sid: int, body: bytes, callback: Callable[[list[bytes]], None]) -> None:
        """Read the chunk that the request ``body`` names (see ``snapshot_transfer``), and pass it to ``callback``.

        The snapshot is held for member ``sid``; 0 means a backup. Raises RemoteProtocolError.
        """

        def done(chunk: list[bytes] | StorageError) -> None:
            if isinstance(chunk, StorageError):
                self._owner.failed(f"the disk failed: {chunk}")
            else:
                callback(chunk)

        disk, base = self._owner.snapshot_disk, self.peer.acceptor.log.base
        try:
            index, size = snapshot_transfer.serve(disk, body, self._limits.chunk_bytes, base, done)
        except StorageError as error:
            done(error)
            return
        if index:
            self._holds.hold(sid, index, size, self._owner.env.now(), self._logged)

    def _held(self) -> set[int]:
        return self._holds.indices(self._logged)

    def _kept_after(self, snapshot: int) -> int:
        """Return the index after which the entries before a snapshot are kept."""
        entries, limits = self.peer.acceptor.log, self._limits
        base, size = snapshot, 0
        while base > max(entries.base, snapshot - limits.kept_entries):
            size += len(entries.between(base, base)[0].payload)
            if size > limits.kept_bytes:
                break
            base -= 1
        return base

    def _trim(self, base: int) -> None:
        base = min([base, *self._held()])
        if base > self.peer.acceptor.log.base:
            self.peer.trim(base)
            self._owner.schedule()

    def _lagging(self, event: Lagging) -> None:
        download = self._download
        # Install a completed download first: another one would write to the same file.
        if download is not None and (download.source == event.source or download.downloaded):
            return
        if download is not None:
            download.end()
        log.info("fetching a snapshot from member %d", event.source)
        owner = self._owner
        self._download = snapshot_transfer.SnapshotDownload(
            owner.snapshot_disk,
            event.source,
            self._request,
            self._downloaded,
            lambda error: owner.failed(f"the disk failed: {error}"),
        )
        self._download.request()

    def _request(self, source: int, body: bytes) -> None:
        assert self._download is not None
        self._download.request_time = self._owner.env.now()
        self._owner.send_item(source, wire.SNAPSHOT_REQUEST, [body])

    def chunk(self, sender: int, body: bytes) -> None:
        """Handle a received snapshot chunk. Raises RemoteProtocolError."""
        if self._download is not None:
            self._download.chunk(sender, body)

    def reconnected(self, sid: int) -> None:
        if self._download is not None and self._download.source == sid:
            self._download.request()

    def _downloaded(self, path: str) -> None:
        """Feed a downloaded snapshot to the service piece by piece, rename its file, and then adopt it."""
        env, disk = self._owner.env, self._owner.snapshot_disk
        restorer = self.service.restorer()
        try:
            reader = snapshots.Reader(disk, path, self._folder)
            Bounds(env.wall_ms()).check_index(reader.index)
            steps = reader.feed(restorer)
        except (CorruptionError, RemoteProtocolError, UsageError) as error:
            self._rejected(error)
            return
        except StorageError as error:
            self._owner.failed(f"the disk failed: {error}")
            return
        assert self._download is not None
        if self._owner.in_conflict(self._download.source, TermHistory(reader.terms, reader.index)):
            self._download = None
            return

        @recursive
        def step(itself: Callable[[], None]) -> None:
            try:
                next(steps)
            except StopIteration:
                snapshots.install(disk, reader.index, path, self._held(), installed)
            except CorruptionError as error:
                self._rejected(error)
            except StorageError as error:
                self._owner.failed(f"the disk failed: {error}")
            else:
                env.call_soon(itself)

        def installed(error: StorageError | None) -> None:
            if error is not None:
                self._owner.failed(f"the disk failed: {error}")
            else:
                self._adopt_snapshot(reader.index, reader.members, up_to(reader.terms, reader.index), restorer)

        env.call_soon(step)

    def _rejected(self, error: QuorateError) -> None:
        log.error("cannot use the downloaded snapshot: %s", error)
        self._download = None
        self.peer.resync()
        self._owner.schedule()

    def _adopt_snapshot(self, index: int, members: Members, terms: Terms, restorer: Restorer) -> None:
        self._download = None
        self._snapshot = max(self._snapshot, index)
        if index <= self.peer.acceptor.log.decided:
            # This member caught up in the meantime, but the leader may have more entries by now.
            self._apply(everything=True)  # The log may now be trimmed up to the snapshot.
            self.peer.resync()
            self._owner.schedule()
            return
        log.info("caught up to %d from a snapshot", index)
        self._unapplied.clear()
        self.service.adopt(restorer)
        self.applied = index
        self._log_bytes = 0
        self.peer.installed(index, members, terms)
        self._release()
        self._owner.schedule()

    # ---- membership

    def change(self, member: PaxosMember, adding: bool, timeout: int, callback: ChangeCallback) -> None:
        """Add or remove a member. ``timeout`` is the time in nanoseconds that a new member has to catch up.

        The call is idempotent: a completed change succeeds again, and a change in progress is awaited.
        """
        log_, now = self.peer.acceptor.log, self._owner.env.now()
        existing = next((found for found in log_.members if found.sid == member.sid), None)
        if not self.leading:
            callback(LocalProtocolError(f"this member does not lead; {self.leader or 'no member'} does"))
        elif self._reconfiguration is not None:
            if self._reconfiguration.same(member, adding):
                self._reconfiguration.renew(now, timeout, callback)
            else:
                callback(QuorateError("another membership change is in progress"))
        elif existing is not None and adding and not member.addresses.items() <= existing.addresses.items():
            callback(UsageError(f"member {member.sid} already exists, with the addresses {format_addresses(existing)}"))
        elif (existing is not None) == adding:
            callback(None)
        else:
            self._reconfiguration = Reconfiguration(member, adding, now, timeout, callback)
            if adding:
                self.peer.add_learner(member.sid)
            self._owner.schedule()

    def membership(self) -> tuple[int, bool]:
        """Return a value that changes whenever the membership changes or becomes chosen."""
        entries = self.peer.acceptor.log
        return entries.members_at, entries.members_at <= entries.decided

    def learner(self) -> PaxosMember | None:
        """Return the member that is being added, if any."""
        return (
            self._reconfiguration.member if self._reconfiguration is not None and self._reconfiguration.adding else None
        )

    def _advance_reconfiguration(self) -> None:
        reconfiguration, peer = self._reconfiguration, self.peer
        assert reconfiguration is not None
        log_ = peer.acceptor.log
        sid = reconfiguration.member.sid
        if reconfiguration.proposed:
            if (sid in log_.sids) == reconfiguration.adding and log_.members_at <= log_.decided:
                self._end_reconfiguration(None)
            return
        if not peer.leading or peer.changing:
            return
        now = self._owner.env.now()
        if reconfiguration.adding:
            progress = 0 if peer.leader is None else peer.leader.progress(sid)
            if not reconfiguration.caught_up(now, progress, log_.last, peer.settings.election_timeout):
                if now >= reconfiguration.deadline:
                    self._end_reconfiguration(reconfiguration.timeout_error(peer.reaches(sid), progress, log_.last))
                return
            after = (*peer.members, reconfiguration.member)
        else:
            after = tuple(member for member in peer.members if member.sid != sid)
        try:
            peer.change_members(after)
        except QuorateError as error:
            self._end_reconfiguration(error)
            return
        reconfiguration.proposed = True
        self._owner.schedule()

    def _end_reconfiguration(self, error: QuorateError | None) -> None:
        reconfiguration, self._reconfiguration = self._reconfiguration, None
        if reconfiguration is not None:
            self.peer.remove_learner(reconfiguration.member.sid)
            for callback in reconfiguration.callbacks:
                callback(error)

    def hand_over(self, sid: int, callback: ChangeCallback) -> None:
        """Transfer the leadership to member ``sid``."""
        try:
            self.peer.hand_over(sid)
        except QuorateError as error:
            callback(error)
            return
        self._pending_hand_over = (sid, callback)
        self._owner.schedule()

    # ---- time

    def tick(self, now: int, timeout: int) -> None:
        """Advance the time. A snapshot chunk is requested again after ``timeout`` nanoseconds."""
        self.peer.tick(now)
        if self._holds.expire(now, timeout):
            self._trim(self._kept_after(self._snapshot))
        download = self._download
        if download is not None and now - download.request_time >= timeout:
            download.request()
        if self._reconfiguration is not None:
            self._owner.schedule()
