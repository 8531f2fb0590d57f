"""Parses the addresses of databases, for the connections that Quorate opens itself with psycopg or PyMySQL.

No error message has the password.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, Protocol, runtime_checkable
from urllib.parse import parse_qs, quote, unquote, unquote_to_bytes, urlsplit

from quorate.common.extras import importing
from quorate.errors import UsageError

_LIBPQ_NAMES: Final = {"database": "dbname", "ssl": "sslmode", "timeout": "connect_timeout"}
"""libpq's names for the options of asyncpg."""
_SQLALCHEMY: Final = re.compile(r"(?:([^:/]*)(?::([^@]*))?@)?([^/?]*)(?:/([^?]*))?(?:\?(.*))?")
"""The user, password, server, database and query of a URL. Unlike libpq, SQLAlchemy needs few characters escaped."""
_APPLICATION_ONLY: Final = frozenset(
    {
        *("async_fallback", "binary_prefix", "cursor_factory", "isolation_level", "pool", "server_side_binding"),
        *("collation", "use_unicode"),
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

    def translate_connect_args(self, *, username: str) -> dict[str, Any]: ...


type DatabaseAddress = str | SqlAlchemyUrl | Mapping[str, Any]
"""A URL, a connection string of libpq, SQLAlchemy's ``engine.url``, or Django's ``settings.DATABASES["default"]``."""


def parse_address(address: object) -> tuple[str, dict[str, Any]]:
    """Return the backend's name, and the options that matter to our own connections. Raises UsageError."""
    backend, options = _backend_and_options(address)
    return backend, {name: value for name, value in options.items() if name not in _APPLICATION_ONLY}


def libpq_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options of a PostgreSQL address under libpq's names. Raises UsageError."""
    from psycopg.pq import Conninfo

    if "ssl" in options and "sslmode" in options:
        raise UsageError("the database's address has the options ssl and sslmode, expected only one of them")
    renamed = {_LIBPQ_NAMES.get(name, name): value for name, value in options.items()}
    if options.get("ssl") == "true":
        renamed["sslmode"] = "require"  # libpq reads a URL in the same way.
    if not re.fullmatch(r"[\d,]*", str(options.get("port", ""))):
        # libpq would show the value, which is a password if the URL lacks its host.
        raise UsageError("the database's URL is invalid, expected a number as the port")
    known = [option.keyword.decode() for option in Conninfo.parse(b"")]
    refuse_unknown(renamed, known, "one of libpq, such as sslmode, or options=-csearch_path%3DSCHEMA")
    return renamed


def refuse_unknown(options: Collection[str], known: Collection[str], expected: str) -> None:
    """Raise UsageError for an unknown option, because ignoring it could turn TLS off, or select other tables."""
    if unknown := sorted(set(options) - set(known)):
        raise UsageError(f"the database's address has the option {unknown[0]}, expected {expected}")


def _backend_and_options(address: object) -> tuple[str, dict[str, Any]]:
    if isinstance(address, str):
        return _parse_url(address)
    if isinstance(address, SqlAlchemyUrl):
        parts = address.translate_connect_args(username="user")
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
    if driver or backend not in ("postgresql", "postgres"):
        rest = _escaped(rest)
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
    values = {"host": parts.hostname, "user": parts.username, "password": parts.password, "database": parts.path[1:]}
    named = {name: unquote(value, errors="surrogateescape") for name, value in values.items() if value}
    return backend, named | ({"port": port} if port else {}) | options


def _escaped(rest: str) -> str:
    """Escape the values in a URL after its scheme, as SQLAlchemy delimits them. An @ elsewhere stays ambiguous."""
    parts = _SQLALCHEMY.fullmatch(rest)
    assert parts is not None
    user, password, server, database, query = parts.groups("")
    user, password = (quote(unquote_to_bytes(value), safe="") for value in (user, password))
    path = "@".join(quote(unquote_to_bytes(value)) for value in database.split("@"))
    query = re.sub(r"=[^&]*", lambda value: value[0].replace("@", "%40"), query)
    return f"{user}:{password}@{server}/{path}?{query}"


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
    with importing("postgres", "a PostgreSQL address"):
        import psycopg
    try:
        return psycopg.conninfo.conninfo_to_dict(conninfo)
    except psycopg.Error:
        raise UsageError("the database's URL is invalid, expected postgresql://user:password@host/database") from None
