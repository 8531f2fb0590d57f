"""A virtual disk with latency, partly executed batches, failing syncs, full disks and bit flips.

It meets the contract of ``common.disk`` in the same way as ``runtime.disk.file_disk``, and guarantees no more. A batch
is everything that was submitted while the previous batch ran. Its writes are visible at once. Its syncs run in any
order at its end, or before a rename or removal in it. Its completions arrive together, some time later. After the first
failure the disk is unusable for this process.

A disk outlives the processes that open it, one at a time. A process can end in two ways:

killed (``crash(power_lost=False)``)
    The data that the kernel received stays, still unsynced: all executed operations and a prefix of the queued ones.
    The operation in progress is done, not done or, if it is a write, done up to any byte.
power loss (``crash(power_lost=True)``)
    The same happens first. Then ``power_loss`` (contents) and ``files`` (names) decide which unsynced changes survive.
    Only :meth:`VirtualFiles.flip_bit` and :meth:`VirtualFiles.wipe` destroy synced data.

A failed sync drops some of the file's unsynced pages and leaves the others unsynced. One case is not modeled: a page
that, after a failed sync, reads as new and counts as clean but is not on the drive. A process that opens the file later
cannot detect such a page, so no program that reads through the page cache is safe from it.
"""

import contextlib
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from lab.simulation.engine.disk.content import VirtualFile
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.machine import WALL_ORIGIN_MS
from lab.simulation.engine.scheduler import RandomStream, Scheduler
from quorate.common.disk import Allocate, Done, MakeFolder, Operation, ReadDone, Remove, Rename, Sync, Truncate, Write
from quorate.common.time_units import MICROSECOND, MILLISECOND
from quorate.errors import StorageError

_STEPS: Final[dict[type, tuple[str, str]]] = {
    Write: ("write", "written"),
    Sync: ("sync", "synced"),
    Allocate: ("allocate", "allocated"),
    Truncate: ("truncate", "truncated"),
    Rename: ("rename", "renamed"),
    MakeFolder: ("make folder", "made folder"),
    Remove: ("remove", "removed"),
}


class _Submission:
    def __init__(self, operations: Sequence[Operation], done: Done) -> None:
        self.operations = operations
        self.done = done


def _drop(call: Callable[[], None]) -> None:
    """Drop a completion, because no process has the disk open."""


class _OpenFile:
    """An implementation of ``common.disk.File``."""

    scarce = False

    def __init__(self, disk: VirtualDisk, path: str, file: VirtualFile) -> None:
        self._disk = disk
        self._path = path
        self._file = file

    def read(self, offset: int, length: int, done: ReadDone) -> None:
        self._disk.read_later(self._path, self._file, offset, length, done)

    def peek(self, offset: int, length: int) -> bytes | None:
        return self._disk.peek(self._file, offset, length)


class VirtualDisk:
    """An implementation of ``common.disk.Disk`` in virtual time.

    Several disks may share ``files``, for example a member's log and data in one directory. They must then crash
    together: each disk is killed, and then ``files`` loses power.

    Attributes:
        latency: the typical duration of a sync, in nanoseconds.
        slowdown: a factor on all delays.
        on_step: called with the step's name before and after each operation, never during a call by the process. It may
            call :meth:`crash`. If it does so before the operation, that operation is the one in progress.
    """

    def __init__(self, scheduler: Scheduler, stream: RandomStream, files: VirtualFiles, latency: int) -> None:
        self.files = files
        self.latency = latency
        self.slowdown = 1
        self.on_step: Callable[[str], None] | None = None
        self._scheduler = scheduler
        self._stream = stream
        self._post: Callable[[Callable[[], None]], None] = _drop
        self._incarnation = 0
        self._background: dict[tuple[int, Sync | Remove, Done], None] = {}
        """The syncs and removals that no batch waits for, each with the incarnation that requested it."""
        self._wait_id = 0
        """The id of the scheduled call that the disk waits for. Calls with an older id are ignored."""
        self._next: Callable[[], None] | None = None
        self._mean = 0
        self._waiting: list[_Submission] = []
        self._batch: list[_Submission] = []
        """The batch that is being executed; empty while the disk is idle."""
        self._remaining: deque[Operation] = deque()
        """The operations of the batch that have not been executed yet."""
        self._to_sync: dict[str, None] = {}
        self._in_progress: Operation | None = None
        self._error: StorageError | None = None

    # ---- incarnations

    def open(self, post: Callable[[Callable[[], None]], None]) -> None:
        """Attach a new process. ``post(call)`` delivers a completion to it, now, later or never.

        Operations that the previous process left in the queue are treated as if it had been killed, and it gets no more
        completions.
        """
        if self._batch or self._waiting:
            self.crash(power_lost=False)
        self._incarnation += 1
        self._post = post
        self._error = None

    def crash(self, power_lost: bool = False) -> None:
        """Simulate a killed process or, with ``power_lost``, a power loss. See the module docstring."""
        self._execute_unfinished()
        self._forget_process()
        if power_lost:
            self.files.lose_power()

    def _forget_process(self) -> None:
        self._incarnation += 1
        self._wait_id += 1
        self._post = _drop
        self._next = None
        self._waiting = []
        self._batch = []
        self._remaining.clear()
        self._to_sync.clear()
        self._in_progress = None

    # ---- common.disk.Disk

    def list(self, folder: str) -> list[str]:
        return self.files.list(folder)

    def exists(self, path: str) -> bool:
        return self.files.exists(path)

    def size(self, path: str) -> int:
        return self.files.size(path)

    def modified_ms(self, path: str) -> int:
        return self.files.file(path).modified_ms

    def read(self, path: str, offset: int = 0, length: int = -1) -> bytes:
        file = self.files.file(path)
        error = self.files.read_error(path)
        if error is not None:
            raise error
        return file.read(offset, length)

    def file(self, path: str) -> _OpenFile:
        return _OpenFile(self, path, self.files.file(path))

    def read_later(self, path: str, file: VirtualFile, offset: int, length: int, done: ReadDone) -> None:
        delay = (MICROSECOND + self._stream.around(self.latency // 8)) * self.slowdown
        self._scheduler.after(delay, self._read, self._incarnation, path, file, offset, length, done)

    def peek(self, file: VirtualFile, offset: int, length: int) -> bytes | None:
        """Simulate a read from the page cache. It hits half of the time, and never while reads fail."""
        if self.files.reads_to_fail or offset + length > file.size or self._stream.chance(0.5):
            return None
        return file.read(offset, length)

    def _read(self, incarnation: int, path: str, file: VirtualFile, offset: int, length: int, done: ReadDone) -> None:
        if incarnation == self._incarnation:
            self._post(partial(done, self.files.read_error(path) or file.read(offset, length)))

    def free_bytes(self) -> int:
        return self.files.free_bytes()

    def total_bytes(self) -> int:
        """Return the same constant as ``free_bytes``, because virtual files take no space."""
        return self.files.free_bytes()

    def make_folder(self, folder: str) -> None:
        self.files.make_folder(folder)

    # ---- common.disk.LogDisk

    def flush(self, path: str, done: Done) -> None:
        self._start_background(Sync(path), self.latency, done)

    def discard(self, path: str, done: Done) -> None:
        self._start_background(Remove(path), self.latency // 8, done)

    def _start_background(self, operation: Sync | Remove, mean: int, done: Done) -> None:
        work = (self._incarnation, operation, done)
        self._background[work] = None
        delay = (MICROSECOND + self._stream.around(mean)) * self.slowdown
        self._scheduler.after(delay, self._execute_background, work)

    def _execute_background(self, work: tuple[int, Sync | Remove, Done]) -> None:
        if work not in self._background:
            return  # restore_speed has already executed it.
        del self._background[work]
        incarnation, operation, done = work
        if incarnation != self._incarnation:
            return
        result = self._error
        if result is None:
            try:
                self.files.check_path(operation.path)
                if isinstance(operation, Remove):
                    self.files.discard(operation.path)
                elif self.files.exists(operation.path):
                    self.files.execute(operation)
            except StorageError as error:
                result = error
                if isinstance(operation, Sync):
                    self._fail(error)
        self._post(partial(done, result))

    def submit(self, operations: Sequence[Operation], done: Done) -> None:
        self._waiting.append(_Submission(operations, done))
        if not self._batch:
            self._next_batch()

    def execute(self, operations: Sequence[Operation], done: Done) -> None:
        self.submit(operations, done)

    # ---- the stages of a batch: start, execute, sync, complete

    def _next_batch(self) -> None:
        self._batch = self._waiting
        self._waiting = []
        if self._error is not None:
            self._wait(self._report, 0)
        else:
            for submission in self._batch:
                self._remaining.extend(submission.operations)
            self._wait(self._execute_batch, self.latency // 8)

    def _wait(self, callback: Callable[[], None], mean: int) -> None:
        self._wait_id += 1
        self._next = callback
        self._mean = mean
        delay = (MICROSECOND + self._stream.around(mean)) * self.slowdown
        self._scheduler.after(delay, self._continue, self._wait_id)

    def _continue(self, wait_id: int) -> None:
        callback = self._next
        if wait_id == self._wait_id and callback is not None:
            self._next = None
            callback()

    def restore_speed(self) -> None:
        """End the slowdown, and reschedule pending operations at normal speed."""
        self.slowdown = 1
        if self._next is not None:
            self._wait(self._next, self._mean)
        for work in self._background:
            self._scheduler.after(MICROSECOND, self._execute_background, work)

    def _execute_batch(self) -> None:
        remaining = self._remaining
        to_sync = self._to_sync
        try:
            while remaining:
                operation = remaining[0]
                if to_sync and isinstance(operation, Rename | Remove):
                    # Earlier syncs must finish before a rename or removal.
                    self._wait(self._sync_batch, self.latency)
                    return
                remaining.popleft()
                if isinstance(operation, Sync):
                    to_sync[operation.path] = None
                elif not self._step(operation):
                    return
        except StorageError as error:
            self._fail(error)
        if to_sync:
            self._wait(self._sync_batch, self.latency)
        else:
            self._wait(self._report, self.latency // 8)

    def _sync_batch(self) -> None:
        try:
            for path in self._paths_to_sync():
                if not self._step(Sync(path)):
                    return
        except StorageError as error:
            self._fail(error)
        self._to_sync.clear()
        if self._remaining:
            self._execute_batch()
        else:
            self._wait(self._report, self.latency // 8)

    def _paths_to_sync(self) -> Sequence[str]:
        """Return the paths in random order, because syncs run in parallel."""
        paths = [*self._to_sync]
        return paths if len(paths) < 2 else self._stream.shuffled(paths)

    def _step(self, operation: Operation) -> bool:
        """Execute one operation. Return False if the process crashed meanwhile."""
        on_step = self.on_step
        if on_step is None:
            self._execute(operation)
            return True
        before, after = _STEPS[type(operation)]
        incarnation = self._incarnation
        self._in_progress = operation
        on_step(before)
        if incarnation != self._incarnation:
            return False
        self._in_progress = None
        self._execute(operation)
        on_step(after)
        return incarnation == self._incarnation

    def _execute(self, operation: Operation) -> None:
        self._touch()
        self.files.execute(operation)

    def _touch(self) -> None:
        self.files.now_ms = WALL_ORIGIN_MS + self._scheduler.now // MILLISECOND

    def _report(self) -> None:
        self._post(partial(self._complete, self._incarnation))

    def _complete(self, incarnation: int) -> None:
        if incarnation != self._incarnation:
            return
        error = self._error
        for submission in self._batch:
            submission.done(error)
            if incarnation != self._incarnation:
                return
        self._batch = []
        if self._waiting:
            self._next_batch()

    def _fail(self, error: StorageError) -> None:
        self._error = error
        self._remaining.clear()
        self._to_sync.clear()

    # ---- process exit

    def _execute_unfinished(self) -> None:
        """Execute a random part of the pending operations, as the kernel may after the process has died."""
        if self._error is not None or self.files.syncs_to_fail:
            return
        stream = self._stream
        self._touch()
        with contextlib.suppress(StorageError):  # No process is left to receive the error.
            if self._in_progress is not None:
                self.files.execute_partially(self._in_progress)
            elif stream.chance(0.5):
                queued = [*self._remaining]
                for submission in self._waiting:
                    queued += submission.operations
                whole = stream.between(0, len(queued))
                for operation in queued[:whole]:
                    if isinstance(operation, Sync):
                        self._to_sync[operation.path] = None
                    else:
                        self._sync_before(operation)
                        self.files.execute(operation)
                for operation in queued[whole : whole + 1]:
                    self._sync_before(operation)
                    self.files.execute_partially(operation)
            for path in self._paths_to_sync():
                self.files.execute_partially(Sync(path))

    def _sync_before(self, operation: Operation) -> None:
        if isinstance(operation, Rename | Remove):
            for path in self._paths_to_sync():
                self.files.execute(Sync(path))
            self._to_sync.clear()
