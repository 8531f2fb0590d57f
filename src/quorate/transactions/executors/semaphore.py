"""A semaphore for flows. Flows of any thread, and of any event loop, wait in the order in which they came.

yield from semaphore.acquire("orders: wait for a connection")
try:
    …
finally:
    semaphore.release()
"""

import os
import threading
from collections import deque
from collections.abc import Callable

from quorate.transactions.protocol.flow import Done, Flow, call


class Semaphore:
    """``most``: how many may be held at once."""

    def __init__(self, most: int) -> None:
        self.most = most
        self._held = 0
        self._guard = threading.Lock()
        self._waiting: deque[_Waiter] = deque()

    def forked(self) -> None:
        """See ``runtime.process.fork``: what is held, is held in the parent."""
        self._held = 0
        self._guard = threading.Lock()
        self._waiting = deque()

    def acquire_at_once(self, count: int = 1) -> bool:
        """Whether that could be done without a wait."""
        with self._guard:
            free = not self._waiting and self._has(count)
            if free:
                self._held += count
            return free

    def acquire(self, point: str, count: int = 1) -> Flow[None]:
        """All ``count`` at once. ``point``: what the wait is called, if there is one."""
        if self.acquire_at_once(count):
            return
        waiter = _Waiter(count)
        with self._guard:
            self._waiting.append(waiter)
        self._next()
        try:
            yield from call(point, lambda: waiter)
        except BaseException:
            with self._guard:
                granted = waiter.granted
                if not granted:
                    self._waiting.remove(waiter)
            if granted:
                self.release(count)
            else:
                # the next one may want less
                self._next()
            raise
        finally:
            waiter.close()

    def release(self, count: int = 1) -> None:
        with self._guard:
            self._held -= count
            if not self._waiting:
                return
        self._next()

    def _has(self, count: int) -> bool:
        """More than there are can be held alone."""
        return self._held + count <= self.most or not self._held

    def _next(self) -> None:
        granted: list[_Waiter] = []
        with self._guard:
            while self._waiting and self._has(self._waiting[0].count):
                waiter = self._waiting.popleft()
                self._held += waiter.count
                waiter.granted = True
                granted.append(waiter)
        for waiter in granted:
            # a listener may go on at once, and release what it got
            waiter.notify()


class _Waiter:
    """One flow's wait, as shells know it: a request (``transactions.drivers.session.Request``), or what calls a listener in virtual time."""

    def __init__(self, count: int) -> None:
        self.count = count
        self.granted = False
        self._guard = threading.Lock()
        self._descriptor = -1
        self._listener: Callable[[Done[None]], None] | None = None

    def notify(self) -> None:
        with self._guard:
            if self._descriptor >= 0:
                os.eventfd_write(self._descriptor, 1)
        if self._listener is not None:
            self._listener(Done(None))

    def listen(self, listener: Callable[[Done[None]], None]) -> None:
        self._listener = listener
        if self.granted:
            listener(Done(None))

    def fileno(self) -> int:
        with self._guard:
            if self._descriptor < 0:
                self._descriptor = os.eventfd(int(self.granted))
            return self._descriptor

    def advance(self) -> bool:
        return self.granted

    def result(self) -> None:
        return

    def close(self) -> None:
        with self._guard:
            if self._descriptor >= 0:
                os.close(self._descriptor)
                self._descriptor = -1
