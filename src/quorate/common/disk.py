"""The disk as storage code sees it: ordered writes whose completions come back, and reads.

``runtime.disk.file_disk`` gives it real files and a thread that syncs; ``simulation`` gives it a disk that tears, loses what was
not synced, and fails. Paths are relative to the disk's root folder, with ``/`` between parts.

Mutations are queued with :meth:`Disk.submit` and carried out in the order of submission. ``done(None)`` is called, on the
loop and in order, when all operations of that submission have been carried out; a submission that holds a ``Sync`` is
durable then. An implementation may carry out several queued submissions together and sync each file once for all of them
(group commit). After the first failure the disk is dead: that and every later submission ends with ``done(error)`` and
nothing more is written, because a page whose fsync failed must not be trusted again.

Reads see only what was carried out. :meth:`Disk.read` waits for the drive, so it is for recovery, before anything is served; :meth:`File.read` is for
afterwards. A read that fails is no failure of the disk.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from quorate.errors import StorageError

Piece = bytes | memoryview
"""Of what is to be written; nothing may change it before that is done."""


class Write:
    """Write ``data`` at ``offset``, creating the file if need be. ``data`` is a sequence of pieces, joined when written."""

    __slots__ = ("data", "offset", "path")

    def __init__(self, path: str, offset: int, data: Sequence[Piece]) -> None:
        self.path = path
        self.offset = offset
        self.data = data


class Sync:
    """Make the file's data (and size) durable; ``path`` may name a folder, whose entries become durable."""

    __slots__ = ("path",)

    def __init__(self, path: str) -> None:
        self.path = path


class Allocate:
    """Extend the file to ``size`` bytes of zeros without syncing, creating it if need be (pre-allocation)."""

    __slots__ = ("path", "size")

    def __init__(self, path: str, size: int) -> None:
        self.path = path
        self.size = size


class Truncate:
    """Cut the file to ``size`` bytes."""

    __slots__ = ("path", "size")

    def __init__(self, path: str, size: int) -> None:
        self.path = path
        self.size = size


class Rename:
    """Rename atomically, replacing ``target``. A folder can be renamed too, if there is no ``target`` yet."""

    __slots__ = ("source", "target")

    def __init__(self, source: str, target: str) -> None:
        self.source = source
        self.target = target


class MakeFolder:
    """Create a folder in a folder that exists; it may exist already. It is durable when its parent was synced. Only for a ``LogDisk``."""

    __slots__ = ("path",)

    def __init__(self, path: str) -> None:
        self.path = path


class Remove:
    """Remove the file; a missing file is not an error."""

    __slots__ = ("path",)

    def __init__(self, path: str) -> None:
        self.path = path


Operation = Write | Sync | Allocate | Truncate | Rename | MakeFolder | Remove
Done = Callable[[StorageError | None], None]
ReadDone = Callable[[bytes | StorageError], None]


class File(Protocol):
    """A file to read from, whatever becomes of its name. Let go of it after use: the disk keeps files open by itself, as many as may be."""

    def read(self, offset: int, length: int, done: ReadDone) -> None:
        """Call ``done`` on the loop, later and not in the order of the calls, with the bytes or the error. There are less than ``length`` only at the file's end."""

    def peek(self, offset: int, length: int) -> Piece | None:
        """All of these bytes at once, if the system has them in memory. Else None, also for any error: ``read`` tells more."""


class Disk(Protocol):
    def list(self, folder: str) -> list[str]:
        """Names in a folder, sorted; [] if there is none. Raises StorageError."""

    def exists(self, path: str) -> bool: ...

    def size(self, path: str) -> int:
        """Bytes in the file. Raises StorageError if there is none."""

    def read(self, path: str, offset: int = 0, length: int = -1) -> bytes:
        """Up to ``length`` bytes from ``offset`` (-1: to the end). Raises StorageError."""

    def file(self, path: str) -> File:
        """Raises StorageError."""

    def free_bytes(self) -> int:
        """Bytes that can still be written. Raises StorageError."""

    def make_folder(self, folder: str) -> None:
        """Create a folder and its parents, durably, if missing. Raises StorageError."""

    def submit(self, operations: Sequence[Operation], done: Done) -> None:
        """Queue operations; see the module's text."""


class LogDisk(Disk, Protocol):
    """A disk with work beside the queue, which no submission waits for: for much data of which little has to be durable at once."""

    def modified_ms(self, path: str) -> int:
        """When the file was last written, in milliseconds since the Unix epoch. Raises StorageError."""

    def flush(self, path: str, done: Done) -> None:
        """Make durable what was carried out in the file or folder, and call ``done`` on the loop, not in order with anything else.

        A file that is not there (any more) needs no sync. A failure ends the disk, as that of a ``Sync`` does.
        """

    def discard(self, path: str, done: Done) -> None:
        """Remove a file or a folder with all that is in it, sometime, and call ``done`` on the loop. Nothing may write to it any more; who reads it can go on.

        The path may be used again after ``done``. A failure does not end the disk, but a dead disk discards nothing.
        """
