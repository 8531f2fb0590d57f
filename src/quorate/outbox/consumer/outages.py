"""Recognizes the errors that come from the database's state, and so say nothing about an event.

The classes of DB-API do not suffice: PyMySQL raises OperationalError for an unknown column, and psycopg raises
InternalError on a read-only server.

Source: "PostgreSQL Error Codes", and the error references of MySQL and MariaDB.
"""

from collections.abc import Iterator
from traceback import walk_tb
from typing import Final

_SQLSTATES: Final = (
    "08",  # connection exception
    "25006",  # read-only transaction
    "25P03",  # idle-in-transaction timeout
    "25P04",  # transaction timeout
    "40",  # deadlock, serialization failure
    "53",  # full disk, no memory, too many connections
    "55P03",  # lock timeout
    "57",  # shutdown, cancellation, statement timeout
    "58",  # I/O error
)
_MYSQL_CODES: Final = frozenset({
    3, 1021, 1026, 1030, 1114, 1180, 1598,  # full disk, I/O error
    1037, 1040, 1041, 1203, 1226, 1637,  # no memory, too many connections or transactions
    1020, 1205, 1213, 1412, 3101, 3572,  # conflict, lock timeout, deadlock
    1036, 1047, 1290, 1792, 1836, 1874, 3100,  # read-only, or outside its cluster
    1053, 1317, 1927, 1969, 3024, 4031,  # shutdown, cancellation, timeout
    2002, 2003, 2006, 2013, 2055,  # no connection
})  # fmt: skip
_NO_SAVEPOINT: Final = ("25P01", "3B001", 1305)


class OutageError(Exception):
    """The database has failed during an attempt."""


def is_outage(error: BaseException) -> bool:
    """Return whether an error, or any error that it wraps, is a failure of the database."""
    return any(isinstance(one, OutageError) or _is_outage(one) for one in _chain(error))


def is_disconnection(error: BaseException) -> bool:
    """Return whether one of the consumer's own statements has found the connection closed.

    From a handler, the same classes can mean a wrong call, or a failure of another service.
    """
    return isinstance(error, OSError) or type(error).__name__ == "InterfaceError"


def is_missing_savepoint(error: BaseException) -> bool:
    return any(_code(one) in _NO_SAVEPOINT for one in _chain(error))


def _is_outage(error: BaseException) -> bool:
    if isinstance(error, TimeoutError):
        # Only its origin tells asyncpg's command_timeout from a timeout of another service.
        return any(frame.f_globals.get("__package__") == "asyncpg" for frame, _ in walk_tb(error.__traceback__))
    code = _code(error)
    if isinstance(code, str):
        return code.startswith(_SQLSTATES)
    if _package(error) in ("psycopg", "psycopg2"):
        # libpq's own errors have no code.
        return any(base.__name__ == "OperationalError" for base in type(error).__mro__)
    return code in _MYSQL_CODES or getattr(error, "connection_invalidated", False)


def _package(error: BaseException) -> str:
    return type(error).__module__.partition(".")[0]


def _code(error: BaseException) -> str | int | None:
    if _package(error) in ("pymysql", "MySQLdb", "asyncmy", "mysql"):
        return error.args[0] if error.args and isinstance(error.args[0], int) else None
    return getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)


def _chain(error: BaseException) -> Iterator[BaseException]:
    pending: list[object] = [error]
    seen = set()
    while pending:
        if isinstance(one := pending.pop(), BaseException) and id(one) not in seen:
            seen.add(id(one))
            yield one
            pending += one.__cause__, one.__context__, *one.args
            if isinstance(one, BaseExceptionGroup):
                pending += one.exceptions
