"""Tests of SQLAlchemy's enlisted sessions, connections and engines, on real servers."""

import asyncio
import importlib.util
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, cast

import psycopg
import pytest
import sqlalchemy
from sqlalchemy import event, exc, select, text
from sqlalchemy.engine import Engine
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker
from sqlalchemy.orm.attributes import instance_state
from tests.libraries.support.bank import START, Bank, until
from tests.libraries.support.decisions import stored_records
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support.matrices import sliced

from quorate import transactions
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.optimistic.retry import retry
from quorate.transactions import AbortedError, NotYetAppliedError, Outcome
from quorate.transactions.errors import ConnectionBrokenError
from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.gtid import parse
from quorate.transactions.protocol import commit as protocol
from quorate.transactions.protocol.flow import call
from quorate.transactions.protocol.participant import Branch
from quorate.transactions.protocol.records import Decision
from quorate.transactions.sync import Coordinator, Transaction

pytestmark = pytest.mark.slow

BLOCKING = ["pymysql", *(["mysqldb"] if importlib.util.find_spec("MySQLdb") else [])]
ASYNCHRONOUS = [("psycopg_async", "aiomysql"), ("asyncpg", "asyncmy")]
OUT = "update accounts set balance = balance - 7 where id = 1"
IN = "update accounts set balance = balance + 7 where id = 1"
DIVISION = "select 1 / 0"


class Base(DeclarativeBase):
    pass


class Out(Base):
    """An account in PostgreSQL."""

    __tablename__ = "accounts"
    id: Mapped[int] = mapped_column(primary_key=True)
    balance: Mapped[int]


class OtherBase(DeclarativeBase):
    pass


class In(OtherBase):
    """An account in MariaDB."""

    __tablename__ = "accounts"
    id: Mapped[int] = mapped_column(primary_key=True)
    balance: Mapped[int]


class Shop:
    """An engine for each database, and a coordinator.

    Attributes:
        points: the protocol steps reached so far, in order.
        inject: a hook that is called before and after each step.
    """

    def __init__(self, bank: Bank, decisions: MemoryLog, mysql: str = "pymysql") -> None:
        self.bank = bank
        self.orders: Engine = sqlalchemy.create_engine(bank.postgres.url)
        self.stock: Engine = sqlalchemy.create_engine(bank.mariadb.url.replace("pymysql", mysql))
        self.points: list[str] = []
        self.inject: Callable[[str, str], None] = lambda when, point: None
        self.coordinator = Coordinator(decisions, bank.participants(), sweep_every=None, timeout=30, watch=self._watch)

    def _watch(self, when: str, point: str) -> None:
        if when == "before":
            self.points.append(point)
        self.inject(when, point)

    def session(self, **options: Any) -> Session:
        return Session(binds={Out: self.orders, In: self.stock}, **options)

    def fails(self, kind: type[BaseException], match: str | None, work: Callable[[Transaction], object]) -> Transaction:
        """Run ``work`` in a transaction that must raise ``kind``, and return the transaction."""
        tx = self.coordinator.transaction()
        with pytest.raises(kind, match=match), tx:
            work(tx)
        return tx

    @property
    def records(self) -> list[Any]:
        return stored_records(self.coordinator)

    def assert_clean(self) -> None:
        """Check that every connection is back in its pool and works, and that no participant tracks a branch."""
        for engine in (self.orders, self.stock):
            assert engine.pool.checkedout() == 0  # type: ignore[attr-defined]  # QueuePool has it
            with engine.connect() as connection:
                assert connection.scalar(text("select count(*) from accounts")) == 64
                assert "quorate" not in connection.info
        for participant in self.coordinator.engine.participants.values():
            assert cast(Any, participant)._begun == {}

    def close(self) -> None:
        self.coordinator.close()
        self.orders.dispose()
        self.stock.dispose()


@pytest.fixture
def shop(bank: Bank, decisions: MemoryLog) -> Iterator[Shop]:
    made = Shop(bank, decisions)
    yield made
    made.close()


def transfer(session: Session) -> tuple[Out, In]:
    source, target = session.get(Out, 1), session.get(In, 1)
    assert source is not None
    assert target is not None
    source.balance -= 7
    target.balance += 7
    return source, target


# ---- Coordinator transactions


@pytest.mark.parametrize("mysql", BLOCKING)
def test_session_over_two_databases(bank: Bank, decisions: MemoryLog, mysql: str) -> None:
    shop = Shop(bank, decisions, mysql)
    with shop.session() as session:
        for number in (1, 2):
            with shop.coordinator.transaction() as tx:
                assert tx.enlist(session) is session
                source, target = transfer(session)
            assert tx.state == "committed"
            assert not session.in_transaction()
            assert instance_state(source).expired
            assert instance_state(target).expired
            assert (source.balance, target.balance) == (START - 7 * number, START + 7 * number)
            session.rollback()
    assert [sorted(branch.participant for branch in record.branches) for record in shop.records] == [
        ["orders", "stock"]
    ] * 2
    shop.assert_clean()
    shop.close()
    bank.check(moved=14)


def test_exception_rolls_back(shop: Shop) -> None:
    with shop.session() as session:
        added = Out(id=100, balance=1)

        def work(tx: Transaction) -> None:
            tx.enlist(session)
            transfer(session)
            session.add(added)
            session.flush()
            raise ZeroDivisionError

        tx = shop.fails(ZeroDivisionError, None, work)
        assert tx.state == "aborted"
        assert added not in session
        source = session.get(Out, 1)
        assert source is not None
        assert source.balance == START
    shop.assert_clean()
    shop.bank.check(moved=0)


def test_failed_flush_at_commit_aborts(shop: Shop) -> None:
    with shop.session() as session:

        def work(tx: Transaction) -> None:
            tx.enlist(session)
            transfer(session)
            session.add(In(id=2, balance=0))

        tx = shop.fails(exc.IntegrityError, "Duplicate", work)
        assert tx.state == "aborted"
        assert not session.in_transaction()
    shop.assert_clean()
    shop.bank.check(moved=0)


def test_engines_connections_and_sessionmakers_are_enlisted(shop: Shop) -> None:
    maker = sessionmaker(binds={In: shop.stock})
    with shop.orders.connect() as connection:
        with shop.coordinator.transaction() as tx:
            assert tx.enlist(connection) is connection
            assert tx.enlist(connection) is connection
            connection.execute(text(OUT))
            session = tx.enlist(maker)
            session.execute(text(IN), bind_arguments={"mapper": In})
        assert not connection.in_transaction()
        assert connection.scalar(text("select balance from accounts where id = 1")) == START - 7
    with shop.coordinator.transaction() as tx:
        tx.enlist(shop.stock).execute(text(IN))
        raw = tx.enlist("orders")
        raw.execute(OUT)
    shop.assert_clean()
    shop.bank.check(moved=14)


def test_all_sessions_flush_before_any_prepare(shop: Shop) -> None:
    """One of two sessions writes only in its ``before_commit`` hook. The other rolls back a savepoint."""
    seen: list[str] = []
    with shop.session() as one, shop.session() as other, shop.coordinator.transaction() as tx:
        tx.enlist(one)
        tx.enlist(other)
        source = one.get(Out, 1)
        assert source is not None
        source.balance -= 7
        with suppress(ZeroDivisionError), one.begin_nested():
            source.balance -= 1
            one.flush()
            raise ZeroDivisionError
        assert source.balance == START - 7

        @event.listens_for(other, "before_commit")
        def late(session: Session) -> None:
            seen.append(shop.points[-1])
            target = session.get(In, 1)
            assert target is not None
            target.balance += 7

    assert len(seen) == 1
    assert "prepare" not in seen[0]
    shop.assert_clean()
    shop.bank.check(moved=7)


def test_direct_commit_is_rejected(shop: Shop) -> None:
    def by_session(session: Session) -> None:
        session.commit()

    def by_connection(session: Session) -> None:
        session.connection(bind_arguments={"mapper": In}).commit()

    for misuse in (by_session, by_connection):
        with shop.session() as session:

            def work(tx: Transaction, session: Session = session, misuse: Callable[[Session], None] = misuse) -> None:
                tx.enlist(session)
                transfer(session)
                session.flush()
                misuse(session)

            assert shop.fails(UsageError, "not by itself", work).state == "aborted"
        shop.assert_clean()
    shop.bank.check(moved=0)


@pytest.mark.parametrize("misuse", [Session.rollback, Session.close])
def test_direct_rollback_aborts_the_transaction(shop: Shop, misuse: Callable[[Session], None]) -> None:
    with shop.session() as session:

        def work(tx: Transaction) -> None:
            tx.enlist(session)
            transfer(session)
            session.flush()
            misuse(session)

        assert shop.fails(AbortedError, "ended separately", work).state == "aborted"
    shop.assert_clean()
    shop.bank.check(moved=0)


def test_usage_errors_are_raised_immediately(shop: Shop, bank: Bank) -> None:
    coordinator = shop.coordinator
    with shop.session() as session:
        session.get(Out, 1, with_for_update=True)
        other = coordinator.transaction()
        with coordinator.transaction() as tx:
            with pytest.raises(UsageError, match="the Session is in a transaction already"):
                tx.enlist(session)
            session.rollback()
            tx.enlist(session)
            with pytest.raises(UsageError, match="another transaction"):
                other.enlist(session)
    with shop.orders.connect() as connection:
        connection.execute(text("select 1"))
        with pytest.raises(UsageError, match="the Connection is in a transaction already"):
            coordinator.transaction().enlist(connection)
    with pytest.raises(UsageError, match="cannot be enlisted"):
        coordinator.transaction().enlist(text("select 1"))
    asynchronous = create_async_engine(bank.postgres.url)
    with pytest.raises(UsageError, match="twophase=True"):
        coordinator.transaction().enlist(shop.session(twophase=True))
    with pytest.raises(UsageError, match="an asynchronous engine needs"):
        coordinator.transaction().enlist(asynchronous)
    with pytest.raises(UsageError, match="there is no participant 'nobody'"):
        coordinator.transaction().enlist(shop.orders, "nobody")
    with pytest.raises(UsageError, match="the connection is to PostgreSQL, and 'stock' is MariaDB"):
        coordinator.transaction().enlist(shop.orders, "stock")
    with pytest.raises(UsageError, match="not a connection that can be enlisted"):
        coordinator.transaction().enlist(sqlalchemy.create_engine("sqlite://"))
    elsewhere = sqlalchemy.create_engine(bank.postgres.url.removesuffix("/postgres") + "/template1")
    with Session(elsewhere) as session:

        def works_elsewhere(tx: Transaction) -> None:
            tx.enlist(session)
            session.execute(text("select 1"))

        def ignore_error(tx: Transaction) -> None:
            with suppress(UsageError):
                works_elsewhere(tx)

        shop.fails(UsageError, "to the database template1, and recovery's to postgres", works_elsewhere)
        shop.fails(AbortedError, "could not take part", ignore_error)
    elsewhere.dispose()
    shop.assert_clean()


def test_two_connections_of_one_participant_are_rejected(shop: Shop) -> None:
    second = sqlalchemy.create_engine(shop.bank.postgres.url)
    tx = shop.coordinator.transaction()
    with tx.enlist(Session(binds={Out: shop.orders, In: second})) as session:
        session.get(Out, 1)
        with pytest.raises(UsageError, match="is already enlisted with another connection"):
            session.get(In, 1)
        with pytest.raises(AbortedError, match="is already enlisted with another connection"):
            tx.commit()
    second.dispose()
    shop.assert_clean()


@pytest.mark.parametrize("then", ["another statement", "the commit"])
def test_killed_connection_aborts(shop: Shop, then: str) -> None:
    """Both SQLAlchemy and the coordinator notice, and no pool keeps the connection."""
    for name in ("orders", "stock"):
        with shop.session() as session:

            def work(tx: Transaction, session: Session = session, name: str = name) -> None:
                tx.enlist(session)
                transfer(session)
                session.flush()
                if name == "orders":
                    pid = session.scalar(text("select pg_backend_pid()"), bind_arguments={"mapper": Out})
                    shop.bank.pg_run(f"select pg_terminate_backend({pid}, 5000)")
                else:
                    pid = session.scalar(text("select connection_id()"), bind_arguments={"mapper": In})
                    shop.bank.my_run(f"kill {pid}")
                if then == "another statement":
                    session.execute(text("select 1"), bind_arguments={"mapper": Out if name == "orders" else In})

            tx = shop.fails(exc.DBAPIError if then == "another statement" else AbortedError, None, work)
            assert tx.state == "aborted"
            assert not session.in_transaction()
        shop.assert_clean()
    shop.bank.check(moved=0)


@pytest.mark.parametrize("name", ["orders", "stock"])
def test_server_crash_after_the_decision(shop: Shop, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    """The session treats the transaction as committed, and recovery completes it."""
    # One commit attempt per branch is enough, because the failing server is down.
    monkeypatch.setattr(protocol, "RETRY_BACKOFF", 3600 * SECOND)
    server = shop.bank.postgres if name == "orders" else shop.bank.mariadb

    def dies(when: str, point: str) -> None:
        if (when, point) == ("after", "log: decide"):
            server.kill()

    shop.inject = dies
    objects: list[Any] = []
    with shop.session() as session:

        def work(tx: Transaction) -> None:
            tx.enlist(session)
            objects.extend(transfer(session))

        assert shop.fails(NotYetAppliedError, name, work).state == "committed"
        assert not session.in_transaction()
        assert all(instance_state(found).expired for found in objects)
        server.start()
        shop.inject = lambda when, point: None
        report = BlockingExecutor().run(shop.coordinator.engine.sweeper.sweep_now())
        while not report.committed:
            report = BlockingExecutor().run(shop.coordinator.engine.sweeper.sweep_now())
        assert [participant for _, participant in report.committed] == [name]
        for engine in (shop.orders, shop.stock):
            # Discard pooled connections to the killed server.
            engine.dispose()
        assert [found.balance for found in objects] == [START - 7, START + 7]
    shop.assert_clean()
    shop.bank.check(moved=7)


def test_isolation_levels_are_kept(shop: Shop) -> None:
    serializable = shop.orders.execution_options(isolation_level="SERIALIZABLE")
    with shop.coordinator.transaction() as tx:
        assert tx.enlist(serializable).scalar(text("show transaction_isolation")) == "serializable"


# ---- Faults


@pytest.mark.parametrize(
    "lost", ["orders: commit prepared", "stock: xa commit", "orders: prepare transaction", "stock: prepare"]
)
@pytest.mark.parametrize("when", ["before", "after"])
def test_session_keeps_atomicity_on_a_lost_response(shop: Shop, lost: str, when: str) -> None:
    """The connection breaks just before the server receives the statement, or just after it executes it."""
    broken: list[str] = []

    def breaks(at: str, point: str) -> None:
        if point == lost and at == when and not broken:
            broken.append(point)
            (begun,) = cast(Any, shop.coordinator.engine.participants[lost.partition(":")[0]])._begun.values()
            begun.session.disconnect()
            if when == "after":
                raise ConnectionBrokenError("the response is lost")

    shop.inject = breaks
    with shop.session() as session:
        seen: list[str] = []
        event.listen(session, "after_commit", lambda _: seen.append("commit"))
        tx = shop.coordinator.transaction()
        transfer(tx.enlist(session))
        session.add(added := Out(id=100, balance=0))
        if "commit" in lost:
            tx.commit()
        else:
            with pytest.raises(AbortedError):
                tx.commit()
        assert (seen, added in session) == ((["commit"], True) if "commit" in lost else ([], False))
        shop.bank.pg_run("delete from accounts where id = 100")
        assert broken
        assert not session.in_transaction()
        source = session.get(Out, 1)
        assert source is not None
        assert source.balance == (START - 7 if "commit" in lost else START)
    shop.coordinator.sweep()
    shop.assert_clean()
    shop.bank.check(moved=7 if "commit" in lost else 0)


def test_failed_statement_votes_no(shop: Shop) -> None:
    """PostgreSQL acknowledges the prepare of a failed transaction and rolls back. Plain SQLAlchemy would continue."""
    tx = shop.coordinator.transaction()
    with tx.enlist(shop.session()) as session:
        transfer(session)
        session.flush()
        with pytest.raises(exc.DBAPIError):
            session.execute(text(DIVISION), bind_arguments={"mapper": Out})
        with pytest.raises(AbortedError, match="orders: a statement failed"):
            tx.commit()
        assert not session.in_transaction()
    shop.assert_clean()
    shop.bank.check(moved=0)


def test_fenced_branch_cannot_be_prepared(shop: Shop) -> None:
    others = {participant.name: participant for participant in shop.bank.participants()}
    for name in ("orders", "stock"):
        tx = shop.coordinator.transaction()
        with tx.enlist(shop.session()) as session:
            transfer(session)
            session.flush()
            gtid = parse(tx.gtid)
            assert gtid is not None
            BlockingExecutor().run(call("fence", others[name].fence, Branch(gtid, name)))
            with pytest.raises(AbortedError, match=name):
                tx.commit()
        shop.assert_clean()
    for participant in others.values():
        participant.pool.close()
    shop.bank.check(moved=0)


def test_enlisting_alters_no_class(shop: Shop) -> None:
    before = type(shop.orders.dialect)
    with shop.coordinator.transaction() as tx:
        driver = tx.enlist(shop.orders).connection.driver_connection
        assert (type(shop.orders.dialect), driver.cursor_factory) == (before, psycopg.Cursor)
        assert "commit" not in vars(driver)


def test_concurrent_sessions(shop: Shop) -> None:
    """Each thread has its own session. No connection leaks."""
    failed: list[BaseException] = []

    def works(number: int) -> None:
        try:
            for _ in range(5):
                with shop.session() as session, shop.coordinator.transaction() as tx:
                    tx.enlist(session).get_one(Out, number).balance -= 1
                    session.get_one(In, number).balance += 1
        except BaseException as error:
            failed.append(error)

    threads = [threading.Thread(target=works, args=(number,)) for number in range(1, 7)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert failed == []
    assert len(shop.records) == 30
    shop.assert_clean()
    shop.bank.check(moved=30)


# ---- Conflicts


def test_conflict_is_retried(shop: Shop) -> None:
    """Each of two transactions reads what the other writes, and PostgreSQL fails one of them at the prepare."""
    engine = shop.orders.execution_options(isolation_level="SERIALIZABLE")
    attempts: list[int] = []

    @retry(first_pause=0.001)
    def works() -> None:
        attempts.append(1)
        with Session(binds={Out: engine, In: shop.stock}) as session, shop.coordinator.transaction() as tx:
            tx.enlist(session)
            query = text("select sum(balance) from accounts where id in (1, 2)")
            assert session.scalar(query, bind_arguments={"mapper": Out})
            if len(attempts) == 1:
                interfere()
            session.execute(text(OUT), bind_arguments={"mapper": Out})
            session.execute(text(IN), bind_arguments={"mapper": In})

    def interfere() -> None:
        with shop.bank.pg() as other:
            other.execute("begin isolation level serializable")
            other.execute("select sum(balance) from accounts where id in (1, 2)")
            other.execute("update accounts set balance = balance + 0 where id = 2")
            other.execute("commit")

    works()
    assert len(attempts) == 2
    shop.assert_clean()
    shop.bank.check(moved=7)


# ---- With asyncio


class AsyncShop:
    def __init__(self, bank: Bank, decisions: MemoryLog, drivers: tuple[str, str]) -> None:
        postgres, mysql = drivers
        self.bank = bank
        self.orders: AsyncEngine = create_async_engine(bank.postgres.url.replace("psycopg", postgres))
        self.stock: AsyncEngine = create_async_engine(bank.mariadb.url.replace("pymysql", mysql))
        self.inject: Callable[[str, str], None] = lambda when, point: None
        self.coordinator = transactions.Coordinator(
            decisions,
            bank.participants(),
            sweep_every=None,
            timeout=30,
            watch=lambda when, point: self.inject(when, point),
        )

    def session(self, **options: Any) -> AsyncSession:
        return AsyncSession(binds={Out: self.orders, In: self.stock}, expire_on_commit=False, **options)

    async def assert_clean(self) -> None:
        for engine in (self.orders, self.stock):
            assert engine.sync_engine.pool.checkedout() == 0  # type: ignore[attr-defined]  # QueuePool has it
            async with engine.connect() as connection:
                assert await connection.scalar(text("select count(*) from accounts")) == 64
        for participant in self.coordinator.engine.participants.values():
            assert cast(Any, participant)._begun == {}

    async def close(self) -> None:
        await self.coordinator.close()
        await self.orders.dispose()
        await self.stock.dispose()


async def async_transfer(session: AsyncSession) -> None:
    source, target = await session.get(Out, 1), await session.get(In, 1)
    assert source is not None
    assert target is not None
    source.balance -= 7
    target.balance += 7


@pytest.fixture(params=ASYNCHRONOUS, ids="-".join)
def drivers(request: pytest.FixtureRequest) -> tuple[str, str]:
    found: tuple[str, str] = request.param
    return found


def test_async_sessions(bank: Bank, decisions: MemoryLog, drivers: tuple[str, str]) -> None:
    async def main() -> None:
        shop = AsyncShop(bank, decisions, drivers)
        async with shop.session() as session:
            async with shop.coordinator.transaction() as tx:
                assert await tx.enlist(session) is session
                await async_transfer(session)
            assert tx.state == "committed"
            assert not session.in_transaction()

            async def works(tx: transactions.Transaction, then: Callable[[], Any]) -> None:
                async with tx:
                    await tx.enlist(session)
                    await async_transfer(session)
                    await session.flush()
                    await then()

            async def fails() -> None:
                raise ZeroDivisionError

            with pytest.raises(ZeroDivisionError):
                await works(tx := shop.coordinator.transaction(), fails)
            assert tx.state == "aborted"
            with pytest.raises(AbortedError, match="ended separately"):
                await works(tx := shop.coordinator.transaction(), session.rollback)
            assert tx.state == "aborted"
        await shop.assert_clean()
        async with shop.coordinator.transaction() as tx:
            made = await tx.enlist(async_sessionmaker(binds={Out: shop.orders}))
            await made.execute(text(OUT), bind_arguments={"mapper": Out})
            assert len([account async for account in await made.stream(select(Out))]) == 64
            connection = await tx.enlist(shop.stock)
            await connection.execute(text(IN))
        async with shop.orders.connect() as connection:
            serializable = await connection.execution_options(isolation_level="SERIALIZABLE")
            async with shop.coordinator.transaction() as tx:
                assert await tx.enlist(serializable) is serializable
                assert await connection.scalar(text("show transaction_isolation")) == "serializable"
            assert not connection.in_transaction()
        async with shop.coordinator.transaction() as tx:
            assert await (await tx.enlist(shop.orders)).scalar(text("show transaction_isolation")) == "read committed"
        await shop.assert_clean()
        await shop.close()

    asyncio.run(main())
    bank.check(moved=14)


@sliced(point=["orders: prepare transaction", "log: decide", "stock: xa commit"])
def test_cancelled_commit_stays_atomic(bank: Bank, decisions: MemoryLog, drivers: tuple[str, str], point: str) -> None:
    """No connection that is still in use returns to its pool."""

    async def main() -> str:
        shop = AsyncShop(bank, decisions, drivers)

        async def works() -> None:
            async with shop.session() as session, shop.coordinator.transaction() as tx:
                await async_transfer(await tx.enlist(session))

        task = asyncio.create_task(works())

        def cancels(when: str, at: str) -> None:
            if (when, at) == ("before", point):
                # Cancel only once, so that the cleanup can run.
                shop.inject = lambda when, at: None
                task.cancel()

        shop.inject = cancels
        with suppress(asyncio.CancelledError):
            await task
        shop.inject = lambda when, at: None
        while shop.coordinator._tasks:
            await asyncio.wait(shop.coordinator._tasks)
        await asyncio.to_thread(until, lambda: not bank.active_branches(), "no session can still prepare")
        await shop.coordinator.sweep()
        await shop.assert_clean()
        # An abort is recorded if a branch was left to recovery. A branch that recovery did not find has no token.
        ends = {
            (
                record.decision,
                await shop.coordinator.executor.run(
                    call("outcome", shop.coordinator.engine.participants[branch.participant].outcome, branch)
                ),
            )
            for record in stored_records(shop.coordinator)
            for branch in record.branches
            if record.decision is Decision.COMMIT or branch.token or branch.participant == "stock"
        }
        await shop.close()
        assert ends <= {(Decision.COMMIT, Outcome.COMMITTED)} or ends <= {(Decision.ABORT, Outcome.ABORTED)}
        return "committed" if (Decision.COMMIT, Outcome.COMMITTED) in ends else "aborted"

    found = asyncio.run(main())
    bank.check(moved=7 if found == "committed" else 0)


@pytest.mark.parametrize("database", ["orders", "stock"])
def test_a_connection_runs_nothing_after_its_rollback_until_the_block_ends(shop: Shop, database: str) -> None:
    with getattr(shop, database).execution_options(isolation_level="AUTOCOMMIT").connect() as connection:

        def work(tx: Transaction) -> None:
            tx.enlist(connection).rollback()
            connection.execute(text(OUT))

        shop.fails(AbortedError, "ended separately", work)
        assert connection.scalar(text("select 1")) == 1
    shop.bank.check(moved=0)


def test_a_session_runs_nothing_after_its_rollback(shop: Shop) -> None:
    def work(tx: Transaction) -> None:
        session = tx.enlist(sessionmaker(shop.orders))
        session.execute(text("select 1"))
        session.rollback()
        for _ in range(2):
            with suppress(AbortedError):
                session.execute(text(OUT))
        session.commit()

    shop.fails(AbortedError, "ended separately", work)
    shop.bank.check(moved=0)


def test_a_rollback_does_not_hide_a_stray_commit(shop: Shop) -> None:
    def work(tx: Transaction) -> None:
        session = tx.enlist(sessionmaker(shop.orders.execution_options(isolation_level="REPEATABLE READ")))
        session.execute(text("commit"))
        session.rollback()

    shop.fails(transactions.HeuristicOutcomeError, "orders committed on its own connection", work)


def test_only_connections_can_be_prepared_separately(shop: Shop) -> None:
    with shop.coordinator.transaction() as tx:
        tx.enlist(shop.orders).execute(text(OUT))
        tx.enlist(shop.stock).execute(text(IN))
        tx.prepare()
    with shop.session() as session, shop.coordinator.transaction() as tx:
        tx.enlist(session)
        with pytest.raises(UsageError, match="cannot be prepared separately"):
            tx.prepare()
    shop.bank.check(moved=7)


@pytest.mark.parametrize("moment", ["after_flush", "before_commit"])
def test_a_change_that_a_listener_makes_in_an_earlier_session_is_not_lost(shop: Shop, moment: str) -> None:
    def work(tx: Transaction) -> None:
        audit, business = tx.enlist(sessionmaker(shop.stock)), tx.enlist(sessionmaker(shop.orders))
        account = audit.get(In, 1)
        event.listen(business, moment, lambda *_: setattr(account, "balance", START + 7))
        business.get(Out, 1).balance -= 7

    shop.fails(AbortedError, "after its last flush", work)
    shop.bank.check(moved=0)


def test_after_commit_of_a_session_without_a_connection_waits_for_the_decision(shop: Shop) -> None:
    called: list[Session] = []

    def work(tx: Transaction) -> None:
        tx.enlist(session)
        with suppress(psycopg.Error):
            tx.enlist("orders").execute(DIVISION)

    with shop.session() as session:
        event.listen(session, "after_commit", called.append)
        shop.fails(AbortedError, "orders", work)
        assert not called
        assert session.get(Out, 1) is not None
