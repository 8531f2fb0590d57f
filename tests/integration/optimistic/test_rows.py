"""``update`` on rows, through every driver and ORM."""

import asyncio
import inspect
import sqlite3
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import aiomysql  # type: ignore[import-untyped]
import asyncpg
import psycopg
import psycopg2
import pymysql
import pytest
from sqlalchemy import JSON, Engine, NullPool, create_engine, event, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, declarative_base, mapped_column
from sqlalchemy.orm.exc import StaleDataError
from tests.integration.optimistic.deadlock import swallow_a_deadlock
from tests.support import databases
from tests.support.limits import TIMEOUT_S

from quorate import optimistic, outbox
from quorate.errors import UsageError
from quorate.testing import Cluster, PostgresService

pytestmark = pytest.mark.slow

SQLALCHEMY = ["core", "core-aio", "orm", "orm-aio"]
PSYCOPG = ["psycopg", "psycopg-auto", "psycopg-aio", "psycopg2", "psycopg2-auto"]
POSTGRESQL = [f"postgresql-{name}" for name in (*PSYCOPG, "asyncpg", *SQLALCHEMY)]
MYSQL = [f"mysql-{name}" for name in ("pymysql", "pymysql-auto", "aiomysql", *SQLALCHEMY)]
ALL = [*POSTGRESQL, *MYSQL, *(f"sqlite-{name}" for name in ("sqlite3", *SQLALCHEMY))]
ASYNC_DRIVERS = {"postgresql": "asyncpg", "mysql": "aiomysql", "sqlite": "aiosqlite"}
UNCHANGED = (10, 1, 0)


class Base(DeclarativeBase):
    pass


class Stock(Base):
    __tablename__ = "stock"
    id: Mapped[int] = mapped_column(primary_key=True)
    units: Mapped[int]
    version: Mapped[int] = mapped_column(nullable=True)
    __mapper_args__ = {"version_id_col": version}  # noqa: RUF012


class Cart(Base):
    __tablename__ = "carts"
    id: Mapped[int] = mapped_column(primary_key=True)
    content: Mapped[Any] = mapped_column(JSON)
    version: Mapped[int] = mapped_column()
    __mapper_args__ = {"version_id_col": version}  # noqa: RUF012


def with_tables(url: str, *setup: str) -> Iterator[Engine]:
    engine = create_engine(url, isolation_level="AUTOCOMMIT")
    Base.metadata.create_all(engine)
    with engine.connect() as connection:
        for statement in (*setup, *outbox.ddl(engine.name)):
            connection.exec_driver_sql(statement).close()
    yield engine
    engine.dispose()


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresService]:
    if reason := databases.why_no_postgres():
        pytest.skip(reason)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", databases.path_with_postgres())
        with Cluster(postgres=1) as cluster:
            yield cluster.postgres


@pytest.fixture(scope="module")
def postgresql(server: PostgresService) -> Iterator[Engine]:
    deferred = "alter table stock add unique (units) initially deferred"
    yield from with_tables(server.url.replace("://", "+psycopg://"), deferred)


@pytest.fixture(scope="module")
def mysql(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Engine]:
    if reason := databases.why_no_mariadb():
        pytest.skip(reason)
    with databases.MariaDB(tmp_path_factory.mktemp("mariadb") / "server") as mariadb:
        yield from with_tables(f"mysql+pymysql://tester@127.0.0.1:{mariadb.port}/test")


@pytest.fixture(scope="module")
def sqlite(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Engine]:
    yield from with_tables(f"sqlite:///{tmp_path_factory.mktemp('sqlite')}/shop.db", "pragma journal_mode = wal")


class Shop:
    """A row with ten units, the connection under test, and a rival in autocommit mode."""

    def __init__(self, rival: Engine, client: str, runner: asyncio.Runner) -> None:
        self.rival, self.client, self.runner = rival, client, runner
        self.sql("delete from stock", "delete from quorate_outbox", "insert into stock values (1, 10, 1)")
        self.engine = create_engine(rival.url, poolclass=NullPool)
        async_url = rival.url.set(drivername=f"{rival.name}+{ASYNC_DRIVERS[rival.name]}")
        self.async_engine = create_async_engine(async_url, poolclass=NullPool)
        self.connection = self.wait(self._connect())
        self.row: Any = (
            optimistic.SqlAlchemyRow(self.connection, Stock, 1)
            if "orm" in client
            else optimistic.Row(self.connection, "stock", {"id": 1})
        )

    def _connect(self) -> Any:
        url, autocommit = self.rival.url, self.client.endswith("-auto")
        dsn = url.set(drivername="postgresql").render_as_string(hide_password=False)
        login: Any = {"host": url.host, "port": url.port, "user": url.username, "autocommit": autocommit}
        ways: dict[str, Callable[[], Any]] = {
            "psycopg": lambda: psycopg.connect(dsn, autocommit=autocommit),
            "psycopg-aio": lambda: psycopg.AsyncConnection.connect(dsn, autocommit=autocommit),
            "psycopg2": lambda: psycopg2.connect(dsn),
            "asyncpg": lambda: asyncpg.connect(dsn),
            "pymysql": lambda: pymysql.connect(database="test", **login),
            "aiomysql": lambda: aiomysql.connect(db="test", **login),
            "sqlite3": lambda: sqlite3.connect(str(url.database)),
            "core": self.engine.connect,
            "core-aio": self.async_engine.connect,
            "orm": lambda: Session(self.engine),
            "orm-aio": lambda: AsyncSession(self.async_engine),
        }
        connection = ways[self.client.removesuffix("-auto")]()
        if self.client == "psycopg2-auto":
            connection.autocommit = True
        return connection

    def wait(self, result: Any) -> Any:
        return self.runner.get_loop().run_until_complete(result) if inspect.isawaitable(result) else result

    def sql(self, *statements: str) -> None:
        with self.rival.connect() as connection:
            for statement in statements:
                connection.exec_driver_sql(statement)

    def state(self) -> tuple[int, ...]:
        """Return the units, the version and the number of events."""
        query = "select units, version, (select count(*) from quorate_outbox) from stock where id = 1"
        with self.rival.connect() as connection:
            return tuple(connection.exec_driver_sql(query).one())

    def read(self) -> Any:
        return self.wait(optimistic.aread(self.row)) if self.row.is_async else optimistic.read(self.row)

    def update(self, change: Callable[[Any], Any], version: str | None = None) -> Any:
        """Apply a change, and add an event in the same attempt."""

        def with_event(value: Any) -> Any:
            result = change(value)
            outbox.add(self.connection, "stock", 1, "sold", {})
            return result

        async def with_async_event(value: Any) -> Any:
            result = change(value)
            await outbox.add_async(self.connection, "stock", 1, "sold", {})
            return result

        if self.row.is_async:
            return self.wait(optimistic.aupdate(self.row, with_async_event, version=version))
        return optimistic.update(self.row, with_event, version=version)

    def sell_after_rival(self, value: Any) -> Any:
        self.sql("update stock set units = 5, version = 2 where version = 1")
        return sell(value)


def sell(value: Any) -> Any:
    if isinstance(value, dict):
        return {"units": value["units"] - 1}
    value.units -= 1
    return value


@pytest.fixture
def shop(request: pytest.FixtureRequest) -> Iterator[Shop]:
    database, _, client = request.param.partition("-")
    with asyncio.Runner() as runner:
        made = Shop(request.getfixturevalue(database), client, runner)
        yield made
        made.wait(made.connection.close())


def clients(*names: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("shop", names, indirect=True)


@clients(*ALL)
def test_a_conflict_rolls_the_whole_attempt_back(shop: Shop) -> None:
    with pytest.raises(optimistic.VersionMismatchError, match="'2', expected '1'"):
        shop.update(shop.sell_after_rival, version=shop.read().version)
    assert shop.state() == (5, 2, 0)
    shop.sql("update stock set units = 10, version = 1")
    assert shop.update(shop.sell_after_rival).version == "3"
    assert shop.state() == (4, 3, 1)
    # The event depends on the row even if no column changes.
    assert shop.update(lambda value: value, version="3").version == "4"


@clients(*ALL)
def test_misuse_gets_a_clear_error(shop: Shop) -> None:
    def nested(_value: Any) -> Any:
        return update(shop.row, sell)

    update: Any = optimistic.aupdate if shop.row.is_async else optimistic.update
    other: Any = optimistic.update if shop.row.is_async else optimistic.aupdate
    with pytest.raises(UsageError, match="inside a transaction"):
        shop.wait(update(shop.row, nested))
    with pytest.raises(UsageError, match="the client of"):
        shop.wait(other(shop.row, sell))
    with pytest.raises(UsageError, match="change returned"):
        shop.update(lambda value: None if isinstance(value, dict) else {"units": 0})
    assert shop.state() == UNCHANGED
    shop.sql("update stock set version = null")
    with pytest.raises(UsageError, match="is NULL"):
        shop.update(sell)
    shop.sql("delete from stock")
    with pytest.raises(optimistic.MissingValueError):
        shop.update(sell)


@clients(*POSTGRESQL)
def test_a_commit_is_repeated_only_after_a_conflict(shop: Shop, server: PostgresService) -> None:
    with server.faults.error("COMMIT", "serialization_failure", table="stock"):
        shop.update(sell)
    shop.sql("insert into stock values (2, 8, 1)")
    with pytest.raises(Exception, match="unique constraint"):
        shop.update(sell)
    shop.sql("delete from stock where id = 2")
    with server.faults.drop_response("COMMIT", table="stock"), pytest.raises(optimistic.OutcomeUnknownError):
        shop.update(sell)
    assert shop.state() == (8, 3, 2)


@clients("postgresql-psycopg-auto")
def test_a_lost_response_before_the_commit_is_a_failure(shop: Shop, server: PostgresService) -> None:
    with server.faults.drop_response("UPDATE"), pytest.raises(psycopg.OperationalError):
        shop.update(sell)
    assert shop.state() == UNCHANGED


@clients("postgresql-psycopg-aio", "postgresql-asyncpg", "postgresql-orm-aio", "mysql-aiomysql")
def test_cancellation_rolls_back(shop: Shop) -> None:
    async def canceled(_value: Any) -> None:
        await outbox.add_async(shop.connection, "stock", 1, "sold", {})
        task.cancel()
        await asyncio.Event().wait()

    task: Any = shop.runner.get_loop().create_task(optimistic.aupdate(shop.row, canceled))
    with pytest.raises(asyncio.CancelledError):
        shop.wait(task)
    shop.update(sell)
    assert shop.state() == (9, 2, 1)


@clients("postgresql-psycopg-aio-auto", "postgresql-asyncpg")
def test_cancellation_during_begin_leaves_no_transaction(shop: Shop) -> None:
    async def cancel_at_once() -> None:
        task = asyncio.create_task(optimistic.aupdate(shop.row, lambda _: asyncio.Event().wait()))
        await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait([task])
        assert task.cancelled()

    shop.wait(cancel_at_once())
    if shop.client == "asyncpg":
        assert shop.connection.is_closed()
    else:
        assert shop.update(sell).version == "2"


@clients("postgresql-psycopg")
def test_threads_cannot_use_a_connection_at_once(shop: Shop) -> None:
    def change(value: Any) -> Any:
        shop.read()
        for call in (shop.read, lambda: shop.update(sell)):
            with pytest.raises(UsageError, match="another thread"):
                other.submit(call).result()
        return sell(value)

    with ThreadPoolExecutor(1) as other:
        shop.update(change)
        other.submit(shop.update, sell).result()
    assert shop.state() == (8, 3, 2)


@clients("sqlite-sqlite3")
def test_what_cannot_be_updated_safely_is_refused(shop: Shop) -> None:
    shop.sql("insert into stock values (2, 10, 1)")
    refused: dict[str, Any] = {
        "several rows": optimistic.Row(shop.engine, "stock", {"units": 10}),
        "no column revision": optimistic.Row(shop.engine, "stock", {"id": 1}, version_column="revision"),
        "not a name": optimistic.Row(shop.engine, "stock", {"`id": 1}),
        "AUTOCOMMIT": optimistic.Row(shop.rival, "stock", {"id": 1}),
        "level AUTOCOMMIT": optimistic.SqlAlchemyRow(Session(shop.rival), Stock, 1),
    }
    for message, row in refused.items():
        with pytest.raises(UsageError, match=message):
            optimistic.update(row, sell)
    with pytest.raises(UsageError, match="change is async"):
        optimistic.update(shop.row, lambda _: asyncio.sleep(0))
    unversioned = type("Plain", (declarative_base(),), {"__table__": Stock.__table__})
    with pytest.raises(UsageError, match="version_id_col"):
        optimistic.SqlAlchemyRow(Session(), unversioned, 1)
    assert shop.state() == UNCHANGED


@clients("postgresql-core")
def test_tasks_share_an_engine_or_a_sessionmaker(shop: Shop) -> None:
    rows: list[Any] = [
        optimistic.Row(shop.async_engine, "public.stock", {"id": 1}),
        optimistic.SqlAlchemyRow(async_sessionmaker(shop.async_engine), Stock, 1),
    ]
    patient = optimistic.Retry(deadline=120)
    shop.wait(asyncio.gather(*(optimistic.aupdate(row, sell, retry=patient) for row in rows * 2)))
    assert shop.state() == (6, 5, 0)


@clients("sqlite-orm")
def test_a_conflict_after_the_commit_is_not_retried(shop: Shop) -> None:
    def conflict(_session: Session) -> None:
        raise StaleDataError

    event.listen(shop.connection, "after_commit", conflict)
    with pytest.raises(StaleDataError):
        shop.update(sell)
    assert shop.state() == (9, 2, 1)


@clients("sqlite-orm")
def test_json_that_is_modified_in_place_is_written(shop: Shop) -> None:
    shop.sql("""insert into carts values (1, '{"items": []}', 1)""")
    row = optimistic.SqlAlchemyRow(shop.connection, Cart, 1)
    optimistic.update(row, lambda cart: cart.content["items"].append("tea"))
    assert optimistic.read(row).value.content == {"items": ["tea"]}


@clients("postgresql-orm")
@pytest.mark.parametrize("sold_in_savepoint", [0, 1])
def test_an_instance_that_is_loaded_again_hides_no_conflict(shop: Shop, sold_in_savepoint: int) -> None:
    def change(stock: Stock) -> None:
        units = stock.units
        with suppress(DBAPIError), shop.connection.begin_nested():
            stock.units -= sold_in_savepoint
            shop.connection.flush()
            shop.connection.execute(text("select 1 / 0"))
        shop.sql("update stock set units = 5, version = 2 where version = 1")
        stock.units = units - 1

    shop.update(change)
    assert shop.state() == (4, 3, 1)


@clients("postgresql-orm")
@pytest.mark.parametrize("rolls_back", [False, True])
def test_a_swallowed_error_is_no_success(shop: Shop, rolls_back: bool) -> None:
    def change(stock: Stock) -> None:
        sell(stock)
        shop.connection.flush()
        with suppress(DBAPIError):
            shop.connection.execute(text("select 1 / 0"))
        if rolls_back:
            shop.connection.rollback()

    with pytest.raises(UsageError, match="ended early"):
        optimistic.update(shop.row, change)
    assert shop.state() == UNCHANGED


@clients("mysql-pymysql", "mysql-pymysql-auto", "mysql-core", "mysql-orm")
def test_a_swallowed_deadlock_is_no_success(shop: Shop) -> None:
    def execute(sql: str) -> None:
        if "pymysql" in shop.client:
            shop.connection.query(sql)
        else:
            shop.connection.execute(text(sql))

    def change(value: Any) -> Any:
        outbox.add(shop.connection, "stock", 1, "sold", {})
        swallow_a_deadlock(shop.rival, execute)
        return sell(value)

    with pytest.raises(UsageError, match="ended early"):
        optimistic.update(shop.row, change)
    assert shop.state() == UNCHANGED


@clients(*(name for name in ALL if not any(part in name for part in ("aio", "asyncpg", "psycopg2-auto"))))
@pytest.mark.parametrize("ending", ["commit", "rollback"])
def test_a_change_that_ends_the_transaction_is_not_repeated(shop: Shop, ending: str) -> None:
    def change(value: Any) -> Any:
        outbox.add(shop.connection, "stock", 1, "sold", {})
        getattr(shop.connection, ending)()
        return shop.sell_after_rival(value) if ending == "commit" else sell(value)

    with pytest.raises(UsageError, match="ended early"):
        optimistic.update(shop.row, change)
    assert shop.state() == ((5, 2, 1) if ending == "commit" else UNCHANGED)


@clients("sqlite-core", "sqlite-orm")
def test_a_savepoint_of_change_commits_nothing(shop: Shop) -> None:
    def change(value: Any) -> Any:
        shop.sql("update stock set units = 5, version = 2 where version = 1")
        with shop.connection.begin_nested():
            outbox.add(shop.connection, "stock", 1, "sold", {})
        return sell(value)

    optimistic.update(shop.row, change)
    assert shop.state() == (4, 3, 1)


@clients("postgresql-orm")
def test_an_error_that_a_listener_swallows_is_no_success(shop: Shop) -> None:
    @event.listens_for(shop.connection, "after_flush")
    def audit(session: Session, _context: object) -> None:
        with suppress(DBAPIError):
            session.execute(text("select 1 / 0"))

    with pytest.raises(UsageError, match="ended early"):
        optimistic.update(shop.row, sell)
    assert shop.state() == UNCHANGED


@clients("postgresql-orm")
def test_a_session_cannot_use_a_second_database(shop: Shop, sqlite: Engine) -> None:
    """The commits would be separate, so a conflict in the second would repeat the first."""
    with Session(binds={Stock: shop.engine, Cart: sqlite}) as session, pytest.raises(UsageError, match="second conn"):
        optimistic.update(optimistic.SqlAlchemyRow(session, Stock, 1), lambda _: session.add(Cart(id=9, content=[])))
    assert shop.state() == UNCHANGED


@clients("postgresql-core")
def test_a_session_does_not_hide_the_transaction_of_its_connection(shop: Shop) -> None:
    with shop.connection.begin():
        outbox.add(shop.connection, "stock", 1, "counted", {})
        with pytest.raises(UsageError, match="inside a transaction"):
            optimistic.update(optimistic.SqlAlchemyRow(Session(shop.connection), Stock, 1), shop.sell_after_rival)
        session = Session(shop.connection, join_transaction_mode="create_savepoint")
        optimistic.update(optimistic.SqlAlchemyRow(session, Stock, 1), shop.sell_after_rival)
    assert shop.state() == (4, 3, 1)


@clients("mysql-core")
def test_a_deadlock_in_a_savepoint_is_retried(shop: Shop) -> None:
    shop.sql("insert into stock values (2, 10, 1)")
    locked = {1: threading.Event(), 2: threading.Event()}
    take = text("update stock set units = units - 1 where id = :id")

    @optimistic.retry(deadline=120)
    def take_both(first: int, second: int) -> None:
        with Session(shop.engine) as session, session.begin(), session.begin_nested():
            session.execute(take, {"id": first})
            locked[first].set()
            assert locked[second].wait(TIMEOUT_S)
            session.execute(take, {"id": second})

    with ThreadPoolExecutor(2) as threads:
        list(threads.map(take_both, (1, 2), (2, 1)))
    assert shop.state() == (8, 1, 0)


@clients("postgresql-core", "mysql-core")
def test_django(shop: Shop) -> None:
    url = shop.rival.url.render_as_string(hide_password=False)
    command = [sys.executable, "-m", "tests.integration.optimistic.django_rows", url]
    subprocess.run(command, cwd=Path(__file__).parents[3], check=True, timeout=TIMEOUT_S)
    assert shop.state() == (3, 5, 2)


@clients("postgresql-core")
def test_the_guide_books_a_seat_once(shop: Shop) -> None:
    page = (Path(__file__).parents[3] / "docs/guides/optimistic.md").read_text()
    names: dict[str, Any] = {"Base": declarative_base(), "engine": shop.engine, "Taken": KeyError}
    exec(page.split("```")[1].removeprefix("python"), names)
    names["Base"].metadata.create_all(shop.engine)
    shop.sql("insert into seats (name, version) values ('1A', 1)")
    # Bob books between Ann's read and her write.
    event.listen(names["Seat"], "before_update", lambda *_: names["book"]("1A", "Bob"), once=True)
    with pytest.raises(KeyError):
        names["book"]("1A", "Ann")
