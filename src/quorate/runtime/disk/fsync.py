"""Background syncs that no write waits for. Several run at once, by AIO if available, otherwise on a thread.

Requests for the same file are merged while its sync is still queued.
"""

import asyncio
import os
import time
from collections.abc import Callable

from quorate.runtime.disk.aio_fsync import MAX_IN_FLIGHT, KernelSync, open_kernel_sync
from quorate.runtime.disk.open_files import OpenFile
from quorate.runtime.process import syscalls
from quorate.runtime.process.worker import Worker

Flushed = Callable[[OSError | None], None]


class _Flush:
    def __init__(self, path: str, file: OpenFile) -> None:
        self.path = path
        self.file = file
        self.done: list[Flushed] = []
        self.began = 0


class BackgroundSyncer:
    """Runs background syncs.

    After each sync, ``measured(path, began)`` is called on the event loop with its start time (``perf_counter_ns``).
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, name: str, measured: Callable[[str, int], None]) -> None:
        self._loop = loop
        self._measured = measured
        self._kernel: KernelSync | None = None
        self._ready = False
        self._worker = Worker(loop, f"disk {name}, flushes")
        self._waiting: dict[OpenFile, _Flush] = {}
        self._in_flight: dict[int, _Flush] = {}
        self._next = 0

    def flush(self, path: str, file: OpenFile, done: Flushed) -> None:
        if not self._ready:
            self._ready = True
            self._kernel = open_kernel_sync()
            if self._kernel is not None:
                self._loop.add_reader(self._kernel.wakeup.descriptor, self._ended)
        flush = self._waiting.get(file)
        if flush is None:
            flush = self._waiting[file] = _Flush(path, file)
        flush.done.append(done)
        self._start_waiting()

    def _start_waiting(self) -> None:
        while self._waiting and len(self._in_flight) < MAX_IN_FLIGHT:
            flush = self._waiting.pop(next(iter(self._waiting)))
            flush.began = time.perf_counter_ns()
            self._next += 1
            if self._kernel is not None:
                try:
                    self._kernel.submit(flush.file.fd, self._next, flush.file.folder)
                except OSError:  # AIO does not work for this file, or in this sandbox
                    pass
                else:
                    self._in_flight[self._next] = flush
                    continue
            self._worker.submit(_sync(flush.file), self._completion(flush))

    def _completion(self, flush: _Flush) -> Flushed:
        def complete(error: OSError | None) -> None:
            self._measured(flush.path, flush.began)
            for done in flush.done:
                done(error)

        return complete

    def _ended(self) -> None:
        kernel = self._kernel
        if kernel is None:
            return
        kernel.wakeup.clear()
        ended = [(self._in_flight.pop(tag), code) for tag, code in kernel.ended()]
        self._start_waiting()
        for flush, code in ended:
            self._completion(flush)(_error(code))

    def close(self) -> None:
        """Wait for all requested syncs. Their completions are still called on the event loop."""
        kernel = self._kernel
        if kernel is not None:
            self._loop.remove_reader(kernel.wakeup.descriptor)
            while self._in_flight:
                for tag, code in kernel.ended(1):
                    self._loop.call_soon(self._completion(self._in_flight.pop(tag)), _error(code))
                self._start_waiting()
            kernel.close()
            self._kernel = None
        self._worker.close()


def _error(code: int) -> OSError | None:
    return OSError(code, os.strerror(code)) if code else None


def _sync(file: OpenFile) -> Callable[[], OSError | None]:
    def sync() -> OSError | None:
        try:
            (syscalls.fsync if file.folder else syscalls.fdatasync)(file.fd)
        except OSError as error:
            return error
        return None

    return sync
