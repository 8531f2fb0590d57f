"""A snapshot on its way from another member, chunk by chunk. After a lost connection the transfer goes on where it was.

Request: ``u64 index, u64 offset``; index 0 asks for the newest snapshot. Chunk: ``u64 index, u64 size of the file, u64
offset, bytes``. If the requested snapshot is gone, the chunk has the index of another one and offset 0. Index 0 says
that there is none.

While a member fetches a snapshot, the sender keeps that snapshot and the log after it (``SnapshotHolds``). Under load, newer
snapshots come faster than a large one is fetched: a member that had to begin anew with each of them would never catch
up. The member goes on asking until it has adopted the snapshot.
"""

import logging
from collections.abc import Callable
from struct import Struct

from quorate.common import disk as disks
from quorate.common.disk import Disk, Operation, Remove
from quorate.consensus.paxos import snapshots
from quorate.consensus.paxos.wire import FRAME_MAX
from quorate.errors import RemoteProtocolError, StorageError

log = logging.getLogger(__name__)

REQUEST = Struct(">QQ")
CHUNK = Struct(">QQQ")
"""Index, size of the file, offset."""
HELD_MAX = FRAME_MAX // 2
"""Bytes of log: it goes to the member that has caught up by the snapshot as one message."""
_HOLD_TIMEOUTS = 5
"""A member that is silent for five timeouts loses its hold on the snapshot."""
SIZE_MAX = 1 << 40


Chunk = Callable[[list[bytes] | StorageError], None]


def serve(disk: Disk, group: int, body: bytes, chunk_bytes: int, base: int, done: Chunk) -> tuple[int, int]:
    """Read the chunk that answers a request, and pass it to ``done`` in pieces.

    Returns the index of the snapshot (0 if there is none) and its size. A snapshot counts as gone if the log, which
    begins after ``base``, does not go on from it. Raises RemoteProtocolError, StorageError.
    """
    if len(body) != REQUEST.size:
        raise RemoteProtocolError(f"a request for a snapshot in {len(body)} bytes, expected {REQUEST.size}")
    index, offset = REQUEST.unpack(body)
    while True:
        available = snapshots.indices(disk, group)
        if not available:
            done([CHUNK.pack(0, 0, 0)])
            return 0, 0
        if index not in available or index < base:
            index, offset = available[-1], 0
        path = snapshots.path_of(group, index)
        try:
            size = disk.size(path)
            file = disk.file(path)
        except StorageError:
            if index in snapshots.indices(disk, group):
                raise
            continue  # a newer one has just taken its place
        if offset > size:
            raise RemoteProtocolError(f"a request for offset {offset} of a snapshot of {size} bytes")
        break
    head = CHUNK.pack(index, size, offset)
    file.read(offset, chunk_bytes, lambda data: done([head, data] if isinstance(data, bytes) else data))
    return index, size


class SnapshotHolds:
    """The snapshots that other members are fetching.

    The log may grow meanwhile by the size of the snapshot and ``spare`` bytes. A member that is too slow for that
    begins anew.
    """

    def __init__(self, spare: int) -> None:
        self._spare = spare
        self._holds: dict[int, tuple[int, int, int]] = {}
        """By member: the snapshot's index, when it was asked for last, how much may have been logged."""

    def hold(self, sid: int, index: int, size: int, now: int, logged: int) -> None:
        """``size``: of the snapshot; ``logged``: bytes of log, ever."""
        held = self._holds.get(sid)
        if held is not None and held[0] == index:
            # its bound stands, however often it is asked for
            self._holds[sid] = index, now, held[2]
            return
        if held is not None and logged > held[2]:
            log.warning("member %d fetches a snapshot more slowly than the log grows; it has begun anew", sid)
        self._holds[sid] = index, now, logged + min(size + self._spare, HELD_MAX)

    def expire(self, now: int, timeout: int) -> bool:
        """Drop the holds of silent members; whether there were any.

        ``timeout``: the time after which a member repeats a request.
        """
        gone = [
            sid for sid, (_, requested_at, _) in self._holds.items() if now - requested_at > _HOLD_TIMEOUTS * timeout
        ]
        for sid in gone:
            del self._holds[sid]
        return bool(gone)

    def indices(self, logged: int) -> set[int]:
        return {index for index, _, until in self._holds.values() if logged <= until}


class SnapshotDownload:
    """``ask(source, body)`` sends a request; ``complete(path)`` is called when the file is whole, ``failed(error)`` if the disk is not."""

    def __init__(
        self,
        disk: Disk,
        group: int,
        source: int,
        send: Callable[[int, bytes], None],
        complete: Callable[[str], None],
        failed: Callable[[StorageError], None],
    ) -> None:
        self.source = source
        self.downloaded = False
        """The file is here, and the owner's to read."""
        self.requested_at = 0
        """When the last request was sent; the owner's to keep."""
        self._disk = disk
        self._path = snapshots.download_path(group)
        self._send = send
        self._complete = complete
        self._failed = failed
        self._index = 0
        self._size = 0
        self._offset = 0
        self._writing = False
        self._ended = False

    def request(self) -> None:
        """Ask for what is missing: at first, over a new connection, or because nothing came; and, so that it is held, for nothing more while the file is read."""
        if self.downloaded or not (self._writing or self._ended):
            self._send(self.source, REQUEST.pack(self._index, self._offset))

    def end(self) -> None:
        """Nothing more is wanted."""
        self._ended = True

    def chunk(self, sender: int, body: bytes) -> None:
        """Raises RemoteProtocolError."""
        if len(body) < CHUNK.size:
            raise RemoteProtocolError(f"a chunk of a snapshot in {len(body)} bytes, expected at least {CHUNK.size}")
        index, size, offset = CHUNK.unpack_from(body)
        data = body[CHUNK.size :]
        if self._ended or self._writing or sender != self.source or index == 0:
            return
        before: list[Operation] = []
        if index != self._index:
            if offset:
                return  # of a request before
            room = self._disk.free_bytes()
            if size > room:
                # a disk that is full would stop this member
                raise RemoteProtocolError(f"a snapshot of {size} bytes, and the disk has room for {room}")
            self._index, self._size, self._offset = index, size, 0
            before = [Remove(self._path)]
        if offset != self._offset:
            return
        if size != self._size or size > SIZE_MAX or len(data) > size - offset or not data:
            raise RemoteProtocolError(
                f"{len(data)} bytes at {offset} of a snapshot of {size} bytes, known to have {self._size}"
            )
        self._writing = True
        self._disk.submit([*before, disks.Write(self._path, offset, [data])], self._written(len(data)))

    def _written(self, length: int) -> Callable[[StorageError | None], None]:
        def written(error: StorageError | None) -> None:
            self._writing = False
            if self._ended:
                return
            if error is not None:
                self._failed(error)
                return
            self._offset += length
            if self._offset == self._size:
                self._ended = self.downloaded = True
                self._complete(self._path)
            else:
                self.request()

        return written
