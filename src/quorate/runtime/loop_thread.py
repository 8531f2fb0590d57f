"""An event loop on its own thread, through which blocking code uses asyncio clients."""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from quorate.runtime.process import fork

Value = TypeVar("Value")


class LoopThread:
    """A thread-safe runner for coroutines. The thread starts on first use, and a forked child starts its own."""

    def __init__(
        self,
        name: str,
        closed: Callable[[], Exception],
        new_loop: Callable[[], asyncio.AbstractEventLoop] | None = None,
    ) -> None:
        """Create a runner. ``closed`` creates the exception for calls after ``close``."""
        self.closed = False
        self._name = name
        self._error = closed
        self._new_loop = new_loop
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._guard = threading.Lock()
        fork.register(self)

    def forked(self) -> None:
        fork.leave_to_parent(self._loop)
        self._loop = self._thread = None
        self._guard = threading.Lock()

    def run(self, work: Coroutine[Any, Any, Value]) -> Value:
        """Run ``work`` on the thread and return its result. Ctrl-C interrupts the wait and cancels the work."""
        with self._guard:
            if self.closed:
                work.close()
            future = asyncio.run_coroutine_threadsafe(work, self._running())
        try:
            return future.result()
        except BaseException:
            future.cancel()
            raise

    def call_soon(self, callback: Callable[[], object]) -> None:
        """Have the thread call ``callback``, without waiting for it. This costs less than ``run``."""
        with self._guard:
            self._running().call_soon_threadsafe(callback)

    def _running(self) -> asyncio.AbstractEventLoop:
        """Return the loop, starting it if necessary. The caller holds the lock."""
        if self.closed:
            raise self._error()
        if self._loop is None:
            self._loop = (self._new_loop or asyncio.new_event_loop)()
            self._thread = threading.Thread(target=self._loop.run_forever, name=self._name, daemon=True)
            self._thread.start()
        return self._loop

    def close(self, last: Callable[[], Coroutine[Any, Any, None]] | None = None) -> None:
        """Run the coroutine that ``last`` returns, then stop the thread. Do nothing if the thread never started."""
        with self._guard:
            self.closed = True
            loop, thread, self._loop = self._loop, self._thread, None
        if loop is None or thread is None:
            return
        try:
            if last is not None:
                asyncio.run_coroutine_threadsafe(last(), loop).result()
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            loop.close()
