"""A simulated ensemble: its members, the invariant checks, and the operator who handles damaged disks.

Each member runs the production store, server and Zab core. No logic is replaced: the observers only wrap the calls
through which the production driver acts.
"""

import logging
import re
from collections import deque
from collections.abc import Callable
from operator import attrgetter
from typing import Any, Protocol, cast

from lab.checkers.log_agreement import LogAgreement
from lab.simulation.engine import trace as kinds
from lab.simulation.engine.cluster import Cluster
from lab.simulation.engine.machine import SimulatedEnvironment
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.zookeeper import byzantine
from lab.simulation.zookeeper.configurations import Configurations, is_quorum
from lab.simulation.zookeeper.disks import MemberDisks
from lab.simulation.zookeeper.member import (
    CLIENT_PORT,
    MemberPromises,
    address_of,
    member_config,
)
from lab.simulation.zookeeper.roster import MOVED, Roster, server_line
from lab.simulation.zookeeper.trace_format import FORMATTERS
from quorate.errors import QuorateError
from quorate.runtime.process.usage import host_environment, usage
from quorate.servers.consensus.superblock import Superblock
from quorate.servers.consensus.zab.configuration import Configuration, PeerType
from quorate.servers.consensus.zab.election import Election
from quorate.servers.consensus.zab.messages import (
    LAST_COUNTER,
    AckEpoch,
    Acks,
    LeaderInfo,
    Message,
    State,
    ZabEntry,
    epoch_of,
    first_zxid,
)
from quorate.servers.consensus.zab.peer import Peer, ZabOutput
from quorate.servers.consensus.zab.replica import (
    Append,
    InstallSnapshot,
    RoleChange,
    StoreConfiguration,
    Truncate,
    WriteRequest,
)
from quorate.servers.consensus.zab.standalone import Standalone
from quorate.servers.zookeeper.admin.four_letter_words import execute
from quorate.servers.zookeeper.admin.member_status import MemberStatus
from quorate.servers.zookeeper.persistence.member_list_file import MemberListFile
from quorate.servers.zookeeper.persistence.purge import Purger
from quorate.servers.zookeeper.persistence.store import Store, StoreSettings
from quorate.servers.zookeeper.persistence.superblock import HistorySuperblock
from quorate.servers.zookeeper.persistence.term_file import TermFile
from quorate.servers.zookeeper.protocol.constants import CONFIG_NODE
from quorate.servers.zookeeper.server.history_guard import HistoryGuard
from quorate.servers.zookeeper.server.member import ZooKeeperMember
from quorate.servers.zookeeper.server.server import Server
from quorate.servers.zookeeper.tree.data_tree import DataTree


class Sniper(Protocol):
    """Receives every quorum message that a member sends and every write that it makes."""

    def sent(self, sid: int, channel: int, messages: list[Message]) -> None: ...

    def written(self, sid: int, write: WriteRequest) -> None: ...


class SpecRecorder(Protocol):
    """The part of ``SpecTrace`` (lab/spec/spec_trace.py) that a starting member uses."""

    def watch(self, sid: int, member: ZooKeeperMember) -> None: ...


class MemberIncarnation:
    """One process of a member. ``member`` is None until recovery has succeeded."""

    def __init__(self, world: World, sid: int, env: SimulatedEnvironment) -> None:
        self.world = world
        self.sid = sid
        self.env = env
        self.member: ZooKeeperMember | None = None
        self.purger: Purger | None = None
        self._number = world.starts

    def begin(self) -> None:
        """Recover and start. This runs inside the process, and raises the errors of recovery."""
        world, env = self.world, self.env
        config = member_config(world.options, self.sid, world.members, world.voters)
        log_disk, data_disk, *others = world.disks[self.sid].disks
        dynamic_files = None
        if world.roster is not None:
            config, dynamic_files = world.roster.load(self.sid, others[0], config)
        settings = StoreSettings(
            preallocate=config.preallocate,
            snap_count=config.snap_count,
            snapshot_turn=world.options["snapshot_turn"],
            autocreate=config.create_database,
            separate=world.options["two_disks"] and world.options["terms"],
        )
        file = Superblock(env, world.disks[self.sid].superblock, self.sid, "")
        store = Store(log_disk, data_disk, env, settings, HistorySuperblock(file, config.voter))
        report = MemberStatus(config, "", {}, usage, host_environment)
        member = ZooKeeperMember(
            env,
            config,
            store,
            lambda word, argument, secure: execute(word, report, config.four_letter_words, argument, secure),
            self._failed,
            dynamic_files=dynamic_files,
            histories=HistoryGuard(env, TermFile(env, data_disk, ""), self.sid, config.file)
            if world.options["terms"]
            else None,
            member_list=MemberListFile(data_disk, "") if world.options["terms"] else None,
            resolve=self._resolve,
        )
        report.member = member
        if world.options["blind"] and member.peer is not None:
            member.peer.election = _BlindElection(world, member.peer, RandomStream(world.seed, f"blind {self._number}"))
        member.server = cast(Server, _Patchable(member.server))
        if member.peer is not None:
            member.core = member.peer = cast(Peer, _Patchable(member.peer))
        else:
            member.core = cast(Standalone, _Patchable(member.core))
        self.member = member
        self._check_recovery(member)
        _Observer(self, member)
        if world.spec is not None:
            world.spec.watch(self.sid, member)
        self.purger = Purger(log_disk, data_disk, env, config.purge_snapshots_kept, config.purge_interval)
        member.start()
        self.purger.start()

    def _resolve(self, name: str, done: Callable[[list[str]], None]) -> None:
        delay, addresses = self.world.names.get(name, (0, []))
        self.env.call_at(self.env.now() + delay, lambda: done(addresses))

    def _failed(self, reason: str) -> None:
        self.world.stopped(self, reason)

    def _check_recovery(self, member: ZooKeeperMember) -> None:
        """Check that recovery found everything that the member promised."""
        world, sid = self.world, self.sid
        tree = member.server.tree
        promises = world.promises[sid]
        if member.peer is not None and sid not in world.damaged:
            replica = member.peer.replica
            last, accepted, current = replica.history.last, replica.accepted_epoch, replica.current_epoch
            if promises.zxid > last:
                world.report_violation(
                    f"durability: member {sid} acknowledged {promises.zxid:#x}, but recovers up to {last:#x}"
                )
            if promises.accepted_epoch > accepted:
                world.report_violation(
                    f"durability: member {sid} accepted epoch {promises.accepted_epoch}, but recovers with {accepted}"
                )
            if promises.current_epoch > current:
                world.report_violation(
                    f"durability: member {sid} entered epoch {promises.current_epoch}, but recovers with {current}"
                )
        if member.peer is not None:
            history = member.peer.replica.history
            promises.entries[:] = [history.base, *[entry.zxid for entry in history.tail()]]
            promises.synced = min(promises.synced, history.last)
            config = member.config
            # Until the first reconfig, a zoo.cfg that cannot be rewritten takes precedence if it has another list.
            other_list = config.ensemble.lines() != world.configurations.committed[0].lines()
            if promises.active > config.ensemble.version and (promises.active & LAST_COUNTER or not other_list):
                world.report_violation(
                    f"durability: member {sid} activated version={promises.active:x}, but recovers {config.ensemble}"
                )
            world.configurations.stored(sid, config.ensemble, config.pending)
        world.checker.restarted(sid, tree.last_zxid)


class _Patchable:
    """A proxy for the server or the core whose methods can be replaced. Those of a compiled object cannot."""

    def __init__(self, replaced: object) -> None:
        self._replaced = replaced

    def __getattr__(self, name: str) -> object:
        value = getattr(self._replaced, name)
        # This fallback is slow, so it runs once per name.
        if getattr(value, "__self__", None) is self._replaced:
            setattr(self, name, value)
        else:
            setattr(_Patchable, name, property(attrgetter(f"_replaced.{name}")))
        return value


class _Observer:
    """Reports each action of a member to the checker as it happens."""

    def __init__(self, incarnation: MemberIncarnation, member: ZooKeeperMember) -> None:
        self._world = incarnation.world
        self._sid = incarnation.sid
        self._incarnation = incarnation
        self._member = member
        server, core = member.server, member.core
        self._apply = server.apply
        self._adopt = server.adopt
        self._serve_read_only = server.serve_read_only
        self._propose = core.propose
        self._change_role = member._change_role
        self._send = member._send
        self._write = member._write
        self._persisted = core.persisted
        self._unsynced: deque[tuple[int, int]] = deque()
        """The (token, last entry) of each write that the member does not yet know to be durable."""
        self._settled = False
        """Whether the member has learnt that its recovered state is durable."""
        self._configuring: deque[StoreConfiguration] = deque()
        """The writes of configurations that the member does not yet know to be durable."""
        if member.peer is not None:
            # The recovered state is durable once the first token is.
            replica, token = member.peer.replica, member.peer.outbox.issued
            self._unsynced.append((token, replica.history.last))
            self._configuring.append(StoreConfiguration(replica.active, replica.pending, token))
            self._reconfigure = member.peer.reconfigure
            setattr(member.peer, "reconfigure", self.reconfigure)  # noqa: B010  # mypy rejects the assignment
        for owner, name in (
            (server, "apply"),
            (server, "adopt"),
            (server, "serve_read_only"),
            (core, "propose"),
            (core, "persisted"),
            (member, "_change_role"),
            (member, "_send"),
            (member, "_write"),
        ):
            setattr(owner, name, getattr(self, name.lstrip("_")))

    def apply(self, entry: ZabEntry) -> None:
        world, sid = self._world, self._sid
        server = self._member.server
        peer = self._member.peer
        if peer is not None and not world.checker.committed(entry.zxid):
            inherited = epoch_of(entry.zxid) != self._member.role.epoch or not self._member.role.serving
            world.configurations.entry_committed(sid, entry.zxid, peer.replica.active if inherited else None)
        world.checker.applied(sid, entry.zxid, entry.payload)
        self._apply(entry)
        world.applied(sid, entry.zxid, server.tree)

    def persisted(self, token: int) -> None:
        unsynced = self._unsynced
        promises = self._world.promises[self._sid]
        before = promises.synced
        while unsynced and unsynced[0][0] <= token:
            promises.synced = max(promises.synced, unsynced.popleft()[1])
        if self._world.trace.events is not None and promises.synced > before:
            name = self._world.machines[self._sid].name
            self._world.trace.show(self._world.scheduler.now, kinds.WRITE, name, "", f"fsync {promises.synced:#x}", 0)
        if not self._settled and self._world.roster is not None:
            self._settled = True
            if names := self._world.disks[self._sid].unsynced_configuration():
                self._world.report_violation(
                    f"durability: member {self._sid} relies on {names[0]}, which is not synced"
                )
        while self._configuring and self._configuring[0].token <= token:
            write = self._configuring.popleft()
            promises.active = max(promises.active, write.active.version)
            promises.configurations |= {write.active.version, (write.pending or write.active).version}
        self._persisted(token)

    def adopt(self, tree: DataTree) -> None:
        self._world.checker.adopted(self._sid, tree.last_zxid)
        self._adopt(tree)

    def serve_read_only(self) -> None:
        self._world.probe("read-only")
        self._world.note(kinds.ROLE, self._sid, f"read-only at {self._member.server.tree.last_zxid:#x}")
        self._serve_read_only()

    def propose(self, payload: bytes, decoded: object = None) -> int:
        zxid = self._propose(payload, decoded)
        self._proposed(zxid, payload)
        return zxid

    def reconfigure(self, payload: bytes, decoded: object, configuration: Configuration) -> int:
        zxid = self._reconfigure(payload, decoded, configuration)
        self._world.configurations.proposed(self._sid, configuration)
        self._proposed(zxid, payload)
        return zxid

    def _proposed(self, zxid: int, payload: bytes) -> None:
        world, peer = self._world, self._member.peer
        world.checker.proposed(self._sid, zxid, payload)
        if peer is not None:
            world.configurations.entry_proposed(zxid, peer.replica.active, peer.replica.pending)

    def change_role(self, role: RoleChange) -> None:
        world, sid, member = self._world, self._sid, self._member
        tree = member.server.tree
        serving = ", serving" if role.serving else ""
        world.note(kinds.ROLE, sid, f"{_STATE_NAMES[role.state]} epoch {role.epoch} leader {role.leader}{serving}")
        if role.state == State.LOOKING:
            world.looking(member.core.reason)
        self._change_role(role)
        if role.serving and member.peer is not None:
            if role.state == State.LEADING:
                world.checker.established(sid, role.epoch, tree.last_zxid)
            else:
                world.checker.serving(sid, role.leader, role.epoch, tree.last_zxid)
            world.served(self._incarnation)

    def send(self, drained: ZabOutput) -> None:
        world, peer = self._world, self._member.peer
        if peer is not None:
            promises = world.promises[self._sid]
            stream = world.byzantine_stream(self._sid)
            for channel, messages in drained.messages.items():
                if channel < 0:
                    for message in messages:
                        self._promised(promises, peer, message)
                    if world.sniper is not None:
                        world.sniper.sent(self._sid, channel, messages)
                if stream is not None:
                    messages[:] = [sent for message in messages for sent in byzantine.tamper(stream, peer, message)]
        self._send(drained)

    def _promised(self, promises: MemberPromises, peer: Peer, message: Message) -> None:
        kind = type(message)
        if kind is Acks:
            assert isinstance(message, Acks)
            learner = peer.learner
            if learner is not None and message.last == first_zxid(learner.epoch):
                promises.current_epoch = max(promises.current_epoch, learner.epoch)
            else:
                promises.zxid = max(promises.zxid, message.last)
        elif kind is AckEpoch:
            if peer.learner is not None:
                promises.accepted_epoch = max(promises.accepted_epoch, peer.learner.epoch)
                self._world.configurations.epoch_accepted(self._sid, peer.replica.active, peer.learner.leader)
        elif kind is LeaderInfo:
            assert isinstance(message, LeaderInfo)
            promises.accepted_epoch = max(promises.accepted_epoch, message.epoch)

    def _check_truncation(self, promises: MemberPromises, write: Truncate | InstallSnapshot) -> None:
        """Check a write that discards the end of the member's history.

        It must not discard a committed entry, because this member may be one of the few that hold it.
        """
        world, sid = self._world, self._sid
        kept = set() if isinstance(write, Truncate) else {entry.zxid for entry in write.entries}
        for zxid in promises.cut(write.zxid):
            if sid in world.voters and sid not in world.damaged and world.checker.committed(zxid) and zxid not in kept:
                world.report_violation(
                    f"durability: member {sid} discards the committed entry {zxid:#x} by truncating to {write.zxid:#x}"
                )
                break
        promises.zxid = 0
        # Pending writes become durable only up to the truncation point.
        self._unsynced = deque((token, min(last, write.zxid)) for token, last in self._unsynced)
        if isinstance(write, InstallSnapshot):
            promises.entries[:] = [write.zxid]
            promises.append(write.entries)
            self._unsynced.append((write.token, write.entries[-1].zxid if write.entries else write.zxid))

    def write(self, write: WriteRequest) -> None:
        world = self._world
        promises = world.promises[self._sid]
        if forgery := byzantine.forgery_in(write):
            world.report_violation(f"lies: member {self._sid} writes {forgery}")
        if isinstance(write, Append):
            promises.append(write.entries)
            self._unsynced.append((write.token, write.entries[-1].zxid))
        elif isinstance(write, Truncate | InstallSnapshot):
            self._check_truncation(promises, write)
        elif isinstance(write, StoreConfiguration):
            world.note(kinds.ROLE, self._sid, f"active: {write.active}; pending: {write.pending}")
            world.configurations.stored(self._sid, write.active, write.pending)
            self._configuring.append(write)
        if world.sniper is not None:
            world.sniper.written(self._sid, write)
        world.probe(type(write).__name__)
        self._write(write)


_STATE_NAMES = {
    State.LOOKING: "LOOKING",
    State.FOLLOWING: "FOLLOWING",
    State.LEADING: "LEADING",
    State.OBSERVING: "OBSERVING",
}


class _BlindElection(Election):
    """An election that votes with a random history while faults are active.

    The election is only a hint, and no guarantee of Zab may depend on it.
    """

    def __init__(self, world: World, peer: Peer, stream: RandomStream) -> None:
        super().__init__(peer.replica)
        self._world = world
        self._stream = stream

    def start_round(self, now: int, last_zxid: int, current_epoch: int) -> None:
        if self._world.faults_active:
            last_zxid = self._stream.between(0, 1000)
            current_epoch = 0
        super().start_round(now, last_zxid, current_epoch)


class World(Cluster[MemberIncarnation, MemberDisks]):
    """An ensemble of voters and observers."""

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        super().__init__(seed, options, keep_trace, options["tick"])
        self.network.formatters = {port + moved: new for port, new in FORMATTERS.items() for moved in (0, MOVED)}
        voters, observers = options["voters"], options["observers"]
        self.roster = Roster(seed, options) if "reconfig" in options["enabled"] else None
        self.members = tuple(range(1, voters + observers + 1)) if self.roster is None else self.roster.machines
        """The ids of all machines, including those that are not in the configuration."""
        self.faults_active = True
        """Whether the fault phase is still running."""
        self.names: dict[str, tuple[int, list[str]]] = {}
        """The duration and the result of the lookup of each name. They apply to a member's own line, not to dials."""
        self.sniper: Sniper | None = None
        self.spec: SpecRecorder | None = None
        """If set, this records the members' steps for validation against the TLA+ specification."""
        self.checker = LogAgreement(range(1, voters + 1) if self.roster is None else self.members)
        self.promises = {sid: MemberPromises() for sid in self.members}
        self.damaged: set[int] = set()
        """The members that lost data through an injected disk fault."""
        lines = [server_line(sid, PeerType.OBSERVER if sid > voters else PeerType.PARTICIPANT) for sid in self.members]
        initial = Configuration(tuple(lines)) if self.roster is None else self.roster.initial
        self.configurations = Configurations(initial, self.promises, self.damaged)
        for sid in self.members:
            machine = self.machine(f"m{sid}", address_of(sid), f"machine m{sid}")
            self.register_member(sid, machine, MemberDisks(self, sid, machine, self.roster is not None))
            if self.roster is not None:
                self.roster.install(sid, self.disks[sid].files[-1])

    @property
    def voters(self) -> tuple[int, ...]:
        """The voters of the newest committed configuration."""
        return self.configurations.current.voters

    def listed(self, sids: tuple[int, ...]) -> tuple[int, ...]:
        """Return those of ``sids`` that are in the newest committed configuration."""
        return tuple([server.id for server in self.configurations.current.servers if server.id in sids])

    def client_addresses(self) -> list[tuple[str, int]]:
        """Return every address at which a member may serve clients."""
        moved = [] if self.roster is None else [(address_of(self.roster.mover), CLIENT_PORT + MOVED)]
        return [*[(address_of(sid), CLIENT_PORT) for sid in self.members], *moved]

    @property
    def member_ids(self) -> tuple[int, ...]:
        return self.members

    # ---- incarnations

    def new_incarnation(self, sid: int, env: SimulatedEnvironment) -> MemberIncarnation:
        return MemberIncarnation(self, sid, env)

    def start_failed(self, incarnation: MemberIncarnation, error: QuorateError) -> None:
        """Handle a failed recovery.

        It is legitimate only on a damaged disk, which the operator then wipes or repairs.
        """
        sid = incarnation.sid
        if sid not in self.damaged:
            super().start_failed(incarnation, error)
            return
        self.probe("refused to start on a damaged disk")
        self.kill(sid, powered=True, reason=f"does not start: {error}")
        if self.is_redundant(sid):
            self.wipe(sid)
        else:
            # Too few other members hold its data, so an operator would restore it from the disk at any cost.
            self.probe("the only copy is repaired")
            self.disks[sid].repair()
        self.scheduler.after(self.options["tick"], self.start, sid)

    def wipe(self, sid: int) -> None:
        """Erase the disks of a stopped member."""
        assert sid not in self.incarnations
        self.note(kinds.FAULT, sid, "emptied")
        self.disks[sid].wipe()
        self.promises[sid].forget()
        self.damaged.add(sid)

    def served(self, incarnation: MemberIncarnation) -> None:
        """Mark a serving member as undamaged: it holds all previously committed entries again."""
        if incarnation.sid in self.damaged and self.disks[incarnation.sid].trusted:
            self.damaged.discard(incarnation.sid)

    def may_stop(self, sid: int) -> bool:
        return super().may_stop(sid) or sid in self.damaged

    def is_redundant(self, sid: int) -> bool:
        """Return whether the member's disk may be wiped.

        This is so if enough other voters durably hold all that it holds or has promised.
        """
        promises = self.promises[sid]
        relying = [other for other in self.configurations.since(promises.active) if sid in other.voters]
        if not relying:
            return True
        last, accepted, current = max(promises.zxid, promises.written), promises.accepted_epoch, promises.current_epoch
        member = self.member(sid)
        mine = self.disks[sid].durable()
        if mine is not None:
            last, accepted, current = max(last, mine[0]), max(accepted, mine[2]), max(current, mine[3])
        if member is not None:
            last = max(last, member.store.last_zxid)
            if member.peer is not None:
                accepted = max(accepted, member.peer.replica.accepted_epoch)
        lacking = {voter for configuration in relying for voter in configuration.voters}
        for other in sorted(lacking):
            if other != sid and other not in self.damaged:
                durable = self.disks[other].durable()
                # A member that has not entered the epoch may still hold a tail that the epoch discarded.
                if durable is None or durable[2] < accepted or durable[3] < current:
                    continue
                # An entry below another member's snapshot is committed, and so is everything before it.
                if last in durable[1] or last < min(durable[1]):
                    lacking.remove(other)
        return not any(is_quorum(configuration, lacking) for configuration in relying)

    # ---- events

    def applied(self, sid: int, zxid: int, tree: DataTree) -> None:
        self.commits += 1
        self.note(kinds.COMMIT, sid, f"{zxid:#x}")

    def looking(self, reason: str) -> None:
        self.probe(f"looking: {re.sub('[0-9]+.*', '', reason)}")

    def logged(self, record: logging.LogRecord) -> None:
        super().logged(record)
        if "Digests are not matching" in record.getMessage():
            self.report_violation(record.getMessage())

    # ---- ensemble state

    def member(self, sid: int) -> ZooKeeperMember | None:
        incarnation = self.incarnations.get(sid)
        return None if incarnation is None else incarnation.member

    def leader(self) -> int:
        """Return the member that leads a serving quorum, or 0 if there is none."""
        for sid in self.voters:
            member = self.member(sid)
            if (
                member is None
                or member.role.state != State.LEADING
                or not member.role.serving
                or not member.core.leading
            ):
                continue
            epoch = member.role.epoch
            followers = [
                other
                for other in self.voters
                if (peer := self.member(other)) is not None and peer.role.serving and peer.role.epoch == epoch
            ]
            if is_quorum(self.configurations.current, followers):
                return sid
        if len(self.members) == 1 and (alone := self.member(1)) is not None and alone.server.serving:
            return 1
        return 0

    def converged(self, sids: tuple[int, ...]) -> bool:
        """Return whether these members all serve under one leader and have applied its whole history."""
        leader = self.leader()
        if not leader:
            return False
        first = self.member(leader)
        assert first is not None
        if first.peer is not None and first.peer.replica.pending is not None:
            return False
        last = first.store.last_zxid
        for sid in self.listed(sids):
            member = self.member(sid)
            if member is None or not member.server.serving or member.role.epoch != first.role.epoch:
                return False
            if member.server.tree.last_zxid != last or member.store.last_zxid != last:
                return False
        return True

    def compare_trees(self, sids: tuple[int, ...]) -> None:
        """Check that members with the same history have the same tree, sessions and configuration."""
        members = [(sid, member) for sid in self.listed(sids) if (member := self.member(sid)) is not None]
        current = self.configurations.current.text
        for sid, member in members if self.roster is not None else ():
            shown = member.server.tree.nodes[CONFIG_NODE].data
            if not shown == member.configuration.text == current:
                self.report_violation(
                    f"configuration: member {sid} has {member.configuration} and shows {shown!r}, expected {current!r}"
                )
        trees = [(sid, member.server.tree) for sid, member in members]
        first, tree = trees[0]
        for sid, other in trees[1:]:
            if other.digest != tree.digest or sorted(other.nodes) != sorted(tree.nodes):
                self.report_violation(f"state agreement: members {first} and {sid} differ at {tree.last_zxid:#x}")
            elif other.sessions != tree.sessions:
                self.report_violation(
                    f"state agreement: members {first} and {sid} have different sessions at {tree.last_zxid:#x}"
                )
