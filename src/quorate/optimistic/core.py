"""Reads a value with its version, applies a function, writes if the version is unchanged, and retries.

A resource's methods are coroutines even if its client is blocking: see ``quorate.runtime.coroutines``.
"""

import inspect
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from typing import Any, NamedTuple, TypeVar

from quorate.errors import UsageError
from quorate.optimistic.retry import Retry, repeat
from quorate.runtime.coroutines import resolved, run_blocking

Result = TypeVar("Result")

_DEFAULT_RETRY = Retry()


class Versioned[Value](NamedTuple):
    """A value with its version.

    Attributes:
        value: The value.
        version: An opaque text, which is valid between the quotes of an ETag.
    """

    value: Value
    version: str


class Resource[Value](ABC):
    """Names a value in a store. Creating it does no I/O, and its ``str`` appears in errors.

    Its methods implement this module's functions ``read``, ``update`` and ``delete``. Each attempt sends its write at
    most once. It raises ConflictError only if the write certainly had no effect, and OutcomeUnknownError if it may have
    had one.
    """

    is_async: bool
    """Whether the client is for asyncio."""

    @abstractmethod
    async def _read(self) -> Versioned[Value]: ...

    @abstractmethod
    async def _update(
        self, change: Callable[[Value], Any], version: str | None, retry: Retry | None
    ) -> Versioned[Value]: ...

    async def _delete(self, version: str | None, retry: Retry | None) -> Versioned[Value]:
        raise UsageError(f"delete got {self}, expected a Row")

    async def _apply(self, change: Callable[[Value], Any], value: Value) -> Any:
        result = change(value)
        if not self.is_async and inspect.isawaitable(result):
            if inspect.iscoroutine(result):
                result.close()
            raise UsageError("change is async, expected a plain function; use aupdate with an asyncio client")
        return await resolved(result)

    async def _repeat(self, attempt: Callable[[], Coroutine[Any, Any, Result]], retry: Retry | None) -> Result:
        return await repeat(retry or _DEFAULT_RETRY, attempt, str(self), self.is_async)


def read[Value](resource: Resource[Value]) -> Versioned[Value]:
    """Return a value with its version.

    Args:
        resource: The row or key.

    Raises:
        MissingValueError: The row or key does not exist.
        UsageError: The client is for asyncio, or the row has no version.

    Examples:
        >>> optimistic.read(optimistic.Row(connection, "stock", {"item": "apples"}))
        Versioned(value={'item': 'apples', 'units': 10, 'version': 1}, version='1')
    """
    _require_blocking(resource)
    return run_blocking(resource._read())


async def aread[Value](resource: Resource[Value]) -> Versioned[Value]:
    """Return a value with its version. This is the asyncio variant of ``read``.

    Args:
        resource: The row or key.

    Examples:
        >>> import psycopg
        >>> async with await psycopg.AsyncConnection.connect(postgres_url) as database:
        ...     apples = await optimistic.aread(optimistic.Row(database, "stock", {"item": "apples"}))
        >>> apples.value["units"]
        10
    """
    _require_async(resource)
    return await resource._read()


def update[Value](
    resource: Resource[Value], change: Callable[[Value], Any], *, version: str | None = "*", retry: Retry | None = None
) -> Versioned[Value]:
    """Change a value without losing a concurrent update, and return what was written.

    With a key, an engine, a session maker or a connection in autocommit mode, the update commits by itself, and starts
    again after a conflict. In a transaction that you have declared, for example with ``transaction``, it makes one
    attempt, and leaves the commit to that block. Any other connection or session is refused.

    Args:
        resource: The row or key.
        change: Gets the value, and returns the new one. It may raise to abort, and runs again after a conflict.
        version: The version that the value must have, or an ``If-Match`` header. ``*`` accepts any version.
        retry: The policy for conflicts outside a transaction. The default gives up after 10 seconds.

    Raises:
        ConflictError: Another writer has changed the row, and you have to repeat your transaction.
        VersionMismatchError: The value does not have ``version``.
        VersionRequiredError: ``version`` is None.
        MissingValueError: The row or key does not exist.
        NotWritableError: A policy or a trigger prevents the write, or ``change`` has written the row itself.
        OutcomeUnknownError: The write was sent, but not confirmed.
        AfterCommitError: The write has committed, but a hook of the session or of Django has failed.
        RetriesExhaustedError: Every attempt conflicted.
        UsageError: The connection is refused or is for asyncio, the row has no version, or ``change`` has ended the
            transaction.

    Examples:
        >>> apples = optimistic.Row(engine, "stock", {"item": "apples"})
        >>> optimistic.update(apples, lambda row: {"units": row["units"] - 1})
        Versioned(value={'item': 'apples', 'units': 9, 'version': 2}, version='2')
    """
    _require_blocking(resource)
    return run_blocking(resource._update(change, version, retry))


async def aupdate[Value](
    resource: Resource[Value], change: Callable[[Value], Any], *, version: str | None = "*", retry: Retry | None = None
) -> Versioned[Value]:
    """Change a value without losing a concurrent update. This is the asyncio variant of ``update``.

    If the call is canceled, the value may already have been written.

    Args:
        resource: The row or key.
        change: A plain or async function.
        version: The version that the value must have.
        retry: The policy for conflicts.

    Examples:
        >>> import psycopg
        >>> async with await psycopg.AsyncConnection.connect(postgres_url, autocommit=True) as database:
        ...     apples = optimistic.Row(database, "stock", {"item": "apples"})
        ...     sold = await optimistic.aupdate(apples, lambda row: {"units": row["units"] - 1})
        >>> sold.value["units"]
        9
    """
    _require_async(resource)
    return await resource._update(change, version, retry)


def delete[Value](resource: Resource[Value], *, version: str | None, retry: Retry | None = None) -> Versioned[Value]:
    """Delete a row if it still has the given version, and return what was deleted.

    Like ``update``, it joins a declared transaction. It also raises the same errors.

    Args:
        resource: A ``Row``.
        version: The version that the row must have, or an ``If-Match`` header. ``*`` accepts any version.
        retry: The policy for conflicts outside a transaction.

    Examples:
        >>> optimistic.delete(optimistic.Row(engine, "stock", {"item": "apples"}), version="1").value
        {'item': 'apples', 'units': 10, 'version': 1}
    """
    _require_blocking(resource)
    return run_blocking(resource._delete(version, retry))


async def adelete[Value](
    resource: Resource[Value], *, version: str | None, retry: Retry | None = None
) -> Versioned[Value]:
    """Delete a row if it still has the given version. This is the asyncio variant of ``delete``.

    Args:
        resource: A ``Row``.
        version: The version that the row must have.
        retry: The policy for conflicts.

    Examples:
        >>> import psycopg
        >>> async with await psycopg.AsyncConnection.connect(postgres_url, autocommit=True) as database:
        ...     apples = optimistic.Row(database, "stock", {"item": "apples"})
        ...     deleted = await optimistic.adelete(apples, version="1")
        >>> deleted.value["units"]
        10
    """
    _require_async(resource)
    return await resource._delete(version, retry)


def _require_blocking(resource: Resource[Any]) -> None:
    if resource.is_async:
        raise UsageError(f"the client of {resource} is for asyncio; await aread, aupdate or adelete instead")


def _require_async(resource: Resource[Any]) -> None:
    if not resource.is_async:
        raise UsageError(f"the client of {resource} is blocking; call read, update or delete instead")
