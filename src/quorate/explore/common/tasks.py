"""Runs coroutines concurrently, without the exception groups of ``asyncio.TaskGroup``."""

import asyncio
from collections.abc import Coroutine, Iterable


async def together[Value](coroutines: Iterable[Coroutine[None, None, Value]]) -> list[Value]:
    """Run coroutines at once. The first error cancels the others, and is raised once they have cleaned up."""
    try:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(coroutine) for coroutine in coroutines]
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None
    return [task.result() for task in tasks]
