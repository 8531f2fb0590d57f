"""``add`` and ``Inbox.record`` on each kind of connection. Each has a row format of its own, if it can."""

import asyncio
import inspect
import json
import sqlite3
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID

import aiomysql  # type: ignore[import-untyped]
import asyncpg
import flask
import flask_sqlalchemy
import psycopg
import psycopg2.extras
import pymysql
import pytest
import sqlalchemy
from opentelemetry import trace
from sqlalchemy import orm
from sqlalchemy.ext import asyncio as sqlalchemy_asyncio
from tests.libraries.support.outboxes import Database
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support.limits import TIMEOUT_S

from quorate import optimistic, outbox, transactions

pytestmark = pytest.mark.slow

PAYLOAD = "100% :p1 $1 %s '\\ 订单 🍎"
EVENT = ("order", 1, "created", "event")
CHANGE = "insert into quorate_inbox (consumer, id) values ('the', 'change')"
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
ALL = [*DRIVERS, *ASYNCPG, *SQLALCHEMY]
ASYNC = [kind for kind in ALL if "async" in kind.lower() or "aio" in kind]


class Client(NamedTuple):
    connection: Any
    execute: Callable[[str], Any]
    is_async: bool

    async def add(self, payload: object, **named: Any) -> None:
        add: Any = outbox.aadd if self.is_async else outbox.add
        assert isinstance(await done(add(self.connection, "order", 1, "created", payload, **named)), UUID)

    async def write(self, name: str) -> None:
        """Record an id, which also removes the old ones, and add an event."""
        inbox = outbox.Inbox("billing", retention=timedelta(days=1))
        record: Any = inbox.arecord if self.is_async else inbox.record
        assert [await done(record(self.connection, name)) for _ in range(2)] == [True, False]
        await self.add(name + PAYLOAD)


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
        yield Client(connection, execute, kind in ASYNC)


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


@pytest.fixture
def database(kind: str, request: pytest.FixtureRequest) -> Database:
    found: Database = request.getfixturevalue("mysql" if "mysql" in kind else "postgres")
    return found


@pytest.mark.parametrize("kind", ALL)
def test_rows_share_the_outcome_of_the_transaction(kind: str, database: Database) -> None:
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
                partial(outbox.aadd, client.connection, "order", 1, "created", "outside"),
                partial(inbox.arecord, client.connection, "outside"),
            ]
            right, wrong = (calls[2:], calls[:2]) if client.is_async else (calls[:2], calls[2:])
            for call in wrong:
                with pytest.raises(TypeError, match="await aadd" if client.is_async else "is blocking; call add"):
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


@pytest.mark.parametrize("kind", ALL)
def test_binary_payloads_and_headers(kind: str, database: Database) -> None:
    payloads = [bytes(range(256)), bytearray(b"\xff"), memoryview(b"\0"), b"", None]
    headers = {"tenant": PAYLOAD + "\0", "订单": ""}

    async def main() -> None:
        async with client_of(kind, database, autocommit=False) as client:
            if kind in ASYNCPG:
                await client.execute("begin")
            await done(client.execute(CHANGE))
            own_class = type(client.connection)
            for payload in payloads:
                await client.add(payload, headers=headers)
            assert type(client.connection) is own_class
            await done(client.execute("commit") if kind in ASYNCPG else client.connection.commit())

    asyncio.run(main())
    assert database.run("select payload from quorate_outbox order by sequence_number") == payloads
    assert [json.loads(text) for text in database.run("select distinct headers from quorate_outbox")] == [headers]


@pytest.mark.parametrize("api", ["sqlite3", "Session", "AsyncSession", "Connection with BEGIN"])
def test_sqlite(api: str, tmp_path: Path) -> None:
    path = tmp_path / "shop.db"

    def connect(autocommit: bool) -> Any:
        if api == "sqlite3":
            return sqlite3.connect(path, isolation_level=None if autocommit else "DEFERRED")
        options: dict[str, Any] = {"poolclass": sqlalchemy.NullPool}
        if autocommit or "BEGIN" in api:
            options["isolation_level"] = "AUTOCOMMIT"
        if api == "AsyncSession":
            url = f"sqlite+aiosqlite:///{path}"
            return sqlalchemy_asyncio.AsyncSession(sqlalchemy_asyncio.create_async_engine(url, **options))
        engine = sqlalchemy.create_engine(f"sqlite:///{path}", **options)
        if "BEGIN" in api and not autocommit:
            sqlalchemy.event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("begin"))
        return orm.Session(engine) if api == "Session" else engine.connect()

    async def main() -> None:
        inside, outside = (Client(one, one.execute, api == "AsyncSession") for one in (connect(False), connect(True)))
        for end in "rollback", "commit":
            await inside.write(end)
            await done(getattr(inside.connection, end)())
        with pytest.raises(outbox.NoTransactionError):
            await outside.write("outside")
        for client in inside, outside:
            await done(client.connection.close())

    with closing(sqlite3.connect(path, isolation_level=None)) as reader:
        reader.executescript(";".join(outbox.ddl("sqlite")))
        for age in "-23 hours", "-25 hours":
            reader.execute("insert into quorate_inbox values ('billing', ?, julianday('now', ?))", (age, age))
        asyncio.run(main())
        assert reader.execute("select payload from quorate_outbox").fetchall() == [(f"commit{PAYLOAD}".encode(),)]
        assert reader.execute("select id from quorate_inbox order by id").fetchall() == [("-23 hours",), ("commit",)]


def stored(columns: str, payload: object = None, headers: Any = None) -> Any:
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.executescript(";".join(outbox.ddl("sqlite")))
        outbox.add(connection, "order", 1, "created", payload, headers=headers)
        return connection.execute(f"select {columns} from quorate_outbox").fetchone()


def test_json_has_strings_for_uuids_dates_and_decimals() -> None:
    values = {
        "00000000-0000-0000-0000-000000000001": UUID(int=1),
        "2026-01-02": date(2026, 1, 2),
        "2026-01-02T03:04:05.000006+00:00": datetime(2026, 1, 2, 3, 4, 5, 6, UTC),
        "03:04:00": time(3, 4),
        "12345678901234567890.10": Decimal("12345678901234567890.10"),
    }
    assert json.loads(stored("payload", values)[0]) == {text: text for text in values}


def test_trace_context_is_that_of_the_current_span_unless_it_is_passed() -> None:
    columns = "traceparent, tracestate, headers"
    assert stored(columns) == (None, None, None)
    context = trace.SpanContext(1, 2, False, trace.TraceFlags(1), trace.TraceState([("shop", "a")]))
    with trace.use_span(trace.NonRecordingSpan(context)):
        assert stored(columns) == (f"00-{1:032}-{2:016}-01", "shop=a", None)
        assert stored(columns, headers={"traceparent": "own", "a": "b"}) == ("own", None, '{"a": "b"}')


@pytest.mark.parametrize(
    ("headers", "message"),
    [
        ([("a", "b")], "headers is of type list"),
        ({1: "b"}, "a header's name is of type int"),
        ({"a": b"b"}, "the header 'a' is of type bytes"),
        ({"a": "\ud800"}, "surrogates not allowed"),
        ({"id": "b"}, "is set by the outbox"),
        ({"type": "b"}, "is set by the outbox"),
        ({"outbox.headers": "b"}, "is set by the outbox"),
        ({"id\0": "b"}, "has a null character"),
        ({"tracestate": "a" * 70_000}, "expected up to 32,768"),
    ],
)
def test_invalid_headers_are_refused(headers: object, message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        stored("id", headers=headers)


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
        session.rollback()


def test_other_connections_are_refused(postgres: Database) -> None:
    engine = sqlalchemy.create_engine("sqlite://", poolclass=sqlalchemy.NullPool)
    with postgres.connect() as connection:
        for other in engine, connection.cursor(), None:
            with pytest.raises(TypeError, match=f"{type(other).__name__}, expected the connection or session"):
                outbox.add(other, "order", 1, "created", None)


def test_invalid_events_are_refused_before_any_statement(mysql: Database) -> None:
    """MySQL may truncate a long value, and so would merge two keys."""
    cases: list[tuple[tuple[Any, ...], type[Exception], str]] = [
        (("an order", 1, "created", None), ValueError, "aggregate_type is 'an order', expected only ASCII"),
        (("", 1, "created", None), ValueError, "aggregate_type has 0 characters"),
        (("order", "k" * 256, "created", None), ValueError, "aggregate_id has 256 characters, expected 1 to 255"),
        (("order", None, "created", None), TypeError, "aggregate_id is of type NoneType"),
        (("order", 1, "", None), ValueError, "event_type has 0 characters"),
        (("order", 1, "created", [b"bytes"]), TypeError, "the payload has a value of type bytes"),
        (("order", 1, "created", float("nan")), ValueError, "not JSON compliant"),
    ]
    with mysql.connect() as connection:
        for event, error, message in cases:
            with pytest.raises(error, match=message):
                outbox.add(connection, *event)
        outbox.add(connection, "order", "🍎" * 255, "created", "longest")
        connection.commit()
    assert mysql.payloads() == ["longest"]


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


def test_session_that_chooses_its_database_is_refused() -> None:
    class Routing(orm.Session):
        def get_bind(self, *_: Any, **__: Any) -> Any:
            return sqlalchemy.create_engine("sqlite://")

    with pytest.raises(TypeError, match="several databases"):
        outbox.add(Routing(), *EVENT)


@pytest.mark.parametrize("has_binds", [False, True])
def test_flask_sqlalchemy(postgres: Database, has_binds: bool) -> None:
    app = flask.Flask(__name__)
    app.config["SQLALCHEMY_DATABASE_URI"] = "sqlite://" if has_binds else postgres.url
    app.config["SQLALCHEMY_BINDS"] = {"billing": postgres.url} if has_binds else {}
    db = flask_sqlalchemy.SQLAlchemy(app)
    with app.app_context():
        if has_binds:
            members = {"__bind_key__": "billing", "id": db.Column(db.Integer, primary_key=True)}
            invoice = type("Invoice", (db.Model,), members)
            with pytest.raises(TypeError, match="several databases"):
                outbox.add(db.session, *EVENT)
            outbox.add(db.session.connection(bind_arguments={"mapper": invoice}), *EVENT)
        else:
            outbox.add(db.session, *EVENT)
        db.session.commit()
        for engine in db.engines.values():
            engine.dispose()
    assert postgres.payloads() == ["event"]


@pytest.mark.parametrize(
    "kind",
    [
        "psycopg async",
        "asyncpg pool",
        "aiomysql",
        "sqlalchemy asyncpg AsyncConnection",
        "sqlalchemy asyncpg AsyncSession",
        "sqlalchemy aiomysql AsyncSession",
    ],
)
def test_an_update_and_its_event_join_two_phase_commit(kind: str, database: Database) -> None:
    async def sell(row: optimistic.RowValues) -> dict[str, int]:
        database.run("update joined set units = 5, version = 2 where version = 1")
        await outbox.aadd(row.connection, *EVENT)
        return {"units": row["units"] - 1}

    @optimistic.retry(deadline=TIMEOUT_S)
    async def request(coordinator: transactions.Coordinator, client: Client, fails: bool) -> None:
        async with coordinator.transaction() as transaction:
            await transaction.enlist(client.connection)
            await optimistic.aupdate(optimistic.Row(client.connection, "joined", {"id": 1}), sell)
            if fails:
                raise KeyError

    async def main() -> None:
        create: Any = transactions.MariaDB if "mysql" in kind else transactions.Postgres
        async with (
            transactions.Coordinator(MemoryLog(), [create("shop", database.url)]) as coordinator,
            client_of(kind, database, autocommit=False) as client,
        ):
            await request(coordinator, client, fails=False)
            with pytest.raises(KeyError):
                await request(coordinator, client, fails=True)

    database.run(
        "create table joined (id int primary key, units int, version int)", "insert into joined values (1, 9, 1)"
    )
    try:
        asyncio.run(main())
        assert (database.payloads(), database.run("select units from joined")) == (["event"], [4])
    finally:
        database.run("drop table joined")
