"""Tests that an enlisted connection cannot commit or roll back directly, with any driver or method.

That would break atomicity. A statement that bypasses the guard is detected, and its actual outcome is reported.
"""

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial
from importlib.util import find_spec
from typing import Any

import asyncpg
import psycopg
import pytest
from psycopg import sql
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank
from tests.libraries.unit.transactions.memory import MemoryLog

from quorate.errors import UsageError
from quorate.transactions import AbortedError, HeuristicOutcomeError
from quorate.transactions.aio import Coordinator as AsyncCoordinator
from quorate.transactions.drivers.guard import ending
from quorate.transactions.sync import Coordinator, Transaction

PG_OUT = "update accounts set balance = balance - 7 where id = 1"
MY_IN = "update accounts set balance = balance + 7 where id = 1"
REJECTION_MESSAGE = "was refused: the connection takes part in transaction q"
RAW = [
    "commit",
    "/* now */ ROLLBACK;",
    "end",
    "abort",
    "begin",
    "start transaction",
    "prepare transaction 'mine'",
    "select 1; commit",
]


def psycopg_control_calls(connection: Any) -> dict[str, Callable[[], Any]]:
    """Return the ways in which a psycopg connection can end its transaction or begin another."""
    ways: dict[str, Callable[[], Any]] = {text: partial(connection.execute, text) for text in RAW}
    return ways | {
        "commit()": connection.commit,
        "rollback()": connection.rollback,
        "a cursor": lambda: connection.cursor().execute(b"commit"),
        "composed": lambda: connection.execute(sql.SQL("{}").format(sql.SQL("commit"))),
    }


def _exit_block(connection: Any) -> None:
    """Use the connection as a context manager, which commits on exit."""
    with connection:
        connection.execute("select 1")


def _roll_back_savepoint(connection: Any) -> None:
    with connection.transaction():
        connection.execute(PG_OUT)
        raise ValueError("undo this")


def mysql_control_calls(connection: Any) -> dict[str, Callable[[], Any]]:
    names = ["commit", "rollback", "begin", *(["change_user"] if hasattr(type(connection), "change_user") else [])]
    return {f"{name}()": getattr(connection, name) for name in names}


@pytest.mark.parametrize("driver", ["psycopg", "PyMySQL", *(["mysqlclient"] if find_spec("MySQLdb") else [])])
def test_blocking_connection_cannot_end_the_transaction(bank: Bank, decisions: MemoryLog, driver: str) -> None:
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        orders: Any = bank.pg()
        stock: Any = bank.my()
        if driver == "mysqlclient":
            import MySQLdb

            stock = MySQLdb.connect(**bank.mariadb.parameters, autocommit=True)
        given = orders if driver == "psycopg" else stock
        with coordinator.transaction() as tx:
            tx.enlist(orders, "orders").execute(PG_OUT)
            with tx.enlist(stock, "stock").cursor() as cursor:
                cursor.execute(MY_IN)
                for text in ["commit", "rollback", "begin", "start transaction"]:
                    with pytest.raises(Exception, match="XAER_RMFAIL"):
                        cursor.execute(text)
            for way in (psycopg_control_calls if driver == "psycopg" else mysql_control_calls)(given).values():
                with pytest.raises(UsageError, match=REJECTION_MESSAGE):
                    way()
            if driver == "psycopg":
                with pytest.raises(psycopg.ProgrammingError):
                    given.autocommit = False
                with pytest.raises(psycopg.ProgrammingError):
                    given.tpc_begin("mine")
                with pytest.raises(UsageError, match=REJECTION_MESSAGE):
                    _exit_block(given)
                with contextlib.suppress(ValueError):
                    _roll_back_savepoint(given)
                with given.transaction():
                    given.execute("rollback to savepoint _pg3_1; select 'commit; '")
        # The connection is back in its original state.
        given.commit()
        given.rollback()
        assert "commit" not in vars(given)
        orders.execute("begin")
        orders.execute("commit")
        assert type(orders.cursor()) is psycopg.Cursor
        orders.close()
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
def test_async_connection_cannot_end_the_transaction(bank: Bank, decisions: MemoryLog, driver: str) -> None:
    asyncio.run(_check_async_connection(bank, decisions, driver))


async def _check_async_connection(bank: Bank, decisions: MemoryLog, driver: str) -> None:
    given = await _connect_async(bank, driver)
    is_postgres = driver in ("psycopg", "asyncpg")
    async with AsyncCoordinator(
        decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT
    ) as coordinator:
        async with coordinator.transaction() as tx:
            orders = await tx.enlist(given if is_postgres else "orders")
            stock = await tx.enlist("stock" if is_postgres else given)
            await orders.execute(PG_OUT)
            async with stock.cursor() as cursor:
                await cursor.execute(MY_IN)
            if driver == "asyncpg":
                ways: dict[str, Any] = {text: partial(given.execute, text) for text in RAW}
                ways |= {"fetch": lambda: given.fetch("commit"), "prepare": lambda: given.prepare("rollback")}
            else:
                ways = psycopg_control_calls(given) if is_postgres else mysql_control_calls(given)
            for way in ways.values():
                with pytest.raises(UsageError, match=REJECTION_MESSAGE):
                    await way()
            if is_postgres:
                with contextlib.suppress(ValueError):
                    async with given.transaction():
                        await given.execute(PG_OUT)
                        raise ValueError("undo this")
        if driver == "asyncpg":
            assert type(given) is asyncpg.Connection
            async with given.transaction():
                await given.execute("select 1")
            await given.close()
        else:
            await given.commit()
            closing = given.close()
            if closing is not None:
                await closing
    bank.check(moved=7)


# ---- Bypassing the guard


def execute_unguarded(connection: Any, *statements: str) -> None:
    """Run the statements through libpq directly, without a cursor."""
    for statement in statements:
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


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("update t set x = 1; COMMIT", "COMMIT"),
        ("-- now\n rollback  work", "ROLLBACK"),
        ("Start  Transaction read only", "START TRANSACTION"),
        ("rollback to savepoint a", ""),
        ("rollback work to a", ""),
        ("release savepoint a", ""),
        ("prepare p as select 1", ""),
        ("insert into t values ('a; commit'), (E'\\'; commit'); select 1", ""),
        ('select ";commit" /* ; commit */ -- ; commit\n; select 2', ""),
        ("create function f() returns int language plpgsql as $x$ begin; commit; end $x$; select 1", ""),
        ("create function f() returns int begin atomic select 1; end", ""),
        ("select case when a then 1 end; select 2", ""),
        ("ending; committee", ""),
        (" " * 100_000 + "/*" * 1000, ""),
    ],
)
def test_transaction_control_statements_are_detected(text: str, found: str) -> None:
    assert ending(text) == found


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
