"""Recognizes an application's database connection by the names of its classes, and imports only its own driver."""

import itertools
import re
from typing import Any, Final

_KINDS: Final = {
    "aiomysql": ("Connection",),
    "asyncpg": ("Connection", "PoolConnectionProxy"),
    "django": ("BaseDatabaseWrapper", "ConnectionProxy"),
    "psycopg": ("AsyncConnection", "Connection"),
    "psycopg2": ("connection",),
    "pymysql": ("Connection",),
    "sqlalchemy": (
        "AsyncConnection",
        "AsyncSession",
        "Connection",
        "Session",
        "async_scoped_session",
        "scoped_session",
    ),
    "sqlite3": ("Connection",),
}


def kind_of(connection: object) -> str:
    """Return a name such as ``psycopg.Connection``, also for a subclass. Raises TypeError."""
    for base in connection.__class__.__mro__:
        if base.__name__ in _KINDS.get(package := base.__module__.partition(".")[0], ()):
            return f"{package}.{base.__name__}"
    raise TypeError(
        f"the connection is of type {type(connection).__module__}.{type(connection).__name__}, expected the connection "
        f"or session of the transaction, from one of these packages: {', '.join(_KINDS)}"
    )


def sqlite_has_transaction(connection: Any) -> bool:
    """Return whether a transaction is open, or the driver begins one before an insert."""
    autocommit = getattr(connection, "autocommit", None) is True or connection.isolation_level is None
    return connection.in_transaction or not autocommit


def plain_cursor(connection: Any) -> Any:
    """Return a cursor that takes ``%s`` and returns tuples, whatever the connection's own kind of cursor is."""
    match kind_of(connection):
        case "psycopg2.connection":
            from psycopg2.extensions import cursor

            return connection.cursor(cursor_factory=cursor)
        case "pymysql.Connection":
            from pymysql.cursors import Cursor

            return connection.cursor(Cursor)
        case "aiomysql.Connection":
            import aiomysql  # type: ignore[import-untyped]

            return connection.cursor(aiomysql.Cursor)
        case kind:
            import psycopg

            factory: Any = psycopg.Cursor if kind == "psycopg.Connection" else psycopg.AsyncCursor
            return factory(connection, row_factory=psycopg.rows.tuple_row)


def numbered(sql: str, prefix: str) -> str:
    """Replace each ``%s`` with the prefix and a number from 1."""
    numbers = itertools.count(1)
    return re.sub("%s", lambda _: f"{prefix}{next(numbers)}", sql)


def sqlalchemy_has_transaction(connection: Any) -> bool:
    """Return whether the statements of SQLAlchemy's connection wait for a commit."""
    driver = connection.connection.dbapi_connection
    if connection.dialect.name == "sqlite":
        if not connection.in_transaction():
            connection.begin()  # The application's listener may send BEGIN, as SQLAlchemy's manual suggests.
        return sqlite_has_transaction(connection.connection.driver_connection)
    if connection.dialect.driver == "asyncpg":
        # Two-phase commit begins the transaction itself, and sets SQLAlchemy's adapter to autocommit.
        return not driver.autocommit or bool(driver.driver_connection.is_in_transaction())
    return not (driver.get_autocommit() if hasattr(driver, "get_autocommit") else driver.autocommit)
