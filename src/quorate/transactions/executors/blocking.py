"""Runs flows in the calling thread. It polls all sockets at once, so only blocking drivers need extra threads."""

import select
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from queue import SimpleQueue
from types import GeneratorType
from typing import Any

from quorate.errors import UsageError
from quorate.runtime.process import syscalls
from quorate.runtime.watchdog import WATCHDOG
from quorate.transactions.errors import StepTimeoutError
from quorate.transactions.executors.aio import StepHook, no_hook
from quorate.transactions.protocol.flow import All, Call, Done, Failed, Flow, Sleep, Value

_FOREVER = float("inf")
_PENDING = object()
"""Returned instead of a value when the task must wait."""
_READABLE = select.POLLIN | select.POLLHUP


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
        result = _Run(self).whole(flow)
        if isinstance(result, Failed):
            raise result.error
        found: Value = result.value
        return found


def _call_until(until: float, function: Callable[[], Any], interrupt: Callable[[], None]) -> Any:
    """Call a function in this thread. Raises StepTimeoutError if it had to be interrupted."""
    watch = WATCHDOG.watching(until, interrupt)
    try:
        with watch:
            return function()
    except Exception as error:
        if watch.has_fired:
            raise StepTimeoutError("no response in time") from error
        raise


class _Task:
    """A running flow.

    ``stack`` has one entry for each nested flow, innermost last. If a ``Call`` step started a nested flow, the entry
    also has the name of that call. If a nested flow is the only one in an ``All`` step, the entry has the deadline to
    restore afterwards. ``parent`` is the task that waits for this one.
    """

    awaited: Any
    """A request, the future of a thread, or None during a sleep."""
    point: str
    interrupt: Callable[[], None] | None
    children: "list[_Task]"
    left: int
    """The number of children that have not ended."""
    result: Done[Any] | Failed

    def __init__(self, flow: Flow[Any], until: float, parent: "_Task | None") -> None:
        self.stack: list[tuple[Flow[Any], str | float | None]] = [(flow, None)]
        self.until = until
        self.parent = parent
        self.children = []

    def results(self) -> list[Done[Any] | Failed]:
        """Return the children's results, and drop the children."""
        children, self.children = self.children, []
        return [child.result for child in children]

    def close(self) -> None:
        for child in reversed(self.children):
            child.close()
        while self.stack:
            self.stack.pop()[0].close()


class _Wakeup:
    """Wakes the polling thread.

    Other threads may call ``wake`` after ``close``. The call then does nothing, because the descriptor may have been
    reused.
    """

    def __init__(self) -> None:
        self.event = syscalls.Wakeup()
        self.completed: SimpleQueue[tuple[_Task, Future[Any]]] = SimpleQueue()
        self._guard = threading.Lock()
        self._closed = False

    def wake(self) -> None:
        with self._guard:
            if not self._closed:
                self.event.set()

    def close(self) -> None:
        with self._guard:
            self._closed = True
            self.event.close()


class _Run:
    def __init__(self, executor: BlockingExecutor) -> None:
        self._watch = None if executor.watch is no_hook else executor.watch
        self._threads = executor.threads
        self._poll = select.poll()
        self._requests: dict[int, _Task] = {}
        self._due: dict[_Task, float] = {}
        """The deadline of each waiting task. There are too few for a heap to pay off."""
        self._live = 1
        """The number of tasks that have not ended and are not waiting for children."""
        self._wakeup: _Wakeup | None = None

    def whole(self, flow: Flow[Any]) -> Done[Any] | Failed:
        root = _Task(flow, _FOREVER, None)
        try:
            self._resume(root, None, None)
            while root.stack:
                self._poll_once()
        except BaseException:
            # After an interruption such as Ctrl-C, close the flows so that they release their resources.
            root.close()
            raise
        finally:
            if self._wakeup is not None:
                self._wakeup.close()
        return root.result

    # ---- Tasks

    def _resume(self, task: _Task, value: Any, error: Exception | None) -> None:
        """Run a task until it waits or ends."""
        stack = task.stack
        while True:
            try:
                step = stack[-1][0].send(value) if error is None else stack[-1][0].throw(error)
            except StopIteration as end:
                value, error = end.value, None
            except Exception as raised:
                value, error = None, raised
            else:
                error = None
                try:
                    if type(step) is Call:
                        value = self._call(task, step)
                    elif type(step) is All:
                        value = self._gather(task, step)
                    elif type(step) is Sleep:
                        task.awaited = None
                        self._due[task] = time.monotonic() + step.seconds
                        return
                    else:
                        value = time.time()
                except Exception as raised:
                    value, error = None, raised
                if value is _PENDING:
                    return
                continue
            caller = stack.pop()[1]
            if caller is None:
                self._ended(task, Done(value) if error is None else Failed(error))
                return
            if not isinstance(caller, str):
                task.until = caller
                value, error = [Done(value) if error is None else Failed(error)], None
            elif self._watch is not None and error is None:
                try:
                    self._watch("after", caller)
                except Exception as raised:
                    value, error = None, raised

    def _call(self, task: _Task, step: Call) -> Any:
        if self._watch is not None:
            self._watch("before", step.point)
        task.point, task.interrupt = step.point, step.interrupt
        is_limited = step.blocks and task.until != _FOREVER
        delays_others = step.blocks and self._live > 1
        if (delays_others or (is_limited and step.interrupt is None)) and self._threads is not None:
            self._run_in_thread(task, step, self._threads)
            return _PENDING
        if is_limited and step.interrupt is not None:
            return self._result(task, _call_until(task.until, step.function, step.interrupt))
        return self._result(task, step.function())

    def _result(self, task: _Task, found: Any) -> Any:
        """Return the value with which the task continues after a call has returned ``found``."""
        if type(found) is GeneratorType:
            task.stack.append((found, task.point))
            return None
        if hasattr(found, "advance"):
            descriptor = found.fileno()
            self._poll.register(descriptor, _READABLE)
            self._requests[descriptor] = task
            task.awaited = found
            self._due[task] = task.until
            return _PENDING
        if hasattr(found, "__await__"):
            if hasattr(found, "close"):
                found.close()
            raise UsageError(
                f"{task.point}: this needs an event loop: use quorate.transactions.Coordinator for asynchronous "
                "connections"
            )
        if self._watch is not None:
            self._watch("after", task.point)
        return found

    def _gather(self, task: _Task, step: All) -> Any:
        until, flows = task.until, step.flows
        if step.seconds is not None and (own := time.monotonic() + step.seconds) < until:
            until = own
        if len(flows) == 1:
            task.stack.append((flows[0], task.until))
            task.until = until
            return None
        for flow in flows:
            task.children.append(_Task(flow, until, task))
        # Count all children before the first one starts, so that it knows whether it runs alone.
        self._live += len(flows) - 1
        # The extra count keeps a child from resuming the parent inside this loop.
        task.left = len(flows) + 1
        for child in task.children:
            self._resume(child, None, None)
        task.left -= 1
        if task.left:
            return _PENDING
        self._live += 1
        return task.results()

    def _ended(self, task: _Task, result: Done[Any] | Failed) -> None:
        task.result = result
        parent = task.parent
        if parent is not None:
            parent.left -= 1
            if parent.left:
                self._live -= 1
            else:
                self._resume(parent, parent.results(), None)

    # ---- Waiting

    def _run_in_thread(self, task: _Task, step: Call, threads: ThreadPoolExecutor) -> None:
        if self._wakeup is None:
            self._wakeup = _Wakeup()
            self._poll.register(self._wakeup.event.descriptor, select.POLLIN)
        wakeup = self._wakeup

        def completed(future: "Future[Any]") -> None:
            wakeup.completed.put((task, future))
            wakeup.wake()

        task.awaited = threads.submit(step.function)
        task.awaited.add_done_callback(completed)
        self._due[task] = task.until

    def _poll_once(self) -> None:
        first = min(self._due.values())
        left = first - time.monotonic()
        for descriptor, _ in self._poll.poll(None if first == _FOREVER else left * 1000 if left > 0 else 0):
            if descriptor in self._requests:
                self._readable(descriptor)
            elif self._wakeup is not None and descriptor == self._wakeup.event.descriptor:
                self._wakeup.event.clear()
                while not self._wakeup.completed.empty():
                    self._on_thread_done(*self._wakeup.completed.get())
        if left <= 0:
            for task in [task for task, due in self._due.items() if due <= first]:
                self._time_out(task)

    def _readable(self, descriptor: int) -> None:
        task = self._requests[descriptor]
        try:
            if not task.awaited.advance():
                return
            value, error = task.awaited.result(), None
            if self._watch is not None:
                self._watch("after", task.point)
        except Exception as raised:
            value, error = None, raised
        del self._requests[descriptor], self._due[task]
        self._poll.unregister(descriptor)
        self._resume(task, value, error)

    def _time_out(self, task: _Task) -> None:
        del self._due[task]
        awaited, task.awaited = task.awaited, None
        if hasattr(awaited, "advance"):
            del self._requests[awaited.fileno()]
            self._poll.unregister(awaited.fileno())
        elif awaited is not None and task.interrupt is not None:
            task.interrupt()
        self._resume(task, None, None if awaited is None else StepTimeoutError("no response in time"))

    def _on_thread_done(self, task: _Task, future: "Future[Any]") -> None:
        if task.awaited is not future:
            # The call has already timed out.
            return
        task.awaited = None
        del self._due[task]
        error = future.exception()
        if error is not None:
            self._resume(task, None, error if isinstance(error, Exception) else RuntimeError(str(error)))
            return
        try:
            value, failed = self._result(task, future.result()), None
        except Exception as raised:
            value, failed = None, raised
        if value is not _PENDING:
            self._resume(task, value, failed)
