"""Snapshot files on a virtual disk: the installation of a download, and the cleanup at a restart."""

from collections.abc import Callable
from unittest.mock import MagicMock, Mock
from zlib import crc32

import pytest
from tests.servers.unit.consensus.paxos.harness import Letters, ManualDisk
from tests.support.clock import Clock

from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.scheduler import RandomStream, Scheduler
from quorate.common.disk import Operation, Rename, Sync, Write
from quorate.common.time_units import MILLISECOND
from quorate.errors import CorruptionError, QuorateError, StorageError, UsageError
from quorate.servers.consensus.paxos import snapshots
from quorate.servers.consensus.paxos.group import Group, Limits
from quorate.servers.consensus.paxos.members import PaxosMember
from quorate.servers.consensus.paxos.messages import Lagging
from quorate.servers.consensus.paxos.snapshot_transfer import CHUNK
from quorate.servers.consensus.terms import Term

INDEX = 7
FOLDER = snapshots.FOLDER


class Member:
    """A real group and a virtual disk. The host, the core and the service are mocks."""

    def __init__(self, seed: int = 1) -> None:
        self.scheduler = scheduler = Scheduler()
        self.files = VirtualFiles(RandomStream(seed, "files"))
        self.disk = VirtualDisk(scheduler, RandomStream(seed, "disk"), self.files, MILLISECOND)
        self.disk.open(lambda call: call())
        self.disk.make_folder(FOLDER)
        self.env = Mock(
            now=lambda: scheduler.now,
            wall_ms=lambda: 0,
            call_at=scheduler.at,
            call_soon=lambda call: scheduler.after(0, call),
        )
        self.host, self.peer = Mock(env=self.env, snapshot_disk=self.disk), Mock()
        self.host.in_conflict.return_value = False
        self.peer.acceptor.log.decided = 0
        self.group = Group(self.host, Limits(), "")
        self.group.peer, self.group.service = self.peer, MagicMock()

    def until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            assert self.scheduler.step()

    def settle(self) -> None:
        while self.scheduler.step():
            pass

    def lose_power_after(self, name: str) -> None:
        """Cut the power at the first disk step whose name starts with ``name``."""
        self.disk.on_step = lambda step: self.disk.crash(power_lost=True) if step.startswith(name) else None

    def receive(self, source: int, index: int) -> None:
        """Report that the member lags behind ``source``, and deliver that member's snapshot in one chunk."""
        data = snapshot_bytes(index)
        self.group.handle([Lagging(source)])
        self.group.chunk(source, CHUNK.pack(index, len(data), 0) + data)

    def until_reading(self) -> None:
        """Run until the download is complete and its header is read, but none of its pieces."""
        service = self.group.service
        assert isinstance(service, Mock)
        self.until(lambda: service.restorer.called)


def snapshot_bytes(index: int) -> bytes:
    writer = Member()
    pieces = iter([b"piece of %d" % index] * 3)
    snapshots.Writer(writer.env, writer.disk, index, (PaxosMember(1, {}),), pieces, set, Mock())
    writer.settle()
    return writer.disk.read(snapshots.path_of(index))


def test_complete_download_is_installed_before_another_one_starts() -> None:
    """Both downloads would use the same file."""
    member = Member()
    member.receive(2, INDEX)
    member.until_reading()
    member.receive(3, INDEX + 1)
    member.settle()
    assert [call.args[0] for call in member.host.send_item.call_args_list] == [2]
    assert member.group.applied == INDEX
    assert member.disk.read(snapshots.path_of(INDEX)) == snapshot_bytes(INDEX)


@pytest.mark.parametrize("part", ["header", "piece"])
def test_member_stops_if_it_cannot_read_a_download(part: str) -> None:
    member = Member()
    member.receive(2, INDEX)
    if part == "piece":
        member.until_reading()
    member.files.reads_to_fail = 1
    member.settle()
    (failure,) = member.host.failed.call_args_list
    assert failure.args[0].startswith("the disk failed: ")
    assert member.group.applied == 0


@pytest.mark.parametrize("has_older", [False, True])
def test_cleanup_makes_the_newest_snapshot_durable_before_it_removes_another(has_older: bool) -> None:
    """The previous process was killed between the rename of the newest snapshot and the fsync of the directory."""
    old, new, temporary = snapshots.path_of(1), snapshots.path_of(2), snapshots.DOWNLOAD
    for seed in range(20):  # A power failure keeps unsynced changes at random.
        member = Member(seed)
        older: list[Operation] = [Write(old, 0, [b"old"]), Sync(old), Sync(FOLDER)] if has_older else []
        for operation in (*older, Write(temporary, 0, [b"new"]), Sync(temporary), Rename(temporary, new)):
            member.files.execute(operation)
        member.lose_power_after("removed")
        snapshots.clean(member.disk, Mock())
        member.settle()
        member.disk.crash(power_lost=True)
        assert member.disk.read(new) == b"new"


def test_cleanup_removes_only_its_own_files() -> None:
    member, foreign = Member(0), f"{FOLDER}/backup.tar"
    for path in (foreign, snapshots.DOWNLOAD, f"{FOLDER}/writing"):
        member.files.execute(Write(path, 0, [b"data"]))
    snapshots.clean(member.disk, Mock())
    member.settle()
    assert member.disk.list(FOLDER) == ["backup.tar"]


def reader_of(data: bytes) -> snapshots.Reader:
    disk = ManualDisk()
    disk.files.execute(Write("snapshot", 0, [data]))
    return snapshots.Reader(disk, "snapshot")


@pytest.mark.parametrize(
    ("offset", "byte", "error", "problem"),
    [
        (0, b"X", UsageError, "is not a snapshot"),
        (11, b"\2", UsageError, "a snapshot of format 2"),
        (11, b"\7", UsageError, "has format version 7"),
        (27, b"\0", CorruptionError, "invalid member list"),
        (38, b"\x7f", CorruptionError, "expected at most 16777216"),
    ],
)
def test_snapshot_of_another_format_is_refused_although_its_header_checksum_is_valid(
    offset: int, byte: bytes, error: type[QuorateError], problem: str
) -> None:
    data = bytearray(snapshot_bytes(INDEX))
    data[offset : offset + 1] = byte
    data[34:38] = crc32(data[:34]).to_bytes(4)
    with pytest.raises(error, match=problem):
        list(reader_of(bytes(data)).feed(Letters()))


def test_large_snapshot_is_written_and_read_in_steps() -> None:
    clock, disk = Clock(), ManualDisk()
    disk.make_folder(FOLDER)
    terms = (Term(1, 2, 3, 4, (5,)),)
    pieces = iter([b"x" * 200_000] * 3)
    snapshots.Writer(clock, disk, INDEX, (), pieces, set, lambda error: None, terms=terms)
    steps = 0
    while disk.work():
        clock.go()
        steps += 1
    assert steps == 3, "the header, two pieces, and the rest"
    reader = snapshots.Reader(disk, snapshots.path_of(INDEX))
    restorer = Mock(assemble=lambda: [None, None])
    assert (len(list(reader.feed(restorer))), reader.terms) == (5, terms)


def test_snapshot_that_cannot_be_written_fails_at_once() -> None:
    disk = ManualDisk()
    disk.make_folder(FOLDER)
    disk.files.full = True
    errors: list[StorageError | None] = []
    snapshots.Writer(Clock(), disk, INDEX, (), iter([b"x"]), set, errors.append)
    disk.work()
    assert [isinstance(error, StorageError) for error in errors] == [True]
