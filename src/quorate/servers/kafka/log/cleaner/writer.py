"""The writer of a cleaned segment, which is built next to the log and then swapped in for its source segments."""

from collections.abc import Generator
from typing import Any, Final

from quorate.common.disk import Allocate, Operation, Remove, Rename, Write
from quorate.servers.kafka.log.file_names import ABORTED, CLEANED, INDEX, LOG, SWAP, TIME_INDEX, path_of
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.producer_state import AbortedTxn
from quorate.servers.kafka.log.scanner import index_batch
from quorate.servers.kafka.log.segment import LogSegment
from quorate.servers.kafka.log.transaction_index import pack_aborted
from quorate.servers.kafka.log.volume import Step, Steps
from quorate.servers.kafka.protocol.batches import read_batch

_BUFFER_BYTES: Final = 1 << 18
"""The number of buffered bytes that triggers a write."""


class CleanedSegmentWriter:
    """A cleaned copy of one or more segments. ``first`` is the first of them."""

    def __init__(self, partition: PartitionLog, first: LogSegment) -> None:
        self._partition = partition
        self._segment = LogSegment(partition.folder, first.base_offset, partition.settings.index_interval_bytes)
        self._buffer: list[bytes] = []
        self._buffered = 0
        self._written = 0
        self._paths = [path_of(partition.folder, first.base_offset, suffix) for suffix in (LOG, INDEX, TIME_INDEX)]

    def add(self, content: bytes) -> None:
        """Append one batch to the buffer. Empty content is ignored."""
        if not content:
            return
        batch = read_batch(content)
        segment = self._segment
        index_batch(segment, segment.size, batch)
        self._buffer.append(content)
        self._buffered += len(content)

    def write_if_full(self) -> Steps:
        """Write the buffer if it is large enough."""
        if self._buffered >= _BUFFER_BYTES:
            yield from self._write()

    def _write(self) -> Steps:
        content, self._buffer = self._buffer, []
        position = self._written
        self._written += self._buffered
        self._buffered = 0
        yield self._partition.volume.submit(Write(self._segment.path + CLEANED, position, content))

    def finish(self, aborted: list[AbortedTxn]) -> Steps:
        """Complete the copy and make it durable. ``aborted`` lists the aborted transactions that end in it."""
        segment, volume = self._segment, self._partition.volume
        yield from self._write()
        indexes = segment.finish()
        if aborted:
            indexes.append(segment.add_aborted(pack_aborted(aborted)))
            self._paths.append(path_of(segment.folder, segment.base_offset, ABORTED))
        for operation in indexes:
            assert isinstance(operation, Allocate | Write)
            operation.path += CLEANED
        yield volume.submit(*indexes)
        for path in self._paths:
            yield volume.flush(path + CLEANED)
        yield from self._partition.allow_rewrite(segment.end)

    def discard(self) -> Steps:
        """Delete the files of the copy."""
        yield self._partition.volume.submit(*[Remove(path + CLEANED) for path in self._paths])

    def replace(self, group: list[LogSegment], *, set_aside: bool = False) -> Generator[Step, Any, int]:
        """Replace the source segments with the copy, and return the log's new ``generation``.

        After a crash, ``kafka.log.loader`` finds either the old segments or the copy. With ``set_aside``, the first
        segment's file is kept under another name.
        """
        partition, segment, paths = self._partition, self._segment, self._paths
        operations: list[Operation] = [Rename(path + CLEANED, path + SWAP) for path in paths]
        if set_aside:
            aside = partition.volume.aside_path(segment.path)
            operations += Rename(segment.path, aside), Allocate(segment.path, 0)
        operations += partition.begin_swap(group, segment)
        operations += [Rename(path + SWAP, path) for path in paths]
        generation = partition.segments.generation
        yield partition.volume.submit(*operations)
        partition.segments.end_swap()
        return generation + 1
