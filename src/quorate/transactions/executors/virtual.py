"""Runs flows in virtual time, for the simulator and the playground. When a process dies, its flows stop at once."""

import math
from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Any, Protocol

from quorate.common.time_units import SECOND
from quorate.transactions.errors import StepTimeoutError
from quorate.transactions.protocol.flow import RUNNING, Done, Failed, Flow, Task, Value, attempt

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
        self.scheduler = scheduler
        self.clock = clock
        self.at_point = at_point
        self.alive = True
        self.asleep_until = 0
        self.on_wait: Callable[[str, object], None] | None = None
        """Called with the name of a step and its ``LaterResult``, before a flow waits for that."""

    def start(self, flow: Flow[Any], callback: ResultCallback) -> None:
        _Task(self, None, attempt(flow), callback).resume(None)


class _Task(Task):
    """Waits by yielding a ``LaterResult``. ``callback`` gets the flow's value."""

    def __init__(
        self, executor: VirtualExecutor, parent: Task | None, flow: Flow[Any], callback: Callable[[Any], None]
    ) -> None:
        super().__init__(parent)
        self._executor = executor
        self._scheduler = executor.scheduler
        self._flow = flow
        self._callback = callback

    def resume(self, result: Done[Any] | Failed | None) -> None:
        if not self._executor.alive:
            return
        if self._executor.asleep_until > self._scheduler.now:
            self._scheduler.at(self._executor.asleep_until, self.resume, result)
            return
        token = RUNNING.set(self)
        try:
            awaited = self._flow.send(result)
        except StopIteration as end:
            self._callback(end.value)
        else:
            awaited.listen(self.resume)
        finally:
            RUNNING.reset(token)

    def now(self) -> float:
        return self._executor.clock()

    def monotonic(self) -> float:
        return self._scheduler.now / SECOND

    def call(
        self, point: str, function: Callable[[], Any], blocks: bool, interrupt: Callable[[], None] | None = None
    ) -> Flow[Any]:
        yield self._after(self._executor.at_point("before", point))
        found = function()
        if isinstance(found, Generator):
            return (yield from found)
        if not hasattr(found, "listen"):
            return found
        if self._executor.on_wait is not None:
            self._executor.on_wait(point, found)
        first = LaterResult()
        if self.until != math.inf:
            expiry = max(self._scheduler.now, round(self.until * SECOND))
            self._scheduler.at(expiry, lambda: first.resolve(Failed(StepTimeoutError("no answer in time"))))
        found.listen(partial(self._on_result, point, first))
        result = yield first
        if isinstance(result, Failed):
            raise result.error
        return result.value

    def _on_result(self, point: str, first: LaterResult, result: Done[Any] | Failed) -> None:
        if not self._executor.alive or first.result is not None:
            return
        delay = self._executor.at_point("after", point)
        if delay == 0:
            first.resolve(result)
        else:
            # A paused process still gets the result, however late.
            self._after(delay).listen(lambda _: first.resolve(result))

    def _after(self, delay: int | None) -> LaterResult:
        """Return a result that arrives after ``delay`` nanoseconds, or never if that is None."""
        later = LaterResult()
        if delay is not None:
            self._scheduler.at(self._scheduler.now + delay, later.resolve, Done(None))
        return later

    def sleep(self, seconds: float) -> Flow[None]:
        yield self._after(int(seconds * SECOND))

    def concurrently(self, flows: Sequence[Flow[Value]]) -> Flow[list[Value]]:
        ends = [LaterResult() for _ in flows]
        for flow, end in zip(flows, ends, strict=True):
            _Task(self._executor, self, flow, partial(_resolve, end)).resume(None)
        values = []
        for end in ends:
            values.append((yield end).value)
        return values


def _resolve(later: LaterResult, value: object) -> None:
    later.resolve(Done(value))
