"""An event loop on a thread of its own: how functions that block use clients that are written for asyncio."""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from quorate.runtime.process import fork

Value = TypeVar("Value")


class LoopThread:
    """The thread starts with the first call. Any thread may call. The child of a fork has none of its parent's threads and starts its own."""

    def __init__(self, name: str, closed: Callable[[], Exception]) -> None:
        """``closed`` makes the error for calls that come after ``close``."""
        self.closed = False
        self._name = name
        self._error = closed
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._guard = threading.Lock()
        fork.register(self)

    def forked(self) -> None:
        fork.leave_to_parent(self._loop)
        self._loop = self._thread = None
        self._guard = threading.Lock()

    def run(self, work: Coroutine[Any, Any, Value]) -> Value:
        """The result of ``work``, which runs on the thread. Ctrl-C ends the wait, and the work with it."""
        with self._guard:
            if self.closed:
                work.close()
                raise self._error()
            if self._loop is None:
                self._loop = asyncio.new_event_loop()
                self._thread = threading.Thread(target=self._loop.run_forever, name=self._name, daemon=True)
                self._thread.start()
            future = asyncio.run_coroutine_threadsafe(work, self._loop)
        try:
            return future.result()
        except BaseException:
            future.cancel()
            raise

    def close(self, last: Callable[[], Coroutine[Any, Any, None]] | None = None) -> None:
        """End the thread, after the work that ``last`` makes. Nothing happens if no call came before."""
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
