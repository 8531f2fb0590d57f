"""Test drivers for one Paxos member, which has sid 1. The test plays the other members.

:class:`Solo` is a core. :class:`Node` is a host with a journal and snapshots. Random faults are covered by
``group`` and tests/servers/simulation.
"""

from collections.abc import Callable, Hashable, Iterator, Sequence
from random import Random
from typing import Any
from unittest.mock import Mock

from tests.support.clock import Clock

from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.scheduler import RandomStream, Scheduler
from quorate.common import disk as disks
from quorate.common.environment import Handler, Listener
from quorate.common.time_units import MILLISECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.paxos import journal, snapshot_transfer, snapshots, wire
from quorate.servers.consensus.paxos.group import Limits
from quorate.servers.consensus.paxos.host import Host, HostSettings
from quorate.servers.consensus.paxos.members import PEER, Members, PaxosMember, pack
from quorate.servers.consensus.paxos.messages import (
    Accepted,
    AcceptSync,
    Behind,
    Entries,
    Event,
    Kind,
    Message,
    PaxosEntry,
    Prepare,
    Probe,
    ProbeReply,
    Promise,
    Write,
    ballot_of,
    proposer_of,
)
from quorate.servers.consensus.paxos.peer import PaxosPeer
from quorate.servers.consensus.paxos.settings import PaxosSettings
from quorate.servers.consensus.state_machine import Restorer

OLD, NEW, NEWER = ballot_of(1, 2), ballot_of(2, 3), ballot_of(3, 2)
"""Three ballots of other members, in increasing order."""
NOOP = PaxosEntry(Kind.NOOP, b"")
LEASE = 200 * MILLISECOND


def commands(letters: str) -> Entries:
    """Return one command for each letter."""
    return tuple(PaxosEntry(Kind.COMMAND, letter.encode()) for letter in letters)


def members(*sids: int) -> Members:
    return tuple(PaxosMember(sid, {PEER: f"10.0.0.{sid}:7000"}) for sid in sids)


def configuration(*sids: int) -> PaxosEntry:
    return PaxosEntry(Kind.MEMBERS, pack(members(*sids)))


def only[Item](kind: type[Item], items: Sequence[object]) -> list[Item]:
    return [item for item in items if isinstance(item, kind)]


class Solo:
    """One core, by default connected to members 2 to 5. Its output collects in ``writes``, ``events`` and ``sent``."""

    def __init__(
        self,
        size: int = 3,
        *,
        lease: int = 0,
        accept_quorum: int = 0,
        accepted: int = 0,
        eager: bool = False,
        eager_first: bool = False,
        adopts_best_log: bool = False,
        connected: Sequence[int] = (2, 3, 4, 5),
        **recovered: Any,
    ) -> None:
        """Start the core. ``recovered`` has further arguments of ``PaxosPeer``."""
        self.now = 1000 * MILLISECOND
        sids = tuple(range(1, size + 1))
        settings = PaxosSettings(
            1,
            sids,
            lease=lease,
            accept_quorum=accept_quorum,
            clock_error=10_000,
            eager=eager,
            eager_first=eager_first,
            adopts_best_log=adopts_best_log,
        )
        recovered.setdefault("promised", accepted)
        self.peer = PaxosPeer(settings, self.now, Random(1), accepted=accepted, members=members(*sids), **recovered)
        self.log = self.peer.acceptor.log
        self.writes: list[Write] = []
        self.events: list[Event] = []
        self.sent: dict[int, list[Message]] = {}
        for sid in connected:
            self.peer.connected(sid)

    def drain(self) -> None:
        drained = self.peer.drain()
        self.writes += drained.writes
        self.events += drained.events
        for sid, messages in drained.messages.items():
            self.sent.setdefault(sid, []).extend(messages)

    def receive(self, sender: int, *messages: Message) -> None:
        for message in messages:
            self.peer.receive(sender, message)
        self.drain()

    def tick(self, nanoseconds: int) -> None:
        self.now += nanoseconds
        self.peer.tick(self.now)
        self.drain()

    def wait(self, milliseconds: int) -> None:
        """Advance the clock from one deadline to the next."""
        end = self.now + milliseconds * MILLISECOND
        while self.peer.deadline() < end:
            assert self.peer.deadline() > self.now, "the deadline must advance"
            self.tick(self.peer.deadline() - self.now)
        self.tick(end - self.now)

    def persist(self, count: int | None = None) -> list[Write]:
        """Complete and return the next ``count`` writes, by default all that are pending."""
        self.drain()
        done = self.writes[:count]
        del self.writes[:count]
        for write in done:
            self.peer.persisted(write.token)
        self.drain()
        return done

    def take(self, sid: int) -> list[Message]:
        return self.sent.pop(sid, [])

    def reconnect(self, sid: int) -> None:
        self.peer.disconnected(sid)
        self.sent.pop(sid, None)
        self.peer.connected(sid)
        self.drain()

    def propose(self, letters: str) -> None:
        for letter in letters:
            self.peer.propose(letter.encode())
        self.drain()

    def read(self, key: Hashable) -> None:
        self.peer.read(key)
        self.drain()

    def campaign(self) -> int:
        """Start phase 1 after an election timeout, and return the ballot. The own promise is not durable yet."""
        self.tick(self.peer.deadline() - self.now)
        ballot = only(Probe, self.sent[2])[-1].ballot
        for sid in self.log.sids[1:]:
            self.receive(sid, ProbeReply(ballot, True, 0))
        assert self.peer.leader is not None
        return ballot

    def establish(self, *followers: int) -> int:
        """Finish phase 1 with followers that have empty logs, and return the ballot. No entry of it is chosen yet."""
        ballot = self.campaign()
        self.persist()
        for sid in followers:
            self.receive(sid, Promise(ballot, 0, 0, 0, 1, ()))
        self.persist()
        self.sent.clear()
        return ballot

    def lead(self, *followers: int) -> int:
        """Become a leader that accepts commands, and return the ballot."""
        ballot = self.establish(*followers)
        for sid in followers:
            self.receive(sid, Accepted(ballot, self.log.last))
        assert self.peer.leading
        self.sent.clear()
        self.events.clear()
        return ballot


class ManualDisk(VirtualDisk):
    """A virtual disk that works only during :meth:`work`, and not while it is ``held``."""

    def __init__(self, files: VirtualFiles | None = None) -> None:
        self.scheduler = Scheduler()
        self.held = False
        files = files or VirtualFiles(RandomStream(1, "files"))
        super().__init__(self.scheduler, RandomStream(1, "disk"), files, MILLISECOND)
        self.open(lambda call: call())

    def work(self) -> bool:
        """Complete all operations. Return whether there were any."""
        before = self.scheduler.events
        while not self.held and self.scheduler.step():
            pass
        return self.scheduler.events > before


def after_power_loss(files: VirtualFiles) -> VirtualFiles:
    """Return a copy of ``files`` without any change that was not synced."""
    durable, copy = files.durable(), VirtualFiles(RandomStream(1, "files"))
    for folder in ("", journal.FOLDER, snapshots.FOLDER):
        if folder in files.folders:
            copy.make_folder(folder)
            for name in durable.list(folder):
                path = f"{folder}/{name}".lstrip("/")
                if path not in files.folders:
                    copy.execute(disks.Write(path, 0, [durable.read(path)]))
                    copy.sync(path)
            copy.sync(folder)
    return copy


def snapshot_file(index: int, state: str, configured: Members) -> bytes:
    """Return the file of a snapshot of :class:`Letters`."""
    clock, disk = Clock(), ManualDisk()
    disk.make_folder(snapshots.FOLDER)
    pieces = iter([letter.encode() for letter in state])
    snapshots.Writer(clock, disk, index, configured, pieces, set, lambda error: None)
    while disk.work():
        clock.go()
    return disk.read(snapshots.path_of(index))


class Letters:
    """A service whose state is the concatenation of its commands. It is also its own restorer."""

    def __init__(self) -> None:
        self.state = ""
        self.indices: list[int] = []
        self.roles: list[tuple[int, bool, str]] = []
        """The leader, whether this member leads, and the state, at each change of role."""
        self.reads: dict[Hashable, str | None] = {}
        """The state that each read saw, or None if it failed."""
        self.finished = False

    def check(self, payload: bytes) -> None:
        if not payload.isalpha():
            raise RemoteProtocolError(f"{payload!r} is not a letter")

    def apply(self, index: int, payload: bytes) -> None:
        self.feed(payload)
        self.indices.append(index)

    def role_changed(self, leader: int, leading: bool) -> None:
        self.roles.append((leader, leading, self.state))

    def read_ready(self, key: Hashable) -> None:
        self.reads[key] = self.state

    def read_failed(self, key: Hashable) -> None:
        self.reads[key] = None

    def flush(self) -> None:
        """Do nothing: there are no clients."""

    def snapshot(self) -> Iterator[bytes]:
        return iter([letter.encode() for letter in self.state])

    def restorer(self) -> Restorer:
        return Letters()

    def feed(self, piece: bytes) -> None:
        self.state += piece.decode()

    def assemble(self) -> tuple[()]:
        return ()

    def finish(self) -> None:
        self.finished = True

    def adopt(self, restorer: Restorer) -> None:
        assert isinstance(restorer, Letters)
        assert restorer.finished
        self.state = restorer.state


class _Environment(Clock):
    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> Listener:
        return Mock()


class Node:
    """One host of a group of three, with separate disks for the journal and the snapshots.

    Its messages collect in ``sent``, and the reasons why it has stopped in ``failures``.
    """

    def __init__(
        self,
        files: VirtualFiles | None = None,
        *,
        lease: int = 0,
        hold_snapshots: bool = False,
        segment: int = 64 << 20,
        **limits: int,
    ) -> None:
        """Recover from ``files`` and start. ``limits`` has the arguments of ``Limits``."""
        self.clock = _Environment()
        self.journal_disk = ManualDisk(files)
        self.files = self.journal_disk.files
        self.snapshot_disk = ManualDisk(self.files)
        self.snapshot_disk.held = hold_snapshots
        self.service = Letters()
        self.sent: dict[int, list[Message]] = {}
        self.failures: list[str] = []
        self._items: dict[tuple[int, int], list[bytes]] = {}
        self._limits = limits | {"segment": segment}
        settings = HostSettings(
            1, members(1, 2, 3), ("", 7000), lease=lease, limits=Limits(**limits), segment=segment, preallocate=0
        )
        self.host = Host(
            self.clock, self.journal_disk, self.snapshot_disk, settings, lambda *_, **__: self.service, self._failed
        )
        self.host.links.send = self._send  # type: ignore[method-assign]  # the test replaces the network
        self.group = self.host.group
        self.log = self.group.peer.acceptor.log
        self.host.start()
        self.run()
        for sid in (2, 3, 4):
            self.host.link_up(sid)
        self.sent.clear()

    def _failed(self, reason: str) -> None:
        self.failures.append(reason)

    def _send(self, sid: int, frame: bytes) -> None:
        sent = self.sent.setdefault(sid, [])
        for kind, body in wire.items(frame[4:]):
            if kind < wire.SNAPSHOT_REQUEST:
                sent.append(wire.unpack(kind, body))
            else:
                self._items.setdefault((sid, kind), []).append(body)

    def run(self, milliseconds: int = 0) -> None:
        """Advance the clock, and then run until the host and its disks are idle."""
        self.clock.go(milliseconds)
        while self.journal_disk.work() | self.snapshot_disk.work():
            self.clock.go()

    def deliver(self, sender: int, *items: list[bytes]) -> None:
        """Deliver packed items in one frame, without a drain."""
        self.host.received(sender, b"".join(piece for item in items for piece in item))

    def receive(self, sender: int, *messages: Message) -> None:
        self.deliver(sender, *[wire.pack(message) for message in messages])
        self.run()

    def take(self, sid: int) -> list[Message]:
        return self.sent.pop(sid, [])

    def take_items(self, sid: int, kind: int) -> list[bytes]:
        """Return the bodies of the items for member ``sid`` that are not messages of the core."""
        return self._items.pop((sid, kind), [])

    def receive_item(self, sender: int, kind: int, body: bytes) -> None:
        self.deliver(sender, wire.pack_item(kind, [body]))
        self.run()

    def restarted(self, hold_snapshots: bool = False) -> Node:
        """Return the node that starts after a power loss."""
        return Node(after_power_loss(self.files), hold_snapshots=hold_snapshots, **self._limits)

    def follow(self, ballot: int, entries: Entries, decided: int) -> None:
        """Promise ``ballot``, and accept ``entries`` as the whole log."""
        self.receive(proposer_of(ballot), Prepare(ballot, 0, 0, 0))
        self.receive(proposer_of(ballot), AcceptSync(ballot, 1, entries, decided))

    def establish(self) -> int:
        """Finish phase 1 with the support of members 2 and 3, and return the ballot."""
        while not (probes := only(Probe, self.take(2))):
            self.run(100)
        ballot = probes[0].ballot
        for message in (ProbeReply(ballot, True, 0), Promise(ballot, 0, 0, 0, 1, ())):
            self.receive(2, message)
            self.receive(3, message)
        return ballot

    def lead(self) -> int:
        """Become a leader that accepts commands, and return the ballot."""
        ballot = self.establish()
        self.receive(2, Accepted(ballot, self.log.last))
        assert self.group.leading
        self.sent.clear()
        return ballot

    def download(self, ballot: int, index: int, file: bytes) -> None:
        """Receive ``file``, the snapshot at ``index``, from the leader of ``ballot``."""
        self.receive(proposer_of(ballot), Prepare(ballot, 0, 0, 0), Behind(ballot, index))
        self.deliver(proposer_of(ballot), chunk(index, file))
        self.run()


def chunk(index: int, file: bytes) -> list[bytes]:
    """Return the item that carries a whole snapshot."""
    return wire.pack_item(wire.SNAPSHOT_CHUNK, [snapshot_transfer.CHUNK.pack(index, len(file), 0), file])
