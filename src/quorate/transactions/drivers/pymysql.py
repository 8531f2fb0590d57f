"""The adapters for PyMySQL and mysqlclient, and what all drivers of MariaDB and MySQL have in common."""

import configparser
import time
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any

import pymysql
from pymysql.constants import CLIENT

from quorate.runtime.watchdog import WATCHDOG
from quorate.transactions.drivers import mysql_tls, shut_down
from quorate.transactions.drivers import session as sessions
from quorate.transactions.drivers.session import Script, SqlError, StatementResult
from quorate.transactions.drivers.statements import changes_mysql_session
from quorate.transactions.errors import ConnectionBrokenError

DISCONNECT_CODES = (0, 1053, 1317, 1927, 2006, 2013, 2014, 2027, 2055)
"""The errors that end the connection: client errors, a server shutdown, or a KILL."""


class NotingConnection:
    """A mixin for pooled connections, blocking or async. It notes whether the application has changed the session.

    The drivers cannot reset a session, so the pool replaces such a connection.
    """

    is_changed = False

    def query(self, sql: Any, *arguments: Any, **options: Any) -> Any:
        self.is_changed = self.is_changed or changes_mysql_session(sql)
        return super().query(sql, *arguments, **options)  # type: ignore[misc]  # the next class in the MRO has it

    def select_db(self, db: Any) -> Any:
        self.is_changed = True
        return super().select_db(db)  # type: ignore[misc]  # see query

    def ping(self, reconnect: bool | None = False) -> Any:
        """Never reconnect, because later statements would then commit by themselves."""
        return super().ping(False)  # type: ignore[misc]  # see query


class OwnConnection(NotingConnection, pymysql.Connection):
    """A PyMySQL connection that Quorate has opened."""


class BaseMySQLSession(ABC):
    """The part of a ``Session`` that is the same for all drivers of MariaDB and MySQL.

    The drivers do not reliably know whether a transaction is open. The server refuses XA START in that case.
    """

    kind = sessions.MYSQL
    is_own = False

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self._attached = False
        self._disconnected = False
        self._in_flight = False
        """True while a response is pending or was never read."""
        self._was_changed = False
        self._as_opened = self._settings() if isinstance(connection, NotingConnection) else None

    @abstractmethod
    def _is_open(self) -> bool: ...

    def _settings(self) -> tuple[object, ...]:
        connection = self.connection
        return connection.charset, connection.cursorclass, connection.autocommit_mode, connection.thread_id()

    @property
    def backend(self) -> int:
        return int(self.connection.thread_id())

    def state(self) -> str:
        if self._disconnected or self._in_flight or not self._is_open():
            return sessions.BROKEN
        return sessions.OPEN if self._attached else sessions.IDLE

    def attach(self) -> None:
        self._attached = True

    def detach(self) -> None:
        self._attached = False

    def reset(self) -> None:
        if self.connection.is_changed or self._settings() != self._as_opened:
            raise ConnectionBrokenError("the application changed the connection's session")

    def _begin_request(self) -> None:
        if self._disconnected or self._in_flight:
            raise ConnectionBrokenError("the connection is lost")
        self._in_flight = True
        if self._as_opened is not None:
            # Our own statements leave nothing behind, so they are not inspected.
            self._was_changed, self.connection.is_changed = self.connection.is_changed, True

    def _end_request(self) -> None:
        self._in_flight = False
        if self._as_opened is not None:
            self.connection.is_changed = self._was_changed

    def _failure(self, error: Exception) -> SqlError | ConnectionBrokenError:
        failure = translated(error)
        if isinstance(failure, SqlError):
            self._end_request()
        return failure


class PyMySQLSession(BaseMySQLSession):
    """The ``Session`` of a PyMySQL connection."""

    blocks = True

    def _is_open(self) -> bool:
        return bool(self.connection.open)

    def _cursor(self) -> Any:
        """Return a cursor whose rows are tuples, whatever the connection's own cursor class is."""
        return self.connection.cursor(pymysql.cursors.Cursor)

    def execute(self, statement: str) -> StatementResult:
        self._begin_request()
        splits = isinstance(statement, Script) and not self.connection.client_flag & CLIENT.MULTI_STATEMENTS
        rows: list[Any] = []
        try:
            cursor = self._cursor()
            for text in statement.separately() if splits else (statement,):  # type: ignore[attr-defined]  # a Script
                cursor.execute(text)
                rows += cursor.fetchall()
                while cursor.nextset():
                    rows += cursor.fetchall()
        except (self.connection.Error, OSError) as error:
            raise self._failure(error) from error
        self._end_request()
        return StatementResult("", rows)

    def disconnect(self) -> None:
        self._disconnected = True
        shut_down(self.fileno())

    def fileno(self) -> int:
        return _descriptor_of(self.connection)

    def close(self) -> None:
        self._disconnected = True
        if self._is_open():
            self.connection.close()


class MysqlclientSession(PyMySQLSession):
    """The ``Session`` of a mysqlclient connection."""

    _backend = 0

    @property
    def backend(self) -> int:
        if self._is_open():  # A closed connection raises an error instead.
            self._backend = super().backend
        return self._backend

    def _cursor(self) -> Any:
        from MySQLdb.cursors import Cursor

        return self.connection.cursor(Cursor)

    def _is_open(self) -> bool:
        # The attribute ``open`` stays true when a connection is closed after ``ping(True)``.
        return self.fileno() >= 0

    def fileno(self) -> int:
        try:
            return int(self.connection.fileno())
        except self.connection.Error:
            return -1


def _descriptor_of(connection: Any) -> int:
    # PyMySQL has no public way to interrupt a statement from another thread. ``close`` would wait for the response.
    sock = connection._sock
    return -1 if sock is None else int(sock.fileno())


def translated(error: Exception) -> SqlError | ConnectionBrokenError:
    code = error.args[0] if error.args and isinstance(error.args[0], int) else 0
    message = str(error.args[1]) if len(error.args) > 1 else str(error)
    if code in DISCONNECT_CODES or isinstance(error, OSError):
        return ConnectionBrokenError(f"{message} ({code})" if code else message, str(code))
    return SqlError(f"{message} ({code})", str(code))


def unopened(parameters: Mapping[str, Any]) -> tuple[Any, str]:
    """Return a connection that has its settings but is not open yet, and its TLS mode. See ``mysql_tls.resolve``."""
    chosen, mode = mysql_tls.resolve(parameters)
    try:
        connection: Any = OwnConnection(**{**chosen, "defer_connect": True})
    except configparser.Error as error:
        # Omit the parser's message. It quotes the line, which may hold the password.
        where = f"{getattr(error, 'source', 'the option file')}:{getattr(error, 'lineno', '')}".rstrip(":")
        expected = "each [group] once, each with its options once, and only comments before the first"
        raise ConnectionBrokenError(f"{where}: expected {expected}") from None
    if connection.ssl:
        mysql_tls.enforce(connection.ctx, mode)
    return connection, mode


def connect(parameters: Mapping[str, Any], seconds: float, setup: Sequence[str] = ()) -> PyMySQLSession:
    """Open a session in autocommit mode, and execute the statements in ``setup``. Raises ConnectionBrokenError."""
    try:
        connection, _ = unopened({**parameters, "autocommit": True, "connect_timeout": seconds})
        # PyMySQL's connect timeout does not cover the server's handshake.
        with WATCHDOG.watching(time.monotonic() + seconds, lambda: shut_down(_descriptor_of(connection))):
            connection.connect()
            for statement in setup:
                connection.query(statement)
    except (pymysql.Error, OSError) as error:
        raise ConnectionBrokenError(str(translated(error))) from error
    connection.is_changed = False
    return PyMySQLSession(connection)
