"""A :class:`quorate.common.disk.Disk` in memory, for a server that keeps nothing (``quorate consul agent -dev``)."""

import asyncio
import sys
from collections.abc import Callable, Sequence

from quorate.common.disk import Allocate, Done, MakeFolder, Operation, Piece, ReadDone, Remove, Rename, Truncate, Write
from quorate.errors import StorageError
from quorate.runtime.disk.file_disk import FileDisk, SyncStatistics

_Tree = dict[str, bytearray | None]
"""The content of each file by path, and None for each directory."""
OpenDisk = Callable[[str], "FileDisk | MemoryDisk"]
"""Returns a new disk for the directory with this path."""


class MemoryVolume:
    """Directories in memory. Disks that are opened with the same path share their files."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._trees: dict[str, _Tree] = {}

    def open(self, root: str) -> MemoryDisk:
        """Return a disk for the directory ``root``. This is an ``OpenDisk``."""
        return MemoryDisk(self._trees.setdefault(root, {"": None}), self._loop)


class _MemoryFile:
    scarce = False

    def __init__(self, content: bytearray, loop: asyncio.AbstractEventLoop) -> None:
        self._content = content
        self._loop = loop

    def read(self, offset: int, length: int, done: ReadDone) -> None:
        self._loop.call_soon(done, bytes(self._content[offset : offset + length]))

    def peek(self, offset: int, length: int) -> Piece | None:
        return bytes(self._content[offset : offset + length]) if offset + length <= len(self._content) else None


class MemoryDisk:
    """A ``Disk`` that executes operations at once. Like a ``FileDisk``, it has ``syncs``, ``lock`` and ``close``."""

    def __init__(self, tree: _Tree, loop: asyncio.AbstractEventLoop) -> None:
        self.syncs = SyncStatistics()
        self._tree = tree
        self._loop = loop
        self._error: StorageError | None = None

    def lock(self) -> None:
        """Do nothing: no other process can reach the files."""

    def close(self) -> None:
        """Fail all later submissions, because another disk may use the files by then."""
        self._error = self._error or StorageError("the disk in memory is closed")

    def list(self, folder: str) -> list[str]:
        return sorted([path.rpartition("/")[2] for path in self._tree if path and path.rpartition("/")[0] == folder])

    def exists(self, path: str) -> bool:
        return path in self._tree

    def size(self, path: str) -> int:
        return len(self._content(path))

    def read(self, path: str, offset: int = 0, length: int = -1) -> bytes:
        return bytes(self._content(path)[offset : None if length < 0 else offset + length])

    def file(self, path: str) -> _MemoryFile:
        return _MemoryFile(self._content(path), self._loop)

    def free_bytes(self) -> int:
        return sys.maxsize

    def total_bytes(self) -> int:
        return sys.maxsize

    def make_folder(self, folder: str) -> None:
        while folder not in self._tree:
            self._tree[folder] = None
            folder = folder.rpartition("/")[0]

    def submit(self, operations: Sequence[Operation], done: Done) -> None:
        try:
            for operation in operations if self._error is None else ():
                self._execute(operation)
        except StorageError as error:
            self._error = error
        self._loop.call_soon(done, self._error)

    def _execute(self, operation: Operation) -> None:
        if isinstance(operation, Write):
            data = b"".join(operation.data)
            self._extend(operation.path, operation.offset)[operation.offset : operation.offset + len(data)] = data
        elif isinstance(operation, Allocate):
            self._extend(operation.path, operation.size)
        elif isinstance(operation, Truncate):
            del self._extend(operation.path, operation.size)[operation.size :]
        elif isinstance(operation, Rename):
            self._rename(operation.source, operation.target)
        elif isinstance(operation, MakeFolder):
            self.make_folder(operation.path)
        elif isinstance(operation, Remove):
            self._tree.pop(operation.path, None)

    def _content(self, path: str) -> bytearray:
        content = self._tree.get(path)
        if content is None:
            raise StorageError(f"{path}: no such file in memory")
        return content

    def _extend(self, path: str, size: int) -> bytearray:
        """Return a file's content, after creating the file and extending it with zeros to ``size`` if necessary."""
        self._tree.setdefault(path, bytearray())
        content = self._content(path)
        content += bytes(max(size - len(content), 0))
        return content

    def _rename(self, source: str, target: str) -> None:
        if source not in self._tree:
            raise StorageError(f"{source}: no such file in memory")
        for path in [path for path in self._tree if path == source or path.startswith(f"{source}/")]:
            self._tree[target + path.removeprefix(source)] = self._tree.pop(path)
