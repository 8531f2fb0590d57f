"""The table in the user's PostgreSQL database, for ``quorate demo 2pc --postgres``. It has a row for each transfer."""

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


def create(address: str, run_id: str) -> None:
    """Create the table of a run. Raises QuorateError."""
    try:
        psycopg.conninfo.conninfo_to_dict(address)
    except psycopg.Error:  # Its message could show the password.
        raise QuorateError("--postgres: expected postgresql://USER@HOST/DATABASE, or host=… dbname=…") from None
    _execute(address, "select")  # An unreachable server needs no clean-up.
    Path(tempfile.gettempdir(), TABLE_MARKER).touch()
    _execute(address, f"create table quorate_demo_{run_id} (amount int)")


def count(address: str, run_id: str) -> int:
    """Return the number of committed rows. Raises QuorateError."""
    return len(_execute(address, f"select amount from quorate_demo_{run_id}"))


def drop(address: str, run_id: str) -> None:
    """Roll back the transactions that an interrupted run has left prepared, and drop its table. Raises QuorateError."""
    table = f"quorate_demo_{run_id}"
    # The server may still be executing the last statement of a killed client.
    sessions = f"pg_locks where relation = to_regclass('{table}') and pid <> pg_backend_pid()"
    _execute(address, f"select pg_terminate_backend(pid, 5000) from {sessions}")
    for (name,) in _execute(address, f"select gid from pg_prepared_xacts where gid like 'q.demo-{run_id}.%'"):
        _execute(address, f"rollback prepared '{name}'")
    _execute(address, f"set lock_timeout = '{_CONNECT_TIMEOUT // SECOND}s'; drop table if exists {table}")
