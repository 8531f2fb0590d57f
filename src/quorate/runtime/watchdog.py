"""Limits the time of a blocking call without moving it to another thread, which would cost more than most requests."""

import math
import threading
import time
from collections.abc import Callable
from types import TracebackType
from typing import Final

from quorate.runtime.process import fork


class Watchdog:
    """One thread that interrupts overdue calls. It starts on first use."""

    def __init__(self) -> None:
        self.forked()
        fork.register(self)

    def forked(self) -> None:
        """Forget the parent's calls and its thread. See ``runtime.process.fork``."""
        self._lock = threading.Lock()
        self._changed = threading.Condition(self._lock)
        self._watches: set[Watch] = set()
        self._wakes_at = math.inf
        self._thread: threading.Thread | None = None

    def watching(self, until: float, interrupt: Callable[[], None]) -> Watch:
        """Return a context manager that calls ``interrupt`` if its block is still running at the time ``until``.

        ``until`` is a value of ``time.monotonic``. ``interrupt`` runs in another thread, and must not block or raise.
        """
        return Watch(self, until, interrupt)

    def add(self, watch: Watch) -> None:
        with self._lock:
            self._watches.add(watch)
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="quorate-watchdog", daemon=True)
                self._thread.start()
            elif watch.until < self._wakes_at:
                self._changed.notify()
            self._wakes_at = min(self._wakes_at, watch.until)

    def remove(self, watch: Watch) -> None:
        """End a watch. Afterwards its function is not running, and is never called."""
        with self._lock:
            self._watches.discard(watch)

    def _run(self) -> None:
        with self._lock:
            while True:
                now = time.monotonic()
                self._interrupt_overdue(now)
                if self._wakes_at <= now:
                    self._wakes_at = min((watch.until for watch in self._watches), default=math.inf)
                self._changed.wait(None if self._wakes_at == math.inf else self._wakes_at - now)

    def _interrupt_overdue(self, now: float) -> None:
        for watch in [watch for watch in self._watches if watch.until <= now]:
            self._watches.remove(watch)
            watch.has_fired = True
            watch.interrupt()


class Watch:
    """The time limit of one call. ``has_fired`` is true if the call was interrupted."""

    def __init__(self, watchdog: Watchdog, until: float, interrupt: Callable[[], None]) -> None:
        self._watchdog = watchdog
        self.until = until
        self.interrupt = interrupt
        self.has_fired = False

    def __enter__(self) -> None:
        self._watchdog.add(self)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._watchdog.remove(self)


WATCHDOG: Final = Watchdog()
