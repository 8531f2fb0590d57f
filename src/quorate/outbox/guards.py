"""Reports two mistakes after which a change would commit without its event.

- ``add`` follows the last commit. Most drivers begin a new transaction, and discard it silently when they are closed.
  ``add`` cannot refuse the event, because the application may still commit it. So closing logs an error. It
  raises one only at the normal end of SQLAlchemy's ``with`` block, because elsewhere a close may mean a rollback.
- A call is not awaited. Then the commit raises the error, and commits nothing.

The drivers have no callbacks for either moment, and SQLAlchemy's events do not show whether an exception has caused the
close. So the one connection or session gets a subclass of its class. That is impossible for psycopg2 and sqlite3.
"""

import asyncio
import inspect
import logging
import sys
from collections.abc import Awaitable, Callable, Coroutine, Generator
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, NoReturn, TypeVar
from weakref import WeakKeyDictionary, WeakValueDictionary

from quorate.common.awaiting import calls_of
from quorate.errors import UsageError

log = logging.getLogger(__name__)

Value = TypeVar("Value")
IN_TRANSACTION: Final = 1
"""MySQL's SERVER_STATUS_IN_TRANS."""
_UNCOMMITTED: Final = (
    "an event is discarded, because its connection or session was closed without a commit; "
    "add it to the outbox before the commit of your change, or call rollback() to discard it"
)


class UncommittedEventError(UsageError):
    """SQLAlchemy's ``with`` block has ended normally, with an event that was neither committed nor rolled back."""


class Call(Coroutine[Any, Any, Value]):
    """A coroutine that cannot be mistaken for its result, as in ``if inbox.record_async(...)``."""

    def __init__(self, coroutine: Coroutine[Any, Any, Value], description: str) -> None:
        self._coroutine, self._description = coroutine, description

    def __await__(self) -> Generator[Any, None, Value]:
        return self._coroutine.__await__()

    def __bool__(self) -> NoReturn:
        raise UsageError(f"{self._description} was not awaited")

    def send(self, value: Any) -> Any:
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._coroutine.close()


class _Unfinished(NamedTuple):
    description: str
    task: str | None
    """The calling task, if the connection was idle. A pool lends such a connection again without a rollback."""


@dataclass
class _Transaction:
    """The outbox's work in a connection's current transaction. It must not keep that connection alive."""

    has_event: bool = False
    unfinished: dict[object, _Unfinished] = field(default_factory=dict)

    @property
    def calls(self) -> list[str]:
        """The descriptions of the calls that keep the current task from committing."""
        return [call.description for call in self.unfinished.values() if call.task in (None, _task_name())]

    def check_calls(self) -> None:
        if calls := self.calls:
            raise UsageError(f"the transaction cannot commit, because {calls[0]} was not awaited")


_transactions: Final[WeakKeyDictionary[Any, _Transaction]] = WeakKeyDictionary()
_subclasses: Final[WeakValueDictionary[type, type]] = WeakValueDictionary()


def expect_commit(connection: Any, kind: str) -> None:
    """Note that the transaction of a connection of this kind has an event."""
    if hasattr(getattr(_blocking(connection), "bind", None), "commit"):
        return  # The session is bound to a connection, whose owner may commit later.
    # Two-phase commit replaces this method, and ends the transaction with its own statements. asyncpg has none.
    if kind in _SUBCLASS_FACTORIES and hasattr(connection, "commit") and "commit" not in vars(_blocking(connection)):
        _guard(connection, kind).has_event = True


def expect_await(connection: Any, kind: str, description: str, function: Callable[[], Awaitable[Value]]) -> Call[Value]:
    """Return a coroutine for the function. The connection's transaction cannot commit until that has finished."""
    driver = inspect.unwrap(connection)
    if kind == "sqlalchemy.AsyncConnection" and not connection.invalidated:
        driver = connection.sync_connection.connection.driver_connection
    transaction, key = calls_of(driver) or _guard(connection, kind), object()

    async def run() -> Value:
        try:
            # A task that starts late would write into the next transaction.
            if (calls_of(driver) or _guard(connection, kind)) is not transaction:
                raise UsageError(f"{description} was not awaited before the end of its transaction")
            return await function()
        finally:
            if isinstance(transaction, _Transaction):
                del transaction.unfinished[key]

    coroutine = run()
    if isinstance(transaction, _Transaction):
        transaction.unfinished[key] = _Unfinished(description, _task_name() if _is_idle(connection, kind) else None)
    else:
        transaction.record(description, coroutine)
    return Call(coroutine, description)


def _is_idle(connection: Any, kind: str) -> bool:
    if kind == "aiomysql.Connection":
        return not connection.get_transaction_status()
    return kind == "psycopg.AsyncConnection" and connection.info.transaction_status.name == "IDLE"


def _task_name() -> str | None:
    try:
        task = asyncio.current_task()
    except RuntimeError:
        return None
    return task.get_name() if task else None


def _guard(connection: Any, kind: str) -> _Transaction:
    connection = inspect.unwrap(connection)  # OpenTelemetry wraps a connection in a proxy.
    if not hasattr(base := type(connection), "quorate_outbox_guard"):
        if (subclass := _subclasses.get(base)) is None:
            subclass = _subclasses[base] = _SUBCLASS_FACTORIES[kind](base)
            subclass.__name__, subclass.__qualname__ = base.__name__, base.__qualname__
            subclass.quorate_outbox_guard = True  # type: ignore[attr-defined]
        connection.__class__ = subclass
        if kind.startswith("sqlalchemy."):
            _listen(_blocking(connection), kind)
    return _transactions.setdefault(_blocking(connection), _Transaction())


def _blocking(connection: Any) -> Any:
    """Return the object behind SQLAlchemy's ``AsyncSession`` or ``AsyncConnection``, or else the argument."""
    return getattr(connection, "sync_session", None) or getattr(connection, "sync_connection", connection)


def _end(connection: Any) -> _Transaction:
    return _transactions.pop(_blocking(connection), _Transaction())


def _close(connection: Any, close: Callable[[], Any], in_transaction: bool, *, raises: bool = False) -> Any:
    """Call a blocking or async ``close``. This is no coroutine, because another task would not see the exception."""
    transaction = _end(connection)
    if calls := transaction.calls:
        error = UsageError(f"{calls[0]} was not awaited")
    elif transaction.has_event and in_transaction:
        error = UncommittedEventError(_UNCOMMITTED)
    else:
        return close()
    if not raises:
        if sys.exception() is None:
            log.error("%s", error, stack_info=True)
        return close()

    async def raise_after(closing: Awaitable[None]) -> None:
        await closing
        raise error

    if inspect.isawaitable(closing := close()):
        return raise_after(closing)
    raise error


def _psycopg(base: Any) -> type:
    class Guarded(base):  # type: ignore[misc]
        __slots__ = ()

        def _exec_command(self, command: object, *arguments: Any, **named: Any) -> Generator[Any, Any, Any]:
            """Send a command of ``commit`` or ``rollback``, or of a ``transaction`` block, which calls neither."""
            if command in (b"COMMIT", b"ROLLBACK") and (transaction := _end(self)).calls and command == b"COMMIT":
                yield from super()._exec_command(b"ROLLBACK")
                transaction.check_calls()
            return (yield from super()._exec_command(command, *arguments, **named))

        def _commit_gen(self) -> Any:
            if self.info.transaction_status.name == "IDLE":  # No command follows.
                _end(self).check_calls()
            return super()._commit_gen()

        def _rollback_gen(self) -> Generator[Any, Any, None]:
            yield from super()._rollback_gen()
            _end(self)

        def _tpc_prepare_gen(self) -> Any:
            _check_calls(self)
            _end(self)
            return super()._tpc_prepare_gen()

        def close(self) -> Any:
            return _close(self, super().close, self.info.transaction_status.name == "INTRANS")

    return Guarded


def _asyncpg(base: Any) -> type:
    class Guarded(base):  # type: ignore[misc]
        __slots__ = ()

        async def execute(self, query: str, *arguments: Any, **named: Any) -> Any:
            command = query.rstrip(";").upper()
            if command in ("COMMIT", "ROLLBACK") and (transaction := _end(self)).calls and command == "COMMIT":
                await super().execute("ROLLBACK")
                transaction.check_calls()
            return await super().execute(query, *arguments, **named)

    return Guarded


def _mysql(base: Any) -> type:
    class Guarded(base):  # type: ignore[misc]
        __slots__ = ()

        def commit(self) -> Any:
            return self._refuse_commit(transaction) if (transaction := _end(self)).calls else super().commit()

        async def _refuse_commit(self, transaction: _Transaction) -> None:
            await super().rollback()
            transaction.check_calls()

        def rollback(self) -> Any:
            _end(self)
            return super().rollback()

        def close(self) -> Any:
            return _close(self, super().close, bool(self.server_status & IN_TRANSACTION))

    return Guarded


def _sqlalchemy(base: Any) -> type:
    class Guarded(base):  # type: ignore[misc]
        __slots__ = ()

        def close(self) -> Any:
            transaction = _blocking(self).get_transaction()
            # Overriding __exit__ would have no effect: the block has looked it up before it added the event.
            caller = sys._getframe().f_back  # A greenlet's first frame has none.
            arguments = caller.f_locals if caller and caller.f_code.co_name in ("__exit__", "__aexit__") else {}
            ends_normally = arguments.get("self") is self and arguments.get("type_", Exception) is None
            return _close(self, super().close, transaction is not None and transaction.is_active, raises=ends_normally)

    return Guarded


def _listen(target: Any, kind: str) -> None:
    from sqlalchemy import event

    if kind.endswith("Session"):
        event.listen(target, "before_commit", _check_calls)
        event.listen(target, "after_transaction_end", _after_session_transaction)
        event.listen(target, "after_rollback", _forget_event)
    else:
        event.listen(target, "rollback_savepoint", _forget_event)
        event.listen(target, "commit", _before_connection_commit)
        event.listen(target, "prepare_twophase", _check_calls)
        for name in "rollback", "commit_twophase", "rollback_twophase":
            event.listen(target, name, lambda connection, *_: _end(connection))


def _check_calls(connection: Any, *_: object) -> None:
    _transactions.get(connection, _Transaction()).check_calls()


def _forget_event(connection: Any, *_: object) -> None:
    """Note a rollback to a savepoint, which may have discarded the event on purpose."""
    _transactions.get(connection, _Transaction()).has_event = False


def _after_session_transaction(session: Any, transaction: Any) -> None:
    if transaction.parent is None:
        _end(session)


def _before_connection_commit(connection: Any) -> None:
    if (transaction := _end(connection)).calls:
        connection.connection.rollback()  # SQLAlchemy assumes that a failed commit has ended the transaction.
        transaction.check_calls()


_SUBCLASS_FACTORIES: Final = {
    "aiomysql.Connection": _mysql,
    "asyncpg.Connection": _asyncpg,
    "psycopg.AsyncConnection": _psycopg,
    "psycopg.Connection": _psycopg,
    "pymysql.Connection": _mysql,
    "sqlalchemy.AsyncConnection": _sqlalchemy,
    "sqlalchemy.AsyncSession": _sqlalchemy,
    "sqlalchemy.Connection": _sqlalchemy,
    "sqlalchemy.Session": _sqlalchemy,
}
