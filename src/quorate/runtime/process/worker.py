"""A thread that does work for an event loop, one piece after the other, however busy the loop is.

The thread shares the interpreter with the loop. CPython passes its lock to a waiting thread only after that thread has
waited for a whole switch interval in which the holder never released the lock. A loop releases it for an instant at
every poll. Measured, a loop with turns of 0.1 ms starved a thread for up to two seconds.

So when a worker has had work for more than a millisecond, the switch interval is set to its minimum and the worker's
timers are exact. Its request for the lock is then always made and always honoured. While the loop has time the interval
stays long, because with a short one the two threads take the lock from each other all the time.
"""

import asyncio
import contextlib
import sys
import threading
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any, TypeVar

_WATCH_S = 0.001
_SHORT_INTERVAL_S = 1e-6
_LONG_INTERVAL_S = sys.getswitchinterval()
Value = TypeVar("Value")


class Worker:
    """Its thread starts with the first work."""

    __slots__ = ("_given", "_loop", "_name", "_queue", "_taken_back", "_thread", "_watched")

    def __init__(self, loop: asyncio.AbstractEventLoop, name: str) -> None:
        self._loop = loop
        self._name = name
        self._thread: threading.Thread | None = None
        self._queue: SimpleQueue[tuple[Callable[[], Any], Callable[[Any], None]] | None] = SimpleQueue()
        self._given = 0
        self._taken_back = 0
        self._watched = -1
        """``_taken_back`` at the last look, -1 while the worker is not watched."""

    def do(self, work: Callable[[], Value], done: Callable[[Value], None]) -> None:
        """Have ``work``, which must not raise, done on the thread, and ``done`` called on the loop with what it returns."""
        if self._thread is None:
            self._thread = threading.Thread(target=self._work, name=self._name, daemon=True)
            self._thread.start()
        self._given += 1
        self._queue.put((work, done))
        if self._watched < 0:
            self._watched = self._taken_back
            self._loop.call_later(_WATCH_S, self._watch)

    def close(self) -> None:
        """Wait until all is done, and end the thread."""
        if self._thread is not None:
            self._queue.put(None)
            self._thread.join()

    def _watch(self) -> None:
        """Hurry the thread if it has handed nothing back since the last look."""
        if self._taken_back == self._given:
            self._watched = -1
            _hurry(self, False)
            return
        _hurry(self, self._watched == self._taken_back)
        self._watched = self._taken_back
        self._loop.call_later(_WATCH_S, self._watch)

    def _work(self) -> None:
        _exact_timers()
        while (given := self._queue.get()) is not None:
            work, done = given
            # the loop may be closed already when a process ends in a hurry; then nobody waits for the result
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._take_back, done, work())

    def _take_back(self, done: Callable[[Any], None], result: object) -> None:
        self._taken_back += 1
        done(result)


_hurried: set[int] = set()


def _hurry(worker: Worker, wanted: bool) -> None:
    """Shorten the switch interval while any worker wants it."""
    if wanted != (id(worker) in _hurried):
        (_hurried.add if wanted else _hurried.discard)(id(worker))
        sys.setswitchinterval(_SHORT_INTERVAL_S if _hurried else _LONG_INTERVAL_S)


def _exact_timers() -> None:
    """Ask the kernel to end this thread's timed waits on time instead of up to 50 us late (see the module's text)."""
    with contextlib.suppress(OSError), open(f"/proc/{threading.get_native_id()}/timerslack_ns", "w") as file:
        file.write("1")
