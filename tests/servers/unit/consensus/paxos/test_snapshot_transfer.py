"""Snapshot transfer: which snapshots are retained for other members, and which chunks are served."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from struct import pack, unpack_from

import pytest
from tests.servers.unit.consensus.paxos.harness import ManualDisk

from quorate.errors import RemoteProtocolError, StorageError
from quorate.runtime.disk.file_disk import FileDisk
from quorate.servers.consensus.paxos import snapshot_transfer, snapshots


def with_files(
    tmp_path: Path, indices: list[int], work: Callable[[FileDisk], None], kind: type[FileDisk] = FileDisk
) -> None:
    """Run ``work`` on a disk with these snapshots. Each contains its index as text, ten times."""

    loop = asyncio.new_event_loop()
    disk = kind(str(tmp_path), loop)
    disk.make_folder(snapshots.FOLDER)
    for index in indices:
        (tmp_path / snapshots.path_of(index)).write_bytes(b"%04d" % index * 10)
    try:
        work(disk)
    finally:
        disk.close()
        loop.close()


def served(disk: FileDisk, index: int, offset: int, base: int = 0) -> tuple[int, int, int, bytes]:
    """Return the index, size, offset and data of the served chunk."""
    chunks: list[list[bytes] | StorageError] = []
    header = snapshot_transfer.serve(disk, snapshot_transfer.REQUEST.pack(index, offset), 8, base, chunks.append)
    while not chunks:
        disk._loop.run_until_complete(asyncio.sleep(0))
    (pieces,) = chunks
    if isinstance(pieces, StorageError):
        raise pieces
    chunk = b"".join(pieces)
    found: tuple[int, int, int] = unpack_from(">QQQ", chunk)
    assert header == found[:2]
    return *found, chunk[24:]


def test_serves_requested_or_newest_snapshot(tmp_path: Path) -> None:
    def work(disk: FileDisk) -> None:
        assert served(disk, 0, 0) == (9, 40, 0, b"00090009")
        assert served(disk, 9, 36) == (9, 40, 36, b"0009")
        assert served(disk, 5, 4) == (5, 40, 4, b"00050005")
        assert served(disk, 5, 40) == (5, 40, 40, b"")
        # The requested snapshot was removed, or the log does not continue from it.
        assert served(disk, 4, 16) == (9, 40, 0, b"00090009")
        assert served(disk, 5, 4, base=6) == (9, 40, 0, b"00090009")
        with pytest.raises(RemoteProtocolError, match="offset 41 of a snapshot of 40 bytes"):
            served(disk, 5, 41)
        with pytest.raises(RemoteProtocolError, match="3 bytes"):
            snapshot_transfer.serve(disk, b"abc", 8, 0, print)

    with_files(tmp_path, [5, 9], work)
    with_files(tmp_path / "empty", [], _nothing)


def _nothing(disk: FileDisk) -> None:
    assert served(disk, 7, 3) == (0, 0, 0, b"")


def test_concurrently_removed_snapshot_falls_back_to_newest(tmp_path: Path) -> None:
    """The disk thread removes the snapshot after it was listed."""

    class Overtaken(FileDisk):
        def list(self, folder: str) -> list[str]:
            found = super().list(folder)
            (tmp_path / snapshots.path_of(9)).write_bytes(b"0009" * 10)
            (tmp_path / snapshots.path_of(5)).unlink(missing_ok=True)
            return found

    def work(disk: FileDisk) -> None:
        assert served(disk, 5, 8) == (9, 40, 0, b"00090009")

    with_files(tmp_path, [5], work, Overtaken)


def test_unreadable_snapshot_is_an_error(tmp_path: Path) -> None:
    def work(disk: FileDisk) -> None:
        (tmp_path / snapshots.path_of(7)).mkdir()
        with pytest.raises(StorageError, match="snapshot-0000000000000007"):
            served(disk, 7, 0)

    with_files(tmp_path, [5], work)


def test_holds_expire_and_renew() -> None:
    holds = snapshot_transfer.SnapshotHolds(800)
    assert holds.indices(0) == set()
    holds.hold(2, 50, 200, now=0, logged=0)
    holds.hold(3, 70, 200, now=0, logged=500)
    assert holds.indices(900) == {50, 70}
    assert not holds.expire(now=50, timeout=10)
    holds.hold(2, 50, 200, now=45, logged=900)
    assert holds.expire(now=51, timeout=10)
    assert holds.indices(900) == {50}
    # A transfer that restarts gets a fresh allowance.
    holds.hold(2, 80, 200, now=60, logged=900)
    assert holds.indices(1900) == {80}


def test_hold_is_released_when_log_outgrows_transfer(caplog: pytest.LogCaptureFixture) -> None:
    holds = snapshot_transfer.SnapshotHolds(800)
    holds.hold(2, 50, 200, now=0, logged=0)
    holds.hold(2, 50, 200, now=1, logged=900)
    assert holds.indices(1000) == {50}
    assert holds.indices(1001) == set()
    # Further requests do not renew the hold, although the file may still exist for a moment.
    holds.hold(2, 50, 200, now=2, logged=1001)
    assert holds.indices(1001) == set()
    assert not caplog.text
    holds.hold(2, 80, 200, now=3, logged=1001)
    assert holds.indices(2001) == {80}
    assert "member 2 fetches a snapshot more slowly than the log grows" in caplog.text


def test_retained_log_must_fit_in_one_message() -> None:
    holds = snapshot_transfer.SnapshotHolds(800)
    holds.hold(2, 80, 1 << 40, now=0, logged=0)
    assert holds.indices(snapshot_transfer.HELD_MAX) == {80}
    assert holds.indices(snapshot_transfer.HELD_MAX + 1) == set()


def test_receiver_keeps_requesting_to_renew_hold(tmp_path: Path) -> None:
    async def main() -> None:
        disk = FileDisk(str(tmp_path), asyncio.get_running_loop())
        disk.make_folder(snapshots.FOLDER)
        requests: list[tuple[int, ...]] = []
        completed = asyncio.Event()

        def send_request(source: int, body: bytes) -> None:
            requests.append((source, *snapshot_transfer.REQUEST.unpack(body)))

        def failed(error: StorageError) -> None:
            raise error

        incoming = snapshot_transfer.SnapshotDownload(disk, 3, send_request, lambda path: completed.set(), failed)
        incoming.request()
        incoming.chunk(3, pack(">QQQ", 9, 4, 0) + b"0009")
        await completed.wait()
        incoming.request()
        # No data remains.
        incoming.chunk(3, pack(">QQQ", 9, 4, 4))
        assert requests == [(3, 0, 0), (3, 9, 4)]
        incoming.end()
        disk.close()

    asyncio.run(main())


class Download:
    """A download from member 3 to a virtual disk."""

    def __init__(self) -> None:
        self.disk = ManualDisk()
        self.disk.make_folder(snapshots.FOLDER)
        self.requests: list[tuple[int, ...]] = []
        self.results: list[bytes | StorageError] = []
        self.download = snapshot_transfer.SnapshotDownload(
            self.disk,
            3,
            lambda source, body: self.requests.append(snapshot_transfer.REQUEST.unpack(body)),
            lambda path: self.results.append(self.disk.read(path)),
            self.results.append,
        )

    def receive(self, index: int, size: int, offset: int, data: bytes, sender: int = 3) -> None:
        self.download.chunk(sender, snapshot_transfer.CHUNK.pack(index, size, offset) + data)
        self.disk.work()


def test_download_takes_only_the_next_chunk_of_its_source() -> None:
    member = Download()
    member.receive(9, 4, 0, b"ab")
    member.receive(9, 4, 0, b"ab")
    member.receive(9, 4, 3, b"x")
    member.receive(9, 4, 2, b"xx", sender=2)
    member.receive(8, 4, 2, b"xx")
    member.receive(0, 0, 0, b"")
    member.receive(9, 4, 2, b"cd")
    member.receive(10, 1, 0, b"x")
    assert (member.requests, member.results) == ([(9, 2)], [b"abcd"])


def test_download_starts_again_with_a_newer_snapshot() -> None:
    member = Download()
    member.receive(9, 4, 0, b"abc")
    member.receive(10, 2, 0, b"xy")
    assert member.results == [b"xy"]


def test_download_neither_requests_nor_takes_a_chunk_during_a_write() -> None:
    member = Download()
    member.disk.held = True
    for _ in range(2):
        member.receive(9, 4, 0, b"ab")
        member.download.request()
    member.disk.work()
    member.disk.held = False
    member.disk.work()
    assert (member.requests, member.results) == ([(9, 2)], [])


def test_cancelled_download_does_not_complete() -> None:
    member = Download()
    member.disk.held = True
    member.receive(9, 2, 0, b"ab")
    member.download.end()
    member.disk.held = False
    member.disk.work()
    member.download.request()
    assert (member.requests, member.results) == ([], [])


def test_download_that_cannot_be_written_fails() -> None:
    member = Download()
    member.receive(9, 4, 0, b"ab")
    member.disk.files.full = True
    member.receive(9, 4, 2, b"cd")
    assert [isinstance(result, StorageError) for result in member.results] == [True]


@pytest.mark.parametrize(
    ("index", "size", "offset", "data", "problem"),
    [
        (9, 5, 2, b"c", "announced as 4"),
        (9, 4, 2, b"cde", "3 bytes at 2"),
        (9, 4, 2, b"", "0 bytes at 2"),
        (10, 1 << 62, 0, b"a", "the disk has room for"),
    ],
)
def test_chunk_that_does_not_fit_is_a_protocol_error(
    index: int, size: int, offset: int, data: bytes, problem: str
) -> None:
    member = Download()
    member.receive(9, 4, 0, b"ab")
    with pytest.raises(RemoteProtocolError, match=problem):
        member.receive(index, size, offset, data)


def test_chunk_without_a_header_is_a_protocol_error() -> None:
    with pytest.raises(RemoteProtocolError, match="in 23 bytes"):
        Download().download.chunk(3, bytes(23))
