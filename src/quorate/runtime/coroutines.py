"""Lets one coroutine serve both blocking clients and clients for asyncio.

The coroutine passes the result of each call through ``resolved``. With a blocking client, the call has finished by
then, so the coroutine never suspends, and ``run_blocking`` can run it without an event loop.
"""

from collections.abc import Coroutine
from contextlib import AsyncExitStack
from typing import Any


async def resolved(result: Any) -> Any:
    """Return the result of a client's call, after awaiting it if the client is for asyncio."""
    return await result if hasattr(result, "__await__") else result


async def enter(stack: AsyncExitStack, manager: Any) -> Any:
    """Enter a blocking or asynchronous context manager, and return its value."""
    if hasattr(manager, "__aenter__"):
        return await stack.enter_async_context(manager)
    return stack.enter_context(manager)


def run_blocking[Value](coroutine: Coroutine[Any, Any, Value]) -> Value:
    """Run a coroutine that uses only blocking clients, and return its result."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        value: Value = end.value
        return value
    coroutine.close()
    raise AssertionError("a coroutine for blocking clients has suspended")
