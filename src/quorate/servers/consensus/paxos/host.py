"""The driver of a member of a Paxos group: its journal, its timer, and one connection to each other member.

Events (received bytes, timers, completed writes, calls from services) only update state and schedule a drain. The drain
runs once for all events, with one write and one fsync of the journal, one frame to each member, and one
flush of the service.

Each connection begins with the member's history. Members whose histories are in conflict exchange nothing else,
and one of them may have to stop (``consensus.terms``). Its announcement follows (``admission``), and the members that
it knows, so that one that has missed a change of addresses finds the leader.
"""

import logging
from collections.abc import Callable, Iterable, Sequence
from hashlib import blake2b
from random import Random

from quorate.common.address import is_host_port, split_host_port
from quorate.common.disk import Disk, Sync
from quorate.common.disk import Write as FileWrite
from quorate.common.environment import Environment
from quorate.errors import CorruptionError, RemoteProtocolError, UsageError
from quorate.servers.consensus import trace
from quorate.servers.consensus.contract import NEVER
from quorate.servers.consensus.driver import Driver
from quorate.servers.consensus.paxos import admission, members, readiness, snapshots, validation, wire
from quorate.servers.consensus.paxos.group import Group, Limits
from quorate.servers.consensus.paxos.handshake import Keys, no_key
from quorate.servers.consensus.paxos.journal import GroupLog, Journal
from quorate.servers.consensus.paxos.links import Links
from quorate.servers.consensus.paxos.members import DIRECTORY, PEER, Members, PaxosMember
from quorate.servers.consensus.paxos.message_format import describe, trace_event
from quorate.servers.consensus.paxos.messages import Heartbeat, HeartbeatReply, Install, Message, StoreDecided, Write
from quorate.servers.consensus.paxos.peer import PaxosOutput, PaxosPeer
from quorate.servers.consensus.paxos.reconfiguration import ChangeCallback
from quorate.servers.consensus.paxos.reconfiguration_requests import ADD, LEAD, REMOVE, ChangeRequest, ChangeRouter
from quorate.servers.consensus.paxos.settings import ELECTION_TIMEOUT, PaxosSettings, default_heartbeat
from quorate.servers.consensus.paxos.validation import Bounds
from quorate.servers.consensus.state_machine import ServiceFactory
from quorate.servers.consensus.superblock import DELAY, Superblock
from quorate.servers.consensus.terms import Term, TermHistory, Terms, term_at

log = logging.getLogger(__name__)

JOINING = "quorate.joining"
"""An empty file beside the journal. The member joins a cluster that exists, and never begins one."""
_FRAME_BYTES = 128 << 10
"""A message of this size ends its frame, because the receiver handles a frame in one turn of the event loop."""
_SEGMENTS = 3
"""The number of journal segments above which a snapshot is taken to release the oldest one."""
_WAIT_TIMEOUTS = 4
"""The number of election timeouts after which a member logs why it is not ready."""
_INDEX_SIZE = 8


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
        joining: bool = False,
        adopts_best_log: bool = False,
        rejoin: str = "quorate rejoin",
        recover: str = "",
        add: str = "Add it to the cluster, or stop it",
    ) -> None:
        """Create the settings.

        Args:
            sid: This member's id.
            members: The founders of the group. Once there is a log, they only help to find it. This member announces
                its own entry. If it is not listed, it is a joiner.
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
            override_addresses: If true, the addresses in ``members`` are dialled instead of those in the log.
            directory: The id of this member's directory, or empty if it has none.
            joining: If true, this member is a joiner even without the file ``JOINING``.
            adopts_best_log: If true, members that have lost their logs vote in an election in which all take part.
            rejoin: The command that sets a member's history aside, for messages.
            recover: A sentence that tells the operator what to do if most members have lost their logs.
            add: A sentence that tells the operator how to add this member. If empty, it is ready as an observer.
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
        self.joining = joining
        self.adopts_best_log = adopts_best_log
        self.rejoin = rejoin
        self.recover = recover
        self.add = add
        self.rules = f"the cluster name {cluster!r} and accept_quorum {accept_quorum}"
        self.limits = limits or Limits()
        self.segment = segment
        self.preallocate = preallocate
        self.folder = folder and folder.rstrip("/") + "/"

    def resolve(self, member: PaxosMember) -> PaxosMember:
        """Return a stored member with the addresses at which it is reached now."""
        listed = self._overrides.get(member.sid)
        if listed is None:
            return member
        overrides = {name: address for name, address in listed.addresses.items() if name != DIRECTORY}
        return PaxosMember(member.sid, member.addresses | overrides, member.journal, member.rules)

    def follow(self, member: PaxosMember) -> bool:
        """Let the addresses that a member announces replace its listed ones, and return whether those were outdated."""
        if member.sid not in self._overrides:
            return False
        was_outdated = self.resolve(member).addresses != member.addresses
        self._overrides[member.sid] = member
        return was_outdated

    def announcement(self, journal: int) -> PaxosMember:
        """Return what this member says about itself, if its journal has the id ``journal``."""
        addresses = next((member.addresses for member in self.members if member.sid == self.sid), {})
        directory = {DIRECTORY: self.directory} if self.directory else {}
        return PaxosMember(self.sid, addresses | directory, journal, self.rules)

    def core_settings(self, founder: bool) -> PaxosSettings:
        return PaxosSettings(
            self.sid,
            tuple(member.sid for member in self.members if founder),
            accept_quorum=self.accept_quorum,
            heartbeat=self.heartbeat,
            election_timeout=self.election_timeout,
            lease=self.lease,
            clock_error=self.clock_error,
            eager=self.eager,
            eager_first=self.eager_first,
            adopts_best_log=self.adopts_best_log,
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
            role_changed: Called when the leader, the members or ``ready`` change.
            superblock_disk: The disk for the journal's superblock, by default ``snapshot_disk``.
        """
        super().__init__(env, failed)
        self._role_changed = role_changed
        self._was_ready = False
        self._settling = False
        """True until the recovered state is durable. A new snapshot would remove the one that is being synced."""
        self.snapshot_disk = snapshot_disk
        self.settings = settings
        self._cleaned = self._written(lambda: None)
        self._connected: dict[int, None] = {}
        self.link_listeners: list[Callable[[], None]] = []
        """Called when a member has connected."""
        self.conflicts: set[int] = set()
        """The connected members with another history."""
        self._left_out: dict[int, str] = {}
        self.unapplied_edit = ""
        """The owner's description of a configured change that the log lacks. It makes the cluster's status red."""
        self._unstored = False
        """True if the decided index is not in the journal yet. It goes with the next write, or at ``_store_at``."""
        self._store_at = NEVER
        self._addresses: dict[int, tuple[str, int]] = {}
        self._hints: dict[int, tuple[int, Members]] = {}
        """The decided index and the configuration that each connected member has reported."""
        self._journal_disk = journal_disk
        self._wait: tuple[str | None, int] = (None, NEVER)
        """The last problem, and the time at which it is to be logged."""
        self._changes = ChangeRouter(self.send_item)
        self._membership: tuple[int, bool] | None = None
        """The membership that was last reported."""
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
        index, configured, terms = self._restore(group)
        joining = settings.joining or journal_disk.exists(JOINING)
        founder = not joining and any(member.sid == settings.sid for member in settings.members)
        self.journal.id = found.id or admission.journal_id(int.from_bytes(self.env.secret(7)), founder)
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
            settings.core_settings(founder and not index and not entries),
            self.env.now(),
            Random(self.env.random.getrandbits(64)),
            promised=found.promised,
            accepted=found.accepted,
            entries=entries,
            decided=found.decided,
            base=index,
            members=configured or (tuple(sorted(settings.members, key=lambda one: one.sid)) if founder else ()),
            terms=terms,
            new_term=self._new_term,
            own=settings.announcement(self.journal.id),
        )
        group.peer.joining = joining
        for member in group.peer.members:
            if member.journal and member.rules != settings.rules:
                raise UsageError(
                    f"{settings.folder}{snapshots.FOLDER}: the log was made with {member.rules}, but the configuration"
                    f" has {settings.rules}. These cannot change: set them back, or mount the right volume"
                )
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
        self._settling = True
        self.journal.settle(self._written(self._begin))

    def _begin(self) -> None:
        self._settling = False
        if not self._marked:
            self._superblock.store(self.journal.durable_end(), self._cleaned)  # It also names the directory's owner.
        self.journal.remove_old(self._cleaned)
        self.links.begin()
        self._membership = self.group.membership()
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
        problem = readiness.problem(self.group, self.name_of, self.settings.add, self.settings.recover)
        if problem is None or not self.links.foreign:
            return problem
        return (
            f"{problem}. Another cluster's member runs as {', '.join(map(self.name_of, sorted(self.links.foreign)))}."
            " Check its address and its volume; all members must be formatted for one cluster"
        )

    def role_changed(self) -> None:
        self._was_ready = self.ready
        self._role_changed()

    def _watch_readiness(self) -> None:
        if self.ready != self._was_ready and not self._stopped:
            self.role_changed()

    def _log_wait(self, now: int) -> None:
        problem, (before, due) = self.problem, self._wait
        if problem != before:
            self._wait = problem, now + _WAIT_TIMEOUTS * self.settings.election_timeout
        elif problem is not None and due != NEVER and now >= due:
            self._wait = problem, NEVER
            log.log(logging.WARNING if self.group.peer.without_vote() else logging.INFO, "not ready: %s", problem)

    # ---- the drain

    def _carry_out(self) -> None:
        if self._settling:
            return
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
            self._membership = group.membership()
            self._refresh_addresses()
            for sid in list(self._connected):
                self._send_addresses(sid)
            self.role_changed()
        elif not self._was_ready:
            self._watch_readiness()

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
                    self._log_sent(sid, message)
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

    def _log_sent(self, sid: int, message: Message) -> None:
        acceptor = self.group.peer.acceptor
        state = {"promised": acceptor.promised, "last": acceptor.log.last, "decided": acceptor.log.decided}
        log.debug("to member %d: %s", sid, describe(message))
        trace.emit(trace_event(self.settings.sid, sid, message, state))

    def send_item(self, sid: int, kind: int, body: list[bytes]) -> None:
        self.links.send(sid, wire.frame(wire.pack_item(kind, body)))

    # ---- time

    def _deadlines(self) -> Iterable[int]:
        return [self._store_at, self.group.peer.deadline()]

    def _tick(self, now: int) -> None:
        if self._store_at != NEVER and now >= self._store_at and not self._stopped:
            self._write([])
        self.group.tick(now, 4 * self.settings.election_timeout)
        self._watch_readiness()
        self._log_wait(now)
        self.schedule()

    # ---- links

    def linked(self, sid: int) -> bool:
        """Return whether there is a connection to member ``sid``."""
        return sid in self._connected

    def link_up(self, sid: int) -> None:
        self._connected[sid] = None
        self._send_history(sid)
        self.send_item(sid, wire.ANNOUNCEMENT, [members.pack([self.group.peer.announced[self.settings.sid]])])
        self._send_addresses(sid)
        self.group.peer.tick(self.env.now())
        self.group.peer.connected(sid)
        self.group.reconnected(sid)
        self.schedule()
        for listener in self.link_listeners:
            listener()

    def link_down(self, sid: int) -> None:
        self._connected.pop(sid, None)
        self.conflicts.discard(sid)
        self._hints.pop(sid, None)
        self._changes.lost(sid)
        self.group.peer.tick(self.env.now())
        self.group.peer.disconnected(sid)
        self._watch_readiness()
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
                history = TermHistory.unpack(body)
                if self.in_conflict(sid, history):
                    return
                if history.terms or history.end:
                    self._join(sid)
            elif kind == wire.ANNOUNCEMENT:
                self._announced(sid, body)
            elif kind == wire.ADDRESSES:
                self._hints[sid] = int.from_bytes(body[:_INDEX_SIZE]), members.unpack(body[_INDEX_SIZE:])
                self._join(sid)
                self._refresh_addresses()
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
        if not fork:
            self._left_out.pop(sid, None)
            return False
        if not self.linked(sid):
            return True
        self._send_history(sid)  # Ours may have grown into the conflict since the connection began.
        self.link_down(sid)
        self.conflicts.add(sid)
        left = sum(member not in self.conflicts for member in sids)
        name = self.name_of(sid)
        problem = (
            f"{self.settings.folder}{snapshots.FOLDER}: the log has two histories from entry {fork} on:"
            f" {ours.describe(fork)} here, and {theirs.describe(fork)} on {name}"
        )
        remedy = f"Mount the right volumes, or run `{self.settings.rejoin}` on each member whose history you give up"
        # A founder on an empty or old volume is its own quorum, but a minority of the cluster that it has forgotten.
        is_operators_choice = not term_at(ours.terms, fork).epoch
        has_forgotten = theirs.has_heard(self.settings.sid, fork) and not ours.has_heard(sid, fork)
        if len(sids) == 1 and has_forgotten and not is_operators_choice:
            self.failed(f"{problem}. This one was made without {name}, and may lack acknowledged writes. {remedy}")
        elif sids and left < max(self.group.peer.settings.quorums(len(sids))):
            self.failed(f"{problem}. This one has no quorum. {remedy}")
        else:
            log.error("%s, which is left out. %s", problem, remedy)
            self._left_out[sid] = (
                f"{name} is left out, because the log has two histories. From entry {fork} on, it has"
                f" {theirs.describe(fork)}, which the others lack. Its files are intact, and its log has the remedy"
            )
        return True

    def left_out(self) -> dict[int, str]:
        """Describe each member that had another history when it was last connected."""
        sids = self.group.peer.acceptor.log.sids
        return {sid: description for sid, description in self._left_out.items() if sid in sids}

    # ---- membership

    def _join(self, sid: int) -> None:
        """Become a joiner for good if this member has no log, because member ``sid`` has one."""
        peer = self.group.peer
        if not peer.joining and not peer.acceptor.log.last:
            log.info("joining the cluster of %s", self.name_of(sid))
            peer.join()
            self._unstored = True
            self._write([])  # It stores the journal's id, which stays that of a founder.
            self._journal_disk.submit([FileWrite(JOINING, 0, [b""]), Sync(JOINING), Sync("")], self._cleaned)
            self.schedule()

    def _announced(self, sid: int, body: bytes) -> None:
        member = members.unpack_announcement(body, sid)
        if member.rules != self.settings.rules:
            raise RemoteProtocolError(f"{self.name_of(sid)} has {member.rules}, expected {self.settings.rules}")
        if self.settings.follow(member):
            self.role_changed()
        self.group.peer.announce(member)
        self.schedule()

    def _send_addresses(self, sid: int) -> None:
        entries = self.group.peer.acceptor.log
        if entries.decided:
            index = entries.decided.to_bytes(_INDEX_SIZE)
            self.send_item(sid, wire.ADDRESSES, [index, members.pack(entries.members_of(entries.decided))])

    def dialled(self) -> dict[int, tuple[str, int]]:
        """Return the addresses at which this member looks for the others, by sid."""
        group = self.group
        entries = group.peer.acceptor.log
        index, hinted = max(self._hints.values(), key=lambda hint: hint[0], default=(0, ()))
        known: dict[int, PaxosMember] = {}
        for member in (
            *(() if self.settings.sid in entries.sids else self.settings.members),
            *entries.members_of(entries.decided),
            *entries.members,
            *(hinted if index > entries.decided else ()),
        ):
            known[member.sid] = member
        learner = group.learner()
        if learner is not None:
            known[learner.sid] = learner
        addresses: dict[int, tuple[str, int]] = {}
        for sid, member in known.items():
            address = self.settings.resolve(member).addresses.get(PEER, "")
            if is_host_port(address):
                addresses[sid] = split_host_port(address)
        return addresses

    def _refresh_addresses(self) -> None:
        addresses = self.dialled()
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
