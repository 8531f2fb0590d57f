"""The adapters for aiomysql and asyncmy."""

import asyncio
from collections.abc import Mapping
from functools import cache
from importlib import import_module
from typing import Any

import pymysql
from pymysql.constants import CLIENT, CR

from quorate.transactions.drivers.pymysql import BaseMySQLSession, NotingConnection, translated, unopened
from quorate.transactions.drivers.session import StatementResult
from quorate.transactions.errors import ConfigurationError, ConnectionBrokenError


class AiomysqlSession(BaseMySQLSession):
    """The ``Session`` of an aiomysql connection."""

    blocks = False
    _cursors = "aiomysql.cursors"

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self._cursor_class = import_module(self._cursors).Cursor

    def _is_open(self) -> bool:
        return not self.connection.closed

    async def execute(self, statement: str) -> StatementResult:
        self._begin_request()
        rows: list[Any] = []
        try:
            async with self.connection.cursor(self._cursor_class) as cursor:
                await cursor.execute(str(statement))
                rows += await cursor.fetchall()
                while await cursor.nextset():
                    rows += await cursor.fetchall()
        except (self.connection.Error, OSError, RuntimeError) as error:
            raise self._failure(error) from error
        except Exception as error:
            if self._is_open():
                raise
            # The drivers do not expect to be closed in the middle of a response.
            raise ConnectionBrokenError("the connection was closed before the response arrived") from error
        self._end_request()
        return StatementResult("", rows)

    def disconnect(self) -> None:
        self._disconnected = True
        self.connection.close()

    close = disconnect

    def fileno(self) -> int:
        return -1


class AsyncmySession(AiomysqlSession):
    """The ``Session`` of an asyncmy connection."""

    _cursors = "asyncmy.cursors"

    def _is_open(self) -> bool:
        return bool(self.connection.connected)


@cache
def _own_class() -> Any:
    """Return the class of the aiomysql connections that Quorate opens. aiomysql is imported only now."""
    import aiomysql  # type: ignore[import-untyped]  # aiomysql has no type hints

    if not hasattr(aiomysql.Connection, "_request_authentication"):
        raise ConfigurationError(f"aiomysql {aiomysql.__version__} cannot be made to require TLS, expected 0.2 or 0.3")

    class OwnConnection(NotingConnection, aiomysql.Connection):  # type: ignore[misc]  # see above
        requires_tls = False

        async def _request_authentication(self) -> None:
            # aiomysql would send the password to a server that offers no TLS, and has no public way to prevent that.
            if not self.server_capabilities & CLIENT.SSL:
                if self.requires_tls:
                    message = "TLS is configured, but the server lacks it"
                    raise pymysql.OperationalError(CR.CR_SSL_CONNECTION_ERROR, message)
                self.client_flag &= ~CLIENT.SSL
            await super()._request_authentication()

    return OwnConnection


async def connect(parameters: Mapping[str, Any], seconds: float) -> AiomysqlSession:
    """Open a session in autocommit mode, with aiomysql. Raises ConnectionBrokenError."""
    chosen = {key: value for key, value in parameters.items() if not key.startswith(("ssl", "read_default_"))}
    is_optional = False
    try:
        if parameters.keys() - chosen.keys() - {"ssl_disabled"}:
            resolved, is_optional = await asyncio.to_thread(_resolved, parameters)
            chosen |= resolved
        chosen["db"] = chosen.pop("database")
        connection = _own_class()(**{"autocommit": True, "connect_timeout": seconds, **chosen})
        connection.requires_tls = bool(chosen.get("ssl")) and not is_optional
        await connection._connect()
    except (pymysql.Error, OSError) as error:
        # Add the cause, such as an untrusted certificate, because aiomysql's message lacks it.
        reason = f": {error.__cause__!r}" if isinstance(error.__cause__, OSError) else ""
        raise ConnectionBrokenError(f"{translated(error)}{reason}") from error
    connection.is_changed = False
    return AiomysqlSession(connection)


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
