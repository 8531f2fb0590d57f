"""Transactions that are safe to repeat.

A conflict may be retried only if nothing of the attempt remains. Three things can break that rule:

- The attempt has committed another transaction. ``committing`` notes each commit in ``sql.current``, and refuses to
  begin inside a transaction on the same engine.
- The error comes after the commit, from a hook that has met a conflict of its own. ``committing`` knows how far its
  transaction has come, and replaces such an error with one that is never retried.
- The caller repeats its work without a rollback. ``joining`` leaves a mark in a transaction that has had a conflict,
  and refuses another attempt while the mark exists.
"""

import math
from collections import OrderedDict
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Any, Final

from quorate.common.time_units import MILLISECOND
from quorate.errors import QuorateError, UsageError
from quorate.optimistic.conflicts import causes, is_conflict, is_missing_savepoint, sqlstate
from quorate.optimistic.errors import AfterCommitError, ConflictError, OutcomeUnknownError
from quorate.optimistic.ownership import declaring
from quorate.runtime.coroutines import run_blocking
from quorate.sql import current, drivers
from quorate.sql.adapter import Adapter, Stage, savepoint_name

_CONSTRAINT_ERRORS: Final = ("22", "23", "P0")
"""The classes of SQLSTATE with which a deferred constraint or trigger refuses a commit."""

_LOCK_TIMEOUT_MAX: Final = ((1 << 31) - 1) * MILLISECOND

_MARKS_MAX: Final = 10_000
_conflict_marks: Final[OrderedDict[int, str]] = OrderedDict()
"""The conflict marks (see ``_set_mark``), by the ``id`` of the connection.

An outdated entry is harmless, because the mark no longer exists in the database.
"""


class Transaction:
    """The result of ``transaction``, for one ``with`` or ``async with`` block."""

    def __init__(self, source: Any) -> None:
        self._is_async = drivers.is_async(source)
        self._block = _transaction(source)

    def __enter__(self) -> Any:
        if self._is_async:
            raise UsageError("the connection is for asyncio, expected: async with optimistic.transaction(...)")
        return run_blocking(self._block.__aenter__())

    def __exit__(self, *error: Any) -> None:
        run_blocking(self.__aexit__(*error))

    async def __aenter__(self) -> Any:
        if not self._is_async:
            raise UsageError("the connection is blocking, expected: with optimistic.transaction(...)")
        return await self._block.__aenter__()

    async def __aexit__(self, *error: Any) -> None:
        await self._block.__aexit__(*error)


def transaction(connection: Any) -> Transaction:
    """Return a context manager for a transaction that ``retry`` can safely repeat.

    It commits at the end of the block, and rolls back after an exception, like SQLAlchemy's ``begin()`` and Django's
    ``atomic()``. Unlike those, it says whether an error came before or after the commit. Inside Django's ``atomic``,
    it uses a savepoint.

    To use a SQLAlchemy instance after the block, create the session maker with ``expire_on_commit=False``. If the model
    has server-side defaults, also add ``"eager_defaults": True`` to its mapper arguments. Set the isolation level on
    the engine, because inside the block the session already has a connection. A session that uses several databases
    cannot be retried as a whole, so create a ``Session(engine)`` for the database that you change.

    The session of a web request is usually in a transaction already, which a retry cannot repeat, so call
    ``session.commit()`` directly before the block.

    Under Django's ``ATOMIC_REQUESTS``, each attempt runs in a savepoint. Mark the view with ``non_atomic_requests`` if
    your isolation level is above read committed, because every attempt would read the same snapshot. Do the same to
    retry deadlocks in MySQL, where a deadlock rolls back the whole transaction.

    Args:
        connection: Any connection, session, engine or session maker that ``Row`` accepts. The block gets the
            connection or session.

    Raises:
        AfterCommitError: The transaction has committed, but a hook such as ``on_commit`` has failed.
        OutcomeUnknownError: The commit was sent, but not confirmed.
        UsageError: A transaction is already open, and the connection is not Django's. Or the block is inside another
            one on the same engine or database, or inside a two-phase commit. Or it has committed or rolled back by
            itself.

    Examples:
        >>> @optimistic.retry
        ... def sell_one_of_each(*items):
        ...     with optimistic.transaction(connection):
        ...         for item in items:
        ...             stock = optimistic.Row(connection, "stock", {"item": item})
        ...             optimistic.update(stock, lambda row: {"units": row["units"] - 1})
        >>> sell_one_of_each("apples", "pears")
    """
    return Transaction(connection)


@asynccontextmanager
async def _transaction(source: Any) -> AsyncIterator[Any]:
    async with drivers.connected(source) as adapter:
        if not await adapter.in_transaction():
            _refuse_second_connection(adapter.connection)
            async with committing(adapter, "the block"), unbroken(adapter, "the block"):
                await _limit_lock_waits(adapter)
                yield adapter.connection
        elif _is_django(adapter):
            async with _nested_in_django(adapter):
                with current.Block(adapter.connection):
                    yield adapter.connection
        else:
            raise UsageError(
                "a transaction is already open, and a retry would not repeat its earlier writes; call commit() "
                "directly before the block, because even reading an expired attribute begins one. A test's session "
                "that is bound to a connection needs join_transaction_mode='create_savepoint'"
            )


def _is_django(adapter: Adapter) -> bool:
    return "django.BaseDatabaseWrapper" in drivers.class_names(adapter.connection)


def _refuse_nesting(adapter: Adapter, name: object) -> None:
    """Raise UsageError if a new transaction would commit apart from an enclosing one that could contain it."""
    current.refuse_inside_distributed(name)
    if not (blocks := current.blocks()) or (pool := drivers.pool_of(adapter.connection)) is None:
        return
    if any(drivers.pool_of(block.connection) is pool for block in blocks):
        raise UsageError(
            f"{name} would commit even if the transaction around it fails, which is on the same engine; pass that "
            "transaction's session or connection on, and write with it"
        )


def _refuse_second_connection(connection: Any) -> None:
    """Raise UsageError if an enclosing block is on another driver's connection to the same database."""
    address = drivers.address_of(connection)
    if address is not None and any(drivers.address_of(block.connection) == address for block in current.blocks()):
        raise UsageError(
            "the block would commit even if the transaction around it fails, which is in the same database; pass that "
            "transaction's connection on, or use `with transactions.outside():` for independent work"
        )


def lock_timeout_ms() -> int:
    """Return the value of PostgreSQL's ``lock_timeout`` that ends a wait at the deadline. 0 means no limit."""
    seconds = current.seconds_left()
    return 0 if seconds is None else math.ceil(min(max(seconds * 1000, 1), _LOCK_TIMEOUT_MAX // MILLISECOND))


async def _limit_lock_waits(adapter: Adapter) -> None:
    # A SELECT could do both steps, but the application could no longer set the isolation level after it.
    if adapter.vendor == "postgresql" and (timeout_ms := lock_timeout_ms()):
        (setting,) = await adapter.fetch("show lock_timeout")
        if setting["lock_timeout"] == "0":
            await adapter.execute(f"set local lock_timeout = {timeout_ms}")


@asynccontextmanager
async def _nested_in_django(adapter: Adapter) -> AsyncIterator[None]:
    try:
        async with adapter.savepoint():
            yield
            await adapter.fetch("select 1")  # This raises if Django would silently roll the block back.
    except Exception as error:
        if is_conflict(error) and adapter.connection.in_atomic_block and adapter.connection.get_rollback():
            raise UsageError(
                f"the conflict {error!r} has rolled back the outer atomic block too, so only that can be retried; "
                "with ATOMIC_REQUESTS, mark the view with non_atomic_requests"
            ) from None
        raise


@asynccontextmanager
async def committing(adapter: Adapter, name: object) -> AsyncIterator[None]:
    """Run the block in a transaction of its own. An error is a conflict only if nothing was committed."""
    _refuse_nesting(adapter, name)
    is_undone = False
    current.note_commit(name, lambda: not is_undone)
    try:
        with _sqlite_conflicts(name), declaring(adapter.connection):
            async with adapter.transaction():
                with current.Block(adapter.connection):
                    yield
    except BaseException as error:
        is_unknown = adapter.stage is Stage.COMMITTING and not _is_refused_commit(error)
        is_undone = not is_unknown and adapter.stage not in (Stage.COMMITTED, Stage.ENDED_EARLY)
        if not isinstance(error, Exception):
            raise
        if adapter.stage is Stage.COMMITTED:
            raise AfterCommitError(f"{name} was committed, but a hook has failed afterwards: {error!r}") from error
        if adapter.stage is Stage.ENDED_EARLY and is_conflict(error):
            raise ended_early(name) from None
        if is_unknown:
            raise OutcomeUnknownError(f"the commit of {name} was not confirmed, and may have succeeded") from error
        raise


@asynccontextmanager
async def joining(adapter: Adapter, row: str) -> AsyncIterator[None]:
    """Make one attempt in the caller's transaction, unless an earlier one has conflicted in the same transaction."""
    mark = _conflict_marks.pop(id(adapter.connection), None)
    if mark is not None and await _has_mark(adapter, "conflict", mark):
        raise UsageError(
            f"the update of {row} follows a conflict without a rollback, so a retry would double the transaction's "
            "other writes; put optimistic.transaction(connection) inside the function that is retried"
        )
    try:
        with _sqlite_conflicts(row):
            yield
    except Exception as error:
        if is_conflict(error):
            with suppress(Exception):  # If setting the mark fails, the transaction cannot commit either.
                _conflict_marks[id(adapter.connection)] = await _set_mark(adapter, "conflict")
            if len(_conflict_marks) > _MARKS_MAX:
                _conflict_marks.popitem(last=False)
        raise


@asynccontextmanager
async def unbroken(adapter: Adapter, row: object) -> AsyncIterator[None]:
    """Raise UsageError if the block ends the transaction. After a deadlock, MySQL silently goes on in a new one."""
    mark = await _set_mark(adapter, "attempt")
    try:
        yield
    except ConflictError as error:
        # Skip the check if a database error caused the conflict, because the transaction may then be unusable.
        if error.__cause__ is None and not await _has_mark(adapter, "attempt", mark):
            raise ended_early(row) from None
        raise
    if not await _has_mark(adapter, "attempt", mark):
        raise ended_early(row)


def ended_early(row: object) -> UsageError:
    """Return the error for an attempt whose transaction ended early.

    Such an attempt is not retried, because a part of it may have been committed.
    """
    return UsageError(
        f"the transaction of {row} ended early, expected the code inside it not to commit, roll back, "
        "or catch an error that aborts the transaction, such as a deadlock"
    )


async def _set_mark(adapter: Adapter, purpose: str) -> str:
    """Mark the current transaction, so that ``_has_mark`` can tell later whether it is still the same one.

    The mark is a local setting in PostgreSQL, and a savepoint elsewhere. It disappears when the transaction ends, or is
    rolled back to an earlier savepoint.
    """
    mark = savepoint_name()
    if adapter.vendor == "postgresql":
        # A savepoint would not work here, because testing for a missing one aborts a PostgreSQL transaction.
        await adapter.execute(f"set local quorate.{purpose} = {mark}")
    else:
        await adapter.execute(f"savepoint {mark}")
    return mark


async def _has_mark(adapter: Adapter, purpose: str, mark: str) -> bool:
    if adapter.vendor == "postgresql":
        return bool(await adapter.fetch(f"select 1 where current_setting('quorate.{purpose}', true) = %s", mark))
    try:
        await adapter.execute(f"release savepoint {mark}")
    except Exception as error:
        if any(is_missing_savepoint(cause) or _sqlite_code(cause) == "SQLITE_ERROR" for cause in causes(error)):
            return False
        raise
    return True


@contextmanager
def _sqlite_conflicts(name: object) -> Iterator[None]:
    """Report SQLITE_BUSY as a conflict, because SQLite does not let a reader wait to become a writer."""
    try:
        yield
    except Exception as error:
        is_busy = any(_sqlite_code(cause).startswith("SQLITE_BUSY") for cause in causes(error))
        if is_busy and not isinstance(error, QuorateError):
            raise ConflictError(f"another connection has locked the database of {name}") from error
        raise


def _is_refused_commit(error: BaseException) -> bool:
    """Return whether an error of COMMIT shows that nothing was committed."""
    return is_conflict(error) or any(
        sqlstate(cause).startswith(_CONSTRAINT_ERRORS) or _sqlite_code(cause).startswith("SQLITE_CONSTRAINT")
        for cause in causes(error)
    )


def _sqlite_code(error: BaseException) -> str:
    return getattr(error, "sqlite_errorname", "")
