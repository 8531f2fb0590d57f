"""The retry helper, with a fake clock, sleep function and random source."""

import asyncio
import functools
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

import pytest
from kazoo.exceptions import BadVersionError, NoNodeError
from redis import WatchError

from quorate.clients.kv import ConflictError
from quorate.errors import UsageError
from quorate.optimistic import RetriesExhaustedError, Retry, is_conflict, retry
from quorate.transactions import InDoubtError, VotedNoError


class FakeTime:
    def __init__(self) -> None:
        self.now = 0.0
        self.pauses: list[float] = []

    def clock(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.pauses.append(seconds)
        self.now += seconds

    async def async_sleep(self, seconds: float) -> None:
        self.sleep(seconds)


def retrying(time: FakeTime, **settings: float | int | None) -> Retry:
    return Retry(
        clock=time.clock,
        sleep=time.sleep,
        async_sleep=time.async_sleep,
        chance=lambda: 1.0,
        **settings,  # type: ignore[arg-type]  # only numeric settings are passed
    )


class Conflicting:
    """A callable that raises a conflict ``times`` times and then succeeds."""

    def __init__(self, times: int, error: Exception | None = None) -> None:
        self.left = times
        self.calls = 0
        self.error = error or ConflictError([])

    def __call__(self) -> str:
        self.calls += 1
        self.left -= 1
        if self.left >= 0:
            raise self.error
        return "done"

    async def later(self) -> str:
        await asyncio.sleep(0)
        return self()


def test_conflicts_are_retried_with_exponential_backoff() -> None:
    time, seen = FakeTime(), []
    retry_ = Retry(
        clock=time.clock,
        sleep=time.sleep,
        chance=lambda: 0.5,
        first_pause=0.01,
        longest_pause=0.05,
        on_conflict=lambda attempt, error, pause: seen.append((attempt, type(error), pause)),
    )
    conflicting = Conflicting(5)
    assert retry_.call(conflicting) == "done"
    assert conflicting.calls == 6
    assert time.pauses == [0.005, 0.01, 0.02, 0.025, 0.025]
    assert seen == [(number, ConflictError, pause) for number, pause in enumerate(time.pauses, 1)]
    metrics = retry_.metrics
    assert (metrics.calls, metrics.conflicts, metrics.exhausted, metrics.successes[6]) == (1, 5, 0, 1)
    assert metrics.retries_per_success() == 5


def test_deadline_raises_with_last_conflict_as_cause() -> None:
    time = FakeTime()
    retry_ = retrying(time, deadline=1.0, first_pause=0.3, longest_pause=0.3)
    with pytest.raises(
        RetriesExhaustedError,
        match=r"^Conflicting: gave up|gave up after 5 attempts in 1 s, each of which failed with a conflict$",
    ) as caught:
        retry_.call(Conflicting(100))
    assert isinstance(caught.value.__cause__, ConflictError)
    assert time.pauses == pytest.approx([0.3, 0.3, 0.3, 0.1])
    assert retry_.metrics.exhausted == 1


def test_attempt_limit_is_enforced() -> None:
    conflicting = Conflicting(100)
    with pytest.raises(RetriesExhaustedError) as caught:
        retrying(FakeTime(), attempts=3).call(conflicting)
    assert (conflicting.calls, caught.value.attempts) == (3, 3)


def test_other_errors_are_not_retried() -> None:
    conflicting = Conflicting(1, KeyError("of the user's"))
    with pytest.raises(KeyError, match="of the user's"):
        retrying(FakeTime()).call(conflicting)
    assert conflicting.calls == 1


def test_coroutines_are_awaited_and_cancellation_propagates() -> None:
    time = FakeTime()
    conflicting = Conflicting(2)
    assert asyncio.run(retrying(time).acall(conflicting.later)) == "done"
    assert len(time.pauses) == 2

    @retrying(time)
    async def cancelled() -> None:
        raise asyncio.CancelledError

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(cancelled())
    assert len(time.pauses) == 2


def test_acall_accepts_a_plain_function() -> None:
    """An error would come after the function has committed."""
    plain: Any = Conflicting(1)
    assert asyncio.run(retrying(FakeTime()).acall(plain)) == "done"


@pytest.mark.parametrize("setting", ["classify", "on_conflict", "sleep"])
def test_async_callback_is_rejected(setting: str) -> None:
    with pytest.raises(UsageError, match=f"{setting} is an async function"):
        retry(**{setting: asyncio.sleep})


def counted(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a function as metrics and tracing libraries do: the wrapper is not a coroutine function."""

    @functools.wraps(function)
    def wrapper(*arguments: Any, **named: Any) -> Any:
        return function(*arguments, **named)

    return wrapper


class AsyncConflicting(Conflicting):
    async def __call__(self) -> str:  # type: ignore[override]  # the async override is the case under test
        await asyncio.sleep(0)
        return super().__call__()


RETURN_COROUTINES: dict[str, Callable[[Conflicting], Callable[..., Any]]] = {
    "coroutine function": lambda conflicting: conflicting.later,
    "partial": lambda conflicting: functools.partial(conflicting.later),
    "lambda": lambda conflicting: lambda: conflicting.later(),
    "decorated": lambda conflicting: counted(conflicting.later),
    "object": lambda conflicting: AsyncConflicting(conflicting.left),
    "task": lambda conflicting: lambda: asyncio.ensure_future(conflicting.later()),
}


@pytest.mark.parametrize("kind", RETURN_COROUTINES)
def test_any_callable_returning_an_awaitable_is_retried(kind: str) -> None:
    async def main() -> None:
        time = FakeTime()
        retry_ = retrying(time)
        decorated: Any = retry_(RETURN_COROUTINES[kind](Conflicting(2)))
        assert await decorated() == "done"
        assert len(time.pauses) == 2
        assert (retry_.metrics.calls, retry_.metrics.conflicts, retry_.metrics.successes[3]) == (1, 2, 1)
        call: Any = retrying(time).call(RETURN_COROUTINES[kind](Conflicting(1)))
        assert await call == "done"
        with pytest.raises(RetriesExhaustedError, match="gave up after 2 attempts"):
            await retrying(time, attempts=2)(RETURN_COROUTINES[kind](Conflicting(9)))()

    asyncio.run(main())


def test_decorator_preserves_function_metadata() -> None:
    attempts = []

    @retry
    def plain(number: int, *, by: int = 1) -> int:
        """It adds."""
        attempts.append(number)
        if len(attempts) < 3:
            raise ConflictError([])
        return number + by

    assert (plain(1, by=2), plain.__name__, plain.__doc__) == (3, "plain", "It adds.")
    assert attempts == [1, 1, 1]

    @retry(attempts=2)
    async def awaited() -> str:
        return "done"

    assert asyncio.run(awaited()) == "done"


def test_generators_and_invalid_settings_are_rejected() -> None:
    def generator() -> Iterator[int]:
        yield 1

    async def stream() -> AsyncIterator[int]:
        yield 1

    class Generates:
        def __call__(self) -> Iterator[int]:
            yield 1

    for function in (generator, stream, functools.partial(stream), Generates()):
        with pytest.raises(TypeError, match=r"^\S+ is a generator, which cannot be retried as a whole$"):
            retry(function)
    hidden = retry(lambda: stream())
    with pytest.raises(TypeError, match="is a generator, which cannot be retried as a whole"):
        hidden()
    with pytest.raises(UsageError, match="expected at least 0 and 1"):
        Retry(attempts=0)
    with pytest.raises(UsageError, match="no less than the first"):
        Retry(first_pause=2, longest_pause=1)


def driver_error(module: str, name: str, *arguments: object, **attributes: object) -> Exception:
    """Build an exception that imitates one from a driver, without importing the driver."""
    error: Exception = type(name, (Exception,), {"__module__": module})(*arguments)
    for attribute, value in attributes.items():
        setattr(error, attribute, value)
    return error


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (ConflictError([]), True),
        (BadVersionError(), True),
        (NoNodeError(), False),
        (driver_error("sqlalchemy.orm.exc", "StaleDataError"), True),
        (driver_error("psycopg.errors", "SerializationFailure", sqlstate="40001"), True),
        (driver_error("psycopg.errors", "DeadlockDetected", sqlstate="40P01"), True),
        (driver_error("psycopg.errors", "UniqueViolation", sqlstate="23505"), False),
        (driver_error("psycopg2.errors", "SerializationFailure", pgcode="40001"), True),
        (driver_error("pymysql.err", "OperationalError", 1213, "Deadlock found"), True),
        (driver_error("pymysql.err", "OperationalError", 1020, "Record has changed"), True),
        (driver_error("pymysql.err", "OperationalError", 1205, "Lock wait timeout"), False),
        (driver_error("mysql.connector.errors", "InternalError", errno=1213), True),
        (driver_error("elsewhere", "OperationalError", 1213), False),
        (VotedNoError("could not serialize access (40001)", "40001"), True),
        (VotedNoError("MariaDB rolled the branch back (1213)", "1213"), True),
        (VotedNoError("MariaDB waited for a lock (1205)", "1205"), False),
        (VotedNoError("a statement failed, and so did the transaction with it"), False),
        (
            driver_error(
                "sqlalchemy.exc",
                "OperationalError",
                orig=driver_error("psycopg.errors", "SerializationFailure", sqlstate="40001"),
            ),
            True,
        ),
        (ExceptionGroup("several", [ConflictError([]), ConflictError([])]), True),
        (ExceptionGroup("several", [KeyError(), ConflictError([])]), False),
        (ExceptionGroup("several", [InDoubtError("id", "unknown"), ConflictError([])]), False),
        (WatchError("Watched variable changed."), True),
        (WatchError("A ConnectionError occurred while watching one or more keys"), False),
        (ValueError(), False),
    ],
)
def test_conflicts_are_recognized_by_name_and_code(error: Exception, expected: bool) -> None:
    assert is_conflict(error) is expected


def test_lock_wait_timeout_is_a_conflict_if_enabled() -> None:
    assert is_conflict(
        driver_error("pymysql.err", "OperationalError", 1205, "Lock wait timeout"), lock_wait_timeout=True
    )


def test_conflict_is_recognized_in_exception_cause() -> None:
    error = RuntimeError("the user's own")
    error.__cause__ = ConflictError([])
    assert is_conflict(error)
