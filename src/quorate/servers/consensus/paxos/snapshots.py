"""Snapshot files, ``snapshots/snapshot-<index in hex>``. They are sent to other members unchanged.

    "QUORSNAP", u32 version, u64 index, u32 length of the members, members,
    u32 length of the terms, terms (``consensus.terms``), u32 CRC-32 of these fields
    pieces: u32 length, u32 CRC-32, the service's bytes
    end: u32 0, u32 CRC-32 of the pieces' checksums, in order

A file with its final name is complete, because it is written under a temporary name, synced and then renamed. Temporary
files that a crash left are removed at startup.
"""

import struct
from collections.abc import Callable, Collection, Iterator
from struct import Struct
from zlib import crc32

from quorate import formats
from quorate.common import disk as disks
from quorate.common.disk import Disk, Done, Operation, Remove, Rename, Sync
from quorate.common.environment import Environment
from quorate.errors import CorruptionError, RemoteProtocolError, StorageError, UsageError
from quorate.servers.consensus.paxos import members
from quorate.servers.consensus.paxos.members import Members
from quorate.servers.consensus.state_machine import Restorer
from quorate.servers.consensus.terms import Terms, unpack_terms

FOLDER = "snapshots"
MAGIC = b"QUORSNAP"
VERSION = 3
_HEAD = Struct(">8sIQI")
_U32 = Struct(">I")
_PIECE = Struct(">II")
PIECE_MAX = 16 << 20
_STEP_BYTES = 256 << 10
_PAUSE_FACTOR = 1
"""The writer pauses this many times as long as it works, so that it takes at most half of the process's time."""

Held = Callable[[], Collection[int]]
"""A function that returns the indices of the snapshots that other members are downloading."""

_PREFIX = "snapshot-"
_WRITING = f"{FOLDER}/writing"
DOWNLOAD = f"{FOLDER}/coming"
"""The path of the snapshot that is being downloaded."""


def path_of(index: int) -> str:
    return f"{FOLDER}/{_PREFIX}{index:016x}"


def indices(disk: Disk) -> list[int]:
    """Return the indices of the snapshots, oldest first."""
    names = disk.list(FOLDER)
    return sorted(int(name[len(_PREFIX) :], 16) for name in names if name.startswith(_PREFIX))


def sync(index: int) -> list[Operation]:
    """Return the operations that make a snapshot and its name durable."""
    return [Sync(path_of(index)), Sync(FOLDER)]


def clean(disk: Disk, done: Done) -> None:
    """Create the directory, and remove temporary files and all snapshots except the newest."""
    disk.make_folder(FOLDER)
    available = indices(disk)
    rest = [path for path in (DOWNLOAD, _WRITING) if disk.exists(path)]
    rest += [path_of(index) for index in available[:-1]]
    # The newest snapshot may exist only in the page cache, so sync it before removing the others.
    synced = sync(available[-1]) if available else [Sync(FOLDER)]
    disk.submit([*synced, *[Remove(path) for path in rest], Sync(FOLDER)], done)


class Writer:
    """Writes a snapshot while the service keeps running.

    ``done(error)`` is called when the file has its final name and the older snapshots that are not ``held`` are
    removed.
    """

    def __init__(
        self,
        env: Environment,
        disk: Disk,
        index: int,
        configuration: Members,
        pieces: Iterator[bytes],
        held: Held,
        done: Done,
        *,
        terms: Terms = (),
    ) -> None:
        self.index = index
        self._env = env
        self._disk = disk
        self._pieces = pieces
        self._held = held
        self._done = done
        self._offset = 0
        self._checksum = 0
        self._path = _WRITING
        packed = members.pack(configuration)
        history = b"".join([term.pack() for term in terms])
        head = _HEAD.pack(MAGIC, VERSION, index, len(packed)) + packed + _U32.pack(len(history)) + history
        self._submit([Remove(self._path)], [head, _U32.pack(crc32(head))], self._next)

    def _submit(self, before: list[Operation], data: list[bytes], then: Callable[[int], None]) -> None:
        started_at = self._env.now()
        write = disks.Write(self._path, self._offset, data)
        self._offset += sum(map(len, data))

        def written(error: StorageError | None) -> None:
            if error is not None:
                self._done(error)
            else:
                then(started_at)

        self._disk.submit([*before, write], written)

    def _next(self, started_at: int) -> None:
        now = self._env.now()
        self._env.call_at(now + (now - started_at) * _PAUSE_FACTOR, self._step)

    def _step(self) -> None:
        data: list[bytes] = []
        size = 0
        for piece in self._pieces:
            checksum = crc32(piece)
            self._checksum = crc32(_U32.pack(checksum), self._checksum)
            data += (_PIECE.pack(len(piece), checksum), piece)
            size += len(piece)
            if size >= _STEP_BYTES:
                self._submit([], data, self._next)
                return
        data.append(_PIECE.pack(0, self._checksum))
        self._submit([], data, self._end)

    def _end(self, started_at: int) -> None:
        install(self._disk, self.index, self._path, self._held(), self._done)


def install(disk: Disk, index: int, path: str, held: Collection[int], done: Done) -> None:
    """Durably rename the file at ``path`` to its final name, and remove older snapshots that are not ``held``."""
    older = [Remove(path_of(other)) for other in indices(disk) if other < index and other not in held]
    target = path_of(index)
    disk.submit([Sync(path), Rename(path, target), Sync(FOLDER), *older], done)


class Reader:
    """Reads a snapshot and feeds it to a restorer in steps. Raises CorruptionError, UsageError or StorageError.

    The constructor reads ``index``, ``members`` and ``terms`` from the header.
    """

    def __init__(self, disk: Disk, path: str, folder: str = "") -> None:
        self._disk = disk
        self._path = path
        self._shown = folder + path
        self._offset = 0
        self._size = disk.size(path)
        head = self._read(_HEAD.size)
        magic, version, self.index, length = _HEAD.unpack(head)
        if magic != MAGIC:
            raise UsageError(f"{self._shown} is not a snapshot: it begins with {magic!r}")
        formats.check_version(self._shown, version, VERSION)
        if version != VERSION:
            raise UsageError(f"{self._shown} is a snapshot of format {version}, expected format {VERSION}")
        packed = self._read(length)
        history = self._read(_U32.size)
        history += self._read(_U32.unpack(history)[0])
        if _U32.unpack(self._read(_U32.size))[0] != crc32(head + packed + history):
            raise CorruptionError(self._shown, 0, "the header has a wrong checksum")
        try:
            self.members = members.unpack(packed)
            self.terms = unpack_terms(history, _U32.size)
        except (RemoteProtocolError, struct.error) as error:
            raise CorruptionError(self._shown, 0, str(error)) from None

    def _read(self, length: int) -> bytes:
        if length > self._size - self._offset:
            raise CorruptionError(self._shown, self._offset, f"the file is truncated, expected {length} more bytes")
        data = self._disk.read(self._path, self._offset, length)
        self._offset += length
        return data

    def feed(self, restorer: Restorer) -> Iterator[None]:
        """Feed the snapshot to ``restorer``, one piece or other short step per iteration."""
        checksums = 0
        while True:
            at = self._offset
            length, checksum = _PIECE.unpack(self._read(_PIECE.size))
            if length == 0:
                if checksum != checksums or self._offset != self._size:
                    raise CorruptionError(self._shown, at, "the end marker has a wrong checksum or is followed by data")
                yield from restorer.assemble()
                restorer.finish()
                return
            if length > PIECE_MAX:
                raise CorruptionError(self._shown, at, f"a chunk of {length} bytes, expected at most {PIECE_MAX}")
            piece = self._read(length)
            if crc32(piece) != checksum:
                raise CorruptionError(self._shown, at, "a chunk has a wrong checksum")
            checksums = crc32(_U32.pack(checksum), checksums)
            restorer.feed(piece)
            yield
