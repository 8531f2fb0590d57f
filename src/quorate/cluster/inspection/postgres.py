"""Runs statements in PostgreSQL with psql, which needs no driver."""

import os
import shutil
import signal
import subprocess
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from quorate.cluster.inspection.errors import AccessDeniedError, InspectionError, NotFoundError, UnreachableError
from quorate.cluster.services.postgres import find
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.faults import HELPER

_CANCEL_TIMEOUT: Final = 1 * SECOND
_DENIALS: Final = ("authentication failed", "no password supplied", "permission denied")
"""The error texts that mean denied access. Texts are matched because psql shows no SQLSTATE for a failed login."""


def libpq_variables(address: str, login: Mapping[str, str]) -> dict[str, str]:
    """Return the environment variables for ``HOST:PORT``. ``login`` has a user, a password and a database."""
    host, _, port = address.rpartition(":")
    return {
        "PGHOST": host,
        "PGPORT": port,
        "PGUSER": login["user"],
        "PGPASSWORD": login["password"],
        "PGDATABASE": login["database"],
        "PGSSLMODE": "disable",
    }


def execute(address: str, login: Mapping[str, str], script: str, timeout_s: float, **variables: str) -> str:
    """Return the output of a script, which can use ``variables``.

    Raises:
        NotFoundError: psql is not installed.
        InspectionError: The login or a statement has failed, or the time is up.
    """
    # Drop libpq's variables, because one such as PGSERVICE would lead to another server.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PG")}
    environment |= {**libpq_variables(address, login), "PGGSSENCMODE": "disable", "PGAPPNAME": HELPER}
    command = [_find_psql(), "--no-psqlrc", "--no-password", "-qAt", "--set=ON_ERROR_STOP=1"]
    command += [f"--set={name}={value}" for name, value in variables.items()]
    pipe = subprocess.PIPE
    with subprocess.Popen(
        command, stdin=pipe, stdout=pipe, stderr=pipe, env=environment, encoding="utf-8", errors="replace"
    ) as psql:
        try:
            output, errors = psql.communicate(script, timeout_s)
        except subprocess.TimeoutExpired:
            # Unless its statement is cancelled, a waiting backend outlives its client and occupies a connection.
            psql.send_signal(signal.SIGINT)
            with suppress(subprocess.TimeoutExpired):
                psql.wait(_CANCEL_TIMEOUT / SECOND)
            raise UnreachableError(f"PostgreSQL at {address}: no response in {timeout_s:g} s") from None
        finally:
            psql.kill()
    if psql.returncode:
        kind = AccessDeniedError if any(text in errors for text in _DENIALS) else InspectionError
        raise kind(f"PostgreSQL at {address}: {' '.join(errors.split())}")
    return output


def _find_psql() -> str:
    with suppress(UsageError):
        if found := shutil.which("psql", path=find()):
            return found
    if found := shutil.which("psql"):
        return found
    raise NotFoundError("psql is neither beside initdb nor on the PATH; install PostgreSQL's client programs")
