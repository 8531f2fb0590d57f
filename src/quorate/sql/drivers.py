"""Finds the adapter or the ``Session`` for the application's connection, session or engine."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import lru_cache
from importlib import import_module
from typing import Any, Final, NamedTuple

from quorate.errors import UsageError
from quorate.runtime.coroutines import enter
from quorate.sql.adapter import Adapter
from quorate.sql.session import Session


class _Driver(NamedTuple):
    """A module of this package, and the names of its classes. A name is "" if there is no such class."""

    module: str
    adapter: str
    session: str = ""
    is_async: bool = False


_DRIVERS: Final = {
    "MySQLdb.Connection": _Driver("mysqlclient", "", "MysqlclientSession"),
    "aiomysql.Connection": _Driver("aiomysql", "Aiomysql", "AiomysqlSession", is_async=True),
    "asyncmy.Connection": _Driver("asyncmy", "", "AsyncmySession", is_async=True),
    "asyncpg.Connection": _Driver("asyncpg", "Asyncpg", "AsyncpgSession", is_async=True),
    "asyncpg.PoolConnectionProxy": _Driver("asyncpg", "Asyncpg", is_async=True),
    "django.BaseDatabaseWrapper": _Driver("django", "Django"),
    "django.ConnectionProxy": _Driver("django", "Django"),
    "psycopg.AsyncConnection": _Driver("psycopg", "Psycopg", "PsycopgSession", is_async=True),
    "psycopg.Connection": _Driver("psycopg", "Psycopg", "PsycopgSession"),
    "psycopg2.connection": _Driver("psycopg2", "Psycopg2"),
    "pymysql.Connection": _Driver("pymysql", "PyMySql", "PyMySqlSession"),
    "sqlalchemy.AsyncConnection": _Driver("sqlalchemy", "SqlAlchemyConnection", is_async=True),
    "sqlalchemy.AsyncSession": _Driver("sqlalchemy", "SqlAlchemySession", is_async=True),
    "sqlalchemy.Connection": _Driver("sqlalchemy", "SqlAlchemyConnection"),
    "sqlalchemy.Session": _Driver("sqlalchemy", "SqlAlchemySession"),
    "sqlalchemy.async_scoped_session": _Driver("sqlalchemy", "SqlAlchemySession", is_async=True),
    "sqlalchemy.scoped_session": _Driver("sqlalchemy", "SqlAlchemySession"),
    "sqlite3.Connection": _Driver("sqlite3", "Sqlite"),
}
_ASYNC_FACTORIES: Final = frozenset(("sqlalchemy.AsyncEngine", "sqlalchemy.async_sessionmaker"))
_FACTORIES: Final = _ASYNC_FACTORIES | {"sqlalchemy.Engine", "sqlalchemy.sessionmaker"}
_UNWRAP_ATTRIBUTES: Final = ("driver_connection", "raw_connection", "_con", "__wrapped__")
"""The attributes in which wrappers keep the driver's connection.

In order: SQLAlchemy's pool; the package ``databases``; asyncpg's pool and DBUtils; tracers based on wrapt.
"""
_UNWRAP_DEPTH_MAX: Final = 8


def adapt(connection: Any) -> Adapter:
    """Return the adapter for a connection or session. Raises TypeError."""
    driver = _driver_of(connection)
    if driver is None or not driver.adapter:
        raise _unknown_error(connection)
    module = import_module(f"quorate.sql.{driver.module}")
    adapter: Adapter = getattr(module, driver.adapter)(connection, driver.is_async)
    return adapter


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
    driver = _driver_of(connection)
    if driver is None or not driver.session:
        raise UsageError(
            f"{_name_of(outermost)} is not a connection that can be enlisted; the supported drivers are psycopg 3, "
            "asyncpg, PyMySQL, mysqlclient, aiomysql and asyncmy"
        )
    session: Session = getattr(import_module(f"quorate.sql.{driver.module}"), driver.session)(connection)
    return session


def is_factory(source: object) -> bool:
    """Return whether the object is SQLAlchemy's engine or session maker, which has no transaction itself."""
    return bool(class_names(source) & _FACTORIES)


def pool_of(connection: Any) -> object:
    """Return the pool of SQLAlchemy's session or connection, which all variants of its engine share, or else None."""
    if not any(name.startswith("sqlalchemy.") for name in class_names(connection)):
        return None
    engine = getattr(getattr(connection, "bind", connection), "engine", None)
    return getattr(engine, "pool", None)


def address_of(connection: Any) -> tuple[Any, ...] | None:
    """Return the host, port and database of a driver's connection to a server, or None if it does not show them."""
    if hasattr(info := getattr(connection, "info", None), "dbname"):
        return tuple(getattr(info, name) for name in ("host", "port", "dbname"))
    if hasattr(connection, "unix_socket"):
        return connection.unix_socket or connection.host, connection.port, connection.db
    if hasattr(connection, "_addr"):
        return connection._addr, connection._params.database
    return None


def is_async(source: object) -> bool:
    """Return whether a connection, a session or a factory is for asyncio. Raises TypeError."""
    if is_factory(source):
        return bool(class_names(source) & _ASYNC_FACTORIES)
    driver = _driver_of(source)
    if driver is None:
        raise _unknown_error(source)
    return driver.is_async


@asynccontextmanager
async def connected(source: Any) -> AsyncIterator[Adapter]:
    """Adapt a connection or session, or take one from a factory until the end of the block."""
    if not is_factory(source):
        yield adapt(source)
        return
    async with AsyncExitStack() as stack:
        yield adapt(await enter(stack, source() if callable(source) else source.connect()))


def class_names(value: Any) -> frozenset[str]:
    """Return names such as ``psycopg.Connection`` for the class of a value and its bases."""
    # Unlike type(), ``__class__`` sees through a proxy, such as OpenTelemetry's.
    return _names_of(value.__class__)


@lru_cache
def _names_of(cls: type) -> frozenset[str]:
    return frozenset(f"{base.__module__.partition('.')[0]}.{base.__name__}" for base in cls.__mro__)


def _driver_of(connection: object) -> _Driver | None:
    return next((_DRIVERS[name] for name in class_names(connection) if name in _DRIVERS), None)


def _name_of(what: object) -> str:
    return f"{type(what).__module__}.{type(what).__name__}"


def _unknown_error(connection: object) -> TypeError:
    packages = ", ".join(sorted({driver.module for driver in _DRIVERS.values() if driver.adapter}))
    return TypeError(
        f"the connection is of type {_name_of(connection)}, expected the connection or session of the transaction, "
        f"from one of these packages: {packages}"
    )
