"""Reads a value with its version, applies a function, writes if the version is unchanged, and retries.

A resource's logic is a generator, so that it serves blocking and asyncio clients alike. It yields what each call of its
client returns, as in ``reply = yield client.get(key)``. A blocking call has finished by then. An asyncio call is
awaited here, and its result or exception appears at the ``yield``.
"""

import inspect
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Generator
from typing import Any, Generic, NamedTuple, TypeAlias, TypeVar

from quorate.errors import UsageError
from quorate.optimistic.errors import VersionMismatchError
from quorate.optimistic.retry import Retry

Value = TypeVar("Value")
Steps: TypeAlias = Generator[Any, Any, Value]

_DEFAULT_RETRY = Retry()


class Versioned(NamedTuple, Generic[Value]):
    """A value with its version.

    Attributes:
        value: The value.
        version: An opaque text, which is valid between the quotes of an ETag.
    """

    value: Value
    version: str


Apply: TypeAlias = Callable[[Versioned[Value]], Any]
"""Checks the caller's version, and calls the caller's function: ``new = yield apply(current)``."""


class Resource(ABC, Generic[Value]):
    """Names a value in a store. Creating it does no I/O, and its ``str`` appears in errors."""

    is_async: bool | None
    """Whether the client is for asyncio, or None if it serves both kinds of caller."""

    @abstractmethod
    def read(self) -> Steps[Versioned[Value]]:
        """Return the current value. Raises MissingValueError."""

    @abstractmethod
    def attempt(self, apply: Apply[Value]) -> Steps[Versioned[Value]]:
        """Read, apply, and send the write at most once. Return what was written.

        Raises ConflictError only if the write certainly had no effect, and OutcomeUnknownError if it may have had one.
        """

    async def run_async(self, steps: Steps[Versioned[Value]]) -> Versioned[Value]:
        """Run the steps for an asyncio caller."""
        try:
            result = next(steps)
            while True:
                try:
                    if inspect.isawaitable(result):
                        result = await result
                except BaseException as error:  # After cancellation too, the steps have to roll back.
                    result = steps.throw(error)
                else:
                    result = steps.send(result)
        except StopIteration as end:
            found: Versioned[Value] = end.value
            return found


def _refuse_awaitable(awaitable: Awaitable[Any]) -> Any:
    if inspect.iscoroutine(awaitable):
        awaitable.close()
    raise UsageError("change is async, expected a plain function; use aupdate with an asyncio client")


def run(steps: Steps[Value], wait: Callable[[Awaitable[Any]], Any] = _refuse_awaitable) -> Value:
    """Run the steps of a blocking client. ``wait`` gets the result of an async ``change``."""
    try:
        result = next(steps)
        while True:
            try:
                if hasattr(result, "__await__"):
                    result = wait(result)
            except BaseException as error:
                result = steps.throw(error)
            else:
                result = steps.send(result)
    except StopIteration as end:
        value: Value = end.value
        return value


def read(resource: Resource[Value]) -> Versioned[Value]:
    """Return a value with its version.

    Args:
        resource: The row or key.

    Raises:
        MissingValueError: It does not exist.
        UsageError: The client is for asyncio, or the row has no version.
    """
    _require_blocking(resource)
    return run(resource.read())


async def aread(resource: Resource[Value]) -> Versioned[Value]:
    """Like ``read``, for an asyncio client.

    Args:
        resource: The row or key.
    """
    _require_async(resource)
    return await resource.run_async(resource.read())


def update(
    resource: Resource[Value], change: Callable[[Value], Any], *, version: str | None = None, retry: Retry | None = None
) -> Versioned[Value]:
    """Change a value without losing a concurrent update, and return what was written.

    Args:
        resource: The row or key.
        change: Gets the value, and returns the new one. It may raise to abort, and runs again after a conflict.
        version: The version that the value must have, such as the one that a user saw.
        retry: The policy for conflicts. The default gives up after 10 seconds.

    Raises:
        VersionMismatchError: The value does not have ``version``.
        MissingValueError: It does not exist.
        OutcomeUnknownError: The write was sent, but not confirmed.
        RetriesExhaustedError: Every attempt conflicted.
        UsageError: The client is for asyncio or inside a transaction, or the row has no version.
    """
    _require_blocking(resource)
    apply = _checked(resource, change, version)

    def attempt() -> Versioned[Value]:
        return run(resource.attempt(apply))

    attempt.__qualname__ = str(resource)  # RetriesExhaustedError shows it.
    return (retry or _DEFAULT_RETRY).call(attempt)


async def aupdate(
    resource: Resource[Value], change: Callable[[Value], Any], *, version: str | None = None, retry: Retry | None = None
) -> Versioned[Value]:
    """Like ``update``, for an asyncio client. A call that is canceled may have written.

    Args:
        resource: The row or key.
        change: A plain or async function.
        version: The version that the value must have.
        retry: The policy for conflicts.
    """
    _require_async(resource)
    apply = _checked(resource, change, version)

    async def attempt() -> Versioned[Value]:
        return await resource.run_async(resource.attempt(apply))

    attempt.__qualname__ = str(resource)
    return await (retry or _DEFAULT_RETRY).acall(attempt)


def _checked(resource: Resource[Value], change: Callable[[Value], Any], version: object) -> Apply[Value]:
    """Put the check of the version before ``change``. After a conflict, the next read finds the mismatch."""
    if version is not None and not isinstance(version, str):
        raise UsageError(f"version is of type {type(version).__name__}, expected the str that read returns")

    def apply(current: Versioned[Value]) -> Any:
        if version is not None and current.version != version:
            raise VersionMismatchError(f"{resource} has the version {current.version!r}, expected {version!r}")
        return change(current.value)

    return apply


def _require_blocking(resource: Resource[Any]) -> None:
    if resource.is_async:
        raise UsageError(f"the client of {resource} is for asyncio; await aread or aupdate instead")


def _require_async(resource: Resource[Any]) -> None:
    if resource.is_async is False:
        raise UsageError(f"the client of {resource} is blocking; call read or update instead")
