"""One Paxos group of a process: the core, the service it carries, snapshots, and changes of members. The ``host`` drives it."""

import logging
from collections.abc import Callable, Hashable
from typing import Protocol

from quorate.common.callbacks import recursive
from quorate.common.disk import Disk
from quorate.common.environment import Environment
from quorate.consensus.paxos import members, snapshot_transfer, snapshots, wire
from quorate.consensus.paxos.members import Members, PaxosMember
from quorate.consensus.paxos.messages import (
    Chosen,
    Entries,
    Event,
    Kind,
    Lagging,
    LeaderChange,
    ReadFailed,
    ReadReady,
)
from quorate.consensus.paxos.peer import PaxosOutput, PaxosPeer
from quorate.consensus.paxos.reconfiguration import ChangeCallback, Reconfiguration, format_addresses
from quorate.consensus.paxos.validation import Bounds
from quorate.consensus.state_machine import Restorer, StateMachine
from quorate.errors import (
    CorruptionError,
    LocalProtocolError,
    QuorateError,
    RemoteProtocolError,
    StorageError,
    UsageError,
)

log = logging.getLogger(__name__)


class Limits:
    """``snapshot_bytes`` and ``snapshot_entries``: so much log makes a snapshot due; ``kept_entries`` stay behind it, for members that lag.
    ``chunk_bytes``: of a snapshot, sent at once; ``held_bytes``: of log that may come while a member fetches one, beyond the size
    of that, 0 for four times ``snapshot_bytes``."""

    __slots__ = ("chunk_bytes", "held_bytes", "kept_entries", "snapshot_bytes", "snapshot_entries")

    def __init__(
        self,
        *,
        snapshot_bytes: int = 64 << 20,
        snapshot_entries: int = 200_000,
        kept_entries: int = 2_000,
        chunk_bytes: int = 1 << 20,
        held_bytes: int = 0,
    ) -> None:
        self.snapshot_bytes = snapshot_bytes
        self.snapshot_entries = snapshot_entries
        self.kept_entries = kept_entries
        self.chunk_bytes = chunk_bytes
        self.held_bytes = held_bytes or 4 * snapshot_bytes


class GroupHost(Protocol):
    """What a group needs of its host."""

    @property
    def env(self) -> Environment: ...

    @property
    def snapshot_disk(self) -> Disk: ...

    def touch(self, group: "Group") -> None:
        """Something has come of a call: drain this group."""

    def send_item(self, sid: int, group: int, kind: int, body: list[bytes]) -> None: ...

    def failed(self, reason: str) -> None:
        """This member must stop."""

    def role_changed(self) -> None:
        """A group has another leader, or none."""


class _Reads:
    """Reads that wait together. ``force``: when."""

    __slots__ = ("keys", "requested_at")

    def __init__(self, requested_at: int, keys: list[Hashable]) -> None:
        self.requested_at = requested_at
        self.keys = keys


class Group:
    """Implements consensus.replicated.LogReplica. The host sets ``service`` and ``peer`` before anything else."""

    service: StateMachine
    peer: PaxosPeer

    def __init__(self, owner: GroupHost, number: int, limits: Limits, folder: str) -> None:
        self.group = number
        self.applied = 0
        self.leader = 0
        self._owner = owner
        self._limits = limits
        self._folder = folder
        self._leading = False
        self._queued_reads: list[Hashable] = []
        self._waiting: list[tuple[int, _Reads]] = []
        self._fresh_at = -1
        """What is applied has all that was acknowledged before this time; -1 if that is not known of any."""
        self._log_bytes = 0
        """Since the last snapshot was begun."""
        self._logged = 0
        """Bytes, ever."""
        self._holds = snapshot_transfer.SnapshotHolds(limits.held_bytes)
        self._backups: list[tuple[int, Callable[[int], None]]] = []
        """What their snapshots must reach, and whom to tell."""
        self._snapshot = 0
        """The index of the newest snapshot."""
        self._writer: snapshots.Writer | None = None
        self._download: snapshot_transfer.SnapshotDownload | None = None
        self._reconfiguration: Reconfiguration | None = None
        self._pending_hand_over: tuple[int, ChangeCallback] | None = None

    # ---- the service's side

    @property
    def leading(self) -> bool:
        return self._leading and self.peer.leading

    def propose(self, payload: bytes) -> None:
        self.peer.propose(payload)
        self._owner.touch(self)

    def read(self, key: Hashable, staleness: int = 0) -> None:
        if staleness and 0 <= self._owner.env.now() - staleness <= self._fresh_at:
            self.service.read_ready(key)
            return
        self._queued_reads.append(key)
        self._owner.touch(self)

    # ---- the host's side

    def restored(self, index: int, log_bytes: int) -> None:
        """At start: the service has the snapshot of ``index`` (0 for none), and the log so many bytes."""
        self.applied = self._snapshot = index
        self._log_bytes = log_bytes

    def drain(self) -> PaxosOutput:
        if self._queued_reads:
            now = self._owner.env.now()
            # a lease is judged by the time that it is, not by that of the last event: the process may have slept since
            self.peer.tick(now)
            keys, self._queued_reads = self._queued_reads, []
            self.peer.read(_Reads(now, keys))
        return self.peer.drain()

    def check(self, entries: Entries) -> None:
        """Those of another member, before they get into the log. Raises RemoteProtocolError."""
        for entry in entries:
            if entry.kind == Kind.COMMAND:
                self.service.check(entry.payload)
            elif entry.kind == Kind.MEMBERS:
                members.check(entry.payload)

    def handle(self, events: list[Event]) -> None:
        """After what was drained with them is written and sent."""
        for event in events:
            if isinstance(event, Chosen):
                self._apply(event)
            elif isinstance(event, ReadReady):
                assert isinstance(event.key, _Reads)
                self._waiting.append((event.index, event.key))
                self._release()
            elif isinstance(event, ReadFailed):
                assert isinstance(event.key, _Reads)
                for key in event.key.keys:
                    self.service.read_failed(key)
            elif isinstance(event, LeaderChange):
                self._change_role(event)
            else:
                self._lagging(event)
        if self._reconfiguration is not None:
            self._advance_reconfiguration()
        self.service.flush()
        self._maybe_snapshot()

    def _apply(self, chosen: Chosen) -> None:
        apply = self.service.apply
        size = 0
        for index, entry in enumerate(chosen.entries, chosen.first):
            if entry.kind == Kind.COMMAND:
                apply(index, entry.payload)
            size += len(entry.payload)
            self.applied = index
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
            self._fresh_at = max(self._fresh_at, reads.requested_at)
            for key in reads.keys:
                self.service.read_ready(key)

    def _change_role(self, role: LeaderChange) -> None:
        self.leader = role.leader
        self._leading = role.ready
        if role.ready:
            log.info("group %d: leading, ballot %#x", self.group, role.ballot)
        elif role.leader:
            log.info("group %d: member %d leads, ballot %#x", self.group, role.leader, role.ballot)
        else:
            log.info("group %d: nobody leads", self.group)
        if not role.ready and self._reconfiguration is not None:
            self._advance_reconfiguration()  # a leader that was removed steps down when that is chosen
            self._end_reconfiguration(
                LocalProtocolError("this member does not lead any more; whether the change is made is not known")
            )
        handing = self._pending_hand_over
        if handing is not None and (role.ready or role.leader not in (0, self.peer.settings.sid)):
            self._pending_hand_over = None
            sid, callback = handing
            callback(QuorateError(f"member {sid} did not take over") if role.ready else None)
        self.service.role_changed(role.leader, self.leading)
        self._owner.role_changed()

    # ---- snapshots

    def make_room(self) -> None:
        """The journal is long because of this group: keep nothing that a snapshot stands for, or make one."""
        if self._snapshot > self.peer.acceptor.log.base:
            self._trim(self._snapshot)
        else:
            self._maybe_snapshot(force=True)

    def _maybe_snapshot(self, force: bool = False) -> None:
        """``force``: whatever the limits say, if anything was applied since the last one."""
        limits = self._limits
        due = self._log_bytes >= limits.snapshot_bytes or self.applied - self._snapshot >= limits.snapshot_entries
        if self._writer is not None or self.applied == self._snapshot or not (due or force):
            return
        owner = self._owner
        self._log_bytes = 0
        index = self.applied
        members = self.peer.acceptor.log.members_of(index)
        self._writer = snapshots.Writer(
            owner.env,
            owner.snapshot_disk,
            self.group,
            index,
            members,
            self.service.snapshot(),
            self._held,
            self._snapshot_done,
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
        self._trim(index - self._limits.kept_entries)

    def back_up(self, callback: Callable[[int], None]) -> None:
        """Have a snapshot with all that is applied now, and tell its index once it is on disk: 0 if nothing was ever applied."""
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
        """Send the chunk of a snapshot that ``sid`` asks for. Raises RemoteProtocolError."""
        self.read_snapshot(sid, body, lambda chunk: self._owner.send_item(sid, self.group, wire.SNAPSHOT_CHUNK, chunk))

    def read_snapshot(self, sid: int, body: bytes, callback: Callable[[list[bytes]], None]) -> None:
        """``callback`` gets the chunk that ``body`` asks for, see ``snapshot_transfer``. The snapshot is held for ``sid``; 0 stands for a backup. Raises RemoteProtocolError."""

        def done(chunk: list[bytes] | StorageError) -> None:
            if isinstance(chunk, StorageError):
                self._owner.failed(f"the disk failed: {chunk}")
            else:
                callback(chunk)

        disk, base = self._owner.snapshot_disk, self.peer.acceptor.log.base
        try:
            index, size = snapshot_transfer.serve(disk, self.group, body, self._limits.chunk_bytes, base, done)
        except StorageError as error:
            done(error)
            return
        if index:
            self._holds.hold(sid, index, size, self._owner.env.now(), self._logged)

    def _held(self) -> set[int]:
        return self._holds.indices(self._logged)

    def _trim(self, base: int) -> None:
        base = min([base, *self._held()])
        if base > self.peer.acceptor.log.base:
            self.peer.trim(base)
            self._owner.touch(self)

    def _lagging(self, event: Lagging) -> None:
        download = self._download
        # what is here is read and installed first: another one would come into the same file
        if download is not None and (download.source == event.source or download.downloaded):
            return
        if download is not None:
            download.end()
        log.info("group %d: fetching a snapshot from member %d", self.group, event.source)
        owner = self._owner
        self._download = snapshot_transfer.SnapshotDownload(
            owner.snapshot_disk,
            self.group,
            event.source,
            self._request,
            self._downloaded,
            lambda error: owner.failed(f"the disk failed: {error}"),
        )
        self._download.request()

    def _request(self, source: int, body: bytes) -> None:
        assert self._download is not None
        self._download.requested_at = self._owner.env.now()
        self._owner.send_item(source, self.group, wire.SNAPSHOT_REQUEST, [body])

    def chunk(self, sender: int, body: bytes) -> None:
        """Raises RemoteProtocolError."""
        if self._download is not None:
            self._download.chunk(sender, body)

    def reconnected(self, sid: int) -> None:
        if self._download is not None and self._download.source == sid:
            self._download.request()

    def _downloaded(self, path: str) -> None:
        """A snapshot is here, as a file: give it to the service piece by piece, and the file its name; then take it up."""
        env, disk = self._owner.env, self._owner.snapshot_disk
        restorer = self.service.restorer()
        try:
            reader = snapshots.Reader(disk, path, self.group, self._folder)
            Bounds(env.wall_ms()).check_index(reader.index)
            steps = reader.feed(restorer)
        except (CorruptionError, RemoteProtocolError, UsageError) as error:
            self._rejected(error)
            return
        except StorageError as error:
            self._owner.failed(f"the disk failed: {error}")
            return

        @recursive
        def step(itself: Callable[[], None]) -> None:
            try:
                next(steps)
            except StopIteration:
                snapshots.install(disk, self.group, reader.index, path, self._held(), installed)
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
                self._adopt_snapshot(reader.index, reader.members, restorer)

        env.call_soon(step)

    def _rejected(self, error: QuorateError) -> None:
        log.error("group %d: a snapshot that came cannot be used: %s", self.group, error)
        self._download = None
        self.peer.resync()
        self._owner.touch(self)

    def _adopt_snapshot(self, index: int, members: Members, restorer: Restorer) -> None:
        self._download = None
        self._snapshot = max(self._snapshot, index)
        if index <= self.peer.acceptor.log.decided:
            # it caught up by itself meanwhile, but may have been told of more since
            self.peer.resync()
            self._owner.touch(self)
            return
        log.info("group %d: caught up to %d by a snapshot", self.group, index)
        self.service.adopt(restorer)
        self.applied = index
        self._log_bytes = 0
        self.peer.installed(index, members)
        self._release()
        self._owner.touch(self)

    # ---- members

    def change(self, member: PaxosMember, adding: bool, timeout: int, callback: ChangeCallback) -> None:
        """Add a member, or remove it if it is not ``adding``; ``timeout`` in nanoseconds.

        May be asked for again, whatever came of it before: what is done stays as it is, and what is under way is waited for.
        """
        log_, now = self.peer.acceptor.log, self._owner.env.now()
        existing = next((found for found in log_.members if found.sid == member.sid), None)
        if not self.leading:
            callback(
                LocalProtocolError(f"this member does not lead group {self.group}; {self.leader or 'nobody'} does")
            )
        elif self._reconfiguration is not None:
            if self._reconfiguration.same(member, adding):
                self._reconfiguration.renew(now, timeout, callback)
            else:
                callback(QuorateError("another change of members is under way"))
        elif existing is not None and adding and existing.addresses != member.addresses:
            callback(
                UsageError(f"member {member.sid} is there already, with the addresses {format_addresses(existing)}")
            )
        elif (existing is not None) == adding:
            callback(None)
        else:
            self._reconfiguration = Reconfiguration(member, adding, now, timeout, callback)
            if adding:
                self.peer.add_learner(member.sid)
            self._owner.touch(self)

    def membership(self) -> tuple[int, bool]:
        """Changes whenever members do, or become chosen."""
        entries = self.peer.acceptor.log
        return entries.members_at, entries.members_at <= entries.decided

    def learner(self) -> PaxosMember | None:
        """One that is being added."""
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
        if not peer.leading:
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
        self._owner.touch(self)

    def _end_reconfiguration(self, error: QuorateError | None) -> None:
        reconfiguration, self._reconfiguration = self._reconfiguration, None
        if reconfiguration is not None:
            self.peer.remove_learner(reconfiguration.member.sid)
            for callback in reconfiguration.callbacks:
                callback(error)

    def hand_over(self, sid: int, callback: ChangeCallback) -> None:
        try:
            self.peer.hand_over(sid)
        except QuorateError as error:
            callback(error)
            return
        self._pending_hand_over = (sid, callback)
        self._owner.touch(self)

    # ---- time

    def tick(self, now: int, timeout: int) -> None:
        """``timeout``: how long to wait for a chunk before it is asked for again."""
        self.peer.tick(now)
        if self._holds.expire(now, timeout):
            self._trim(self._snapshot - self._limits.kept_entries)
        download = self._download
        if download is not None and now - download.requested_at >= timeout:
            download.request()
        if self._reconfiguration is not None:
            self._owner.touch(self)
