"""The blocking modes under test.

Each mode opens a worker's connections and runs one transaction at a time on them. A transaction updates one row in each
database. The manual modes are minimal: they call the drivers directly, reuse connections and cursors, and do not check
results.

Each worker has its own rows. The dual write is two local transactions, one after the other, so a crash between the
commits loses one. Quorate's decision log is in PostgreSQL, or is replicated on three members of the key-value store.

Quorate does more work than the manual modes. It logs the decision, checks every response, writes a *witness* row in
MariaDB as proof of the commit, and takes a lock in each database for recovery.
"""

import itertools
import json
import os
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import psycopg
import pymysql

from quorate.transactions import MariaDB, Postgres
from quorate.transactions.sync import Coordinator

PG_UPDATE = "update accounts set balance = balance + 1 where id = %s"
MY_UPDATE = "update accounts set balance = balance + 1 where id = %s"

RunTransaction = Callable[[int], None]
"""A function that runs one transaction on the given row."""


class Endpoints:
    """The server addresses that a worker process receives. All processes share ``folder`` for their log files."""

    def __init__(self, conninfo: str, mariadb: dict[str, Any], kv: Sequence[str], folder: str) -> None:
        self.conninfo = conninfo
        self.mariadb = mariadb
        self.kv = list(kv)
        self.folder = Path(folder)

    def pack(self) -> str:
        return json.dumps([self.conninfo, self.mariadb, self.kv, str(self.folder)])


def unpack(text: str) -> Endpoints:
    return Endpoints(*json.loads(text))


class Mode:
    """The base class of the modes. Each worker calls ``open`` once, from its own thread."""

    def __init__(self, endpoints: Endpoints) -> None:
        self.endpoints = endpoints
        self._opened: list[Any] = []
        self._numbers = itertools.count()
        self._xid_prefix = f"hand.{os.getpid()}"

    def open(self) -> RunTransaction:
        raise NotImplementedError

    def close(self) -> None:
        for connection in self._opened:
            connection.close()

    def pg(self) -> psycopg.Connection[tuple[Any, ...]]:
        connection = psycopg.connect(self.endpoints.conninfo, autocommit=True)
        self._opened.append(connection)
        return connection

    def my(self) -> Any:
        """Open a MariaDB connection and return a cursor."""
        connection = pymysql.connect(**self.endpoints.mariadb, autocommit=True)
        self._opened.append(connection)
        return connection.cursor()


class PostgresAlone(Mode):
    def open(self) -> RunTransaction:
        pg = self.pg()

        def transact(row: int) -> None:
            pg.execute("begin")
            pg.execute(PG_UPDATE, (row,))
            pg.execute("commit")

        return transact


class DualWrite(Mode):
    """Two independent transactions. A crash between the commits loses the second one."""

    def open(self) -> RunTransaction:
        pg, my = self.pg(), self.my()

        def transact(row: int) -> None:
            pg.execute("begin")
            pg.execute(PG_UPDATE, (row,))
            my.execute("begin")
            my.execute(MY_UPDATE, (row,))
            pg.execute("commit")
            my.execute("commit")

        return transact


class Manual(Mode):
    """Manual two-phase commit. It does not log the decision, so it cannot recover from a coordinator crash."""

    def open(self) -> RunTransaction:
        pg, my = self.pg(), self.my()

        def transact(row: int) -> None:
            name = f"{self._xid_prefix}.{next(self._numbers)}"
            pg.execute("begin")
            pg.execute(PG_UPDATE, (row,))
            my.execute(f"xa start '{name}'")
            my.execute(MY_UPDATE, (row,))
            my.execute(f"xa end '{name}'")
            pg.execute(f"prepare transaction '{name}'".encode())
            my.execute(f"xa prepare '{name}'")
            self.decide(name)
            pg.execute(f"commit prepared '{name}'".encode())
            my.execute(f"xa commit '{name}'")

        return transact

    def decide(self, name: str) -> None:
        return


class ManualWithLog(Manual):
    """Manual two-phase commit that logs the decision.

    Each transaction flushes its own line, because a hand-written coordinator would not implement group commit.
    """

    def __init__(self, endpoints: Endpoints) -> None:
        super().__init__(endpoints)
        self._file = os.open(endpoints.folder / f"hand-{os.getpid()}.log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        self._lock = threading.Lock()

    def decide(self, name: str) -> None:
        os.write(self._file, f"commit {name}\n".encode())
        os.fdatasync(self._file)

    def close(self) -> None:
        super().close()
        os.close(self._file)


class Quorate(Mode):
    """Quorate as an application uses it: one coordinator per process, which opens and pools the connections."""

    replicated = False
    """True if the decisions are in the key-value store, and not in PostgreSQL."""

    def __init__(self, endpoints: Endpoints) -> None:
        super().__init__(endpoints)
        self._pg = Postgres("orders", endpoints.conninfo)
        self._my = MariaDB("stock", **endpoints.mariadb)
        self._coordinator = Coordinator(
            ",".join(endpoints.kv) if self.replicated else self._pg,
            [self._pg, self._my],
            space="bench",
            timeout=30,
        )
        self._coordinator.start()

    def open(self) -> RunTransaction:
        coordinator, orders, stock = self._coordinator, self._pg, self._my

        def transact(row: int) -> None:
            with coordinator.transaction() as tx:
                tx.enlist(orders).execute(PG_UPDATE, (row,))
                with tx.enlist(stock).cursor() as cursor:
                    cursor.execute(MY_UPDATE, (row,))

        return transact

    def close(self) -> None:
        self._coordinator.close()


class QuorateReplicated(Quorate):
    replicated = True


MODES: dict[str, type[Mode]] = {
    "alone": PostgresAlone,
    "dual": DualWrite,
    "hand": Manual,
    "hand-log": ManualWithLog,
    "database": Quorate,
    "replicated": QuorateReplicated,
}
