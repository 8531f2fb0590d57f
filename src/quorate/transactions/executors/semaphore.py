"""A fair semaphore for flows. Flows of any thread and any event loop acquire it in the order of their arrival.

Example::

    yield from semaphore.acquire("orders: wait for a connection")
    try:
        ...
    finally:
        semaphore.release()
"""

import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, Self

from quorate.runtime.process import syscalls
from quorate.transactions.protocol.flow import Done, Flow, Value, call


class Semaphore:
    """A semaphore with ``capacity`` permits."""

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self._held = 0
        self._guard = threading.Lock()
        self._waiting: deque[Signal] = deque()

    def forked(self) -> None:
        """Release all permits in a forked child, because their holders are in the parent."""
        self._held = 0
        self._guard = threading.Lock()
        self._waiting = deque()

    def acquire_at_once(self, count: int = 1) -> bool:
        """Acquire ``count`` permits if that needs no wait. Return True on success."""
        with self._guard:
            free = not self._waiting and self._is_available(count)
            if free:
                self._held += count
            return free

    def acquire(self, point: str, count: int = 1) -> Flow[None]:
        """Acquire ``count`` permits atomically. ``point`` names the step, if the flow has to wait."""
        if self.acquire_at_once(count):
            return
        waiter = Signal(count)
        with self._guard:
            self._waiting.append(waiter)
        self._next()
        try:
            with waiter:
                yield from call(point, lambda: waiter)
        except BaseException:
            with self._guard:
                granted = waiter.granted
                if not granted:
                    self._waiting.remove(waiter)
            if granted:
                self.release(count)
            else:
                # The next waiter may need fewer permits.
                self._next()
            raise

    def release(self, count: int = 1) -> None:
        with self._guard:
            self._held -= count
            if not self._waiting:
                return
        self._next()

    def _is_available(self, count: int) -> bool:
        """Return True if the permits are available.

        A request that exceeds the capacity is granted when no permit is held.
        """
        return self._held + count <= self.capacity or not self._held

    def _next(self) -> None:
        granted: list[Signal] = []
        with self._guard:
            while self._waiting and self._is_available(self._waiting[0].count):
                waiter = self._waiting.popleft()
                self._held += waiter.count
                waiter.granted = True
                granted.append(waiter)
        for waiter in granted:
            # Notify outside the lock, because a listener may continue immediately and release its permits.
            waiter.notify()


class Slots(Semaphore):
    """Limits this process's prepared transactions on one server. ``server`` identifies the server."""

    def __init__(self, server: str, capacity: int) -> None:
        super().__init__(capacity)
        self.server = server


def wait_for(point: str, future: Future[Value]) -> Flow[Value]:
    """Return the result of a thread's future, without using one of the executor's threads to wait for it."""
    with Signal.on(future) as waiter:
        yield from call(point, lambda: waiter)
    return future.result()


class Signal:
    """One flow's wait. Real executors see a ``sql.session.Request``, and the simulator registers a listener."""

    def __init__(self, count: int) -> None:
        self.count = count
        self.granted = False
        self._guard = threading.Lock()
        self._wakeup: syscalls.Wakeup | None = None
        self._listener: Callable[[Done[None]], None] | None = None

    @classmethod
    def on(cls, future: Future[Any]) -> Self:
        """Return a wait for the end of a thread's future."""
        waiter = cls(1)

        def grant(_: object) -> None:
            waiter.granted = True
            waiter.notify()

        future.add_done_callback(grant)
        return waiter

    def notify(self) -> None:
        with self._guard:
            if self._wakeup is not None:
                self._wakeup.set()
        if self._listener is not None:
            self._listener(Done(None))

    def listen(self, listener: Callable[[Done[None]], None]) -> None:
        self._listener = listener
        if self.granted:
            listener(Done(None))

    def fileno(self) -> int:
        with self._guard:
            if self._wakeup is None:
                self._wakeup = syscalls.Wakeup()
                if self.granted:
                    self._wakeup.set()
            return self._wakeup.descriptor

    def advance(self) -> bool:
        return self.granted

    def result(self) -> None:
        return

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with self._guard:
            if self._wakeup is not None:
                self._wakeup.close()
                self._wakeup = None
