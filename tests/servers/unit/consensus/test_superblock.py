"""The file that records how far a log was durable."""

from zlib import crc32

import pytest
from tests.servers.unit.consensus.paxos.harness import ManualDisk, after_power_loss
from tests.support.clock import Clock

from quorate.errors import CorruptionError, NewerFormatError
from quorate.servers.consensus.superblock import FILE, Superblock, read


def stored(member: int, body: bytes) -> ManualDisk:
    """Return the disk after a superblock was stored and the power failed."""
    disk = ManualDisk()
    Superblock(Clock(), disk, member, "").store(body, lambda error: None)
    disk.work()
    return ManualDisk(after_power_loss(disk.files))


def test_stored_superblock_survives_a_power_loss() -> None:
    assert read(stored(2, b"position"), 2, "") == b"position"


@pytest.mark.parametrize("member", [1, 3])
def test_folder_of_another_member_is_refused(member: int) -> None:
    with pytest.raises(CorruptionError, match="belongs to member 2"):
        read(stored(2, b"position"), member, "")


@pytest.mark.parametrize("byte", [b"\x00", b"\xff"])
def test_damaged_superblock_is_not_believed(byte: bytes) -> None:
    for offset in range(22, 26):
        disk = stored(2, b"position")
        disk.files.file(FILE).write(offset, byte)
        assert read(disk, 2, "") == b""


@pytest.mark.parametrize(("owner", "member"), [(0, 1), (2, 0)])
def test_member_0_skips_the_check_of_the_owner(owner: int, member: int) -> None:
    assert read(stored(owner, b"position"), member, "") == b"position"


def test_newer_superblock_is_refused_only_if_its_checksum_is_valid() -> None:
    disk = stored(2, b"position")
    disk.files.file(FILE).write(11, b"\2")
    assert read(disk, 2, "") == b""
    disk.files.file(FILE).write(508, crc32(disk.read(FILE, 0, 508)).to_bytes(4))
    with pytest.raises(NewerFormatError, match="format version 2"):
        read(disk, 2, "")
