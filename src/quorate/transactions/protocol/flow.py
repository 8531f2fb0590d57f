"""Flows: generators that leave their waiting to an executor, so that the protocol is written once and without I/O.

An executor (``transactions.executors``) runs a flow on an event loop, in a blocking thread, or in the simulator::

    def prepared(session: Session) -> Flow[bool]:
        result = yield from call("orders: PREPARE TRANSACTION", session.execute, "PREPARE ...")
        return result.tag == "PREPARE TRANSACTION"

The functions of this module delegate to the executor's ``Task``, so they work only inside a running flow. A flow never
yields a value of its own. It is suspended only if its task has something else to do, which keeps most steps cheap.
"""

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Sequence
from contextvars import ContextVar
from functools import partial
from typing import Any, Final, TypeVar, TypeVarTuple

Value = TypeVar("Value")
Arguments = TypeVarTuple("Arguments")
Flow = Generator[Any, Any, Value]
Observer = Callable[[str, Flow[Any]], Flow[Any]]
"""Takes the name and the flow of a step, and returns the flow to run in its place."""


class MethodPoint(str):
    """The name of a step that calls a participant or a log. The method's own requests may have the same text."""


class Done[Value]:
    """The result of a flow that returned ``value``."""

    def __init__(self, value: Value) -> None:
        self.value = value


class Failed:
    """The result of a flow that raised ``error``."""

    def __init__(self, error: Exception) -> None:
        self.error = error


class Task(ABC):
    """A running flow. Each executor has a subclass, and sets ``RUNNING`` while the flow runs.

    Attributes:
        until: The time on the clock ``monotonic`` after which a wait raises StepTimeoutError.
        observer: The observer of the steps that ``invoke`` starts, or None.
    """

    def __init__(self, parent: Task | None) -> None:
        self.until: float = math.inf if parent is None else parent.until
        self.observer: Observer | None = None if parent is None else parent.observer

    @abstractmethod
    def now(self) -> float:
        """Return the time, in seconds since the Unix epoch."""

    @abstractmethod
    def monotonic(self) -> float:
        """Return the seconds on a clock that is never set."""

    @abstractmethod
    def call(
        self, point: str, function: Callable[[], Any], blocks: bool, interrupt: Callable[[], None] | None = None
    ) -> Flow[Any]:
        """Call a function, wait for it if necessary, and return its result or raise its error.

        Args:
            point: The name of the step, for fault injection and traces.
            function: Returns its result, or something to wait for: an awaitable, a flow, or a
                ``quorate.sql.session.Request``.
            blocks: True if the function may block its thread.
            interrupt: For the statement of a session, the function that makes it fail at once. It is called from
                another thread after a timeout.
        """

    @abstractmethod
    def sleep(self, seconds: float) -> Flow[None]:
        """Wait for ``seconds``, even beyond ``until``."""

    @abstractmethod
    def concurrently(self, flows: Sequence[Flow[Value]]) -> Flow[list[Value]]:
        """Run each flow in a child task, and return their values in order. The flows must not raise an Exception."""


RUNNING: Final[ContextVar[Task]] = ContextVar("quorate_task")


def call[*Arguments](
    point: str, function: Callable[[*Arguments], Any], *arguments: *Arguments, blocks: bool = False
) -> Flow[Any]:
    """Call a function, wait for it if necessary, and return its result or raise its error. See ``Task.call``."""
    return (yield from RUNNING.get().call(point, partial(function, *arguments), blocks))


def invoke[*Arguments](
    point: str, owner: object, method: Callable[[*Arguments], Any], *arguments: *Arguments
) -> Flow[Any]:
    """Call a method of a participant or a log, like ``call``. It may block if ``owner.blocks`` is true."""
    task = RUNNING.get()
    step = task.call(MethodPoint(point), partial(method, *arguments), getattr(owner, "blocks", False))
    observer, task.observer = task.observer, None
    try:
        return (yield from (step if observer is None else observer(point, step)))
    finally:
        task.observer = observer


def observed[Value](flow: Flow[Value], observer: Observer) -> Flow[Value]:
    """Run a flow, and pass each step that it starts with ``invoke`` through ``observer``, but no step inside those."""
    task = RUNNING.get()
    outer, task.observer = task.observer, observer
    try:
        return (yield from flow)
    finally:
        task.observer = outer


def now() -> float:
    """Return the running flow's time, in seconds since the Unix epoch."""
    return RUNNING.get().now()


def sleep(seconds: float) -> Flow[None]:
    yield from RUNNING.get().sleep(seconds)


def with_timeout[Value](seconds: float, flow: Flow[Value]) -> Flow[Value]:
    """Run a flow and return its result. A wait beyond ``seconds``, which may be 0 or less, raises StepTimeoutError."""
    task = RUNNING.get()
    outer = task.until
    task.until = min(outer, task.monotonic() + seconds)
    try:
        return (yield from flow)
    finally:
        task.until = outer


def attempt[Value](flow: Flow[Value], seconds: float = math.inf) -> Flow[Done[Value] | Failed]:
    """Run a flow for at most ``seconds``, like ``with_timeout``, but return its error instead of raising it."""
    try:
        return Done((yield from with_timeout(seconds, flow)))
    except Exception as error:
        return Failed(error)


def gather(flows: Sequence[Flow[Any]], seconds: float = math.inf) -> Flow[list[Done[Any] | Failed]]:
    """Attempt flows concurrently, for at most ``seconds`` in all, and return their results in order."""
    if len(flows) == 1:
        return [(yield from attempt(flows[0], seconds))]
    return (yield from with_timeout(seconds, RUNNING.get().concurrently([attempt(flow) for flow in flows])))


def gather_values[Value](flows: Sequence[Flow[Value]]) -> Flow[list[Value]]:
    """Run flows concurrently until all have ended. Return their values in order, or raise the first one's error."""
    values = []
    for result in (yield from gather(flows)):
        if isinstance(result, Failed):
            raise result.error
        values.append(result.value)
    return values
