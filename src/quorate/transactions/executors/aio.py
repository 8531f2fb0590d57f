"""Runs flows on an asyncio event loop."""

import asyncio
import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from types import GeneratorType, coroutine
from typing import Any

from quorate.transactions.errors import ConnectionBrokenError, StepTimeoutError
from quorate.transactions.protocol.flow import RUNNING, Flow, Task, Value

StepHook = Callable[[str, str], None]
"""Called with "before" or "after" and the name of each call step."""


def no_hook(when: str, point: str) -> None:
    return


class AsyncExecutor:
    """Runs flows on the event loop. ``watch`` is called around every call; an exception in it fails that call."""

    def __init__(self, watch: StepHook = no_hook) -> None:
        self.watch = watch

    async def run(self, flow: Flow[Value]) -> Value:
        return await _Task(self, None).run(flow)


@coroutine
def _awaitable(flow: Flow[Value]) -> Flow[Value]:
    return (yield from flow)


class _Task(Task):
    """Waits by delegating to asyncio's awaitables, so a flow yields to the event loop like a coroutine."""

    def __init__(self, executor: AsyncExecutor, parent: Task | None) -> None:
        super().__init__(parent)
        self._executor = executor

    async def run(self, flow: Flow[Value]) -> Value:
        token = RUNNING.set(self)
        try:
            return await _awaitable(flow)
        finally:
            with suppress(ValueError):  # The garbage collector closes an abandoned coroutine in another context.
                RUNNING.reset(token)

    def now(self) -> float:
        return time.time()

    def monotonic(self) -> float:
        return asyncio.get_running_loop().time()

    def call(
        self, point: str, function: Callable[[], Any], blocks: bool, interrupt: Callable[[], None] | None = None
    ) -> Flow[Any]:
        self._executor.watch("before", point)
        found = (yield from _call_in_thread(function, interrupt, self.until).__await__()) if blocks else function()
        while hasattr(found, "__await__"):
            wait = _wait_for if interrupt is None else _wait_for_statement
            found = yield from wait(found, self.until).__await__()
        if type(found) is GeneratorType:
            found = yield from found
        elif hasattr(found, "advance"):
            found = yield from _wait_for_request(found, self.until).__await__()
        self._executor.watch("after", point)
        return found

    def sleep(self, seconds: float) -> Flow[None]:
        yield from asyncio.sleep(seconds).__await__()

    def concurrently(self, flows: Sequence[Flow[Value]]) -> Flow[list[Value]]:
        tasks = [asyncio.ensure_future(_Task(self._executor, self).run(flow)) for flow in flows]
        try:
            return list((yield from asyncio.gather(*tasks).__await__()))
        except BaseException:
            # If the caller is cancelled, cancel all flows, and let them release their resources before the caller
            # continues.
            for task in tasks:
                task.cancel()
            yield from asyncio.wait(tasks).__await__()
            raise


async def _call_in_thread(function: Callable[[], Any], interrupt: Callable[[], None] | None, until: float) -> Any:
    try:
        return await _wait_for(asyncio.to_thread(function), until)
    except StepTimeoutError, asyncio.CancelledError:
        if interrupt is not None:
            interrupt()
        raise


async def _wait_for_statement(awaitable: Any, until: float) -> Any:
    """Do the same as ``_wait_for``, without the cost of a task. A session's statement ends when it is cancelled."""
    limit = asyncio.timeout_at(None if until == math.inf else until)
    try:
        async with limit:
            return await awaitable
    except TimeoutError:
        if limit.expired():
            raise StepTimeoutError("no response in time") from None
        raise


async def _wait_for(awaitable: Any, until: float) -> Any:
    if until == math.inf:
        return await awaitable
    task = asyncio.ensure_future(awaitable)
    try:
        done, _ = await asyncio.wait({task}, timeout=max(0.0, until - asyncio.get_running_loop().time()))
    except asyncio.CancelledError:
        task.cancel()
        raise
    if not done:
        # The task is not awaited, because a driver may insist on finishing its statement first.
        task.cancel()
        task.add_done_callback(discard_result)
        raise StepTimeoutError("no response in time")
    return task.result()


def discard_result(task: asyncio.Future[Any]) -> None:
    """Retrieve a task's exception, so that asyncio does not log it."""
    if not task.cancelled():
        task.exception()


async def _wait_for_request(request: Any, until: float) -> Any:
    loop = asyncio.get_running_loop()
    waiter: asyncio.Future[None] = loop.create_future()
    descriptor = request.fileno()
    listens = True

    def end(error: Exception | None = None) -> None:
        """Stop reading immediately. The driver may have closed the descriptor, and a new connection may reuse it."""
        nonlocal listens
        if listens:
            listens = False
            loop.remove_reader(descriptor)
        if waiter.done():
            return
        if error is None:
            waiter.set_result(None)
        else:
            waiter.set_exception(error)

    def readable() -> None:
        if waiter.done():
            return
        try:
            if request.advance():
                end()
        except Exception as error:
            end(error)

    loop.add_reader(descriptor, readable)
    if hasattr(request, "on_cut"):
        request.on_cut = lambda: end(ConnectionBrokenError("the connection is lost"))
    timer = None if until == math.inf else loop.call_at(until, end, StepTimeoutError("no response in time"))
    try:
        await waiter
    finally:
        end()
        if hasattr(request, "on_cut"):
            request.on_cut = None
        if timer is not None:
            timer.cancel()
    return request.result()
