"""The schema of a demo in the user's database, for ``quorate demo --postgres``."""

import tempfile
from pathlib import Path

from quorate.common.extras import importing
from quorate.common.time_units import SECOND
from quorate.demos import TABLE_MARKER
from quorate.errors import QuorateError

with importing("postgres", "--postgres"):
    import psycopg

_CONNECT_TIMEOUT = 10 * SECOND


def _execute(address: str, statement: str) -> None:
    try:
        with psycopg.connect(address, autocommit=True, connect_timeout=_CONNECT_TIMEOUT // SECOND) as connection:
            connection.execute(statement.encode())
    except psycopg.Error as error:
        raise QuorateError(f"PostgreSQL: {error}") from None


def create_schema(address: str, run_id: str) -> str:
    """Create the schema of a run, and return a connection string that sees no other one. Raises QuorateError."""
    try:
        psycopg.conninfo.conninfo_to_dict(address)
    except psycopg.Error:  # Hide psycopg's message, which could show the password.
        raise QuorateError("--postgres: expected postgresql://USER@HOST/DATABASE, or host=… dbname=…") from None
    _execute(address, "select")  # Connect before creating the marker, because an unreachable server needs no clean-up.
    Path(tempfile.gettempdir(), TABLE_MARKER).touch()
    _execute(address, f"create schema quorate_demo_{run_id}")
    return psycopg.conninfo.make_conninfo(address, options=f"-c search_path=quorate_demo_{run_id}")


def drop(address: str, run_id: str) -> None:
    """Drop the schema of a run. Raises QuorateError."""
    timeout = f"set lock_timeout = '{_CONNECT_TIMEOUT // SECOND}s'"
    _execute(address, f"{timeout}; drop schema if exists quorate_demo_{run_id} cascade")
