"""The connections that a coordinator opens for transactions: kept ones that the server has ended, how many there may be, and what is told when it starts."""

import asyncio
import logging
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from inspect import isawaitable
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.rows import dict_row
from tests.support.bank import Bank
from tests.support.databases import Postgres as Server
from tests.support.databases import why_no_postgres
from tests.support.processes import free_ports

from quorate.errors import UsageError
from quorate.transactions import AbortedError, MariaDB, Postgres, aio
from quorate.transactions.errors import ConfigurationError
from quorate.transactions.sync import Coordinator

PATIENCE = 60.0


async def got(found: Any) -> Any:
    return await found if isawaitable(found) else found


def transfer(coordinator: Coordinator, account: int) -> None:
    with coordinator.transaction(timeout=PATIENCE) as tx:
        tx.enlist("orders").execute(f"update accounts set balance = balance - 1 where id = {account}")
        with tx.enlist("stock").cursor() as cursor:
            cursor.execute(f"update accounts set balance = balance + 1 where id = {account}")


async def transfer_async(coordinator: aio.Coordinator, account: int) -> None:
    async with coordinator.transaction(timeout=PATIENCE) as tx:
        await (await tx.enlist("orders")).execute(f"update accounts set balance = balance - 1 where id = {account}")
        async with (await tx.enlist("stock")).cursor() as cursor:
            await cursor.execute(f"update accounts set balance = balance + 1 where id = {account}")


def end_all(bank: Bank) -> None:
    """As an idle timeout, a failover or a restart would."""
    bank.pg_run(
        "select pg_terminate_backend(pid) from pg_stat_activity where pid <> pg_backend_pid() and client_port is not null"
    )
    for (thread,) in bank.my_run(
        "select id from information_schema.processlist where id <> connection_id() and user = 'tester'"
    ):
        bank.my_run(f"kill {thread}")


def test_connections_that_the_server_ended_fail_no_transaction(bank: Bank, decisions: Path) -> None:
    with (
        Coordinator(decisions, bank.participants(), sweep_every=None) as coordinator,
        ThreadPoolExecutor(4) as threads,
    ):
        together = threading.Barrier(4)

        def work(account: int) -> None:
            together.wait(PATIENCE)
            transfer(coordinator, account)

        for _ in range(3):
            list(threads.map(work, range(1, 5)))
            end_all(bank)
    bank.check(moved=12)

    async def main() -> None:
        async with aio.Coordinator(decisions, bank.participants(), sweep_every=None) as coordinator:
            for _ in range(3):
                await asyncio.gather(*[transfer_async(coordinator, account) for account in range(1, 5)])
                await asyncio.to_thread(end_all, bank)

    asyncio.run(main())
    bank.check(moved=24)


def test_many_first_transactions_check_the_servers_once(bank: Bank, decisions: Path) -> None:
    seen: Counter[str] = Counter()
    together = threading.Barrier(12)

    def watch(when: str, point: str) -> None:
        if when == "before":
            seen[point] += 1

    coordinator = Coordinator(decisions, bank.participants(), sweep_every=None, watch=watch)

    def work(account: int) -> None:
        together.wait(PATIENCE)
        transfer(coordinator, account)

    with ThreadPoolExecutor(12) as threads:
        list(threads.map(work, range(1, 13)))
    coordinator.close()
    assert (seen["orders: check recovery"], seen["stock: check engines"]) == (1, 1)
    bank.check(moved=12)

    async def main() -> None:
        coordinator = aio.Coordinator(decisions, bank.participants(), sweep_every=None, watch=watch)
        await asyncio.gather(*[transfer_async(coordinator, account) for account in range(1, 13)])
        await coordinator.close()

    seen.clear()
    asyncio.run(main())
    assert (seen["orders: check recovery"], seen["stock: check engines"]) == (1, 1)


def test_a_sweep_leaves_the_branches_of_its_own_coordinator_alone(bank: Bank, decisions: Path) -> None:
    """It would use or break a connection that another thread is committing on."""
    swept: list[Any] = []
    points = [("before", "orders: commit")]

    def watch(when: str, reached: str) -> None:
        if (when, reached) in points:
            points.clear()
            swept.append(coordinator.sweep().committed)

    with Coordinator(decisions, bank.participants(), sweep_every=None, watch=watch) as coordinator:
        transfer(coordinator, 1)
    assert swept == [[]]
    bank.check(moved=1)


# ---- as they were opened

LEAVES = {
    "orders": (
        "set search_path = nowhere", "set statement_timeout = 0", "listen news", "select pg_advisory_lock(7)", "create temporary table leftover (id int)",
        "prepare leftover as select 1", "declare leftover cursor with hold for select 1", "set role nobody",
    ),
    "stock": (
        "use elsewhere", "set names latin1", "set @kept = 8, sql_mode = ''", "select get_lock('leftover', 0)", "set max_statement_time = 0",
        "create temporary table leftover (id int)", "prepare leftover from 'select 1'",
    ),
}  # fmt: skip
LOOKS = {
    "orders": "select current_setting('search_path'), current_setting('statement_timeout'), current_user::text, (select count(*) from pg_listening_channels()), "
    "(select count(*) from pg_locks where locktype = 'advisory' and objid = 7), to_regclass('pg_temp.leftover')::text, "
    "(select count(*) from pg_prepared_statements where from_sql), (select count(*) from pg_cursors where is_holdable), pg_backend_pid()",
    "stock": "select database(), @@character_set_client, @@character_set_results, @@collation_connection, @@autocommit, @kept, @@sql_mode <> '', "
    "is_free_lock('leftover'), @@max_statement_time, connection_id()",
}


@pytest.mark.parametrize(
    ("name", "own"),
    [("orders", {}), ("stock", {}), ("stock", {"init_command": "set @kept = 7, max_statement_time = 70"})],
)
@pytest.mark.parametrize("kind", [Coordinator, aio.Coordinator])
def test_a_kept_connection_is_as_it_was_opened(
    bank: Bank, decisions: Path, kind: Any, name: str, own: dict[str, str]
) -> None:
    """What the operator has set stands. What the transaction before has set, locked or left is gone."""
    bank.pg_run("drop role if exists nobody")
    bank.pg_run("create role nobody")
    bank.my_run("create database if not exists elsewhere")
    options = "options='-c search_path=public,pg_catalog -c statement_timeout=70s'"
    parameters: dict[str, Any] = {**bank.mariadb.parameters, **own}
    participants = [
        Postgres("orders", f"{bank.postgres.conninfo} {options}", max_open=1),
        MariaDB("stock", **parameters, max_open=1),
    ]

    async def main() -> None:
        coordinator = kind(decisions, participants, sweep_every=None, timeout=PATIENCE)

        async def transact(*statements: str) -> Any:
            """What the last one gives."""
            tx = coordinator.transaction()
            connection = await got(tx.enlist(name))
            rows: Any = None
            for statement in statements:
                cursor = await got(connection.cursor())
                await got(cursor.execute(statement))
                rows = await got(cursor.fetchall()) if cursor.description else None
                await got(cursor.close())
            if name == "orders":
                connection.row_factory = dict_row
            await got(tx.commit())
            return rows

        before = await transact(LOOKS[name])
        # so often that psycopg prepares it, and goes on using that
        balance = (
            "select balance from public.accounts where id = 1"
            if name == "orders"
            else "select balance from test.accounts where id = 1"
        )
        await transact(*[balance] * 8, *LEAVES[name])
        assert await transact(LOOKS[name]) == before
        assert [int(value) for (value,) in await transact(balance)] == [1000]
        await got(coordinator.close())

    asyncio.run(main())
    bank.pg_run("drop role nobody")
    bank.my_run("drop database elsewhere")


def test_a_program_may_deallocate_all_statements(bank: Bank, decisions: Path) -> None:
    """Ours among them, which the vote and the next transaction would use."""
    orders = Postgres("orders", bank.postgres.conninfo, max_open=1)
    with Coordinator(decisions, [orders, bank.participants()[1]], sweep_every=None, timeout=PATIENCE) as coordinator:
        for _ in range(2):
            with coordinator.transaction() as tx:
                connection = tx.enlist("orders")
                ((ours,),) = connection.execute("select count(*) from pg_prepared_statements where from_sql").fetchall()
                connection.execute("update accounts set balance = balance - 1 where id = 1")
                connection.execute("deallocate all")
                with tx.enlist("stock").cursor() as cursor:
                    cursor.execute("update accounts set balance = balance + 1 where id = 1")
            assert (ours, tx.state) == (2, "committed")
    bank.check(moved=2)


def test_a_savepoint_may_be_rolled_back_after_a_prepared_statement(bank: Bank, decisions: Path) -> None:
    """psycopg deallocates all statements then, and no cursor sees it."""
    orders = Postgres("orders", bank.postgres.conninfo, max_open=1)
    with Coordinator(decisions, [orders, bank.participants()[1]], sweep_every=None, timeout=PATIENCE) as coordinator:
        for _ in range(2):
            with coordinator.transaction() as tx:
                connection = tx.enlist("orders")
                connection.execute("select 1", prepare=True)
                with connection.transaction(force_rollback=True):
                    connection.execute("select 2")
                tx.enlist("stock")
            assert tx.state == "committed"


# ---- how many


@pytest.fixture(scope="module")
def small(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """Few connections, and fewer slots."""
    if reason := why_no_postgres():
        pytest.skip(reason)
    settings = {"max_connections": "30", "max_prepared_transactions": "5"}
    with Server(tmp_path_factory.mktemp("small") / "postgres", settings) as server:
        for name in ("one", "two"):
            with psycopg.connect(server.conninfo, autocommit=True) as connection:
                connection.execute(f"create database {name}")
            with psycopg.connect(server.conninfo, dbname=name, autocommit=True) as connection:
                connection.execute("create table work (number int primary key)")
        yield server


REQUESTS = 60


def count(server: Server, name: str) -> int:
    with psycopg.connect(server.conninfo, dbname=name) as connection:
        ((found,),) = connection.execute("select count(*) from work").fetchall()
        connection.execute("truncate work")
    return int(found)


@pytest.mark.parametrize("max_open", [2, 10])
def test_a_burst_of_requests_waits_for_connections_and_slots(small: Server, tmp_path: Path, max_open: int) -> None:
    """Either limit is met: of 60 transactions at once none fails."""

    def participants() -> list[Postgres]:
        return [Postgres(name, f"{small.conninfo} dbname={name}", max_open=max_open) for name in ("one", "two")]

    with Coordinator(tmp_path / "decisions", participants(), timeout=PATIENCE) as coordinator:

        def request(number: int) -> None:
            with coordinator.transaction() as tx:
                for name in ("one", "two"):
                    tx.enlist(name).execute("insert into work values (%s)", (number,))

        with ThreadPoolExecutor(REQUESTS) as threads:
            list(threads.map(request, range(REQUESTS)))
    assert [count(small, name) for name in ("one", "two")] == [REQUESTS, REQUESTS]

    async def main() -> None:
        async with aio.Coordinator(tmp_path / "decisions", participants(), timeout=PATIENCE) as coordinator:

            async def request(number: int) -> None:
                async with coordinator.transaction() as tx:
                    for name in ("one", "two"):
                        await (await tx.enlist(name)).execute("insert into work values (%s)", (number,))

            await asyncio.gather(*[request(number) for number in range(REQUESTS)])

    asyncio.run(main())
    assert [count(small, name) for name in ("one", "two")] == [REQUESTS, REQUESTS]


def test_who_gets_no_connection_in_time_is_told_the_limit(bank: Bank, decisions: Path) -> None:
    orders = Postgres("orders", bank.postgres.conninfo, max_open=1)
    with Coordinator(decisions, [orders], sweep_every=None) as coordinator:
        with coordinator.transaction(timeout=PATIENCE) as tx:
            tx.enlist("orders")
            with (
                pytest.raises(AbortedError, match=r"orders: all 1 connections are in use \(max_open = 1\)"),
                coordinator.transaction(timeout=0.2) as late,
            ):
                late.enlist("orders")
        with coordinator.transaction(timeout=PATIENCE) as tx:
            tx.enlist("orders").execute("select 1")


@pytest.mark.parametrize("wrong", [0, -1, "8", True])
def test_a_limit_is_a_number(wrong: Any) -> None:
    with pytest.raises(UsageError, match=r"max_open is .*, expected a number from 1 on"):
        Postgres("orders", "host=127.0.0.1", max_open=wrong)
    with pytest.raises(UsageError, match=r"max_open is .*, expected a number from 1 on"):
        MariaDB("stock", database="shop", max_open=wrong)


# ---- the start


def starts(kind: Any, decisions: Path, participants: list[Any]) -> None:
    if kind is Coordinator:
        with Coordinator(decisions, participants, sweep_every=None):
            return

    async def main() -> None:
        async with aio.Coordinator(decisions, participants, sweep_every=None):
            return

    asyncio.run(main())


@pytest.mark.parametrize("kind", [Coordinator, aio.Coordinator])
def test_a_server_that_cannot_take_part_is_told_at_the_start(
    small: Server, tmp_path: Path, kind: Any, caplog: pytest.LogCaptureFixture
) -> None:
    (port,) = free_ports(1)
    away = Postgres("away", f"host=127.0.0.1 port={port} dbname=shop user=app")
    with caplog.at_level(logging.WARNING, "quorate.transactions"):
        starts(kind, tmp_path / "decisions", [away])
    assert "away cannot be checked now" in caplog.text
    if kind is Coordinator:
        # a restart, once
        small.stop()
        small.settings["max_prepared_transactions"] = "0"
        small.start()
    with pytest.raises(ConfigurationError, match="max_prepared_transactions is 0"):
        starts(kind, tmp_path / "decisions", [Postgres("orders", small.conninfo)])
