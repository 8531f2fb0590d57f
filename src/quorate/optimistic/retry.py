"""A decorator that retries a function after a conflict, with exponential backoff, a deadline and counters.

The *whole* function is retried. It must read, compute, write and commit in its own transaction, so that a failed
attempt leaves nothing behind. An attempt in which Quorate, Django or SQLAlchemy has committed anything is never
repeated (``attempts``). Other exceptions, including cancellation, propagate immediately.

In PostgreSQL, the deadline also ends a wait for a lock, unless the application has set ``lock_timeout`` or is inside a
transaction of its own. MySQL and MariaDB wait for ``innodb_lock_wait_timeout``, which is 50 seconds by default.

Source of the backoff: Brooker, "Exponential Backoff And Jitter" (2015). With "full jitter", each pause is a random
fraction of a bound that doubles.
"""

import asyncio
import functools
import inspect
import random
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from importlib import import_module
from typing import Any, ParamSpec, TypeVar, overload

from quorate.errors import QuorateError, UsageError
from quorate.optimistic.attempts import WatchedAttempt
from quorate.optimistic.conflicts import is_conflict, is_lock_timeout
from quorate.optimistic.errors import PartialCommitError
from quorate.runtime.coroutines import resolved, run_blocking
from quorate.sql.current import Attempt

Parameters = ParamSpec("Parameters")
Value = TypeVar("Value")

ATTEMPTS_SHOWN = 32
"""Successes that took this many attempts or more share one counter."""


_DOUBLINGS = 30


class RetriesExhaustedError(QuorateError):
    """Every attempt conflicted until the deadline or the attempt limit. ``__cause__`` is the last conflict.

    Args:
        what: The name of the function, for the message.

    Attributes:
        attempts: The number of attempts.
        elapsed: The time since the start of the call, in seconds.
    """

    def __init__(self, what: str, attempts: int, elapsed: float) -> None:
        self.attempts = attempts
        self.elapsed = elapsed
        super().__init__(what, attempts, elapsed)  # Celery's JSON serializer calls the constructor with ``args``.

    def __str__(self) -> str:
        what, attempts, elapsed = self.args
        return f"{what}: gave up after {attempts} attempts in {elapsed:.3g} s, each of which failed with a conflict"


class Metrics:
    """The counters of a ``Retry``.

    Attributes:
        calls: Calls of the wrapped functions, not counting retries.
        conflicts: Attempts that failed with a conflict.
        exhausted: Calls that raised ``RetriesExhaustedError``.
        successes: ``successes[n]`` counts the calls that succeeded at attempt n. The last entry includes all later
            attempts.
    """

    def __init__(self) -> None:
        self.calls = 0
        self.conflicts = 0
        self.exhausted = 0
        self.successes = [0] * (ATTEMPTS_SHOWN + 1)

    def succeeded(self, attempts: int) -> None:
        """Count a call that succeeded after this many attempts."""
        self.successes[min(attempts, ATTEMPTS_SHOWN)] += 1

    def retries_per_success(self) -> float:
        """Return the mean number of retries of the successful calls, or 0.0 if there were none."""
        done = sum(self.successes)
        return sum((attempts - 1) * count for attempts, count in enumerate(self.successes)) / done if done else 0.0


class Retry:
    """A retry policy with its counters. It is a decorator, and may be shared by many functions.

    Args:
        deadline: The time limit from the start of a call in seconds, or None for no limit. In PostgreSQL, it also
            ends a wait for a lock in ``transaction`` and ``update``, unless you have set ``lock_timeout``.
        attempts: The maximum number of attempts, or None for no limit.
        first_pause: The upper bound of the first pause, in seconds. The bound doubles after each conflict.
        longest_pause: The maximum of that bound, in seconds.
        classify: Returns True if an exception is a conflict. Cancellation is never retried.
        on_conflict: Called before each pause with the attempt number (from 1), the exception, and the pause in seconds.
        clock: Returns a monotonic time in seconds.
        sleep: Pauses a blocking function.
        async_sleep: Pauses an async function.
        chance: Returns a random number from 0 to 1, for the jitter.

    Attributes:
        metrics: The counters of all calls.

    Raises:
        UsageError: A limit or a pause is out of range, or a callback other than ``async_sleep`` is an async function.

    Examples:
        >>> policy = optimistic.Retry(deadline=5, attempts=10)
        >>> apples = optimistic.Row(engine, "stock", {"item": "apples"})
        >>> optimistic.update(apples, lambda row: {"units": row["units"] - 1}, retry=policy).value["units"]
        9
    """

    def __init__(
        self,
        *,
        deadline: float | None = 10.0,
        attempts: int | None = None,
        first_pause: float = 0.005,
        longest_pause: float = 1.0,
        classify: Callable[[BaseException], bool] = is_conflict,
        on_conflict: Callable[[int, BaseException, float], None] | None = None,
        clock: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], None] = time.sleep,
        async_sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
        chance: Callable[[], float] = random.random,
    ) -> None:
        if (deadline is not None and deadline < 0) or (attempts is not None and attempts < 1):
            raise UsageError(f"a deadline of {deadline} and {attempts} attempts: expected at least 0 and 1")
        if not 0 <= first_pause <= longest_pause:
            raise UsageError(
                f"pauses from {first_pause} to {longest_pause} s: expected at least 0, and no less than the first"
            )
        for name, callback in (("classify", classify), ("on_conflict", on_conflict), ("sleep", sleep)):
            if inspect.iscoroutinefunction(callback):
                raise UsageError(f"{name} is an async function, expected a plain one, because it is not awaited")
        self.metrics = Metrics()
        self._deadline = deadline
        self._attempts = attempts
        self._first_pause = first_pause
        self._longest_pause = longest_pause
        self._classify = classify
        self._on_conflict = on_conflict
        self._clock = clock
        self._sleep = sleep
        self._async_sleep = async_sleep
        self._chance = chance

    def call(
        self, function: Callable[Parameters, Value], *arguments: Parameters.args, **named: Parameters.kwargs
    ) -> Value:
        """Call a function until it completes without a conflict.

        Args:
            function: The function, which is called once for each attempt.
            *arguments: Its positional arguments.
            **named: Its keyword arguments.

        Returns:
            The function's result. If that is awaitable, so is the result of this method, and conflicts that are raised
            while awaiting it are retried too.

        Raises:
            RetriesExhaustedError: The deadline or the attempt limit was reached.
            PartialCommitError: An attempt met a conflict after it had committed something.
            TypeError: The function returned an async generator.
            Exception: Any exception of the function that is not a conflict.
        """
        self.metrics.calls += 1
        began = self._clock()
        new_record = self._recorder(began, (*arguments, *named.values()))
        attempt = 1
        while True:
            try:
                with new_record(attempt) as record:
                    value = function(*arguments, **named)
            except Exception as error:
                self._sleep(self._pause(function, attempt, began, error, record))
            else:
                break
            attempt += 1
        if inspect.isasyncgen(value):
            raise _is_generator(function)
        if inspect.isawaitable(value):
            again = functools.partial(function, *arguments, **named)
            awaited = self._awaited(function, again, new_record, attempt, began, (value, record))
            # A task runs whether or not it is awaited, so its retries must run too.
            found: Any = asyncio.ensure_future(awaited) if asyncio.isfuture(value) else awaited
            return found  # type: ignore[no-any-return]  # Value is the awaitable here
        self.metrics.succeeded(attempt)
        return value

    async def acall(
        self, function: Callable[Parameters, Awaitable[Value]], *arguments: Parameters.args, **named: Parameters.kwargs
    ) -> Value:
        """Await an async function until it completes without a conflict. The errors are those of ``call``.

        Args:
            function: The async function, which is called once for each attempt.
            *arguments: Its positional arguments.
            **named: Its keyword arguments.
        """
        self.metrics.calls += 1
        again = functools.partial(function, *arguments, **named)
        began = self._clock()
        new_record = self._recorder(began, (*arguments, *named.values()))
        value: Value = await self._awaited(function, again, new_record, 1, began)
        return value

    async def _awaited(
        self,
        function: Callable[..., object],
        again: Callable[[], Any],
        new_record: Callable[[int], Attempt],
        attempt: int,
        began: float,
        started: tuple[Any, Attempt] | None = None,
    ) -> Any:
        """Retry an async function. ``started`` has the awaitable and the record of an attempt that has begun."""
        while True:
            try:
                with new_record(attempt) if started is None else started[1] as record:
                    value = again() if started is None else started[0]
                    if inspect.isawaitable(value):
                        value = await value
            except Exception as error:
                started = None
                await self._async_sleep(self._pause(function, attempt, began, error, record))
            else:
                self.metrics.succeeded(attempt)
                return value
            attempt += 1

    def _recorder(self, began: float, arguments: Iterable[object]) -> Callable[[int], Attempt]:
        """Return a function that prepares the attempt with a number, from 1, and returns its record."""
        django_hooks = _watch_orms()
        saved_instances = django_hooks.save_instances(arguments) if django_hooks else []

        def seconds_left() -> float | None:
            return None if self._deadline is None else self._deadline - (self._clock() - began)

        def new_record(attempt: int) -> Attempt:
            if attempt == 1:
                return WatchedAttempt(seconds_left)
            for saved in saved_instances:
                saved.restore()
            return WatchedAttempt(seconds_left, [saved.instance for saved in saved_instances])

        return new_record

    def _pause(
        self, function: Callable[..., object], attempt: int, began: float, error: Exception, record: Attempt
    ) -> float:
        """Return the seconds to wait before the next attempt.

        Raises ``error`` if it is not a conflict, PartialCommitError if the attempt has committed something, and
        RetriesExhaustedError if no attempt is left.
        """
        elapsed = self._clock() - began
        late = self._deadline is not None and elapsed >= self._deadline
        if not (self._classify(error) or (late and is_lock_timeout(error))):
            raise error
        self.metrics.conflicts += 1
        if record.committed:
            raise PartialCommitError(
                f"{_name(function)} met a conflict, and is not repeated because {record.committed} may take effect; "
                "expected all its reads and writes to be in one transaction"
            ) from error
        if late or (self._attempts is not None and attempt >= self._attempts):
            self.metrics.exhausted += 1
            raise RetriesExhaustedError(_name(function), attempt, elapsed) from error
        record.is_repeated = True
        pause = self._chance() * min(self._first_pause * (1 << min(attempt - 1, _DOUBLINGS)), self._longest_pause)
        if self._deadline is not None:
            pause = min(pause, self._deadline - elapsed)
        if self._on_conflict is not None:
            self._on_conflict(attempt, error, pause)
        return pause

    def __call__(self, function: Callable[Parameters, Value]) -> Callable[Parameters, Value]:
        """Wrap a plain or async function so that it is retried.

        Raises:
            TypeError: The function is a generator. Its caller would see some items before a conflict appears.
        """
        _watch_orms()  # Begin early, so that the connections of other threads are watched too.
        # For a callable object, its ``__call__`` method shows which kind of function it is.
        kinds = (function, getattr(function, "__call__", None))  # noqa: B004  # the method itself is inspected
        if any(inspect.isgeneratorfunction(kind) or inspect.isasyncgenfunction(kind) for kind in kinds):
            raise _is_generator(function)
        if any(inspect.iscoroutinefunction(kind) for kind in kinds):

            @functools.wraps(function)
            async def awaited(*arguments: Parameters.args, **named: Parameters.kwargs) -> Any:
                return await self.acall(function, *arguments, **named)  # type: ignore[arg-type]  # see below

            return awaited  # type: ignore[return-value]  # Value is the awaitable here

        @functools.wraps(function)
        def called(*arguments: Parameters.args, **named: Parameters.kwargs) -> Value:
            return self.call(function, *arguments, **named)

        return called


async def repeat[Value](
    policy: Retry, attempt: Callable[[], Coroutine[Any, Any, Value]], name: str, is_async: bool
) -> Value:
    """Retry a coroutine function that serves blocking and asyncio clients: see ``quorate.runtime.coroutines``."""

    def call() -> Any:
        return attempt() if is_async else run_blocking(attempt())

    call.__qualname__ = name  # This name appears in the message of RetriesExhaustedError.
    value: Value = await resolved(policy.call(call))
    return value


def _watch_orms() -> Any:
    """Add the hooks to each ORM that the application has imported. Return the module of Django's hooks, or None."""
    if "sqlalchemy.engine" in sys.modules:
        import_module("quorate.optimistic.sqlalchemy_hooks")
    if "django.db" not in sys.modules:
        return None
    from quorate.optimistic import django_hooks

    django_hooks.watch_connections()
    return django_hooks


def _name(function: Callable[..., object]) -> str:
    while isinstance(function, functools.partial):
        function = function.func
    return getattr(function, "__qualname__", type(function).__qualname__)


def _is_generator(function: Callable[..., object]) -> TypeError:
    return TypeError(f"{_name(function)} is a generator, which cannot be retried as a whole")


@overload
def retry[**Parameters, Value](function: Callable[Parameters, Value], /) -> Callable[Parameters, Value]: ...


@overload
def retry(**settings: Any) -> Retry: ...


def retry(function: Callable[..., Any] | None = None, /, **settings: Any) -> Any:
    """Retry a function on conflicts. Use it as ``@retry``, or with settings as ``@retry(deadline=5, attempts=10)``.

    The whole function runs again, so it must roll back after an error, and must commit only once, at its end. A block
    of ``transaction`` does both.

    In Django, do not increase the version yourself with ``F()``. If a signal handler increases it between your read and
    your ``save``, every attempt fails with a conflict.

    The deadline does not end every wait for a lock. MySQL and MariaDB wait for ``innodb_lock_wait_timeout``.

    Args:
        function: The function, when the decorator is used without parentheses.
        **settings: The arguments of ``Retry``.

    Returns:
        The wrapped function, or a ``Retry`` if no function is given.

    Examples:
        >>> @optimistic.retry(attempts=10)
        ... def sell(item):
        ...     with optimistic.transaction(connection):
        ...         stock = optimistic.Row(connection, "stock", {"item": item})
        ...         return optimistic.update(stock, lambda row: {"units": row["units"] - 1})
        >>> sell("apples").value["units"]
        9
    """
    return Retry(**settings) if function is None else Retry()(function)
