"""Records in a file which member list was in use when this member last served.

    "QUORLIST", u32 CRC-32 of the rest, u64 current epoch, the text of the configuration (none for a standalone server)

The file is in ``version-2``, so it is copied, moved and removed together with the data. Apache ignores it. It is never
a source of the configuration: ``server.membership`` only compares the recorded list with the configured one.
"""

import logging
from typing import Final, NamedTuple
from zlib import crc32

from quorate.common.disk import Disk, Done, Remove, Rename, Sync, Write
from quorate.servers.consensus.zab.configuration import Configuration, parse
from quorate.servers.zookeeper.persistence.recovery import TEMPORARY_PREFIX
from quorate.servers.zookeeper.persistence.snapshot_install import Step
from quorate.servers.zookeeper.persistence.txn_log import FOLDER

log = logging.getLogger(__name__)

PATH: Final = f"{FOLDER}/quorate.members"
_TEMPORARY: Final = f"{FOLDER}/{TEMPORARY_PREFIX}quorate.members"
_MAGIC: Final = b"QUORLIST"
_HEADER_SIZE: Final = len(_MAGIC) + 4


class ServedList(NamedTuple):
    """A member list, which is empty for a standalone server, and the member's current epoch when it had that list."""

    configuration: Configuration
    epoch: int


def _header(body: bytes) -> bytes:
    return _MAGIC + crc32(body).to_bytes(4)


class MemberListFile:
    """Reads and writes the file on the disk of ``dataDir``. ``folder`` is the prefix of its name in messages."""

    def __init__(self, disk: Disk, folder: str) -> None:
        self._disk = disk
        self._shown = folder + PATH
        self._stored: ServedList | None = None

    def read(self) -> ServedList | None:
        """Return the stored list, or None if the file is missing or damaged. Raises StorageError."""
        if not self._disk.exists(PATH):
            return None
        data = self._disk.read(PATH)
        body = data[_HEADER_SIZE:]
        try:
            if data[:_HEADER_SIZE] != _header(body):
                raise ValueError("the file is damaged")
            return ServedList(parse(body[8:]) if body[8:] else Configuration(), int.from_bytes(body[:8]))
        except ValueError as error:
            log.warning("%s: offset 0: %s; this start cannot compare the member lists", self._shown, error)
            return None

    def store(self, served: ServedList, done: Done) -> None:
        """Replace the file atomically and durably, unless this process has already stored that list."""
        if served == self._stored:
            done(None)
            return
        self._stored = served
        disk, operations = self.step(served)
        disk.submit(operations, done)

    def step(self, served: ServedList) -> Step:
        """Return the operations of ``store``, for the repairs at the start."""
        body = served.epoch.to_bytes(8) + (served.configuration.text if served.configuration.servers else b"")
        write = Write(_TEMPORARY, 0, [_header(body), body])
        return self._disk, [Remove(_TEMPORARY), write, Sync(_TEMPORARY), Rename(_TEMPORARY, PATH), Sync(FOLDER)]
