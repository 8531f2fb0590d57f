"""The adapter for psycopg 3, for both its blocking and its async connections.

The coordinator's statements use libpq's asynchronous calls, so one thread can have several in flight. psycopg reads the
transaction status from libpq, so it sees the transaction that the coordinator begins.
"""

import os
import weakref
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from operator import attrgetter
from typing import Any

import psycopg
from psycopg import pq
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from quorate.errors import UsageError
from quorate.transactions.drivers import session as sessions
from quorate.transactions.drivers import shut_down
from quorate.transactions.drivers.session import SqlError, StatementResult
from quorate.transactions.drivers.statements import is_plain
from quorate.transactions.errors import ConnectionBrokenError

Connection = psycopg.Connection[Any] | psycopg.AsyncConnection[Any]

_TRANSACTION_SETTINGS = ("autocommit", "isolation_level", "read_only", "deferrable")
_CURSOR_SETTINGS = ("row_factory", "cursor_factory", "server_cursor_factory", "prepare_threshold")
"""The attributes of a connection that determine how transactions begin, and how cursors are created."""
_transaction_settings_of, _cursor_settings_of = attrgetter(*_TRANSACTION_SETTINGS), attrgetter(*_CURSOR_SETTINGS)
_OK, _ACTIVE = int(pq.ConnStatus.OK), int(pq.TransactionStatus.ACTIVE)
_COMMAND_OK, _FATAL_ERROR = int(pq.ExecStatus.COMMAND_OK), int(pq.ExecStatus.FATAL_ERROR)
_STATES: dict[int, str] = {
    pq.TransactionStatus.IDLE: sessions.IDLE,
    pq.TransactionStatus.INTRANS: sessions.OPEN,
    pq.TransactionStatus.INERROR: sessions.FAILED,
}
_DISCONNECT_SQLSTATES = ("57P01", "57P02", "57P03", "57P05")
"""The errors after which the server closes the connection."""


_RESET = (
    "close all; set session authorization default; reset role; reset all; unlisten *; select "
    "pg_advisory_unlock_all(); discard temp; discard sequences; "
    "select name from pg_prepared_statements where from_sql and name not like 'quorate%'"
)
"""The equivalent of DISCARD ALL, except that it keeps the statements that the driver has prepared and still uses.

The query lists the application's prepared statements, so that they can be deallocated.
"""
_RESET_SETTINGS = "reset role; reset all; "
"""Resets the settings, which even a trigger may have changed. It is sent together with the next statement."""
_FIRST_RESULTS = _RESET_SETTINGS.count(";")
_changed: "weakref.WeakSet[Connection]" = weakref.WeakSet()
"""The pooled connections on which a statement may have left session state that affects others."""


class PsycopgSession:
    """The ``PostgresSession`` of a psycopg connection."""

    kind = sessions.POSTGRES
    blocks = False
    is_own = False
    returns_all_rows = True

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self._pgconn = connection.pgconn
        self._disconnected = False
        self._request: PsycopgRequest | None = None
        self._resetting: PsycopgRequest | None = None
        """The reset request whose response has not been read yet."""
        self._is_used = False
        """True if the settings must be reset with the next statement."""
        self._transaction_settings, self._cursor_settings = (
            _transaction_settings_of(connection),
            _cursor_settings_of(connection),
        )

    @property
    def begin_options(self) -> str:
        options = []
        if self.connection.isolation_level is not None:
            options.append(f"isolation level {self.connection.isolation_level.name.replace('_', ' ').lower()}")
        if self.connection.read_only is not None:
            options.append("read only" if self.connection.read_only else "read write")
        if self.connection.deferrable is not None:
            options.append("deferrable" if self.connection.deferrable else "not deferrable")
        return " ".join(["", *options])

    @property
    def backend(self) -> int:
        """The backend's process id, as reported when the connection was opened."""
        return int(self._pgconn.backend_pid)

    def reported(self, setting: str) -> str | None:
        try:
            return _decoded(self._pgconn.parameter_status(setting.encode()))
        except psycopg.Error:
            return None

    def state(self) -> str:
        if self._disconnected or self._pgconn.status != _OK:
            return sessions.BROKEN
        if self._resetting is not None:
            return sessions.IDLE
        return _STATES.get(self._pgconn.transaction_status, sessions.BROKEN)

    def execute(self, statement: str) -> "PsycopgRequest":
        resetting, self._resetting = self._resetting, None
        status = self._pgconn.transaction_status
        if status == _ACTIVE and not self._disconnected and resetting is None:
            raise UsageError("the connection is busy with another statement")
        if self._is_used:
            self._is_used = False
            self._request = PsycopgRequest(self.connection, _RESET_SETTINGS + statement, None, _FIRST_RESULTS)
        else:
            self._request = PsycopgRequest(self.connection, statement, resetting)
        return self._request

    def attach(self) -> None:
        """Do nothing, because psycopg asks libpq whether a transaction is open."""

    detach = attach

    def reset(self) -> None:
        connection = self.connection
        if _transaction_settings_of(connection) != self._transaction_settings:
            raise ConnectionBrokenError("the application changed the connection's transaction settings")
        if _cursor_settings_of(connection) != self._cursor_settings:
            for name, value in zip(_CURSOR_SETTINGS, self._cursor_settings, strict=True):
                setattr(connection, name, value)
            _changed.add(connection)
        if connection in _changed:
            _changed.remove(connection)
            self._resetting = PsycopgRequest(self.connection, _RESET)
        else:
            self._is_used = True

    def disconnect(self) -> None:
        self._disconnected = True
        if self._request is not None and self._request.on_cut is not None:
            # Wake the waiting task directly. libpq may close its socket immediately, and then the event loop would
            # never report the disconnect.
            self._request.on_cut()
        shut_down(self.fileno())

    def fileno(self) -> int:
        try:
            return int(self._pgconn.socket)
        except psycopg.Error:
            return -1

    def close(self) -> None:
        self._disconnected = True
        self._pgconn.finish()


class PsycopgRequest:
    """A statement in flight on a libpq connection."""

    def __init__(
        self, connection: Connection, statement: str, resetting: "PsycopgRequest | None" = None, first: int = 0
    ) -> None:
        """Send a statement.

        Args:
            connection: The connection.
            statement: The statement.
            resetting: A request that must complete first, because libpq runs one at a time.
            first: The number of leading results that belong to a reset inside ``statement``.
        """
        self._connection = connection
        self._pgconn = connection.pgconn
        self._statement = statement
        self._results: list[Any] = []
        self._resetting = resetting
        self._first = first
        self._unconfirmed = False
        self.on_cut: Callable[[], None] | None = None
        """Called if the session is disconnected while the response is pending."""
        self._descriptor = -1
        try:
            self._descriptor = self._pgconn.socket
        except psycopg.Error as error:
            raise ConnectionBrokenError(_text(error)) from error
        if resetting is None or self._is_reset(resetting):
            self._send()

    def _send(self) -> None:
        try:
            self._pgconn.send_query(self._statement.encode())
            while self._pgconn.flush():
                os.sched_yield()
        except psycopg.Error as error:
            raise ConnectionBrokenError(_text(error)) from error

    def _is_reset(self, resetting: "PsycopgRequest") -> bool:
        if not resetting.advance():
            return False
        try:
            names = [row[0].replace('"', '""') for row in resetting.result().rows if row[0]]
        except SqlError as error:
            raise ConnectionBrokenError(str(error), error.code) from error
        if names:
            forget = "; ".join(f'deallocate "{name}"' for name in names)
            self._resetting = PsycopgRequest(self._connection, forget)
            return False
        self._resetting = None
        return True

    def fileno(self) -> int:
        return self._descriptor

    def advance(self) -> bool:
        if self._resetting is not None:
            if self._is_reset(self._resetting):
                self._send()
            return False
        self._connection.add_notice_handler(self._on_notice)
        try:
            self._pgconn.consume_input()
            while not self._pgconn.is_busy():
                result = self._pgconn.get_result()
                if result is None:
                    return True
                self._results.append(result)
        except psycopg.Error as error:
            raise ConnectionBrokenError(_text(error)) from error
        finally:
            self._connection.remove_notice_handler(self._on_notice)
        return False

    def _on_notice(self, notice: psycopg.errors.Diagnostic) -> None:
        if notice.source_function == sessions.REPLICATION_WAIT:
            self._unconfirmed = True

    def result(self) -> StatementResult:
        if self._unconfirmed:
            self._pgconn.finish()
            raise ConnectionBrokenError(sessions.UNCONFIRMED)
        rows: list[Sequence[Any]] = []
        for number, result in enumerate(self._results):
            if result.status == _COMMAND_OK:
                continue
            if result.status == _FATAL_ERROR:
                code = (result.error_field(pq.DiagnosticField.SQLSTATE) or b"").decode()
                message = (result.error_field(pq.DiagnosticField.MESSAGE_PRIMARY) or result.error_message).decode(
                    "utf-8", "replace"
                )
                if code in _DISCONNECT_SQLSTATES or not code or self._pgconn.status != _OK or number < self._first:
                    raise ConnectionBrokenError(message.strip(), code)
                raise SqlError(f"{message.strip()} ({code})", code)
            for row in range(result.ntuples):
                rows.append(tuple([_decoded(result.get_value(row, column)) for column in range(result.nfields)]))
        tag = self._results[-1].command_status if self._results else None
        return StatementResult(tag.decode() if tag else "", rows)


class _NotingCursor:
    """A mixin for the cursors of pooled connections, blocking or async. It notes when they need a full reset."""

    def execute(self, query: Any, *arguments: Any, **options: Any) -> Any:
        _note(self, query)
        return super().execute(query, *arguments, **options)  # type: ignore[misc]  # the next class in the MRO has it

    def executemany(self, query: Any, *arguments: Any, **options: Any) -> Any:
        _note(self, query)
        return super().executemany(query, *arguments, **options)  # type: ignore[misc]  # see execute

    def stream(self, query: Any, *arguments: Any, **options: Any) -> Any:
        _note(self, query)
        return super().stream(query, *arguments, **options)  # type: ignore[misc]  # see execute


def _note(cursor: Any, query: Any) -> None:
    if not (isinstance(query, str) and is_plain(query)):
        _changed.add(cursor.connection)


@lru_cache
def _noting_class(factory: Any) -> Any:
    return type(factory.__name__, (_NotingCursor, factory), {"__module__": factory.__module__})


def own_session(connection: Connection) -> PsycopgSession:
    """Return the session of a connection that Quorate has opened."""
    factory: Any = connection.cursor_factory
    connection.cursor_factory = _noting_class(factory)
    return PsycopgSession(connection)


def _decoded(value: bytes | None) -> str | None:
    return None if value is None else str(value, "utf-8", "surrogateescape")


def _text(error: Exception) -> str:
    return " ".join(str(error).split()) or type(error).__name__


def connect(conninfo: str, seconds: float, **options: Any) -> PsycopgSession:
    """Open a session in autocommit mode. Raises ConnectionBrokenError."""
    chosen: dict[str, Any] = {"connect_timeout": max(2, round(seconds)), **options}
    try:
        return own_session(psycopg.connect(conninfo, autocommit=True, **chosen))
    except psycopg.Error as error:
        raise ConnectionBrokenError(_text(error)) from error


def settings_of(conninfo: str) -> dict[str, str]:
    """Return the connection settings, including libpq's defaults from the environment.

    The settings in a service file are not included, because only libpq reads that file. Raises psycopg.Error.
    """
    defaults = {option.keyword.decode(): option.val.decode() for option in pq.Conninfo.get_defaults() if option.val}
    return defaults | {key: str(value) for key, value in conninfo_to_dict(conninfo).items()}


def conninfo_of(parameters: Mapping[str, Any]) -> str:
    """Return a connection string with those arguments of ``psycopg.connect`` that libpq knows."""
    known = {option.keyword.decode() for option in pq.Conninfo.get_defaults()}
    return make_conninfo(**{key: value for key, value in parameters.items() if key in known})


def to_writable(conninfo: str) -> str:
    """Return a connection string that selects the writable host if it names several. Raises psycopg.Error."""
    settings = settings_of(conninfo)
    several = any("," in settings.get(key, "") for key in ("host", "hostaddr"))
    if several and settings.get("target_session_attrs", "any") == "any":
        return make_conninfo(conninfo, target_session_attrs="read-write")
    return conninfo
