"""Tests of branches whose connection is closed or lost, so that it cannot show how their transaction ended.

Such a branch is reported as rolled back only if something rules a commit out.
"""

import asyncio
import contextlib
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import asyncpg
import psycopg
import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import create_async_engine
from tests.libraries.support.bank import ACCOUNTS, START, TRANSACTION_TIMEOUT, Bank
from tests.libraries.support.decisions import drop_database_logs
from tests.libraries.support.dropping_proxy import DroppingProxy
from tests.libraries.unit.transactions.memory import MemoryLog

from quorate import transactions
from quorate.errors import UsageError
from quorate.transactions import AbortedError, HeuristicOutcomeError
from quorate.transactions.aio import Coordinator as AsyncCoordinator
from quorate.transactions.sync import Coordinator

DEBIT = "update accounts set balance = balance - 7 where id = 1"
CREDIT = "update accounts set balance = balance + 7 where id = 1"
TERMINATE = "select pg_terminate_backend(pg_backend_pid())"
HIGHER_LEVELS = ["repeatable read", "serializable"]
LEVELS = ["read committed", *HIGHER_LEVELS]
OPTIONS: dict[str, Any] = {"sweep_every": None, "timeout": TRANSACTION_TIMEOUT}


@pytest.fixture
def coordinator(bank: Bank, decisions: MemoryLog) -> Iterator[Coordinator]:
    with Coordinator(decisions, bank.participants(), **OPTIONS) as made:
        yield made


def debited(bank: Bank) -> int:
    """Return the amount that PostgreSQL has committed."""
    return ACCOUNTS * START - bank.sums()[0]


@pytest.mark.parametrize("level", LEVELS)
def test_with_block_of_a_pooled_connection_joins_the_transaction(
    bank: Bank, coordinator: Coordinator, level: str
) -> None:
    with coordinator.transaction() as tx:
        with tx.enlist("orders", isolation=level) as connection:
            connection.execute(DEBIT)
        with pytest.raises(UsageError, match="must not commit by itself"):
            connection.commit()
        assert debited(bank) == 0
        tx.enlist("stock").cursor().execute(CREDIT)
    tx = coordinator.transaction()
    with contextlib.suppress(psycopg.DataError), tx.enlist("orders", isolation=level) as connection:
        connection.execute(DEBIT)
        connection.execute("select 1 / 0")
    with pytest.raises(AbortedError):
        tx.commit()
    bank.check(moved=7)


@pytest.mark.parametrize("level", LEVELS)
@pytest.mark.parametrize(("last", "error"), [("select 1", KeyError), ("select 1 / 0", psycopg.DataError)])
def test_error_in_the_with_block_of_a_pooled_connection_is_a_rollback(
    bank: Bank, coordinator: Coordinator, level: str, last: str, error: type[Exception]
) -> None:
    def debit() -> None:
        with coordinator.transaction() as tx, tx.enlist("orders", isolation=level) as connection:
            connection.execute(psycopg.sql.SQL(DEBIT))
            connection.execute(f"-- A comment could hide a commit.\n{last}")
            raise KeyError

    with pytest.raises(error):
        debit()
    bank.check(moved=0)


def test_async_with_block_of_a_pooled_connection_joins_the_transaction(bank: Bank, decisions: MemoryLog) -> None:
    async def main() -> None:
        async with AsyncCoordinator(decisions, bank.participants(), **OPTIONS) as coordinator:
            async with coordinator.transaction() as tx:
                async with await tx.enlist("orders", isolation="serializable") as connection:
                    await connection.execute(DEBIT)
                with pytest.raises(UsageError, match="must not commit by itself"):
                    await connection.commit()
                await (await tx.enlist("stock")).query(CREDIT)
            tx = coordinator.transaction()
            with contextlib.suppress(KeyError):
                async with await tx.enlist("orders", isolation="serializable") as connection:
                    await connection.execute(DEBIT)
                    raise KeyError
            with pytest.raises(AbortedError):
                await tx.commit()

    asyncio.run(main())
    bank.check(moved=7)


@pytest.mark.parametrize("end", ["commit", "rollback"])
@pytest.mark.parametrize("way", ["with", "pooled", "plain cursor", "SQLAlchemy", "under SQLAlchemy"])
def test_commit_and_close_is_not_an_abort(bank: Bank, coordinator: Coordinator, way: str, end: str) -> None:
    tx = coordinator.transaction()
    engine = sqlalchemy.create_engine(bank.postgres.url, isolation_level="SERIALIZABLE", poolclass=sqlalchemy.NullPool)
    if way == "with":
        with tx.enlist(bank.pg(), isolation="repeatable read") as connection:
            connection.execute(DEBIT)
    elif way == "SQLAlchemy":
        connection = tx.enlist(engine)
        connection.exec_driver_sql(f"{DEBIT}; commit")
        connection.invalidate()
    elif way == "under SQLAlchemy":
        with tx.enlist(engine).connection.driver_connection as connection:
            connection.execute(DEBIT)
    else:
        connection = tx.enlist("orders", isolation="serializable")
        (connection if way == "pooled" else psycopg.Cursor(connection)).execute(f"{DEBIT}; commit")
        connection.close()
    with pytest.raises(HeuristicOutcomeError, match=r"orders .* perhaps committed"):
        getattr(tx, end)()
    assert debited(bank) == 7
    assert [found[:2] for found in coordinator.sweep().unresolved] == [(tx.gtid, "orders")]


@pytest.mark.slow
@pytest.mark.parametrize("holds_the_log", [False, True])
@pytest.mark.parametrize("source", ["pool", "own"])
def test_commit_without_a_response_is_not_an_abort(
    bank: Bank, decisions: MemoryLog, source: str, holds_the_log: bool
) -> None:
    with DroppingProxy(("127.0.0.1", bank.postgres.port)) as proxy:
        conninfo = f"{bank.postgres.conninfo} port={proxy.port}"
        orders, stock = transactions.Postgres("orders", conninfo), bank.mariadb.participant("stock")
        log, others = (orders, [stock]) if holds_the_log else (decisions, [orders, stock])
        with Coordinator(log, others, space=f"unseen{source}", **OPTIONS) as made, psycopg.connect(conninfo) as own:
            tx = made.transaction()
            connection = tx.enlist(own if source == "own" else orders, isolation="serializable")
            connection.execute(DEBIT)
            tx.enlist(stock).cursor().execute(CREDIT)
            with proxy.losing(b"commit"), pytest.raises(psycopg.OperationalError):
                connection.execute("commit")
            with pytest.raises(HeuristicOutcomeError, match="perhaps committed"):
                tx.commit()
    drop_database_logs(bank)
    assert debited(bank) == 7


@pytest.mark.slow
@pytest.mark.parametrize("way", ["async with", "close", "release", "task"])
@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_async_commit_is_not_an_abort(bank: Bank, decisions: MemoryLog, way: str, end: str) -> None:
    async def main() -> None:
        async with (
            asyncpg.create_pool(bank.postgres.url.replace("+psycopg", ""), min_size=1, max_size=1) as pool,
            AsyncCoordinator(decisions, bank.participants(), **OPTIONS) as coordinator,
        ):
            tx = coordinator.transaction()
            if way == "async with":
                own = await psycopg.AsyncConnection.connect(bank.postgres.conninfo)
                async with await tx.enlist(own, isolation="serializable"):
                    await own.execute(DEBIT)
            else:
                connection = await tx.enlist(await pool.acquire(), isolation="serializable")
            if way == "task":
                # The statement commits, and then waits for a lock until the test ends.
                task = asyncio.create_task(connection.execute(f"{DEBIT}; commit; select pg_advisory_lock(109)"))
                while not await asyncio.to_thread(debited, bank):
                    assert not task.done()
            elif way != "async with":
                await connection.execute(f"{DEBIT}; commit")
                await (connection.close() if way == "close" else pool.release(connection))
            try:
                with pytest.raises(HeuristicOutcomeError, match="committed"):
                    await getattr(tx, end)()
            finally:
                pool.terminate()
            if way == "task":
                await asyncio.gather(task, return_exceptions=True)

    with bank.pg() as holder:
        holder.execute("select pg_advisory_lock(109)")
        asyncio.run(main())
    assert debited(bank) == 7


@pytest.mark.slow
@pytest.mark.parametrize("level", LEVELS)
def test_lost_connection_is_an_abort_if_no_commit_can_have_been_sent(
    bank: Bank, coordinator: Coordinator, level: str
) -> None:
    engine = sqlalchemy.create_engine(bank.postgres.url, isolation_level=level.upper(), poolclass=sqlalchemy.NullPool)
    for source in ("pool", "SQLAlchemy", "own"):
        tx = coordinator.transaction()
        if source == "own":
            # The coordinator finds the loss itself, after the application's last statement has got its response.
            own = tx.enlist(bank.pg(), isolation=level)
            own.execute(DEBIT)
            bank.pg_run(f"select pg_terminate_backend({own.info.backend_pid}, 10000)")
        else:
            run = (
                tx.enlist("orders", isolation=level).execute if source == "pool" else tx.enlist(engine).exec_driver_sql
            )
            run(DEBIT)
            with pytest.raises((psycopg.OperationalError, sqlalchemy.exc.OperationalError)):
                run(TERMINATE)
        with pytest.raises(AbortedError):
            tx.commit()
    bank.check(moved=0)


@pytest.mark.slow
@pytest.mark.parametrize("driver", ["psycopg_async", "asyncpg"])
@pytest.mark.parametrize("fault", ["cancel", "terminate"])
def test_interrupted_statement_of_sqlalchemy_is_an_abort(
    bank: Bank, decisions: MemoryLog, driver: str, fault: str
) -> None:
    waiting = "select pid from pg_locks where locktype = 'advisory' and not granted"

    async def main() -> None:
        engine = create_async_engine(bank.postgres.url.replace("psycopg", driver), isolation_level="SERIALIZABLE")
        async with AsyncCoordinator(decisions, bank.participants(), **OPTIONS) as coordinator:

            async def work() -> None:
                async with coordinator.transaction() as tx:
                    connection = await tx.enlist(engine)
                    await connection.exec_driver_sql(DEBIT)
                    await connection.exec_driver_sql("select pg_advisory_lock(110)")

            task = asyncio.create_task(work())
            while not (found := await asyncio.to_thread(bank.pg_run, waiting)):
                assert not task.done()
            if fault == "cancel":
                task.cancel()
            else:
                bank.pg_run(f"select pg_terminate_backend({found[0][0]}, 10000)")
            with pytest.raises(asyncio.CancelledError if fault == "cancel" else sqlalchemy.exc.DBAPIError):
                await task
        await engine.dispose()

    with bank.pg() as holder:
        holder.execute("select pg_advisory_lock(110)")
        asyncio.run(main())
    assert debited(bank) == 0


@pytest.mark.slow
def test_write_after_a_rollback_and_close_is_not_an_abort(bank: Bank, coordinator: Coordinator) -> None:
    """With ``read_only = False``, as behind a pooler, the server does not refuse the write."""
    own = psycopg.connect(bank.postgres.conninfo)
    own.read_only = False
    tx = coordinator.transaction()
    with tx.enlist(own):
        own.rollback()
        own.execute(DEBIT)
    with pytest.raises(HeuristicOutcomeError, match="perhaps committed"):
        tx.commit()
    assert debited(bank) == 7


@pytest.mark.soak
def test_reconnect_and_close_of_mysqlclient_is_not_an_abort(bank: Bank, coordinator: Coordinator) -> None:
    own = pytest.importorskip("MySQLdb").connect(**bank.mariadb.parameters, autocommit=True)
    tx = coordinator.transaction()
    with closing(tx.enlist(own)):
        bank.my_run(f"kill {own.thread_id()}")
        own.ping(True)
        own.cursor().execute(CREDIT)
    with pytest.raises(HeuristicOutcomeError, match="perhaps committed"):
        tx.commit()
    assert bank.sums()[1] == ACCOUNTS * START + 7
