"""The file system and the worker thread on which the production ``StateFile`` runs in a simulation."""

import errno
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TypeVar

from lab.simulation.engine.disk.device import VirtualDisk
from quorate.common.disk import Operation, Remove, Rename, Sync, Write
from quorate.errors import StorageError
from quorate.runtime.disk.atomic_write import FileSystem

_Result = TypeVar("_Result")


class StateDisk(FileSystem):
    """Runs blocking file operations on a virtual disk.

    The operations of a job are recorded and then submitted, so they take virtual time, and a crash can fall between
    them. If the disk fails them, the job runs again and gets the error. A directory can also be synced outside a job,
    which succeeds at once.
    """

    def __init__(self, disk: VirtualDisk) -> None:
        self._disk = disk
        self._recorded: list[Operation] | None = None
        self._error: StorageError | None = None
        self._open_path = ""

    def submit(self, work: Callable[[], _Result], done: Callable[[_Result], None]) -> None:
        operations: list[Operation] = []
        self._recorded = operations
        result = work()
        self._recorded = None

        def executed(error: StorageError | None) -> None:
            self._error = error
            done(result if error is None else work())

        self._disk.submit(operations, executed)

    def resolve(self, path: str) -> str:
        return path

    def fingerprint(self, path: str) -> tuple[int, ...]:
        """Return a constant, because no simulated operator edits the file."""
        return ()

    @contextmanager
    def create(self, path: str, data: bytes, original: str, mode: int) -> Iterator[int]:
        self._execute(Write(path, 0, [data]))
        self._open_path = path
        yield 0

    def sync(self, descriptor: int) -> None:
        self._execute(Sync(self._open_path))

    def sync_folder(self, path: str) -> None:
        if self._recorded is None and self._error is None:
            self._disk.files.sync(path)
        else:
            self._execute(Sync(path))

    def rename(self, source: str, target: str) -> None:
        self._execute(Rename(source, target))

    def remove(self, path: str) -> None:
        self._execute(Remove(path))

    def _execute(self, operation: Operation) -> None:
        if self._error is not None:
            raise OSError(errno.EIO, str(self._error))
        assert self._recorded is not None, "only a job may change files"
        self._recorded.append(operation)
