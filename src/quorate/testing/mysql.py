"""The real MySQL or MariaDB server of a test cluster.

Quorate starts the product that the user asks for. If that product is missing, it stops with an error, even if the other
one is installed. An existing data folder is always opened with the product that created it, with a warning if the user
asked for the other. The first start takes several seconds longer, because it creates the system tables. They are cached
in ``~/.cache/quorate/mysql``. For both products, the member is called ``mysql/1``.

For the host ``localhost``, the command-line clients and mysqlclient would use the Unix socket of the user's own server.
These variables protect that server:

* ``MYSQL_UNIX_PORT`` makes a connection to ``localhost`` fail.
* ``MARIADB_HOME``, and ``MYSQL_HOME`` unless the user has set it, do the same if the system's my.cnf names a socket, as
  Debian's does.
* ``MYSQL_TEST_LOGIN_FILE`` keeps MySQL's clients from reading the logins in ``~/.mylogin.cnf``.

Where possible, the accounts use the authentication method ``mysql_native_password``, because drivers accept it without
TLS. MySQL 9 uses ``caching_sha2_password`` instead, which the JDBC driver by default refuses without TLS.
"""

import os
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from quorate.cluster.control_client import ClusterError
from quorate.cluster.inspection.errors import InspectionError
from quorate.cluster.inspection.mysql import admin_login, session
from quorate.cluster.services.mysql import ADMIN
from quorate.common import user_files
from quorate.common.time_units import SECOND
from quorate.errors import ConfigError
from quorate.testing.blocking_client import TIMEOUT
from quorate.testing.database import DatabaseService
from quorate.testing.urls import server_url

SYSTEM_DATABASES: Final = ("information_schema", "mysql", "performance_schema", "sys")
_CLIENT_GUARDS: Final = {
    # For the host localhost, the C library uses a socket. This invalid path tells the user what to change.
    "MYSQL_UNIX_PORT": "/dev/null/use-127.0.0.1-in-place-of-localhost",
    # Debian's my.cnf names a socket, which overrides that variable. The my.cnf in this folder is read after it.
    "MARIADB_HOME": str(Path(__file__).with_name("mariadb_home")),
    # MySQL's programs would take the host and the port from ~/.mylogin.cnf, even with --no-defaults.
    "MYSQL_TEST_LOGIN_FILE": "/dev/null/no-login-file",
}
"""The variables that keep the defaults of a client from leading it to the developer's own server."""
_CLIENTS: Final = (
    "select id from information_schema.processlist "
    f"where user not in ('{ADMIN}', 'system user', 'event_scheduler', 'unauthenticated user')"
)
_REMAINS: Final = (
    "show global variables where variable_name not like 'gtid%'",
    "show tables from mysql",
    *(f"select * from mysql.{table}" for table in ("user", "db", "tables_priv", "plugin")),
)


class MySqlService(DatabaseService):
    """A MySQL or MariaDB server. Its one member, ``leader``, can be killed, stopped and paused."""

    name = "mysql"

    def admin_url(self, address: str = "") -> str:
        """Return a URL without a database, whose user has all rights. ``address`` is by default the first member's."""
        address = address or self.addresses[0]
        return server_url(self.name, address, admin_login(self._service_set.credentials[address]))

    def env(self) -> dict[str, str]:
        """Return ``DATABASE_URL``, and the variables of the ``mysql`` client and of MySQL's Docker image.

        They are ``MYSQL_HOST``, ``MYSQL_TCP_PORT``, ``MYSQL_PWD``, ``MYSQL_USER`` and ``MYSQL_DATABASE``.
        An application that reads ``MYSQL_HOST`` usually reads ``MYSQL_PORT`` and ``MYSQL_PASSWORD``, so these are
        set too. The application would otherwise reach the developer's own server on port 3306. For the same reason,
        ``MYSQL_UNIX_PORT``, ``MYSQL_HOME``, ``MARIADB_HOME`` and ``MYSQL_TEST_LOGIN_FILE`` hide that server's socket
        and saved logins.
        """
        host, _, port = self.addresses[0].rpartition(":")
        return {
            "DATABASE_URL": self.url,
            "MYSQL_HOST": host,
            "MYSQL_TCP_PORT": port,
            "MYSQL_PORT": port,
            "MYSQL_USER": self._credentials["user"],
            "MYSQL_PWD": self._credentials["password"],
            "MYSQL_PASSWORD": self._credentials["password"],
            "MYSQL_DATABASE": self._credentials["database"],
            **_CLIENT_GUARDS,
            # MySQL's counterpart of MARIADB_HOME. Many users set it to their installation, and run $MYSQL_HOME/bin/….
            "MYSQL_HOME": os.environ.get("MYSQL_HOME") or _CLIENT_GUARDS["MARIADB_HOME"],
        }

    def _drop_databases(self, address: str) -> None:
        self._end_transactions(address)
        names = [name for (name,) in self._execute(address, "show databases") if name not in SYSTEM_DATABASES]
        statements = [f"drop database {_identifier(name)}" for name in names]
        if first := self._service_set.credentials[address]["database"]:
            statements.append(f"create database if not exists {_identifier(first)}")
        self._execute(address, "set foreign_key_checks = 0", *statements)

    def _end_transactions(self, address: str) -> None:
        clients = set(self._execute(address, _CLIENTS))
        while clients:  # A prepared transaction can be rolled back here only after its session has ended.
            for (number,) in clients:
                with suppress(ClusterError):  # The session may have ended meanwhile.
                    self._execute(address, f"kill {number}")
            clients &= set(self._execute(address, _CLIENTS))
        for format_id, length, _, xid in self._execute(address, "set character_set_results = binary", "xa recover"):
            self._execute(address, f"xa rollback x'{xid[:length].hex()}', x'{xid[length:].hex()}', {format_id}")

    def _run_file(self, path: str) -> None:
        script = user_files.read_text(path, user_files.DATA_BYTES, any_bytes=True)
        try:
            with session(self.addresses[0], self._credentials, TIMEOUT / SECOND) as cursor:
                from quorate.cluster.databases.mysql_script import run_script  # It needs PyMySQL, as the session does.

                run_script(cursor.connection, script, path)
        except (InspectionError, ConfigError) as error:
            raise ClusterError(str(error)) from None

    def _accounts(self) -> set[str]:
        rows = self._execute(self.addresses[0], "select user, host from mysql.user")
        return {_identifier(user) + (f"@{_identifier(host)}" if host else "") for user, host in rows}

    def _drop_accounts(self, names: Collection[str]) -> None:
        # In MariaDB, a role has no host, and only DROP ROLE removes it.
        statements = [f"drop {'user' if '`@`' in name else 'role'} if exists {name}" for name in names]
        self._execute(self.addresses[0], *statements)

    def _has_tables(self) -> bool:
        return bool(self._execute(self.addresses[0], f"show tables from {_identifier(self._credentials['database'])}"))

    def _has_clients(self) -> bool:
        return bool(self._execute(self.addresses[0], _CLIENTS))

    def _server_state(self) -> str:
        return repr(self._execute(self.addresses[0], *_REMAINS))

    def _execute(self, address: str, *statements: str) -> list[tuple[Any, ...]]:
        """Return the rows of all statements. Raises ClusterError."""
        rows: list[tuple[Any, ...]] = []
        try:
            with session(address, admin_login(self._service_set.credentials[address]), TIMEOUT / SECOND) as cursor:
                for statement in statements:
                    cursor.execute(statement)
                    rows += cursor.fetchall()
        except InspectionError as error:
            raise ClusterError(str(error)) from None
        return rows


def _identifier(name: str) -> str:
    return "`" + name.replace("`", "``") + "`"
