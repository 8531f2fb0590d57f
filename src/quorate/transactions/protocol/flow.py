"""Flows: generators that yield the steps they wait for, so that the protocol is written once and without I/O.

An executor (``transactions.executors``) runs a flow on an event loop, in a blocking thread, or in the simulator::

    def prepared(session: Session) -> Flow[bool]:
        result = yield from call("orders: PREPARE TRANSACTION", session.execute, "PREPARE ...")
        return result.tag == "PREPARE TRANSACTION"
"""

from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Any, Generic, TypeVar, TypeVarTuple

Value = TypeVar("Value")
Arguments = TypeVarTuple("Arguments")
Flow = Generator["Step", Any, Value]


class MethodPoint(str):
    """The name of a step that calls a participant or a log. The method's own requests may have the same text."""


class Call:
    """A step that calls a function.

    Attributes:
        point: The name of the step, for fault injection and traces.
        function: Returns its result, or something to wait for: an awaitable, a flow, or a
            ``transactions.drivers.session.Request``.
        blocks: True if the function may block its thread.
        interrupt: Makes such a function fail at once, or None. It is called from another thread after a timeout.
    """

    def __init__(
        self, point: str, function: Callable[[], Any], blocks: bool = False, interrupt: Callable[[], None] | None = None
    ) -> None:
        self.point = point
        self.function = function
        self.blocks = blocks
        self.interrupt = interrupt


class All:
    """A step that runs flows concurrently, for at most ``seconds`` unless that is None.

    Its result is a ``Done`` or a ``Failed`` for each flow.
    """

    def __init__(self, flows: Sequence[Flow[Any]], seconds: float | None = None) -> None:
        self.flows = flows
        self.seconds = seconds


class Sleep:
    """A step that waits for ``seconds``."""

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds


class Now:
    """A step whose result is the time, in seconds since the Unix epoch."""


Step = Call | All | Sleep | Now


class Done(Generic[Value]):
    """The result of a flow that returned ``value``."""

    def __init__(self, value: Value) -> None:
        self.value = value


class Failed:
    """The result of a flow that raised ``error``."""

    def __init__(self, error: Exception) -> None:
        self.error = error


NOW = Now()


def call(point: str, function: Callable[[*Arguments], Any], *arguments: *Arguments, blocks: bool = False) -> Flow[Any]:
    """Call a function, wait for it if necessary, and return its result or raise its error."""
    return (yield Call(point, partial(function, *arguments) if arguments else function, blocks))


def invoke(point: str, owner: object, method: Callable[[*Arguments], Any], *arguments: *Arguments) -> Flow[Any]:
    """Call a method of a participant or a log, like ``call``. It may block if ``owner.blocks`` is true."""
    return (yield Call(MethodPoint(point), partial(method, *arguments), getattr(owner, "blocks", False)))


def now() -> Flow[float]:
    """Return the time, in seconds since the Unix epoch."""
    found: float = yield NOW
    return found


def sleep(seconds: float) -> Flow[None]:
    yield Sleep(seconds)


def gather(flows: Sequence[Flow[Any]], seconds: float | None = None) -> Flow[list[Done[Any] | Failed]]:
    """Run flows concurrently, and return their results in order.

    One that exceeds ``seconds`` fails with StepTimeoutError.
    """
    found: list[Done[Any] | Failed] = yield All(flows, seconds)
    return found


def gather_values(flows: Sequence[Flow[Value]]) -> Flow[list[Value]]:
    """Run flows concurrently until all have ended. Return their values in order, or raise the first one's error."""
    values = []
    for result in (yield from gather(flows)):
        if isinstance(result, Failed):
            raise result.error
        values.append(result.value)
    return values


def with_timeout(seconds: float, flow: Flow[Value]) -> Flow[Value]:
    """Run a flow and return its result. A wait beyond ``seconds``, which may be 0 or less, raises StepTimeoutError."""
    (found,) = yield All((flow,), seconds if seconds > 0 else 0.0)
    if isinstance(found, Failed):
        raise found.error
    value: Value = found.value
    return value
