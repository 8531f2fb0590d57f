"""Runs flows in the calling thread. It polls all sockets at once, so only blocking drivers need extra threads.

The task of the outermost flow waits in place, so that flow is never suspended. A child task yields what it waits for
to its parent, which waits for all its children at once.
"""

import math
import select
import time
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from types import GeneratorType
from typing import Any, NamedTuple

from quorate.errors import UsageError
from quorate.runtime.watchdog import WATCHDOG
from quorate.transactions.errors import StepTimeoutError
from quorate.transactions.executors.aio import StepHook, no_hook
from quorate.transactions.executors.semaphore import Signal
from quorate.transactions.protocol.flow import RUNNING, Flow, Task, Value


class BlockingExecutor:
    """Runs flows in the calling thread.

    Args:
        watch: Called before and after every call. An exception in it fails that call.
        threads: Runs a blocking call if another flow is in progress, or the call has a time limit and cannot be
            interrupted.
    """

    def __init__(self, watch: StepHook = no_hook, threads: ThreadPoolExecutor | None = None) -> None:
        self.watch = watch
        self.threads = threads

    def run(self, flow: Flow[Value]) -> Value:
        token = RUNNING.set(_Task(self, None))
        try:
            unknown = next(flow)
        except StopIteration as end:
            value: Value = end.value
            return value
        finally:
            RUNNING.reset(token)
        flow.close()
        raise UsageError(f"a flow has yielded {unknown!r}, expected only `yield from` of other flows")


class _Wait(NamedTuple):
    """A child's wait for one of the descriptors to become readable, until a time on the monotonic clock."""

    descriptors: Collection[int]
    until: float


class _Task(Task):
    def __init__(self, executor: BlockingExecutor, parent: Task | None) -> None:
        super().__init__(parent)
        self._executor = executor
        self._is_alone = parent is None

    def now(self) -> float:
        return time.time()

    def monotonic(self) -> float:
        return time.monotonic()

    def call(
        self, point: str, function: Callable[[], Any], blocks: bool, interrupt: Callable[[], None] | None = None
    ) -> Flow[Any]:
        watch = self._executor.watch
        watch("before", point)
        found = (yield from self._blocking(function, interrupt)) if blocks else function()
        if type(found) is GeneratorType:
            found = yield from found
        elif hasattr(found, "advance"):
            yield from self._complete(found)
            found = found.result()
        elif hasattr(found, "__await__"):
            if hasattr(found, "close"):
                found.close()
            raise UsageError(
                f"{point}: this needs an event loop: use quorate.transactions.Coordinator for asynchronous connections"
            )
        watch("after", point)
        return found

    def _blocking(self, function: Callable[[], Any], interrupt: Callable[[], None] | None) -> Flow[Any]:
        threads, is_limited = self._executor.threads, self.until != math.inf
        if threads is not None and (not self._is_alone or (is_limited and interrupt is None)):
            future = threads.submit(function)
            try:
                with Signal.on(future) as waiter:
                    yield from self._complete(waiter)
            except BaseException:
                if interrupt is not None:
                    interrupt()
                raise
            return future.result()
        if not is_limited or interrupt is None:
            return function()
        watch = WATCHDOG.watching(self.until, interrupt)
        try:
            with watch:
                return function()
        except Exception as error:
            if watch.has_fired:
                raise StepTimeoutError("no response in time") from error
            raise

    def _complete(self, request: Any) -> Flow[None]:
        """Wait for a request's response. One that has already arrived is accepted even after the time limit."""
        descriptors = (request.fileno(),)
        while not ((yield from self._readable(descriptors, self.until)) and request.advance()):
            if time.monotonic() >= self.until:
                raise StepTimeoutError("no response in time")

    def _readable(self, descriptors: Collection[int], until: float) -> Flow[set[int]]:
        """Return the descriptors that are readable, as soon as there is one or the time ``until`` has come."""
        if not self._is_alone:
            ready: set[int] = yield _Wait(descriptors, until)
            return ready
        poll = select.poll()
        for descriptor in descriptors:
            poll.register(descriptor, select.POLLIN)
        return set(dict(poll.poll(None if until == math.inf else max(0.0, until - time.monotonic()) * 1000)))

    def sleep(self, seconds: float) -> Flow[None]:
        yield from self._readable((), time.monotonic() + seconds)

    def concurrently(self, flows: Sequence[Flow[Value]]) -> Flow[list[Value]]:
        tasks = {flow: _Task(self._executor, self) for flow in flows}
        waits: dict[Flow[Value], _Wait] = {}
        values: dict[Flow[Value], Value] = {}

        def resume(flow: Flow[Value], ready: set[int] | None) -> None:
            token = RUNNING.set(tasks[flow])
            try:
                waits[flow] = flow.send(ready)
            except StopIteration as end:
                waits.pop(flow, None)
                values[flow] = end.value
            finally:
                RUNNING.reset(token)

        try:
            for flow in flows:
                resume(flow, None)
            while waits:
                descriptors = [descriptor for wait in waits.values() for descriptor in wait.descriptors]
                ready = yield from self._readable(descriptors, min([wait.until for wait in waits.values()]))
                # Read the clock only once. Otherwise a slow child could make another one miss its response.
                polled_at = time.monotonic()
                for flow, wait in list(waits.items()):
                    if (own := ready.intersection(wait.descriptors)) or wait.until <= polled_at:
                        resume(flow, own)
        finally:
            # After an interruption such as Ctrl-C, close the flows so that they release their resources.
            for flow in reversed(waits):
                flow.close()
        return [values[flow] for flow in flows]
