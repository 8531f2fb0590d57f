"""Adapters that present each database driver's connection as a ``session.Session``.

A driver is imported only when one of its connections is used, so unused drivers need not be installed.
"""

import socket
import weakref
from collections.abc import Iterable
from inspect import iscoroutinefunction
from typing import Any

from quorate.errors import UsageError
from quorate.runtime.process import fork
from quorate.transactions.drivers.session import Session

SQLALCHEMY, DJANGO = "sqlalchemy", "django"
_frameworks: "weakref.WeakKeyDictionary[type[Any], str]" = weakref.WeakKeyDictionary()
"""A cache of ``framework_of``, by class."""


_CONNECTIONS = {
    "psycopg": ("Connection", "AsyncConnection"),
    "asyncpg": ("Connection",),
    "pymysql": ("Connection",),
    "MySQLdb": ("Connection",),
    "aiomysql": ("Connection",),
    "asyncmy": ("Connection",),
}
"""The names of the drivers' connection classes, by module."""
_UNWRAP_ATTRIBUTES = ("driver_connection", "raw_connection", "_con", "__wrapped__")
"""The attributes in which wrappers keep the driver's connection.

In order: SQLAlchemy's pool; the package ``databases``; asyncpg's pool and DBUtils; tracers based on wrapt.
"""
_UNWRAP_DEPTH_MAX = 8


def session_for(outermost: Any) -> Session:
    """Return the session of a connection. The connection may be inside a wrapper, such as a pool's proxy.

    Raises UsageError if no connection of a known driver is found.
    """
    connection = outermost
    for _ in range(_UNWRAP_DEPTH_MAX):
        for kind in type(connection).__mro__:
            module = kind.__module__.partition(".")[0]
            if kind.__name__ in _CONNECTIONS.get(module, ()):
                return _session_of(module, connection)
        name = next((name for name in _UNWRAP_ATTRIBUTES if hasattr(connection, name)), None)
        if name is None:
            break
        connection = getattr(connection, name)
        if connection is None:
            raise UsageError(
                f"{_name_of(outermost)} has no connection any more: it was closed, or given back to its pool"
            )
    raise UsageError(
        f"{_name_of(outermost)} is not a connection that can be enlisted; the supported drivers are psycopg 3, "
        "asyncpg, PyMySQL, mysqlclient, aiomysql and asyncmy"
    )


def is_asynchronous(session: Session) -> bool:
    """Return True if the application must await the statements of the session's connection."""
    return iscoroutinefunction(session.execute) or iscoroutinefunction(getattr(session.connection, "execute", None))


def _name_of(what: Any) -> str:
    return f"{type(what).__module__}.{type(what).__qualname__}"


def _session_of(module: str, connection: Any) -> Session:
    if module == "psycopg":
        from quorate.transactions.drivers.psycopg import PsycopgSession

        return PsycopgSession(connection)
    if module == "asyncpg":
        from quorate.transactions.drivers.asyncpg import AsyncpgSession

        return AsyncpgSession(connection)
    if module == "pymysql":
        from quorate.transactions.drivers.pymysql import PyMySQLSession

        return PyMySQLSession(connection)
    if module == "MySQLdb":
        from quorate.transactions.drivers.mysqlclient import MysqlclientSession

        return MysqlclientSession(connection)
    from quorate.transactions.drivers.aiomysql import AiomysqlSession

    return AiomysqlSession(connection)


def framework_of(what: Any) -> str:
    """Return SQLALCHEMY or DJANGO for an engine, connection or session of that framework, and otherwise "".

    The frameworks need not be installed. A connection from SQLAlchemy's pool counts as a wrapped driver connection.
    """
    kind = type(what)
    found = _frameworks.get(kind)
    if found is None:
        modules = {base.__module__.partition(".")[0] for base in kind.__mro__}
        found = next((name for name in (SQLALCHEMY, DJANGO) if name in modules), "")
        if hasattr(kind, "driver_connection"):
            found = ""
        _frameworks[kind] = found
    return found


def descriptor_of(transport: Any) -> int:
    """Return the socket descriptor of an asyncio transport or stream writer, or -1."""
    sock = None if transport is None else transport.get_extra_info("socket")
    return -1 if sock is None else int(sock.fileno())


def shut_down(descriptor: int) -> None:
    """Shut down a socket that a driver owns, which wakes up any thread or task that waits on it."""
    try:
        with socket.socket(fileno=socket.dup(descriptor)) as duplicate:
            duplicate.shutdown(socket.SHUT_RDWR)
    except (OSError, ValueError):
        return


def leave_to_parent(inherited: Iterable[Session]) -> None:
    """Give up the sessions that a forked child has inherited, without disturbing the parent's use of them."""
    for session in inherited:
        fork.leave_to_parent(session, session.fileno())
