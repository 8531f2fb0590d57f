"""``update`` on rows, through every driver and ORM."""

import asyncio
import inspect
import json
import sqlite3
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, closing, contextmanager, suppress
from contextvars import Context
from pathlib import Path
from types import NoneType
from typing import Any

import aiomysql  # type: ignore[import-untyped]
import asyncpg
import psycopg
import psycopg2
import pymysql
import pytest
from sqlalchemy import JSON, Engine, NullPool, create_engine, event, text
from sqlalchemy import update as update_rows
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, declarative_base, mapped_column, sessionmaker
from sqlalchemy.orm.exc import StaleDataError
from tests.libraries.integration.optimistic.deadlock import swallow_a_deadlock
from tests.support import databases, snippets
from tests.support.limits import TIMEOUT_S

from quorate import optimistic, outbox
from quorate.errors import UsageError
from quorate.runtime.coroutines import enter, resolved
from quorate.testing import Cluster, PostgresService

pytestmark = pytest.mark.slow

SQLALCHEMY = ["core", "core-aio", "orm", "orm-aio"]
PSYCOPG = ["psycopg", "psycopg-auto", "psycopg-aio", "psycopg-aio-auto", "psycopg2", "psycopg2-auto"]
POSTGRESQL = [f"postgresql-{name}" for name in (*PSYCOPG, "asyncpg", *SQLALCHEMY)]
MYSQL = [f"mysql-{name}" for name in ("pymysql", "pymysql-auto", "aiomysql", "aiomysql-auto", *SQLALCHEMY)]
ALL = [*POSTGRESQL, *MYSQL, *(f"sqlite-{name}" for name in ("sqlite3", "sqlite3-auto", *SQLALCHEMY))]
AUTOCOMMIT = [name for name in ALL if name.endswith(("-auto", "asyncpg"))]
OWNED = [name for name in ALL if name in AUTOCOMMIT or name.partition("-")[2] in SQLALCHEMY]
"""The clients with which ``Shop.update`` commits by itself."""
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
        factories = {
            "core": self.engine,
            "core-aio": self.async_engine,
            "orm": sessionmaker(self.engine),
            "orm-aio": async_sessionmaker(self.async_engine),
        }
        self.source = factories.get(client, self.connection)
        self.row = optimistic.Row(self.source, "stock", {"id": 1})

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
            "sqlite3": lambda: sqlite3.connect(str(url.database), isolation_level=None if autocommit else "DEFERRED"),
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
        return self.runner.run(resolved(result)) if inspect.isawaitable(result) else result

    def sql(self, *statements: str) -> None:
        """Run statements as another request would, outside the running attempt."""
        with self.rival.connect() as connection:
            for statement in statements:
                Context().run(connection.exec_driver_sql, statement)

    def state(self) -> tuple[int, ...]:
        """Return the units, the version and the number of events."""
        query = "select units, version, (select count(*) from quorate_outbox) from stock where id = 1"
        with self.rival.connect() as connection:
            return tuple(connection.exec_driver_sql(query).one())

    def read(self) -> Any:
        return self.wait(optimistic.aread(self.row)) if self.row.is_async else optimistic.read(self.row)

    def update(self, change: Callable[[Any], Any], version: str | None = "*") -> Any:
        """Apply a change, and add an event in the same attempt."""

        def with_event(value: Any) -> Any:
            result = change(value)
            outbox.add(value.connection, "stock", 1, "sold", {})
            return result

        async def with_async_event(value: Any) -> Any:
            result = change(value)
            await outbox.aadd(value.connection, "stock", 1, "sold", {})
            return result

        if self.row.is_async:
            return self.wait(optimistic.aupdate(self.row, with_async_event, version=version))
        return optimistic.update(self.row, with_event, version=version)

    def delete(self, version: str | None) -> Any:
        delete: Any = optimistic.adelete if self.row.is_async else optimistic.delete
        return self.wait(delete(self.row, version=version))

    def add_event(self) -> None:
        add: Any = outbox.aadd if self.row.is_async else outbox.add
        self.wait(add(self.connection, "stock", 1, "counted", {}))

    @contextmanager
    def transaction(self) -> Iterator[None]:
        block: Any = optimistic.transaction(self.connection)
        enter, leave = (block.__aenter__, block.__aexit__) if self.row.is_async else (block.__enter__, block.__exit__)
        self.wait(enter())
        outside, self.row = self.row, optimistic.Row(self.connection, "stock", {"id": 1})
        try:
            yield
        except BaseException:
            self.wait(leave(*sys.exc_info()))
            raise
        finally:
            self.row = outside
        self.wait(leave(None, None, None))

    def sell_after_rival(self, value: Any) -> Any:
        self.sql("update stock set units = 5, version = 2 where version = 1")
        return sell(value)


def sell(value: Any) -> Any:
    return {"units": value["units"] - 1}


@pytest.fixture
def shop(request: pytest.FixtureRequest) -> Iterator[Shop]:
    database, _, client = request.param.partition("-")
    with asyncio.Runner() as runner:
        made = Shop(request.getfixturevalue(database), client, runner)
        yield made
        made.wait(made.connection.close())


def clients(*names: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("shop", names, indirect=True)


@clients(*OWNED)
def test_a_conflict_rolls_the_whole_attempt_back(shop: Shop) -> None:
    with pytest.raises(optimistic.VersionMismatchError, match="'2', expected '1'"):
        shop.update(shop.sell_after_rival, version=shop.read().version)
    assert shop.state() == (5, 2, 0)
    shop.sql("update stock set units = 10, version = 1")
    assert shop.update(shop.sell_after_rival).version == "3"
    assert shop.state() == (4, 3, 1)
    # The event depends on the row even if no column changes.
    assert shop.update(lambda value: value, version="3").version == "4"


@clients(*OWNED)
def test_misuse_gets_a_clear_error(shop: Shop) -> None:
    other: Any = optimistic.update if shop.row.is_async else optimistic.aupdate
    with pytest.raises(UsageError, match="the client of"):
        shop.wait(other(shop.row, sell))
    with pytest.raises(UsageError, match="change returned"):
        shop.update(lambda _: None)
    with pytest.raises(optimistic.VersionRequiredError):
        shop.update(sell, version=None)
    with pytest.raises(optimistic.VersionRequiredError):
        shop.delete(None)
    assert shop.state() == UNCHANGED
    shop.sql("update stock set version = null")
    with pytest.raises(UsageError, match="is NULL"):
        shop.update(sell)
    shop.sql("delete from stock")
    with pytest.raises(optimistic.MissingValueError):
        shop.update(sell)


@clients(*(name for name in OWNED if name in POSTGRESQL))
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


@clients("postgresql-psycopg-aio-auto", "postgresql-asyncpg", "postgresql-orm-aio", "mysql-aiomysql-auto")
def test_cancellation_rolls_back(shop: Shop) -> None:
    async def canceled(value: Any) -> None:
        await outbox.aadd(value.connection, "stock", 1, "sold", {})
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
    assert shop.connection.is_closed() if shop.client == "asyncpg" else shop.connection.closed


@clients("postgresql-psycopg-auto")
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


@clients("sqlite-sqlite3-auto")
def test_what_cannot_be_updated_safely_is_refused(shop: Shop) -> None:
    shop.sql("insert into stock values (2, 10, 1)")
    refused: dict[str, Any] = {
        "several rows": optimistic.Row(shop.engine, "stock", {"units": 10}),
        "no column revision": optimistic.Row(shop.engine, "stock", {"id": 1}, version_column="revision"),
        "not a name": optimistic.Row(shop.engine, "stock", {"`id": 1}),
        "AUTOCOMMIT": optimistic.Row(shop.rival, "stock", {"id": 1}),
        "level AUTOCOMMIT": optimistic.Row(sessionmaker(shop.rival), "stock", {"id": 1}),
    }
    for message, row in refused.items():
        with pytest.raises(UsageError, match=message):
            optimistic.update(row, sell)
    with pytest.raises(UsageError, match="change is async"):
        optimistic.update(shop.row, lambda _: asyncio.sleep(0))
    assert shop.state() == UNCHANGED


@clients("postgresql-core")
def test_tasks_share_an_engine_or_a_sessionmaker(shop: Shop) -> None:
    rows: list[Any] = [
        optimistic.Row(shop.async_engine, "public.stock", {"id": 1}),
        optimistic.Row(async_sessionmaker(shop.async_engine), "stock", {"id": 1}),
    ]
    patient = optimistic.Retry(deadline=120)
    shop.wait(asyncio.gather(*(optimistic.aupdate(row, sell, retry=patient) for row in rows * 2)))
    assert shop.state() == (6, 5, 0)


@clients("mysql-pymysql-auto", "mysql-core", "mysql-orm")
def test_a_swallowed_deadlock_is_no_success(shop: Shop) -> None:
    def change(value: Any) -> Any:
        def execute(sql: str) -> None:
            if "pymysql" in shop.client:
                value.connection.query(sql)
            else:
                value.connection.execute(text(sql))

        outbox.add(value.connection, "stock", 1, "sold", {})
        swallow_a_deadlock(shop.rival, execute)
        return sell(value)

    with pytest.raises(UsageError, match="ended early"):
        optimistic.update(shop.row, change)
    assert shop.state() == UNCHANGED


@clients(*(name for name in OWNED if not any(part in name for part in ("aio", "asyncpg", "-psycopg"))))
@pytest.mark.parametrize("ending", ["commit", "rollback"])
def test_a_change_that_ends_the_transaction_is_not_repeated(shop: Shop, ending: str) -> None:
    def change(value: Any) -> Any:
        outbox.add(value.connection, "stock", 1, "sold", {})
        getattr(value.connection, ending)()
        return shop.sell_after_rival(value) if ending == "commit" else sell(value)

    with pytest.raises(UsageError, match="ended early"):
        optimistic.update(shop.row, change)
    assert shop.state() == ((5, 2, 1) if ending == "commit" else UNCHANGED)


@clients("sqlite-core", "sqlite-orm")
def test_a_savepoint_of_change_commits_nothing(shop: Shop) -> None:
    def change(value: Any) -> Any:
        shop.sql("update stock set units = 5, version = 2 where version = 1")
        with value.connection.begin_nested():
            outbox.add(value.connection, "stock", 1, "sold", {})
        return sell(value)

    optimistic.update(shop.row, change)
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
    command = [sys.executable, "-m", "tests.libraries.integration.optimistic.django_rows", url]
    subprocess.run(command, cwd=Path(__file__).parents[4], check=True, timeout=TIMEOUT_S)
    assert shop.state() == (3, 6, 2)


@clients("postgresql-core")
def test_the_guide_books_a_seat_once(shop: Shop) -> None:
    names: dict[str, Any] = {"Base": declarative_base(), "engine": shop.engine, "Taken": KeyError}
    exec(snippets.snippet("fix/optimistic.md", "version_id_col", "python"), names)
    names["Base"].metadata.create_all(shop.engine)
    shop.sql("insert into seats (name, version) values ('1A', 1)")
    # Bob books between Ann's read and her write.
    event.listen(names["Seat"], "before_update", lambda *_: Context().run(names["book"], "1A", "Bob"), once=True)
    with pytest.raises(KeyError):
        names["book"]("1A", "Ann")


# ---- Inside the caller's transaction


@clients(*(name for name in ALL if name not in AUTOCOMMIT))
def test_a_transaction_that_was_not_declared_is_refused_with_or_without_an_earlier_statement(shop: Shop) -> None:
    with shop.transaction():
        pass
    shop.row = optimistic.Row(shop.connection, "stock", {"id": 1})
    for _ in range(2):
        with pytest.raises(UsageError, match="not in a declared transaction"):
            shop.update(sell)
        with pytest.raises(UsageError, match="not in a declared transaction"):
            shop.delete("1")
        shop.add_event()
    shop.wait(shop.connection.commit())
    assert shop.state() == (10, 1, 2)


@clients("sqlite-core")
def test_a_savepoint_or_a_transaction_that_is_always_open_declares_nothing(shop: Shop) -> None:
    manual = sqlite3.connect(str(shop.rival.url.database), autocommit=False)
    with closing(manual), shop.connection.begin_nested():
        for connection in manual, shop.connection:
            with pytest.raises(UsageError, match="not in a declared transaction"):
                optimistic.update(optimistic.Row(connection, "stock", {"id": 1}), sell)


@clients(*(name for name in POSTGRESQL if name != "postgresql-psycopg2"))
def test_an_update_joins_the_block_of_its_driver(shop: Shop) -> None:
    connection = shop.connection
    begin: Any = getattr(connection, "transaction", None) or getattr(connection, "begin", lambda: connection)
    row = optimistic.Row(connection, "stock", {"id": 1})
    update: Any = optimistic.aupdate if row.is_async else optimistic.update

    async def request(fails: bool) -> None:
        async with AsyncExitStack() as stack:
            await enter(stack, begin())
            await resolved(update(row, sell))
            if fails:
                raise KeyError

    with pytest.raises(KeyError):
        shop.wait(request(fails=True))
    assert shop.state() == UNCHANGED
    shop.wait(request(fails=False))
    assert shop.state() == (9, 2, 0)


@clients(*ALL)
def test_an_update_shares_the_outcome_of_an_open_transaction(shop: Shop) -> None:
    def request(fails: bool) -> None:
        with shop.transaction():
            shop.update(shop.sell_after_rival)
            if fails:
                raise KeyError

    with pytest.raises(optimistic.ConflictError):
        request(fails=False)
    with pytest.raises(KeyError):
        request(fails=True)
    assert shop.state() == (5, 2, 0)
    request(fails=False)
    assert shop.state() == (4, 3, 1)


@clients(*POSTGRESQL, *MYSQL)
def test_a_failed_update_undoes_only_its_own_writes(shop: Shop) -> None:
    with shop.transaction():
        shop.add_event()
        with pytest.raises(optimistic.VersionMismatchError):
            shop.update(shop.sell_after_rival, version='W/"1"')
    assert shop.state() == (5, 2, 1)


@clients(*POSTGRESQL, *MYSQL)
def test_a_retry_without_a_rollback_is_refused(shop: Shop) -> None:
    @optimistic.retry(deadline=TIMEOUT_S)
    def request() -> None:
        shop.add_event()
        shop.update(shop.sell_after_rival)

    with pytest.raises(UsageError, match="without a rollback"), shop.transaction():
        request()
    assert shop.state() == (5, 2, 0)


@clients("postgresql-orm")
@pytest.mark.parametrize("flushes", [False, True])
def test_a_session_forgets_the_instances_of_a_failed_change(shop: Shop, flushes: bool) -> None:
    def change(_row: Any) -> None:
        session.add_all([added_again, Stock(id=5, units=5)])
        modified.units = 0
        session.delete(deleted)
        if flushes:
            session.flush()
            session.execute(update_rows(Stock).where(Stock.id == 2).values(units=Stock.units + 100))
        raise KeyError

    session, commits = shop.connection, list[object]()
    event.listen(session, "after_commit", lambda _: commits.append(1))
    row = optimistic.Row(session, "stock", {"id": 1})
    session.begin()
    modified, deleted, added_again = (Stock(id=number, units=number) for number in (2, 3, 4))
    session.add_all([modified, deleted])
    with pytest.raises(KeyError):
        optimistic.update(row, change)
    with pytest.warns(UserWarning, match="retry= has no effect"):
        optimistic.update(row, sell, retry=optimistic.Retry())
    with pytest.raises(UsageError, match="already open"), optimistic.transaction(session):
        pass
    assert not commits
    session.add(added_again)
    deleted.units += 10
    session.commit()
    assert session.scalars(text("select units from stock order by id")).all() == [9, 2, 13, 4]


@clients("postgresql-psycopg-aio-auto")
def test_a_task_cannot_join_the_attempt_of_another(shop: Shop) -> None:
    calls = [optimistic.aupdate(shop.row, lambda row: asyncio.sleep(0, sell(row))) for _ in range(2)]
    first, second = shop.wait(asyncio.gather(*calls, return_exceptions=True))
    assert (first.version, type(second)) == ("2", UsageError)


@clients("sqlite-core")
@pytest.mark.parametrize("hook", ["before_commit", "after_commit", "after_transaction_end"])
@pytest.mark.parametrize("api", ["Row", "version_id_col"])
def test_an_error_of_a_hook_never_repeats_a_commit(shop: Shop, hook: str, api: str) -> None:
    sessions = sessionmaker(shop.engine)

    @event.listens_for(sessions, hook)
    def fail(_session: Session, transaction: Any = None) -> None:
        if transaction is None or transaction.parent is None:
            raise KeyError if hook == "before_commit" else StaleDataError

    @optimistic.retry
    def request() -> None:
        if api == "Row":
            optimistic.update(optimistic.Row(sessions, "stock", {"id": 1}), sell)
            return
        with optimistic.transaction(sessions) as session:
            session.get(Stock, 1).units -= 1

    with pytest.raises(KeyError if hook == "before_commit" else optimistic.AfterCommitError):
        request()
    assert shop.state() == (UNCHANGED if hook == "before_commit" else (9, 2, 0))


@clients("postgresql-orm", "postgresql-core", "mysql-orm-aio", "postgresql-psycopg2", "mysql-pymysql")
@pytest.mark.parametrize("ending", ["commit", "rollback"])
def test_a_block_that_ends_its_transaction_is_neither_repeated_nor_committed(shop: Shop, ending: str) -> None:
    @optimistic.retry
    def request() -> None:
        with shop.transaction():
            shop.add_event()
            shop.wait(getattr(shop.connection, ending)())
            shop.add_event()
            if ending == "commit":
                raise StaleDataError if "orm" in shop.client else optimistic.ConflictError

    with pytest.raises(UsageError, match="ended early"):
        request()
    assert shop.state() == (10, 1, int(ending == "commit"))


@clients("postgresql-psycopg")
def test_a_block_that_hides_an_error_does_not_report_success(shop: Shop) -> None:
    with pytest.raises(psycopg.errors.InFailedSqlTransaction), shop.transaction(), suppress(psycopg.DataError):
        shop.connection.execute("select 1 / 0")


@clients("postgresql-psycopg-auto", "postgresql-asyncpg", "postgresql-core-aio")
def test_an_update_survives_a_new_column(shop: Shop) -> None:
    for _ in range(5):
        shop.update(sell)
    shop.sql("alter table stock add color text")
    try:
        assert shop.update(sell).value["color"] is None
    finally:
        shop.sql("alter table stock drop color")


# ---- What is written


@clients(*OWNED)
def test_only_the_current_version_is_deleted(shop: Shop) -> None:
    with pytest.raises(optimistic.VersionMismatchError):
        shop.delete("2")
    assert shop.delete('"0", W/"1"').value["units"] == 10
    with pytest.raises(optimistic.MissingValueError):
        shop.delete("1")


@clients("postgresql-psycopg-auto", "mysql-pymysql-auto")
def test_an_unchanged_column_is_not_written_and_the_version_cannot_be_set(shop: Shop) -> None:
    def change(row: Any) -> Any:
        shop.sql("update stock set units = 7")
        return row | {"version": 0}

    assert shop.update(change) == ({"id": 1, "units": 7, "version": 2}, "2")


@clients(*OWNED)
def test_json_columns(shop: Shop) -> None:
    def append(row: Any) -> Any:
        if isinstance(row["content"], str):
            row["content"] = json.loads(row["content"])
        row["content"].append({"item": "tea"})
        return row

    shop.sql("delete from carts", "insert into carts values (1, '[]', 1)")
    shop.row = optimistic.Row(shop.source, "carts", {"id": 1})
    shop.update(append)
    with Session(shop.engine) as session:
        assert session.get_one(Cart, 1).content == [{"item": "tea"}]


@clients("postgresql-psycopg-auto", "postgresql-asyncpg", "postgresql-core-aio")
def test_a_list_can_be_an_array_or_json(shop: Shop) -> None:
    shop.sql(
        "drop table if exists lists",
        "create table lists as select 1 as id, 1 as version, array[0] as numbers, jsonb '[1]' as flags",
    )
    shop.row = optimistic.Row(shop.source, "lists", {"id": 1})
    written = shop.update(lambda _: {"numbers": [1], "flags": [True]}).value
    assert (written["numbers"], str(written["flags"]).lower()) == ([1], "[true]")


@clients("postgresql-psycopg-auto")
@pytest.mark.parametrize(
    ("body", "error"),
    [
        ("new.version = old.version + 10; return new", None),
        ("new.version = old.version; return new", UsageError),
        ("return null", optimistic.NotWritableError),
    ],
)
def test_triggers(shop: Shop, body: str, error: type[Exception] | None) -> None:
    shop.sql(
        f"create function intercept() returns trigger language plpgsql as 'begin {body}; end'",
        "create trigger intercept before update on stock for each row execute function intercept()",
    )
    try:
        if error is None:
            assert shop.update(sell).version == "11"
        else:
            with pytest.raises(error, match="trigger"):
                shop.update(sell)
            assert shop.state() == UNCHANGED
    finally:
        shop.sql("drop function intercept cascade")


@clients("postgresql-psycopg-auto", "mysql-pymysql-auto", "sqlite-sqlite3-auto")
def test_a_write_of_change_itself_is_no_conflict(shop: Shop) -> None:
    with pytest.raises(optimistic.NotWritableError, match="change has itself"):
        shop.update(lambda _: optimistic.update(shop.row, sell).value)
    assert shop.state() == UNCHANGED


@clients("postgresql-core", "mysql-core", "sqlite-core")
def test_an_attempt_that_has_committed_is_not_repeated(shop: Shop) -> None:
    @optimistic.retry
    def charge_and_sell() -> None:
        shop.update(sell)
        raise optimistic.ConflictError("a later write has met a conflict")

    with pytest.raises(optimistic.PartialCommitError, match="because the row"):
        charge_and_sell()
    assert shop.state() == (9, 2, 1)


@clients("postgresql-core", "mysql-core", "sqlite-core")
@pytest.mark.parametrize("way", ["session", "autocommit", "asyncio"])
@pytest.mark.parametrize(
    ("statement", "is_repeated"),
    [
        ("/* sale */ UPDATE stock set units = units - 1", False),
        ("insert into stock (id, units) values (2, 9) returning id", False),
        ("update stock set units = 0 where id = 2", True),
        ("with found as (select 1 as updated) select * from found", True),
    ],
)
def test_a_function_that_has_committed_through_sqlalchemy_is_not_repeated(
    shop: Shop, way: str, statement: str, is_repeated: bool
) -> None:
    @optimistic.retry(attempts=2)
    async def request() -> None:
        sources = {"session": sessionmaker(shop.engine), "autocommit": shop.rival, "asyncio": shop.async_engine}
        source: Any = sources[way]
        async with AsyncExitStack() as stack:
            connection = await enter(stack, source.connect() if way == "autocommit" else source.begin())
            (await resolved(connection.execute(text(statement)))).close()
        raise optimistic.ConflictError("a later write has met a conflict")

    with pytest.raises(optimistic.RetriesExhaustedError if is_repeated else optimistic.PartialCommitError):
        shop.wait(request())


@clients("postgresql-orm")
def test_a_write_that_was_rolled_back_or_refused_at_the_commit_is_repeated(shop: Shop, server: PostgresService) -> None:
    conflicts = [StaleDataError()]

    @optimistic.retry
    def request() -> None:
        with Session(shop.engine) as session, session.begin():
            session.get_one(Stock, 1).units -= 1
            session.flush()
            if conflicts:
                raise conflicts.pop()

    with server.faults.error("COMMIT", "serialization_failure", table="stock"):
        request()
    assert shop.state() == (9, 2, 0)


@clients("postgresql-orm", "mysql-orm", "sqlite-orm")
def test_a_transaction_inside_a_block_on_the_same_engine_is_refused(shop: Shop) -> None:
    variant = shop.engine.execution_options(logging_token="variant")
    with optimistic.transaction(sessionmaker(shop.engine)) as session:
        with pytest.raises(UsageError, match="would commit even if"), optimistic.transaction(variant):
            pass
        with pytest.raises(UsageError, match="would commit even if"):
            optimistic.update(optimistic.Row(shop.engine, "stock", {"id": 1}), sell)
        optimistic.update(optimistic.Row(session, "stock", {"id": 1}), sell)
    assert shop.state() == (9, 2, 0)


@clients("postgresql-orm")
@pytest.mark.parametrize("api", ["row", "block"])
def test_the_deadline_ends_a_wait_for_a_lock(shop: Shop, api: str) -> None:
    policy = optimistic.Retry(deadline=0.2)

    def sell_in_a_block() -> None:
        with optimistic.transaction(shop.connection) as session:
            session.get_one(Stock, 1).units -= 1

    with shop.engine.begin() as holder:
        holder.execute(text("select * from stock for update"))
        with pytest.raises(optimistic.RetriesExhaustedError):
            optimistic.update(shop.row, sell, retry=policy) if api == "row" else policy(sell_in_a_block)()
    assert shop.state() == UNCHANGED


@clients("postgresql-orm", "mysql-orm", "sqlite-orm")
def test_a_checked_version_is_compared_in_the_database_although_no_column_changes(shop: Shop) -> None:
    session = Session(shop.engine, expire_on_commit=False)
    loaded_earlier = session.get_one(Stock, 1)
    session.commit()

    @optimistic.retry
    def edit_related_rows(if_match: str) -> None:
        with optimistic.transaction(session):
            optimistic.check_version(session.get_one(Stock, 1), if_match)
            outbox.add(session, "stock", 1, "tagged", {})

    with session:
        shop.sql("update stock set version = 2")
        with pytest.raises(optimistic.VersionMismatchError):
            edit_related_rows('"1"')
        edit_related_rows('"2"')
        assert shop.state() == (10, 3, 1)
        with pytest.raises(UsageError, match="the model's instance"), optimistic.transaction(session):
            optimistic.check_version(loaded_earlier.version, '"3"')


@clients("postgresql-orm")
@pytest.mark.filterwarnings("ignore:transaction already deassociated")
def test_a_transaction_that_a_listener_has_rolled_back_is_not_reported_as_committed(shop: Shop) -> None:
    @event.listens_for(shop.connection, "before_commit")
    def vote_no(session: Session) -> None:
        session.connection().rollback()
        raise KeyError

    with pytest.raises(KeyError), optimistic.transaction(shop.connection) as session:
        session.get_one(Stock, 1).units -= 1
    assert shop.state() == UNCHANGED


@clients("postgresql-core-aio")
@pytest.mark.parametrize("is_open", [True, False])
def test_a_task_that_outlives_its_attempt_is_not_applied_twice(shop: Shop, is_open: bool) -> None:
    ready, may_go_on = asyncio.Event(), asyncio.Event()
    tasks: list[asyncio.Task[None]] = []

    async def pay() -> None:
        if not is_open:
            ready.set()
            await may_go_on.wait()
        async with optimistic.transaction(shop.async_engine) as connection:
            await outbox.aadd(connection, "stock", 1, "paid", {})
            ready.set()
            await may_go_on.wait()

    @optimistic.retry
    async def check_out() -> None:
        tasks.append(asyncio.create_task(pay()))
        await ready.wait()
        if len(tasks) == 1:
            raise optimistic.ConflictError("a sibling has met a conflict")

    async def run() -> list[type]:
        first = await asyncio.gather(check_out(), return_exceptions=True)
        may_go_on.set()
        return [type(result) for result in (*first, *await asyncio.gather(*tasks, return_exceptions=True))]

    expected = [optimistic.PartialCommitError, NoneType] if is_open else [NoneType, UsageError, NoneType]
    assert (shop.wait(run()), shop.state()) == (expected, (10, 1, 1))


@clients("postgresql-core-aio")
def test_a_task_of_a_block_cannot_begin_another_on_its_engine(shop: Shop) -> None:
    async def run() -> None:
        async with optimistic.transaction(shop.async_engine):
            await asyncio.gather(optimistic.aupdate(optimistic.Row(shop.async_engine, "stock", {"id": 1}), sell))

    with pytest.raises(UsageError, match="would commit even if"):
        shop.wait(run())
    assert shop.state() == UNCHANGED
