"""The objects in the user's database, for ``quorate demo --postgres``: a table of transfers, or a demo's schema."""

import tempfile
from pathlib import Path

from quorate.common.extras import importing
from quorate.common.time_units import SECOND
from quorate.demos import TABLE_MARKER
from quorate.errors import QuorateError

with importing("postgres", "--postgres"):
    import psycopg

_CONNECT_TIMEOUT = 10 * SECOND


def _execute(address: str, statement: str) -> list[tuple[object, ...]]:
    try:
        with psycopg.connect(address, autocommit=True, connect_timeout=_CONNECT_TIMEOUT // SECOND) as connection:
            cursor = connection.execute(statement.encode())
            return cursor.fetchall() if cursor.description else []
    except psycopg.Error as error:
        raise QuorateError(f"PostgreSQL: {error}") from None


def _create(address: str, statement: str) -> None:
    try:
        psycopg.conninfo.conninfo_to_dict(address)
    except psycopg.Error:  # Hide psycopg's message, which could show the password.
        raise QuorateError("--postgres: expected postgresql://USER@HOST/DATABASE, or host=… dbname=…") from None
    _execute(address, "select")  # Connect before creating the marker, because an unreachable server needs no clean-up.
    Path(tempfile.gettempdir(), TABLE_MARKER).touch()
    _execute(address, statement)


def create(address: str, run_id: str) -> None:
    """Create the table of a run. Raises QuorateError."""
    _create(address, f"create table quorate_demo_{run_id} (amount int)")


def create_schema(address: str, run_id: str) -> str:
    """Create the schema of a run, and return a connection string that sees no other one. Raises QuorateError."""
    _create(address, f"create schema quorate_demo_{run_id}")
    return psycopg.conninfo.make_conninfo(address, options=f"-c search_path=quorate_demo_{run_id}")


def count(address: str, run_id: str) -> int:
    """Return the number of committed rows. Raises QuorateError."""
    return len(_execute(address, f"select amount from quorate_demo_{run_id}"))


def prepared(address: str, run_id: str) -> list[object]:
    """Return the names of the run's prepared transactions. Raises QuorateError."""
    rows = _execute(address, f"select gid from pg_prepared_xacts where gid like 'q.demo-{run_id}.%'")
    return [name for (name,) in rows]


def drop(address: str, run_id: str) -> None:
    """Roll back transactions that an interrupted run has left prepared, and drop its tables. Raises QuorateError."""
    table = f"quorate_demo_{run_id}"
    # End the sessions that use the table, because the server may still be executing a killed client's last statement.
    sessions = f"pg_locks where relation = to_regclass('{table}') and pid <> pg_backend_pid()"
    _execute(address, f"select pg_terminate_backend(pid, 5000) from {sessions}")
    for name in prepared(address, run_id):
        _execute(address, f"rollback prepared '{name}'")
    drops = f"drop table if exists {table}; drop schema if exists {table} cascade"
    _execute(address, f"set lock_timeout = '{_CONNECT_TIMEOUT // SECOND}s'; {drops}")
