"""The adapter and the session for psycopg 3, blocking and for asyncio."""

import os
from asyncio import CancelledError
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from functools import cached_property
from typing import Any

import psycopg
from psycopg.pq import ConnStatus, DiagnosticField, ExecStatus, TransactionStatus
from psycopg.pq.abc import PGresult
from psycopg.rows import dict_row

from quorate.errors import UsageError
from quorate.runtime.coroutines import enter, resolved
from quorate.sql import session
from quorate.sql.adapter import BlockAdapter, Columns
from quorate.sql.session import ConnectionBrokenError, PostgresSession, Protection, SqlError, StatementResult

_ACTIVE, _FATAL_ERROR = int(TransactionStatus.ACTIVE), int(ExecStatus.FATAL_ERROR)
_STATES: dict[int, str] = {
    TransactionStatus.IDLE: session.IDLE,
    TransactionStatus.INTRANS: session.OPEN,
    TransactionStatus.INERROR: session.FAILED,
}
_SSL_MODES: dict[bytes | None, Protection] = {
    b"require": Protection.ENCRYPTION,
    b"verify-ca": Protection.CERTIFICATE,
    b"verify-full": Protection.HOST_NAME,
}
_DISCONNECT_SQLSTATES = ("57P01", "57P02", "57P03", "57P05")
"""The errors after which the server closes the connection."""


class Psycopg(BlockAdapter):
    """A ``Connection`` or ``AsyncConnection``."""

    vendor = "postgresql"

    async def in_transaction(self) -> bool:
        await self._synchronize()
        return self.connection.info.transaction_status is not TransactionStatus.IDLE

    async def autocommits(self) -> bool:
        return self.connection.autocommit and not await self.in_transaction()

    async def execute(self, sql: str, *parameters: object) -> int:
        await resolved(self._cursor.execute(sql, parameters or None))
        await self._synchronize()
        return int(self._cursor.rowcount)

    async def fetch(self, sql: str, *parameters: object) -> list[Columns]:
        await self.execute(sql, *parameters)
        return list(await resolved(self._cursor.fetchall()))

    async def execute_two(self, first: str, parameters: Sequence[object], second: str) -> int:
        # Use a client-side cursor, because the server binds parameters only for a single statement.
        await resolved(self._client_cursor.execute(f"{first}; {second}", parameters))
        return int(self._client_cursor.rowcount)

    @cached_property
    def _client_cursor(self) -> Any:
        factory: Any = psycopg.AsyncClientCursor if self.is_async else psycopg.ClientCursor
        return factory(self.connection, row_factory=dict_row)

    @cached_property
    def _cursor(self) -> Any:
        """The cursor for all statements. It is reused because creating one is expensive.

        It does not come from the application's cursor factory, which may not support ``%s`` placeholders.
        """
        factory: Any = psycopg.AsyncCursor if self.is_async else psycopg.Cursor
        return factory(self.connection, row_factory=dict_row)

    async def _synchronize(self) -> None:
        """In pipeline mode, wait for the results of the statements so far."""
        if self.connection.pgconn.pipeline_status:
            async with AsyncExitStack() as stack:
                await enter(stack, self.connection.pipeline())

    def _block(self) -> Any:
        return self.connection.transaction()

    async def _rollback(self, error: BaseException) -> None:
        is_reading = self.connection.info.transaction_status is TransactionStatus.ACTIVE
        if is_reading and not self.connection.pgconn.pipeline_status:
            # Close instead: an unfinished ``stream()`` holds the connection's lock, so a rollback would wait forever.
            await resolved(self.connection.close())
        await super()._rollback(error)

    async def _begin(self) -> None:
        try:
            await super()._begin()
        except CancelledError:
            # Close the connection. psycopg cannot roll back a transaction whose start was canceled, so the caller's
            # later statements would run in it and never be committed.
            await self.connection.close()
            raise


class PsycopgSession(PostgresSession):
    """The session of a ``Connection`` or ``AsyncConnection``.

    It uses libpq's asynchronous calls, because psycopg's cursors would begin a transaction by themselves. psycopg reads
    the transaction status from libpq, so it sees the transaction that the session begins.
    """

    returns_all_rows = True

    def __init__(self, connection: psycopg.Connection[Any] | psycopg.AsyncConnection[Any]) -> None:
        super().__init__(connection)
        self._pgconn = connection.pgconn
        self._request: PsycopgRequest | None = None

    def begin_options(self) -> str:
        connection, options = self.connection, ""
        if connection.isolation_level is not None:
            options += f" isolation level {connection.isolation_level.name.replace('_', ' ').lower()}"
        if connection.read_only is not None:
            options += " read only" if connection.read_only else " read write"
        if connection.deferrable is not None:
            options += " deferrable" if connection.deferrable else " not deferrable"
        return options

    @property
    def backend(self) -> int:
        return self._pgconn.backend_pid

    @property
    def protection(self) -> Protection:
        if self._pgconn.host.startswith((b"/", b"@")):
            return Protection.LOCAL
        if not self._pgconn.ssl_in_use:
            return Protection.NONE
        mode = next(option.val for option in self._pgconn.info if option.keyword == b"sslmode")
        return _SSL_MODES.get(mode, Protection.NONE)

    def reported(self, setting: str) -> str | None:
        try:
            return _decoded(self._pgconn.parameter_status(setting.encode()))
        except psycopg.Error:
            return None

    def may_have_sent_end(self) -> bool:
        # A framework does not see ``with connection:`` on the driver's object, which commits and closes it.
        return super().may_have_sent_end() or (self.connection.closed and not self.connection.broken)

    def state(self) -> str:
        # The status of a lost connection is UNKNOWN.
        return session.BROKEN if self._is_disconnected else _STATES.get(self._pgconn.transaction_status, session.BROKEN)

    def execute(self, statement: str) -> Any:
        if self._pgconn.transaction_status == _ACTIVE and not self._is_disconnected:
            raise UsageError("the connection is busy with another statement")
        self._request = PsycopgRequest(self.connection, statement)
        return self._request

    def disconnect(self) -> None:
        self._is_disconnected = True
        if self._request is not None and self._request.on_cut is not None:
            # Wake the waiting task directly. libpq may close its socket immediately, and then the event loop would
            # never report the disconnect.
            self._request.on_cut()
        super().disconnect()

    def fileno(self) -> int:
        try:
            return self._pgconn.socket
        except psycopg.Error:
            return -1

    def close(self) -> None:
        self._is_disconnected = True
        self._pgconn.finish()


class PsycopgRequest:
    """A ``session.Request`` on a libpq connection. Creating it sends the statement."""

    def __init__(self, connection: psycopg.Connection[Any] | psycopg.AsyncConnection[Any], statement: str) -> None:
        self._connection = connection
        self._pgconn = pgconn = connection.pgconn
        self._results: list[PGresult] = []
        self._is_unconfirmed = False
        self.on_cut: Callable[[], None] | None = None
        """Called if the session is disconnected while the response is pending."""
        try:
            self._descriptor = pgconn.socket
            pgconn.send_query(statement.encode())
            while pgconn.flush():
                os.sched_yield()
        except psycopg.Error as error:
            raise broken(error) from error

    def fileno(self) -> int:
        return self._descriptor

    def advance(self) -> bool:
        pgconn = self._pgconn
        self._connection.add_notice_handler(self._on_notice)
        try:
            pgconn.consume_input()
            while not pgconn.is_busy():
                if (result := pgconn.get_result()) is None:
                    return True
                self._results.append(result)
        except psycopg.Error as error:
            raise broken(error) from error
        finally:
            self._connection.remove_notice_handler(self._on_notice)
        return False

    def _on_notice(self, notice: psycopg.errors.Diagnostic) -> None:
        self._is_unconfirmed |= notice.source_function == session.REPLICATION_WAIT

    def result(self) -> StatementResult:
        if self._is_unconfirmed:
            self._pgconn.finish()
            raise ConnectionBrokenError(session.UNCONFIRMED)
        last = self._results[-1]
        if last.status == _FATAL_ERROR:  # The server stops at the first error.
            raise self._error(last)
        rows: list[Sequence[Any]] = []
        for result in self._results:
            if result.ntuples:
                columns = range(result.nfields)
                rows += [
                    tuple([_decoded(result.get_value(row, column)) for column in columns])
                    for row in range(result.ntuples)
                ]
        return StatementResult((last.command_status or b"").decode(), rows)

    def _error(self, result: PGresult) -> SqlError | ConnectionBrokenError:
        code = (result.error_field(DiagnosticField.SQLSTATE) or b"").decode()
        text = result.error_field(DiagnosticField.MESSAGE_PRIMARY) or result.error_message
        message = text.decode("utf-8", "replace").strip()
        if code in _DISCONNECT_SQLSTATES or not code or self._pgconn.status != ConnStatus.OK:
            return ConnectionBrokenError(message, code)
        return SqlError(f"{message} ({code})", code)


def broken(error: psycopg.Error) -> ConnectionBrokenError:
    """Return the session's error for a failure of libpq."""
    return ConnectionBrokenError(" ".join(str(error).split()) or type(error).__name__)


def _decoded(value: bytes | None) -> str | None:
    return None if value is None else str(value, "utf-8", "surrogateescape")
