"""Runs flows in virtual time, for the simulator and the playground. When a process dies, its flows stop at once."""

from collections.abc import Callable, Generator
from typing import Any, Protocol

from quorate.common.time_units import SECOND
from quorate.transactions.errors import StepTimeoutError
from quorate.transactions.protocol.flow import All, Call, Done, Failed, Flow, Sleep, Step

ResultCallback = Callable[[Done[Any] | Failed], None]


class EventQueue(Protocol):
    """The calls that are due in virtual time. All times are in nanoseconds."""

    @property
    def now(self) -> int: ...

    def at(self, when: int, call: Callable[..., None], *args: object) -> None: ...


class LaterResult:
    """A result that arrives later, like a future. Only the first call of ``resolve`` counts."""

    def __init__(self) -> None:
        self.result: Done[Any] | Failed | None = None
        self._listener: ResultCallback | None = None

    def listen(self, listener: ResultCallback) -> None:
        self._listener = listener
        if self.result is not None:
            listener(self.result)

    def resolve(self, result: Done[Any] | Failed) -> None:
        if self.result is None:
            self.result = result
            if self._listener is not None:
                self._listener(result)


class FlowTask:
    """A running flow. See ``transactions.executors.blocking``."""

    def __init__(self, flow: Flow[Any], until: int | None, callback: ResultCallback) -> None:
        self.stack: list[Flow[Any]] = [flow]
        self.until = until
        self.callback = callback
        self.wait = 0


class VirtualExecutor:
    """The executor of one process.

    Args:
        scheduler: The event queue.
        clock: Returns the process's Unix time, in seconds.
        at_point: Called before each call and after each asynchronous result. It returns a delay in nanoseconds, or None
            if the process dies there.
    """

    def __init__(
        self, scheduler: EventQueue, clock: Callable[[], float], at_point: Callable[[str, str], int | None]
    ) -> None:
        self._scheduler = scheduler
        self._clock = clock
        self._at_point = at_point
        self.alive = True
        self.asleep_until = 0
        self.on_wait: Callable[[str, object], None] | None = None
        """Called with the name of a step and its ``LaterResult``, before a flow waits for that."""

    def start(self, flow: Flow[Any], callback: ResultCallback) -> None:
        self._resume(FlowTask(flow, None, callback), None, None)

    def _later(self, delay: int, call: Callable[..., None], *args: object) -> None:
        self._scheduler.at(self._scheduler.now + delay, call, *args)

    def _resume(self, task: FlowTask, value: Any, error: Exception | None) -> None:
        while self.alive:
            asleep = self.asleep_until - self._scheduler.now
            if asleep > 0:
                self._later(asleep, self._resume, task, value, error)
                return
            try:
                step = task.stack[-1].send(value) if error is None else task.stack[-1].throw(error)
            except StopIteration as end:
                value, error = end.value, None
            except Exception as raised:
                value, error = None, raised
            else:
                if isinstance(step, Call):
                    self._before_call(task, step)
                    return
                if not self._handle_step(task, step):
                    return
                value, error = self._clock(), None
                continue
            task.stack.pop()
            if not task.stack:
                task.callback(Done(value) if error is None else Failed(error))
                return

    def _before_call(self, task: FlowTask, step: Call) -> None:
        delay = self._at_point("before", step.point)
        if delay is not None:
            self._later(delay, self._call, task, step)

    def _call(self, task: FlowTask, step: Call) -> None:
        if not self.alive:
            return
        try:
            found = step.function()
        except Exception as error:
            self._resume(task, None, error)
            return
        if isinstance(found, Generator):
            task.stack.append(found)
            self._resume(task, None, None)
        elif hasattr(found, "listen"):
            if self.on_wait is not None:
                self.on_wait(step.point, found)
            task.wait += 1
            wait = task.wait
            if task.until is not None:
                self._scheduler.at(task.until, self._on_timeout, task, wait)
            found.listen(lambda result: self._on_result(task, wait, result, step.point))
        else:
            self._resume(task, found, None)

    def _on_result(self, task: FlowTask, wait: int, result: Done[Any] | Failed, point: str) -> None:
        if not self.alive or task.wait != wait:
            return
        delay = self._at_point("after", point)
        if delay is None:
            return
        if delay:
            # A paused process still gets the result, however late.
            self._later(delay, self._deliver, task, wait, result)
            return
        self._deliver(task, wait, result)

    def _deliver(self, task: FlowTask, wait: int, result: Done[Any] | Failed) -> None:
        if not self.alive or task.wait != wait:
            return
        task.wait += 1
        if isinstance(result, Failed):
            self._resume(task, None, result.error)
        else:
            self._resume(task, result.value, None)

    def _on_timeout(self, task: FlowTask, wait: int) -> None:
        if self.alive and task.wait == wait:
            task.wait += 1
            self._resume(task, None, StepTimeoutError("no answer in time"))

    def _handle_step(self, task: FlowTask, step: Step) -> bool:
        """Handle a step that is not a call. Return True if its result, the current time, is available at once."""
        if isinstance(step, Sleep):
            self._later(int(step.seconds * SECOND), self._resume, task, None, None)
            return False
        if isinstance(step, All):
            self._run_concurrently(task, step)
            return False
        return True

    def _run_concurrently(self, task: FlowTask, step: All) -> None:
        until = task.until
        if step.seconds is not None:
            own = self._scheduler.now + int(step.seconds * SECOND)
            until = own if until is None else min(own, until)
        found: list[Any] = [None] * len(step.flows)
        left = len(step.flows)
        if not left:
            self._later(0, self._resume, task, [], None)

        def callback_for(index: int) -> ResultCallback:
            def resolve(result: Done[Any] | Failed) -> None:
                nonlocal left
                found[index] = result
                left -= 1
                if not left:
                    self._later(0, self._resume, task, found, None)

            return resolve

        for index, flow in enumerate(step.flows):
            self._resume(FlowTask(flow, until, callback_for(index)), None, None)
