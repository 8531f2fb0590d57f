"""The write queue that carries a log's appended bytes to the active segment's file."""

from collections import deque

from quorate.common.disk import Allocate, Operation, Write
from quorate.servers.kafka.log.file_names import MANIFEST, WRITTEN_EPOCH
from quorate.servers.kafka.log.files.evidence import LogEvidence
from quorate.servers.kafka.log.files.flusher import LogFlusher
from quorate.servers.kafka.log.files.segments import LogSegments
from quorate.servers.kafka.log.files.tasks import LogTasks
from quorate.servers.kafka.log.leader_epoch_cache import LeaderEpochCache
from quorate.servers.kafka.log.segment import LogSegment
from quorate.servers.kafka.log.tail_cache import CHUNK_BYTES_MAX, Tail
from quorate.servers.kafka.log.volume import Volume
from quorate.servers.kafka.protocol.varints import Data


class LogWriter:
    """The write queue of a log, which the volume empties once per iteration of the event loop.

    Invariants:
        - The queued bytes are contiguous in one file, so ``end_segment`` must come before a write to another place.
        - The write that records a new leader epoch in ``WRITTEN_EPOCH`` is submitted before the epoch's first batch.
        - The flusher never learns of a written offset above the log end offset, even if the log was truncated while
          the disk was writing.

    Args:
        volume: The disk of the log directory.
        segments: The log's segments.
        epochs: The log's leader epochs.
        evidence: The gaps and the leader epoch that the log expects. This object writes them to ``WRITTEN_EPOCH``.
        flusher: Gets the offset of each write that the disk has confirmed.
        tasks: The log's tasks.
    """

    __slots__ = (
        "_empty",
        "_end",
        "_epochs",
        "_evidence",
        "_flusher",
        "_folder",
        "_path",
        "_pending_ends",
        "_pieces",
        "_position",
        "_size",
        "_tasks",
        "_volume",
        "has_appended",
        "tail",
    )

    def __init__(
        self,
        volume: Volume,
        segments: LogSegments,
        epochs: LeaderEpochCache,
        evidence: LogEvidence,
        flusher: LogFlusher,
        tasks: LogTasks,
    ) -> None:
        self._volume = volume
        self._folder = segments.active.folder
        self._epochs = epochs
        self._evidence = evidence
        self._flusher = flusher
        self._tasks = tasks
        self._pieces: list[Data] = []
        """The appended bytes that the volume has not taken yet."""
        self._path = ""
        self._position = self._size = self._end = 0
        """The position of the queued bytes in the file ``_path``, their length, and the log end offset after them."""
        self._pending_ends: deque[int] = deque()
        """The log end offset after each submission that the disk has not confirmed yet."""
        self.tail = Tail()
        self.has_appended = False
        """Whether anything was appended since the log was opened."""
        self._empty = not segments.size
        """Whether the log has no records yet.

        The log's directory and files are not synced before the first append, because syncing thousands of idle
        partitions would keep the disk busy.
        """

    def write(self, segment: LogSegment, size: int, end: int, content: tuple[Data, ...]) -> None:
        """Queue the batches that were just added to the active segment.

        Args:
            segment: The active segment.
            size: The total length of ``content``, which the segment's size already includes.
            end: The log end offset after the batches.
            content: The bytes of the batches.
        """
        if self._epochs.latest != self._evidence.written_epoch:
            self.write_evidence(end)
        if self._pieces:
            self._size += size
        else:
            self.has_appended = True
            self._path, self._position, self._size = segment.path, segment.size - size, size
            self._volume.append_soon(self)
        self._pieces += content
        self._end = end
        if size > CHUNK_BYTES_MAX:
            # Submit a large append at once, because waiting saves nothing and the data is still in the processor's
            # cache.
            self._volume.submit_appends()
        if self._empty:
            self._empty = False
            # An empty manifest shows that Quorate wrote this log.
            self._volume.enqueue([Allocate(f"{self._folder}/{MANIFEST}", 0)], self._volume.check)
            # Sync the topic id now. A log that lost this id would be removed, with all records that it has received
            # since.
            self._tasks.run(self._flusher.sync_paths(end + 1))

    def write_evidence(self, end: int) -> None:
        """Record a new epoch or gap before its batch is written, so that recovery does not take it for corruption.

        ``end`` is the log end offset.
        """
        flusher, path = self._flusher, f"{self._folder}/{WRITTEN_EPOCH}"
        self._evidence.record_epoch(self._epochs)
        self._volume.enqueue([Write(path, 0, [self._evidence.pack()])], self._volume.check)
        flusher.require(flusher.written_offset, path)
        if not (flusher.syncs_each_append or self._empty):
            self._tasks.run(flusher.sync_paths(end + 1))

    def take_writes(self, operations: list[Operation]) -> None:
        """Add the write of all queued batches to ``operations``, and cache it if it is small."""
        pieces, position, path = self._pieces, self._position, self._path
        self._pending_ends.append(self._end)
        if self._size <= CHUNK_BYTES_MAX:
            chunk = b"".join(pieces)
            operations.append(Write(path, position, (chunk,)))
            self._volume.tails.add(self.tail, position, chunk)
        else:
            # Use one write for each piece, because the disk would copy the pieces of a single write into one buffer.
            # Adjacent writes still share one system call.
            for piece in pieces:
                operations.append(Write(path, position, (memoryview(piece),)))
                position += len(piece)
            self.tail.clear()
        pieces.clear()

    def written(self) -> None:
        """Handle the completion of the oldest writes from ``take_writes``."""
        self._flusher.written(self._pending_ends.popleft())

    def end_segment(self) -> None:
        """Submit the queued batches and drop the cached ones, because the next write goes elsewhere on disk."""
        self._volume.submit_appends()
        self.tail.clear()

    def truncate(self, end: int) -> None:
        """Make sure that the unconfirmed writes report no offset above ``end`` to the flusher."""
        self.end_segment()
        self._pending_ends = deque([min(each, end) for each in self._pending_ends])

    def reset(self, start: int) -> None:
        """Make the unconfirmed writes report the offset ``start`` to the flusher. The emptied log continues there."""
        self.end_segment()
        self._pending_ends = deque([start] * len(self._pending_ends))
