"""The copy of the metadata on a node that is only a broker, from which a controller can be restored.

It is one file in ``__cluster_metadata-0``, which Apache Kafka ignores. Each frame is ``u32 length, u32 CRC-32`` and
that many bytes, of which the first is its kind:

    _OWNER: i32 node id, cluster id
    _CHUNK, repeated: a snapshot (``metadata.snapshot``)
    _UPDATE, repeated: a ``MetadataUpdate``. The first has the snapshot's position and terms, and no entries.

Each process replaces the file atomically, and then appends to it. A reader stops at the first damaged frame, so it gets
a state that the log once had.

The broker syncs each change before it applies it, and writes only after the controllers have accepted its registration.
Controllers with another history refuse the broker, so their metadata never replaces the copy. The broker does not serve
from the file.
"""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain
from logging import getLogger
from struct import Struct
from typing import NamedTuple
from zlib import crc32

from quorate import formats
from quorate.common.disk import Disk, Operation, Remove, Rename, Sync, Write
from quorate.errors import CorruptionError, StorageError, UsageError
from quorate.servers.consensus.terms import TermHistory
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.servers.kafka.metadata.position import MetadataPosition
from quorate.servers.kafka.metadata.snapshot import restore, snapshot
from quorate.servers.kafka.metadata.update import MetadataUpdate

log = getLogger(__name__)

COPY = "quorate-copy"
APPENDED_MAX = 8 << 20
"""The file is replaced when its updates exceed this size in bytes, and that of its snapshot."""
_NEW = f"{COPY}.new"
_FRAME = Struct(">II")
_OWNER, _CHUNK, _UPDATE = b"O", b"S", b"U"


class StoredCopy(NamedTuple):
    """The content of the file. ``node`` is the broker that wrote it."""

    node: int
    cluster_id: str
    snapshot: bytes
    updates: list[MetadataUpdate]

    @staticmethod
    def unpack(data: bytes, path: str) -> StoredCopy:
        """Decode the file at ``path``. Raises CorruptionError or NewerFormatError."""
        formats.check_first_line(path, data)
        frames: dict[bytes, list[bytes]] = {}
        at = 0
        while at + _FRAME.size <= len(data):
            length, checksum = _FRAME.unpack_from(data, at)
            frame = data[at + _FRAME.size : at + _FRAME.size + length]
            if not frame or crc32(frame) != checksum:
                break
            frames.setdefault(frame[:1], []).append(frame[1:])
            at += _FRAME.size + length
        if frames.keys() != {_OWNER, _CHUNK, _UPDATE}:
            raise CorruptionError(path, at, "expected a broker's copy of the metadata, with a complete snapshot")
        owner, updates = frames[_OWNER][0], [*map(MetadataUpdate.unpack, frames[_UPDATE])]
        return StoredCopy(int.from_bytes(owner[:4]), owner[4:].decode(), b"".join(frames[_CHUNK]), updates)

    @property
    def position(self) -> MetadataPosition:
        return self.updates[-1].position

    def load(self) -> tuple[TermHistory, MetadataImage]:
        """Return the history and the image. Raises CorruptionError or RemoteProtocolError."""
        image, terms = restore(self.snapshot, self.cluster_id), self.updates[0].terms
        for update in self.updates:
            update.apply(image, MetadataDelta())
            terms = update.terms or terms
        return TermHistory(terms, self.position.entry), image


class MetadataCopy:
    """Writes the file in ``folder``, one call at a time. ``done`` is called when the write is durable, or has failed.

    A failure does not stop the broker, which needs new metadata to delete records from a full disk.

    Attributes:
        positions: The position of the file that this process has found, by path. It is empty without one.
        problem: The reason why the file is no longer written, with the remedy, or an empty string.
    """

    def __init__(self, disks: Callable[[str], Disk], folder: str, node: int) -> None:
        self.positions: dict[str, MetadataPosition] = {}
        self.problem = ""
        self._node = node
        self._path = f"{folder}/{COPY}"
        self._size = self._size_max = 0
        self._stopped = False
        try:
            self._disk = disks(folder)
            if self._disk.exists(COPY):
                self.positions[self._path] = StoredCopy.unpack(self._disk.read(COPY), self._path).position
        except CorruptionError as error:
            log.warning("%s; the controllers' metadata will replace it", error)
        except (StorageError, UsageError) as error:
            self._fail(error)

    @property
    def needs_snapshot(self) -> bool:
        """Whether the next update needs ``replace`` instead of ``append``."""
        return self._size >= self._size_max

    def replace(self, image: MetadataImage, updates: list[MetadataUpdate], done: Callable[[], None]) -> None:
        """Write a new file. ``image`` must not change meanwhile. The first update has its position and its terms."""
        owner = _OWNER + self._node.to_bytes(4) + image.cluster_id.encode()
        frames = chain(
            [owner], (_CHUNK + chunk for chunk in snapshot(image)), (_UPDATE + each.pack() for each in updates)
        )
        self._size = 0
        self._submit([Remove(_NEW)], partial(self._write_next, frames, done), done)

    def append(self, update: MetadataUpdate, done: Callable[[], None]) -> None:
        self._submit([self._write(COPY, _UPDATE + update.pack()), Sync(COPY)], done, done)

    def invalidate(self) -> None:
        """Require a new file, because the last update could not be applied."""
        self._size_max = 0

    def stop(self) -> None:
        self._stopped = True

    def _write_next(self, frames: Iterator[bytes], done: Callable[[], None]) -> None:
        """Encode one chunk in each turn of the event loop, so that clients are served in between."""
        if (frame := next(frames, None)) is not None:
            self._submit([self._write(_NEW, frame)], partial(self._write_next, frames, done), done)
        else:
            self._size_max = self._size + max(self._size, APPENDED_MAX)
            self._submit([Sync(_NEW), Rename(_NEW, COPY), Sync("")], done, done)

    def _write(self, name: str, frame: bytes) -> Write:
        offset = self._size
        self._size += _FRAME.size + len(frame)
        return Write(name, offset, [_FRAME.pack(len(frame), crc32(frame)), frame])

    def _submit(self, operations: list[Operation], then: Callable[[], None], failed: Callable[[], None]) -> None:
        def written(error: StorageError | None) -> None:
            if self._stopped:
                return
            if error is None:
                then()
            else:
                self._fail(error)
                failed()

        if self.problem:
            failed()
        else:
            self._disk.submit(operations, written)

    def _fail(self, error: Exception) -> None:
        self.problem = (
            f"broker {self._node} cannot update its copy of the metadata, {self._path}: {error}. Repair that disk, and"
            " restart the broker"
        )
        log.error("%s", self.problem)
