"""Recognizes the exceptions that mean that a transaction conflicted with another and may succeed if it is retried.

An exception is recognized by the names of its class and attributes, so no database driver is imported or required.
Wrapped exceptions (SQLAlchemy's ``orig``, causes and groups) are inspected too.

Sources: PostgreSQL 15, section 13.5 and appendix A (40001, 40P01); MariaDB's error codes (1213: deadlock, 1020: record
changed since it was read, 1205: lock wait timeout); SQLAlchemy, "Configuring a Version Counter"; ZooKeeper's
BadVersion.
"""

from collections.abc import Iterator

from quorate.sql.session import ParticipantError

SQLSTATES = frozenset(("40001", "40P01"))
"""PostgreSQL's serialization failure and deadlock. psycopg 3 and asyncpg use ``sqlstate``, psycopg2 ``pgcode``."""
MYSQL_CODES = frozenset((1213, 1020))
"""The errors of MariaDB and MySQL after which the whole transaction is rolled back."""
LOCK_WAIT_TIMEOUT = 1205
"""The lock wait timeout of MariaDB and MySQL.

By default only the statement is rolled back, so it is safe to retry only if the function always rolls back on errors.
"""
_CODED_MODULES = ("pymysql", "MySQLdb", "mariadb", "mysql", "aiomysql", "asyncmy")
_CONFLICT_CLASS_NAMES = frozenset(
    (("sqlalchemy", "StaleDataError"), ("kazoo", "BadVersionError"), ("concurrency", "RecordModifiedError"))
)
_MAYBE_COMMITTED = frozenset(
    ("quorate", name) for name in ("InDoubtError", "HeuristicOutcomeError", "OutcomeUnknownError")
)
_WATCH_ERRORS = frozenset((("redis", "WatchError"), ("valkey", "WatchError")))
_NO_SUCH_SAVEPOINT = 1305
_LOCK_NOT_AVAILABLE = "55P03"
_DEPTH = 8


def is_conflict(error: BaseException, *, lock_wait_timeout: bool = False) -> bool:
    """Return True if an exception, or one that it wraps, is an optimistic locking conflict.

    To mark your own exception as a conflict, set ``__optimistic_conflict__ = True`` in its class. If you set it to
    ``False``, the exception is not a conflict even if it wraps one. An unknown outcome is never a conflict.

    Args:
        error: The exception. Its ``orig`` and ``__cause__`` are inspected too. An ``ExceptionGroup`` is a conflict only
            if all its exceptions are conflicts.
        lock_wait_timeout: If true, MariaDB's error 1205 also counts as a conflict.

    Examples:
        >>> class StaleCartError(Exception):
        ...     __optimistic_conflict__ = True
        >>> optimistic.is_conflict(StaleCartError())
        True
        >>> optimistic.is_conflict(ValueError())
        False
    """
    codes = MYSQL_CODES | {LOCK_WAIT_TIMEOUT} if lock_wait_timeout else MYSQL_CODES
    return _is_conflict(error, codes, _DEPTH)


def _is_conflict(error: BaseException, codes: frozenset[int], depth: int) -> bool:
    chain = list(causes(error))
    if depth == 0 or any(_forbids_retry(found) for found in chain):
        return False
    if groups := [found for found in chain if isinstance(found, BaseExceptionGroup)]:
        return all(_is_conflict(member, codes, depth - 1) for group in groups for member in group.exceptions)
    return any(_is_direct_conflict(found, codes) for found in chain)


def _forbids_retry(error: BaseException) -> bool:
    is_marked = getattr(type(error), "__optimistic_conflict__", None) is False
    return is_marked or _is_one_of(error, _MAYBE_COMMITTED)


def _is_direct_conflict(error: BaseException, codes: frozenset[int]) -> bool:
    if getattr(type(error), "__optimistic_conflict__", False) or _is_one_of(error, _CONFLICT_CLASS_NAMES):
        return True
    if _is_one_of(error, _WATCH_ERRORS):
        # The same class reports a lost connection, after which EXEC may have run. Only the message differs.
        return error.args == ("Watched variable changed.",)
    if isinstance(error, ParticipantError):
        # A database's error that made a distributed transaction abort.
        return error.code in SQLSTATES or error.code in {str(code) for code in codes}
    return sqlstate(error) in SQLSTATES or _mysql_code(error) in codes


def _is_one_of(error: BaseException, classes: frozenset[tuple[str, str]]) -> bool:
    return any((base.__module__.partition(".")[0], base.__name__) in classes for base in type(error).__mro__)


def sqlstate(error: BaseException) -> str:
    """Return the SQLSTATE of a driver's error, or ""."""
    return str(getattr(error, "sqlstate", None) or getattr(error, "pgcode", None) or "")


def is_lock_timeout(error: BaseException) -> bool:
    """Return whether PostgreSQL has ended a wait for a lock."""
    return _LOCK_NOT_AVAILABLE in map(sqlstate, causes(error)) and not any(map(_forbids_retry, causes(error)))


def is_missing_savepoint(error: BaseException) -> bool:
    """Return whether the error says that a savepoint does not exist, in MariaDB or MySQL."""
    return _mysql_code(error) == _NO_SUCH_SAVEPOINT


def _mysql_code(error: BaseException) -> object:
    if type(error).__module__.partition(".")[0] not in _CODED_MODULES:
        return None
    code = getattr(error, "errno", None)
    return code if isinstance(code, int) else next(iter(error.args), None)


def causes(error: BaseException, depth: int = _DEPTH) -> Iterator[BaseException]:
    """Yield the exception, and recursively the exceptions that it wraps or was caused by."""
    yield error
    if depth == 0:
        return
    inner: list[object] = [getattr(error, "orig", None), error.__cause__]
    if is_missing_savepoint(error):
        # Inspect the preceding exception too. A deadlock discards the savepoints, so the rollback to a savepoint fails
        # with an error that hides the deadlock.
        inner.append(error.__context__)
    for found in inner:
        if isinstance(found, BaseException):
            yield from causes(found, depth - 1)
