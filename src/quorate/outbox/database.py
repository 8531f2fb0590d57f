"""The address of the outbox's database, as a relay or an operator gives it.

The application may use any driver, but this module connects with psycopg or PyMySQL, so it translates the address's
options for them. It drops the options that are known to affect only the application's driver. It refuses unknown
options, because ignoring one could turn TLS off, or select other tables.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, Protocol, TypeAlias, runtime_checkable
from urllib.parse import parse_qs, unquote, unquote_to_bytes, urlsplit

from quorate.common.extras import importing
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.outbox.dialects import MYSQL, POSTGRESQL, Dialect

TIMEOUT: Final = 30 * SECOND
_LIBPQ_DEFAULTS: Final = {
    "connect_timeout": 10,
    "fallback_application_name": "quorate outbox",
    "target_session_attrs": "read-write",
}
_LIBPQ_NAMES: Final = {"database": "dbname", "ssl": "sslmode", "timeout": "connect_timeout"}
"""libpq's names for the options of asyncpg."""
_MYSQL_OPTIONS: Final = (
    *("database", "host", "password", "port", "unix_socket", "user"),
    *("init_command", "sql_mode", "ssl_ca", "ssl_cert", "ssl_key", "ssl_mode"),
)
_APPLICATION_ONLY: Final = frozenset(
    {
        *("async_fallback", "binary_prefix", "cursor_factory", "isolation_level", "pool", "server_side_binding"),
        *("charset", "client_encoding", "collation", "use_unicode"),
        *("command_timeout", "read_timeout", "write_timeout"),
        *("prepare_threshold", "prepared_statement_cache_size", "statement_cache_size"),
    }
)
"""The options that tune the application's driver. They affect neither the choice of the tables nor security."""


@runtime_checkable
class SqlAlchemyUrl(Protocol):
    """SQLAlchemy's ``URL``, such as ``engine.url``. Its ``str`` lacks the password."""

    @property
    def normalized_query(self) -> Mapping[str, Sequence[str]]: ...

    def get_backend_name(self) -> str: ...

    def translate_connect_args(self, names: list[str]) -> dict[str, Any]: ...


DatabaseAddress: TypeAlias = str | SqlAlchemyUrl | Mapping[str, Any]
"""A URL, a connection string of libpq, SQLAlchemy's ``engine.url``, or Django's ``settings.DATABASES["default"]``."""


class Database(NamedTuple):
    """A parsed address. Its connections are in autocommit mode."""

    dialect: Dialect
    driver_call: partial[Any]
    """The driver's ``connect``, with its arguments."""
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
    backend, options = _backend_and_options(address)
    options = {name: value for name, value in options.items() if name not in _APPLICATION_ONLY}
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


def _backend_and_options(address: object) -> tuple[str, dict[str, Any]]:
    if isinstance(address, str):
        return _parse_url(address)
    if isinstance(address, SqlAlchemyUrl):
        parts = address.translate_connect_args(["host", "database", "user", "password", "port"])
        return address.get_backend_name(), parts | _query_options(address.normalized_query)
    if isinstance(address, Mapping) and "ENGINE" in address:
        return _parse_django(address)
    raise UsageError(
        f"the database's address is of type {type(address).__name__}, "
        "expected a URL, SQLAlchemy's engine.url, or Django's settings.DATABASES['default']"
    )


def _parse_django(settings: Mapping[str, Any]) -> tuple[str, dict[str, Any]]:
    """Merge the settings with their ``OPTIONS``, with the same precedence as Django's backend."""
    backend, options = str(settings["ENGINE"]).rpartition(".")[2], settings.get("OPTIONS") or {}
    name = {"database": settings["NAME"]} if settings.get("NAME") else {}
    login = {key.lower(): settings[key] for key in ("HOST", "PORT", "USER", "PASSWORD") if settings.get(key)}
    if backend != "mysql":
        return backend, {**name, **options, **login}
    if login.get("host", "").startswith("/"):
        login["unix_socket"] = login.pop("host")
    return backend, {**name, **login, **options}


def _parse_url(url: str) -> tuple[str, dict[str, Any]]:
    if re.match(r"\s*\w+\s*=", url):
        return "postgresql", _parse_with_libpq(url)
    if not (found := re.fullmatch(r"(\w+)(\+\w+)?://(.*)", url)):
        raise UsageError("the database's URL is invalid, expected postgresql://…, mysql://… or mariadb://…")
    backend, driver, rest = found.groups()
    if re.match(r"[^@]*[@/?#].*@", rest):
        # The driver would mistake part of the password for the host or port, and show it in an error message.
        raise UsageError("the database's URL is ambiguous, expected %40, %2F, %3F and %23 for @, /, ? and # in a value")
    location, _, query = rest.partition("?")
    # A plus sign is a space for SQLAlchemy, but not for libpq.
    options = _query_options(parse_qs(query if driver else query.replace("+", "%2B"), keep_blank_values=True))
    if backend in ("postgresql", "postgres"):
        return backend, _parse_with_libpq(f"postgresql://{location}") | options
    try:
        parts = urlsplit(f"//{location}")
        port = parts.port
    except ValueError:
        raise UsageError(f"the database's URL is invalid, expected {backend}://user:password@host/database") from None
    return backend, {
        "host": parts.hostname,
        "port": port,
        "user": unquote(parts.username or "") or None,
        "password": unquote_to_bytes(parts.password or ""),
        "database": unquote(parts.path[1:]) or None,
        **options,
    }


def _query_options(query: Mapping[str, Sequence[str]]) -> dict[str, Any]:
    """Return the last value of each option. SQLAlchemy's ``host=a:1&host=b:2`` is converted to libpq's form."""
    options = {name: values[-1] for name, values in query.items()}
    if hosts := query.get("host"):
        pairs = [host.split(":") if re.fullmatch(r"[\w.-]+:\d+", host) else [host, ""] for host in hosts]
        options["host"] = ",".join(host for host, _ in pairs)
        if any(port for _, port in pairs):
            options["port"] = ",".join(port for _, port in pairs)
    return options


def _parse_with_libpq(conninfo: str) -> dict[str, Any]:
    with importing("postgres", "the outbox's relay"):
        import psycopg
    try:
        return psycopg.conninfo.conninfo_to_dict(conninfo)
    except psycopg.Error:
        raise UsageError("the database's URL is invalid, expected postgresql://user:password@host/database") from None


def _refuse_unknown(options: Collection[str], known: Collection[str], expected: str) -> None:
    if unknown := sorted(set(options) - set(known)):
        raise UsageError(f"the database's address has the option {unknown[0]}, expected {expected}")


def _postgresql(options: dict[str, Any]) -> Database:
    with importing("postgres", "the outbox's relay"):
        import psycopg
        from psycopg import sql
    role = options.pop("assume_role", None)
    if "ssl" in options and "sslmode" in options:
        raise UsageError("the database's address has the options ssl and sslmode, expected only one of them")
    if options.get("ssl") == "true":
        options["ssl"] = "require"  # libpq reads a URL in the same way.
    options = {_LIBPQ_NAMES.get(name, name): value for name, value in options.items()}
    known = [option.keyword.decode() for option in psycopg.pq.Conninfo.parse(b"")]
    _refuse_unknown(options, known, "one of libpq, such as sslmode, or options=-csearch_path%3DSCHEMA")
    options = {**_LIBPQ_DEFAULTS, **options, "client_encoding": "utf8"}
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
    _refuse_unknown(options, _MYSQL_OPTIONS, ", ".join(_MYSQL_OPTIONS))
    if not (port := str(options.pop("port", None) or 3306)).isdecimal():
        raise UsageError("the database's address has an invalid port, expected a number")
    if isinstance(password := options.pop("password", ""), str):
        password = password.encode()  # PyMySQL would use Latin-1.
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
    """Return PyMySQL's arguments. With any TLS option, the server's certificate is verified."""
    if not options:
        return {}
    if (mode := options.pop("ssl_mode", "VERIFY_IDENTITY")) not in ("VERIFY_CA", "VERIFY_IDENTITY"):
        raise UsageError(f"the database's address has the ssl_mode {mode!r}, expected VERIFY_CA or VERIFY_IDENTITY")
    if not options.get("ssl_ca") or ("ssl_key" in options and not options.get("ssl_cert")):
        raise UsageError("the database's address has incomplete TLS options, expected ssl_ca, and ssl_cert for ssl_key")
    return {**options, "ssl_verify_cert": True, "ssl_verify_identity": mode == "VERIFY_IDENTITY"}
