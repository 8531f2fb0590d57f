"""Decides whether an update commits by itself, or leaves the commit to a transaction that the application declared.

Most drivers begin a transaction at the first statement, so an open transaction may only mean that something was read.
An idle connection says just as little, because ``with connection:`` sends nothing when it is entered. The decision
therefore never rests on that state. Without autocommit, a connection must be in a declared transaction.

These blocks declare a transaction: ``optimistic.transaction``, a consumer's handler, two-phase commit, Django's
``atomic``, SQLAlchemy's ``begin()`` in a ``with`` statement, psycopg's and asyncpg's ``transaction()``, and ``BEGIN``
in autocommit mode.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from quorate.errors import UsageError
from quorate.sql import session
from quorate.sql.adapter import Adapter
from quorate.sql.drivers import class_names

_declared: Final[set[int]] = set()
"""The ``id`` of each connection or session in one of Quorate's blocks.

This is not a context variable, because FastAPI runs a dependency and its endpoint in different contexts.
"""


@contextmanager
def declaring(connection: object) -> Iterator[None]:
    """Note that the transaction of a connection or session belongs to the enclosing block of Quorate."""
    key = id(_blocking(connection))
    is_outermost = key not in _declared
    _declared.add(key)
    try:
        yield
    finally:
        if is_outermost:
            _declared.remove(key)


def is_managed(connection: Any) -> bool:
    """Return whether Quorate ends the transaction of a connection or session, in a block or in two-phase commit."""
    if id(_blocking(connection)) in _declared or id(connection) in session.attached:
        return True
    if not _is_sqlalchemy(connection):
        return False
    from quorate.sql.sqlalchemy import ENLISTED

    return ENLISTED in connection.info


async def joins_transaction(adapter: Adapter, name: object) -> bool:
    """Return True for a declared transaction, and False for an idle connection in autocommit mode.

    Raises:
        UsageError: The connection is in neither state.
    """
    connection = adapter.connection
    if _is_sqlalchemy(connection):
        if is_managed(connection) or _is_in_begin_block(connection):
            return True
        remedy = "pass the engine or the session maker"
    elif "django.BaseDatabaseWrapper" in class_names(connection):
        if connection.in_atomic_block or connection.get_autocommit():
            return bool(connection.in_atomic_block)
        remedy = "turn Django's autocommit on"
    elif is_managed(connection) or await _begins_only_on_request(adapter):
        return await adapter.in_transaction()
    elif getattr(connection, "_num_transactions", 0):  # psycopg counts the blocks of ``connection.transaction()``.
        return True
    else:
        is_old_sqlite = adapter.vendor == "sqlite" and not hasattr(connection, "autocommit")
        remedy = f"use a connection with {'isolation_level=None' if is_old_sqlite else 'autocommit=True'}"
    raise UsageError(
        f"it is not clear who commits the write to {name}, because its {type(connection).__name__} is not in a "
        f"declared transaction; write inside `with optimistic.transaction(...)`, or {remedy} to commit at once"
    )


def _is_sqlalchemy(connection: object) -> bool:
    return any(name.startswith("sqlalchemy.") for name in class_names(connection))


def _blocking(connection: Any) -> Any:
    """Return the object that SQLAlchemy's asyncio session or connection wraps, or else the argument."""
    return getattr(connection, "sync_session", getattr(connection, "sync_connection", connection))


def _is_in_begin_block(connection: Any) -> bool:
    """Return whether the application has called ``begin`` on SQLAlchemy's session or connection."""
    blocking = _blocking(connection)
    if (transaction := blocking.get_transaction()) is None:
        return False
    if hasattr(transaction, "origin"):
        return bool(transaction.origin.name == "BEGIN")
    # A connection's transaction does not say why it began. It only remembers its ``with`` block.
    return getattr(transaction, "_trans_subject", None) is not None


async def _begins_only_on_request(adapter: Adapter) -> bool:
    """Return whether no statement, but only the application, decides if a transaction is open."""
    connection = adapter.connection
    names = class_names(connection)
    if any(name.startswith("asyncpg.") for name in names):
        return True
    if adapter.vendor == "sqlite":
        # If autocommit is True or False, isolation_level has no effect. aiosqlite lacks the attribute.
        autocommit = getattr(connection, "autocommit", None)
        return autocommit if isinstance(autocommit, bool) else connection.isolation_level is None
    if adapter.vendor == "mysql":
        return bool(connection.get_autocommit())
    if "psycopg2.connection" in names and connection.autocommit:
        # Inside ``with connection:``, psycopg2 begins a transaction at the first statement despite autocommit.
        await adapter.execute("show transaction_isolation")
    return bool(connection.autocommit)
