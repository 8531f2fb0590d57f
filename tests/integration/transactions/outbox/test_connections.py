"""``add`` and ``Inbox.record`` on each kind of connection. Each has a row format of its own, if it can."""

import asyncio
import inspect
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID

import aiomysql  # type: ignore[import-untyped]
import asyncpg
import psycopg
import psycopg2.extras
import pymysql
import pytest
import sqlalchemy
from sqlalchemy import orm
from sqlalchemy.ext import asyncio as sqlalchemy_asyncio
from tests.support.commands import TIMEOUT_S
from tests.support.outboxes import Database

from quorate import outbox
from quorate.errors import UsageError

PAYLOAD = "100% :p1 $1 %s '\\ 订单 🍎"
DRIVERS = ["psycopg", "psycopg pipeline", "psycopg async", "psycopg async pipeline", "psycopg2", "pymysql", "aiomysql"]
ASYNCPG = ["asyncpg", "asyncpg pool"]
SQLALCHEMY = [
    *(f"sqlalchemy {driver} Session" for driver in ("psycopg", "psycopg2", "pymysql")),
    *(f"sqlalchemy {driver} AsyncSession" for driver in ("psycopg", "asyncpg", "aiomysql")),
    "sqlalchemy psycopg Connection",
    "sqlalchemy pymysql scoped_session",
    "sqlalchemy asyncpg AsyncConnection",
    "sqlalchemy aiomysql async_scoped_session",
]


class Client(NamedTuple):
    connection: Any
    execute: Callable[[str], Any]
    is_async: bool

    async def write(self, name: str) -> None:
        """Add an event, and record an id, which also removes the old ones."""
        inbox = outbox.Inbox("billing", retention=timedelta(days=1))
        add: Any = outbox.add_async if self.is_async else outbox.add
        record: Any = inbox.record_async if self.is_async else inbox.record
        assert isinstance(await done(add(self.connection, "order", 1, "created", name + PAYLOAD)), UUID)
        assert [await done(record(self.connection, name)) for _ in range(2)] == [True, False]


async def done(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


@asynccontextmanager
async def client_of(kind: str, database: Database, autocommit: bool) -> AsyncIterator[Client]:
    server: Any = database.server
    connection: Any
    async with AsyncExitStack() as stack:
        match kind.split():
            case ["psycopg", *options]:
                factory: Any = psycopg.AsyncConnection if "async" in options else psycopg.Connection
                cursors = psycopg.AsyncRawCursor if "async" in options else psycopg.RawCursor
                connection = await done(
                    factory.connect(
                        server.conninfo,
                        autocommit=autocommit,
                        row_factory=psycopg.rows.dict_row,
                        cursor_factory=cursors,
                    )
                )
                execute = connection.execute
            case ["psycopg2"]:
                connection = psycopg2.connect(server.conninfo, cursor_factory=psycopg2.extras.RealDictCursor)
                connection.autocommit = autocommit
                execute = connection.cursor().execute
            case ["pymysql"]:
                flags = pymysql.constants.CLIENT.FOUND_ROWS
                connection = server.connect(
                    autocommit=autocommit, cursorclass=pymysql.cursors.DictCursor, client_flag=flags
                )
                execute = connection.query
            case ["aiomysql"]:
                connection = await aiomysql.connect(
                    "127.0.0.1",
                    "tester",
                    "",
                    "test",
                    server.port,
                    autocommit=autocommit,
                    cursorclass=aiomysql.DictCursor,
                )
                execute = connection.query
            case ["asyncpg", *options]:
                url = database.url.replace("+psycopg", "")
                if options:
                    pool = await stack.enter_async_context(asyncpg.create_pool(url, min_size=1))
                    connection = await stack.enter_async_context(pool.acquire())
                else:
                    connection = await asyncpg.connect(url)
                execute = connection.execute
            case _:
                connection = await _sqlalchemy(kind, database, autocommit, stack)
                execute = lambda sql: connection.execute(sqlalchemy.text(sql))  # noqa: E731
        stack.push_async_callback(lambda: done(connection.close()))
        if kind == "psycopg pipeline":
            stack.enter_context(connection.pipeline())
        elif kind == "psycopg async pipeline":
            await stack.enter_async_context(connection.pipeline())
        yield Client(connection, execute, "async" in kind.lower() or "aio" in kind)


async def _sqlalchemy(kind: str, database: Database, autocommit: bool, stack: AsyncExitStack) -> Any:
    _, driver, api = kind.split()
    url = sqlalchemy.make_url(database.url)
    create: Any = sqlalchemy_asyncio.create_async_engine if "async" in api.lower() else sqlalchemy.create_engine
    engine = create(url.set(drivername=f"{url.get_backend_name()}+{driver}"))
    stack.push_async_callback(lambda: done(engine.dispose()))
    bind = engine.execution_options(isolation_level="AUTOCOMMIT") if autocommit else engine
    if api.endswith("Connection"):
        return await done(bind.connect())
    if api == "scoped_session":
        return orm.scoped_session(orm.sessionmaker(bind))
    if api == "async_scoped_session":
        return sqlalchemy_asyncio.async_scoped_session(sqlalchemy_asyncio.async_sessionmaker(bind), lambda: 0)
    return orm.Session(bind) if api == "Session" else sqlalchemy_asyncio.AsyncSession(bind)


@pytest.mark.parametrize("kind", [*DRIVERS, *ASYNCPG, *SQLALCHEMY])
def test_rows_share_the_outcome_of_the_transaction(kind: str, request: pytest.FixtureRequest) -> None:
    database: Database = request.getfixturevalue("mysql" if "mysql" in kind else "postgres")
    database.run("insert into quorate_inbox values ('billing', 'old', '2020-01-01')")
    committed = []

    async def without_autocommit() -> None:
        async with client_of(kind, database, autocommit=False) as client:
            for end in "rollback", "commit":
                await client.write(f"implicit {end}")
                await done(getattr(client.connection, end)())
        committed.append("implicit commit")

    async def with_autocommit() -> None:
        async with client_of(kind, database, autocommit=True) as client:
            inbox = outbox.Inbox("billing")
            calls: list[Any] = [
                partial(outbox.add, client.connection, "order", 1, "created", "outside"),
                partial(inbox.record, client.connection, "outside"),
                partial(outbox.add_async, client.connection, "order", 1, "created", "outside"),
                partial(inbox.record_async, client.connection, "outside"),
            ]
            right, wrong = (calls[2:], calls[:2]) if client.is_async else (calls[:2], calls[2:])
            for call in wrong:
                with pytest.raises(TypeError, match="await add_async" if client.is_async else "is blocking; call add"):
                    await done(call())
            for call in right:
                await done(client.execute("select 1"))  # A pipeline is busy now, which looks like a transaction.
                with pytest.raises(outbox.NoTransactionError, match="begin a transaction first"):
                    await done(call())
            if kind not in SQLALCHEMY:
                for end in "rollback", "commit":
                    await done(client.execute("begin"))
                    await client.write(f"with begin and {end}")
                    await done(client.execute(end))
                committed.append("with begin and commit")

    if kind not in ASYNCPG:
        asyncio.run(without_autocommit())
    asyncio.run(with_autocommit())
    assert database.payloads() == [name + PAYLOAD for name in committed]
    assert database.received() == committed


def test_session_is_flushed_first(postgres: Database) -> None:
    """The pending changes must lock their rows before the event gets its number."""

    class Base(orm.DeclarativeBase):
        pass

    class Order(Base):
        __tablename__ = "flushed_orders"
        id: orm.Mapped[int] = orm.mapped_column(primary_key=True)

    with orm.Session(sqlalchemy.create_engine(postgres.url, poolclass=sqlalchemy.NullPool)) as session:
        Base.metadata.create_all(session.connection())
        session.add(Order(id=1))
        outbox.add(session, "order", 1, "created", None)
        assert not session.new


def test_other_connections_are_refused(postgres: Database) -> None:
    engine = sqlalchemy.create_engine("sqlite://", poolclass=sqlalchemy.NullPool)
    with postgres.connect() as connection, engine.connect() as sqlite:
        for other in engine, connection.cursor(), None:
            with pytest.raises(TypeError, match=f"{type(other).__name__}, expected the connection or session"):
                outbox.add(other, "order", 1, "created", None)
        with pytest.raises(UsageError, match="the database is 'sqlite', expected postgresql"):
            outbox.add(sqlite, "order", 1, "created", None)


def test_invalid_events_are_refused_before_any_statement(mysql: Database) -> None:
    """MySQL may truncate a long value, and so would merge two keys."""
    cases: list[tuple[tuple[Any, ...], type[Exception], str]] = [
        (("an order", 1, "created", None), ValueError, "aggregate_type is 'an order', expected only ASCII"),
        (("", 1, "created", None), ValueError, "aggregate_type has 0 characters"),
        (("order", "k" * 256, "created", None), ValueError, "aggregate_id has 256 characters, expected 1 to 255"),
        (("order", None, "created", None), TypeError, "aggregate_id is of type NoneType"),
        (("order", 1, "", None), ValueError, "event_type has 0 characters"),
        (("order", 1, "created", b"bytes"), TypeError, "not JSON serializable"),
        (("order", 1, "created", float("nan")), ValueError, "not JSON compliant"),
    ]
    with mysql.connect() as connection:
        for event, error, message in cases:
            with pytest.raises(error, match=message):
                outbox.add(connection, *event)
        outbox.add(connection, "order", "🍎" * 255, "created", "longest")
        connection.commit()
    assert mysql.payloads() == ["longest"]


@pytest.mark.slow
def test_django_with_its_migration(postgres: Database, mysql: Database, tmp_path: Path) -> None:
    """Django has one configuration for each process, and ``test_django`` has taken that of this one."""
    postgres.drop()
    mysql.drop()
    script = Path(__file__).with_name("django_shop.py")
    ports = [str(one.server.port) for one in (postgres, mysql)]
    try:
        result = subprocess.run(
            [sys.executable, script, *ports], cwd=tmp_path, capture_output=True, text=True, timeout=TIMEOUT_S
        )
    finally:
        for database in postgres, mysql:
            database.run("drop table if exists django_migrations")
    assert result.returncode == 0, result.stderr
    for database in postgres, mysql:
        assert database.payloads() == ["committed 100%", "later"]
        assert database.received() == ["committed 100%", "later"]


def test_session_with_several_databases_is_refused() -> None:
    first, second = sqlalchemy.create_engine("sqlite://"), sqlalchemy.create_engine("sqlite://")
    session = orm.Session(first, binds={sqlalchemy.Table("orders", sqlalchemy.MetaData()): second})
    with session, pytest.raises(TypeError, match=r"several databases.*session\.connection"):
        outbox.add(session, "order", 1, "created", None)


@pytest.mark.parametrize("arguments", [("\ud800", "created", None), (1, "\ud800", None), (1, "created", "\ud800")])
def test_text_must_have_a_utf8_encoding(arguments: tuple[Any, str, Any]) -> None:
    """aiomysql would store it, and the relay could not publish it unchanged."""
    with pytest.raises(UnicodeEncodeError):
        outbox.add(None, "order", *arguments)
