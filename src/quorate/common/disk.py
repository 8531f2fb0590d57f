"""The disk interface of storage code: ordered asynchronous writes, and reads.

``runtime.disk.file_disk`` implements it with real files. ``lab.simulation`` implements it with a disk that tears
writes, loses unsynced data and fails. Paths are relative to the disk's root directory and use ``/`` as the separator.

:meth:`Disk.submit` queues mutations, which are executed in the order of submission. ``done(None)`` is called on the
event loop, in order, when all operations of a submission have been executed. A submission that contains a ``Sync`` is
durable at that point. An implementation may execute several submissions together and sync each file once (group
commit).

The first failure is permanent: that submission and all later ones complete with ``done(error)``, and nothing more is
written. A page whose fsync failed must not be trusted again.

Reads see only executed operations. :meth:`Disk.read` blocks, so it is meant for recovery, before the server starts
serving. Use :meth:`File.read` afterwards. A failed read does not fail the disk.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from quorate.errors import StorageError

Piece = bytes | memoryview
"""A chunk of data to write. It must not change until the write has completed."""


class Write:
    """Write the concatenated pieces of ``data`` at ``offset``, creating the file if necessary."""

    __slots__ = ("data", "offset", "path")

    def __init__(self, path: str, offset: int, data: Sequence[Piece]) -> None:
        self.path = path
        self.offset = offset
        self.data = data


class Sync:
    """Make a file's data and size durable, or a directory's entries if ``path`` names a directory."""

    __slots__ = ("path",)

    def __init__(self, path: str) -> None:
        self.path = path


class Allocate:
    """Preallocate: extend the file with zeros to ``size`` bytes without syncing, creating it if necessary."""

    __slots__ = ("path", "size")

    def __init__(self, path: str, size: int) -> None:
        self.path = path
        self.size = size


class Truncate:
    """Truncate the file to ``size`` bytes."""

    __slots__ = ("path", "size")

    def __init__(self, path: str, size: int) -> None:
        self.path = path
        self.size = size


class Rename:
    """Rename atomically, replacing ``target``. A directory can be renamed only if ``target`` does not exist."""

    __slots__ = ("source", "target")

    def __init__(self, source: str, target: str) -> None:
        self.source = source
        self.target = target


class MakeFolder:
    """Create a directory, if missing, in an existing parent. Only a ``LogDisk`` supports this.

    The directory is durable once its parent has been synced.
    """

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
    """A read handle that stays valid if the file is renamed or removed.

    Drop it after use: the disk keeps its own cache of open files.
    """

    @property
    def scarce(self) -> bool:
        """Whether descriptors were running low when the file was opened. A caller should keep few such handles."""

    def read(self, offset: int, length: int, done: ReadDone) -> None:
        """Read asynchronously, and call ``done`` on the event loop with the bytes or the error.

        Reads may complete out of order. The result is shorter than ``length`` only at the end of the file.
        """

    def peek(self, offset: int, length: int) -> Piece | None:
        """Return the whole range at once if it is in the page cache. Return None otherwise, and on any error."""


class Disk(Protocol):
    """A directory tree with an ordered write queue."""

    def list(self, folder: str) -> list[str]:
        """Return the sorted names in a directory, or [] if it does not exist. Raises StorageError."""

    def exists(self, path: str) -> bool: ...

    def size(self, path: str) -> int:
        """Return the file's size in bytes. Raises StorageError if it does not exist."""

    def read(self, path: str, offset: int = 0, length: int = -1) -> bytes:
        """Read up to ``length`` bytes from ``offset``; -1 reads to the end. Blocks. Raises StorageError."""

    def file(self, path: str) -> File:
        """Open a file for asynchronous reads. Raises StorageError, or TooManyOpenFilesError if a retry may succeed."""

    def free_bytes(self) -> int:
        """Return the free space in bytes. Raises StorageError."""

    def total_bytes(self) -> int:
        """Return the size of the file system in bytes. Raises StorageError."""

    def make_folder(self, folder: str) -> None:
        """Durably create a directory and its parents, if missing. Raises StorageError."""

    def submit(self, operations: Sequence[Operation], done: Done) -> None:
        """Queue operations. The module's docstring describes ordering and failures."""


class LogDisk(Disk, Protocol):
    """A disk with background operations that bypass the write queue.

    It suits large amounts of data, most of which need not be durable immediately. No submission waits for these
    operations.
    """

    def modified_ms(self, path: str) -> int:
        """Return the file's modification time in milliseconds since the Unix epoch. Raises StorageError."""

    def execute(self, operations: Sequence[Operation], done: Done) -> None:
        """Like ``submit``, but ``done`` may be called before this returns, which saves an iteration of the loop."""

    def flush(self, path: str, done: Done) -> None:
        """Sync the executed writes of a file or directory, and call ``done`` on the event loop, in no particular order.

        A missing file needs no sync. A failure is permanent for the disk, like that of a ``Sync``.
        """

    def discard(self, path: str, done: Done) -> None:
        """Remove a file or a directory tree in the background, and call ``done`` on the event loop.

        The caller must not write to it any more, but open readers may continue. The path may be reused after ``done``.
        A failure does not fail the disk, but a failed disk removes nothing.
        """
