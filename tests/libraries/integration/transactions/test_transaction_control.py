"""Tests that the server keeps an enlisted connection from committing directly, with any driver or method.

That would break atomicity. A commit that gets past this guard is detected, and its actual outcome is reported.
"""

import asyncio
import contextlib
from collections.abc import Callable
from importlib import import_module
from importlib.util import find_spec
from typing import Any

import asyncpg
import psycopg
import pymysql
import pytest
from tests.libraries.support.bank import START, TRANSACTION_TIMEOUT, Bank
from tests.libraries.unit.transactions.memory import MemoryLog

from quorate.runtime.coroutines import resolved
from quorate.transactions import AbortedError, HeuristicOutcomeError
from quorate.transactions.aio import Coordinator as AsyncCoordinator
from quorate.transactions.aio import Transaction as AsyncTransaction
from quorate.transactions.sync import Coordinator, Transaction

PG_OUT = "update accounts set balance = balance - 7 where id = 1"
MY_IN = "update accounts set balance = balance + 7 where id = 1"
REFUSED = "must not commit by itself"
ENDINGS: dict[str, Callable[[Any], Any]] = {
    "commit()": lambda connection: connection.commit(),
    "rollback()": lambda connection: connection.rollback(),
    "sql": lambda connection: connection.execute("select 1; end"),
    "savepoint": lambda connection: connection.execute("savepoint mine; commit"),
    "prepare": lambda connection: connection.execute("prepare transaction 'mine'"),
}


@pytest.mark.parametrize("source", ["pool", "autocommit", "manual"])
def test_postgres_refuses_a_commit_and_all_later_writes(bank: Bank, decisions: MemoryLog, source: str) -> None:
    with (
        Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator,
        contextlib.closing(bank.pg()) as own,
    ):
        own.autocommit = source == "autocommit"
        for name, end in ENDINGS.items():
            if (source, name) == ("pool", "commit()"):
                continue  # The connection refuses this call itself.
            tx = coordinator.transaction()
            connection = tx.enlist("orders" if source == "pool" else own)
            connection.execute(PG_OUT)
            tx.enlist("stock").cursor().execute(MY_IN)
            with contextlib.nullcontext() if name == "rollback()" else pytest.raises(psycopg.Error):
                end(connection)
            with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
                connection.execute(PG_OUT)
            with pytest.raises(AbortedError, match="orders"):
                tx.commit()
        with coordinator.transaction() as tx:
            tx.enlist(own).execute("select 1")
        assert own.execute("show default_transaction_read_only").fetchone() == ("off",)
    bank.check(moved=0)


@pytest.mark.parametrize("set_by", ["argument", "connection", "server"])
def test_enlisting_takes_no_snapshot_at_repeatable_read(bank: Bank, decisions: MemoryLog, set_by: str) -> None:
    """The application may still wait for a lock, and must then see what its holder has committed."""
    with (
        Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator,
        bank.pg() as own,
    ):
        if set_by == "connection":
            own.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        elif set_by == "server":
            own.execute("set default_transaction_isolation = 'repeatable read'")
        with coordinator.transaction() as tx:
            tx.enlist(own, isolation="repeatable read" if set_by == "argument" else "")
            bank.pg_run(PG_OUT)
            own.execute("lock table accounts")
            assert own.execute("select min(balance) from accounts").fetchone() == (START - 7,)
            tx.enlist("stock").cursor().execute(MY_IN)
    bank.check(moved=7)


@pytest.mark.parametrize("driver", ["PyMySQL", *(["mysqlclient"] if find_spec("MySQLdb") else [])])
def test_mysql_refuses_to_end_the_transaction(bank: Bank, decisions: MemoryLog, driver: str) -> None:
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        stock: Any = import_module("MySQLdb" if driver == "mysqlclient" else "pymysql").connect(
            **bank.mariadb.parameters, autocommit=True
        )
        with coordinator.transaction() as tx:
            tx.enlist("orders").execute(PG_OUT)
            tx.enlist(stock).cursor().execute(MY_IN)
            for end in (stock.commit, stock.rollback, stock.begin):
                with pytest.raises(stock.Error, match="XAER_RMFAIL"):
                    end()
        stock.commit()
        stock.close()
    bank.check(moved=7)


async def _connect_async(bank: Bank, driver: str) -> Any:
    parameters = dict(bank.mariadb.parameters)
    parameters["db"] = parameters.pop("database")
    if driver == "asyncpg":
        return await asyncpg.connect(bank.postgres.url.replace("postgresql+psycopg", "postgresql"))
    if driver == "psycopg":
        return await psycopg.AsyncConnection.connect(bank.postgres.conninfo, autocommit=True)
    if driver == "asyncmy":
        import asyncmy

        return await asyncmy.connect(**parameters, autocommit=True)
    import aiomysql  # type: ignore[import-untyped]  # no type stubs

    return await aiomysql.connect(**parameters, autocommit=True)


@pytest.mark.slow
@pytest.mark.parametrize("driver", ["psycopg", "asyncpg", "aiomysql", "asyncmy"])
def test_async_connection_cannot_commit(bank: Bank, decisions: MemoryLog, driver: str) -> None:
    is_postgres = driver in ("psycopg", "asyncpg")

    async def transfer(tx: AsyncTransaction, given: Any) -> None:
        await (await tx.enlist(given if is_postgres else "orders")).execute(PG_OUT)
        async with (await tx.enlist("stock" if is_postgres else given)).cursor() as cursor:
            await cursor.execute(MY_IN)

    async def main() -> None:
        given = await _connect_async(bank, driver)
        async with AsyncCoordinator(
            decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT
        ) as coordinator:
            await transfer(tx := coordinator.transaction(), given)
            with pytest.raises(Exception, match=REFUSED if is_postgres else "XAER_RMFAIL"):
                await (given.execute("commit") if is_postgres else given.commit())
            await tx.rollback()
            async with coordinator.transaction() as tx:
                await transfer(tx, given)
                if is_postgres:
                    with contextlib.suppress(ValueError):
                        async with given.transaction():
                            await given.execute(PG_OUT)
                            raise ValueError("undo this")
        if is_postgres:
            async with given.transaction():
                await given.execute("update accounts set balance = balance")
        await resolved(given.close())

    asyncio.run(main())
    bank.check(moved=7)


# ---- Bypassing the guard


def execute_unguarded(connection: Any, *statements: str) -> None:
    """Run the statements without the cursor that forbids a commit, and ignore their errors."""
    for statement in ("close all", *statements):
        connection.pgconn.exec_(statement.encode())


@pytest.mark.slow
@pytest.mark.parametrize("alone", [True, False])
@pytest.mark.parametrize("then", [(), ("begin",), ("begin", PG_OUT)])
@pytest.mark.parametrize("way", ["commit", "rollback"])
def test_bypassing_the_guard_reports_the_actual_outcome(
    bank: Bank, decisions: MemoryLog, way: str, then: tuple[str, ...], alone: bool
) -> None:
    def work(tx: Transaction) -> None:
        connection = tx.enlist("orders")
        connection.execute(PG_OUT)
        if not alone:
            with tx.enlist("stock").cursor() as cursor:
                cursor.execute(MY_IN)
        execute_unguarded(connection, way, *then)

    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        tx = coordinator.transaction()
        with pytest.raises(HeuristicOutcomeError if way == "commit" else AbortedError) as raised, tx:
            work(tx)
        assert "orders" in str(raised.value)
        assert tx.state == "aborted"
        if way == "commit":
            assert isinstance(raised.value, HeuristicOutcomeError)
            assert raised.value.others == {"orders": "committed on its own connection"}
            assert coordinator.sweep().unresolved == [(tx.gtid, "orders", "committed on its own connection")]
            bank.pg_run(PG_OUT.replace("-", "+"))
    bank.check(moved=0)


@pytest.mark.slow
def test_direct_commit_is_noticed_although_the_connection_is_lost(bank: Bank, decisions: MemoryLog) -> None:
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        tx = coordinator.transaction()
        connection = tx.enlist("orders")
        tx.enlist("stock")
        execute_unguarded(connection, "commit", "begin")
        bank.pg_run(f"select pg_terminate_backend({connection.info.backend_pid}, 10000)")
        with pytest.raises(HeuristicOutcomeError, match="perhaps committed"):
            tx.commit()
    bank.check(moved=0)


@pytest.mark.slow
@pytest.mark.parametrize("alone", [True, False])
def test_read_only_branch_that_has_lost_its_locks_votes_no(bank: Bank, decisions: MemoryLog, alone: bool) -> None:
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        tx = coordinator.transaction()
        locks = tx.enlist("orders", read_only=True)
        locks.execute("select pg_advisory_xact_lock(1)")
        if not alone:
            tx.enlist("stock").cursor().execute(MY_IN)
        bank.pg_run(f"select pg_terminate_backend({locks.info.backend_pid}, 10000)")
        with pytest.raises(AbortedError, match="its locks may be gone"):
            tx.commit()
    bank.check(moved=0)


def test_exception_after_a_direct_commit_raises_heuristic_outcome(bank: Bank, decisions: MemoryLog) -> None:
    def work(tx: Transaction) -> None:
        connection = tx.enlist("orders")
        connection.execute(PG_OUT)
        execute_unguarded(connection, "commit")
        raise ValueError("after it")

    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        with pytest.raises(HeuristicOutcomeError, match="orders committed") as raised, coordinator.transaction() as tx:
            work(tx)
        assert isinstance(raised.value.__context__, ValueError)
    bank.pg_run(PG_OUT.replace("-", "+"))
    bank.check(moved=0)


@pytest.mark.slow
def test_closing_a_connection_aborts_the_transaction(bank: Bank, decisions: MemoryLog) -> None:
    def work(tx: Transaction, closed: str) -> None:
        tx.enlist("orders").execute(PG_OUT)
        with tx.enlist("stock").cursor() as cursor:
            cursor.execute(MY_IN)
        tx.enlist(closed).close()

    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        for name in ("orders", "stock"):
            with pytest.raises(AbortedError, match=name), coordinator.transaction() as tx:
                work(tx, name)
    bank.check(moved=0)


@pytest.mark.slow
def test_pymysql_connection_is_restored_after_rollback(bank: Bank, decisions: MemoryLog) -> None:
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        connection = bank.my()
        with contextlib.suppress(ValueError), coordinator.transaction() as tx:
            tx.enlist(connection)
            raise ValueError("no more")
        connection.begin()
        connection.commit()
        connection.close()


def test_a_driver_that_begins_read_write_can_commit_after_a_rollback(bank: Bank, decisions: MemoryLog) -> None:
    with (
        Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator,
        contextlib.closing(bank.pg()) as own,
    ):
        own.autocommit, own.read_only = False, False
        tx = coordinator.transaction()
        tx.enlist(own).rollback()
        own.execute("update accounts set balance = balance")
        own.commit()
        own.execute("select 1")
        with pytest.raises(HeuristicOutcomeError, match="perhaps committed"):
            tx.commit()


@pytest.mark.slow
def test_the_next_user_of_a_pool_is_not_rolled_back_silently(bank: Bank, decisions: MemoryLog) -> None:
    async def main() -> None:
        url = bank.postgres.url.replace("postgresql+psycopg", "postgresql")
        async with (
            asyncpg.create_pool(url, min_size=1, max_size=1) as pool,
            AsyncCoordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as ours,
        ):
            tx = ours.transaction()
            async with pool.acquire() as first:
                await tx.enlist(first)
            async with pool.acquire() as second:
                await second.execute(f"begin; {PG_OUT}")
                with pytest.raises(HeuristicOutcomeError):
                    await tx.commit()
                with pytest.raises(asyncpg.InterfaceError):
                    await second.execute("commit")

    asyncio.run(main())
    bank.check(moved=0)


@pytest.mark.slow
def test_the_timeout_ends_a_wait_for_a_table_of_mysql(bank: Bank, decisions: MemoryLog) -> None:
    with (
        Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator,
        bank.my() as holder,
    ):
        with coordinator.transaction() as tx:
            tx.enlist("stock")  # This connects, so that the short timeout below covers only the wait.
        holder.cursor().execute("lock tables accounts write")
        tx = coordinator.transaction(timeout=2)
        try:
            connection = tx.enlist("stock")
        except AbortedError:
            # On a busy machine, the time can be up before the branch has begun.
            tx.rollback()
            tx = coordinator.transaction(timeout=20)
            connection = tx.enlist("stock")
        with pytest.raises(pymysql.OperationalError, match="Lock wait timeout"):
            connection.cursor().execute(MY_IN)
        tx.rollback()


@pytest.mark.parametrize("end", ["commit()", "rollback()"])
def test_a_read_only_branch_cannot_write_after_its_end(bank: Bank, decisions: MemoryLog, end: str) -> None:
    with (
        Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator,
        bank.pg() as own,
    ):
        tx = coordinator.transaction()
        tx.enlist(own, read_only=True)
        with contextlib.suppress(psycopg.Error):
            ENDINGS[end](own)
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            own.execute(PG_OUT)
        tx.rollback()
        assert own.execute("show default_transaction_read_only").fetchone() == ("off",)


@pytest.mark.parametrize("read_only", [False, True])
def test_a_connection_in_another_transaction_votes_no_and_is_closed(
    bank: Bank, decisions: MemoryLog, read_only: bool
) -> None:
    with (
        Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator,
        contextlib.closing(bank.pg()) as own,
    ):
        tx = coordinator.transaction()
        tx.enlist(own, read_only=read_only).execute("rollback; begin")
        tx.enlist("stock").cursor().execute(MY_IN)
        with pytest.raises(AbortedError, match="ended on the connection itself"):
            tx.commit()
        with pytest.raises(psycopg.OperationalError):
            own.execute("commit")
    bank.check(moved=0)


@pytest.mark.slow
@pytest.mark.parametrize("driver", ["pooled", "aiomysql", "asyncmy"])
def test_response_to_another_task_is_not_taken_for_a_vote(bank: Bank, decisions: MemoryLog, driver: str) -> None:
    """A task's OK has arrived, but the task has not run yet when the coordinator sends a prepare that fails."""

    class Delayed:
        """Awaits a coroutine, but does not resume it after its first wait until ``voted`` is set."""

        def __init__(self, statement: Any) -> None:
            self._steps = statement.__await__()

        def __await__(self) -> Any:
            yield next(self._steps)
            arrived.set()
            yield from voted.wait().__await__()
            yield from self._steps

    async def leftover(connection: Any) -> None:
        with contextlib.suppress(Exception):
            await Delayed(connection.query("do sleep(0.01)"))

    def watch(when: str, point: str) -> None:
        if when == "before" and point in ("log: decide", "stock: rollback"):
            voted.set()

    async def main() -> None:
        async with AsyncCoordinator(decisions, bank.participants(), sweep_every=None, watch=watch) as made:
            tx = made.transaction(TRANSACTION_TIMEOUT)
            await (await tx.enlist("orders")).execute(PG_OUT)
            connection = await tx.enlist("stock" if driver == "pooled" else await _connect_async(bank, driver))
            # Without this variable the prepare fails, as it does after a deadlock.
            await connection.query("do @quorate_wait := null")
            late = asyncio.create_task(leftover(connection))
            await arrived.wait()
            with pytest.raises(AbortedError):
                await tx.commit()
            await late

    arrived, voted = asyncio.Event(), asyncio.Event()
    asyncio.run(main())
    bank.check(moved=0)
