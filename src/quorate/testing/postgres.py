"""The real PostgreSQL server of a test cluster."""

import os
import shutil
import subprocess
from functools import cached_property
from typing import Final

from quorate.cluster.control_client import ClusterError
from quorate.cluster.services.postgres import DATABASE, USER, find
from quorate.common.time_units import SECOND
from quorate.testing.blocking_client import TIMEOUT
from quorate.testing.members import Service

_OWN_DATABASE: Final = "template1"
"""The helpers connect to a database that ``reset`` does not drop."""
_CLIENTS: Final = f"pg_stat_activity where client_port is not null and datname is distinct from '{_OWN_DATABASE}'"
_ROLL_BACK: Final = (
    r"select format('rollback prepared %L', gid) from pg_prepared_xacts where database = current_database() \gexec"
)
_RECREATE: Final = rf"""
select format('drop database %I with (force)', datname) from pg_database where not datistemplate \gexec
-- Since version 15, the default strategy writes the whole template to the log, which is slower.
select 'create database {DATABASE} template template0'
    || case when :SERVER_VERSION_NUM >= 150000 then ' strategy file_copy' else '' end \gexec
"""
_REMAINS: Final = """
select datname from pg_database order by 1;
select name, setting from pg_file_settings;
select slot_name from pg_replication_slots;
table pg_authid; table pg_auth_members; table pg_db_role_setting; table pg_tablespace;
select count(*) from pg_depend;
select nspname, nspacl from pg_namespace;
"""


class PostgresService(Service):
    """A PostgreSQL server. Its one member, ``leader``, can be killed, stopped and paused. It has no fault rules."""

    name = "postgres"
    leader_roles = ("primary",)

    @property
    def url(self) -> str:
        """The URL of the database ``postgres``, with the superuser's name and password."""
        return f"postgresql://{USER}:{self._credentials['password']}@{self.addresses[0]}/{DATABASE}"

    def env(self) -> dict[str, str]:
        """Return ``DATABASE_URL``, and libpq's variables.

        They are ``PGHOST``, ``PGPORT``, ``PGUSER``, ``PGPASSWORD``, ``PGDATABASE`` and ``PGSSLMODE``.
        """
        host, _, port = self.addresses[0].rpartition(":")
        return {
            "DATABASE_URL": self.url,
            "PGHOST": host,
            "PGPORT": port,
            "PGUSER": USER,
            "PGPASSWORD": self._credentials["password"],
            "PGDATABASE": DATABASE,
            "PGSSLMODE": "disable",
        }

    def reset(self) -> None:
        """Drop all databases, with their sessions and prepared transactions, and create an empty one. Roles remain."""
        for database in self._execute("select distinct database from pg_prepared_xacts").splitlines():
            self._execute(_ROLL_BACK, database)
        self._execute(_RECREATE)

    def _has_clients(self) -> bool:
        return bool(self._execute(f"select pid from {_CLIENTS}"))

    def _remains(self) -> object:
        return self._execute(_REMAINS)

    @cached_property
    def _psql(self) -> str:
        if found := shutil.which("psql", path=find()) or shutil.which("psql"):
            return found
        raise ClusterError(f"psql is neither in {find()} nor on the PATH; install PostgreSQL's client programs")

    def _execute(self, script: str, database: str = _OWN_DATABASE) -> str:
        """Return the output of a script for psql, which needs no driver. Raises ClusterError."""
        # A variable such as PGSERVICE would lead to another server.
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PG")}
        environment |= {**self.env(), "PGDATABASE": database, "PGGSSENCMODE": "disable"}
        command = [self._psql, "--no-psqlrc", "--no-password", "-qAt", "--set=ON_ERROR_STOP=1"]
        try:
            done = subprocess.run(
                command, input=script, env=environment, capture_output=True, encoding="utf-8", timeout=TIMEOUT / SECOND
            )
        except subprocess.TimeoutExpired:
            raise ClusterError(f"PostgreSQL at {self.addresses[0]}: no response in {TIMEOUT / SECOND:g} s") from None
        if done.returncode:
            raise ClusterError(f"PostgreSQL at {self.addresses[0]}: {' '.join(done.stderr.split())}")
        return done.stdout
