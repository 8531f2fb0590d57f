"""Blocking execution of ``common.disk`` operations on the files under one directory.

Syncs are batched, files stay open, and adjacent writes become one ``pwritev``. Only one thread may execute operations
at a time.
"""

import contextlib
import errno
import os
from collections.abc import Callable
from typing import Final

from quorate.common.disk import Allocate, MakeFolder, Operation, Piece, Remove, Rename, Sync, Truncate, Write
from quorate.errors import StorageError, TooManyOpenFilesError
from quorate.runtime.disk.open_files import OpenFile, OpenFiles
from quorate.runtime.process import file_limits

MAX_UNJOINED_PIECES: Final = 4
"""A write with more pieces is joined first, because copying is faster than passing many pieces to the kernel."""
_MAX_PIECES: Final = 1024
"""IOV_MAX of Linux."""


class FileOperations:
    """Executes disk operations under ``root``. ``sync(path, file)`` makes a file durable, and may raise OSError."""

    def __init__(self, root: str, sync: Callable[[str, OpenFile], None], like: os.stat_result | None = None) -> None:
        self._root = root
        self._sync = sync
        self._open = OpenFiles(root, os.O_RDWR, file_limits.for_written_files(), like)
        self._to_sync: dict[str, None] = {}
        self._run_path = ""
        self._run_offset = 0
        self._run_end = 0
        self._run: list[Piece] = []
        """Adjacent writes to one file that have not been executed yet."""
        self.stale: list[tuple[str, bool]] = []
        """(path, is a directory) for each rename and removal. The owner of another file cache drains this list."""

    def full(self, path: str) -> str:
        return f"{self._root}/{path}" if path else self._root

    def execute(self, operation: Operation) -> None:
        """Execute an operation. Writes and syncs may be deferred until :meth:`flush`. Raises StorageError."""
        kind = type(operation)
        if kind is Write:
            assert isinstance(operation, Write)
            pieces = operation.data
            if not 0 < len(pieces) <= MAX_UNJOINED_PIECES:
                pieces = [b"".join(pieces)]  # a write without pieces still creates the file
            if operation.offset != self._run_end or operation.path != self._run_path or not self._run:
                if self._run:
                    self.write_run()
                self._run_path = operation.path
                self._run_offset = self._run_end = operation.offset
            self._run += pieces
            for piece in pieces:
                self._run_end += len(piece)
        elif kind is Sync:
            assert isinstance(operation, Sync)
            self._to_sync[operation.path] = None
        else:
            self._execute_rare(operation)

    def _execute_rare(self, operation: Operation) -> None:
        if isinstance(operation, Rename | Remove):
            # Earlier syncs must complete before this operation.
            self.flush(self._sync)
        else:
            self.write_run()
        path = operation.source if isinstance(operation, Rename) else operation.path
        try:
            if isinstance(operation, Allocate):
                self._allocate(self._open.get_file(path, create=True).fd, operation.size)
            elif isinstance(operation, Truncate):
                os.ftruncate(self._open.get_file(path).fd, operation.size)
            elif isinstance(operation, Rename):
                self._rename(path, operation.target)
            elif isinstance(operation, MakeFolder):
                if not os.path.isdir(self.full(path)):
                    os.mkdir(self.full(path))
            elif isinstance(operation, Remove):
                self.forget(path, False)
                self.stale.append((path, False))
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(self.full(path))
        except OSError as error:
            raise failure(self.full(path), error) from None

    def _rename(self, source: str, target: str) -> None:
        folder = os.path.isdir(self.full(source))
        if folder and os.path.lexists(self.full(target)):
            raise OSError(errno.EEXIST, os.strerror(errno.EEXIST))  # rename(2) would replace an empty directory
        os.rename(self.full(source), self.full(target))
        for path, below in ((source, folder), (target, False)):
            self.forget(path, below)
            self.stale.append((path, below))

    def forget(self, path: str, folder: bool) -> None:
        """Close the cached file, or all files under a ``folder``, because the path no longer refers to them."""
        self._open.forget(path, folder)

    def _allocate(self, fd: int, min_size: int) -> None:
        """Extend the file sparsely.

        Each restart begins a new log file, so allocating real blocks would waste the unused part of the old file.
        """
        if os.fstat(fd).st_size < min_size:
            os.ftruncate(fd, min_size)

    def write_run(self) -> None:
        """Execute the buffered adjacent writes."""
        pieces = self._run
        if not pieces:
            return
        path = self._run_path
        offset = self._run_offset
        self._run = []
        try:
            fd = self._open.get_file(path, True).fd
            while offset < self._run_end:
                if len(pieces) == 1:
                    written = os.pwrite(fd, pieces[0], offset)
                else:
                    written = os.pwritev(fd, pieces[:_MAX_PIECES], offset)
                offset += written
                if offset < self._run_end:
                    if not written and len(pieces[0]):
                        raise OSError(errno.EIO, "nothing was written")
                    pieces = _skip(pieces, written)
        except OSError as error:
            raise failure(self.full(path), error) from None

    def flush(self, sync: Callable[[str, OpenFile], None]) -> None:
        """Execute all deferred writes, then all deferred syncs with ``sync``. Raises StorageError."""
        self.write_run()
        paths = self._to_sync
        if not paths:
            return
        self._to_sync = {}
        for path in paths:
            try:
                sync(path, self._open.get(path))
            except OSError as error:
                raise failure(self.full(path), error) from None

    def close(self) -> None:
        self._open.close()


def _skip(pieces: list[Piece], count: int) -> list[Piece]:
    """Return the pieces without their first ``count`` bytes, which must not be all of them."""
    at = 0
    while count >= len(pieces[at]):
        count -= len(pieces[at])
        at += 1
    return [memoryview(pieces[at])[count:], *pieces[at + 1 :]]


def reason(error: OSError) -> str:
    return (error.strerror or str(error)).lower()


def failure(path: str, error: OSError) -> StorageError:
    kind = TooManyOpenFilesError if error.errno in file_limits.EXHAUSTED else StorageError
    return kind(f"{path}: {reason(error)}")
