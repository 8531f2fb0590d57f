"""Runs flows on an asyncio event loop."""

import asyncio
import time
from collections.abc import Callable
from inspect import isawaitable
from types import GeneratorType
from typing import Any

from quorate.transactions.errors import ConnectionBrokenError, StepTimeoutError
from quorate.transactions.protocol.flow import All, Call, Done, Failed, Flow, Sleep, Step, Value

StepHook = Callable[[str, str], None]
"""Called with "before" or "after" and the name of each call step."""


def no_hook(when: str, point: str) -> None:
    return


class AsyncExecutor:
    """Runs flows on the event loop. ``watch`` is called around every call; an exception in it fails that call."""

    def __init__(self, watch: StepHook = no_hook) -> None:
        self.watch = watch

    async def run(self, flow: Flow[Value], until: float | None = None) -> Value:
        """Run a flow and return its result. A wait beyond ``until`` (loop time) raises StepTimeoutError in the flow."""
        value: Any = None
        error: Exception | None = None
        try:
            while True:
                step = flow.send(value) if error is None else flow.throw(error)
                value, error = None, None
                try:
                    value = await self._do(step, until)
                except Exception as raised:
                    error = raised
        except StopIteration as end:
            found: Value = end.value
            return found
        finally:
            flow.close()

    async def _do(self, step: Step, until: float | None) -> Any:
        if isinstance(step, Call):
            self.watch("before", step.point)
            found = await _call_in_thread(step, until) if step.blocks else step.function()
            if hasattr(found, "advance"):
                found = await _wait_for_request(found, until)
            elif found is not None:
                found = await self._finished(found, until)
            self.watch("after", step.point)
            return found
        if isinstance(step, All):
            return await self._all(step, until)
        if isinstance(step, Sleep):
            await asyncio.sleep(step.seconds)
            return None
        return time.time()

    async def _finished(self, found: Any, until: float | None) -> Any:
        if isinstance(found, GeneratorType):
            return await self.run(found, until)
        if isawaitable(found):
            return await self._finished(await _wait_for(found, until), until)
        if hasattr(found, "advance"):
            return await _wait_for_request(found, until)
        return found

    async def _all(self, step: All, until: float | None) -> list[Done[Any] | Failed]:
        if step.seconds is not None:
            own = asyncio.get_running_loop().time() + step.seconds
            until = own if until is None else min(own, until)
        if len(step.flows) == 1:
            return [await self._one(step.flows[0], until)]
        tasks = [asyncio.ensure_future(self._one(flow, until)) for flow in step.flows]
        try:
            return list(await asyncio.gather(*tasks))
        except BaseException:
            # If the caller is cancelled, cancel all flows, and let them release their resources before the caller
            # continues.
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            raise

    async def _one(self, flow: Flow[Any], until: float | None) -> Done[Any] | Failed:
        try:
            return Done(await self.run(flow, until))
        except Exception as error:
            return Failed(error)


async def _call_in_thread(step: Call, until: float | None) -> Any:
    try:
        return await _wait_for(asyncio.to_thread(step.function), until)
    except (StepTimeoutError, asyncio.CancelledError):
        if step.interrupt is not None:
            step.interrupt()
        raise


async def _wait_for(awaitable: Any, until: float | None) -> Any:
    if until is None:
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


def discard_result(task: "asyncio.Future[Any]") -> None:
    """Retrieve a task's exception, so that asyncio does not log it."""
    if not task.cancelled():
        task.exception()


async def _wait_for_request(request: Any, until: float | None) -> Any:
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
    timer = None if until is None else loop.call_at(until, end, StepTimeoutError("no response in time"))
    try:
        await waiter
    finally:
        end()
        if hasattr(request, "on_cut"):
            request.on_cut = None
        if timer is not None:
            timer.cancel()
    return request.result()
