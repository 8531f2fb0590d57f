"""The newest bytes of each log, kept in memory for consumers and followers that read at the end of the log.

Each small write of a log becomes one chunk. A reader that keeps up gets the same bytes object, without a system call or
a copy. Large writes are not cached, because the kernel sends them from the file without any copy.
"""

from bisect import bisect_left, bisect_right
from typing import Final

CHUNK_BYTES_MAX: Final = 1 << 16
"""The size of the largest write that is cached."""
CACHE_BYTES_MAX: Final = 4 << 20
"""The memory for the chunks of all logs in a directory."""
_CHUNK_OVERHEAD: Final = 96
"""The bytes that a chunk takes in addition to its content."""


class Tail:
    """Contiguous chunks of a log's active segment, and their ``positions`` in the file. They end with the last write.

    The first ``old`` chunks were already there at the previous eviction.
    """

    __slots__ = ("chunks", "old", "positions")

    def __init__(self) -> None:
        self.chunks: list[bytes] = []
        self.positions: list[int] = []
        self.old = 0

    def read(self, start: int, stop: int) -> bytes | None:
        """Return the written bytes between two positions of the file, or None if they are not cached."""
        positions = self.positions
        at = bisect_right(positions, start) - 1
        if at < 0:
            return None
        data, base = self.chunks[at], positions[at]
        if start == base and stop - base == len(data):
            return data
        if stop - base > len(data):
            data = b"".join(self.chunks[at : bisect_left(positions, stop, at)])
        return data[start - base : stop - base]

    def clear(self) -> None:
        self.chunks.clear()
        self.positions.clear()
        self.old = 0


class TailCache:
    """The memory limit that the cached tails of all logs in a directory share.

    Each time the new chunks fill half of the limit, all older chunks are evicted. That needs no bookkeeping per chunk.
    """

    __slots__ = ("_room", "_tails")

    def __init__(self) -> None:
        self._room = CACHE_BYTES_MAX // 2
        self._tails: dict[Tail, None] = {}
        """The tails that may have chunks."""

    def add(self, tail: Tail, position: int, chunk: bytes) -> None:
        """Append a chunk, which must follow the last one of ``tail``."""
        size = len(chunk) + _CHUNK_OVERHEAD
        if size > self._room:
            self._evict()
        self._room -= size
        if not tail.chunks:
            self._tails[tail] = None
        tail.chunks.append(chunk)
        tail.positions.append(position)

    def _evict(self) -> None:
        for tail in self._tails:
            del tail.chunks[: tail.old], tail.positions[: tail.old]
            tail.old = len(tail.chunks)
        self._tails = {tail: None for tail in self._tails if tail.old}
        self._room = CACHE_BYTES_MAX // 2
