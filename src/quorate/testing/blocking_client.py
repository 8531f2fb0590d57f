"""Runs Quorate's asynchronous protocol clients for blocking code, on an event loop thread."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeVar

from quorate.errors import UsageError
from quorate.runtime.loop_thread import LoopThread
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment

Value = TypeVar("Value")

_TIMEOUT_S: Final = 20.0


class BlockingClient:
    """Runs client coroutines on a thread that starts with the first call."""

    def __init__(self) -> None:
        self._thread = LoopThread("quorate-testing", lambda: UsageError("this cluster is closed"))

    def run(self, work: Callable[[AsyncioEnvironment], Coroutine[Any, Any, Value]]) -> Value:
        """Run ``work`` on the thread, and return its result or raise its exception. Raises TimeoutError after 20 s."""

        async def run() -> Value:
            environment = AsyncioEnvironment(asyncio.get_running_loop())
            try:
                async with asyncio.timeout(_TIMEOUT_S):
                    return await work(environment)
            except TimeoutError:
                raise TimeoutError(f"the members did not respond within {_TIMEOUT_S:g} s") from None
            finally:
                environment.close()

        return self._thread.run(run())

    def close(self) -> None:
        """Stop the client's thread. Later calls raise UsageError."""
        self._thread.close()
