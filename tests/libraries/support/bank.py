"""A bank with half of its accounts in PostgreSQL and half in MariaDB or MySQL. Transfers must keep the total."""

import contextlib
import time
from typing import Any

import psycopg
import pymysql
from tests.support.databases import Postgres, XaServer
from tests.support.limits import TIMEOUT_S

from quorate import transactions

ACCOUNTS = 64
START = 1000
TRANSACTION_TIMEOUT = 60.0
"""The timeout for transactions that must not expire. The default of 5 s is too short on a loaded machine."""
INNODB_SECONDS = 0.15
"""The pause between reads of InnoDB's transaction and lock tables, which refresh only after 0.1 s without a read."""
INTERNAL_SECONDS = 5.0
"""The time within which a transaction of the server itself ends, even on a loaded machine."""


class Bank:
    def __init__(self, postgres: Postgres, mariadb: XaServer, accounts: int = ACCOUNTS) -> None:
        self.accounts = accounts
        self.postgres = postgres
        self.mariadb = mariadb

    def participants(self) -> list[Any]:
        """Return new participants, as another process would have."""
        return [
            transactions.Postgres("orders", self.postgres.conninfo),
            self.mariadb.participant("stock"),
        ]

    def pg(self) -> psycopg.Connection[tuple[Any, ...]]:
        return psycopg.connect(self.postgres.conninfo, autocommit=True)

    def my(self) -> pymysql.Connection[pymysql.cursors.Cursor]:
        return pymysql.connect(**self.mariadb.parameters, autocommit=True)

    def open(self) -> None:
        """Recreate all accounts with a balance of START."""
        with self.pg() as connection:
            connection.execute("drop table if exists accounts")
            connection.execute("create table accounts (id int primary key, balance bigint not null)")
            connection.execute(
                "insert into accounts select n, %s from generate_series(1, %s) n", (START, self.accounts)
            )
        self.my_run("drop table if exists accounts")
        self.my_run("create table accounts (id int primary key, balance bigint not null) engine = InnoDB")
        rows = ", ".join(f"({number}, {START})" for number in range(1, self.accounts + 1))
        self.my_run(f"insert into accounts values {rows}")

    def my_run(self, statement: str) -> list[tuple[Any, ...]]:
        return self.mariadb.query(statement)

    def pg_run(self, statement: str) -> list[tuple[Any, ...]]:
        with self.pg() as connection:
            cursor = connection.execute(statement.encode())
            return cursor.fetchall() if cursor.description else []

    def sums(self) -> tuple[int, int]:
        ((pg,),) = self.pg_run("select sum(balance)::bigint from accounts")
        ((my,),) = self.my_run("select sum(balance) from accounts")
        return int(pg), int(my)

    def balances(self) -> list[tuple[int, int]]:
        """Return each account's balance in PostgreSQL and in MariaDB."""
        pg = self.pg_run("select balance from accounts order by id")
        my = self.my_run("select balance from accounts order by id")
        return [(int(one[0]), int(other[0])) for one, other in zip(pg, my, strict=True)]

    def prepared(self) -> list[str]:
        """Return the prepared branches of both databases, and the detached transactions that InnoDB lists."""
        found = [str(name) for (name,) in self.pg_run("select gid from pg_prepared_xacts")]
        found += [repr(gtrid + qualifier) for _, gtrid, qualifier in self.mariadb.xids()]
        known = self._detached()
        # The list may be stale. It also has the server's internal transactions, which end, whereas a lost branch stays.
        deadline = time.monotonic() + (0 if found else INTERNAL_SECONDS)
        while known:
            is_last_read = time.monotonic() >= deadline
            time.sleep(INNODB_SECONDS)
            known = self._detached()
            if is_last_read:
                break
        return found + known

    def _detached(self) -> list[str]:
        rows = self.my_run(
            "select trx_id from information_schema.innodb_trx where trx_mysql_thread_id = 0 and trx_id <> 0"
        )
        return [f"trx {row[0]}" for row in rows]

    def roll_back_all(self) -> None:
        """Roll back the branches that a failed test left prepared, so that they do not block later tests.

        The test's connections are killed first, because they may still own branches and locks.
        """
        self.pg_run("select pg_terminate_backend(pid) from pg_locks where relation = to_regclass('accounts')")
        others = "from information_schema.processlist where user <> 'system user' and id <> connection_id()"
        for (number,) in self.my_run(f"select id {others}"):
            with contextlib.suppress(pymysql.err.OperationalError):
                self.my_run(f"kill {number}")
        until(lambda: not self.my_run(f"select id {others}"), "the test's connections are gone")
        for (name,) in self.pg_run("select gid from pg_prepared_xacts"):
            self.pg_run(f"rollback prepared '{name}'")
        self.mariadb.roll_back_prepared()

    def active_branches(self) -> int:
        """Return the number of PostgreSQL sessions that could still prepare a branch, even if their client is gone."""
        ((found,),) = self.pg_run("select count(*) from pg_locks where locktype = 'advisory' and pid is not null")
        return int(found)

    def assert_no_locks(self) -> None:
        """Check that every row in both databases can be locked immediately."""
        with self.pg() as pg, pg.transaction():
            pg.execute("select * from accounts for update nowait")
        connection = self.my()
        try:
            with connection.cursor() as cursor:
                cursor.execute("begin")
                cursor.execute("select * from accounts for update nowait")
                cursor.execute("rollback")
        finally:
            connection.close()

    def check(self, moved: int | None = None) -> None:
        """Check that nothing is prepared or locked, and that the total is unchanged.

        Args:
            moved: the amount that must have moved from PostgreSQL to MariaDB.
        """
        until(lambda: not self.prepared(), "nothing is prepared", 5.0)
        self.assert_no_locks()
        pg, my = self.sums()
        assert pg + my == 2 * self.accounts * START, (pg, my)
        if moved is not None:
            assert my - self.accounts * START == moved, (pg, my)


def until(condition: Any, what: str, seconds: float = TIMEOUT_S, pause: float = 0.01) -> None:
    """Poll ``condition`` every ``pause`` seconds until it holds. Use INNODB_SECONDS to poll InnoDB's tables."""
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, f"{what}: not within {seconds:g} s"
        time.sleep(pause)
