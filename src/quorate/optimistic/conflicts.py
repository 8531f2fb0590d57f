"""Recognizes the exceptions that mean that a transaction conflicted with another and may succeed if it is retried.

An exception is recognized by the names of its class and attributes, so no database driver is imported or required.
Wrapped exceptions (SQLAlchemy's ``orig``, causes and groups) are inspected too.

Sources: PostgreSQL 15, section 13.5 and appendix A (40001, 40P01); MariaDB's error codes (1213: deadlock, 1020: record
changed since it was read, 1205: lock wait timeout); SQLAlchemy, "Configuring a Version Counter"; ZooKeeper's
BadVersion.
"""

from collections.abc import Iterator

SQLSTATES = frozenset(("40001", "40P01"))
"""PostgreSQL's serialization failure and deadlock. psycopg 3 and asyncpg use ``sqlstate``, psycopg2 ``pgcode``."""
MYSQL_CODES = frozenset((1213, 1020))
"""The errors of MariaDB and MySQL after which the whole transaction is rolled back."""
LOCK_WAIT_TIMEOUT = 1205
"""The lock wait timeout of MariaDB and MySQL.

By default only the statement is rolled back, so it is safe to retry only if the function always rolls back on errors.
"""
_CODED_MODULES = ("pymysql", "MySQLdb", "mariadb", "mysql", "aiomysql", "asyncmy")
_CONFLICT_CLASS_NAMES = frozenset((("sqlalchemy", "StaleDataError"), ("kazoo", "BadVersionError")))
_PARTICIPANT = ("quorate.transactions.errors", "ParticipantError")
"""The error of a transaction's participant. Its ``code`` is the database's error code, for any database."""
_DEPTH = 8


def is_conflict(error: BaseException, *, lock_wait_timeout: bool = False) -> bool:
    """Return True if an exception, or one that it wraps, is an optimistic locking conflict.

    To mark your own exception as a conflict, set ``__optimistic_conflict__ = True`` in its class.

    Args:
        error: The exception. Its ``orig``, its ``__cause__`` and the members of a group are inspected too.
        lock_wait_timeout: If true, MariaDB's error 1205 also counts as a conflict.
    """
    codes = MYSQL_CODES | {LOCK_WAIT_TIMEOUT} if lock_wait_timeout else MYSQL_CODES
    return any(_is_direct_conflict(found, codes) for found in _related(error, _DEPTH))


def _is_direct_conflict(error: BaseException, codes: frozenset[int]) -> bool:
    if getattr(type(error), "__optimistic_conflict__", False):
        return True
    kind = type(error)
    if any((base.__module__.partition(".")[0], base.__name__) in _CONFLICT_CLASS_NAMES for base in kind.__mro__):
        return True
    if any((base.__module__, base.__name__) == _PARTICIPANT for base in kind.__mro__):
        # A database's error that made a distributed transaction abort.
        said = getattr(error, "code", "")
        return said in SQLSTATES or said in {str(code) for code in codes}
    state = getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)
    if isinstance(state, str) and state in SQLSTATES:
        return True
    if kind.__module__.partition(".")[0] in _CODED_MODULES:
        code = getattr(error, "errno", None)
        if not isinstance(code, int):
            code = error.args[0] if error.args else None
        return code in codes
    return False


def _related(error: BaseException, depth: int) -> Iterator[BaseException]:
    """Yield the exception, and recursively the exceptions that it wraps or was caused by."""
    yield error
    if depth == 0:
        return
    inner: list[object] = [getattr(error, "orig", None), error.__cause__]
    if isinstance(error, BaseExceptionGroup):
        inner += error.exceptions
    for found in inner:
        if isinstance(found, BaseException):
            yield from _related(found, depth - 1)
