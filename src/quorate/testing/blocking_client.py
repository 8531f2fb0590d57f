"""Runs Quorate's asynchronous protocol clients for blocking code, on an event loop thread."""

import asyncio
from collections.abc import Coroutine
from typing import Any, Final, TypeVar

from quorate.common.time_units import MINUTE, SECOND
from quorate.errors import UsageError
from quorate.runtime import real_clock
from quorate.runtime.loop_thread import LoopThread

Value = TypeVar("Value")

TIMEOUT: Final = 1 * MINUTE
"""The default timeout of a call."""


class _EventLoop(asyncio.SelectorEventLoop):
    """An event loop whose timers expire even while the time is frozen."""

    def time(self) -> float:
        return real_clock.monotonic()


class BlockingClient:
    """Runs client coroutines on a thread that starts with the first call."""

    def __init__(self) -> None:
        self._thread = LoopThread("quorate-testing", lambda: UsageError("this cluster is closed"), _EventLoop)

    def run(self, work: Coroutine[Any, Any, Value], timeout: float = TIMEOUT / SECOND) -> Value:
        """Run ``work`` on the thread, and return its result or raise its exception. Raises TimeoutError."""

        async def run() -> Value:
            try:
                return await asyncio.wait_for(work, timeout)
            except TimeoutError:
                raise TimeoutError(f"the members did not respond within {timeout:g} s") from None

        return self._thread.run(run())

    def close(self) -> None:
        """Stop the client's thread. Later calls raise UsageError."""
        self._thread.close()
