"""The clock, and the threads of all virtual processes. One thread runs at a time, until it waits."""

import asyncio
import heapq
import math
import signal
import sys
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import Any, TextIO

from greenlet import getcurrent, greenlet

from quorate.common.time_units import MICROSECOND, SECOND

_POLLS_PER_PAUSE = 64
_PAUSE = 100 * MICROSECOND
"""The time that passes after ``_POLLS_PER_PAUSE`` polls without a wait, so that a busy loop cannot stop the clock."""


class Killed(BaseException):
    """Unwinds a thread whose process has ended."""


class ProcessState:
    """The kernel's data of one process."""

    def __init__(self, stdout: TextIO, stderr: TextIO) -> None:
        self.stdout = stdout
        self.stderr = stderr
        self.ended = False
        self.threads: list[Thread] = []
        self.sockets: dict[int, Any] = {}
        self.signal_handlers: dict[int, Callable[..., object] | signal.Handlers] = {}
        self.resources = ExitStack()
        """The files and locks that are released when the process ends."""


class Thread:
    """A thread of a process."""

    def __init__(self, process: ProcessState, stack: greenlet) -> None:
        self.process = process
        self.stack = stack
        self.waits = 0
        """The number of completed waits. A timer that was set for an earlier wait has no effect."""
        self.waiting = False


Waiters = list[Thread]


class ThreadScheduler:
    """Runs the threads. The caller of the constructor becomes the first thread of the first process."""

    def __init__(self) -> None:
        self.now = 1000 * SECOND
        self.current = Thread(ProcessState(sys.stdout, sys.stderr), getcurrent())
        self._hub = greenlet(self._run)
        self._runnable: deque[Thread] = deque()
        self._timers: list[tuple[int, int, Callable[[], None]]] = []
        self._sequence = 0
        self._polls = 0

    def call_at(self, when: int, callback: Callable[[], None]) -> None:
        """Call ``callback``, which must not wait, at that time."""
        self._sequence += 1
        heapq.heappush(self._timers, (when, self._sequence, callback))

    def deadline(self, timeout_s: float | None) -> int | None:
        return None if timeout_s is None else self.now + max(math.ceil(timeout_s * SECOND), 0)

    def start(self, process: ProcessState, function: Callable[[], object]) -> Thread:
        """Start a thread. It runs when the current one waits."""

        def run() -> None:
            sys.stdout, sys.stderr = process.stdout, process.stderr
            asyncio._set_running_loop(None)
            try:
                if not process.ended:
                    function()
            except Killed:
                pass
            finally:
                process.threads.remove(thread)

        thread = Thread(process, greenlet(run, self._hub))
        process.threads.append(thread)
        self._runnable.append(thread)
        return thread

    def wake(self, waiters: Waiters) -> None:
        for thread in waiters:
            if thread.waiting:
                thread.waiting = False
                self._runnable.append(thread)

    def wait(self, waiters: Waiters, deadline: int | None) -> None:
        """Wait once, until the deadline or until ``waiters`` are woken. Raises Killed."""
        thread = self.current
        if not thread.process.ended:
            if deadline is not None:
                self.call_at(deadline, partial(self._expire, thread, thread.waits))
            # All virtual threads share the real thread's state.
            loop, hooks, streams = asyncio._get_running_loop(), sys.get_asyncgen_hooks(), (sys.stdout, sys.stderr)
            waiters.append(thread)
            thread.waiting = True
            try:
                self._hub.switch()
            finally:
                self.current = thread
                thread.waits += 1
                waiters.remove(thread)
                asyncio._set_running_loop(loop)
                sys.set_asyncgen_hooks(*hooks)
                sys.stdout, sys.stderr = streams
        if thread.process.ended:
            raise Killed

    def wait_for(self, condition: Callable[[], object], waiters: Waiters, timeout_s: float | None) -> bool:
        """Wait until ``condition`` holds, and return False if the timeout comes first. Raises Killed."""
        deadline = self.deadline(timeout_s)
        while not condition():
            if deadline is not None and deadline <= self.now:
                return False
            self.wait(waiters, deadline)
        return True

    def sleep(self, seconds: float) -> None:
        self.wait([], self.deadline(seconds))

    def polled(self) -> None:
        """Count a poll that does not wait."""
        self._polls += 1
        if self._polls == _POLLS_PER_PAUSE and not self.current.process.ended:
            self.wait([], self.now + _PAUSE)

    def _expire(self, thread: Thread, waits: int) -> None:
        if thread.waits == waits:
            self.wake([thread])

    def _run(self) -> None:
        while True:
            while self._runnable:
                self.current = self._runnable.popleft()
                self._polls = 0
                self.current.stack.switch()
            if not self._timers:
                raise RuntimeError("all threads wait without a timeout")
            when, _, callback = heapq.heappop(self._timers)
            self.now = max(self.now, when)
            callback()

    def close(self) -> None:
        self._timers.clear()
        self._hub.throw()


class Lock:
    """The lock on which a ``threading.Condition`` waits."""

    def __init__(self, scheduler: ThreadScheduler) -> None:
        self._scheduler = scheduler
        self._held = False
        self._waiters: Waiters = []

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        timeout_s = 0 if not blocking else None if timeout < 0 else timeout
        acquired = self._scheduler.wait_for(lambda: not self._held, self._waiters, timeout_s)
        self._held = True
        return acquired

    def release(self) -> None:
        self._held = False
        self._scheduler.wake(self._waiters)
