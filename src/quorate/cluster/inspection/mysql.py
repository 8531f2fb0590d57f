"""Opens the MySQL and MariaDB sessions in which Quorate's own tools run statements."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from quorate.cluster.inspection.errors import AccessDeniedError, InspectionError
from quorate.cluster.services.mysql import ADMIN
from quorate.common import extras
from quorate.common.address import split_host_port
from quorate.faults import HELPER

if TYPE_CHECKING:
    from pymysql.cursors import Cursor

_DENIALS: Final = (1044, 1045, 1142, 1227)
"""The error codes for denied access: to a database, at login, to a table, and for a missing privilege."""
_MISSING: Final = (1049, 1146)
"""The error codes for an unknown database and an unknown table."""


def admin_login(credentials: Mapping[str, str]) -> dict[str, str]:
    """Return the login with the most rights, without a database. For an upstream server, that is the user's login."""
    if "admin_password" in credentials:
        return {"user": ADMIN, "password": credentials["admin_password"], "database": ""}
    return {**credentials, "database": ""}


@contextmanager
def session(address: str, login: Mapping[str, str], timeout_s: float) -> Iterator[Cursor]:
    """Yield a cursor in autocommit mode. Raises InspectionError if the login or a statement fails."""
    with extras.importing("mysql", "A session in MySQL"):
        import pymysql

    host, port = split_host_port(address)
    try:
        with pymysql.connect(
            host=host,
            port=port,
            user=login["user"],
            password=login["password"].encode(),
            database=login["database"] or None,
            autocommit=True,
            ssl_disabled=True,
            program_name=HELPER,
            connect_timeout=timeout_s,
            read_timeout=timeout_s,
        ) as connection:
            yield connection.cursor()
    except pymysql.Error as error:
        kind = AccessDeniedError if error.args[0] in _DENIALS else InspectionError
        raise kind(f"MySQL at {address}: {error.args[-1]}") from None


def check_writable(address: str, login: Mapping[str, str], timeout_s: float) -> None:
    """Log in, and raise InspectionError if the server would refuse or block a write. Nothing is changed."""
    with session(address, login, timeout_s) as cursor:
        switches = "variable_name in ('read_only', 'innodb_read_only')"
        if cursor.execute(f"show global variables where {switches} and value <> 'OFF'"):
            raise InspectionError(f"MySQL at {address} is read-only")
        # Alter a table that does not exist. This tests a write, because the server checks the transaction's mode and
        # waits for a global read lock before it looks for the table.
        table = "quorate_status" if login["database"] else "quorate_status.quorate_status"
        cursor.execute("set lock_wait_timeout = %s", [max(1, int(timeout_s / 2))])
        try:
            cursor.execute(f"alter table {table}")
        except cursor.connection.Error as error:
            if error.args[0] not in _MISSING:
                raise
