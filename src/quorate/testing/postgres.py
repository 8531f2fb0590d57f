"""The real PostgreSQL server of a test cluster.

Text has the case and order of the image ``postgres``. The locale is ``en_US.UTF-8`` if the machine has it, and
otherwise ICU's ``en-US``, which orders some punctuation differently. Before PostgreSQL 15, or without ICU, it is
``C.UTF-8`` instead.
"""

import os
from collections.abc import Collection
from typing import Final

from quorate.cluster.control_client import ClusterError
from quorate.cluster.inspection.errors import InspectionError
from quorate.cluster.inspection.postgres import execute, libpq_variables
from quorate.common.time_units import SECOND
from quorate.testing.blocking_client import TIMEOUT
from quorate.testing.database import DatabaseService

_OWN_DATABASE: Final = "template1"
"""The helpers connect to a database that ``reset`` does not drop."""
_CLIENTS: Final = f"pg_stat_activity where client_port is not null and datname is distinct from '{_OWN_DATABASE}'"
_ROLL_BACK: Final = (
    r"select format('rollback prepared %L', gid) from pg_prepared_xacts where database = current_database() \gexec"
)
_RECREATE: Final = r"""
select format('drop database %I with (force)', datname) from pg_database where not datistemplate \gexec
-- Since version 15, the default strategy writes the whole template to the log, which is slower.
select distinct format('create database %I template template0', name)
    || case when :SERVER_VERSION_NUM >= 150000 then ' strategy file_copy' else '' end
from (values (:'name'), ('postgres')) as databases (name) \gexec
"""
_REMAINS: Final = """
select datname, datallowconn, datconnlimit, datacl from pg_database order by 1;
select pg_conf_load_time();
select name, setting from pg_file_settings;
select slot_name from pg_replication_slots;
table pg_authid; table pg_auth_members; table pg_db_role_setting; table pg_tablespace; table pg_replication_origin;
select count(*) from pg_depend;
select nspname, nspacl from pg_namespace;
"""


class PostgresService(DatabaseService):
    """A PostgreSQL server. Its one member, ``leader``, can be killed, stopped and paused."""

    name = "postgres"

    def env(self) -> dict[str, str]:
        """Return ``DATABASE_URL``, and libpq's variables.

        They are ``PGHOST``, ``PGPORT``, ``PGUSER``, ``PGPASSWORD``, ``PGDATABASE`` and ``PGSSLMODE``.
        """
        address = self.addresses[0]
        return {"DATABASE_URL": self.url, **libpq_variables(address, self._service_set.credentials[address])}

    def _drop_databases(self, address: str) -> None:
        for database in self._execute(address, "select distinct database from pg_prepared_xacts").splitlines():
            self._execute(address, _ROLL_BACK, database)
        self._execute(address, _RECREATE)

    def _run_file(self, path: str) -> None:
        self._execute(self.addresses[0], r"\include :file", self._credentials["database"], file=os.path.abspath(path))

    def _accounts(self) -> set[str]:
        return set(self._execute(self.addresses[0], "select quote_ident(rolname) from pg_roles").splitlines())

    def _drop_accounts(self, names: Collection[str]) -> None:
        self._execute(self.addresses[0], f"drop role if exists {', '.join(names)}")

    def _has_tables(self) -> bool:
        return bool(self._execute(self.addresses[0], "table pg_stat_user_tables", self._credentials["database"]))

    def _has_clients(self) -> bool:
        return bool(self._execute(self.addresses[0], f"select pid from {_CLIENTS}"))

    def _server_state(self) -> str:
        return self._execute(self.addresses[0], _REMAINS)

    def _execute(self, address: str, script: str, database: str = _OWN_DATABASE, file: str = "") -> str:
        """Run a script with psql, so that no Python driver is needed, and return its output. Raises ClusterError."""
        login = self._service_set.credentials[address]
        variables = {"name": login["database"], "file": file}
        try:
            return execute(address, {**login, "database": database}, script, TIMEOUT / SECOND, **variables)
        except InspectionError as error:
            raise ClusterError(str(error)) from None
