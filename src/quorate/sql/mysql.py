"""The sessions of all drivers for MariaDB and MySQL, which share the API of the original MySQLdb.

The drivers do not reliably know whether a transaction is open. The server refuses XA START in that case.
"""

import itertools
from abc import abstractmethod
from typing import Any

from quorate.sql import session
from quorate.sql.session import ConnectionBrokenError, Protection, Script, Session, SqlError, StatementResult

_DISCONNECT_CODES = (0, 1053, 1317, 1927, 2006, 2013, 2014, 2027, 2055)
"""The errors that end the connection: client errors, a server shutdown, or a KILL."""
_MULTI_STATEMENTS = 1 << 16
"""The capability flag CLIENT_MULTI_STATEMENTS of the protocol."""
_request_numbers = itertools.count(1)


class MySqlSession(Session):
    """The base class of the blocking and the asynchronous MySQL session."""

    kind = session.MYSQL
    _cursor_class: Any
    """The driver's class of cursors whose rows are tuples."""

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self._in_flight = False
        """True while a response is pending or was never read."""

    @abstractmethod
    def _is_open(self) -> bool: ...

    @property
    def backend(self) -> int:
        return int(self.connection.thread_id())

    @property
    def protection(self) -> Protection:
        return Protection.of(getattr(self.connection, "_ssl_context", None))

    @property
    def has_unread_rows(self) -> bool:
        # mysqlclient lacks these attributes, but refuses the next request by itself.
        return bool(getattr(getattr(self.connection, "_result", None), "unbuffered_active", False))

    def state(self) -> str:
        if self._is_disconnected or self._in_flight or not self._is_open():
            return session.BROKEN
        return session.OPEN if self._is_attached else session.IDLE

    def _begin_request(self) -> None:
        if self._is_disconnected or self._in_flight:
            raise ConnectionBrokenError("the connection is lost")
        self._in_flight = True

    def _failure(self, error: Exception) -> SqlError | ConnectionBrokenError:
        failure = translated(error)
        self._in_flight = not isinstance(failure, SqlError)
        return failure


class BlockingMySqlSession(MySqlSession):
    """The session of a blocking driver."""

    blocks = True

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self._cursor = connection.cursor(self._cursor_class)

    def execute(self, statement: str) -> StatementResult:
        self._begin_request()
        splits = isinstance(statement, Script) and not self.connection.client_flag & _MULTI_STATEMENTS
        cursor = self._cursor
        rows: list[Any] = []
        try:
            for text in statement.separately() if splits else (statement,):  # type: ignore[attr-defined]  # a Script
                cursor.execute(text)
                rows += cursor.fetchall()
                while cursor.nextset():
                    rows += cursor.fetchall()
        except (self.connection.Error, OSError) as error:
            raise self._failure(error) from error
        self._in_flight = False
        return StatementResult("", rows)

    def close(self) -> None:
        self._is_disconnected = True
        if self._is_open():
            self.connection.close()


class AsyncMySqlSession(MySqlSession):
    """The session of a driver for asyncio.

    The drivers do not notice that another task has a request in flight, and may return the response to that one. So
    each request ends with a query for a column of a unique name, which proves that the response is its own.
    """

    _proves_responses = True

    async def execute(self, statement: str) -> StatementResult:
        self._begin_request()
        proof = f"quorate_{next(_request_numbers)}" if self._proves_responses else ""
        text = f"{statement}; SELECT 1 AS {proof} LIMIT 0" if proof else statement
        rows: list[Any] = []
        try:
            async with self.connection.cursor(self._cursor_class) as cursor:
                await cursor.execute(text)
                rows += await cursor.fetchall()
                while await cursor.nextset():
                    rows += await cursor.fetchall()
                columns = [column[0] for column in cursor.description or ()]
        except (self.connection.Error, OSError, RuntimeError) as error:
            raise self._failure(error) from error
        except Exception as error:
            if self._is_open():
                raise
            # The drivers do not expect to be closed in the middle of a response.
            raise ConnectionBrokenError("the connection was closed before the response arrived") from error
        if proof and columns != [proof]:
            raise ConnectionBrokenError("another task is still using the connection")
        self._in_flight = False
        return StatementResult("", rows)

    def disconnect(self) -> None:
        self._is_disconnected = True
        self.connection.close()


def translated(error: Exception) -> SqlError | ConnectionBrokenError:
    """Return the session's error for that of a driver."""
    code = error.args[0] if error.args and isinstance(error.args[0], int) else 0
    message = str(error.args[1]) if len(error.args) > 1 else str(error)
    if code in _DISCONNECT_CODES or isinstance(error, OSError):
        return ConnectionBrokenError(f"{message} ({code})" if code else message, str(code))
    return SqlError(f"{message} ({code})", str(code))
