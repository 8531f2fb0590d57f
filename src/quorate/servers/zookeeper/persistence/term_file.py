"""The file in which a server keeps the terms of its log.

    "QUORTERM", u32 CRC-32 of the terms followed by the end, u64 end, terms (see ``consensus.terms``)

A *term* is the part of the log that one leader wrote. ``server.history_guard`` compares the terms of the members.

The file is in ``version-2``, so it is copied, moved and removed together with the data. Apache ignores it. When the
terms change, the file is replaced atomically. The field ``end`` is a committed zxid. It is overwritten in place, with a
delay and without an fsync.
"""

import logging
from hashlib import sha256
from struct import Struct
from typing import Final
from zlib import crc32

from quorate.common.disk import Disk, Done, Operation, Remove, Rename, Sync, Write
from quorate.common.environment import Environment, Timer
from quorate.servers.consensus.superblock import DELAY
from quorate.servers.consensus.terms import Term, TermHistory, Terms, unpack_terms
from quorate.servers.consensus.zab.messages import LAST_COUNTER, epoch_of
from quorate.servers.zookeeper.persistence.recovery import TEMPORARY_PREFIX
from quorate.servers.zookeeper.persistence.txn_log import FOLDER
from quorate.servers.zookeeper.tree.data_tree import DataTree

log = logging.getLogger(__name__)

PATH: Final = f"{FOLDER}/quorate.terms"
MAGIC: Final = b"QUORTERM"
_TEMPORARY: Final = f"{FOLDER}/{TEMPORARY_PREFIX}quorate.terms"
_HEADER: Final = Struct(">8sIQ")


def _header(terms: bytes, end: int) -> bytes:
    return _HEADER.pack(MAGIC, crc32(end.to_bytes(8), crc32(terms)), end)


def restored(tree: DataTree, voters: tuple[int, ...]) -> bytes:
    """Return the file for a restored tree. Members that restore the same backup get the same first term."""
    zxid = tree.last_zxid
    id_ = int.from_bytes(sha256(f"{zxid} {tree.digest}".encode()).digest()[:8])
    terms = Term(1, id_, epoch_of(zxid), 0, voters).pack()
    return _header(terms, zxid if zxid & LAST_COUNTER else 0) + terms


class TermFile:
    """Reads and writes the file on the disk of ``dataDir``. ``folder`` is the prefix of its name in messages."""

    def __init__(self, env: Environment, disk: Disk, folder: str) -> None:
        self.folder = folder + FOLDER
        self._shown = folder + PATH
        self._env = env
        self._disk = disk
        self._terms = b""
        self._end = 0
        self._pending: tuple[Timer, Done] | None = None

    def read(self) -> TermHistory:
        """Return the stored history, or an unknown one if the file is missing or damaged. Raises StorageError."""
        if not self._disk.exists(PATH):
            return TermHistory()
        data = self._disk.read(PATH, 0, self._disk.size(PATH))
        header, terms = data[: _HEADER.size], data[_HEADER.size :]
        end = int.from_bytes(header[-8:])
        if header != _header(terms, end):
            log.warning("%s: offset 0: the file is damaged; this start cannot compare the log's history", self._shown)
            return TermHistory()
        self._terms = terms
        return TermHistory(unpack_terms(terms), end)

    def store(self, terms: Terms, end: int, done: Done, sync: bool = False) -> None:
        """Replace the file. Without ``sync``, the next write of an epoch makes the new name durable."""
        self._terms, self._end = b"".join([term.pack() for term in terms]), end
        write = Write(_TEMPORARY, 0, [_header(self._terms, end), self._terms])
        operations: list[Operation] = [Remove(_TEMPORARY), write, Sync(_TEMPORARY), Rename(_TEMPORARY, PATH)]
        self._disk.submit([*operations, Sync(FOLDER)] if sync else operations, done)

    def advance(self, end: int, done: Done) -> None:
        """Write ``end`` after ``DELAY``. Calls in the meantime share that write, and their ``done`` is dropped."""
        self._end = end
        if self._pending is None:
            self._pending = self._env.call_at(self._env.now() + DELAY, self.flush), done

    def flush(self) -> None:
        """Submit the delayed write now, if there is one."""
        if self._pending is not None:
            (timer, done), self._pending = self._pending, None
            timer.cancel()
            self._disk.submit([Write(PATH, 0, [_header(self._terms, self._end)])], done)
