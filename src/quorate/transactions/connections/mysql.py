"""The coordinator's own connections to MariaDB and MySQL, with PyMySQL. ``aiomysql`` has those for asyncio."""

import configparser
import re
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext, suppress
from typing import Any

import pymysql

from quorate.runtime.watchdog import WATCHDOG
from quorate.sql import mysql_tls
from quorate.sql.mysql import MySqlSession, translated
from quorate.sql.pymysql import PyMySqlSession
from quorate.transactions.connections.lease import Lease, Lendable, may_select_into
from quorate.transactions.errors import ConnectionBrokenError

_CLIENT_ERRORS = range(2000, 3000)
"""The numbers of the errors that a driver raises by itself."""
_ROWS = re.compile(
    rb"(?:[\s(]|/\*[^!*]*\*/)*(?:select|insert|update|delete|replace|with|show|savepoint|release|rollback)\b",
    re.IGNORECASE,
)
_STATE = re.compile(rb":=|;\s*(?:set|use|create|prepare|call|handler)\b", re.IGNORECASE)


def _leased(method: str) -> Callable[..., Any]:
    return lambda self, *arguments, **options: self._request(method, *arguments, **options)


class PooledConnection(Lendable):
    """A mixin for blocking and asynchronous connections. It has each public method that sends a request."""

    def query(self, sql: Any, *arguments: Any, **options: Any) -> Any:
        if self.lease is not None:
            self.lease.is_changed |= _changes_session(sql)
        return self._request("query", sql, *arguments, **options)

    def select_db(self, db: Any) -> Any:
        if self.lease is not None:
            self.lease.is_changed = True
        return self._request("select_db", db)

    def ping(self, reconnect: bool | None = False) -> Any:
        """Never reconnect, because later statements would then commit by themselves."""
        return self._request("ping", False)

    def _request(self, method: str, *arguments: Any, **options: Any) -> Any:
        """Call a method of the driver within the lease."""
        with self.lease or nullcontext():
            try:
                return getattr(super(), method)(*arguments, **options)
            except BaseException as error:
                self._close_unless_answered(error)
                raise

    def _close_unless_answered(self, error: BaseException) -> None:
        """Close the connection unless the error is the server's response. The next request could get that instead."""
        code = error.args[0] if isinstance(error, pymysql.Error) and error.args else None
        is_answer = isinstance(code, int) and code > 0 and code not in _CLIENT_ERRORS
        if not is_answer:
            with suppress(pymysql.Error):
                super().close()  # type: ignore[misc]  # each driver has it

    autocommit = _leased("autocommit")
    begin = _leased("begin")
    commit = _leased("commit")
    kill = _leased("kill")
    next_result = _leased("next_result")
    set_charset = _leased("set_charset")
    show_warnings = _leased("show_warnings")

    def close(self) -> None:
        if not self.has_expired:
            super().close()  # type: ignore[misc]  # each driver has it


def _changes_session(statement: str | bytes) -> bool:
    """Return True if a statement may change more than rows and locks.

    The text includes the values, so a value can cause a false alarm. A trigger or a stored function is not noticed.
    """
    text = statement.encode(errors="replace") if isinstance(statement, str) else statement
    return _ROWS.match(text) is None or _STATE.search(text) is not None or may_select_into(text)


class PooledMySqlSession(MySqlSession):
    """A ``pool.PooledSession``, as a mixin. The drivers cannot reset a session, so the pool replaces a changed one."""

    lease = Lease(lambda: False)
    _as_opened: tuple[object, ...]

    def opened(self) -> None:
        """Take the connection's current state as its initial one."""
        self._as_opened = self._settings()

    def lend(self, lease: Lease) -> Any:
        """Return an object that shares all attributes, because they hold the state of the protocol."""
        self.lease = lease
        return self.connection.lent(lease, vars(self.connection))

    def _settings(self) -> tuple[object, ...]:
        connection = self.connection
        return connection.charset, connection.cursorclass, connection.autocommit_mode, connection.thread_id()

    def _begin_request(self) -> None:
        if self.lease.requests or self.has_unread_rows:
            # The driver would return the response to the application's request as the response to this one.
            self.disconnect()
            raise ConnectionBrokenError("another task or thread is still using the connection, or rows are unread")
        super()._begin_request()

    def reset(self) -> None:
        if self.lease.is_changed or self._settings() != self._as_opened:
            raise ConnectionBrokenError("the application changed the connection's session")


class _Connection(PooledConnection, pymysql.Connection):
    connect = _leased("connect")
    set_character_set = _leased("set_character_set")

    def rollback(self) -> None:
        if not self.has_expired:
            self._request("rollback")


class _Session(PooledMySqlSession, PyMySqlSession):
    pass


def unopened(parameters: Mapping[str, Any]) -> tuple[Any, str]:
    """Return a connection that has its settings but is not open yet, and its TLS mode. See ``mysql_tls.resolve``."""
    chosen, mode = mysql_tls.resolve(parameters)
    try:
        connection: Any = _Connection(**{**chosen, "defer_connect": True})
    except configparser.Error as error:
        # Omit the parser's message. It quotes the line, which may hold the password.
        where = f"{getattr(error, 'source', 'the option file')}:{getattr(error, 'lineno', '')}".rstrip(":")
        expected = "each [group] once, each with its options once, and only comments before the first"
        raise ConnectionBrokenError(f"{where}: expected {expected}") from None
    if connection.ssl:
        mysql_tls.enforce(connection.ctx, mode)
    return connection, mode


def connect(parameters: Mapping[str, Any], seconds: float, setup: Sequence[str] = ()) -> PooledMySqlSession:
    """Open a session in autocommit mode, and execute the statements in ``setup``. Raises ConnectionBrokenError."""
    try:
        connection, _ = unopened({**parameters, "autocommit": True, "connect_timeout": seconds})
        session = _Session(connection)
        # PyMySQL's connect timeout does not cover the server's handshake.
        with WATCHDOG.watching(time.monotonic() + seconds, session.disconnect):
            connection.connect()
            for statement in setup:
                connection.query(statement)
    except (pymysql.Error, OSError) as error:
        raise ConnectionBrokenError(str(translated(error))) from error
    session.opened()
    return session
