"""The adapter for aiomysql and asyncmy, whose internals follow PyMySQL's."""

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import Any

import pymysql
from pymysql.constants import CLIENT, CR

from quorate.transactions.drivers import descriptor_of, private_apis
from quorate.transactions.drivers import session as sessions
from quorate.transactions.drivers.pymysql import BaseMySQLSession, packet, resetting, translated, unopened
from quorate.transactions.drivers.session import StatementResult
from quorate.transactions.errors import ConnectionBrokenError

_IN_TRANSACTION = 1


_SETTINGS = ("_charset", "_encoding", "cursorclass")
"""The attributes of an aiomysql connection that applications may change."""


class AiomysqlSession(BaseMySQLSession):
    """The ``Session`` of an aiomysql or asyncmy connection."""

    blocks = False

    def __init__(self, connection: Any) -> None:
        if any(kind.__module__.startswith("asyncmy.") for kind in type(connection).__mro__):
            private_apis.ASYNCMY.check(connection)
        else:
            private_apis.AIOMYSQL.check(connection)
        super().__init__(connection)
        self._in_flight = False
        """True while a response is pending or was never read."""
        self.is_own = False
        self._is_used = False
        """True if the session must be reset before the next statement."""
        self._as_opened = {name: getattr(connection, name, None) for name in _SETTINGS}

    def state(self) -> str:
        closed = getattr(self.connection, "closed", False) or not getattr(self.connection, "_connected", True)
        if self._disconnected or self._in_flight or closed:
            return sessions.BROKEN
        if self._attached or self.connection.server_status & _IN_TRANSACTION:
            return sessions.OPEN
        return sessions.IDLE

    async def execute(self, statement: str) -> StatementResult:
        if self._disconnected or self._in_flight:
            raise ConnectionBrokenError("the connection is lost")
        self._in_flight = True
        if self._is_used:
            self._is_used = False
            await self._reset()
        rows: list[Any] = []
        try:
            # This is what a cursor does, without its conversion of the rows.
            await self.connection.query(statement)
            while True:
                result = self.connection._result
                if result.rows:
                    rows += result.rows
                if not result.has_next:
                    break
                await self.connection.next_result()
        except Exception as error:
            if isinstance(error, (OSError, RuntimeError)) or _is_driver_error(error):
                found = translated(error)
                self._in_flight = isinstance(found, ConnectionBrokenError)
                raise found from error
            raise
        if not result.field_count:
            # Copy the status, because asyncmy ignores the value 0 (autocommit is off, and no transaction is open).
            self.connection.server_status = result.server_status
        self._in_flight = False
        return StatementResult("", rows)

    def reset(self) -> None:
        for name, value in self._as_opened.items():
            setattr(self.connection, name, value)
        self._is_used = True

    async def _reset(self) -> None:
        """Reset the server session. All commands are sent in one write."""
        connection = self.connection
        try:
            commands = resetting(connection)
            connection._write_bytes(b"".join([packet(*command) for command in commands]))
            for _ in commands:
                connection._next_seq_id = 1
                await connection._read_query_result()
                while connection._result.has_next:
                    await connection._read_query_result()
        except Exception as error:
            raise ConnectionBrokenError(str(error)) from error

    def fileno(self) -> int:
        # aiomysql has a stream writer, and asyncmy has a transport.
        return descriptor_of(getattr(self.connection, "_writer", None) or getattr(self.connection, "_transport", None))

    def close(self) -> None:
        self._disconnected = True
        self.connection.close()


async def connect(parameters: Mapping[str, Any], seconds: float) -> AiomysqlSession:
    """Open a session in autocommit mode, with aiomysql. Raises ConnectionBrokenError."""
    import aiomysql  # type: ignore[import-untyped]  # aiomysql has no type hints

    chosen = {key: value for key, value in parameters.items() if not key.startswith(("ssl", "read_default_"))}
    is_optional = False
    try:
        if parameters.keys() - chosen.keys() - {"ssl_disabled"}:
            resolved, is_optional = await asyncio.to_thread(_resolved, parameters)
            chosen |= resolved
        chosen["db"] = chosen.pop("database")
        connection = aiomysql.Connection(**{"autocommit": True, "connect_timeout": seconds, **chosen})
        private_apis.AIOMYSQL_LOGIN.check(connection)
        if chosen.get("ssl"):
            connection._request_authentication = partial(_log_in_with_tls, connection, is_optional)
        await connection._connect()
    except (pymysql.Error, OSError) as error:
        # Add the cause, such as an untrusted certificate, because aiomysql's message lacks it.
        reason = f": {error.__cause__!r}" if isinstance(error.__cause__, OSError) else ""
        raise ConnectionBrokenError(f"{translated(error)}{reason}") from error
    session = AiomysqlSession(connection)
    # Reset the new session too, so that all transactions get the same collation. On MySQL, aiomysql's handshake and a
    # reset select different ones.
    session.reset()
    return session


async def _log_in_with_tls(connection: Any, is_optional: bool) -> None:
    """Log in. If the server does not offer TLS, fail unless ``is_optional`` is true."""
    del connection._request_authentication
    if not connection.server_capabilities & CLIENT.SSL:
        if not is_optional:
            raise pymysql.OperationalError(CR.CR_SSL_CONNECTION_ERROR, "TLS is configured, but the server lacks it")
        connection.client_flag &= ~CLIENT.SSL
    await connection._request_authentication()


def _resolved(parameters: Mapping[str, Any]) -> tuple[dict[str, Any], bool]:
    """Return aiomysql's arguments for an option file and the TLS arguments, and whether TLS is optional.

    PyMySQL resolves the settings, because transactions must connect in the same way as recovery, which uses PyMySQL.
    aiomysql itself takes only an ``SSLContext``, ignores the file's TLS options, and lets the file override the
    arguments.
    """
    names = ("host", "port", "unix_socket", "user", "password", "database", "charset", "ssl", "read_default_")
    found, mode = unopened({key: value for key, value in parameters.items() if key.startswith(names)})
    is_optional = not found.client_flag & CLIENT.SSL
    return {
        **{name: getattr(found, name) for name in ("host", "port", "unix_socket", "user", "charset")},
        "password": found.password.decode("latin1"),
        "ssl": found.ctx if mode == "PREFERRED" or not is_optional else None,
    }, is_optional


def _is_driver_error(error: Exception) -> bool:
    return any(kind.__module__.partition(".")[0] in ("pymysql", "aiomysql", "asyncmy") for kind in type(error).__mro__)
