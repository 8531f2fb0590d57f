"""The driver of a member of a Paxos group: its journal, its timer, and one connection to each other member.

Events (received bytes, timers, completed writes, calls from services) only update state and schedule a drain. The drain
runs once for all events, with one write and one fsync of the journal, one frame to each member, and one
flush of the service.

Each connection begins with the member's history. Members whose histories are in conflict exchange nothing else,
and one of them may have to stop (docs/decisions/0045).
"""

import logging
from collections.abc import Callable, Iterable, Sequence
from hashlib import blake2b
from random import Random

from quorate.common.address import is_host_port, split_host_port
from quorate.common.disk import Disk
from quorate.common.environment import Environment
from quorate.consensus.contract import NEVER
from quorate.consensus.driver import Driver
from quorate.consensus.paxos import snapshots, validation, wire
from quorate.consensus.paxos.group import Group, Limits
from quorate.consensus.paxos.handshake import Keys, no_key
from quorate.consensus.paxos.journal import GroupLog, Journal
from quorate.consensus.paxos.links import Links
from quorate.consensus.paxos.members import PEER, Members, PaxosMember
from quorate.consensus.paxos.message_format import describe
from quorate.consensus.paxos.messages import Heartbeat, HeartbeatReply, Install, StoreDecided, Write
from quorate.consensus.paxos.peer import PaxosOutput, PaxosPeer
from quorate.consensus.paxos.reconfiguration import ChangeCallback
from quorate.consensus.paxos.reconfiguration_requests import ADD, LEAD, REMOVE, ChangeRequest, ChangeRouter
from quorate.consensus.paxos.settings import ELECTION_TIMEOUT, PaxosSettings, default_heartbeat
from quorate.consensus.paxos.validation import Bounds
from quorate.consensus.state_machine import ServiceFactory
from quorate.consensus.superblock import DELAY, Superblock
from quorate.consensus.terms import Term, TermHistory, Terms
from quorate.errors import CorruptionError, RemoteProtocolError

log = logging.getLogger(__name__)

JOINING = "quorate.joining"
"""An empty file beside the journal. The member joins a cluster that exists, and never begins one."""
_FRAME_BYTES = 128 << 10
"""A message of this size ends its frame, because the receiver handles a frame in one turn of the event loop."""
_SEGMENTS = 3
"""The number of journal segments above which a snapshot is taken to release the oldest one."""
_GRACE_TIMEOUTS = 10
"""The number of election timeouts for which a new group waits for all its members."""


class HostSettings:
    """The settings of a host. Times are in nanoseconds. See ``PaxosSettings`` for the quorum and timing arguments."""

    def __init__(
        self,
        sid: int,
        members: Sequence[PaxosMember],
        listen: tuple[str, int],
        *,
        cluster: str = "quorate",
        accept_quorum: int = 0,
        heartbeat: int = 0,
        election_timeout: int = ELECTION_TIMEOUT,
        lease: int = 0,
        clock_error: int = 1000,
        eager: bool = False,
        eager_first: bool = False,
        limits: Limits | None = None,
        segment: int = 64 << 20,
        preallocate: int = 16 << 20,
        folder: str = "",
        keys: Keys = no_key,
        override_addresses: bool = False,
        directory: str = "",
        adopts_best_log: bool = False,
        rejoin: str = "quorate rejoin",
        recover: str = "",
    ) -> None:
        """Create the settings.

        Args:
            sid: This member's id.
            members: The initial members of the group. If this member is not listed, it is to be added later, and it
                dials the listed members.
            listen: The (host, port) for connections from other members.
            cluster: The cluster's name. Members compare its hash in the handshake.
            accept_quorum: The size of phase-2 quorums, or 0 for majorities.
            heartbeat: The interval between the leader's heartbeats in nanoseconds, or 0 for the default.
            election_timeout: The minimum silence of the leader before an election, in nanoseconds.
            lease: The duration of a leader lease in nanoseconds, or 0 for no leases.
            clock_error: The maximum drift of a clock, in parts per million.
            eager: If true, connection events also start elections (see ``PaxosSettings``).
            eager_first: If true, they start at least the first election.
            limits: The snapshot limits, or None for the defaults.
            segment: The size in bytes beyond which a new journal segment starts.
            preallocate: The step in bytes by which journal files grow; 0 disables preallocation.
            folder: The prefix of file names in messages.
            keys: The cluster keys with which members authenticate each other.
            override_addresses: If true, the addresses in ``members`` replace those in snapshots and in the log.
            directory: The id of this member's directory, or empty if it has none.
            adopts_best_log: If true, members that have lost their logs vote in an election in which all take part.
            rejoin: The command that sets a member's history aside, for messages.
            recover: A sentence that tells the operator what to do if most members have lost their logs.
        """
        self.sid = sid
        self.members = tuple(members)
        self._overrides = {member.sid: member for member in members if override_addresses}
        self.listen = listen
        self.cluster = int.from_bytes(blake2b(cluster.encode(), digest_size=8).digest())
        self.accept_quorum = accept_quorum
        self.heartbeat = heartbeat or default_heartbeat(election_timeout, lease)
        self.election_timeout = election_timeout
        self.lease = lease
        self.clock_error = clock_error
        self.eager = eager
        self.eager_first = eager_first
        self.keys = keys
        self.directory = directory
        self.adopts_best_log = adopts_best_log
        self.rejoin = rejoin
        self.recover = recover
        self.limits = limits or Limits()
        self.segment = segment
        self.preallocate = preallocate
        self.folder = folder and folder.rstrip("/") + "/"

    def resolve(self, member: PaxosMember) -> PaxosMember:
        """Return a stored member with the addresses at which it is reached now.

        A member that was added with more details than ``members`` has, such as Kafka's directory id, is not replaced.
        """
        listed = self._overrides.get(member.sid)
        return listed if listed is not None and member.addresses.keys() <= listed.addresses.keys() else member

    def core_settings(self) -> PaxosSettings:
        sids = tuple(member.sid for member in self.members)
        return PaxosSettings(
            self.sid,
            sids if self.sid in sids else (),
            accept_quorum=self.accept_quorum if self.sid in sids else 0,
            heartbeat=self.heartbeat,
            election_timeout=self.election_timeout,
            lease=self.lease,
            clock_error=self.clock_error,
            eager=self.eager,
            eager_first=self.eager_first,
            grace=_GRACE_TIMEOUTS * self.election_timeout,
        )


class Host(Driver):
    """The driver of a member. It implements ``links.Receiver`` and ``group.GroupHost``.

    The constructor recovers from disk, and raises CorruptionError, StorageError or UsageError. ``failed(reason)`` is
    called when this member must stop. ``snapshot_disk`` may be the journal's disk, but a second Disk on the same
    directory keeps snapshots from delaying the log.
    """

    def __init__(
        self,
        env: Environment,
        journal_disk: Disk,
        snapshot_disk: Disk,
        settings: HostSettings,
        factory: ServiceFactory,
        failed: Callable[[str], None],
        role_changed: Callable[[], None] = lambda: None,
        *,
        superblock_disk: Disk | None = None,
    ) -> None:
        """Recover the group from disk.

        Args:
            env: The clock, timers and network.
            journal_disk: The disk for the journal.
            snapshot_disk: The disk for the snapshots.
            settings: The settings of this member.
            factory: Creates the empty service.
            failed: Called with the reason when this member must stop.
            role_changed: Called when the leader changes or becomes unknown.
            superblock_disk: The disk for the journal's superblock, by default ``snapshot_disk``.
        """
        super().__init__(env, failed)
        self.role_changed = role_changed
        self.snapshot_disk = snapshot_disk
        self.settings = settings
        self._cleaned = self._written(lambda: None)
        self._connected: dict[int, None] = {}
        self.link_listeners: list[Callable[[], None]] = []
        """Called when a member has connected."""
        self.conflicts: dict[int, bool] = {}
        """The connected members with another history, each with whether it may keep running."""
        self._unstored = False
        """True if the decided index is not in the journal yet. It goes with the next write, or at ``_store_at``."""
        self._store_at = NEVER
        self._addresses: dict[int, tuple[str, int]] = {}
        self._changes = ChangeRouter(self.send_item)
        self._membership: tuple[int, bool] | None = None
        """The membership when the addresses were last refreshed."""
        self.journal = Journal(
            journal_disk, segment=settings.segment, preallocate=settings.preallocate, folder=settings.folder
        )
        self.links = Links(
            env, settings.sid, settings.cluster, self, settings.election_timeout, settings.eager, settings.keys
        )
        self._superblock = Superblock(env, superblock_disk or snapshot_disk, settings.sid, settings.folder)
        self._marked = self._superblock.read()
        found, notes = self.journal.recover(self._marked)
        for note in notes:
            log.warning("%s", note)
        self.group = self._recover(found, factory, journal_disk)
        self._decided = self.group.peer.acceptor.log.decided
        """The decided index at the last drain."""

    def _recover(self, found: GroupLog, factory: ServiceFactory, journal_disk: Disk) -> Group:
        settings, disk = self.settings, self.snapshot_disk
        group = Group(self, settings.limits, settings.folder)
        group.service = factory(self.env, group)
        index, members, terms = self._restore(group)
        if index < found.base:
            raise CorruptionError(
                settings.folder + snapshots.FOLDER,
                0,
                f"no snapshot covers the trimmed entries up to {found.base}",
            )
        # A snapshot can be durable before the journal has the chosen entries that it covers. The journal may then hold
        # other entries at those indices, so the log starts after the snapshot.
        entries = found.entries[index - found.base :]
        snapshots.clean(disk, self._cleaned)
        if index > found.base:
            # The snapshot may exist only in the page cache. The journal's own disk syncs it, before any further write.
            journal_disk.submit(snapshots.sync(index), self._cleaned)
            self.journal.write([Install(index, 0)], self._cleaned)
        group.peer = PaxosPeer(
            settings.core_settings(),
            self.env.now(),
            Random(self.env.random.getrandbits(64)),
            promised=found.promised,
            accepted=found.accepted,
            entries=entries,
            decided=found.decided,
            base=index,
            members=members or (settings.members if settings.core_settings().members else ()),
            terms=terms,
            new_term=self._new_term,
        )
        group.peer.rejoins = journal_disk.exists(JOINING)
        group.restored(index, sum(len(entry.payload) for entry in entries))
        return group

    def _new_term(self, ballot: int, voters: tuple[int, ...]) -> bytes:
        return Term(0, int.from_bytes(self.env.secret(8)), ballot, max(self.env.wall_ms(), 0), voters).pack()

    def _restore(self, group: Group) -> tuple[int, Members, Terms]:
        """Load the newest snapshot, if there is one. Return its index, members and terms."""
        available = snapshots.indices(self.snapshot_disk)
        if not available:
            return 0, (), ()
        path = snapshots.path_of(available[-1])
        reader = snapshots.Reader(self.snapshot_disk, path, self.settings.folder)
        if reader.index != available[-1]:
            raise CorruptionError(
                self.settings.folder + path,
                0,
                f"it holds the state as of index {reader.index:#x}, which does not match its name",
            )
        restorer = group.service.restorer()
        for _ in reader.feed(restorer):
            """Load it without yielding, because nothing else runs yet."""
        group.service.adopt(restorer)
        return reader.index, reader.members, reader.terms

    # ---- start and stop

    def start(self) -> None:
        """Listen, and start once the recovered state is durable. Raises UsageError if the port is unavailable."""
        self.links.listen(*self.settings.listen)
        self.journal.settle(self._written(self._begin))

    def _begin(self) -> None:
        if not self._marked:
            self._superblock.store(self.journal.durable_end(), self._cleaned)  # It also names the directory's owner.
        self.journal.remove_old(self._cleaned)
        self.links.begin()
        self._refresh_addresses()
        self.schedule()

    def stop(self) -> None:
        if self._unstored and not self._stopped:
            self._write([])
        super().stop()
        self.links.close()
        self._superblock.flush()

    # ---- readiness

    @property
    def ready(self) -> bool:
        """Whether this member is admitted, has the committed state, and follows or is a confirmed leader."""
        return self.problem is None

    @property
    def problem(self) -> str | None:
        """The reason why this member is not ready, with the remedy, or None."""
        if not self.group.leader:
            return "there is no leader. Start the other members, and check the network between them"
        return None if self.group.peer.acceptor.has_adopted else "it is catching up with the leader. Wait for that"

    # ---- the drain

    def _carry_out(self) -> None:
        group = self.group
        found = group.drain()
        decided = group.peer.acceptor.log.decided
        if decided != self._decided:
            self._decided, self._unstored = decided, True
        if found.writes:
            self._write(found.writes)
        elif self._unstored and self._store_at == NEVER:
            self._store_at = self.env.now() + DELAY
        self._send(found)
        group.handle(found.events)
        if group.membership() != self._membership:
            self._refresh_addresses()

    def _write(self, writes: Sequence[Write]) -> None:
        """Write the core's ``writes`` to the journal, followed by the decided index if that has changed."""
        decided = [StoreDecided(self._decided)] if self._unstored else []
        self._unstored, self._store_at = False, NEVER

        def written() -> None:
            self._superblock.advance(self.journal.durable_end, self._cleaned)
            if writes:
                self.group.peer.tick(self.env.now())
                self.group.peer.persisted(writes[-1].token)
                self.schedule()
            if any(isinstance(write, Install) for write in writes):
                self.journal.remove_old(self._cleaned)
            if self.journal.segments > _SEGMENTS and self.journal.needs_oldest:
                self.group.make_room()

        self.journal.write([*writes, *decided], self._written(written))

    def _send(self, found: PaxosOutput) -> None:
        packed: dict[int, list[bytes]] = {}
        debug = log.isEnabledFor(logging.DEBUG)
        for sid, messages in found.messages.items():
            frame: list[bytes] = []
            for message in messages:
                if debug and not isinstance(message, Heartbeat | HeartbeatReply):
                    log.debug("to member %d: %s", sid, describe(message))
                # A message for several members is packed only once.
                pieces = packed.get(id(message))
                if pieces is None:
                    pieces = packed[id(message)] = wire.pack(message)
                frame += pieces
                if len(messages) > 1 and sum(map(len, pieces)) >= _FRAME_BYTES:
                    self.links.send(sid, wire.frame(frame))
                    frame = []
            if frame:
                self.links.send(sid, wire.frame(frame))

    def send_item(self, sid: int, kind: int, body: list[bytes]) -> None:
        self.links.send(sid, wire.frame(wire.pack_item(kind, body)))

    # ---- time

    def _deadlines(self) -> Iterable[int]:
        return [self._store_at, self.group.peer.deadline()]

    def _tick(self, now: int) -> None:
        if self._store_at != NEVER and now >= self._store_at and not self._stopped:
            self._write([])
        self.group.tick(now, 4 * self.settings.election_timeout)
        self.schedule()

    # ---- links

    def linked(self, sid: int) -> bool:
        """Return whether there is a connection to member ``sid``."""
        return sid in self._connected

    def link_up(self, sid: int) -> None:
        self._connected[sid] = None
        self._send_history(sid)
        self.group.peer.tick(self.env.now())
        self.group.peer.connected(sid)
        self.group.reconnected(sid)
        self.schedule()
        for listener in self.link_listeners:
            listener()

    def link_down(self, sid: int) -> None:
        self._connected.pop(sid, None)
        self.conflicts.pop(sid, None)
        self._changes.lost(sid)
        self.group.peer.tick(self.env.now())
        self.group.peer.disconnected(sid)
        self.schedule()

    def received(self, sid: int, frame: bytes) -> None:
        if self._stopped or sid in self.conflicts:
            return
        try:
            self._received(sid, frame)
        except RemoteProtocolError:
            raise
        except Exception:
            self._internal_error()

    def _received(self, sid: int, frame: bytes) -> None:
        now, bounds = self.env.now(), Bounds(self.env.wall_ms())
        group = self.group
        for kind, body in wire.items(frame):
            if kind == wire.SNAPSHOT_REQUEST:
                group.serve(sid, body)
            elif kind == wire.SNAPSHOT_CHUNK:
                group.chunk(sid, body)
            elif kind == wire.CHANGE:
                self._changes.handle_request(sid, group, body)
                self._refresh_addresses()
            elif kind == wire.CHANGED:
                self._changes.handle_response(sid, body)
            elif kind == wire.HISTORY:
                if self.in_conflict(sid, TermHistory.unpack(body)):
                    return
            else:
                message = wire.unpack(kind, body)
                group.check(validation.check(message, sid, self.settings.sid, bounds))
                group.peer.tick(now)
                group.peer.receive(sid, message)
                self.schedule()

    # ---- histories

    def name_of(self, sid: int) -> str:
        return f"member {sid}"

    def _send_history(self, sid: int) -> None:
        self.send_item(sid, wire.HISTORY, [self.group.peer.acceptor.log.history.pack()])

    def in_conflict(self, sid: int, theirs: TermHistory) -> bool:
        entries = self.group.peer.acceptor.log
        ours, sids = entries.history, entries.sids
        fork = ours.fork(theirs)
        if not fork or not self.linked(sid):
            return fork > 0
        self._send_history(sid)  # Ours may have grown into the conflict since the connection began.
        self.link_down(sid)
        self.conflicts[sid] = theirs.has_heard(self.settings.sid, fork)
        left = sum(not self.conflicts.get(member) for member in sids)
        name = self.name_of(sid)
        problem = (
            f"{self.settings.folder}{snapshots.FOLDER}: the log has two histories from entry {fork} on:"
            f" {ours.describe(fork)} here, and {theirs.describe(fork)} on {name}"
        )
        remedy = f"Mount the right volumes, or run `{self.settings.rejoin}` on each member whose history you give up"
        if (sid in sids or self.conflicts[sid]) and not ours.has_heard(sid, fork):
            self.failed(f"{problem}. This one was made without {name}, and may lack acknowledged writes. {remedy}")
        elif sids and left < max(self.group.peer.settings.quorums(len(sids))):
            self.failed(f"{problem}. This one has no quorum. {remedy}")
        else:
            log.error("%s, which is left out. %s", problem, remedy)
        return True

    # ---- membership

    def resolve(self, member: PaxosMember) -> PaxosMember:
        return self.settings.resolve(member)

    def _refresh_addresses(self) -> None:
        known: dict[int, PaxosMember] = {}
        if self.settings.sid not in [member.sid for member in self.settings.members]:
            known.update((member.sid, member) for member in self.settings.members)
        group = self.group
        self._membership = group.membership()
        entries = group.peer.acceptor.log
        for member in (*entries.members_of(entries.decided), *group.peer.members):
            known[member.sid] = member
        learner = group.learner()
        if learner is not None:
            known[learner.sid] = learner
        addresses: dict[int, tuple[str, int]] = {}
        for sid, member in known.items():
            address = self.settings.resolve(member).addresses.get(PEER, "")
            if is_host_port(address):
                addresses[sid] = split_host_port(address)
        if addresses != self._addresses:
            self._addresses = addresses
            self.links.set_addresses(addresses)

    def add_member(self, member: PaxosMember, timeout: int, callback: ChangeCallback) -> None:
        """Request that the leader add a member. The member has ``timeout`` nanoseconds to catch up first."""
        self._change(ChangeRequest(ADD, member, timeout), callback)

    def remove_member(self, sid: int, timeout: int, callback: ChangeCallback) -> None:
        """Request that the leader remove a member."""
        self._change(ChangeRequest(REMOVE, PaxosMember(sid, {}), timeout), callback)

    def hand_over(self, sid: int, callback: ChangeCallback) -> None:
        """Request that the leader transfer its leadership to member ``sid``."""
        self._change(ChangeRequest(LEAD, PaxosMember(sid, {}), 0), callback)

    def _change(self, change: ChangeRequest, callback: ChangeCallback) -> None:
        self._changes.submit(self.group, self.linked, change, callback)
        self._refresh_addresses()
