"""The :class:`quorate.common.disk.Disk` implementation for real files, with group commit.

A batch consists of everything that was queued while the previous batch ran. Its operations are executed in order, each
file is synced once, and all completions are reported together. Under load, one sync covers hundreds of submissions; a
lone write is not delayed.

Guarantees in addition to those of ``Disk``:

- A ``Sync`` is deferred to the end of its batch, but never past a later ``Rename`` or ``Remove``. So the usual "write,
  sync, rename" cannot expose a file whose data is not durable. A ``Sync`` is not a barrier between two writes; a caller
  that needs one must wait for ``done`` before submitting the second.
- Any error fails the disk immediately. Every submission in that batch fails, even if its writes succeeded, because they
  were not synced. A sync is never retried: after a failed fsync Linux marks the pages clean, and a second fsync would
  succeed without the data (the "fsyncgate" of 2018).

Threads:

- A batch of small writes and syncs, typical of a log, is written to the page cache on the event loop's thread and
  synced by the kernel in the background (``aio_fsync``). Nothing is written during a sync, so the writes do not block.
- A worker thread runs all other batches: renames, large writes, and everything on systems without AIO. Only one batch
  runs at a time, so the choice of thread does not affect the order.
- A read of cached data runs on the event loop's thread. Other reads run on a reader thread.
- ``flush`` and ``discard`` run in the background, concurrently with batches.
"""

import asyncio
import fcntl
import logging
import os
import shutil
import time
from collections import OrderedDict
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from quorate.common.disk import Allocate, Done, Operation, Piece, ReadDone, Sync, Write
from quorate.common.mypyc import mypyc_attr
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import StorageError, TooManyOpenFilesError, UnavailableError, UsageError
from quorate.runtime.disk.aio_fsync import MAX_IN_FLIGHT, KernelSync, open_kernel_sync
from quorate.runtime.disk.file_operations import MAX_UNJOINED_PIECES, FileOperations, failure, reason
from quorate.runtime.disk.fsync import BackgroundSyncer
from quorate.runtime.disk.open_files import OpenFile, OpenFiles
from quorate.runtime.disk.secret_files import describe_access_error
from quorate.runtime.process import file_limits, syscalls
from quorate.runtime.process.worker import Worker

_log = logging.getLogger(__name__)

LOCK_FILE = "quorate.lock"
_INLINE_BYTES: Final = 1 << 20
"""The largest read or batch, in bytes, that runs on the event loop's thread."""
_REOPEN_DELAY: Final = 20 * MILLISECOND
"""The time after which a flush or removal tries again to open its file, if no descriptor was left."""


@mypyc_attr(allow_interpreted_subclasses=True)
class SyncStatistics:
    """Sync durations in milliseconds. The disk's thread writes them, and any thread may read them."""

    __slots__ = ("count", "max_ms", "total_ms")

    def __init__(self) -> None:
        self.count = 0
        self.total_ms = 0.0
        self.max_ms = 0.0

    def add(self, ms: float, slow: bool) -> None:
        """Record a sync. ``slow`` tells a subclass whether it exceeded the disk's threshold."""
        self.count += 1
        self.total_ms += ms
        if ms > self.max_ms:
            self.max_ms = ms


_Submission = tuple[Sequence[Operation], Done]


def _size_inline(operations: Sequence[Operation]) -> int:
    """Return the number of bytes to write, or more than _INLINE_BYTES if the worker must run these operations.

    As a side effect, join the pieces of a write that has many.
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
    """The ``common.disk.File`` implementation for a real file."""

    __slots__ = ("_loop", "_path", "_reader", "file", "scarce")

    def __init__(
        self, file: OpenFile, path: str, loop: asyncio.AbstractEventLoop, reader: Worker, scarce: bool
    ) -> None:
        self.file = file
        self.scarce = scarce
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
            self._reader.submit(read, done)

    def peek(self, offset: int, length: int) -> Piece | None:
        return self.file.peek(offset, length)


@mypyc_attr(allow_interpreted_subclasses=True)
class FileDisk:
    """A ``Disk`` for the directory ``root``, whose completions are called on ``loop``.

    Args:
        sync: False skips every sync, like ZooKeeper's ``forceSync=no``. This is fast but unsafe.
        like: The status of a file whose owner and permissions new files get, whatever the umask is.
        slow_sync_ms: A sync that takes longer is logged.
        asynchronous: False runs every batch on the worker thread.
    """

    def __init__(
        self,
        root: str,
        loop: asyncio.AbstractEventLoop,
        *,
        sync: bool = True,
        slow_sync_ms: float = 1000.0,
        asynchronous: bool = True,
        like: os.stat_result | None = None,
    ) -> None:
        self.root = os.path.abspath(root)
        self.syncs = SyncStatistics()
        self._loop = loop
        self._sync = sync and syscalls.syncs()
        self._slow_sync_ms = slow_sync_ms
        self._closed = False
        self._lock_fd = -1
        self._waiting: list[_Submission] = []
        self._waiting_size = 0
        """The sum of ``_size_inline`` over ``_waiting``."""
        self._batch: list[_Submission] = []
        """The running batch, or [] if the disk is idle."""
        self._error: StorageError | None = None
        file_limits.reserve()
        self._files = FileOperations(self.root, self._sync_now, like)
        """Used only by the thread that runs the current batch."""
        self._asynchronous = asynchronous
        """Whether a batch may run on the event loop's thread."""
        self._kernel: KernelSync | None = None
        self._started: dict[int, tuple[str, int, OpenFile]] = {}
        """The path, start time and file of each running AIO sync, by descriptor. The reference keeps the file open."""
        self._writer = Worker(loop, f"disk {root}")
        self._writer_error: StorageError | None = None
        self._reader = Worker(loop, f"disk {root}, reads")
        self._to_read = OpenFiles(self.root, os.O_RDONLY)
        """The event loop's own file cache. It learns of renames and removals when their batch completes."""
        self._scarce_from = file_limits.for_responses()
        self._flushes = BackgroundSyncer(loop, root, self._measured)
        self._flush_slots = file_limits.for_files()
        """The number of further flushes that may start. Each keeps its file open until it ends."""
        self._queued_flushes: OrderedDict[str, list[Done]] = OrderedDict()
        """The callbacks of the flushes that wait for a slot, by path."""
        self._remover = Worker(loop, f"disk {root}, removals")
        self._discarded: list[tuple[str, bool]] = []
        """(path, whether it is a directory) that ``_files`` must forget when the current batch ends."""

    # ---- Blocking reads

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
        # The file is not cached, because other programs may remove what recovery has read.
        full = self._files.full(path)
        try:
            file = OpenFile(file_limits.open_with_reserve(lambda: os.open(full, os.O_RDONLY | os.O_CLOEXEC)), False)
            return file.read(offset, max(os.fstat(file.fd).st_size - offset, 0) if length < 0 else length)
        except OSError as error:
            raise failure(full, error) from None
        finally:
            file_limits.reserve()

    def file(self, path: str) -> DiskFile:
        full = self._files.full(path)
        if self._closed:
            raise StorageError(f"{full}: the disk is closed")
        try:
            file = self._to_read.get_file(path)
        except OSError as error:
            raise failure(full, error) from None
        return DiskFile(file, full, self._loop, self._reader, file.fd >= self._scarce_from)

    def free_bytes(self) -> int:
        volume = self._volume()
        return volume.f_bavail * volume.f_frsize

    def total_bytes(self) -> int:
        volume = self._volume()
        return volume.f_blocks * volume.f_frsize

    def _volume(self) -> os.statvfs_result:
        try:
            return os.statvfs(self.root)
        except OSError as error:
            raise failure(self.root, error) from None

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

    # ---- The directory lock

    def lock(self) -> None:
        """Lock the directory for this process until ``close``, creating it if necessary.

        The operating system releases the lock when the process ends for any reason. If two disks share a directory (log
        and data), only one of them takes the lock.

        Raises:
            UsageError: The directory is in use or unusable.
            StorageError: The disk is full.
        """
        path = f"{self.root}/{LOCK_FILE}"
        try:
            self.make_folder("")
            fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
        except StorageError as error:
            raise UsageError(f"data folder {self.root} cannot be created: {error}") from None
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

    # ---- Batches, on the event loop's thread

    def submit(self, operations: Sequence[Operation], done: Done) -> None:
        if self._closed:
            error = StorageError(f"{self.root}: the disk is closed")
            self._loop.call_soon(lambda: done(error))
            return
        self._waiting.append((operations, done))
        self._waiting_size += _size_inline(operations)
        if not self._batch:
            self._next_batch()

    def execute(self, operations: Sequence[Operation], done: Done) -> None:
        if self._closed or self._batch:
            self.submit(operations, done)
        else:
            self._waiting.append((operations, done))
            self._waiting_size += _size_inline(operations)
            self._next_batch(True)

    def _next_batch(self, may_complete: bool = False) -> None:
        batch = self._batch = self._waiting
        self._waiting = []
        size, self._waiting_size = self._waiting_size, 0
        if self._error is not None:
            self._loop.call_soon(self._finished, self._error)
        elif self._asynchronous and size <= _INLINE_BYTES and self._ready():
            error = self._execute(batch, self._begin_sync)
            if self._started:
                self._fail(error)  # reported when the syncs that did start have completed
            elif may_complete:
                self._finished(error)
            else:
                self._loop.call_soon(self._finished, error)
        else:
            self._hand_over(batch)

    def _finished(self, error: StorageError | None) -> None:
        """Complete the submissions of the finished or failed batch, and start the next one."""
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
        """Return whether AIO syncs are available, or no syncs are needed."""
        if self._sync and self._kernel is None:
            self._kernel = open_kernel_sync()
            if self._kernel is None:
                self._asynchronous = False
                return False
            self._loop.add_reader(self._kernel.wakeup.descriptor, self._syncs_ended)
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
                _log.warning("asynchronous syncs failed (%s); falling back to a thread", reason(error))
                self._asynchronous = False
            else:
                self._started[file.fd] = (path, now, file)
                return
        self._sync_now(path, file)

    def _syncs_ended(self) -> None:
        kernel = self._kernel
        if kernel is None:
            return
        kernel.wakeup.clear()
        # There may be nothing to collect, if the previous wakeup has already collected these completions.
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

    # ---- Background operations

    def flush(self, path: str, done: Done) -> None:
        self._queued_flushes.setdefault(path, []).append(done)
        self._start_flushes()

    def _start_flushes(self) -> None:
        while self._queued_flushes and self._flush_slots:
            path, callbacks = self._queued_flushes.popitem(last=False)
            self._flush_slots -= 1
            self._flush(path, partial(self._release_flush_slot, callbacks))

    def _release_flush_slot(self, callbacks: Sequence[Done], error: StorageError | None) -> None:
        self._flush_slots += 1
        self._start_flushes()
        for done in callbacks:
            done(error)

    def _flush(self, path: str, done: Done) -> None:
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
            if failed.errno in file_limits.EXHAUSTED:
                self._loop.call_later(
                    _REOPEN_DELAY / SECOND, self._flush, path, done
                )  # A retry is safe, because no sync has been attempted yet.
            else:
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
        # Close the file first, so that the worker thread frees the space and not the event loop.
        self._forget(path, folder)

        def removed(error: StorageError | None) -> None:
            self._forget(path, folder)  # it may have been opened again meanwhile
            if isinstance(error, TooManyOpenFilesError):  # Removing a directory has to open it.
                self._loop.call_later(_REOPEN_DELAY / SECOND, self.discard, path, done)
            else:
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

        self._remover.submit(remove, removed)

    def _forget(self, path: str, folder: bool) -> None:
        """Drop a discarded path from both caches. A later write would otherwise go to the removed file."""
        self._to_read.forget(path, folder)
        if self._batch:
            self._discarded.append((path, folder))
        else:
            self._files.forget(path, folder)

    def close(self) -> None:
        """Execute the queued operations, stop the threads and release the lock.

        Completions are still called on the loop.
        """
        if self._closed:
            return
        self._closed = True
        self._flushes.close()
        self._remover.close()
        kernel = self._kernel
        if kernel is not None:
            self._loop.remove_reader(kernel.wakeup.descriptor)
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

    # ---- Batch execution, on either thread

    def _execute(self, batch: Sequence[_Submission], sync: Callable[[str, OpenFile], None]) -> StorageError | None:
        """Execute the batch, using ``sync`` for its syncs. Return the first error, if any."""
        try:
            execute = self._files.execute
            for operations, _ in batch:
                for operation in operations:
                    execute(operation)
            self._files.flush(sync)
        except StorageError as error:
            return error
        except Exception as error:  # even a bug must not leave the submitters waiting forever
            return StorageError(f"{self.root}: {error!r}")
        return None

    def _sync_now(self, path: str, file: OpenFile) -> None:
        if self._sync:
            start = time.perf_counter_ns()
            if file.folder:
                syscalls.fsync(file.fd)
            else:
                syscalls.fdatasync(file.fd)
            self._measured(path, start)

    def _measured(self, path: str, start: int) -> None:
        ms = (time.perf_counter_ns() - start) / 1e6
        slow = ms > self._slow_sync_ms
        self.syncs.add(ms, slow)
        if slow:
            full = self._files.full(path)
            _log.warning("sync of %s took %.0f ms: the disk is slow, and every write waits for it", full, ms)

    # ---- The worker thread

    def _hand_over(self, batch: Sequence[_Submission]) -> None:
        def work() -> StorageError | None:
            error = self._writer_error = self._execute(batch, self._sync_now)
            return error

        self._writer.submit(work, self._finished)


def _complete(batch: Sequence[_Submission], error: StorageError | None) -> None:
    for _, done in batch:
        try:
            done(error)
        except Exception:
            _log.exception("a disk completion callback failed")


def _sync_folder(full: str) -> None:
    fd = file_limits.open_with_reserve(lambda: os.open(full, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC))
    try:
        syscalls.fsync(fd)
    finally:
        os.close(fd)
        file_limits.reserve()
