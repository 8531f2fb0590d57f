"""PostgreSQL and MariaDB, named and reachable: what a coordinator is told of, and what its recovery connects to.

orders = Postgres("orders", "host=db1 dbname=shop user=app")
stock = MariaDB("stock", host="db2", database="shop", user="app", password="…")
"""

from collections.abc import Sequence
from typing import Any

from quorate.errors import UsageError
from quorate.runtime.process import fork
from quorate.transactions.drivers.session import Session
from quorate.transactions.errors import ConnectionBrokenError
from quorate.transactions.participants.mariadb import MariaDBParticipant
from quorate.transactions.participants.pool import Pool
from quorate.transactions.participants.postgres import PostgresParticipant

CONNECT_SECONDS = 5.0
MAX_OPEN = 16
"""Connections that the transactions of one coordinator open, if nothing else is said."""


def _at_least_one(name: str, max_open: int) -> int:
    if type(max_open) is not int or max_open < 1:
        raise UsageError(f"{name}: max_open is {max_open!r}, expected a number from 1 on")
    return max_open


class Postgres(PostgresParticipant):
    def __init__(self, name: str, conninfo: str, *, max_open: int = MAX_OPEN, **options: Any) -> None:
        """``conninfo``: as psycopg takes it, key=value or a URL; what it does not say libpq takes from its environment variables and service file. Of several hosts the one that takes
        writes is connected to. The user must be the one whose connections are enlisted, or a superuser: PostgreSQL lets no others end what that user prepared.
        ``options``: what psycopg's ``connect`` takes besides, for connections that transactions open: ``row_factory``, ``prepare_threshold`` (None behind a PgBouncer that pools
        transactions), … ``max_open``: so many connections at once; a transaction that needs one more waits for its turn. Raises UsageError."""
        import psycopg

        from quorate.transactions.drivers.psycopg import connect, settings_of, to_writable

        try:
            settings = settings_of(conninfo)
            self.conninfo = to_writable(conninfo)
        except psycopg.Error as error:
            raise UsageError(f"{name}: {' '.join(str(error).split())}") from error
        if "autocommit" in options:
            raise UsageError(f"{name}: autocommit is the coordinator's to choose")
        self.max_open = _at_least_one(name, max_open)
        self._options = options
        # what a service file says only libpq knows
        database = "" if "service" in settings else settings.get("dbname") or settings.get("user", "")
        super().__init__(name, Pool(name, lambda: connect(self.conninfo, CONNECT_SECONDS)), database)
        fork.register(self)

    def connect(self) -> Session:
        """For a transaction of a program that blocks."""
        from quorate.transactions.drivers.psycopg import connect

        return connect(self.conninfo, CONNECT_SECONDS, **self._options)

    async def connect_async(self) -> Session:
        import psycopg

        from quorate.transactions.drivers.psycopg import PsycopgSession

        chosen: dict[str, Any] = {"connect_timeout": round(CONNECT_SECONDS), **self._options}
        try:
            return PsycopgSession(await psycopg.AsyncConnection.connect(self.conninfo, autocommit=True, **chosen))
        except psycopg.Error as error:
            raise ConnectionBrokenError(f"{self.name}: {' '.join(str(error).split())}") from error


class MariaDB(MariaDBParticipant):
    def __init__(
        self,
        name: str,
        *,
        database: str,
        ignore_tables: Sequence[str] = (),
        max_open: int = MAX_OPEN,
        **options: Any,
    ) -> None:
        """``options``: what PyMySQL and aiomysql take besides: ``host`` (127.0.0.1 if nothing says where the server is) and ``port``, or ``unix_socket``, or ``read_default_file``;
        ``user``, ``password``, ``ssl``, … ``ignore_tables``: those of the database that have no transactions, and are known to. ``max_open``: as for Postgres.
        The table ``quorate_txn`` is made in the database. Raises UsageError."""
        from quorate.transactions.drivers.pymysql import connect

        self.max_open = _at_least_one(name, max_open)
        if not options.keys() & {"host", "unix_socket", "read_default_file", "read_default_group"}:
            options["host"] = "127.0.0.1"
        self.parameters: dict[str, Any] = {"database": database, **options}
        pool = Pool(name, lambda: connect(self.parameters, CONNECT_SECONDS))
        super().__init__(name, pool, database, ignore_tables)
        fork.register(self)

    def connect(self) -> Session:
        from quorate.transactions.drivers.pymysql import connect

        return connect(self.parameters, CONNECT_SECONDS)

    async def connect_async(self) -> Session:
        import aiomysql  # type: ignore[import-untyped]  # it has no types
        import pymysql

        from quorate.transactions.drivers.aiomysql import AiomysqlSession

        parameters = dict(self.parameters)
        parameters["db"] = parameters.pop("database")
        try:
            connection = await aiomysql.connect(
                **{"autocommit": True, "connect_timeout": CONNECT_SECONDS, **parameters}
            )
        except (pymysql.Error, OSError) as error:
            raise ConnectionBrokenError(f"{self.name}: {error}") from error
        return AiomysqlSession(connection)


Database = Postgres | MariaDB
