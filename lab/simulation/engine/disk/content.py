"""One file of a virtual disk: its visible content, and an undo log of the changes since its last sync.

A sync only drops the undo log, and no data is stored twice. Trailing zeros are stored as a length.
"""

from collections.abc import Sequence
from typing import Final

from lab.simulation.engine.disk.power_loss import EXTEND, RESIZE, WRITE, Change, survivors
from lab.simulation.engine.scheduler import RandomStream
from quorate.common.disk import Piece

_ZEROS: Final = bytes(1 << 20)

_Undo = tuple[int, int, int, bytes, int, int]
"""(kind, offset or size, end of the write, previous bytes, previous length of ``data``, previous size)."""


class VirtualFile:
    """A file whose content is ``data``, followed by zeros up to ``size``."""

    def __init__(self) -> None:
        self.data = bytearray()
        self.size = 0
        self.modified_ms = 0
        self.unsynced: list[_Undo] = []
        """The undo log, oldest first."""

    def write(self, offset: int, new: Piece) -> None:
        if not new:
            return
        data = self.data
        length = len(data)
        end = offset + len(new)
        if offset == length:
            self.unsynced.append((WRITE, offset, end, b"", length, self.size))
            data += new
        else:
            old = bytes(data[offset:end]) if offset < length else b""
            self.unsynced.append((WRITE, offset, end, old, length, self.size))
            if offset > length:
                data += bytes(offset - length)
            data[offset:end] = new
        if end > self.size:
            self.size = end

    def extend(self, size: int) -> None:
        if size > self.size:
            self.unsynced.append((EXTEND, size, size, b"", len(self.data), self.size))
            self.size = size

    def resize(self, size: int) -> None:
        data = self.data
        if size != self.size:
            self.unsynced.append((RESIZE, size, size, bytes(data[size:]), len(data), self.size))
            del data[size:]
            self.size = size

    def sync(self) -> None:
        if self.unsynced:
            self.unsynced = []

    def read(self, offset: int, length: int) -> bytes:
        return read_content(self.data, self.size, offset, length)

    def durable(self) -> tuple[bytearray, int]:
        """Return the content and size as of the last sync. The content is not a copy if nothing has changed since."""
        if not self.unsynced:
            return self.data, self.size
        data = bytearray(self.data)
        return data, _undo(data, self.size, self.unsynced, [])

    def lose_unsynced(self, stream: RandomStream, power_lost: bool) -> None:
        """Lose a random part of the unsynced changes. If ``power_lost``, the surviving changes become durable."""
        if not self.unsynced:
            return
        changes: list[Change] = []
        self.size = _undo(self.data, self.size, self.unsynced, changes)
        self.unsynced = []
        for kind, at, data in survivors(changes, self.size, stream):
            if kind == WRITE:
                self.write(at, data)
            elif kind == EXTEND:
                self.extend(at)
            else:
                self.resize(at)
        if power_lost:
            self.unsynced = []


def _undo(data: bytearray, size: int, unsynced: Sequence[_Undo], changes: list[Change]) -> int:
    """Undo the ``unsynced`` changes in ``data``, list them in ``changes`` (oldest first), and return the old size."""
    for kind, offset, end, old, length, size_before in reversed(unsynced):
        changes.append((kind, offset, bytes(data[offset:end]) if kind == WRITE else b""))
        del data[length:]
        if old:
            data[offset : offset + len(old)] = old
        size = size_before
    changes.reverse()
    return size


def read_content(data: bytearray, size: int, offset: int, length: int) -> bytes:
    end = size if length < 0 else min(offset + length, size)
    if offset >= end:
        return b""
    written = len(data)
    if end <= written:
        return bytes(data[offset:end])
    if offset < written:
        return bytes(data[offset:]) + bytes(end - written)
    # Reuse one block of zeros, so that a scan for the end of the data allocates nothing.
    return _ZEROS if end - offset == len(_ZEROS) else bytes(end - offset)
