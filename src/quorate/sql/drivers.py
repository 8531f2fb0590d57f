"""Finds the adapter for the application's connection, session or engine."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import lru_cache
from importlib import import_module
from typing import Any, Final, NamedTuple

from quorate.runtime.coroutines import enter
from quorate.sql.adapter import Adapter


class _Driver(NamedTuple):
    module: str
    adapter: str
    is_async: bool = False


_DRIVERS: Final = {
    "aiomysql.Connection": _Driver("aiomysql", "Aiomysql", is_async=True),
    "asyncpg.Connection": _Driver("asyncpg", "Asyncpg", is_async=True),
    "asyncpg.PoolConnectionProxy": _Driver("asyncpg", "Asyncpg", is_async=True),
    "django.BaseDatabaseWrapper": _Driver("django", "Django"),
    "django.ConnectionProxy": _Driver("django", "Django"),
    "psycopg.AsyncConnection": _Driver("psycopg", "Psycopg", is_async=True),
    "psycopg.Connection": _Driver("psycopg", "Psycopg"),
    "psycopg2.connection": _Driver("psycopg2", "Psycopg2"),
    "pymysql.Connection": _Driver("pymysql", "PyMySql"),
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


def adapt(connection: Any) -> Adapter:
    """Return the adapter for a connection or session. Raises TypeError."""
    driver = _driver_of(connection)
    module = import_module(f"quorate.sql.{driver.module}")
    adapter: Adapter = getattr(module, driver.adapter)(connection, driver.is_async)
    return adapter


def is_factory(source: object) -> bool:
    """Return whether the object is SQLAlchemy's engine or session maker, which has no transaction itself."""
    return bool(class_names(source) & _FACTORIES)


def pool_of(connection: Any) -> object:
    """Return the pool of SQLAlchemy's session or connection, which all variants of its engine share, or else None."""
    if not any(name.startswith("sqlalchemy.") for name in class_names(connection)):
        return None
    engine = getattr(getattr(connection, "bind", connection), "engine", None)
    return getattr(engine, "pool", None)


def is_async(source: object) -> bool:
    """Return whether a connection, a session or a factory is for asyncio. Raises TypeError."""
    if is_factory(source):
        return bool(class_names(source) & _ASYNC_FACTORIES)
    return _driver_of(source).is_async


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


def _driver_of(connection: object) -> _Driver:
    for name in class_names(connection):
        if name in _DRIVERS:
            return _DRIVERS[name]
    packages = ", ".join(sorted({driver.module for driver in _DRIVERS.values()}))
    raise TypeError(
        f"the connection is of type {type(connection).__module__}.{type(connection).__name__}, expected the connection "
        f"or session of the transaction, from one of these packages: {packages}"
    )
