"""Transactions and savepoints inside one another never commit a part of the work."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from functools import partial
from typing import Any

import asyncpg
import psycopg
import pymysql
import pytest
from pymysql.cursors import SSCursor
from sqlalchemy import Engine, create_engine, event, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session
from tests.libraries.integration.transactions.test_sqlalchemy_usage import Account, url_of
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank
from tests.libraries.unit.transactions.memory import Memory, MemoryLog, Store

from quorate import optimistic, transactions
from quorate.errors import UsageError
from quorate.transactions import AbortedError, Branch
from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.participants.kv import WriteSet
from quorate.transactions.savepoints import Savepoint, Savepoints
from quorate.transactions.sqlalchemy import enlisted
from quorate.transactions.sync import Coordinator, Transaction

pytestmark = pytest.mark.slow

OUT = "update accounts set balance = balance - 7 where id = 1"
IN = "update accounts set balance = balance + 7 where id = 1"


@pytest.fixture
def coordinator(bank: Bank, decisions: MemoryLog) -> Iterator[Coordinator]:
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as made:
        yield made


@pytest.fixture
def engines(bank: Bank) -> Iterator[list[Engine]]:
    made = [create_engine(url_of(bank, driver)) for driver in ("psycopg", "pymysql")]
    yield made
    for engine in made:
        engine.dispose()


def transfer(tx: Transaction) -> None:
    tx.enlist("orders").execute(OUT)
    tx.enlist("stock").cursor().execute(IN)


def test_transaction_inside_one_that_it_cannot_join_is_refused(
    bank: Bank, coordinator: Coordinator, engines: list[Engine]
) -> None:
    def transfer_alone() -> None:
        with coordinator.transaction() as tx:
            transfer(tx)

    with optimistic.transaction(engines[0]), pytest.raises(UsageError, match="would commit even if"):
        transfer_alone()
    with Coordinator(MemoryLog(), sweep_every=None) as other, other.transaction() as outer:
        with pytest.raises(UsageError, match=outer.gtid):
            transfer_alone()
        with pytest.raises(UsageError, match=outer.gtid), optimistic.transaction(engines[0]):
            pass
        outer.on_commit(transfer_alone)
    bank.check(moved=7)


@pytest.mark.parametrize("failure", ["none", "outer", "inner"])
def test_inner_block_shares_the_outcome(bank: Bank, coordinator: Coordinator, failure: str) -> None:
    with suppress(LookupError, AbortedError), coordinator.transaction() as outer:
        with suppress(KeyError), coordinator.transaction() as inner:
            assert inner.gtid == outer.gtid
            transfer(inner)
            if failure == "inner":
                raise KeyError
        transfer(outer)
        if failure == "outer":
            raise LookupError
    assert outer.state == inner.state == ("committed" if failure == "none" else "aborted")
    bank.check(moved=14 if failure == "none" else 0)


def test_blocks_of_tasks_join_and_must_end_first(bank: Bank, decisions: MemoryLog) -> None:
    async def main() -> None:
        debited, may_end = asyncio.Event(), asyncio.Event()

        async def inner() -> None:
            async with coordinator.transaction() as tx:
                await (await tx.enlist("orders")).execute(OUT)
                debited.set()
                await may_end.wait()

        async def leave_behind() -> None:
            async with coordinator.transaction(TRANSACTION_TIMEOUT):
                late.append(asyncio.create_task(inner()))
                await debited.wait()

        late: list[asyncio.Task[None]] = []
        async with transactions.Coordinator(decisions, bank.participants(), sweep_every=None) as coordinator:
            with pytest.raises(AbortedError, match="inner block is still open"):
                await leave_behind()
            may_end.set()
            with pytest.raises(AbortedError, match="ended before this inner block"):
                await late[0]
            async with coordinator.transaction(TRANSACTION_TIMEOUT) as tx:
                await asyncio.gather(inner())
                await (await tx.enlist("stock")).query(IN)

    asyncio.run(main())
    bank.check(moved=7)


@pytest.mark.parametrize("is_independent", [False, True])
def test_task_of_an_aborted_block_does_not_commit_alone(bank: Bank, decisions: MemoryLog, is_independent: bool) -> None:
    async def main() -> None:
        has_ended = asyncio.Event()
        made = transactions.Coordinator(decisions, bank.participants(), sweep_every=None)

        async def late() -> None:
            await has_ended.wait()
            with transactions.outside() if is_independent else nullcontext():
                async with made.transaction(TRANSACTION_TIMEOUT) as tx:
                    await (await tx.enlist("orders")).execute(OUT)
                    await (await tx.enlist("stock")).query(IN)

        async with made:
            with suppress(KeyError):
                async with made.transaction(TRANSACTION_TIMEOUT):
                    task = asyncio.create_task(late())
                    raise KeyError
            has_ended.set()
            with nullcontext() if is_independent else pytest.raises(UsageError, match="was aborted"):
                await task
            await asyncio.create_task(late())

    asyncio.run(main())
    bank.check(moved=14 if is_independent else 7)


def test_retry_inside_a_block_does_not_repeat_its_work(bank: Bank, coordinator: Coordinator) -> None:
    @optimistic.retry
    def pay(tx: Transaction) -> None:
        transfer(tx)
        raise optimistic.ConflictError("the wallet has changed")

    with pytest.raises(optimistic.PartialCommitError), coordinator.transaction() as tx:
        pay(tx)
    bank.check(moved=0)


def test_retry_does_not_repeat_a_committed_transaction(bank: Bank, coordinator: Coordinator) -> None:
    @optimistic.retry
    def pay() -> None:
        with coordinator.transaction() as tx:
            transfer(tx)
        raise optimistic.ConflictError("a later write has met a conflict")

    with pytest.raises(optimistic.PartialCommitError):
        pay()
    bank.check(moved=7)


@pytest.mark.parametrize("write", ["statement", "unflushed", "duplicate", "enlisted again", "behind the session"])
def test_nested_block_covers_another_session(
    bank: Bank, coordinator: Coordinator, engines: list[Engine], write: str
) -> None:
    with Session(engines[0]) as orders, Session(engines[1]) as stock, coordinator.transaction() as tx:
        tx.enlist(orders)
        tx.enlist(stock).get_one(Account, 2).balance += 7
        writes: dict[str, Callable[[], object]] = {
            "statement": lambda: stock.execute(text(IN)),
            "unflushed": lambda: stock.add(Account(id=100, balance=7)),
            "duplicate": lambda: stock.add(Account(id=1, balance=7)),
            "enlisted again": lambda: tx.enlist("stock").cursor().execute(IN),
            "behind the session": lambda: stock.connection().connection.cursor().execute(IN),
        }
        with suppress(LookupError, IntegrityError), orders.begin_nested():
            with orders.begin_nested():
                orders.execute(text(OUT))
            writes[write]()
            if write != "duplicate":
                raise LookupError("no address")
        orders.execute(text(OUT))
    bank.check(moved=7)


def test_nested_block_does_not_run_the_listeners_of_another_session(
    bank: Bank, coordinator: Coordinator, engines: list[Engine]
) -> None:
    with Session(engines[0]) as orders, Session(engines[1]) as stock:
        commits: list[Session] = []
        event.listen(stock, "after_commit", commits.append)
        tx = coordinator.transaction()
        tx.enlist(orders)
        tx.enlist(stock)
        for ending in ("commit", "rollback"):
            nested = orders.begin_nested()
            stock.execute(text(IN))
            getattr(nested, ending)()
        with pytest.raises(AbortedError, match="written to stock"):
            tx.commit()
    assert commits == []
    bank.check(moved=0)


def test_nested_block_may_be_rolled_back_while_it_covers_all_work(
    bank: Bank, coordinator: Coordinator, engines: list[Engine]
) -> None:
    with Session(engines[0]) as orders, Session(engines[1]) as stock, coordinator.transaction() as tx:
        tx.enlist(orders)
        tx.enlist(stock)
        with suppress(LookupError), orders.begin_nested():
            orders.execute(text(OUT))
            orders.add(Account(id=100, balance=7))
            tx.on_commit(partial(bank.pg_run, OUT))
            raise LookupError("no address")
        with orders.begin_nested():
            orders.execute(text(OUT))
            stock.execute(text(IN))
    bank.check(moved=7)


@pytest.mark.parametrize("databases", [1, 2])
def test_nested_block_covers_the_connections_that_its_session_does_not_use_in_it(
    bank: Bank, coordinator: Coordinator, engines: list[Engine], databases: int
) -> None:
    """SQLAlchemy itself sends a savepoint only to a connection that the Session uses inside the block."""
    with Session() as session, coordinator.transaction() as tx:
        tx.enlist(session)
        held = [session.connection(bind_arguments={"bind": engine}) for engine in engines[:databases]]
        with suppress(LookupError), session.begin_nested():
            for connection, statement in zip(held, (OUT, IN), strict=False):
                connection.execute(text(statement))
            tx.enlist("orders").execute(OUT)
            raise LookupError("no address")
    bank.check(moved=0)


def test_block_of_a_connection_does_not_cover_its_session(
    bank: Bank, coordinator: Coordinator, engines: list[Engine]
) -> None:
    with Session(engines[0]) as session:
        tx = coordinator.transaction()
        with suppress(LookupError), tx.enlist(session).connection().begin_nested():
            session.add(Account(id=100, balance=7))
            raise LookupError("no address")
        with pytest.raises(AbortedError, match="inner block"):
            tx.commit()
    bank.check(moved=0)


def test_failed_flush_in_a_block_leaves_the_only_database_usable(
    bank: Bank, coordinator: Coordinator, engines: list[Engine]
) -> None:
    with coordinator.transaction() as tx:
        session = tx.enlist(Session(tx.enlist(engines[0])))
        with pytest.raises(IntegrityError), session.begin_nested():
            session.add(Account(id=1, balance=7))
        transfer(tx)
    bank.check(moved=7)


@pytest.mark.parametrize("name", ["orders", "stock"])
def test_two_tasks_cannot_begin_the_same_branch(bank: Bank, name: str) -> None:
    """Each would get a connection of its own, and only one of those would be committed."""
    orders, stock = bank.participants()

    async def run() -> None:
        async with transactions.Coordinator(orders, [stock], sweep_every=None) as coordinator:
            tx = coordinator.transaction(TRANSACTION_TIMEOUT)
            first, second = (asyncio.create_task(tx.enlist(name)) for _ in range(2))
            with pytest.raises(UsageError, match="another task or thread"):
                await second
            assert await first is await tx.enlist(name)
            await tx.rollback()

    asyncio.run(run())


def test_sessions_that_two_threads_enlist_at_once_are_both_committed(
    bank: Bank, coordinator: Coordinator, engines: list[Engine], monkeypatch: pytest.MonkeyPatch
) -> None:
    both_have_arrived = threading.Barrier(2)

    class Slow(enlisted.EnlistedResources):
        def __init__(self, transaction: Transaction) -> None:
            with suppress(threading.BrokenBarrierError):
                both_have_arrived.wait(0.2)
            super().__init__(transaction)

    def add(engine: Engine, amount: int) -> Session:
        session: Session = tx.enlist(Session(engine))
        session.get_one(Account, 1).balance += amount
        return session

    monkeypatch.setattr(enlisted, "EnlistedResources", Slow)
    with coordinator.transaction() as tx, ThreadPoolExecutor(2) as threads:
        sessions = list(threads.map(add, engines, (-7, 7)))
    for session in sessions:
        session.close()
    bank.check(moved=7)


def test_nested_block_is_seen_although_a_listener_rewrites_its_statements(
    bank: Bank, coordinator: Coordinator, engines: list[Engine]
) -> None:
    @event.listens_for(engines[0], "before_cursor_execute", retval=True)
    def comment(connection: object, cursor: object, statement: str, parameters: object, *_: object) -> object:
        return f"/* shop */ {statement}", parameters

    with coordinator.transaction() as tx, suppress(LookupError), tx.enlist(engines[0]).begin_nested():
        tx.on_commit(partial(bank.pg_run, OUT))
        raise LookupError("no address")
    bank.check(moved=0)


@pytest.mark.parametrize("leader", [0, 1])
@pytest.mark.parametrize("is_late", [False, True])
def test_savepoint_is_repeated_on_a_connection_of_a_driver(
    bank: Bank, coordinator: Coordinator, engines: list[Engine], leader: int, is_late: bool
) -> None:
    """In the inner block, a statement also fails on the other connection."""
    with coordinator.transaction() as tx:
        connection, other = tx.enlist(engines[leader]), ("stock", "orders")[leader]
        if not is_late:
            tx.enlist(other)
        with connection.begin_nested():
            with suppress(psycopg.IntegrityError, pymysql.IntegrityError), connection.begin_nested():
                transfer(tx)
                tx.enlist(other).cursor().execute("insert into accounts values (1, 0)")
            transfer(tx)
    bank.check(moved=7)


def test_savepoint_does_not_cut_an_unbuffered_result_short(
    bank: Bank, coordinator: Coordinator, engines: list[Engine]
) -> None:
    with bank.my() as own, coordinator.transaction() as tx, tx.enlist(own).cursor(SSCursor) as cursor:
        cursor.execute("select id from accounts")
        with tx.enlist(engines[0]).begin_nested():
            assert len(list(cursor)) == bank.accounts


@pytest.mark.parametrize("driver", ["asyncpg", "aiomysql"])
@pytest.mark.parametrize("is_concurrent", [False, True])
def test_async_savepoint_is_repeated_unless_it_could_undo_another_task(
    bank: Bank, decisions: MemoryLog, driver: str, is_concurrent: bool
) -> None:
    async def main() -> None:
        engine = create_async_engine(url_of(bank, driver))
        name, own, other = ("stock", OUT, IN) if driver == "asyncpg" else ("orders", IN, OUT)

        async def write() -> None:
            async with connection.cursor() as cursor:
                await cursor.execute(other)

        async with transactions.Coordinator(decisions, bank.participants(), sweep_every=None) as coordinator:
            with pytest.raises(AbortedError, match="several tasks") if is_concurrent else nullcontext():
                async with coordinator.transaction(TRANSACTION_TIMEOUT) as tx:
                    session, connection = await tx.enlist(async_sessionmaker(engine)), await tx.enlist(name)
                    await session.execute(text(own))
                    await write()
                    nested = await session.begin_nested()
                    await (asyncio.create_task(write()) if is_concurrent else write())
                    await nested.rollback()
        await engine.dispose()

    asyncio.run(main())
    bank.check(moved=0 if is_concurrent else 7)


@pytest.mark.parametrize("options", [{"isolation": "serializable"}, {"read_only": True}])
def test_enlisting_again_does_not_ignore_other_options(coordinator: Coordinator, options: dict[str, Any]) -> None:
    with coordinator.transaction() as tx:
        stock = tx.enlist("stock", **options)
        assert tx.enlist("stock") is tx.enlist("stock", **options) is stock
        tx.enlist("orders")
        with pytest.raises(UsageError, match="orders is already enlisted"):
            tx.enlist("orders", **options)


def test_nested_block_covers_the_keys() -> None:
    savepoints = Savepoints([])
    keys = savepoints.write_set = WriteSet()
    keys.put("kept", b"", None)
    savepoint = BlockingExecutor().run(savepoints.begin([]))
    keys.saw("read", None)
    keys.put("dropped", b"", 3)
    BlockingExecutor().run(savepoints.roll_back(savepoint, ["orders"]))
    assert (len(keys.writes()), len(keys.conditions()), savepoints.why_not_atomic) == (1, 1, "")
    BlockingExecutor().run(savepoints.roll_back(Savepoint([]), ["orders"]))
    assert keys.writes() == []


def test_nested_block_does_not_silently_discard_the_hook_of_another_thread() -> None:
    savepoints = Savepoints([])
    savepoint = BlockingExecutor().run(savepoints.begin([]))
    with ThreadPoolExecutor(1) as thread:
        thread.submit(savepoints.hooks.add, list).result()
    BlockingExecutor().run(savepoints.roll_back(savepoint, ["orders"]))
    assert "another task or thread" in savepoints.why_not_atomic


@pytest.mark.parametrize("name", ["orders", "stock"])
@pytest.mark.parametrize("when", ["during the rollback", "afterwards", "in the next transaction"])
def test_task_that_outlives_its_block_cannot_write(bank: Bank, decisions: MemoryLog, name: str, when: str) -> None:
    may_write = asyncio.Event()

    def watch(moment: str, point: str) -> None:
        if when == "during the rollback" and (moment, point) == ("before", f"{name}: rollback"):
            may_write.set()

    async def write(connection: Any) -> None:
        await may_write.wait()
        async with connection.cursor() as cursor:
            await cursor.execute(IN)

    async def main() -> None:
        async with transactions.Coordinator(decisions, bank.participants(), sweep_every=None, watch=watch) as made:
            with suppress(LookupError):
                async with made.transaction(TRANSACTION_TIMEOUT) as tx:
                    connection = await tx.enlist(name)
                    late = asyncio.create_task(write(connection))
                    raise LookupError("no address")
            async with made.transaction(TRANSACTION_TIMEOUT) as tx:
                if when == "in the next transaction":
                    await tx.enlist(name)
                may_write.set()
                with pytest.raises(UsageError, match="its transaction has ended"):
                    await late

    asyncio.run(main())
    bank.check(moved=0)


def test_connection_is_refused_after_its_block(bank: Bank, coordinator: Coordinator) -> None:
    with coordinator.transaction() as tx:
        cursors = [tx.enlist(name).cursor() for name in ("orders", "stock")]
    for cursor in cursors:
        with pytest.raises(UsageError, match="its transaction has ended"):
            cursor.execute(IN)
    bank.check(moved=0)


def test_statement_that_waits_for_its_connection_is_refused_after_the_rollback(
    bank: Bank, decisions: MemoryLog
) -> None:
    """psycopg queues the statements of several tasks. This one has a cursor class of the application's choice."""

    async def main() -> None:
        class Slow(Memory):
            async def rollback(self, branch: Branch) -> None:  # type: ignore[override]
                await rolled_back.wait()
                connection.lock.release()
                await asyncio.wait([late])

        def watch(moment: str, point: str) -> None:
            if (moment, point) == ("after", "orders: rollback"):
                rolled_back.set()

        rolled_back = asyncio.Event()
        participants = [*bank.participants(), Slow(Store("slow"))]
        async with transactions.Coordinator(decisions, participants, sweep_every=None, watch=watch) as made:
            tx = made.transaction(TRANSACTION_TIMEOUT)
            connection = await tx.enlist("orders")
            await tx.enlist("slow")
            await connection.lock.acquire()
            late = asyncio.create_task(psycopg.AsyncClientCursor(connection).execute(IN))
            await tx.rollback()
            with pytest.raises(UsageError, match="its transaction has ended"):
                await late

    asyncio.run(main())
    bank.check(moved=0)


def test_cleanup_after_the_commit_is_not_refused(coordinator: Coordinator) -> None:
    with coordinator.transaction() as tx:
        connection = tx.enlist("orders")
        cursor = connection.cursor("named")
        cursor.execute("select * from accounts")
    cursor.close()
    connection.rollback()


def test_worker_that_one_block_has_started_serves_later_ones(bank: Bank, decisions: MemoryLog) -> None:
    jobs: asyncio.Queue[tuple[Any, str]] = asyncio.Queue()

    async def work() -> None:
        for _ in range(4):
            connection, statement = await jobs.get()
            try:
                async with connection.cursor() as cursor:
                    await cursor.execute(statement)
            finally:
                jobs.task_done()

    async def main() -> None:
        worker = None
        async with transactions.Coordinator(decisions, bank.participants(), sweep_every=None) as made:
            for _ in range(2):
                async with made.transaction(TRANSACTION_TIMEOUT) as tx:
                    worker = worker or asyncio.create_task(work())
                    for name, statement in (("orders", OUT), ("stock", IN)):
                        jobs.put_nowait((await tx.enlist(name), statement))
                        await jobs.join()
                        assert not worker.done() or worker.result() is None

    asyncio.run(main())
    bank.check(moved=14)


def test_inner_block_cannot_be_entered_outside(bank: Bank, coordinator: Coordinator) -> None:
    with coordinator.transaction():
        inner = coordinator.transaction()
        with pytest.raises(UsageError, match="would join"), transactions.outside(), inner:
            transfer(inner)
    bank.check(moved=0)


@pytest.mark.parametrize("connect", ["pg", "my"])
def test_optimistic_block_on_a_second_connection_is_refused(bank: Bank, connect: str) -> None:
    with getattr(bank, connect)() as outer, getattr(bank, connect)() as inner, optimistic.transaction(outer):
        with pytest.raises(UsageError, match="in the same database"), optimistic.transaction(inner):
            pass
        with transactions.outside(), optimistic.transaction(inner):
            inner.cursor().execute("select 1")


def test_optimistic_block_on_a_second_connection_of_asyncpg_is_refused(bank: Bank) -> None:
    async def nest() -> None:
        url = bank.postgres.url.replace("+psycopg", "")
        async with asyncpg.create_pool(url, min_size=2) as pool, pool.acquire() as outer, pool.acquire() as inner:
            with pytest.raises(UsageError, match="in the same database"):
                async with optimistic.transaction(outer), optimistic.transaction(inner):
                    pass

    asyncio.run(nest())
