"""Presents each database driver's connection as a ``session.Session``.

``quorate.sql`` runs statements for the other libraries. A coordinator also needs what that package lacks: several
statements in flight, the server's command tags, and a way to break a connection that does not respond.

A driver is imported only when one of its connections is used, so unused drivers need not be installed. The few private
attributes that are used here are listed in docs/internals/dependencies.md.
"""

import socket
from collections.abc import Iterable
from functools import lru_cache
from importlib import import_module
from inspect import iscoroutinefunction
from typing import Any, Final

from quorate.errors import UsageError
from quorate.runtime.process import fork
from quorate.sql.drivers import class_names
from quorate.transactions.drivers.session import Session

SQLALCHEMY, DJANGO = "sqlalchemy", "django"

_SESSIONS: Final = {
    "psycopg.Connection": ("psycopg", "PsycopgSession"),
    "psycopg.AsyncConnection": ("psycopg", "PsycopgSession"),
    "asyncpg.Connection": ("asyncpg", "AsyncpgSession"),
    "pymysql.Connection": ("pymysql", "PyMySQLSession"),
    "MySQLdb.Connection": ("pymysql", "MysqlclientSession"),
    "aiomysql.Connection": ("aiomysql", "AiomysqlSession"),
    "asyncmy.Connection": ("aiomysql", "AsyncmySession"),
}
"""The module and the class of the session, for each class of connections."""
_UNWRAP_ATTRIBUTES: Final = ("driver_connection", "raw_connection", "_con", "__wrapped__")
"""The attributes in which wrappers keep the driver's connection.

In order: SQLAlchemy's pool; the package ``databases``; asyncpg's pool and DBUtils; tracers based on wrapt.
"""
_UNWRAP_DEPTH_MAX: Final = 8


def session_for(outermost: Any) -> Session:
    """Return the session of a connection. The connection may be inside a wrapper, such as a pool's proxy.

    Raises UsageError if no connection of a known driver is found.
    """
    connection = outermost
    for _ in range(_UNWRAP_DEPTH_MAX):
        attribute = next((name for name in _UNWRAP_ATTRIBUTES if hasattr(connection, name)), None)
        if attribute is None:
            break
        connection = getattr(connection, attribute)
        if connection is None:
            raise UsageError(
                f"{_name_of(outermost)} has no connection any more: it was closed, or given back to its pool"
            )
    for name in class_names(connection) & _SESSIONS.keys():
        module, kind = _SESSIONS[name]
        session: Session = getattr(import_module(f"{__name__}.{module}"), kind)(connection)
        return session
    raise UsageError(
        f"{_name_of(outermost)} is not a connection that can be enlisted; the supported drivers are psycopg 3, "
        "asyncpg, PyMySQL, mysqlclient, aiomysql and asyncmy"
    )


def is_asynchronous(session: Session) -> bool:
    """Return True if the application must await the statements of the session's connection."""
    return iscoroutinefunction(session.execute) or iscoroutinefunction(getattr(session.connection, "execute", None))


def _name_of(what: Any) -> str:
    return f"{type(what).__module__}.{type(what).__qualname__}"


def framework_of(what: Any) -> str:
    """Return SQLALCHEMY or DJANGO for an engine, connection or session of that framework, and otherwise "".

    The frameworks need not be installed. A connection from SQLAlchemy's pool counts as a wrapped driver connection.
    """
    return "" if hasattr(type(what), "driver_connection") else _framework_among(class_names(what))


@lru_cache
def _framework_among(names: frozenset[str]) -> str:
    packages = {name.partition(".")[0] for name in names}
    return SQLALCHEMY if SQLALCHEMY in packages else DJANGO if DJANGO in packages else ""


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
