"""Speaks the services' protocols for functions that block: a thread with an event loop, where our own clients run."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeVar

from quorate.errors import UsageError
from quorate.runtime.loop_thread import LoopThread
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment

Value = TypeVar("Value")

_TIMEOUT_S: Final = 20.0


class BlockingClient:
    """The thread starts with the first call."""

    def __init__(self) -> None:
        self._thread = LoopThread("quorate-testing", lambda: UsageError("this cluster has ended"))

    def do(self, work: Callable[[AsyncioEnvironment], Coroutine[Any, Any, Value]]) -> Value:
        """The result of ``work``, which runs on the thread. Raises TimeoutError after 20 s, and whatever it raises."""

        async def run() -> Value:
            environment = AsyncioEnvironment(asyncio.get_running_loop())
            try:
                async with asyncio.timeout(_TIMEOUT_S):
                    return await work(environment)
            except TimeoutError:
                raise TimeoutError(f"the members do not answer within {_TIMEOUT_S:g} s") from None
            finally:
                environment.close()

        return self._thread.run(run())

    def close(self) -> None:
        self._thread.close()
