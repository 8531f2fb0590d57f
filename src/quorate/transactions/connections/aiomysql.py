"""The coordinator's own connections to MariaDB and MySQL for asyncio, with aiomysql."""

import asyncio
from collections.abc import Mapping
from contextlib import nullcontext
from typing import Any

import aiomysql  # type: ignore[import-untyped]  # aiomysql has no type hints
import pymysql
from pymysql.constants import CLIENT

from quorate.sql.aiomysql import AiomysqlSession
from quorate.sql.aiomysql_tls import TlsConnection
from quorate.sql.mysql import translated
from quorate.transactions.connections.mysql import PooledConnection, PooledMySqlSession, unopened
from quorate.transactions.errors import ConnectionBrokenError


class _Connection(PooledConnection, TlsConnection):
    async def _request(self, method: str, *arguments: Any, **options: Any) -> Any:
        with self.lease or nullcontext():
            try:
                return await getattr(aiomysql.Connection, method)(self, *arguments, **options)
            except BaseException as error:
                self._close_unless_answered(error)
                raise

    async def rollback(self) -> None:
        if not self.has_expired:
            await self._request("rollback")

    async def ensure_closed(self) -> None:
        if not self.has_expired:
            await self._request("ensure_closed")


class _Session(PooledMySqlSession, AiomysqlSession):
    _proves_responses = False  # The lease counts the application's requests, which is cheaper.


async def connect(parameters: Mapping[str, Any], seconds: float) -> PooledMySqlSession:
    """Open a session in autocommit mode, with aiomysql. Raises ConnectionBrokenError."""
    chosen = {key: value for key, value in parameters.items() if not key.startswith(("ssl", "read_default_"))}
    is_optional = False
    try:
        if parameters.keys() - chosen.keys() - {"ssl_disabled"} or not parameters.get("ssl_disabled"):
            resolved, is_optional = await asyncio.to_thread(_resolved, parameters)
            chosen |= resolved
        chosen["db"] = chosen.pop("database")
        connection = await _Connection.open(is_optional, **{"autocommit": True, "connect_timeout": seconds, **chosen})
    except (pymysql.Error, OSError) as error:
        # Add the cause, such as an untrusted certificate, because aiomysql's message lacks it.
        reason = f": {error.__cause__!r}" if isinstance(error.__cause__, OSError) else ""
        raise ConnectionBrokenError(f"{translated(error)}{reason}") from error
    session = _Session(connection)
    session.opened()
    return session


def _resolved(parameters: Mapping[str, Any]) -> tuple[dict[str, Any], bool]:
    """Return aiomysql's arguments for an option file and the TLS arguments, and whether TLS is optional.

    PyMySQL resolves the settings, because transactions must connect in the same way as recovery, which uses PyMySQL.
    aiomysql itself takes only an ``SSLContext``, ignores the file's TLS options, and lets the file override the
    arguments.
    """
    names = ("host", "port", "unix_socket", "user", "password", "database", "charset", "ssl", "read_default_")
    found, _ = unopened({key: value for key, value in parameters.items() if key.startswith(names)})
    is_optional = not found.client_flag & CLIENT.SSL
    return {
        **{name: getattr(found, name) for name in ("host", "port", "unix_socket", "user", "charset")},
        "password": found.password.decode("latin1"),
        "ssl": found.ctx if found.ssl else None,
    }, is_optional
