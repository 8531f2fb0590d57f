"""Converts SQLAlchemy's URLs to the settings of psycopg and PyMySQL, with which recovery connects."""

import re
from typing import Any

from quorate.common.extras import importing
from quorate.errors import UsageError

_WITH_DRIVER = re.compile(r"\w+\+\w+://")
_ASYNCPG_ONLY = (
    "async_fallback", "command_timeout", "prepared_statement_cache_size", "statement_cache_size", "timeout",
)  # fmt: skip
_MYSQL_TEXTS = (
    "charset", "init_command", "read_default_file", "read_default_group", "ssl_ca", "ssl_cert", "ssl_key", "ssl_mode",
    "unix_socket",
)  # fmt: skip
_MYSQL_FLAGS = ("ssl_disabled", "ssl_verify_cert", "ssl_verify_identity")
_MYSQL_IGNORED = ("binary_prefix", "connect_timeout", "local_infile", "read_timeout", "use_unicode", "write_timeout")
"""The URL options that are ignored, because they concern only the SQLAlchemy engine's own connections."""


def _parse(name: str, url: Any, *backends: str) -> Any:
    with importing("sqlalchemy", f"the URL of the participant {name!r}"):
        from sqlalchemy import exc, make_url
    try:
        parsed = make_url(url)
    except (exc.ArgumentError, ValueError):
        # Omit the parser's message, because it may quote the password.
        raise UsageError(f"{name}: the URL is invalid, expected {backends[0]}://user:password@host/database") from None
    if parsed.get_backend_name() not in backends:
        raise UsageError(f"{name}: the URL is for {parsed.get_backend_name()}, expected {' or '.join(backends)}")
    return parsed


def libpq_conninfo(name: str, address: Any) -> str:
    """Convert a SQLAlchemy URL to a libpq connection string. Return a libpq connection string unchanged.

    Raises UsageError or psycopg.Error.
    """
    if isinstance(address, str) and not _WITH_DRIVER.match(address):
        return address
    from psycopg.conninfo import make_conninfo

    url = _parse(name, address, "postgresql")
    query = {key: value for key, value in url.query.items() if key not in _ASYNCPG_ONLY}
    if "ssl" in query:
        query["sslmode"] = query.pop("ssl")
    # Use psycopg's dialect, because it understands SQLAlchemy's ways to name several hosts.
    url = url.set(drivername="postgresql+psycopg", query=query)
    _, settings = url.get_dialect()().create_connect_args(url)
    return make_conninfo(**settings)


def mysql_parameters(name: str, address: Any) -> dict[str, Any]:
    """Return PyMySQL's arguments for a SQLAlchemy URL. Raises UsageError."""
    url = _parse(name, address, "mysql", "mariadb")
    parameters: dict[str, Any] = url.translate_connect_args(username="user")
    for key, value in url.query.items():
        if key in _MYSQL_TEXTS:
            parameters[key] = value
        elif key in _MYSQL_FLAGS:
            parameters[key] = str(value).lower() not in ("false", "no", "off", "n", "f", "0")
        elif key not in _MYSQL_IGNORED:
            raise UsageError(f"{name}: the URL's option {key} is not supported; pass PyMySQL's argument for it instead")
    return parameters
