"""The address of the outbox's database, as a relay or an operator gives it.

The application may use any driver, but this module connects with psycopg or PyMySQL, so it translates the address's
options for them.

A MySQL URL with ``ssl_ca`` verifies the server's certificate and host name, as ``sslmode=verify-full`` does for
PostgreSQL. A MySQL URL also takes ``ssl_cert`` and ``ssl_key`` for a client certificate, and ``ssl_mode`` for a weaker
check.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from quorate.common.extras import importing
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.outbox.dialects import MYSQL, POSTGRESQL, Dialect
from quorate.sql import mysql_tls
from quorate.sql.addresses import DatabaseAddress, libpq_options, parse_address, refuse_unknown
from quorate.sql.session import ConnectionBrokenError

TIMEOUT: Final = 30 * SECOND
_LIBPQ_DEFAULTS: Final = {
    "connect_timeout": 10,
    "fallback_application_name": "quorate outbox",
    "target_session_attrs": "read-write",
}
_MYSQL_OPTIONS: Final = (
    *("database", "host", "password", "port", "unix_socket", "user"),
    *("init_command", "sql_mode", "ssl_ca", "ssl_cert", "ssl_key", "ssl_mode"),
)


class Database(NamedTuple):
    """A parsed address. Its connections are in autocommit mode."""

    dialect: Dialect
    driver_call: Any
    """The driver's ``connect`` with its arguments, as a ``partial``. mypy would take that type for a method."""
    setup: Sequence[object]
    """The first statements of each connection."""
    error: type[Exception]

    def connect(self) -> Any:
        connection = self.driver_call()
        try:
            with connection.cursor() as cursor:
                for statement in self.setup:
                    cursor.execute(statement)
        except BaseException:
            connection.close()
            raise
        return connection


def parse_database(address: DatabaseAddress) -> Database:
    """Parse an address without connecting. Raises UsageError, whose message has no password."""
    backend, options = parse_address(address)
    options = {name: value for name, value in options.items() if name not in ("charset", "client_encoding")}
    match backend:
        case "postgresql" | "postgres" | "postgis" | "postgresql_psycopg2":
            return _postgresql(options)
        case "mysql" | "mariadb":
            return _mysql(options)
        case "sqlite" | "sqlite3" | "spatialite":
            raise UsageError(
                "the database's address is for SQLite, expected PostgreSQL, MySQL or MariaDB; "
                "SQLite supports only add and the inbox, for unit tests"
            )
    raise UsageError(f"the database's address is for {backend!r}, expected postgresql, mysql or mariadb")


def _postgresql(options: dict[str, Any]) -> Database:
    with importing("postgres", "the outbox's relay"):
        import psycopg
        from psycopg import sql
    role = options.pop("assume_role", None)
    options = {**_LIBPQ_DEFAULTS, **libpq_options(options), "client_encoding": "utf8"}
    # Turn prepared statements off. They would keep a plan that was made for an almost empty table, and they fail behind
    # some poolers.
    connect = partial(
        psycopg.connect, psycopg.conninfo.make_conninfo("", **options), autocommit=True, prepare_threshold=None
    )
    setup = [sql.SQL("set role {}").format(sql.Identifier(role))] if role else []
    return Database(POSTGRESQL, connect, setup, psycopg.Error)


def _mysql(options: dict[str, Any]) -> Database:
    with importing("mysql", "the outbox's relay"):
        import pymysql
    if isinstance(options.get("ssl"), Mapping):
        options |= {f"ssl_{name}": value for name, value in options.pop("ssl").items()}
    options.pop("connect_timeout", None)
    refuse_unknown(options, _MYSQL_OPTIONS, ", ".join(_MYSQL_OPTIONS))
    if not (port := str(options.pop("port", None) or 3306)).isdecimal():
        raise UsageError("the database's address has an invalid port, expected a number")
    if isinstance(password := options.pop("password", ""), str):
        password = password.encode(errors="surrogateescape")  # PyMySQL would use Latin-1.
    tls = {name: options.pop(name) for name in list(options) if name.startswith("ssl_")}
    connect = partial(
        pymysql.connect,
        port=int(port),
        password=password,
        autocommit=True,
        charset="utf8mb4",
        client_flag=pymysql.constants.CLIENT.FOUND_ROWS,  # As in PostgreSQL, an update counts the unchanged rows too.
        use_unicode=False,
        read_timeout=TIMEOUT // SECOND,
        write_timeout=TIMEOUT // SECOND,
        **_mysql_tls(tls),
        **options,
    )
    # At a higher isolation level, the relay's statements would lock the gaps into which the application inserts.
    setup = ["set session transaction isolation level read committed"]
    return Database(MYSQL, connect, setup, pymysql.Error)


def _mysql_tls(options: dict[str, Any]) -> dict[str, Any]:
    """Return PyMySQL's arguments. Any TLS option has the server verified, unless ``ssl_mode`` asks for less."""
    mode = str(options.get("ssl_mode", "VERIFY_IDENTITY" if options else "PREFERRED")).upper()
    if (mode.startswith("VERIFY") and not options.get("ssl_ca")) or (
        "ssl_key" in options and not options.get("ssl_cert")
    ):
        raise UsageError("the database's address has incomplete TLS options, expected ssl_ca, and ssl_cert for ssl_key")
    try:
        arguments, _ = mysql_tls.resolve({**options, "ssl_mode": mode})
    except ConnectionBrokenError as error:
        raise UsageError(f"the database's address is invalid: {error}") from None
    if mode == "VERIFY_IDENTITY":
        arguments["ssl"]["check_hostname"] = True
    return arguments
