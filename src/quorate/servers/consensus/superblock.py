"""A small file beside a log that records how far the log was durable.

A log cannot prove its own length: a truncated file, a deleted newest file and an old copy all look like a shorter
log. The superblock holds a lower bound of the durable end. It is written only after the log's fsync, so no crash can
leave a log that ends before it. It is not on the path of an acknowledgement: it follows the log by ``DELAY``, without
an fsync.

The file is one sector, overwritten in place:

    "QUORMARK", u32 version, u64 member id, u16 length of the body, body, zeros, u32 CRC-32 of all bytes before it

Before a leader makes a member truncate its log, the member lowers the position and syncs the superblock. A missing or
unreadable superblock does not prevent a start, because Apache's data directories have none. A later version must keep
the file's size and its checksum.
"""

import logging
from collections.abc import Callable
from struct import Struct
from typing import Final
from zlib import crc32

from quorate import formats
from quorate.common.disk import Disk, Done, Sync, Write
from quorate.common.environment import Environment, Timer
from quorate.common.time_units import MILLISECOND
from quorate.errors import CorruptionError

log = logging.getLogger(__name__)

FILE: Final = "quorate.superblock"
DELAY: Final = 100 * MILLISECOND
_MAGIC: Final = b"QUORMARK"
_VERSION: Final = 1
_HEADER: Final = Struct(">8sIQH")
_CHECKED: Final = 508
"""The number of bytes before the checksum."""


def read(disk: Disk, member: int, folder: str) -> bytes:
    """Return the superblock's body, or b"" if the file is missing or unreadable.

    The file holds no data of its own, so damage to it is only a warning.

    Args:
        disk: The disk whose root directory holds the file.
        member: The id of the member that reads it; 0 skips the check of the id.
        folder: The prefix of file names in messages.

    Raises:
        CorruptionError: The directory belongs to another member.
        NewerFormatError: The file has a later version.
        StorageError: The disk failed.
    """
    if not disk.exists(FILE):
        return b""
    data = disk.read(FILE, 0, _CHECKED + 4)
    if crc32(data[:_CHECKED]).to_bytes(4) != data[_CHECKED:] or not data.startswith(_MAGIC):
        log.warning("%s%s: offset 0: the file is damaged; this start cannot check the log's length", folder, FILE)
        return b""
    _, version, owner, length = _HEADER.unpack_from(data)
    formats.check_version(folder + FILE, version, _VERSION)
    if member and owner and member != owner:
        raise CorruptionError(
            folder + FILE,
            0,
            f"this folder belongs to member {owner}, but this member's id is {member}; correct the id, or remove"
            " this file if the change is intended",
        )
    return data[_HEADER.size : _HEADER.size + length]


class Superblock:
    """Reads and writes the file in the root directory of ``disk``. The owner of the log defines the body."""

    def __init__(self, env: Environment, disk: Disk, member: int, folder: str) -> None:
        """Create the accessor. See :func:`read` for ``member`` and ``folder``."""
        self.shown = folder + FILE
        self._env = env
        self._disk = disk
        self._member = member
        self._folder = folder
        self._pending: tuple[Timer, Callable[[], bytes], Done] | None = None

    def read(self) -> bytes:
        """See :func:`read`."""
        return read(self._disk, self._member, self._folder)

    def advance(self, body: Callable[[], bytes], done: Done) -> None:
        """Write ``body()`` after ``DELAY``. Calls in the meantime share that write, and their ``done`` is dropped."""
        if self._pending is None:
            self._pending = self._env.call_at(self._env.now() + DELAY, self.flush), body, done

    def flush(self) -> None:
        """Submit the delayed write now, if there is one."""
        if self._pending is not None:
            (timer, body, done), self._pending = self._pending, None
            timer.cancel()
            self._disk.submit([self._write(body())], done)

    def store(self, body: bytes, done: Done) -> None:
        """Write ``body`` now and durably. A log may be cut only after its lowered end is durable here."""
        self._disk.submit([self._write(body), Sync(FILE), Sync("")], done)

    def _write(self, body: bytes) -> Write:
        data = (_HEADER.pack(_MAGIC, _VERSION, self._member, len(body)) + body).ljust(_CHECKED, b"\0")
        assert len(data) == _CHECKED, "the body does not fit in one sector"
        return Write(FILE, 0, [data, crc32(data).to_bytes(4)])
