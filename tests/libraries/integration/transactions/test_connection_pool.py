"""Tests of the coordinator's connection pool: stale connections, session reset, limits and startup checks."""

import asyncio
import gc
import logging
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from inspect import isawaitable
from typing import Any

import aiomysql  # type: ignore[import-untyped]
import psycopg
import pymysql
import pytest
from psycopg.rows import dict_row
from psycopg.types.string import TextLoader
from pymysql.constants import ER
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank, until
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support.databases import ON_MYSQL, why_no_postgres
from tests.support.databases import Postgres as Server
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports

from quorate.common.time_units import MINUTE
from quorate.errors import UsageError
from quorate.transactions import AbortedError, MariaDB, Postgres, aio, outside
from quorate.transactions.errors import ConfigurationError, ConnectionBrokenError
from quorate.transactions.sync import Coordinator

pytestmark = pytest.mark.slow


async def maybe_await(found: Any) -> Any:
    return await found if isawaitable(found) else found


def transfer(coordinator: Coordinator, account: int) -> None:
    with coordinator.transaction(timeout=TRANSACTION_TIMEOUT) as tx:
        tx.enlist("orders").execute(f"update accounts set balance = balance - 1 where id = {account}")
        with tx.enlist("stock").cursor() as cursor:
            cursor.execute(f"update accounts set balance = balance + 1 where id = {account}")


async def transfer_async(coordinator: aio.Coordinator, account: int) -> None:
    async with coordinator.transaction(timeout=TRANSACTION_TIMEOUT) as tx:
        await (await tx.enlist("orders")).execute(f"update accounts set balance = balance - 1 where id = {account}")
        async with (await tx.enlist("stock")).cursor() as cursor:
            await cursor.execute(f"update accounts set balance = balance + 1 where id = {account}")


def kill_connections(bank: Bank) -> None:
    """Close all client connections on the servers, as an idle timeout, a failover or a restart would."""
    bank.pg_run(
        "select pg_terminate_backend(pid) from pg_stat_activity where pid <> pg_backend_pid() and client_port is not "
        "null"
    )
    for (thread,) in bank.my_run(
        "select id from information_schema.processlist where id <> connection_id() and user = 'tester'"
    ):
        # The list may include a session that its client has closed already, and that has ended since.
        try:
            bank.my_run(f"kill {thread}")
        except pymysql.OperationalError as error:
            if error.args[0] != ER.NO_SUCH_THREAD:
                raise


def test_connections_closed_by_the_server_fail_no_transaction(bank: Bank, decisions: MemoryLog) -> None:
    with (
        Coordinator(decisions, bank.participants(), sweep_every=None) as coordinator,
        ThreadPoolExecutor(4) as threads,
    ):
        barrier = threading.Barrier(4)

        def work(account: int) -> None:
            barrier.wait(TIMEOUT_S)
            transfer(coordinator, account)

        for _ in range(3):
            list(threads.map(work, range(1, 5)))
            kill_connections(bank)
    bank.check(moved=12)

    async def main() -> None:
        async with aio.Coordinator(decisions, bank.participants(), sweep_every=None) as coordinator:
            for _ in range(3):
                await asyncio.gather(*[transfer_async(coordinator, account) for account in range(1, 5)])
                await asyncio.to_thread(kill_connections, bank)

    asyncio.run(main())
    bank.check(moved=24)


def test_concurrent_first_transactions_check_the_servers_once(bank: Bank, decisions: MemoryLog) -> None:
    seen: Counter[str] = Counter()
    barrier = threading.Barrier(12)

    def watch(when: str, point: str) -> None:
        if when == "before":
            seen[point] += 1

    coordinator = Coordinator(decisions, bank.participants(), sweep_every=None, watch=watch)

    def work(account: int) -> None:
        barrier.wait(TIMEOUT_S)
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


def test_sweep_skips_active_branches_of_its_own_coordinator(bank: Bank, decisions: MemoryLog) -> None:
    """Otherwise the sweep would use or break a connection on which another thread is committing."""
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


# ---- Session reset

SESSION_CHANGES = {
    "orders": (
        "set search_path = nowhere",
        "set statement_timeout = 0",
        "listen news",
        "select pg_advisory_lock(7)",
        "create temporary table leftover (id int)",
        "prepare leftover as select 1",
        "declare leftover cursor with hold for select 1",
        "set role nobody",
    ),
    "stock": (
        "use elsewhere",
        "set names latin1",
        "set @kept = 8, sql_mode = ''",
        "select get_lock('leftover', 0)",
        "set lock_wait_timeout = 5",
        # MySQL allows no temporary table in a branch.
        *(() if ON_MYSQL else ("create temporary table leftover (id int)",)),
        "prepare leftover from 'select 1'",
    ),
}
SESSION_STATE_QUERIES = {
    "orders": "select current_setting('search_path'), current_setting('statement_timeout'), "
    "current_user::text, (select count(*) from pg_listening_channels()), "
    "(select count(*) from pg_locks where locktype = 'advisory' and objid = 7), to_regclass('pg_temp.leftover')::text, "
    "(select count(*) from pg_prepared_statements where from_sql), "
    "(select count(*) from pg_cursors where is_holdable), pg_backend_pid()",
    "stock": "select database(), @@character_set_client, @@character_set_results, "
    "@@collation_connection, @@autocommit, @kept, @@sql_mode <> '', "
    "is_free_lock('leftover'), @@lock_wait_timeout",
}


@pytest.mark.parametrize(
    ("name", "own"),
    [("orders", {}), ("stock", {}), ("stock", {"init_command": "set @kept = 7, lock_wait_timeout = 70"})],
)
@pytest.mark.parametrize("kind", [Coordinator, aio.Coordinator])
def test_pooled_connection_is_reset_between_transactions(
    bank: Bank, decisions: MemoryLog, kind: Any, name: str, own: dict[str, str]
) -> None:
    """Configured settings stay. The settings, locks and objects of the previous transaction are gone."""
    bank.pg_run("drop role if exists nobody")
    bank.pg_run("create role nobody")
    bank.my_run("create database if not exists elsewhere")
    options = "options='-c search_path=public,pg_catalog -c statement_timeout=70s'"
    parameters: dict[str, Any] = {**bank.mariadb.parameters, **own}
    participants = [
        Postgres("orders", f"{bank.postgres.conninfo} {options}", max_open=1),
        bank.mariadb.participant("stock", **parameters, max_open=1),
    ]

    async def main() -> None:
        coordinator = kind(decisions, participants, sweep_every=None, timeout=TRANSACTION_TIMEOUT)

        async def transact(*statements: str) -> Any:
            """Run the statements in one transaction and return the rows of the last one."""
            tx = coordinator.transaction()
            connection = await maybe_await(tx.enlist(name))
            rows: Any = None
            for statement in statements:
                cursor = await maybe_await(connection.cursor())
                await maybe_await(cursor.execute(statement))
                rows = await maybe_await(cursor.fetchall()) if cursor.description else None
                await maybe_await(cursor.close())
            if name == "orders":
                connection.row_factory = dict_row
            await maybe_await(tx.commit())
            return rows

        before = await transact(SESSION_STATE_QUERIES[name])
        # Run it often enough that psycopg prepares it and keeps using the prepared statement.
        balance = (
            "select balance from public.accounts where id = 1"
            if name == "orders"
            else "select balance from test.accounts where id = 1"
        )
        await transact(*[balance] * 8, *SESSION_CHANGES[name])
        assert await transact(SESSION_STATE_QUERIES[name]) == before
        assert [int(value) for (value,) in await transact(balance)] == [1000]
        await maybe_await(coordinator.close())

    asyncio.run(main())
    bank.pg_run("drop role nobody")
    bank.my_run("drop database elsewhere")


def test_mysql_connection_is_kept_unless_its_session_has_changed(bank: Bank, decisions: MemoryLog) -> None:
    def session_after(statement: str) -> int:
        with coordinator.transaction() as tx:
            connection = tx.enlist("stock")
            connection.cursor().execute(statement)
            return int(connection.thread_id())

    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        first = session_after("update accounts set balance = balance where 'a@b.c' <> ''")
        assert session_after("select 1 into @kept") == first
        second = session_after("select 1 into -- a comment\n@kept")
        assert len({first, second, session_after("select 1")}) == 3


def test_temporary_table_of_a_select_does_not_reach_the_next_transaction(bank: Bank, decisions: MemoryLog) -> None:
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        with coordinator.transaction() as tx:
            tx.enlist("orders").execute("select * into temp accounts from accounts")
        transfer(coordinator, 1)
    bank.check(moved=1)


def test_application_may_deallocate_all_statements(bank: Bank, decisions: MemoryLog) -> None:
    """This includes Quorate's statements, which the vote and the next transaction would use."""
    orders = Postgres("orders", bank.postgres.conninfo, max_open=1)
    with Coordinator(
        decisions, [orders, bank.participants()[1]], sweep_every=None, timeout=TRANSACTION_TIMEOUT
    ) as coordinator:
        for _ in range(2):
            with coordinator.transaction() as tx:
                connection = tx.enlist("orders")
                ((ours,),) = connection.execute("select count(*) from pg_prepared_statements where from_sql").fetchall()
                connection.execute("update accounts set balance = balance - 1 where id = 1")
                connection.execute("deallocate all")
                with tx.enlist("stock").cursor() as cursor:
                    cursor.execute("update accounts set balance = balance + 1 where id = 1")
            assert (ours, tx.state) == (3, "committed")
    bank.check(moved=2)


def test_idle_connection_that_cannot_begin_is_replaced(bank: Bank, decisions: MemoryLog) -> None:
    """The first request after a transaction also resets the session, and the server may reject any part of it."""
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        with coordinator.transaction() as tx:
            tx.enlist("orders").execute("deallocate quorate_first; prepare quorate_first as select 1 / 0")
        transfer(coordinator, 1)
    bank.check(moved=1)


@pytest.mark.parametrize(
    ("name", "query"), [("orders", "select pg_backend_pid()"), ("stock", "select connection_id()")]
)
@pytest.mark.parametrize("kind", [Coordinator, aio.Coordinator])
def test_connection_survives_a_rollback_and_its_former_objects(
    bank: Bank, decisions: MemoryLog, kind: Any, name: str, query: str
) -> None:
    async def session_of_transaction(coordinator: Any) -> int:
        tx = coordinator.transaction(TRANSACTION_TIMEOUT)
        connection = await maybe_await(tx.enlist(name))
        assert await maybe_await(tx.enlist(connection)) is connection
        cursor = await maybe_await(connection.cursor())
        await maybe_await(cursor.execute(query))
        (session,) = await maybe_await(cursor.fetchone())
        await maybe_await(tx.rollback())
        return int(session)

    async def main() -> None:
        coordinator = kind(decisions, bank.participants(), sweep_every=None)
        first = await session_of_transaction(coordinator)
        gc.collect()
        assert await session_of_transaction(coordinator) == first
        await maybe_await(coordinator.close())

    asyncio.run(main())


@pytest.mark.parametrize("ending", ["commit", "rollback"])
@pytest.mark.parametrize("name", ["orders", "stock"])
@pytest.mark.parametrize("kind", [Coordinator, aio.Coordinator])
def test_former_borrower_cannot_affect_the_next_transaction(
    bank: Bank, decisions: MemoryLog, kind: Any, name: str, ending: str
) -> None:
    """A thread or a background job may keep the connection and its cursors after the block."""
    own_cursor = psycopg.ClientCursor if kind is Coordinator else psycopg.AsyncClientCursor

    async def misuse(connection: Any, cursors: list[Any], tx: Any) -> None:
        calls = [partial(cursor.execute, "update accounts set balance = 0") for cursor in cursors]
        calls += [connection.commit, partial(tx.enlist, connection)]
        if name == "stock":
            calls += [connection.begin, connection.next_result, connection.ping, connection.show_warnings]
            with_argument = {"autocommit": False, "kill": 0, "select_db": "test", "set_charset": "latin1"}
            calls += [partial(getattr(connection, method), value) for method, value in with_argument.items()]
        if name == "stock" and kind is Coordinator:
            calls += [connection.connect, partial(connection.set_character_set, "latin1")]
        for refused in calls:
            with pytest.raises(UsageError, match="its transaction has ended"):
                await maybe_await(refused())
        for cleanup in (connection.rollback, connection.close, getattr(connection, "ensure_closed", connection.close)):
            await maybe_await(cleanup())

    async def main() -> None:
        coordinator = kind(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT)
        first = coordinator.transaction()
        kept = await maybe_await(first.enlist(name))
        cursors = [await maybe_await(kept.cursor()), *([own_cursor(kept)] if name == "orders" else [])]
        await maybe_await(getattr(first, ending)())
        second = coordinator.transaction()
        await misuse(kept, cursors, second)
        for participant, change in (("orders", "- 1"), ("stock", "+ 1")):
            cursor = await maybe_await((await maybe_await(second.enlist(participant))).cursor())
            await maybe_await(cursor.execute(f"update accounts set balance = balance {change} where id = 1"))
        await misuse(kept, cursors, second)
        await maybe_await(second.commit())
        await maybe_await(coordinator.close())

    asyncio.run(main())
    bank.check(moved=1)


def test_commit_does_not_overtake_a_thread_that_is_about_to_send(bank: Bank, decisions: MemoryLog) -> None:
    """Otherwise the statement would reach the server after the commit, outside any transaction."""
    has_passed_check, may_send = threading.Event(), threading.Event()

    def delayed(steps: Any) -> Any:
        has_passed_check.set()
        may_send.wait(TIMEOUT_S)
        return (yield from steps)

    with Coordinator(decisions, bank.participants(), sweep_every=None) as coordinator, ThreadPoolExecutor(1) as threads:
        tx = coordinator.transaction(TRANSACTION_TIMEOUT)
        connection = tx.enlist("orders")
        wait = connection.wait
        connection.wait = lambda steps: wait(delayed(steps))
        late = threads.submit(connection.execute, "update accounts set balance = 0")
        assert has_passed_check.wait(TIMEOUT_S)
        try:
            with pytest.raises(AbortedError):
                tx.commit()
        finally:
            may_send.set()
        assert isinstance(late.exception(), psycopg.OperationalError)
    bank.check(moved=0)


@pytest.mark.parametrize("interruption", ["cancelled", "overlapped", "unbuffered"])
def test_mysql_connection_with_an_unread_response_is_not_used(
    bank: Bank, decisions: MemoryLog, interruption: str
) -> None:
    """The next request would get that response, so the OK of any statement could be taken for a vote."""
    late: list[asyncio.Task[Any]] = []

    async def leave_response(connection: Any) -> None:
        if interruption == "unbuffered":
            await (await connection.cursor(aiomysql.SSCursor)).execute("select id from accounts")
            return
        if interruption == "overlapped":
            await asyncio.gather(*[connection.query("do sleep(0.01)") for _ in range(2)], return_exceptions=True)
            return
        late.append(asyncio.create_task(connection.query("do sleep(600)")))
        await asyncio.sleep(0)
        asyncio.get_running_loop().call_soon(late[0].cancel)  # The task notices that once the commit has begun.

    async def main() -> None:
        async with aio.Coordinator(decisions, bank.participants(), sweep_every=None) as coordinator:
            tx = coordinator.transaction(TRANSACTION_TIMEOUT)
            await tx.enlist("orders")
            await leave_response(await tx.enlist("stock"))
            with pytest.raises(AbortedError):
                await tx.commit()
            await asyncio.gather(*late, return_exceptions=True)
            async with coordinator.transaction(TRANSACTION_TIMEOUT) as tx:
                cursor = await (await tx.enlist("stock")).cursor()
                await cursor.execute("select 7")
                assert await cursor.fetchall() == ((7,),)

    asyncio.run(main())


def test_failed_pipeline_leaves_no_unknown_prepared_statement(bank: Bank, decisions: MemoryLog) -> None:
    """psycopg notes a statement as prepared before the server has confirmed that. Only its own rollback undoes it."""

    def update_many() -> None:
        with coordinator.transaction() as tx:
            tx.enlist("orders").cursor().executemany(statement, [(1,)])

    statement = "update accounts set balance = balance where id = %s"
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        with coordinator.transaction() as tx:
            tx.enlist("orders").execute(statement, (1,))
        bank.pg_run("alter table accounts rename balance to away")
        with pytest.raises(psycopg.errors.UndefinedColumn):
            update_many()
        bank.pg_run("alter table accounts rename away to balance")
        update_many()


@pytest.mark.parametrize("method", ["cancel", "cancel_safe"])
def test_connection_is_not_reused_after_a_cancel_request(bank: Bank, decisions: MemoryLog, method: str) -> None:
    """The request takes its own connection, and could arrive during the next transaction."""
    backends = set()
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        for _ in range(2):
            tx = coordinator.transaction()
            connection = tx.enlist("orders")
            backends.add(connection.info.backend_pid)
            getattr(connection, method)()
            tx.rollback()
    assert len(backends) == 2


def test_psycopg_state_of_a_former_borrower_stays_with_it(bank: Bank, decisions: MemoryLog) -> None:
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        with coordinator.transaction() as tx:
            kept = tx.enlist("orders")
            kept.adapters.register_loader("int4", TextLoader)
        with coordinator.transaction() as tx, kept.lock:  # A thread inside `copy()` holds the lock.
            connection = tx.enlist("orders")
            assert not connection.lock.locked()
            kept.row_factory = dict_row
            assert connection.execute("select 7").fetchall() == [(7,)]
        with coordinator.transaction() as tx:
            connection = tx.enlist("orders")
            with pytest.raises(UsageError, match="its transaction has ended"), kept.pipeline():
                pass
            assert connection.execute("select 7").fetchall() == [(7,)]


def test_session_is_reset_after_cursors_of_another_class(bank: Bank, decisions: MemoryLog) -> None:
    """The pool does not see their statements."""
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        with coordinator.transaction() as tx:
            connection = tx.enlist("orders")
            threshold = connection.prepare_threshold
            connection.cursor_factory, connection.prepare_threshold = psycopg.ClientCursor, None
            connection.execute("create temporary table leftover (id int)")
        with coordinator.transaction() as tx:
            connection = tx.enlist("orders")
            assert connection.execute("select to_regclass('pg_temp.leftover')").fetchall() == [(None,)]
            assert connection.prepare_threshold == threshold


def test_mysql_connection_stays_open_after_an_error_of_the_server(bank: Bank, decisions: MemoryLog) -> None:
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        with coordinator.transaction() as tx:
            cursor = tx.enlist("stock").cursor()
            with pytest.raises(pymysql.IntegrityError):
                cursor.execute("insert into accounts values (1, 0)")
        assert tx.state == "committed"


def test_commit_does_not_read_the_response_of_another_thread(bank: Bank, decisions: MemoryLog) -> None:
    with (
        Coordinator(decisions, bank.participants(), sweep_every=None) as coordinator,
        ThreadPoolExecutor(1) as threads,
        bank.my() as holder,
    ):
        holder.cursor().execute("do get_lock('held', 0)")
        tx = coordinator.transaction(TRANSACTION_TIMEOUT)
        tx.enlist("orders").execute("update accounts set balance = balance - 1 where id = 1")
        threads.submit(tx.enlist("stock").query, "do get_lock('held', 600)")
        waiting = "select id from information_schema.processlist where state = 'User lock'"
        until(lambda: bank.my_run(waiting), "the other thread's statement")
        with pytest.raises(AbortedError, match="another task or thread is still using the connection"):
            tx.commit()
    bank.check(moved=0)


@pytest.mark.parametrize("name", ["orders", "stock"])
@pytest.mark.parametrize("kind", [Coordinator, aio.Coordinator])
def test_failed_connection_names_its_participant(kind: Any, name: str) -> None:
    (port,) = free_ports(1)
    participants = [
        Postgres("orders", f"host=127.0.0.1 port={port}"),
        MariaDB("stock", host="127.0.0.1", port=port, database="shop"),
    ]

    async def main() -> None:
        coordinator = kind(MemoryLog(), participants, sweep_every=None)
        tx = coordinator.transaction(TRANSACTION_TIMEOUT)
        with pytest.raises(ConnectionBrokenError, match=f"^{name}: "):
            await maybe_await(tx.enlist(name))
        await maybe_await(tx.rollback())
        await maybe_await(coordinator.close())

    asyncio.run(main())


def test_savepoint_rollback_after_a_prepared_statement(bank: Bank, decisions: MemoryLog) -> None:
    """psycopg then deallocates all statements without going through a cursor."""
    orders = Postgres("orders", bank.postgres.conninfo, max_open=1)
    with Coordinator(
        decisions, [orders, bank.participants()[1]], sweep_every=None, timeout=TRANSACTION_TIMEOUT
    ) as coordinator:
        for _ in range(2):
            with coordinator.transaction() as tx:
                connection = tx.enlist("orders")
                connection.execute("select 1", prepare=True)
                with connection.transaction(force_rollback=True):
                    connection.execute("select 2")
                tx.enlist("stock")
            assert tx.state == "committed"


# ---- Limits


@pytest.fixture(scope="module")
def small(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """Yield a server with few connections and even fewer prepared transaction slots."""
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
def test_request_burst_waits_for_connections_and_slots(small: Server, max_open: int) -> None:
    """None of 60 concurrent transactions fails, whichever limit is reached."""

    def participants() -> list[Postgres]:
        return [Postgres(name, f"{small.conninfo} dbname={name}", max_open=max_open) for name in ("one", "two")]

    with Coordinator(MemoryLog(), participants(), timeout=TRANSACTION_TIMEOUT) as coordinator:

        def request(number: int) -> None:
            with coordinator.transaction() as tx:
                for name in ("one", "two"):
                    tx.enlist(name).execute("insert into work values (%s)", (number,))

        with ThreadPoolExecutor(REQUESTS) as threads:
            list(threads.map(request, range(REQUESTS)))
    assert [count(small, name) for name in ("one", "two")] == [REQUESTS, REQUESTS]

    async def main() -> None:
        async with aio.Coordinator(MemoryLog(), participants(), timeout=TRANSACTION_TIMEOUT) as coordinator:

            async def request(number: int) -> None:
                async with coordinator.transaction() as tx:
                    for name in ("one", "two"):
                        await (await tx.enlist(name)).execute("insert into work values (%s)", (number,))

            await asyncio.gather(*[request(number) for number in range(REQUESTS)])

    asyncio.run(main())
    assert [count(small, name) for name in ("one", "two")] == [REQUESTS, REQUESTS]


def test_pool_timeout_reports_max_open(bank: Bank, decisions: MemoryLog) -> None:
    orders = Postgres("orders", bank.postgres.conninfo, max_open=1)
    with Coordinator(decisions, [orders], sweep_every=None) as coordinator:
        with coordinator.transaction(timeout=TRANSACTION_TIMEOUT) as tx:
            tx.enlist("orders")
            # On a busy machine, the time can be up before the wait for a connection begins.
            for timeout in (0.2, 2, 20):
                with outside(), pytest.raises(AbortedError) as raised:
                    coordinator.transaction(timeout).enlist("orders")
                if "the time is up" not in str(raised.value):
                    break
            raised.match(r"orders: all 1 connections are in use \(max_open = 1\)")
        with coordinator.transaction(timeout=TRANSACTION_TIMEOUT) as tx:
            tx.enlist("orders").execute("select 1")


@pytest.mark.parametrize("wrong", [0, -1, "8", True])
def test_max_open_must_be_a_positive_integer(wrong: Any) -> None:
    with pytest.raises(UsageError, match=r"max_open is .*, expected at least 1"):
        Postgres("orders", "host=127.0.0.1", max_open=wrong)
    with pytest.raises(UsageError, match=r"max_open is .*, expected at least 1"):
        MariaDB("stock", database="shop", max_open=wrong)


# ---- Startup


def start_coordinator(kind: Any, decisions: MemoryLog, participants: list[Any]) -> None:
    if kind is Coordinator:
        with Coordinator(decisions, participants, sweep_every=None):
            return

    async def main() -> None:
        async with aio.Coordinator(decisions, participants, sweep_every=None):
            return

    asyncio.run(main())


@pytest.mark.parametrize("kind", [Coordinator, aio.Coordinator])
def test_unusable_server_is_reported_at_startup(
    small: Server, kind: Any, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate.transactions.engine.CHECK_TIMEOUT", MINUTE)
    (port,) = free_ports(1)
    unreachable = Postgres("away", f"host=127.0.0.1 port={port} dbname=shop user=app")
    with caplog.at_level(logging.WARNING, "quorate.transactions"):
        start_coordinator(kind, MemoryLog(), [unreachable])
    assert "away cannot be checked now" in caplog.text
    if small.settings.get("max_prepared_transactions") != "0":
        small.stop()
        small.settings["max_prepared_transactions"] = "0"
        small.start()
    with pytest.raises(ConfigurationError, match="max_prepared_transactions is 0"):
        start_coordinator(kind, MemoryLog(), [Postgres("orders", small.conninfo)])
