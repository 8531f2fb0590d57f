"""A virtual disk: batches that take their time, and die half done; syncs that fail, space that runs out, bits that flip.

It keeps the promises of ``common.disk``, in the manner of ``runtime.disk.file_disk`` and not better: a batch is all that was submitted while the one
before it was carried out; its writes are visible at once, its syncs come at its end, or before a rename or removal in it, and in any
order; its completions come together, some time after that. The first failure ends the disk's service for this process.

One disk outlives the processes that open it, one at a time. How they end:

killed (``crash(power=False)``)
    What the system was given stays, unsynced as it was: everything carried out, a beginning of what was queued, and the
    operation under way done, not done or, if it is a write, done up to any byte.
power lost (``crash(power=True)``)
    The same, and then of all that was not synced only what ``power_loss`` (a file's content) and ``files`` (names)
    let survive. What was synced is never lost, but to :meth:`VirtualDisk.flip_bit` and :meth:`VirtualDisk.wipe`.

A failed sync drops some of the file's unsynced pages and leaves the others as unsynced as they were. Not modelled: a page that
after a failed sync reads as new and counts as clean, but is not on the drive. A process that opens the file afterwards
cannot tell it from a page that is there, so no program that reads through the cache is safe from it.
"""

import contextlib
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from quorate.common.disk import Allocate, Done, MakeFolder, Operation, ReadDone, Remove, Rename, Sync, Truncate, Write
from quorate.errors import StorageError
from quorate.simulation.engine.disk.content import VirtualFile
from quorate.simulation.engine.disk.files import VirtualFiles
from quorate.simulation.engine.machine import WALL_ORIGIN_MS
from quorate.simulation.engine.scheduler import MICROSECOND, MILLISECOND, RandomStream, Scheduler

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
    __slots__ = ("done", "operations")

    def __init__(self, operations: Sequence[Operation], done: Done) -> None:
        self.operations = operations
        self.done = done


def _drop(call: Callable[[], None]) -> None:
    """No process has the disk open."""


class _OpenFile:
    """A storage.disk.File."""

    __slots__ = ("_disk", "_file", "_path")

    def __init__(self, disk: "VirtualDisk", path: str, file: VirtualFile) -> None:
        self._disk = disk
        self._path = path
        self._file = file

    def read(self, offset: int, length: int, done: ReadDone) -> None:
        self._disk.read_later(self._path, self._file, offset, length, done)

    def peek(self, offset: int, length: int) -> bytes | None:
        return self._disk.peek(self._file, offset, length)


class VirtualDisk:
    """Implements storage.disk.Disk. ``latency``: typical nanoseconds of a sync; ``slowdown`` multiplies it.

    ``on_step(what)`` is called before and after every single operation that is carried out, never in the midst of a call
    by the process; it may call :meth:`crash`, and if that was before the operation, this is the one under way.

    Disks may share ``files``, as a member's log and data do that are in one folder. They then crash all together: each is
    killed, and after that ``files`` loses power.
    """

    __slots__ = (
        "_background",
        "_batch",
        "_error",
        "_in_progress",
        "_incarnation",
        "_mean",
        "_next",
        "_post",
        "_remaining",
        "_scheduler",
        "_stream",
        "_to_sync",
        "_wait_id",
        "_waiting",
        "files",
        "latency",
        "on_step",
        "slowdown",
    )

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
        """Syncs and removals that no batch waits for, with the life in which they were asked for."""
        self._wait_id = 0
        """Of the call that the disk waits for; an older one comes to nothing."""
        self._next: Callable[[], None] | None = None
        self._mean = 0
        self._waiting: list[_Submission] = []
        self._batch: list[_Submission] = []
        """What is being carried out; [] while nothing is."""
        self._remaining: deque[Operation] = deque()
        """The batch's operations that are still to be carried out."""
        self._to_sync: dict[str, None] = {}
        self._in_progress: Operation | None = None
        self._error: StorageError | None = None

    # ---- lives

    def open(self, post: Callable[[Callable[[], None]], None]) -> None:
        """A new process has the disk from here on; ``post(call)`` lets a completion into it, now, later or never.

        What an earlier one left in the queue is treated as if it had been killed, and it hears nothing more.
        """
        if self._batch or self._waiting:
            self.crash(power_lost=False)
        self._incarnation += 1
        self._post = post
        self._error = None

    def crash(self, power_lost: bool = False) -> None:
        """The process was killed or, with ``power_lost``, the power was lost; see the module's text."""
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

    # ---- storage.disk.Disk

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

    def file(self, path: str) -> "_OpenFile":
        return _OpenFile(self, path, self.files.file(path))

    def read_later(self, path: str, file: VirtualFile, offset: int, length: int, done: ReadDone) -> None:
        delay = (MICROSECOND + self._stream.around(self.latency // 8)) * self.slowdown
        self._scheduler.after(delay, self._read, self._incarnation, path, file, offset, length, done)

    def peek(self, file: VirtualFile, offset: int, length: int) -> bytes | None:
        """Half of all data is in memory, but none while reads fail."""
        if self.files.reads_to_fail or offset + length > file.size or self._stream.chance(0.5):
            return None
        return file.read(offset, length)

    def _read(self, incarnation: int, path: str, file: VirtualFile, offset: int, length: int, done: ReadDone) -> None:
        if incarnation == self._incarnation:
            self._post(partial(done, self.files.read_error(path) or file.read(offset, length)))

    def free_bytes(self) -> int:
        return self.files.free_bytes()

    def make_folder(self, folder: str) -> None:
        self.files.make_folder(folder)

    # ---- storage.disk.LogDisk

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
            return  # the disk was well again before that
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

    # ---- a batch: begun, carried out, synced, reported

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
        """The disk is well again: what it is at need not take the time it seemed to need."""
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
                    # what was to be synced before must not come after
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
        """They are synced side by side, and end in any order."""
        paths = [*self._to_sync]
        return paths if len(paths) < 2 else self._stream.shuffled(paths)

    def _step(self, operation: Operation) -> bool:
        """Carry it out; False if the process ended over it."""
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

    # ---- the end of a process

    def _execute_unfinished(self) -> None:
        """Carry out what the system may still carry out of what it was given."""
        if self._error is not None or self.files.syncs_to_fail:
            return
        stream = self._stream
        self._touch()
        with contextlib.suppress(StorageError):  # nobody is left to be told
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
