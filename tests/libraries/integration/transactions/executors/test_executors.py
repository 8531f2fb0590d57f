"""Flows behave the same on the asyncio executor and the blocking executor. Most tests run on both."""

import asyncio
import os
import socket
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from tests.support.limits import TIMEOUT_S

from quorate.errors import UsageError
from quorate.transactions.errors import ConnectionBrokenError, StepTimeoutError
from quorate.transactions.executors import aio, blocking
from quorate.transactions.protocol.flow import RUNNING, Done, Failed, Flow, call, gather, now, sleep, with_timeout

pytestmark = pytest.mark.slow

Run = Callable[..., Any]
"""Runs a flow. The optional ``watch`` argument is the executor's step hook."""


def on_a_loop(flow: Flow[Any], watch: Any = aio.no_hook) -> Any:
    async def main() -> Any:
        return await aio.AsyncExecutor(watch).run(flow)

    return asyncio.run(main())


def in_a_thread(flow: Flow[Any], watch: Any = aio.no_hook) -> Any:
    with ThreadPoolExecutor(8) as threads:
        return blocking.BlockingExecutor(watch, threads).run(flow)


@pytest.fixture(params=[on_a_loop, in_a_thread])
def run(request: pytest.FixtureRequest) -> Run:
    found: Run = request.param
    return found


class Request:
    """A request whose response arrives on a socket in ``parts`` pieces."""

    def __init__(self, parts: int = 1, error: Exception | None = None) -> None:
        self.ours, self.theirs = socket.socketpair()
        self.left = parts
        self.error = error
        self.completed = False

    def fileno(self) -> int:
        return self.ours.fileno()

    def advance(self) -> bool:
        self.left -= len(self.ours.recv(1))
        return self.left <= 0

    def result(self) -> str:
        self.completed = True
        if self.error is not None:
            raise self.error
        return "response"

    def sends(self) -> None:
        self.theirs.sendall(b"!")

    def close(self) -> None:
        self.ours.close()
        self.theirs.close()


# ---- sequential steps


def test_call_returns_final_result(run: Run) -> None:
    def inner(value: int) -> Flow[int]:
        yield from ()
        return value + 1

    def nested(value: int) -> Flow[int]:
        found: int = yield from call("inner", inner, value)
        return found * 10

    def flow() -> Flow[list[Any]]:
        return [
            (yield from call("at once", lambda: 7)),
            (yield from call("a flow", inner, 1)),
            (yield from call("nested", nested, 1)),
            (yield from call("none", lambda: None)),
            (yield from call("blocks", lambda: threading.current_thread() is not None, blocks=True)),
        ]

    assert run(flow()) == [7, 2, 20, None, True]


def test_exception_propagates_to_caller(run: Run) -> None:
    def fails() -> Flow[None]:
        yield from ()
        raise ValueError("inner")

    def flow() -> Flow[list[str]]:
        messages = []
        for function in (fails, lambda: 1 / 0):
            try:
                yield from call("fails", function)
            except (ValueError, ZeroDivisionError) as error:
                messages.append(str(error))
        return messages

    assert run(flow()) == ["inner", "division by zero"]
    with pytest.raises(ZeroDivisionError):
        run(call("fails", lambda: 1 / 0))


def test_hook_runs_before_and_after_each_call(run: Run) -> None:
    seen: list[str] = []

    def inner() -> Flow[None]:
        yield from call("inner", lambda: seen.append("- done"))

    def fails() -> None:
        raise ValueError

    def flow() -> Flow[None]:
        yield from call("outer", inner)
        try:
            yield from call("fails", fails)
        except ValueError:
            yield from call("blocks", lambda: None, blocks=True)

    run(flow(), lambda when, point: seen.append(f"{when} {point}"))
    assert seen == [
        "before outer",
        "before inner",
        "- done",
        "after inner",
        "after outer",
        "before fails",
        "before blocks",
        "after blocks",
    ]


@pytest.mark.parametrize("at", ["before", "after"])
@pytest.mark.parametrize("kind", ["at once", "a flow", "blocks"])
def test_hook_exception_is_raised_by_call(run: Run, at: str, kind: str) -> None:
    done: list[int] = []

    def work() -> Any:
        def flow() -> Flow[None]:
            done.append(1)
            yield from ()

        if kind == "a flow":
            return flow()
        done.append(1)
        return None

    def watch(when: str, point: str) -> None:
        if when == at and point == "injected":
            raise RuntimeError("injected")

    def flow() -> Flow[str]:
        try:
            yield from call("injected", work, blocks=kind == "blocks")
        except RuntimeError as error:
            return str(error)
        return ""

    assert run(flow(), watch) == "injected"
    assert len(done) == (at == "after")


def test_now_and_sleep(run: Run) -> None:
    def flow() -> Flow[tuple[float, float]]:
        before = now()
        yield from sleep(0.05)
        return before, now()

    before, after = run(flow())
    assert abs(before - time.time()) < 30
    assert after - before >= 0.04


def test_request_is_awaited_on_its_descriptor(run: Run) -> None:
    request = Request(parts=3)
    failing = Request(error=ValueError("no"))

    def flow() -> Flow[list[Any]]:
        for delay in (0.01, 0.02, 0.03):
            threading.Timer(delay, request.sends).start()
        found = [(yield from call("request", lambda: request))]
        failing.sends()
        try:
            yield from call("failing", lambda: failing)
        except ValueError as error:
            found.append(str(error))
        return found

    assert run(flow()) == ["response", "no"]
    request.close()
    failing.close()


def test_coroutine_requires_event_loop() -> None:
    async def compute() -> int:
        await asyncio.sleep(0)
        return 3

    assert on_a_loop(call("coroutine", compute)) == 3
    with pytest.raises(UsageError, match="needs an event loop"):
        in_a_thread(call("coroutine", compute))


# ---- concurrent steps


def test_gather_returns_results_in_order(run: Run) -> None:
    def one(number: int) -> Flow[int]:
        yield from sleep(0.01 * (5 - number))
        if number == 2:
            raise ValueError("two")
        return number

    def flow() -> Flow[list[Any]]:
        return (yield from gather([one(number) for number in range(5)], 60.0))

    found = run(flow())
    assert [result.value if isinstance(result, Done) else str(result.error) for result in found] == [0, 1, "two", 3, 4]
    assert run(gather([])) == []


def test_blocking_calls_run_concurrently(run: Run) -> None:
    """Each call waits at a barrier for all the others."""
    meet = threading.Barrier(4)

    def flow() -> Flow[list[Any]]:
        return (yield from gather([call("meet", meet.wait, TIMEOUT_S, blocks=True) for _ in range(4)]))

    found = run(flow())
    assert sorted(result.value for result in found) == [0, 1, 2, 3]


def test_timed_out_step_raises_and_can_clean_up(run: Run) -> None:
    """A request, a nested flow and a blocking call each get the timeout where they wait, and can clean up."""
    request = Request()
    gate = threading.Event()
    cleaned: list[str] = []

    def cleans(name: str, function: Any, blocks: bool = False) -> Flow[str]:
        try:
            yield from call(name, function, blocks=blocks)
        except StepTimeoutError:
            cleaned.append((yield from call("clean up", lambda: name)))
            raise
        return "in time"

    def flow() -> Flow[list[Any]]:
        found = yield from gather(
            [
                cleans("request", lambda: request),
                cleans("blocks", lambda: gate.wait(TIMEOUT_S), blocks=True),
                cleans("nested", lambda: cleans("inner", lambda: request.__class__())),
                call("quick", lambda: "quick"),
            ],
            0.1,
        )
        gate.set()
        return found

    found = run(flow())
    assert [type(result.error).__name__ if isinstance(result, Failed) else result.value for result in found] == [
        "StepTimeoutError",
        "StepTimeoutError",
        "StepTimeoutError",
        "quick",
    ]
    assert sorted(cleaned) == ["blocks", "inner", "nested", "request"]
    assert not request.completed


def test_response_after_timeout_does_not_affect_later_calls(run: Run) -> None:
    """The blocking call runs to completion, and the next call reuses the request's descriptor."""
    gate = threading.Event()
    request = Request()

    def late() -> str:
        gate.wait(TIMEOUT_S)
        return "too late"

    def flow() -> Flow[list[Any]]:
        (blocked, pending) = yield from gather(
            [call("late", late, blocks=True), call("request", lambda: request)], 0.05
        )
        assert isinstance(blocked, Failed)
        assert isinstance(pending, Failed)
        gate.set()
        request.sends()
        yield from sleep(0.05)
        return [(yield from call("again", lambda: request)), (yield from call("next", lambda: "next", blocks=True))]

    assert run(flow()) == ["response", "next"]


def test_outer_timeout_applies_to_nested_gather(run: Run) -> None:
    request = Request()

    def inner() -> Flow[list[Any]]:
        return (yield from gather([call("request", lambda: request), call("other", lambda: 1)], TIMEOUT_S))

    def flow() -> Flow[list[Any]]:
        return (yield from gather([inner(), call("other", lambda: 2)], 0.05))

    (within, _) = run(flow())
    (pending, other) = within.value
    assert isinstance(pending, Failed)
    assert other.value == 1
    request.close()


class Interrupted(BaseException):
    """Stands in for KeyboardInterrupt."""


def test_interrupt_runs_cleanup_of_all_flows(run: Run) -> None:
    """Wherever Ctrl-C arrives, the ``finally`` block of every flow runs before the exception propagates."""
    cleaned_up: list[str] = []
    request = Request()

    def holds(name: str, function: Any) -> Flow[None]:
        try:
            yield from call(name, function)
        finally:
            cleaned_up.append(name)

    def interrupts() -> None:
        raise Interrupted

    def flow() -> Flow[None]:
        try:
            yield from gather(
                [holds("waits", lambda: request), holds("outer", lambda: holds("raises", interrupts))], TIMEOUT_S
            )
        finally:
            cleaned_up.append("all")

    with pytest.raises(Interrupted):
        run(flow())
    assert sorted(cleaned_up) == ["all", "outer", "raises", "waits"]
    assert cleaned_up[-1] == "all"
    request.close()


def test_task_cancellation_runs_flow_cleanup() -> None:
    """Covers every kind of wait."""
    request = Request()
    gate = threading.Event()
    waits: dict[str, Any] = {
        "request": lambda: call("request", lambda: request),
        "sleep": lambda: sleep(TIMEOUT_S),
        "coroutine": lambda: call("coroutine", asyncio.sleep, TIMEOUT_S),
        "blocks": lambda: call("blocks", gate.wait, TIMEOUT_S, blocks=True),
        "side by side": lambda: gather([sleep(TIMEOUT_S), call("request", lambda: request)]),
        "limited": lambda: gather([call("coroutine", asyncio.sleep, TIMEOUT_S)], TIMEOUT_S),
    }

    async def cancelled(name: str) -> bool:
        cleaned_up = False

        def flow() -> Flow[None]:
            nonlocal cleaned_up
            try:
                yield from waits[name]()
            finally:
                cleaned_up = True

        task = asyncio.create_task(aio.AsyncExecutor().run(flow()))
        for _ in range(5):
            await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        return cleaned_up

    async def all_of_them() -> None:
        for name in waits:
            assert await cancelled(name), name
        gate.set()

    asyncio.run(all_of_them())
    request.close()


def test_statement_times_out_in_a_task_that_has_caught_a_cancellation() -> None:
    def statement() -> Flow[None]:
        yield from RUNNING.get().call("statement", asyncio.Event().wait, False, lambda: None)

    async def clean_up() -> None:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            await aio.AsyncExecutor().run(with_timeout(0.01, statement()))

    async def main() -> None:
        task = asyncio.create_task(clean_up())
        await asyncio.sleep(0)
        task.cancel()
        await task

    with pytest.raises(StepTimeoutError):
        asyncio.run(main())


def test_descriptor_closed_by_driver_is_reusable_immediately() -> None:
    """libpq closes its socket when the server disconnects. A connection opened just then reuses the descriptor."""

    class Closing(Request):
        def advance(self) -> bool:
            number = self.fileno()
            self.ours.close()
            asyncio.get_running_loop().call_soon(connect, number)
            raise ConnectionBrokenError("the server hung up")

    def connect(number: int) -> None:
        os.dup2(request.theirs.fileno(), number)
        try:
            asyncio.get_running_loop().add_writer(number, connected.set)
        except OSError as error:
            errors.append(error)
            connected.set()

    async def main() -> None:
        with pytest.raises(ConnectionBrokenError, match="hung up"):
            await aio.AsyncExecutor().run(call("request", lambda: request))
        await asyncio.wait_for(connected.wait(), TIMEOUT_S)

    request = Closing()
    request.theirs.send(b".")
    connected = asyncio.Event()
    errors: list[OSError] = []
    asyncio.run(main())
    assert errors == []


def test_blocking_executor_rejects_a_flow_that_yields_by_itself() -> None:
    closed = []

    def flow() -> Flow[None]:
        try:
            yield "a step"
        finally:
            closed.append(True)

    with pytest.raises(UsageError, match="a flow has yielded 'a step'"):
        in_a_thread(flow())
    assert closed
