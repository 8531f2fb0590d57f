"""The members of a Paxos run, their incarnations, and the invariants that are checked at every step.

- All members apply the same entry at each index.
- An entry is durable on a phase-2 quorum of admitted journals when it is first applied.
- A ballot has one leader, and no member starts to lead while another one has a lease.
- No member accepts in a ballot below the one that it promised.
- A restarted member has everything that it promised, and every chosen entry that it had.
- A member whose disk was replaced is ready only when it has applied the chosen entries of the other disk.
- A restored snapshot has the state of its index.
- A read shows everything that any member had applied when the read was requested.
"""

import copy
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import Any

from lab.simulation.engine import trace as kinds
from lab.simulation.engine.cluster import Cluster
from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.disk.volumes import SuperblockVolumes
from lab.simulation.engine.machine import SimulatedEnvironment
from lab.simulation.engine.result import InvariantError
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.engine.trace_format import Exchange
from lab.simulation.paxos.digest import digest_of
from lab.simulation.paxos.trace_format import paxos_formatters
from quorate.servers.consensus.paxos.acceptor import Acceptor
from quorate.servers.consensus.paxos.group import Group, Limits
from quorate.servers.consensus.paxos.host import Host, HostSettings
from quorate.servers.consensus.paxos.members import PEER, Members, PaxosMember
from quorate.servers.consensus.paxos.messages import Accepted, AdoptLog, Message, Promise, round_of
from quorate.servers.consensus.paxos.peer import PaxosOutput
from quorate.servers.consensus.paxos.snapshot_transfer import REQUEST
from quorate.servers.consensus.state_machine import LogReplica, Restorer
from quorate.servers.kv.server.service import KvService

PORT = 7000
ROUNDS_MAX = 1 << 40
"""The maximum ballot round at the end of a run. 255 times as many rounds remain."""
ENTRIES_MAX = 1000
"""The maximum number of unchosen entries in a log at the end of a run."""
SentMessage = tuple[int, Message]
"""(recipient, message)."""
Image = list[dict[str, object]]
"""A copy of a member's volumes."""
SPARE_MEMBERS = 4
"""The number of members that can be added during a run."""
CONFLICT = "stopped by another history"
"""The probe of a member that stops because of a conflict."""


class AcceptorPromises:
    """The state that a member has announced, and must recover after a restart."""

    def __init__(self) -> None:
        self.journal = 0
        """The id of the journal that holds this state."""
        self.promised = 0
        self.accepted = (0, 0)
        """The (ballot, index) of the latest Accepted."""
        self.acceptor: Acceptor | None = None
        """The acceptor of the current or last incarnation."""
        self.durable = 0
        """The last index of that acceptor's log that is certain to be durable."""
        self.chosen = 0
        """All chosen entries up to this index were durable here, and must never be lost."""

    def holds(self, index: int, payload: bytes) -> bool:
        acceptor = self.acceptor
        if acceptor is None:
            return False
        log = acceptor.log
        # Entries that are about to be replaced on disk are already replaced in memory.
        replaced = [write.first for write in acceptor.writes if isinstance(write, AdoptLog)]
        if index > min([self.durable, log.last, *[first - 1 for first in replaced]]):
            return False
        return index <= log.base or log.between(index, index)[0].payload == payload


class CheckedService:
    """A wrapper that reports the production service's calls to the checker.

    It implements ``consensus.state_machine.StateMachine``.
    """

    def __init__(self, world: World, sid: int, service: KvService) -> None:
        self.service = service
        self.check, self.flush = service.check, service.flush
        self.read_ready, self.read_failed = service.read_ready, service.read_failed
        self.snapshot, self.restorer = service.snapshot, service.restorer
        self._world = world
        self._sid = sid

    def apply(self, index: int, payload: bytes) -> None:
        self._world.applied(self._sid, index, payload)
        self.service.apply(index, payload)

    def role_changed(self, leader: int, leading: bool) -> None:
        self._world.role(self._sid, leader, leading)
        self.service.role_changed(leader, leading)

    def adopt(self, restorer: Restorer) -> None:
        self.service.adopt(restorer)
        self._world.probe("snapshot adopted")


class HostIncarnation:
    """One process of a member. ``host`` is None until recovery has succeeded."""

    def __init__(self, world: World, sid: int, env: SimulatedEnvironment) -> None:
        self.world = world
        self.sid = sid
        self.env = env
        self.host: Host | None = None

    def begin(self) -> None:
        """Recover and start. This runs inside the process, and raises the errors of recovery."""
        world = self.world
        world.on_next_start.pop(self.sid, _noop)()
        options = world.options
        settings = HostSettings(
            self.sid,
            [world.member(sid) for sid in world.first],
            (world.machines[self.sid].address, PORT),
            accept_quorum=options["accept_quorum"],
            heartbeat=options["heartbeat"],
            election_timeout=options["election_timeout"],
            lease=options["lease"],
            clock_error=options["clock_error"],
            eager=options["eager"],
            limits=Limits(
                snapshot_bytes=1 << 30,
                snapshot_entries=options["snapshot_entries"],
                kept_entries=options["kept_entries"],
                chunk_bytes=options["chunk"],
            ),
            segment=options["segment"],
            preallocate=options["preallocate"],
        )
        journal, snapshots, *_ = world.disks[self.sid].disks
        host = Host(
            self.env,
            journal,
            snapshots,
            settings,
            self._service,
            lambda reason: world.stopped(self, reason),
            self._check_readiness,
            superblock_disk=world.disks[self.sid].superblock,
        )
        if not world.forgetful:
            self._check(host.group)
            _Observer(self, host.group)
        self.host = host
        host.start()

    def _check_readiness(self) -> None:
        world, host = self.world, self.host
        forgotten = max([promises.chosen for promises in world.unmounted[self.sid]], default=0)
        if host is not None and host.ready and not world.forgetful and host.group.applied < forgotten:
            world.report_violation(
                f"readiness: member {self.sid} is ready at {host.group.applied}, but its other disk had {forgotten}"
            )

    def _service(self, env: Any, replica: LogReplica) -> CheckedService:
        service = KvService(env, replica, self.world.options["history"], _noop)
        return CheckedService(self.world, self.sid, service)

    def _check(self, group: Group) -> None:
        """Check that recovery found everything that the member promised."""
        world, acceptor = self.world, group.peer.acceptor
        promises = world.promises[self.sid]
        if acceptor.promised < promises.promised:
            world.report_violation(
                f"durability: member {self.sid} promised {promises.promised:#x}, but recovers with "
                f"{acceptor.promised:#x}"
            )
        if (acceptor.accepted, acceptor.log.last) < promises.accepted:
            ballot, index = promises.accepted
            world.report_violation(
                f"durability: member {self.sid} accepted up to {index} in {ballot:#x}, but recovers with"
                f" {acceptor.log.last} in {acceptor.accepted:#x}"
            )
        if acceptor.log.last < promises.chosen:
            world.report_violation(
                f"durability: member {self.sid} had chosen entries up to {promises.chosen}, but recovers with "
                f"{acceptor.log.last}"
            )
        for index in range(max(acceptor.log.base, promises.chosen - 20) + 1, promises.chosen + 1):
            known = world.chosen.get(index)
            if known is not None and acceptor.log.between(index, index)[0].payload != known:
                world.report_violation(
                    f"durability: member {self.sid} recovers an entry at {index} that was not chosen"
                )
        promises.acceptor, promises.journal = acceptor, group.peer.announced[self.sid].journal
        # Durable entries stay durable. Recovered entries beyond them may be only in the page cache.
        promises.durable = min(promises.durable, acceptor.log.last)


class _Observer:
    """Reports to the checker what a group's core sends, and what it knows to be durable."""

    def __init__(self, incarnation: HostIncarnation, group: Group) -> None:
        self._incarnation = incarnation
        self._promises = incarnation.world.promises[incarnation.sid]
        self._group = group
        self._drain, self._persisted, self._serve = group.drain, group.peer.persisted, group.serve
        self._unsynced: list[tuple[int, int]] = [(0, group.peer.acceptor.log.last)]
        group.drain = self.drain  # type: ignore[method-assign]  # observes the call
        group.peer.persisted = self.persisted  # type: ignore[method-assign]  # observes the call
        group.serve = self.serve  # type: ignore[method-assign]  # observes the call

    def drain(self) -> PaxosOutput:
        drained = self._drain()
        sniper = self._incarnation.world.snipers.get(self._incarnation.sid)
        if sniper is not None:
            sniper(drained, self._promises)
        recently_sent = self._incarnation.world.recently_sent.get(self._incarnation.sid)
        if recently_sent is not None:
            recently_sent += [(to, message) for to, sent in drained.messages.items() for message in sent]
        promises = self._promises
        promised = promises.promised
        if drained.writes:
            for write in drained.writes:
                if isinstance(write, AdoptLog):
                    # The entries on disk from this index on are about to be replaced.
                    kept = write.first - 1
                    self._unsynced = [(token, min(last, kept)) for token, last in self._unsynced]
                    promises.durable = min(promises.durable, kept)
            self._unsynced.append((drained.writes[-1].token, self._group.peer.acceptor.log.last))
        for messages in drained.messages.values():
            for message in messages:
                if isinstance(message, Promise):
                    promises.promised = max(promises.promised, message.ballot)
                elif isinstance(message, Accepted):
                    if message.ballot < promised:
                        self._incarnation.world.report_violation(
                            f"acceptors: member {self._incarnation.sid} accepts in {message.ballot:#x} after it "
                            f"promised {promised:#x}"
                        )
                    promises.promised = max(promises.promised, message.ballot)
                    promises.accepted = max(promises.accepted, (message.ballot, message.last))
        return drained

    def persisted(self, token: int) -> None:
        while self._unsynced and self._unsynced[0][0] <= token:
            self._promises.durable = self._unsynced.pop(0)[1]
        promises = self._promises
        promises.chosen = max(promises.chosen, min(promises.durable, self._group.peer.acceptor.log.decided))
        self._persisted(token)

    def serve(self, sid: int, body: bytes) -> None:
        _, offset = REQUEST.unpack(body)
        if offset:
            self._incarnation.world.probe("snapshot sent in pieces")
        self._serve(sid, body)


class World(Cluster[HostIncarnation, SuperblockVolumes]):
    """A cluster whose members form a Paxos group."""

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        super().__init__(seed, options, keep_trace, options["election_timeout"])
        self.network.formatters[PORT] = paxos_formatters
        self.first = tuple(range(1, options["members"] + 1))
        self.sids = tuple(range(1, options["members"] + SPARE_MEMBERS + 1))
        self.started = set(self.first)
        """The members that exist, running or not."""
        self.chosen: dict[int, bytes] = {}
        self.newest = 0
        """The highest index that any member has applied."""
        self.leaders: dict[int, int] = {}
        self.promises = {sid: AcceptorPromises() for sid in self.sids}
        self.unmounted: dict[int, list[AcceptorPromises]] = {sid: [] for sid in self.sids}
        """The state on each member's other disks."""
        self.snipers: dict[int, Callable[[PaxosOutput, AcceptorPromises], None]] = {}
        """For each member, a callback that sees its next writes and messages, to inject a fault at that moment."""
        self.recently_sent: dict[int, deque[SentMessage]] = {}
        """The most recent messages of the faulty peer, which it uses for forgeries."""
        self.on_next_start: dict[int, Callable[[], None]] = {}
        """For each member, a callback for its next start."""
        self.callers: dict[str, None] = {}
        """In a traced run, the clients that have called a member's service directly."""
        self.stranded: dict[int, int] = {}
        """For each lease holder, the only member that it can reach."""
        self.forgetful = False
        """True once members have lost their disks (``amnesia``). The invariants of Paxos then no longer hold."""
        for sid in self.sids:
            machine = self.machine(f"m{sid}", f"10.0.0.{sid}", f"machine {sid}")
            files = VirtualFiles(RandomStream(seed, f"files {sid}"))
            disks = [
                VirtualDisk(self.scheduler, RandomStream(seed, f"disk {sid} {name}"), files, options["disk_latency"])
                for name in ("journal", "snapshots")
            ]
            stream = RandomStream(seed, f"watermark {sid}")
            self.register_member(sid, machine, SuperblockVolumes(machine, [files], disks, self.scheduler, stream))

    @property
    def member_ids(self) -> Sequence[int]:
        return sorted(self.started)

    def new_incarnation(self, sid: int, env: SimulatedEnvironment) -> HostIncarnation:
        return HostIncarnation(self, sid, env)

    def member(self, sid: int) -> PaxosMember:
        return PaxosMember(sid, {PEER: f"10.0.0.{sid}:{PORT}"})

    # ---- volumes

    def volumes(self, sid: int) -> list[VirtualFiles]:
        return [*self.disks[sid].files, self.disks[sid].superblock.files]

    def image(self, sid: int) -> Image:
        return copy.deepcopy([vars(files) for files in self.volumes(sid)])

    def mount(self, sid: int, image: Image) -> None:
        for files, state in zip(self.volumes(sid), image, strict=True):
            vars(files).update(state)

    # ---- incarnations

    def start(self, sid: int) -> None:
        if sid in self.started:
            super().start(sid)

    def kill(self, sid: int, powered: bool, reason: str = "killed") -> None:
        self.snipers.pop(sid, None)
        super().kill(sid, powered, reason)

    def stopped(self, incarnation: HostIncarnation, reason: str) -> None:
        if self.forgetful and "two histories" in reason:
            self.probe(CONFLICT)
            self.scheduler.after(0, self._stop, incarnation, reason)
        else:
            super().stopped(incarnation, reason)

    def host(self, sid: int) -> Host | None:
        incarnation = self.incarnations.get(sid)
        return None if incarnation is None else incarnation.host

    def service(self, sid: int) -> KvService | None:
        host = self.host(sid)
        if host is None:
            return None
        service = host.group.service
        assert isinstance(service, CheckedService)
        return service.service

    def enter(self, sid: int, call: Callable[..., None], *args: object, first: bool = False) -> None:
        """Run ``call`` in the member's process, if it has one.

        With ``first``, it precedes the events held by a pause.
        """
        incarnation = self.incarnations.get(sid)
        if incarnation is not None:
            machine = self.machines[sid]
            enter = machine.enter_first if first else machine.enter
            enter(incarnation.env, call, *args)

    def exchange(self, client: str, sid: int, request: str) -> Exchange:
        """Show a client's direct call of a member's service in the trace."""
        self.callers[client] = None
        return Exchange(self, client, self.machines[sid].name, request)

    def leader(self) -> int:
        """Return the member that leads with the highest ballot, or 0 if none leads."""
        leading = [
            (host.group.peer.acceptor.promised, sid)
            for sid, incarnation in self.incarnations.items()
            if (host := incarnation.host) is not None and host.group.leading
        ]
        return max(leading, default=(0, 0))[1]

    # ---- invariants

    def applied(self, sid: int, index: int, payload: bytes) -> None:
        if self.forgetful:
            return
        chosen = self.chosen
        known = chosen.get(index)
        if known is None:
            chosen[index] = payload
            self.newest = max(self.newest, index)
            self.commits += 1
            self._check_first_apply(sid, index, payload)
        elif known != payload:
            raise InvariantError(f"agreement: member {sid} applies a different entry at {index} than the others")
        self.note(kinds.COMMIT, sid, f"{index}")

    def _check_first_apply(self, sid: int, index: int, payload: bytes) -> None:
        host = self.host(sid)
        if host is None:
            return
        chosen = self.chosen
        sids = host.group.peer.acceptor.log.sids
        holders: set[tuple[int, int]] = set()
        for other, promises in self._disks():
            if promises.holds(index, payload):
                holders.add((other, promises.journal))
                if all(promises.holds(at, chosen[at]) for at in range(promises.chosen + 1, index) if at in chosen):
                    promises.chosen = max(promises.chosen, index)
        quorums = host.group.peer.settings.quorums
        if all(
            sum((member.sid, member.journal) in holders for member in members) < quorums(len(members))[1]
            for members in chain([host.group.peer.members], self._members_since(index))
        ):
            names = sorted(one for one, _ in holders)
            raise InvariantError(f"durability: member {sid} applies {index}, which {names} of {sids} have on disk")

    def _disks(self) -> Iterator[tuple[int, AcceptorPromises]]:
        for sid, promises in self.promises.items():
            for one in (promises, *self.unmounted[sid]):
                yield sid, one

    def _members_since(self, index: int) -> Iterator[Members]:
        """Yield every membership in any member's log since the entry before ``index``. One of them chose the entry."""
        for _, promises in self._disks():
            acceptor = promises.acceptor
            if acceptor is not None:
                log = acceptor.log
                for at in range(max(index - 1, log.base), log.last + 1):
                    yield log.members_of(at)

    def role(self, sid: int, leader: int, leading: bool) -> None:
        host = self.host(sid)
        self.note(kinds.ROLE, sid, f"{'leads' if leading else f'follows {leader}' if leader else 'looks'}")
        if leading and host is not None and not self.forgetful:
            self.probe("leads")
            ballot = host.group.peer.acceptor.promised
            other = self.leaders.setdefault(ballot, sid)
            if other != sid:
                raise InvariantError(f"leadership: members {other} and {sid} lead in ballot {ballot:#x}")
            self._check_no_other_lease(sid, ballot)

    def _check_no_other_lease(self, sid: int, ballot: int) -> None:
        for other, incarnation in self.incarnations.items():
            leader = incarnation.host.group.peer.leader if incarnation.host is not None and other != sid else None
            if (
                self.options["lease"]
                and leader is not None
                and leader.ballot < ballot
                and leader.leased(incarnation.env.now())
            ):
                raise InvariantError(f"leases: member {sid} leads while member {other} still has a lease")

    # ---- the checker's own reads

    def check_read(self, sid: int, first: bool = False) -> None:
        """Read at this member, and check that the result is not stale. ``first`` is as for ``enter``."""
        incarnation = self.incarnations.get(sid)
        if incarnation is not None:
            self.enter(sid, self._check_read, incarnation, self.newest, first=first)

    def _check_read(self, incarnation: HostIncarnation, newest: int) -> None:
        if incarnation.host is not None:
            service = incarnation.host.group.service
            assert isinstance(service, CheckedService)
            service.service.read(lambda ready: self._on_checked_read(incarnation, newest, ready))

    def _on_checked_read(self, incarnation: HostIncarnation, newest: int, ready: bool) -> None:
        assert incarnation.host is not None
        self.probe(f"spied: {ready}")
        applied = incarnation.host.group.applied
        if ready and applied < newest:
            raise InvariantError(
                f"reads: member {incarnation.sid} serves a read at index {applied}, but {newest} "
                "was applied before the request"
            )

    # ---- group state

    def check_no_absurd_state(self) -> None:
        """Check that forged messages left no number on any disk that correct members cannot continue from."""
        for sid, incarnation in self.incarnations.items():
            if incarnation.host is not None:
                acceptor = incarnation.host.group.peer.acceptor
                if round_of(acceptor.promised) > ROUNDS_MAX or acceptor.log.last > self.newest + ENTRIES_MAX:
                    self.report_violation(
                        f"lies: member {sid} has promised {acceptor.promised:#x} and holds {acceptor.log.last} entries"
                    )

    def converged(self, sids: tuple[int, ...]) -> bool:
        """Return whether there is a leader, and its members among ``sids`` are ready and have applied the whole log."""
        leader = self.host(self.leader())
        if leader is None:
            return False
        log = leader.group.peer.acceptor.log
        for sid in log.sids:
            if sid not in sids:
                continue
            host = self.host(sid)
            if host is None or not host.ready or host.group.applied != leader.group.applied or log.last != log.decided:
                return False
        return True

    def compare_states(self, sids: tuple[int, ...]) -> None:
        """Check that members that applied the same entries have the same state."""
        leader = self.service(self.leader())
        assert leader is not None
        for sid in sids:
            service = self.service(sid)
            if service is None or service.replica.applied != leader.replica.applied:
                continue
            if digest_of(service.machine) != digest_of(leader.machine):
                self.report_violation(f"state agreement: members {sid} and {self.leader()} differ")


def _noop() -> None:
    """Do nothing."""
