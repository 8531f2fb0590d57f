"""Converts a participant's URL to the settings of psycopg and PyMySQL, with which recovery connects."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from quorate.errors import UsageError
from quorate.sql.addresses import libpq_options, parse_address, refuse_unknown

_WITH_DRIVER = re.compile(r"\w+\+\w+://")
_MYSQL_OPTIONS = (
    "charset", "database", "host", "init_command", "password", "port", "read_default_file", "read_default_group",
    "ssl_ca", "ssl_cert", "ssl_key", "ssl_mode", "unix_socket", "user",
)  # fmt: skip
_MYSQL_FLAGS = ("ssl_disabled", "ssl_verify_cert", "ssl_verify_identity")
_MYSQL_IGNORED = ("connect_timeout", "local_infile")


@contextmanager
def _options(name: str, address: Any, *backends: str) -> Iterator[dict[str, Any]]:
    """Provide the address's options, and add the participant's name to a UsageError."""
    try:
        backend, options = parse_address(address)
        if backend not in backends:
            raise UsageError(f"the URL is for {backend}, expected {' or '.join(backends)}")
        # As in SQLAlchemy, an empty value means that the option is not set.
        yield {option: value for option, value in options.items() if value != ""}
    except UsageError as error:
        raise UsageError(f"{name}: {error}") from None


def libpq_conninfo(name: str, address: Any) -> str:
    """Convert a SQLAlchemy URL to a libpq connection string. Return a libpq connection string unchanged.

    Raises UsageError or psycopg.Error.
    """
    if isinstance(address, str) and not _WITH_DRIVER.match(address):
        return address
    from psycopg.conninfo import make_conninfo

    with _options(name, address, "postgresql") as options:
        return make_conninfo("", **libpq_options(options))


def mysql_parameters(name: str, address: Any) -> dict[str, Any]:
    """Return PyMySQL's arguments for a URL. Raises UsageError."""
    if isinstance(address, str):
        # With a driver's name, the query is read as SQLAlchemy writes it, with a plus sign for a space.
        address = re.sub(r"^(\w+)://", r"\1+pymysql://", address)
    with _options(name, address, "mysql", "mariadb") as options:
        known = (*_MYSQL_OPTIONS, *_MYSQL_FLAGS)
        refuse_unknown(options, (*known, *_MYSQL_IGNORED), "PyMySQL's argument for it instead")
    off = ("false", "no", "off", "n", "f", "0")
    flags = {key: str(options[key]).lower() not in off for key in _MYSQL_FLAGS if key in options}
    return {key: value for key, value in options.items() if key in known} | flags
