"""Real files behind the :class:`quorate.common.disk.Disk` interface, with group commit.

A batch is everything that was queued while the batch before it was carried out: its operations are done in order, each
file is synced once for all of it, and all its completions are reported together. Under load one sync covers hundreds of
submissions; with a single write in flight nothing is waited for.

Promises, beyond those of ``Disk``:

- A ``Sync`` is put off to the end of its batch, but never past a later ``Rename`` or ``Remove``: the usual "write, sync,
  rename" can not expose a file whose bytes are not durable. Between two ``Write``s a ``Sync`` is no barrier; who needs
  one waits for ``done`` before submitting the second.
- If anything fails the disk is dead at once; every submission of that batch fails, even those whose writes had worked,
  because their sync has not happened. A sync is never retried: after a failed fsync Linux marks the pages clean, and a
  second one would succeed without the data (the "fsyncgate" of 2018).

Who does the work
    A batch of small writes and syncs, as the log's are, is written to the page cache on the loop's own thread and synced
    by the kernel in the background (``aio_fsync``). Nothing is written while a sync is under way, so the writes do not
    wait for the disk. Everything else (renames, much data, or a system without asynchronous syncs) is done by a worker
    thread. There is one batch at a time, so it does not matter to the order who has it.

    A read whose data the system has in memory is done on the loop's thread, too. Any other waits for the drive in a thread for reads.

    ``flush`` and ``discard`` are beside all that: batches go on while the kernel, or a thread, is at them.
"""

import asyncio
import fcntl
import logging
import os
import shutil
import time
from collections.abc import Callable, Sequence
from typing import Final

from quorate.common.disk import Allocate, Done, Operation, Piece, ReadDone, Sync, Write
from quorate.common.mypyc import mypyc_attr
from quorate.errors import StorageError, UnavailableError, UsageError
from quorate.runtime.disk.aio_fsync import MAX_IN_FLIGHT, KernelSync, open_kernel_sync
from quorate.runtime.disk.file_operations import MAX_UNJOINED_PIECES, FileOperations, failure, reason
from quorate.runtime.disk.fsync import BackgroundSyncer
from quorate.runtime.disk.open_files import OpenFile, OpenFiles
from quorate.runtime.disk.secret_files import describe_access_error
from quorate.runtime.process import file_limits
from quorate.runtime.process.worker import Worker

_log = logging.getLogger(__name__)

LOCK_FILE = "quorate.lock"
_INLINE_BYTES: Final = 1 << 20
"""More than this is not written on the loop's thread."""


@mypyc_attr(allow_interpreted_subclasses=True)
class SyncStatistics:
    """How long syncs took, in milliseconds; written by the disk's thread, read by anyone."""

    __slots__ = ("count", "last_ms", "max_ms", "slow", "total_ms")

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self.count = 0
        self.total_ms = 0.0
        self.max_ms = 0.0
        self.last_ms = 0.0
        self.slow = 0
        """Syncs that took longer than the disk's threshold."""

    def add(self, ms: float, slow: bool) -> None:
        self.count += 1
        self.slow += slow
        self.total_ms += ms
        self.last_ms = ms
        if ms > self.max_ms:
            self.max_ms = ms


class _Submission:
    __slots__ = ("done", "operations", "size")

    def __init__(self, operations: Sequence[Operation], done: Done) -> None:
        self.operations = operations
        self.done = done
        self.size = _size_inline(operations)


def _size_inline(operations: Sequence[Operation]) -> int:
    """Bytes to be written, or more than _INLINE_BYTES if the worker should have these operations in any case.

    Joins the pieces of a write that has many.
    """
    size = 0
    for operation in operations:
        kind = type(operation)
        if kind is Write:
            assert isinstance(operation, Write)
            pieces = operation.data
            if len(pieces) > MAX_UNJOINED_PIECES:
                operation.data = pieces = [b"".join(pieces)]
            for piece in pieces:
                size += len(piece)
        elif kind is not Sync and kind is not Allocate:
            return _INLINE_BYTES + 1
    return size


class DiskFile:
    """A storage.disk.File."""

    __slots__ = ("_loop", "_path", "_reader", "file")

    def __init__(self, file: OpenFile, path: str, loop: asyncio.AbstractEventLoop, reader: Worker) -> None:
        self.file = file
        self._path = path
        self._loop = loop
        self._reader = reader

    def read(self, offset: int, length: int, done: ReadDone) -> None:
        def read() -> bytes | StorageError:
            try:
                return self.file.read(offset, length)
            except OSError as error:
                return failure(self._path, error)

        if length <= _INLINE_BYTES and self.file.in_memory(offset, length):
            self._loop.call_soon(done, read())
        else:
            self._reader.do(read, done)

    def peek(self, offset: int, length: int) -> Piece | None:
        return self.file.peek(offset, length)


@mypyc_attr(allow_interpreted_subclasses=True)
class FileDisk:
    """The folder ``root`` as a ``Disk``; completions are called on ``loop``.

    ``sync=False`` (ZooKeeper's ``forceSync=no``) skips every sync: fast, and not safe. A sync that takes longer than
    ``slow_sync_ms`` is logged and told to ``on_slow_sync(path, milliseconds)``, on the disk's thread if it has the batch.
    ``asynchronous=False`` leaves everything to the thread.
    """

    def __init__(
        self,
        root: str,
        loop: asyncio.AbstractEventLoop,
        *,
        sync: bool = True,
        slow_sync_ms: float = 1000.0,
        on_slow_sync: Callable[[str, float], None] | None = None,
        asynchronous: bool = True,
    ) -> None:
        self.root = os.path.abspath(root)
        self.syncs = SyncStatistics()
        self._loop = loop
        self._sync = sync
        self._slow_sync_ms = slow_sync_ms
        self._on_slow_sync = on_slow_sync
        self._closed = False
        self._lock_fd = -1
        self._waiting: list[_Submission] = []
        self._batch: list[_Submission] = []
        """What is being carried out; [] while nothing is."""
        self._error: StorageError | None = None
        file_limits.reserve()
        self._files = FileOperations(self.root, self._sync_now)
        """Used by the thread that has the batch: the loop's or the worker."""
        self._asynchronous = asynchronous
        """Whether a batch may be carried out on the loop's thread."""
        self._kernel: KernelSync | None = None
        self._started: dict[int, tuple[str, int, OpenFile]] = {}
        """Syncs the kernel has: descriptor -> path, when it began, and the file, which so stays open."""
        self._writer = Worker(loop, f"disk {root}")
        self._writer_error: StorageError | None = None
        self._reader = Worker(loop, f"disk {root}, reads")
        self._to_read = OpenFiles(self.root, os.O_RDONLY)
        """The loop's own: to it a file is renamed or removed when the writer has told so."""
        self._flushes = BackgroundSyncer(loop, root, self._measured)
        self._remover = Worker(loop, f"disk {root}, removals")
        self._discarded: list[tuple[str, bool]] = []
        """(path, whether it is a folder) that ``_files`` must forget when the current batch ends."""

    # ---- reading, at once -------------------------------------------------------------------------------------------

    def list(self, folder: str) -> list[str]:
        try:
            return sorted(file_limits.open_with_reserve(lambda: os.listdir(self._files.full(folder))))
        except FileNotFoundError:
            return []
        except OSError as error:
            raise failure(self._files.full(folder), error) from None

    def exists(self, path: str) -> bool:
        return os.path.exists(self._files.full(path))

    def size(self, path: str) -> int:
        try:
            return os.stat(self._files.full(path)).st_size
        except OSError as error:
            raise failure(self._files.full(path), error) from None

    def modified_ms(self, path: str) -> int:
        try:
            return os.stat(self._files.full(path)).st_mtime_ns // 1_000_000
        except OSError as error:
            raise failure(self._files.full(path), error) from None

    def read(self, path: str, offset: int = 0, length: int = -1) -> bytes:
        # closed again: what recovery has read, other programs may remove
        full = self._files.full(path)
        try:
            file = OpenFile(file_limits.open_with_reserve(lambda: os.open(full, os.O_RDONLY | os.O_CLOEXEC)), False)
            return file.read(offset, max(os.fstat(file.fd).st_size - offset, 0) if length < 0 else length)
        except OSError as error:
            raise failure(full, error) from None
        finally:
            file_limits.reserve()

    def file(self, path: str) -> "DiskFile":
        full = self._files.full(path)
        if self._closed:
            raise StorageError(f"{full}: the disk is closed")
        try:
            return DiskFile(self._to_read.get_file(path), full, self._loop, self._reader)
        except OSError as error:
            raise failure(full, error) from None

    def free_bytes(self) -> int:
        try:
            volume = os.statvfs(self.root)
        except OSError as error:
            raise failure(self.root, error) from None
        return volume.f_bavail * volume.f_frsize

    def make_folder(self, folder: str) -> None:
        full = self._files.full(folder)
        missing: list[str] = []
        while not os.path.isdir(full):
            missing.append(full)
            full = os.path.dirname(full)
        for name in reversed(missing):
            try:
                os.mkdir(name)
                _sync_folder(os.path.dirname(name))
            except FileExistsError:
                if not os.path.isdir(name):
                    raise StorageError(f"{name}: it is a file, not a folder") from None
            except OSError as error:
                raise failure(name, error) from None

    # ---- the lock ---------------------------------------------------------------------------------------------------

    def lock(self) -> None:
        """Make the folder this process's own until ``close``, creating it if need be.

        The lock is the operating system's and ends with the process, however it ends. Two disks over one folder (the
        log's and the data's) take it once. Raises UsageError if the folder is unavailable, StorageError if the disk is full.
        """
        path = f"{self.root}/{LOCK_FILE}"
        try:
            self.make_folder("")
            fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
        except StorageError as error:
            raise UsageError(f"data folder {self.root} cannot be made: {error}") from None
        except OSError as error:
            raise UsageError(
                f"data folder {self.root} cannot be used: {describe_access_error(self.root, error)}"
            ) from None
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            owner = os.pread(fd, 32, 0).decode("ascii", "replace").strip()
            os.close(fd)
            if isinstance(error, BlockingIOError):
                by = f"process {owner}" if owner.isdigit() else "another process"
                raise UnavailableError(f"data folder {self.root} is in use by {by}") from None
            raise UsageError(f"data folder {self.root} cannot be locked: {reason(error)}") from None
        try:
            os.ftruncate(fd, 0)
            os.pwrite(fd, f"{os.getpid()}\n".encode(), 0)
        except OSError as error:
            os.close(fd)
            raise failure(path, error) from None
        self._lock_fd = fd

    # ---- batches, on the loop's thread ------------------------------------------------------------------------------

    def submit(self, operations: Sequence[Operation], done: Done) -> None:
        if self._closed:
            error = StorageError(f"{self.root}: the disk is closed")
            self._loop.call_soon(lambda: done(error))
            return
        self._waiting.append(_Submission(operations, done))
        if not self._batch:
            self._next_batch()

    def _next_batch(self) -> None:
        batch = self._batch = self._waiting
        self._waiting = []
        if self._error is not None:
            self._loop.call_soon(self._finished, self._error)
        elif self._asynchronous and sum([submission.size for submission in batch]) <= _INLINE_BYTES and self._ready():
            error = self._execute(batch, self._begin_sync)
            if not self._started:
                self._loop.call_soon(self._finished, error)
            elif error is not None:
                self._fail(error)  # told when the syncs that did begin have ended
        else:
            self._hand_over(batch)

    def _finished(self, error: StorageError | None) -> None:
        """The batch has been carried out, or has failed: tell, and go on."""
        if error is not None:
            self._fail(error)
        while self._files.stale:
            self._to_read.forget(*self._files.stale.pop())
        while self._discarded:
            self._files.forget(*self._discarded.pop())
        _complete(self._batch, self._error)
        self._batch = []
        if self._waiting:
            self._next_batch()

    def _fail(self, error: StorageError | None) -> None:
        if error is not None and self._error is None:
            self._error = error
            _log.error("disk failed, nothing more is written: %s", error)

    def _ready(self) -> bool:
        """Whether the kernel syncs for us, or need not."""
        if self._sync and self._kernel is None:
            self._kernel = open_kernel_sync()
            if self._kernel is None:
                self._asynchronous = False
                return False
            self._loop.add_reader(self._kernel.eventfd, self._syncs_ended)
        return True

    def _begin_sync(self, path: str, file: OpenFile) -> None:
        kernel = self._kernel
        if kernel is None:
            return
        if len(self._started) < MAX_IN_FLIGHT:
            now = time.perf_counter_ns()
            try:
                kernel.submit(file.fd, file.fd, file.folder)
            except OSError as error:
                _log.warning("asynchronous syncs do not work here (%s): a thread does them from now on", reason(error))
                self._asynchronous = False
            else:
                self._started[file.fd] = (path, now, file)
                return
        self._sync_now(path, file)

    def _syncs_ended(self) -> None:
        kernel = self._kernel
        if kernel is None:
            return
        try:
            os.eventfd_read(kernel.eventfd)
        except BlockingIOError:
            return
        # a signal may come for what was taken with the one before: then there is nothing, and nothing to tell
        if self._take_ended(kernel, 0) and not self._started:
            self._finished(None)

    def _take_ended(self, kernel: KernelSync, at_least: int) -> bool:
        ended = kernel.ended(at_least)
        for fd, code in ended:
            path, began, _ = self._started.pop(fd)
            self._measured(path, began)
            if code:
                self._fail(failure(self._files.full(path), OSError(code, os.strerror(code))))
        return bool(ended)

    # ---- beside the queue -------------------------------------------------------------------------------------------

    def flush(self, path: str, done: Done) -> None:
        error = self._error
        if self._closed:
            error = StorageError(f"{self.root}: the disk is closed")
        if error is not None or not self._sync:
            self._loop.call_soon(done, error)
            return
        try:
            file = self._to_read.get(path)
        except FileNotFoundError:
            self._loop.call_soon(done, None)
            return
        except OSError as failed:
            self._loop.call_soon(self._flushed, path, done, failed)
            return
        self._flushes.flush(path, file, lambda failed: self._flushed(path, done, failed))

    def _flushed(self, path: str, done: Done, failed: OSError | None) -> None:
        if failed is not None:
            self._fail(failure(self._files.full(path), failed))
        done(self._error)

    def discard(self, path: str, done: Done) -> None:
        full = self._files.full(path)
        if self._closed:
            self._loop.call_soon(done, StorageError(f"{self.root}: the disk is closed"))
            return
        if self._error is not None:
            self._loop.call_soon(done, self._error)
            return
        folder = os.path.isdir(full)
        # Closed first, so that the thread frees the space and not the loop.
        self._forget(path, folder)

        def removed(error: StorageError | None) -> None:
            self._forget(path, folder)  # it may have been opened again meanwhile
            done(error)

        def remove() -> StorageError | None:
            try:
                if folder:
                    shutil.rmtree(full)
                else:
                    os.unlink(full)
            except FileNotFoundError:
                pass
            except OSError as error:
                return failure(full, error)
            return None

        self._remover.do(remove, removed)

    def _forget(self, path: str, folder: bool) -> None:
        """Drop a discarded path from both caches. A later write would otherwise go to the removed file."""
        self._to_read.forget(path, folder)
        if self._batch:
            self._discarded.append((path, folder))
        else:
            self._files.forget(path, folder)

    def close(self) -> None:
        """Carry out what is queued, end the thread, give up the lock. Completions still come, on the loop."""
        if self._closed:
            return
        self._closed = True
        self._flushes.close()
        self._remover.close()
        kernel = self._kernel
        if kernel is not None:
            self._loop.remove_reader(kernel.eventfd)
            if self._started:
                self._take_ended(kernel, len(self._started))
                self._loop.call_soon(_complete, self._batch, self._error)
                self._batch = []
            kernel.close()
            self._kernel = None
        self._reader.close()
        self._writer.close()
        self._fail(self._writer_error)
        if self._waiting:
            if self._error is None:
                self._fail(self._execute(self._waiting, self._sync_now))
            self._loop.call_soon(_complete, self._waiting, self._error)
            self._waiting = []
        self._files.close()
        self._to_read.close()
        if self._lock_fd >= 0:
            os.close(self._lock_fd)
            self._lock_fd = -1

    # ---- by whoever has the batch -----------------------------------------------------------------------------------

    def _execute(self, batch: Sequence[_Submission], sync: Callable[[str, OpenFile], None]) -> StorageError | None:
        """Carry out the batch's operations and sync by ``sync``; the first error."""
        try:
            execute = self._files.execute
            for submission in batch:
                for operation in submission.operations:
                    execute(operation)
            self._files.flush(sync)
        except StorageError as error:
            return error
        except Exception as error:  # a bug of ours must not leave the submitters waiting for ever either
            return StorageError(f"{self.root}: {error!r}")
        return None

    def _sync_now(self, path: str, file: OpenFile) -> None:
        if self._sync:
            start = time.perf_counter_ns()
            if file.folder:
                os.fsync(file.fd)
            else:
                os.fdatasync(file.fd)
            self._measured(path, start)

    def _measured(self, path: str, start: int) -> None:
        ms = (time.perf_counter_ns() - start) / 1e6
        slow = ms > self._slow_sync_ms
        self.syncs.add(ms, slow)
        if slow:
            full = self._files.full(path)
            _log.warning("sync of %s took %.0f ms: the disk is slow, and every write waits for it", full, ms)
            if self._on_slow_sync is not None:
                self._on_slow_sync(path, ms)

    # ---- the worker's thread ----------------------------------------------------------------------------------------

    def _hand_over(self, batch: Sequence[_Submission]) -> None:
        def work() -> StorageError | None:
            error = self._writer_error = self._execute(batch, self._sync_now)
            return error

        self._writer.do(work, self._finished)


def _complete(batch: Sequence[_Submission], error: StorageError | None) -> None:
    for submission in batch:
        try:
            submission.done(error)
        except Exception:
            _log.exception("a completion of the disk failed")


def _sync_folder(full: str) -> None:
    fd = file_limits.open_with_reserve(lambda: os.open(full, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC))
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
        file_limits.reserve()
