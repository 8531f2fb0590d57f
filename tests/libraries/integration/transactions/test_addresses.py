"""Tests that a caller's connection is matched to its participant, whichever address form or wrapper it uses."""

import asyncio
import importlib.util
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import asyncpg
import psycopg
import psycopg_pool
import pymysql
import pytest
import sqlalchemy
import wrapt
from dbutils.pooled_db import PooledDB
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support.databases import Postgres as Server
from tests.support.databases import XaDatabase
from tests.support.processes import free_ports

from quorate.errors import UsageError
from quorate.transactions import Postgres
from quorate.transactions.aio import Coordinator as AsyncCoordinator
from quorate.transactions.sync import Coordinator

pytestmark = pytest.mark.slow

PG_OUT = "update accounts set balance = balance - 7 where id = 1"
MY_IN = "update accounts set balance = balance + 7 where id = 1"


@pytest.fixture
def other(bank: Bank) -> Iterator[Callable[[], list[Any]]]:
    """Yield a factory of participants for a second database on each server, so that matching has several candidates."""
    bank.pg_run("create database elsewhere")
    bank.my_run("create database if not exists elsewhere")
    yield lambda: [
        Postgres("archive", bank.postgres.conninfo.replace("dbname=postgres", "dbname=elsewhere")),
        bank.mariadb.participant("returns", database="elsewhere"),
    ]
    bank.pg_run("drop database elsewhere with (force)")
    bank.my_run("drop database elsewhere")


# ---- PostgreSQL


@pytest.fixture
def environment(bank: Bank, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    port = str(bank.postgres.port)
    services = tmp_path / "services"
    services.write_text(f"[shop]\nhost=127.0.0.1\nport={port}\nuser=postgres\ndbname=postgres\n")
    monkeypatch.setenv("PGSERVICEFILE", str(services))


CONNINFOS: dict[str, str] = {
    "several hosts": "host=127.0.0.1,127.0.0.1 port={dead},{port} user=postgres dbname=postgres",
    "several hosts, one port": "host=127.0.0.9,127.0.0.1 port={port} user=postgres dbname=postgres",
    "URL of several hosts": "postgresql://postgres@127.0.0.1:{dead},127.0.0.1:{port}/postgres",
    "hostaddr": "host=db.example hostaddr=127.0.0.1 port={port} user=postgres dbname=postgres",
    "another name": "host=localhost port={port} user=postgres dbname=postgres",
    "socket": "host={folder} port={port} user=postgres dbname=postgres",
    "no database": "host=127.0.0.1 port={port} user=postgres",
    "environment": "",
    "service": "service=shop",
}


@pytest.mark.parametrize("kind", CONNINFOS)
def test_every_libpq_address_form_is_matched(
    kind: str,
    bank: Bank,
    decisions: MemoryLog,
    other: Callable[[], list[Any]],
    environment: None,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    (dead,) = free_ports(1)
    conninfo = CONNINFOS[kind].format(port=bank.postgres.port, dead=dead, folder=bank.postgres.folder)
    if kind == "environment":
        for name, value in (("HOST", "127.0.0.1"), ("PORT", str(bank.postgres.port)), ("USER", "postgres")):
            monkeypatch.setenv("PG" + name, value)

    def participants() -> list[Any]:
        return [*other(), Postgres("orders", conninfo), bank.participants()[1]]

    url = bank.postgres.url.replace("postgresql+psycopg", "postgresql")
    with Coordinator(decisions, participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        with coordinator.transaction() as tx:
            assert tx.enlist("orders").execute(PG_OUT).rowcount == 1
        for address in (conninfo, bank.postgres.conninfo):
            with psycopg.connect(address, autocommit=True) as connection, coordinator.transaction() as tx:
                assert tx.enlist(connection) is connection
                connection.execute(PG_OUT)
                assert [enlisted.name for enlisted in tx._txn.branches] == ["orders"]

    async def main() -> None:
        async with (
            AsyncCoordinator(decisions, participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator,
            asyncpg.create_pool(url, min_size=1) as pool,
            pool.acquire() as connection,
            coordinator.transaction() as tx,
        ):
            assert await tx.enlist(connection) is connection
            assert await tx.enlist(connection) is connection
            await connection.execute(PG_OUT)
            assert [enlisted.name for enlisted in tx._txn.branches] == ["orders"]

    asyncio.run(main())
    assert bank.pg_run("select balance from accounts where id = 1") == [(1000 - 28,)]


def test_multi_host_conninfo_selects_the_writable_server(bank: Bank, decisions: MemoryLog, tmp_path: Path) -> None:
    with Server(tmp_path / "standby", {"default_transaction_read_only": "on"}) as standby:
        conninfo = f"host=127.0.0.1,127.0.0.1 port={standby.port},{bank.postgres.port} user=postgres dbname=postgres"
        with (
            Coordinator(
                decisions, [Postgres("orders", conninfo)], sweep_every=None, timeout=TRANSACTION_TIMEOUT
            ) as coordinator,
            coordinator.transaction() as tx,
        ):
            assert tx.enlist("orders").execute(PG_OUT).rowcount == 1

        async def main() -> None:
            async with (
                AsyncCoordinator(
                    decisions, [Postgres("orders", conninfo)], sweep_every=None, timeout=TRANSACTION_TIMEOUT
                ) as coordinator,
                coordinator.transaction() as tx,
            ):
                assert (await (await tx.enlist("orders")).execute(PG_OUT)).rowcount == 1

        asyncio.run(main())


def test_ambiguous_or_unknown_connection_needs_a_participant_name(
    bank: Bank, decisions: MemoryLog, other: Callable[[], list[Any]]
) -> None:
    orders, stock = bank.participants()
    again = Postgres("again", bank.postgres.conninfo.replace("127.0.0.1", "localhost"))
    (dead,) = free_ports(1)
    gone = Postgres("gone", f"host=127.0.0.1 port={dead} user=postgres")
    with (
        bank.pg() as connection,
        Coordinator(decisions, [orders, again], sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator,
    ):
        with pytest.raises(UsageError, match=r"several of the .* are the PostgreSQL .*, one of again, orders$"):
            coordinator.transaction().enlist(connection)
        with coordinator.transaction() as tx:
            tx.enlist(connection, "again")
    with (
        bank.pg() as connection,
        Coordinator(decisions, [other()[0], gone, stock], sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator,
    ):
        with pytest.raises(
            UsageError, match=r"none of the .* is the PostgreSQL .*; gone cannot be queried \(.*refused"
        ):
            coordinator.transaction().enlist(connection)
        connection.execute("begin")
        with pytest.raises(UsageError, match="in a transaction already"):
            coordinator.transaction().enlist(connection)


# ---- MariaDB


def option_file(bank: Bank, folder: Path) -> dict[str, Any]:
    file = folder / "my.cnf"
    file.write_text(f"[client]\nhost=127.0.0.1\nport={bank.mariadb.port}\nuser=tester\n")
    return {"read_default_file": str(file)}


PARAMETERS: dict[str, Callable[[Bank, Path], dict[str, Any]]] = {
    "another name": lambda bank, folder: {"host": "localhost", "port": bank.mariadb.port, "user": "tester"},
    "no name": lambda bank, folder: {"port": bank.mariadb.port, "user": "tester"},
    "socket": lambda bank, folder: {"unix_socket": str(bank.mariadb.folder / "socket"), "user": "tester"},
    "option file": option_file,
}


def open_connections(bank: Bank, parameters: dict[str, Any]) -> list[Any]:
    """Open user-owned connections. One is from mysqlclient, if installed, which does not expose its address."""
    found: list[Any] = [bank.my(), pymysql.connect(**parameters, database="test", autocommit=True)]
    if importlib.util.find_spec("MySQLdb") is not None:
        found.append(importlib.import_module("MySQLdb").connect(**bank.mariadb.parameters, autocommit=True))
    return found


@pytest.mark.parametrize("kind", PARAMETERS)
def test_every_mariadb_address_form_is_matched(
    kind: str, bank: Bank, decisions: MemoryLog, other: Callable[[], list[Any]], tmp_path: Path
) -> None:
    parameters = PARAMETERS[kind](bank, tmp_path)

    def participants() -> list[Any]:
        return [*other(), XaDatabase("stock", database="test", **parameters)]

    with Coordinator(decisions, participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        connections = open_connections(bank, parameters)
        for given in (None, *connections):
            with coordinator.transaction() as tx, tx.enlist(given or "stock").cursor() as cursor:
                cursor.execute(MY_IN)
                assert [enlisted.name for enlisted in tx._txn.branches] == ["stock"]

    for connection in connections:
        connection.close()

    async def main() -> None:
        async with (
            AsyncCoordinator(decisions, participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator,
            coordinator.transaction() as tx,
            (await tx.enlist("stock")).cursor() as cursor,
        ):
            await cursor.execute(MY_IN)

    asyncio.run(main())
    moved = 7 * (len(connections) + 2)
    assert bank.my_run("select balance from accounts where id = 1") == [(1000 + moved,)]


# ---- Connection wrappers


def test_pooled_and_proxied_connections_are_enlisted(bank: Bank, decisions: MemoryLog) -> None:
    engine = sqlalchemy.create_engine(bank.postgres.url)
    pooled = PooledDB(pymysql, 1, autocommit=True, **bank.mariadb.parameters)
    with (
        Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator,
        psycopg_pool.ConnectionPool(bank.postgres.conninfo, min_size=1, kwargs={"autocommit": True}) as pool,
    ):
        for connection in (engine.raw_connection(), wrapt.ObjectProxy(bank.pg())):
            with coordinator.transaction() as tx:
                assert tx.enlist(connection) is connection
                connection.cursor().execute(PG_OUT)
            connection.close()
        with pool.connection() as borrowed, coordinator.transaction() as tx:
            tx.enlist(borrowed).execute(PG_OUT)
        steady = pooled.connection()
        with coordinator.transaction() as tx:
            tx.enlist(steady).cursor().execute(MY_IN)
        steady.close()
    engine.dispose()
    pooled.close()
    assert bank.pg_run("select balance from accounts where id = 1") == [(1000 - 21,)]
    assert bank.my_run("select balance from accounts where id = 1") == [(1000 + 7,)]


def test_enlisting_a_non_connection_reports_its_type(bank: Bank, decisions: MemoryLog) -> None:
    async def main() -> None:
        async with AsyncCoordinator(
            decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT
        ) as coordinator:
            url = bank.postgres.url.replace("postgresql+psycopg", "postgresql")
            async with asyncpg.create_pool(url, min_size=1) as pool:
                tx = coordinator.transaction()
                with pytest.raises(UsageError, match=r"^asyncpg\.pool\.Pool is not a connection that can be enlisted"):
                    await tx.enlist(pool)
                connection = await pool.acquire()
                await pool.release(connection)
                with pytest.raises(UsageError, match=r"^asyncpg\.pool\.\w+ has no connection any more"):
                    await tx.enlist(connection)
                with pytest.raises(UsageError, match=r"^builtins\.int is not a connection"):
                    await tx.enlist(7)

    asyncio.run(main())
