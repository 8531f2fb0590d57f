"""Tests of SQLAlchemy as applications use it: with outages, with earlier reads, and with its URLs."""

import asyncio
import importlib.util
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import Engine, create_engine, event, exc, make_url, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker
from tests.libraries.support.bank import START, TRANSACTION_TIMEOUT, Bank, until
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support.databases import XaDatabase
from tests.support.processes import free_ports

from quorate import transactions
from quorate.errors import UsageError
from quorate.transactions import AbortedError, ConnectionBrokenError, MariaDB, MySQL, Postgres
from quorate.transactions.sync import Coordinator

pytestmark = pytest.mark.slow

ASYNCHRONOUS = ["asyncpg", "psycopg_async", "aiomysql", "asyncmy"]
BLOCKING = ["psycopg", "pymysql", *(["mysqldb"] if importlib.util.find_spec("MySQLdb") else [])]
UPDATE = text("update accounts set balance = balance where id = 1")
POOL = 3


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "accounts"
    id: Mapped[int] = mapped_column(primary_key=True)
    balance: Mapped[int]


def url_of(bank: Bank, driver: str) -> str:
    if "my" in driver:
        return bank.mariadb.url.replace("pymysql", driver)
    return bank.postgres.url.replace("psycopg", driver)


def close_all_connections(bank: Bank) -> None:
    """Do what a restart does to the clients, which is much faster than one."""
    others = "from pg_stat_activity where backend_type = 'client backend' and pid <> pg_backend_pid()"
    until(lambda: not bank.pg_run(f"select pg_terminate_backend(pid) {others}"), "PostgreSQL has no clients")
    bank.roll_back_all()


@pytest.fixture
def coordinator(bank: Bank, decisions: MemoryLog) -> Iterator[Coordinator]:
    participants = [Postgres("orders", url_of(bank, "asyncpg")), XaDatabase("stock", make_url(bank.mariadb.url))]
    with Coordinator(decisions, participants, sweep_every=None, timeout=TRANSACTION_TIMEOUT) as made:
        yield made


@pytest.fixture(params=["psycopg", "pymysql"])
def engine(request: pytest.FixtureRequest, bank: Bank) -> Iterator[Engine]:
    made = create_engine(url_of(bank, request.param))
    yield made
    made.dispose()


# ---- Outages


@pytest.mark.parametrize("fault", ["restart", "overload"])
@pytest.mark.parametrize("driver", ASYNCHRONOUS)
def test_async_pool_recovers_after_one_failure(bank: Bank, decisions: MemoryLog, driver: str, fault: str) -> None:
    async def run() -> None:
        engine = create_async_engine(url_of(bank, driver))
        cancelled: list[asyncio.Task[None]] = []

        def watch(when: str, point: str) -> None:
            if cancelled and when == "before" and point.endswith(": begin"):
                # The request gives up while its statement is in flight.
                asyncio.get_running_loop().call_soon(cancelled.pop().cancel)

        coordinator = transactions.Coordinator(
            decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT, watch=watch
        )

        async def request() -> None:
            async with coordinator.transaction() as tx:
                await (await tx.enlist(async_sessionmaker(engine))).execute(UPDATE)

        async with coordinator:
            await asyncio.gather(*[request() for _ in range(POOL)])
            if fault == "restart":
                await asyncio.to_thread(close_all_connections, bank)
                with pytest.raises(ConnectionBrokenError):
                    await request()
            else:
                cancelled.append(asyncio.create_task(request()))
                with pytest.raises(asyncio.CancelledError):
                    await cancelled[0]
            for _ in range(POOL + 1):
                await request()
        await engine.dispose()

    asyncio.run(run())


@pytest.mark.parametrize("driver", BLOCKING)
def test_blocking_pool_recovers_after_one_failure(bank: Bank, coordinator: Coordinator, driver: str) -> None:
    engine = create_engine(url_of(bank, driver))

    def request() -> None:
        with coordinator.transaction() as tx:
            tx.enlist(engine).execute(UPDATE)

    for connection in [engine.connect() for _ in range(POOL)]:
        connection.close()
    request()
    close_all_connections(bank)
    with pytest.raises(ConnectionBrokenError):
        request()
    for _ in range(POOL + 1):
        request()
    engine.dispose()


@pytest.mark.parametrize("driver", ASYNCHRONOUS)
def test_database_that_is_down_raises_our_error(bank: Bank, decisions: MemoryLog, driver: str) -> None:
    (port,) = free_ports(1)
    engine = create_async_engine(make_url(url_of(bank, driver)).set(port=port, password="secret"))

    async def run() -> None:
        async with transactions.Coordinator(decisions, sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
            with pytest.raises(ConnectionBrokenError, match=rf"\*@127.0.0.1:{port}/"):
                await coordinator.transaction().enlist(engine)
            tx = coordinator.transaction()
            (await tx.enlist(async_sessionmaker(engine))).add(Account(id=100, balance=0))
            with pytest.raises((OSError, exc.OperationalError)):
                await tx.commit()
            assert tx.state == "aborted"

    asyncio.run(run())


def test_exhausted_pool_raises_our_error(bank: Bank, coordinator: Coordinator) -> None:
    engine = create_engine(bank.postgres.url, pool_size=1, max_overflow=0, pool_timeout=0)
    with engine.connect(), pytest.raises(ConnectionBrokenError, match="QueuePool"), coordinator.transaction() as tx:
        tx.enlist(engine)
    engine.dispose()


# ---- Sessions


def test_objects_keep_their_values_after_the_block(coordinator: Coordinator, engine: Engine) -> None:
    account = Account(id=100, balance=0)
    with coordinator.transaction() as tx:
        tx.enlist(sessionmaker(engine)).add(account)
    assert (account.id, account.balance) == (100, 0)


def test_closing_a_session_with_unflushed_objects_aborts(coordinator: Coordinator, engine: Engine) -> None:
    tx = coordinator.transaction()
    with tx.enlist(Session(engine)) as session:
        session.add(Account(id=100, balance=0))
    with pytest.raises(AbortedError, match="ended separately"):
        tx.commit()


@pytest.mark.parametrize("engine", ["psycopg"], indirect=True)
@pytest.mark.parametrize("commits", [False, True])
def test_session_that_has_read_is_enlisted(bank: Bank, coordinator: Coordinator, engine: Engine, commits: bool) -> None:
    with Session(engine) as session:
        account = session.get_one(Account, 1)
        account.balance -= 7
        with suppress(ZeroDivisionError), coordinator.transaction() as tx:
            tx.enlist(session)
            assert "balance" in vars(account)
            session.flush()
            with tx.enlist("stock").cursor() as cursor:
                cursor.execute(f"update accounts set balance = {START + 7} where id = 1")
            if not commits:
                raise ZeroDivisionError
    bank.check(moved=7 if commits else 0)


@pytest.mark.parametrize("work", ["write", "row lock", "other lock", "serializable", "begin", "savepoint"])
def test_session_that_has_done_more_is_refused(bank: Bank, coordinator: Coordinator, engine: Engine, work: str) -> None:
    lock = "pg_advisory_xact_lock(1)" if engine.name == "postgresql" else "get_lock('mine', 0)"
    with Session(engine) as session:
        steps: dict[str, Any] = {
            "write": lambda: session.execute(text("update accounts set balance = 0")),
            "row lock": lambda: session.get(Account, 1, with_for_update=True),
            "other lock": lambda: session.execute(text(f"select {lock}")),
            "serializable": lambda: session.connection(execution_options={"isolation_level": "SERIALIZABLE"}),
            "begin": session.begin,
            "savepoint": session.begin_nested,
        }
        steps[work]()
        session.get(Account, 2)
        with pytest.raises(UsageError, match="the Session is in a transaction already"):
            coordinator.transaction().enlist(session)
    bank.check(moved=0)


@pytest.mark.parametrize("setting", ["role pg_monitor", "search_path = tenant", "listener"])
def test_local_settings_are_not_dropped(bank: Bank, coordinator: Coordinator, engine: Engine, setting: str) -> None:
    with Session(engine) as session:
        if setting == "listener" or engine.name != "postgresql":
            event.listen(session, "after_begin", lambda *arguments: None)
            session.get(Account, 1)
        else:
            session.execute(text(f"set local {setting}"))
        with pytest.raises(UsageError, match=r"for the branch|to the branch"), coordinator.transaction() as tx:
            tx.enlist(session)


@pytest.mark.parametrize("engine", ["pymysql"], indirect=True)
def test_mysql_session_that_is_in_use_is_refused(bank: Bank, coordinator: Coordinator, engine: Engine) -> None:
    """Nothing would show this write, which enlisting the session would have to commit."""
    with Session(engine) as session:
        session.connection().connection.cursor().execute("update accounts set balance = 0")
        with pytest.raises(UsageError, match="may hold writes"):
            coordinator.transaction().enlist(session)
    bank.check(moved=0)


# ---- URLs


@pytest.mark.filterwarnings("error")
def test_urls_are_converted() -> None:
    url = "postgresql+asyncpg://app:p%40s/s@db1:5433/shop?ssl=verify-full&prepared_statement_cache_size=0"
    expected = {"user": "app", "password": "p@s/s", "host": "db1", "port": "5433", "dbname": "shop"}
    for address in (url, make_url(url)):
        assert conninfo_to_dict(Postgres("orders", address).conninfo) == {**expected, "sslmode": "verify-full"}
    several = conninfo_to_dict(Postgres("orders", "postgresql+psycopg://app@/shop?host=a:1&host=b:2").conninfo)
    assert (several["host"], several["port"], several["target_session_attrs"]) == ("a,b", "1,2", "read-write")
    stock = MySQL("stock", "mysql+asyncmy://app:p%40s@db2:3307/shop?ssl_ca=ca.pem&ssl_verify_cert=true", user="other")
    assert stock.parameters == {
        "database": "shop", "host": "db2", "port": 3307, "user": "other", "password": "p@s", "ssl_ca": "ca.pem",
        "ssl_verify_cert": True,
    }  # fmt: skip


@pytest.mark.parametrize(
    "rest",
    [
        "app@server:secret@db/shop",
        "app@project.iam@db/shop",
        "app:12/34?5#@db/shop",
        "app:100%@db/my shop",
        "app:secret@db/shop?{text}=set+@a=1",
        "app:secret@db/shop?{text}=a&{switch}=",
    ],
)
def test_text_of_a_url_is_read_as_sqlalchemy_reads_it(rest: str) -> None:
    url = "postgresql+psycopg://" + rest.format(text="application_name", switch="sslmode")
    assert conninfo_to_dict(Postgres("orders", url).conninfo) == conninfo_to_dict(
        Postgres("orders", make_url(url)).conninfo
    )
    for scheme in "mysql", "mysql+pymysql":
        url = f"{scheme}://" + rest.format(text="init_command", switch="ssl_disabled")
        assert MySQL("stock", url).parameters == MySQL("stock", make_url(url)).parameters


def test_participant_keeps_the_client_encoding() -> None:
    conninfo = Postgres("orders", "postgresql+psycopg://db/shop?client_encoding=utf8").conninfo
    assert conninfo_to_dict(conninfo)["client_encoding"] == "utf8"


@pytest.mark.parametrize(
    ("kind", "url", "message"),
    [
        (Postgres, "mysql+pymysql://app:secret@db/shop", "is for mysql, expected postgresql"),
        (Postgres, "postgresql+asyncpg://app:secret/shop", "URL is invalid"),
        (MariaDB, "mariadb+pymysql://app:secret@db", "no database is named"),
        (MariaDB, "mysql://app:secret@db/shop?ssl_crl=x", "has the option ssl_crl"),
    ],
)
def test_invalid_url_is_refused_without_its_password(kind: Any, url: str, message: str) -> None:
    with pytest.raises(UsageError, match=message) as raised:
        kind("orders", url)
    assert "secret" not in str(raised.value)
