"""The adapter for asyncpg."""

import weakref
from functools import lru_cache, wraps
from types import new_class
from typing import Any

import asyncpg

from quorate.errors import UsageError
from quorate.transactions.drivers import descriptor_of, private_apis, shut_down
from quorate.transactions.drivers import session as sessions
from quorate.transactions.drivers.guard import ending, guard_error
from quorate.transactions.drivers.session import SqlError, StatementResult
from quorate.transactions.errors import ConnectionBrokenError

_QUERY_METHODS = ("execute", "executemany", "fetch", "fetchrow", "fetchval", "fetchmany", "prepare", "cursor")
"""The methods that take a statement."""
_WAITS_FOR_STANDBY = ("commit", "rollback prepared", "prepare transaction")
_reasons: "weakref.WeakKeyDictionary[Any, str]" = weakref.WeakKeyDictionary()
"""The guard's message for each enlisted connection."""


def _guarded_method(kind: Any, name: str) -> Any:
    """Wrap an asyncpg method so that it raises UsageError for a statement that would end the transaction."""
    own = getattr(asyncpg.Connection, name)

    @wraps(own)
    def method(self: Any, statement: str, *arguments: Any, **options: Any) -> Any:
        found = ending(statement)
        if found:
            raise guard_error(found, _reasons[self])
        return getattr(kind, name)(self, statement, *arguments, **options)

    return method


@lru_cache
def _guarded_class(kind: Any) -> type[Any]:
    """Return a subclass with guarded methods. asyncpg's connections have slots, so attributes cannot be added."""
    body = {name: _guarded_method(kind, name) for name in _QUERY_METHODS}
    body |= {"__slots__": (), "__module__": kind.__module__, "quorate_unguarded_class": kind}
    return new_class(kind.__name__, (kind,), exec_body=lambda namespace: namespace.update(body))


class AsyncpgSession:
    """The ``Session`` of an asyncpg connection."""

    kind = sessions.POSTGRES
    blocks = False

    def __init__(self, connection: Any) -> None:
        private_apis.ASYNCPG.check(connection)
        self.connection = connection
        self._disconnected = False
        self._unconfirmed = False
        self._in_flight = False
        """True while a response is pending or was never read."""
        self.begin_options = ""
        """The options of BEGIN, such as " isolation level serializable"."""

    def reported(self, setting: str) -> str | None:
        """Return the value that the server has last reported for a setting, or None."""
        return getattr(self.connection.get_settings(), setting, None)

    def state(self) -> str:
        if self._disconnected or self._in_flight or self.connection.is_closed():
            return sessions.BROKEN
        return sessions.OPEN if self.connection.is_in_transaction() else sessions.IDLE

    async def execute(self, statement: str) -> StatementResult:
        if self._disconnected or self._in_flight:
            raise ConnectionBrokenError("the connection is lost")
        self._in_flight = True
        reads = statement.startswith("select") and ";" not in statement
        ends = (
            statement.startswith(_WAITS_FOR_STANDBY)
            or statement.endswith("; commit")
            or "; prepare transaction" in statement
        )
        try:
            if ends:
                self.connection.add_log_listener(self._on_notice)
            # Use the base class's method, because the guarded one rejects some of our statements.
            method = asyncpg.Connection.fetch if reads else asyncpg.Connection.execute
            found = await method(self.connection, statement)
        except asyncpg.PostgresError as error:
            code = error.sqlstate or ""
            if code.startswith(("57P", "08")):
                raise ConnectionBrokenError(str(error), code) from error
            self._in_flight = False
            raise SqlError(f"{error} ({code})", code) from error
        except (OSError, asyncpg.InterfaceError, asyncpg.InternalClientError) as error:
            if isinstance(error, asyncpg.InterfaceError) and "another operation" in str(error):
                raise UsageError("the connection is busy with another statement") from error
            raise ConnectionBrokenError(str(error)) from error
        finally:
            if ends:
                self.connection.remove_log_listener(self._on_notice)
        if self._unconfirmed:
            self.disconnect()
            raise ConnectionBrokenError(sessions.UNCONFIRMED)
        if found is None:
            # asyncpg returns None if the connection was closed while the statement was running.
            raise ConnectionBrokenError("the connection was closed before the response arrived")
        self._in_flight = False
        return (
            StatementResult(f"SELECT {len(found)}", [tuple(row) for row in found]) if reads else StatementResult(found)
        )

    def _on_notice(self, connection: Any, notice: Any) -> None:
        if notice.server_source_function == sessions.REPLICATION_WAIT:
            self._unconfirmed = True

    def attach(self, why: str) -> None:
        kind: Any = type(self.connection)
        if not hasattr(kind, "quorate_unguarded_class"):
            self.connection.__class__ = _guarded_class(kind)
        _reasons[self.connection] = why
        # This turns ``transaction()`` blocks into savepoints, as in a transaction that asyncpg began.
        self.connection._top_xact = self.connection.transaction()

    def detach(self) -> None:
        kind: Any = type(self.connection)
        if hasattr(kind, "quorate_unguarded_class"):
            self.connection.__class__ = kind.quorate_unguarded_class
            self.connection._top_xact = None

    def disconnect(self) -> None:
        self._disconnected = True
        shut_down(self.fileno())

    def fileno(self) -> int:
        return descriptor_of(getattr(self.connection, "_transport", None))

    def close(self) -> None:
        self._disconnected = True
        self.connection.terminate()
