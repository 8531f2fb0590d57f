"""Transfers a snapshot between members in chunks. After a lost connection, the transfer resumes at its offset.

A request is ``u64 index, u64 offset``; index 0 requests the newest snapshot. A chunk is
``u64 index, u64 file size, u64 offset, bytes``. If the requested snapshot no longer exists, the chunk has another
snapshot's index and offset 0. Index 0 in a chunk means that there is no snapshot.

While a member downloads a snapshot, the sender keeps that snapshot and the log after it (``SnapshotHolds``). Under
load, new snapshots are taken faster than a large one downloads, so a member that restarted with each of them would
never catch up. The member keeps sending requests until it has adopted the snapshot.
"""

import logging
from collections.abc import Callable
from struct import Struct

from quorate.common import disk as disks
from quorate.common.disk import Disk, Operation, Remove
from quorate.errors import RemoteProtocolError, StorageError
from quorate.servers.consensus.paxos import snapshots
from quorate.servers.consensus.paxos.wire import FRAME_MAX

log = logging.getLogger(__name__)

REQUEST = Struct(">QQ")
CHUNK = Struct(">QQQ")
"""The index, the file size and the offset."""
HELD_MAX = FRAME_MAX // 2
"""The maximum bytes of log that are kept after a held snapshot. They are later sent in one message."""
_HOLD_TIMEOUTS = 5
"""A member that is silent for five timeouts loses its hold on the snapshot."""
SIZE_MAX = 1 << 40


Chunk = Callable[[list[bytes] | StorageError], None]


def serve(disk: Disk, body: bytes, chunk_bytes: int, base: int, done: Chunk) -> tuple[int, int]:
    """Read the chunk for a request, and pass it to ``done`` in pieces.

    Return the snapshot's index (0 if there is none) and size. A snapshot counts as removed if the log, which starts
    after ``base``, does not continue from it. Raises RemoteProtocolError or StorageError.
    """
    if len(body) != REQUEST.size:
        raise RemoteProtocolError(f"a request for a snapshot in {len(body)} bytes, expected {REQUEST.size}")
    index, offset = REQUEST.unpack(body)
    while True:
        available = snapshots.indices(disk)
        if not available:
            done([CHUNK.pack(0, 0, 0)])
            return 0, 0
        if index not in available or index < base:
            index, offset = available[-1], 0
        path = snapshots.path_of(index)
        try:
            size = disk.size(path)
            file = disk.file(path)
        except StorageError:
            if index in snapshots.indices(disk):
                raise
            continue  # a newer snapshot has just replaced it
        if offset > size:
            raise RemoteProtocolError(f"a request for offset {offset} of a snapshot of {size} bytes")
        break
    head = CHUNK.pack(index, size, offset)
    file.read(offset, chunk_bytes, lambda data: done([head, data] if isinstance(data, bytes) else data))
    return index, size


class SnapshotHolds:
    """The snapshots that other members are downloading.

    During a download, the log may grow by the size of the snapshot plus ``spare`` bytes. A member that is slower than
    that must start again.
    """

    def __init__(self, spare: int) -> None:
        self._spare = spare
        self._holds: dict[int, tuple[int, int, int]] = {}
        """The (snapshot index, time of the last request, limit of the total log bytes) of each member."""

    def hold(self, sid: int, index: int, size: int, now: int, logged: int) -> None:
        """Create or refresh a member's hold. ``size`` is the snapshot's size, and ``logged`` the total bytes of log."""
        held = self._holds.get(sid)
        if held is not None and held[0] == index:
            # Repeated requests do not extend the limit.
            self._holds[sid] = index, now, held[2]
            return
        if held is not None and logged > held[2]:
            log.warning("member %d fetches a snapshot more slowly than the log grows; the transfer has restarted", sid)
        self._holds[sid] = index, now, logged + min(size + self._spare, HELD_MAX)

    def expire(self, now: int, timeout: int) -> bool:
        """Drop the holds of silent members, and return whether there were any.

        ``timeout`` is the time after which a member repeats a request.
        """
        gone = [
            sid for sid, (_, request_time, _) in self._holds.items() if now - request_time > _HOLD_TIMEOUTS * timeout
        ]
        for sid in gone:
            del self._holds[sid]
        return bool(gone)

    def indices(self, logged: int) -> set[int]:
        """Return the indices of the snapshots that are still held when the log has ``logged`` bytes in total."""
        return {index for index, _, until in self._holds.values() if logged <= until}


class SnapshotDownload:
    """The download of one snapshot.

    ``send(source, body)`` sends a request. ``complete(path)`` is called when the file is complete, and
    ``failed(error)`` if the disk fails.
    """

    def __init__(
        self,
        disk: Disk,
        source: int,
        send: Callable[[int, bytes], None],
        complete: Callable[[str], None],
        failed: Callable[[StorageError], None],
    ) -> None:
        self.source = source
        self.downloaded = False
        """True once the file is complete and the owner may read it."""
        self.request_time = 0
        """The time of the last request. The owner updates it."""
        self._disk = disk
        self._path = snapshots.DOWNLOAD
        self._send = send
        self._complete = complete
        self._failed = failed
        self._index = 0
        self._size = 0
        self._offset = 0
        self._writing = False
        self._ended = False

    def request(self) -> None:
        """Request the next chunk: at the start, after a reconnect, or after a timeout.

        While the owner reads the completed file, the request only refreshes the sender's hold.
        """
        if self.downloaded or not (self._writing or self._ended):
            self._send(self.source, REQUEST.pack(self._index, self._offset))

    def end(self) -> None:
        """Cancel the download."""
        self._ended = True

    def chunk(self, sender: int, body: bytes) -> None:
        """Write a received chunk. Raises RemoteProtocolError."""
        if len(body) < CHUNK.size:
            raise RemoteProtocolError(f"a chunk of a snapshot in {len(body)} bytes, expected at least {CHUNK.size}")
        index, size, offset = CHUNK.unpack_from(body)
        data = body[CHUNK.size :]
        if self._ended or self._writing or sender != self.source or index == 0:
            return
        before: list[Operation] = []
        if index != self._index:
            if offset:
                return  # a response to an earlier request
            room = self._disk.free_bytes()
            if size > room:
                # A full disk would stop this member.
                raise RemoteProtocolError(f"a snapshot of {size} bytes, but the disk has room for {room}")
            self._index, self._size, self._offset = index, size, 0
            before = [Remove(self._path)]
        if offset != self._offset:
            return
        if size != self._size or size > SIZE_MAX or len(data) > size - offset or not data:
            raise RemoteProtocolError(
                f"{len(data)} bytes at {offset} of a snapshot of {size} bytes, whose size was announced as {self._size}"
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
