"""Virtual processes, and the replacement of the standard library's system calls while they run."""

import asyncio
import contextlib
import fcntl
import gc
import io
import logging
import os
import random
import selectors
import signal
import socket
import subprocess
import threading
import time
import traceback
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Self, TextIO
from unittest.mock import patch

import uvloop

from lab.simulation.system.scheduler import Lock, ProcessState, ThreadScheduler, Waiters
from lab.simulation.system.sockets import Loopback, Selector, Socket
from quorate.cli.main import main
from quorate.common import internal_errors
from quorate.common.time_units import SECOND
from quorate.runtime.disk import file_disk, fsync
from quorate.runtime.net import asyncio_environment, resolver
from quorate.runtime.process import allocator, syscalls
from quorate.runtime.process.worker import Worker

_EPOCH = 1_800_000_000 * SECOND
"""The wall clock minus the monotonic clock."""


class EventLoop(asyncio.SelectorEventLoop):
    """The standard library's event loop, on virtual sockets and signals."""

    def __init__(self) -> None:
        super().__init__(Selector())

    def add_signal_handler(self, sig: int, callback: Callable[..., object], *args: Any) -> None:  # type: ignore[override]
        signal.signal(sig, lambda *_: self.call_soon_threadsafe(callback, *args))

    def run_in_executor(self, executor: object, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:  # type: ignore[override]
        async def call() -> Any:
            return func(*args)

        return self.create_task(call())

    def close(self) -> None:
        # A process that exits leaves its sockets to the kernel. Without this, each transport would warn of a leak.
        for transport in list(self._transports.values()):  # type: ignore[attr-defined]
            if transport._sock is not None:
                transport._sock.close()
                transport._sock = None
        super().close()


class Command:
    """A running ``quorate`` command, with the methods of ``subprocess.Popen`` that apply."""

    def __init__(self, kernel: Kernel, argv: Sequence[str], stdout: TextIO, stderr: TextIO) -> None:
        self.args = list(argv)
        self.returncode: int | None = None
        self.state = ProcessState(stdout, stderr)
        self._kernel = kernel
        self._scheduler = kernel.scheduler
        self._waiters: Waiters = []
        self._scheduler.start(self.state, self._run)

    def _run(self) -> None:
        status = -signal.SIGKILL.value
        try:
            status = main(self.args)
        except SystemExit as error:
            status = int(error.code or 0)
        except Exception:
            status = 1
            self._kernel.report_failure(traceback.format_exc())
        finally:
            self._end(status)
            self.state.resources.close()

    def _end(self, status: int) -> None:
        if self.returncode is None:
            self.returncode = status
            self.state.ended = True
            for each in self.state.sockets.values():
                each.disconnect()
            self._scheduler.wake(self.state.threads)
            self._scheduler.wake(self._waiters)

    def poll(self) -> int | None:
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        if not self._scheduler.wait_for(lambda: self.returncode is not None, self._waiters, timeout):
            raise subprocess.TimeoutExpired(self.args, timeout or 0)
        assert self.returncode is not None
        return self.returncode

    def send_signal(self, number: int) -> None:
        handler = self.state.signal_handlers.get(number)
        if callable(handler) and self.returncode is None:
            handler(number, None)
        elif handler is not signal.SIG_IGN:
            self._end(-number)
            self._scheduler.sleep(0)  # Its threads unwind, and release its files.

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


class _LogRouter(logging.Handler):
    """Writes each record to the standard error of the process that logs it."""

    def __init__(self, kernel: Kernel) -> None:
        super().__init__()
        self._kernel = kernel
        self.setFormatter(logging.Formatter("%(asctime)s %(levelname)-5s %(name)s: %(message)s"))

    def emit(self, record: logging.LogRecord) -> None:
        process = self._kernel.scheduler.current.process
        if process is self._kernel.caller or process.ended:
            return
        if record.exc_info and record.levelno >= logging.ERROR:
            self._kernel.report_failure(self.format(record))
        else:
            process.stderr.write(f"{self.format(record)}\n")


class Kernel:
    """A context in which this thread, and the commands that it starts, run in virtual time.

    Inside it, ``time``, ``socket``, ``selectors``, ``asyncio``, threads and ``os.urandom`` are virtual. Time passes
    only while the caller waits. Real threads must not run meanwhile.

    Args:
        seed: Determines the random numbers of all processes, and the latencies.
    """

    _active: Kernel | None = None

    def __init__(self, seed: int = 0) -> None:
        self.failures: list[str] = []
        """The tracebacks of the unexpected exceptions in all processes."""
        self._random = random.Random(seed)
        self._processes: list[Command] = []
        self._locks: dict[int, ProcessState] = {}
        """By descriptor, the process that last locked a file with it."""
        self._undo = contextlib.ExitStack()

    def __enter__(self) -> Self:
        self.scheduler = ThreadScheduler()
        self.caller = self.scheduler.current.process
        self.network = Socket.network = Loopback(self.scheduler, self._random)
        self._preserve_settings()
        self._replace_clocks()
        self._replace_system_calls()
        self._replace_threads()
        Kernel._active = self
        return self

    def __exit__(self, *_: object) -> None:
        with self._undo:
            try:
                for process in self._processes:
                    process.kill()
                self.scheduler.close()
            finally:
                Kernel._active = None

    def spawn(self, argv: Sequence[str], log_path: str | os.PathLike[str]) -> Command:
        """Start ``quorate ARGV``, and append its output to a file."""
        log = open(log_path, "a", buffering=1)  # noqa: SIM115
        self._undo.enter_context(log)
        self._processes.append(Command(self, argv, log, log))
        return self._processes[-1]

    def run(self, argv: Sequence[str], timeout: float | None = None) -> subprocess.CompletedProcess[str]:
        """Run ``quorate ARGV`` to its end. Raises TimeoutExpired after ``timeout`` virtual seconds."""
        stdout, stderr = (io.TextIOWrapper(io.BytesIO(), "utf-8") for _ in range(2))
        process = Command(self, argv, stdout, stderr)
        try:
            status = process.wait(timeout)
        finally:
            process.kill()
        stdout.seek(0)
        stderr.seek(0)
        return subprocess.CompletedProcess(process.args, status, stdout.read(), stderr.read())

    def report_failure(self, text: str) -> None:
        """Record an unexpected exception of the current process, unless that process was killed."""
        process = self.scheduler.current.process
        if not process.ended:
            process.stderr.write(f"{text}\n")
            self.failures.append(text)

    def _replace(self, owner: object, name: str, value: object) -> None:
        self._undo.enter_context(patch.object(owner, name, value))

    def _preserve_settings(self) -> None:
        """Undo or prevent the changes that a server makes to its whole process."""
        mask = os.umask(0o022)
        self._undo.callback(os.umask, mask)
        self._undo.callback(gc.set_threshold, *gc.get_threshold())
        self._undo.callback(logging.root.setLevel, logging.root.level)
        logging.root.setLevel(logging.INFO)
        self._replace(logging.root, "handlers", [_LogRouter(self)])
        self._replace(logging.getLogger("quorate"), "handlers", [])
        self._replace(internal_errors, "counted", contextlib.nullcontext)
        for owner, name in (
            (logging, "basicConfig"),
            (logging, "addLevelName"),
            (gc, "freeze"),
            (allocator, "keep_freed"),
        ):
            self._replace(owner, name, lambda *_, **__: None)

    def _replace_clocks(self) -> None:
        functions: list[tuple[object, str, Callable[..., object]]] = [
            (time, "monotonic_ns", lambda kernel: kernel.scheduler.now),
            (time, "monotonic", lambda kernel: kernel.scheduler.now / SECOND),
            (time, "time_ns", lambda kernel: _EPOCH + kernel.scheduler.now),
            (time, "time", lambda kernel: (_EPOCH + kernel.scheduler.now) / SECOND),
            (time, "sleep", lambda kernel, seconds: kernel.scheduler.sleep(seconds)),
            (os, "urandom", lambda kernel, size: kernel._random.randbytes(size)),
        ]
        for owner, name, virtual in functions:
            self._replace(owner, name, _while_active(virtual, getattr(owner, name)))
        self._replace(random, "_urandom", os.urandom)
        self._replace(asyncio_environment.AsyncioEnvironment, "now", staticmethod(time.monotonic_ns))
        self._replace(asyncio_environment.AsyncioEnvironment, "secret", staticmethod(os.urandom))

    def _replace_system_calls(self) -> None:
        self._replace(socket, "socket", Socket)
        self._replace(socket, "socketpair", Socket.pair)
        self._replace(selectors, "DefaultSelector", Selector)
        for owner in (asyncio, asyncio.events, uvloop):
            self._replace(owner, "new_event_loop", EventLoop)
        self._replace(signal, "signal", self._set_signal_handler)
        for name in ("send_file", "fsync", "fdatasync"):
            self._replace(syscalls, name, lambda *_: 0)
        self._replace(syscalls, "allocate", os.ftruncate)
        self._replace(fcntl, "lockf", self._lock)
        open_disk = file_disk.FileDisk.__init__

        def open_owned_disk(disk: file_disk.FileDisk, *arguments: Any, **options: Any) -> None:
            open_disk(disk, *arguments, **options)
            self.scheduler.current.process.resources.callback(_close_disk, disk)

        self._replace(file_disk.FileDisk, "__init__", open_owned_disk)

    def _replace_threads(self) -> None:
        """Run threads on the scheduler, and do the work of the disks' threads at once."""
        self._replace(file_disk, "open_kernel_sync", lambda: None)
        self._replace(fsync, "open_kernel_sync", lambda: None)
        self._replace(Worker, "submit", lambda worker, work, done: worker._loop.call_soon(done, work()))
        self._replace(resolver, "_names", resolver._Names())
        self._replace(threading, "_allocate_lock", partial(Lock, self.scheduler))
        running: dict[threading.Thread, Waiters] = {}

        def start(thread: threading.Thread) -> None:
            def run() -> None:
                try:
                    thread.run()
                finally:
                    self.scheduler.wake(running.pop(thread))

            running[thread] = []
            self.scheduler.start(self.scheduler.current.process, run)

        def join(thread: threading.Thread, timeout: float | None = None) -> None:
            self.scheduler.wait_for(lambda: thread not in running, running.get(thread, []), timeout)

        self._replace(threading.Thread, "start", start)
        self._replace(threading.Thread, "join", join)

    def _set_signal_handler(self, number: int, handler: Callable[..., object] | signal.Handlers) -> object:
        handlers = self.scheduler.current.process.signal_handlers
        before, handlers[number] = handlers.get(number, signal.SIG_DFL), handler
        return before

    def _lock(self, descriptor: int, operation: int) -> None:
        """Take a lock that excludes the other virtual processes, which ``lockf`` would not."""
        fcntl.flock(descriptor, operation)
        process = self._locks[descriptor] = self.scheduler.current.process
        process.resources.callback(self._unlock, process, descriptor, os.fstat(descriptor))

    def _unlock(self, process: ProcessState, descriptor: int, file: os.stat_result) -> None:
        with contextlib.suppress(OSError):  # The process may have closed it.
            if self._locks[descriptor] is process and os.path.samestat(os.fstat(descriptor), file):
                os.close(descriptor)


def _while_active(virtual: Callable[..., object], real: Callable[..., object]) -> Callable[..., object]:
    """Return a function that stays correct in a module that imports it by name, and uses it after the context."""

    def call(*arguments: object) -> object:
        kernel = Kernel._active
        return real(*arguments) if kernel is None else virtual(kernel, *arguments)

    return partial(call)  # Like a built-in function, a partial object does not become a method.


def _close_disk(disk: file_disk.FileDisk) -> None:
    """Release the files of a process that has ended. Its queued writes are lost, and nothing is completed."""
    disk._waiting.clear()
    disk.close()
