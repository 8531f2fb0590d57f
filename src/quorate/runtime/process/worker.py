"""A worker thread that runs jobs for an event loop in order, and is not starved by a busy loop.

The thread shares the GIL with the loop. CPython hands the GIL to a waiting thread only after a whole switch interval in
which the holder never released it. A loop releases it briefly at every poll. In measurements, a loop with iterations of
0.1 ms starved a thread for up to two seconds.

So when a job has been pending for more than a millisecond, the switch interval is set to its minimum. The worker also
runs without timer slack (the delay that the kernel may add to a timed wait). The worker's wait then ends in time to
request the GIL, and the loop must hand it over. At all other times the interval stays long, because with a short one
the two threads constantly take the GIL from each other.
"""

import asyncio
import contextlib
import logging
import os
import sys
import threading
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any, TypeVar

from quorate.common.time_units import MICROSECOND, MILLISECOND, SECOND
from quorate.runtime.process import syscalls

_WATCH_INTERVAL = 1 * MILLISECOND
_SHORT_INTERVAL = 1 * MICROSECOND
_LONG_INTERVAL = round(sys.getswitchinterval() * SECOND)
Value = TypeVar("Value")

_log = logging.getLogger(__name__)


class Worker:
    """A job queue whose thread starts with the first job."""

    def __init__(self, loop: asyncio.AbstractEventLoop, name: str) -> None:
        self._loop = loop
        self._name = name
        self._thread: threading.Thread | None = None
        self._queue: SimpleQueue[tuple[Callable[[], Any], Callable[[Any], None]] | None] = SimpleQueue()
        self._submitted = 0
        self._completed = 0
        self._watched = -1
        """The value of ``_completed`` at the last check, or -1 while the worker is not being watched."""

    def submit(self, work: Callable[[], Value], done: Callable[[Value], None]) -> None:
        """Run ``work`` on the thread. Then call ``done`` with its result on the event loop.

        ``work`` returns the errors that it expects. If it raises one, the process exits with status 1.
        """
        if self._thread is None:
            self._thread = threading.Thread(target=self._work, name=self._name, daemon=True)
            self._thread.start()
        self._submitted += 1
        self._queue.put((work, done))
        if self._watched < 0:
            self._watched = self._completed
            self._loop.call_later(_WATCH_INTERVAL / SECOND, self._watch)

    def close(self) -> None:
        """Wait for all jobs, and stop the thread."""
        if self._thread is not None:
            self._queue.put(None)
            self._thread.join()

    def _watch(self) -> None:
        """Shorten the switch interval if no job has completed since the last check."""
        if self._completed == self._submitted:
            self._watched = -1
            _set_short_interval(self, False)
            return
        _set_short_interval(self, self._watched == self._completed)
        self._watched = self._completed
        self._loop.call_later(_WATCH_INTERVAL / SECOND, self._watch)

    def _work(self) -> None:
        syscalls.remove_timer_slack()
        while (job := self._queue.get()) is not None:
            work, done = job
            # The loop may already be closed if the process is exiting. The result is then no longer needed.
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._complete, done, self._run(work))

    def _run(self, work: Callable[[], Any]) -> Any:
        try:
            return work()
        except Exception:
            # Whatever waits for this job would wait forever, and so would a graceful shutdown. The servers recover
            # from a crash, and the other members take over meanwhile.
            _log.exception("exiting immediately: a job of the thread %r has failed", self._name)
            os._exit(1)

    def _complete(self, done: Callable[[Any], None], result: object) -> None:
        self._completed += 1
        done(result)


_short_interval_workers: set[int] = set()


def _set_short_interval(worker: Worker, enabled: bool) -> None:
    """Keep the switch interval short while any worker needs that."""
    if enabled != (id(worker) in _short_interval_workers):
        (_short_interval_workers.add if enabled else _short_interval_workers.discard)(id(worker))
        sys.setswitchinterval(_SHORT_INTERVAL / SECOND if _short_interval_workers else _LONG_INTERVAL / SECOND)
