"""Detects a forgotten ``await``, so that a transaction does not commit without a part of its work.

Python only warns about a coroutine that was never awaited, and does so when it is collected, possibly after the commit.
"""

import sys
from collections.abc import Callable, Coroutine
from functools import wraps
from inspect import CORO_CLOSED, CORO_CREATED, getcoroutinestate
from typing import Any, TypeVar, cast

from quorate.errors import UsageError

Method = TypeVar("Method", bound=Callable[..., Coroutine[Any, Any, Any]])


class Calls:
    """The coroutines that an application has received from one transaction."""

    def __init__(self) -> None:
        self._calls: list[tuple[Coroutine[Any, Any, Any], str, bool]] = []

    def add(self, name: str, coroutine: Coroutine[Any, Any, Any], ends: bool = False) -> Coroutine[Any, Any, Any]:
        """Record and return the coroutine that the calling function hands to the application.

        A call that ``ends`` the transaction only has to start before the commit. Any other call has to finish.
        """
        caller = sys._getframe(2)
        self._calls.append((coroutine, f"{name}() at {caller.f_code.co_filename}:{caller.f_lineno}", ends))
        return coroutine

    def not_awaited(self) -> str:
        """Describe the calls that were not awaited, or return "".

        Calls that have not started are closed, so that they never run.
        """
        found = []
        for coroutine, call, ends in self._calls:
            state = getcoroutinestate(coroutine)
            if state == CORO_CREATED:
                coroutine.close()
            elif state == CORO_CLOSED or ends:
                continue
            found.append(f"{call} was not awaited")
        return "; ".join(dict.fromkeys(found))


def must_await(owner: str, *, ends: bool = False) -> Callable[[Method], Method]:
    """Make an async method add its coroutines to ``self._calls``. ``owner`` is the object's name in error messages."""

    def decorate(method: Method) -> Method:
        name = f"{owner}.{method.__name__}"

        @wraps(method)
        def recorded(self: Any, /, *arguments: Any, **named: Any) -> Any:
            return self._calls.add(name, method(self, *arguments, **named), ends)

        return cast(Method, recorded)

    return decorate


def refuse_coroutine(result: object, function: object, asyncio_api: str) -> None:
    """Raise UsageError if ``function`` returned a coroutine to blocking code, where it would never run."""
    if isinstance(result, Coroutine):
        result.close()
        raise UsageError(f"{function!r} needs an event loop: use {asyncio_api}")
