"""Spreads work over the jobs of a search."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from typing import TypeVar

from quorate.explore.job import Job

Item = TypeVar("Item")
Value = TypeVar("Value")


async def together(coroutines: Iterable[Coroutine[None, None, Value]]) -> list[Value]:
    """Run coroutines at once. The first error cancels the others, and is raised once they have cleaned up."""
    try:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(coroutine) for coroutine in coroutines]
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None
    return [task.result() for task in tasks]


async def share(
    jobs: Sequence[Job], items: Sequence[Item], work: Callable[[Job, Item], Awaitable[Value]]
) -> list[Value]:
    """Give each item to the next free job, and return the results in the order of the items."""
    waiting = enumerate(items)
    results: dict[int, Value] = {}

    async def serve(job: Job) -> None:
        for index, item in waiting:
            results[index] = await work(job, item)

    await together(serve(job) for job in jobs)
    return [results[index] for index in range(len(items))]
