"""``Consumer`` and ``AsyncConsumer``, with real databases and a real broker."""

import asyncio
import json
import signal
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, closing, suppress
from dataclasses import replace
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import Any
from uuid import uuid4

import confluent_kafka
import psycopg
import pytest
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from opentelemetry import trace
from psycopg_pool import ConnectionPool
from tests.libraries.support.consumers import FAST, MYSQL_KINDS, POSTGRES_KINDS, Handler, consuming, execute
from tests.libraries.support.dropping_proxy import DroppingProxy
from tests.libraries.support.outboxes import Database
from tests.support import kafka as kafkas
from tests.support import snippets
from tests.support.clusters import running_cluster
from tests.support.databases import XaServer
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate import optimistic, outbox, transactions
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError
from quorate.outbox.consumer import dead_letters, loop, replays
from quorate.outbox.consumer.processor import HandlerError, Processor
from quorate.outbox.consumer.transactions import Transactions
from quorate.outbox.inbox import RETENTION, Expiry
from quorate.runtime.coroutines import enter, resolved, run_blocking
from quorate.transactions import sync

pytestmark = pytest.mark.filterwarnings("ignore:Duplicate entry")  # aiomysql reports each id that the inbox skips.

ALL = [*POSTGRES_KINDS, *MYSQL_KINDS]
BROKER = {
    "group.min.session.timeout.ms": "500",
    "offsets.topic.num.partitions": "1",
}


def kinds(*in_ci: str, slow: tuple[str, ...] = (), among: list[str] = ALL) -> pytest.MarkDecorator:
    def case(kind: str) -> object:
        if kind in in_ci:
            return kind
        return pytest.param(kind, marks=pytest.mark.slow if kind in slow else pytest.mark.soak)

    return pytest.mark.parametrize("kind", [case(kind) for kind in among])


def until(condition: Callable[[], object]) -> None:
    wait_until(lambda: bool(condition()), TIMEOUT_S, "the condition holds")


def name_of(event: outbox.Event) -> str:
    return (event.value or b"").decode()


async def apply(connection: Any, event: outbox.Event) -> None:
    await execute(connection, f"insert into effects (name) values ('{name_of(event)}')")


class Shop:
    """A database with the table ``effects``, and a new topic and group."""

    def __init__(self, kind: str, database: Database, hosts: str) -> None:
        self.kind, self.database, self.hosts, self.url = kind, database, hosts, database.url
        self.topic = uuid4().hex
        self.settings: dict[str, Any] = {"bootstrap.servers": hosts}
        self._has_topic = False

    def send(self, *values: str | bytes, partition: int = 0, **fields: Any) -> None:
        address = {"bootstrap.servers": self.hosts}
        if not self._has_topic:
            admin, self._has_topic = AdminClient({**address}), True
            admin.create_topics([NewTopic(self.topic, 2, 1)])[self.topic].result()
        producer = confluent_kafka.Producer({**address, "max.in.flight": 1})
        producer.list_topics(self.topic)
        for value in values:
            producer.produce(self.topic, value, partition=partition, **fields)
        assert producer.flush(TIMEOUT_S) == 0

    def consuming(self, handler: Handler, **options: Any) -> Any:
        return consuming(self.kind, self.url, self.settings, self.topic, handler, **options)

    def effects(self) -> list[str]:
        return self.database.run("select name from effects order by id")

    def dead_letters(self) -> list[str]:
        return self.database.run("select error from quorate_dead_letters order by failed_at")

    def age_dead_letters(self) -> None:
        self.database.run("update quorate_dead_letters set failed_at = '2020-01-01'")

    def offset(self) -> int:
        with closing(confluent_kafka.Consumer({**self.settings, "group.id": self.topic})) as group:
            return max(0, group.committed([confluent_kafka.TopicPartition(self.topic, 0)], TIMEOUT_S)[0].offset)


@pytest.fixture(scope="module", params=["quorate", pytest.param("apache", marks=pytest.mark.soak)])
def hosts(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    if request.param == "apache" and (reason := kafkas.why_no_apache()):
        pytest.skip(reason)
    kind = kafkas.APACHE if request.param == "apache" else kafkas.OURS
    with kafkas.Cluster(kind, tmp_path_factory.mktemp("kafka"), settings=BROKER) as cluster:
        yield cluster.bootstrap


@pytest.fixture
def kind() -> str:
    return "url"


@pytest.fixture
def shop(kind: str, hosts: str, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shop]:
    monkeypatch.setattr(replays, "SCAN_INTERVAL", 50 * MILLISECOND)
    monkeypatch.setattr(dead_letters, "RETRY_AFTER", 3600 * SECOND)
    monkeypatch.setattr(loop, "_PAUSE_MAX", 500 * MILLISECOND)
    database = request.getfixturevalue("mysql" if "mysql" in kind else "postgres")
    database.run("create table effects (id serial primary key, name varchar(50))")
    yield Shop(kind, database, hosts)
    database.run("drop table effects")


# ---- The handler


@pytest.mark.slow
@kinds("psycopg", "async url", "async url mysql")
def test_each_event_is_applied_once_or_is_a_dead_letter_until_its_replay(shop: Shop) -> None:
    calls: list[outbox.Event] = []
    is_fixed = False

    async def handle(connection: Any, event: outbox.Event) -> None:
        await execute(connection, f"insert into effects (name) values ('{event.offset}')")
        if event.key:
            calls.append(event)
            if not is_fixed:
                raise TypeError("bad \0 🍎" * 1000)

    shop.send("a", "a", headers={"id": str(uuid4())})
    shop.send(*[bytes(range(256))] * 2, key=b"\xff\0", headers={"id": str(uuid4()), "type": "t", "raw": b"\xfe"})
    shop.send("b")
    with shop.consuming(handle, attempts=3) as consumer:
        until(lambda: consumer.dead_letters == 1 and shop.effects() == ["0", "4"])
        assert len(calls) == 3
        assert shop.dead_letters()[0].startswith("TypeError: bad")
        commands = snippets.snippet("fix/consumer.md", "replay = true", "sql").replace("shipping", shop.topic)
        show, replay, _ = commands.splitlines()
        (row_id,) = shop.database.run(show)
        assert row_id.endswith(calls[0].id)
        shop.age_dead_letters()
        until(lambda: shop.database.run("select 1 from quorate_dead_letters where failed_at > '2021-01-01'"))
        is_fixed = True
        shop.database.run("update quorate_dead_letters set replay = false, failed_at = '2020-01-01'")
        shop.database.run(replay.replace("ID", row_id))
        until(lambda: consumer.dead_letters == 0 and not consumer.error)
    assert (shop.effects(), shop.offset(), calls) == (["0", "4", "2"], 5, [calls[0]] * 5)
    assert consumer.error == "the consumer is not running"


@kinds("url", slow=("pymysql", "engine psycopg2", "async sessions asyncpg"))
def test_a_handler_cannot_lose_an_event_by_misusing_the_transaction(shop: Shop) -> None:
    async def handle(connection: Any, event: outbox.Event) -> None:
        await apply(connection, event)
        for step in name_of(event).split():
            if step == "swallow":
                with suppress(Exception):
                    await execute(connection, "select nothing")
            elif step.endswith("()"):
                await resolved(getattr(connection, step[:-2])())
            elif step != "good":
                await execute(connection, "select nothing" if step == "fail" else step)

    shop.send("commit() fail", "rollback()", "rollback", "commit", "commit fail", "fail", "swallow", "good")
    with shop.consuming(handle, attempts=2):
        until(lambda: "good" in shop.effects())
    errors = shop.dead_letters()
    if "mysql" in shop.kind:
        # MySQL cannot refuse a COMMIT, and a failed statement leaves its transaction intact.
        assert shop.effects() == ["commit", "commit fail", "swallow", "good"]
        assert ["may have committed" in error for error in errors] == [False, False, True, True, False]
    else:
        assert shop.effects() == ["good"]
        assert ["must not commit" in error for error in errors] == [False, False, False, True, True, False, False]


@pytest.mark.slow
@kinds("sessions psycopg", among=[kind for kind in ALL if "sessions" in kind])
def test_a_session_is_flushed_and_can_add_the_next_event(shop: Shop) -> None:
    from sqlalchemy import orm

    class Base(orm.DeclarativeBase):
        pass

    class Effect(Base):
        __tablename__ = "effects"
        id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
        name: orm.Mapped[str]

    async def handle(session: Any, event: outbox.Event) -> None:
        add = outbox.aadd if "async" in shop.kind else outbox.add
        await resolved(add(session, "shipment", 1, "sent", name_of(event)))
        session.add(Effect(id=int(name_of(event)), name=name_of(event)))
        if event.offset == 0:
            await resolved(session.commit())

    shop.send("1", "1", "2")
    with shop.consuming(handle, attempts=2):
        until(lambda: shop.effects() == ["1", "2"])
    assert shop.database.payloads() == ["1", "2"]
    assert ["IntegrityError" in error for error in shop.dead_letters()] == [True]


@pytest.mark.slow
@kinds("sessions psycopg", among=["sessions psycopg"])
def test_objects_that_listeners_add_commit_with_the_event(shop: Shop) -> None:
    from sqlalchemy import orm
    from sqlalchemy.event import listen

    class Base(orm.DeclarativeBase):
        pass

    class Effect(Base):
        __tablename__ = "effects"
        id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
        name: orm.Mapped[str]

    async def handle(session: Any, event: outbox.Event) -> None:
        listen(session, "before_commit", lambda _: session.add(Effect(id=1, name="row")))
        listen(session, "after_flush", lambda *_: session.add(Effect(id=2, name="row")), once=True)

    shop.database.run("alter table effects add unique (name)")
    shop.send("a")
    with shop.consuming(handle, attempts=1):
        until(shop.dead_letters)
    assert shop.effects() == []


@pytest.mark.slow
@kinds("sessions psycopg", among=[kind for kind in POSTGRES_KINDS if "sessions" in kind])
def test_after_commit_runs_once_when_the_event_has_committed(shop: Shop) -> None:
    from sqlalchemy.event import listen

    seen: list[list[str]] = []

    async def handle(session: Any, event: outbox.Event) -> None:
        listen(getattr(session, "sync_session", session), "after_commit", lambda _: seen.append(shop.effects()))
        await apply(session, event)

    shop.database.run("alter table effects add unique (name) initially deferred")
    shop.send("a", "a", "b")
    with shop.consuming(handle, attempts=2):
        until(lambda: shop.effects() == ["a", "b"])
    assert seen == [["a"], ["a", "b"]]


@pytest.mark.slow
@kinds("sessions psycopg", among=["url", "async url", "pymysql", "sessions psycopg", "async sessions asyncpg"])
def test_a_handler_cannot_close_its_session_or_connection(shop: Shop) -> None:
    async def handle(connection: Any, event: outbox.Event) -> None:
        await apply(connection, event)
        await resolved(getattr(connection, name_of(event))())

    methods = ["close", "reset", "invalidate"] if "sessions" in shop.kind else ["close"]
    shop.send(*methods)
    with shop.consuming(handle, attempts=1):
        until(lambda: len(shop.database.received()) == len(methods))
    assert ["close" in error for error in shop.dead_letters()] == [True] * len(methods)


@pytest.mark.slow
@kinds("url mysql", among=MYSQL_KINDS)
@pytest.mark.parametrize("is_replay", [False, True])
def test_a_commit_of_the_handler_does_not_mark_the_event_as_done(shop: Shop, is_replay: bool) -> None:
    """Afterwards the connection is lost, so only the next attempt can notice the commit."""
    steps = ["select nothing"] * 2 if is_replay else []
    steps += "truncate effects", "kill connection_id()"

    async def handle(connection: Any, event: outbox.Event) -> None:
        while steps:
            await execute(connection, steps.pop(0))
        await apply(connection, event)

    shop.send("a")
    with shop.consuming(handle, attempts=2):
        for _ in range(1 + is_replay):
            until(lambda: shop.database.run("select 1 from quorate_dead_letters where failed_at > '2021-01-01'"))
            assert ["may have committed" in error for error in shop.dead_letters()] == [not steps]
            assert shop.database.run("select replay from quorate_dead_letters") == [bool(steps)]
            shop.database.run("update quorate_dead_letters set replay = true, failed_at = '2020-01-01'")
        until(lambda: not shop.dead_letters())
    assert shop.effects() == ["a"]


@kinds("url", slow=("pymysql", "async sessions asyncpg"))
def test_a_conflict_repeats_the_whole_transaction_and_is_no_failure(shop: Shop) -> None:
    def rename(row: optimistic.RowValues) -> dict[str, str]:
        shop.database.run("update effects set version = version + 1 where id = 1 and version < 2")
        return {"name": row["name"] + "!"}

    async def handle(connection: Any, event: outbox.Event) -> None:
        await apply(connection, event)
        update: Any = optimistic.aupdate if "async" in shop.kind else optimistic.update
        await resolved(update(optimistic.Row(connection, "effects", {"id": 1}), rename))

    shop.database.run("alter table effects add version int default 1", "insert into effects (name) values ('row')")
    shop.send("a")
    with shop.consuming(handle, attempts=1):
        until(shop.database.received)
    assert (shop.effects(), shop.dead_letters()) == (["row!", "a"], [])


@pytest.mark.slow
@kinds("url", "url mysql", among=["url", "url mysql"])
def test_an_id_is_a_duplicate_only_in_its_topic_or_if_an_earlier_version_has_recorded_it(shop: Shop) -> None:
    other = Shop(shop.kind, shop.database, shop.hosts)
    shared, old, dead = (str(uuid4()) for _ in range(3))
    fields = {"id": dead, "key": "k", "value": "dead", "headers": {}, "topic": shop.topic, "partition": 0, "offset": 0}
    shop.database.run(
        f"insert into quorate_inbox (consumer, id) values ('{shop.topic}', '{old}'), ('{shop.topic}', '{dead}')",
        "insert into quorate_dead_letters (consumer, id, topic, event, error, failed_at) "
        f"values ('{shop.topic}', '{dead}', '{shop.topic}', '{json.dumps(fields)}', 'KeyError', '2020-01-01')",
    )
    shop.send("old", headers={"id": old})
    shop.send("dead", headers={"id": dead})
    for source, name in (shop, "order"), (other, "payment"):
        source.send(name, name, headers={"id": shared})
        source.send("last")
    with shop.consuming(apply, topics=[shop.topic, other.topic]):
        until(lambda: shop.effects().count("last") == 2)
        assert sorted(shop.effects()) == ["last", "last", "order", "payment"]
        shop.database.run("update quorate_dead_letters set replay = true")
        until(lambda: not shop.dead_letters())
    assert shop.effects()[4:] == ["dead"]


@pytest.mark.slow
@pytest.mark.parametrize("way", ["update", "sqlalchemy"])
def test_a_handler_that_has_committed_elsewhere_is_not_repeated(shop: Shop, way: str) -> None:
    import sqlalchemy

    ledger = sqlalchemy.create_engine(shop.url, poolclass=sqlalchemy.NullPool)

    async def handle(connection: Any, event: outbox.Event) -> None:
        if way == "update":
            optimistic.update(optimistic.Row(ledger, "effects", {"id": 1}), lambda row: {"name": row["name"] + "!"})
        else:
            with ledger.begin() as second:
                second.exec_driver_sql("update effects set name = name || '!'")
        if name_of(event) == "conflict":
            raise optimistic.ConflictError
        await execute(connection, name_of(event))

    shop.database.run("alter table effects add version int default 1", "insert into effects (name) values ('paid')")
    shop.send("conflict", "select nothing", "select pg_terminate_backend(pg_backend_pid())")
    with shop.consuming(handle):
        until(lambda: len(shop.dead_letters()) == 3)
    assert shop.effects() == ["paid!!!"]
    assert shop.database.run("select replay from quorate_dead_letters") == [False] * 3


@kinds("url", among=["url", "async url"])
def test_a_driver_cannot_hide_an_exception_of_the_handler(shop: Shop) -> None:
    async def handle(connection: Any, event: outbox.Event) -> None:
        await apply(connection, event)
        if name_of(event) == "a":
            raise psycopg.Rollback

    shop.send("a", "b")
    with shop.consuming(handle, attempts=2):
        until(lambda: shop.effects() == ["b"])
    assert ["Rollback" in error for error in shop.dead_letters()] == [True]


@pytest.mark.slow
@kinds("url", among=POSTGRES_KINDS)
def test_the_role_and_schema_of_a_handler_apply_to_its_triggers_but_not_to_the_inbox(shop: Shop) -> None:
    check = "begin assert (current_user, current_schema) = ('pg_monitor', 'pg_catalog'); return null; end"

    async def handle(connection: Any, event: outbox.Event) -> None:
        await execute(connection, f"create function pg_temp.verify() returns trigger language plpgsql as $${check}$$")
        await execute(
            connection,
            "create constraint trigger verify after insert on effects initially deferred "
            "for each row execute function pg_temp.verify()",
        )
        await execute(connection, "set local role pg_monitor")
        await execute(connection, "set local search_path = pg_catalog")
        await execute(connection, "insert into public.effects values (1, 'a')")

    shop.database.run("grant insert on effects to pg_monitor")
    shop.send("a")
    with shop.consuming(handle, attempts=1):
        until(shop.database.received)
        assert (shop.effects(), shop.dead_letters()) == (["a"], [])
        shop.database.run("drop trigger verify on effects")


@kinds("url", slow=("url mysql",), among=["url", "url mysql"])
def test_a_second_copy_of_an_event_waits_for_the_handler_of_the_first(shop: Shop) -> None:
    is_running, may_finish = threading.Event(), threading.Event()

    async def handle(connection: Any, event: outbox.Event) -> None:
        is_running.set()
        assert may_finish.wait(TIMEOUT_S)
        await apply(connection, event)

    shop.send("first", headers={"id": (held := str(uuid4()))})
    with shop.consuming(handle), shop.database.connect() as second:
        assert is_running.wait(TIMEOUT_S)
        try:
            second.cursor().execute(
                "set innodb_lock_wait_timeout = 1" if "mysql" in shop.kind else "set lock_timeout = 1"
            )
            with pytest.raises(second.OperationalError, match="timeout"):
                outbox.Inbox(shop.topic).record(second, f"{shop.topic}/{held}")
        finally:
            may_finish.set()
    assert shop.effects() == ["first"]


@pytest.mark.slow
def test_a_mysql_connection_leaves_autocommit_mode(mysql: Database) -> None:
    """After a deadlock, the statements of a handler that retries by itself would commit one by one."""

    async def autocommits() -> bool:
        server = mysql.server
        assert isinstance(server, XaServer)
        transactions = Transactions(lambda: server.connect(autocommit=True), is_async=False)
        async with transactions.begin() as transaction:
            found: bool = transaction.adapter.connection.get_autocommit()
        await transactions.close()
        return found

    assert not asyncio.run(autocommits())


@kinds("async url", among=["async url"])
def test_the_tasks_of_a_handler_neither_end_the_consumer_nor_hide_a_commit(shop: Shop) -> None:
    stragglers: list[asyncio.Task[None]] = []

    async def read_late(connection: Any) -> None:
        while connection.info.transaction_status.name != "IDLE":  # noqa: ASYNC110
            await asyncio.sleep(0)
        await connection.execute("select 1")

    async def handle(connection: Any, event: outbox.Event) -> None:
        await apply(connection, event)
        if name_of(event) == "canceled":
            raise asyncio.CancelledError
        if name_of(event) == "straggler":
            stragglers.append(asyncio.create_task(read_late(connection)))

    shop.send("canceled", "straggler")
    with shop.consuming(handle, attempts=1):
        until(lambda: stragglers and stragglers[0].done())
        shop.send("last")
        until(lambda: shop.offset() == 3)
    assert (shop.effects(), len(shop.dead_letters())) == (["straggler", "last"], 1)


def test_a_constraint_that_fails_at_the_commit_makes_a_dead_letter(shop: Shop) -> None:
    shop.database.run("alter table effects add unique (name) initially deferred")
    shop.send("a", "a", "b")
    with shop.consuming(apply, attempts=1):
        until(lambda: shop.effects() == ["a", "b"])
    assert ["UniqueViolation" in error for error in shop.dead_letters()] == [True]


@pytest.mark.slow
def test_the_handler_gets_the_headers_and_continues_the_trace(shop: Shop) -> None:
    seen = []

    async def handle(_: Any, event: outbox.Event) -> None:
        seen.append((event.type, event.json(), event.headers, trace.get_current_span().get_span_context().trace_id))

    headers = {"type": "created", "traceparent": f"00-{17:032x}-{1:016x}-01"}
    shop.send("[1]", headers={**headers, "tracestate": None, "outbox.headers": '{"tenant": "a", "type": "other"}'})
    shop.send("[2]", headers={**headers, "outbox.headers": "[]"})
    with shop.consuming(handle):
        until(lambda: len(seen) == 2)
    assert seen[0] == ("created", [1], {**headers, "tenant": "a"}, 17)
    assert seen[1] == ("created", [2], {**headers, "outbox.headers": "[]"}, 17)


def second_participant(mysql: Database) -> Any:
    return (transactions.MariaDB if mysql.dialect == "mariadb" else transactions.MySQL)("mysql", mysql.url)


@pytest.mark.slow
@pytest.mark.parametrize(("inbox", "is_async"), [("postgres", False), ("mysql", True)])
def test_a_handler_writes_to_two_databases_in_one_commit(
    shop: Shop, mysql: Database, monkeypatch: pytest.MonkeyPatch, inbox: str, is_async: bool
) -> None:
    monkeypatch.setattr(dead_letters, "RETRY_AFTER", 0)
    failures: list[Exception] = [KeyError(), KeyError(), optimistic.ConflictError()]

    async def handle(tx: Any, event: outbox.Event) -> None:
        for name in "postgres", "mysql":
            await apply(await resolved(tx.enlist(name)), event)
        if failures:
            raise failures.pop()
        if name_of(event) == "b":
            consumer.stop()

    async def run() -> None:
        async with AsyncExitStack() as stack:
            await enter(stack, coordinator)
            await resolved(consumer.run())

    databases = transactions.Postgres("postgres", shop.url), [second_participant(mysql)]
    coordinator = (transactions.Coordinator if is_async else sync.Coordinator)(*databases, space=shop.topic[:8])
    create: Any = outbox.AsyncConsumer if is_async else outbox.Consumer
    handler = handle if is_async else lambda tx, event: run_blocking(handle(tx, event))
    options = {"group": shop.topic, "topics": [shop.topic], "attempts": 1, "coordinator": coordinator}
    consumer = create(inbox, FAST | shop.settings, handler=handler, **options)
    mysql.run("create table effects (id serial primary key, name varchar(50))")
    try:
        shop.send("a", "a", key="k", headers={"id": str(uuid4())})
        shop.send("b", key="k")
        asyncio.run(run()) if is_async else run_blocking(run())
        assert shop.effects() == mysql.run("select name from effects order by id") == ["a", "b"]
    finally:
        mysql.run("drop table effects")
        shop.database.run("delete from quorate.quorate_decisions")  # Other tests on this server count them.


@pytest.mark.slow
def test_an_event_whose_two_phase_commit_was_in_doubt_is_retried(
    shop: Shop, mysql: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    def handle(tx: Any, event: outbox.Event) -> None:
        for name in "postgres", "mysql":
            run_blocking(apply(tx.enlist(name), event))

    databases = transactions.Postgres("postgres", shop.url), [second_participant(mysql)]
    mysql.run("create table effects (id serial primary key, name varchar(50))")
    shop.send("a", "b", key="k")
    # The doubt lasts for the sum of both limits. The transaction's is the longer one, because an attempt that exceeds
    # it counts towards a dead letter.
    monkeypatch.setattr("quorate.transactions.protocol.commit.DECISION_TIMEOUT", 500 * MILLISECOND)
    coordinator = sync.Coordinator(*databases, space=shop.topic[:8], timeout=6, sweep_every=0.2)
    with coordinator, ThreadPoolExecutor(1) as thread:
        shop.database.run(
            "create function cut() returns trigger language plpgsql "
            "as $$begin perform pg_terminate_backend(pg_backend_pid()); return null; end$$",
            "create constraint trigger cut after insert on quorate.quorate_decisions initially deferred "
            "for each row execute function cut()",
        )
        options: Any = {"group": shop.topic, "topics": [shop.topic], "coordinator": coordinator}
        consumer = outbox.Consumer("postgres", FAST | shop.settings, handler=handle, **options)
        running = thread.submit(consumer.run)
        try:
            until(lambda: "InDoubtError" in consumer.error or shop.dead_letters())
            shop.database.run("drop function cut cascade")
            assert not shop.dead_letters()
            until(lambda: shop.effects() == mysql.run("select name from effects order by id") == ["a", "b"])
        finally:
            consumer.stop()
            running.result()
            shop.database.run("drop function if exists cut cascade")
            until(lambda: not mysql.run("xa recover"))
            mysql.run("drop table effects")
    shop.database.run("delete from quorate.quorate_decisions")


# ---- An outage of something that the handler calls


@pytest.mark.slow
@kinds("url", "url mysql", "async sessions asyncpg")
def test_a_key_keeps_its_order_while_other_keys_go_on(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    calls: Counter[str] = Counter()
    failing = {"a0", "b1"}

    async def handle(connection: Any, event: outbox.Event) -> None:
        calls[name_of(event)] += 1
        await apply(connection, event)
        if name_of(event) in failing:
            raise ConnectionRefusedError

    def send(*names: str) -> None:
        for key, run in groupby(names, lambda name: name[0]):
            shop.send(*run, key=key)

    def effects_of(key: str) -> list[int]:
        return [int(name[1:]) for name in shop.effects() if name[0] == key]

    send("b0", *(f"a{number}" for number in range(12)), "b1", "b2", "c0")
    with shop.consuming(handle):
        until(lambda: effects_of("c"))
    assert calls == {"b0": 1, "a0": 3, "b1": 1, "c0": 1}

    # Another instance finds the waiting keys in the database, and retries only their first events.
    send("c1", "a12", "c2")
    monkeypatch.setattr(dead_letters, "RETRY_AFTER", 0)
    with shop.consuming(handle) as consumer:
        until(lambda: calls["a0"] > 4 and calls["b1"] > 2 and calls["c2"])
        assert shop.effects() == ["b0", "c0", "c1", "c2"]
        failing.remove("a0")
        send("a13")
        until(lambda: len(effects_of("a")) == 14)
        # The operator gives up on b1.
        discard = snippets.snippet("fix/consumer.md", "replay = true", "sql").splitlines()[2]
        first = shop.database.run("select id from quorate_dead_letters order by id")[0]
        until(lambda: shop.database.run(discard.replace("shipping", shop.topic).replace("ID", first)) or calls["b2"])
        until(lambda: consumer.dead_letters == 0)
    assert (effects_of("a"), effects_of("b")) == (list(range(14)), [0, 2])


@pytest.mark.slow
def test_a_key_that_has_recovered_does_not_wait_for_the_keys_that_still_fail(shop: Shop) -> None:
    calls: list[str] = []
    failing = {"a0", "b0"}

    async def handle(_: Any, event: outbox.Event) -> None:
        calls.append(name_of(event))
        assert name_of(event) not in failing

    shop.send("a0", "a1", "a2", key="a")
    shop.send("b0", key="b")
    with shop.consuming(handle, attempts=1):
        until(lambda: len(shop.dead_letters()) == 4)
        failing.remove("a0")
        shop.database.run("update quorate_dead_letters set failed_at = failed_at - interval '1 day'")
        until(lambda: len(calls) == 6)
    assert calls == ["a0", "b0", "a0", "a1", "a2", "b0"]


@pytest.mark.slow
def test_a_dead_letter_that_another_instance_has_stored_holds_up_its_key(shop: Shop) -> None:
    """The other instance has lost the partition while its handler was running."""

    async def handle(connection: Any, event: outbox.Event) -> None:
        await apply(connection, event)
        if name_of(event) == "before":
            other = Processor(
                Transactions(shop.url, is_async=True), shop.topic, Expiry(shop.topic, RETENTION), handle, is_async=True
            )
            failed = replace(event, id=held, offset=1)
            with ThreadPoolExecutor(1) as thread:
                thread.submit(asyncio.run, store(other, failed)).result()

    async def store(other: Processor, event: outbox.Event) -> None:
        await other.store_dead_letter(event, HandlerError(KeyError()))
        await other.close()

    shop.send("before", key="a")
    shop.send("failed", key="a", headers={"id": (held := str(uuid4()))})
    shop.send("later", key="a")
    with shop.consuming(handle):
        until(lambda: shop.offset() == 3)
    assert (shop.effects(), len(shop.dead_letters())) == (["before"], 2)


# ---- The database


@pytest.mark.slow
@kinds("url mysql", "asyncpg", "sessions psycopg")
def test_an_outage_makes_no_dead_letters(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replays, "SCAN_INTERVAL", 10**15)  # Its commits would meet the proxy first.
    read_only = (
        "set session transaction read only" if "mysql" in shop.kind else "set default_transaction_read_only = on"
    )
    calls: Counter[str] = Counter()

    async def handle(connection: Any, event: outbox.Event) -> None:
        await apply(connection, event)
        calls[name := name_of(event)] += 1
        if calls[name] > 1:
            return
        if name.startswith("cut"):
            outage.enter_context(proxy.down())
            if name != "cut":
                with suppress(Exception):
                    await apply(connection, event)
            if name == "cut and hide":
                raise KeyError
        elif name == "demote":
            await execute(connection, read_only)

    names = ["cut", "cut and swallow", "cut and hide", "demote", "after"]
    shop.send(*names)
    with DroppingProxy(("127.0.0.1", shop.database.server.port)) as proxy, ExitStack() as outage:
        shop.url = shop.url.replace(str(shop.database.server.port), str(proxy.port))
        with shop.consuming(handle, attempts=1) as consumer:
            for offset in range(3):
                until(partial(lambda text: text in consumer.error, f"offset {offset})"))
                outage.pop_all().close()
            until(lambda: shop.offset() == len(names))
            with proxy.down():
                shop.send("down")
                until(lambda: "the database has failed on event" in consumer.error)
                assert shop.offset() == len(names)
            until(lambda: not consumer.error)
            with proxy.losing(b"commit"):
                shop.send("unanswered", "last")
                until(lambda: "last" in shop.effects())
    assert (shop.effects(), shop.dead_letters()) == ([*names, "down", "unanswered", "last"], [])


@pytest.mark.slow
@kinds("pymysql")
def test_a_deadlock_makes_no_dead_letter(shop: Shop) -> None:
    shop.database.run("insert into effects (name) values ('x'), ('y')")
    both, calls = threading.Barrier(2), []

    async def handle(connection: Any, event: outbox.Event) -> None:
        calls.append(thread := threading.get_ident())
        first = 1 if thread == calls[0] else 2
        await execute(connection, f"select 1 from effects where id = {first} for update")
        if calls.count(thread) == 1:
            both.wait(TIMEOUT_S)
        await execute(connection, f"select 1 from effects where id = {3 - first} for update")
        await apply(connection, event)

    shop.send("a")
    with shop.consuming(handle, attempts=1), shop.consuming(handle, attempts=1, group=uuid4().hex):
        until(lambda: shop.effects() == ["x", "y", "a", "a"])
    assert len(calls) > 2


@pytest.mark.slow
@kinds("url", "url mysql", among=["url", "url mysql", "async sessions asyncpg", "async url mysql"])
def test_a_frozen_instance_holds_up_only_its_partition(shop: Shop) -> None:
    limit = "@@innodb_lock_wait_timeout" if "mysql" in shop.kind else "current_setting('lock_timeout')"
    usual = shop.database.run(f"select {limit}")[0]

    async def handle(connection: Any, event: outbox.Event) -> None:
        assert getattr(connection, "_read_timeout", None) is None
        await execute(connection, f"insert into effects (name) values (concat('{name_of(event)} ', {limit}))")

    shop.send("held", headers={"id": (held := str(uuid4()))})
    with shop.database.connect() as frozen:
        outbox.Inbox(shop.topic).record(frozen, f"{shop.topic}/{held}")
        with shop.consuming(handle, attempts=1) as consumer:
            try:
                until(lambda: held in consumer.error)
                shop.send("other", partition=1)
                until(shop.effects)
            finally:
                frozen.rollback()
            until(lambda: shop.effects() == [f"other {usual}", f"held {usual}"])


@kinds("url", slow=("url mysql", "sessions psycopg"))
def test_an_event_that_always_breaks_its_connection_becomes_a_dead_letter(shop: Shop) -> None:
    kill = "kill connection_id()" if "mysql" in shop.kind else "select pg_terminate_backend(pg_backend_pid())"
    calls = []

    async def handle(connection: Any, event: outbox.Event) -> None:
        calls.append(name_of(event))
        await (execute(connection, kill) if name_of(event) == "bad" else apply(connection, event))

    shop.send("bad", "good")
    with shop.consuming(handle, attempts=2):
        until(shop.effects)
    assert (calls, len(shop.dead_letters())) == (["bad", "bad", "good"], 1)


def test_the_offset_waits_for_the_dead_letter(shop: Shop) -> None:
    shop.database.run("alter table quorate_dead_letters add constraint never check (false)")
    shop.send("'")
    with shop.consuming(apply, attempts=1) as consumer:
        until(lambda: "never" in consumer.error)
    assert (shop.offset(), shop.database.received()) == (0, [])


# ---- Kafka


@pytest.mark.slow
@pytest.mark.parametrize(
    "strategy", ["range", *(pytest.param(one, marks=pytest.mark.soak) for one in ("cooperative-sticky", "consumer"))]
)
def test_a_failing_partition_keeps_its_order_in_rebalances_and_stops_no_other(shop: Shop, strategy: str) -> None:
    threads, is_fixed = set(), False

    async def handle(connection: Any, event: outbox.Event) -> None:
        threads.add(threading.get_ident())
        assert is_fixed or not name_of(event).startswith("bad")
        await apply(connection, event)

    if strategy == "consumer":
        shop.settings |= {"group.protocol": strategy}
    else:
        shop.settings |= {"partition.assignment.strategy": strategy, "heartbeat.interval.ms": 100}
    shop.send("bad 0", "after 0")
    with shop.consuming(handle, attempts=None) as consumer:
        until(lambda: "partition 0, offset 0): AssertionError" in consumer.error)
        shop.send("other", "bad 1", "after 1", partition=1)
        until(lambda: "partition 1" in consumer.error)
        with shop.consuming(handle, attempts=None):
            until(lambda: len(threads) == 2)
        assert (shop.effects(), shop.offset()) == (["other"], 0)
        is_fixed = True
        until(lambda: len(shop.effects()) == 5 and not consumer.error)
    assert sorted(shop.effects(), key=lambda name: name[-1]) == ["bad 0", "after 0", "bad 1", "after 1", "other"]


@pytest.mark.soak
def test_a_handler_that_exceeds_the_poll_interval_still_ends(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    async def handle(connection: Any, event: outbox.Event) -> None:
        await execute(connection, "select pg_sleep(2.5)")
        await apply(connection, event)

    monkeypatch.setattr(loop, "_STUCK_AFTER", 500 * MILLISECOND)
    shop.settings |= {"max.poll.interval.ms": 1000, "session.timeout.ms": 1000, "heartbeat.interval.ms": 100}
    shop.send("'", "a")
    with shop.consuming(handle, attempts=2) as consumer:
        until(lambda: "has not responded" in consumer.error)
        until(lambda: shop.offset() == 2)
    assert (shop.effects(), len(shop.dead_letters())) == (["a"], 1)


@pytest.mark.slow
def test_a_late_topic_is_found_and_pauses_grow(shop: Shop, caplog: pytest.LogCaptureFixture) -> None:
    with shop.consuming(apply, attempts=4):
        until(lambda: f"topic not available: {shop.topic}" in caplog.text)
        shop.send("'")
        until(shop.dead_letters)
    assert [line.split()[3] for line in caplog.messages if "retry in" in line] == ["0.01", "0.02", "0.04"]


@pytest.mark.soak
def test_an_outage_of_kafka_is_reported_and_ends(shop: Shop) -> None:
    with running_cluster(kafka=1) as cluster:
        shop = Shop(shop.kind, shop.database, cluster.kafka.hosts)
        shop.send("a")
        with shop.consuming(apply) as consumer:
            until(shop.effects)
            cluster.kafka.members[0].kill()
            until(lambda: "unreachable" in consumer.error)
            cluster.kafka.members[0].start()
            shop.send("b")
            until(lambda: shop.effects() == ["a", "b"] and not consumer.error)


# ---- Shutdown


@pytest.mark.slow
@pytest.mark.parametrize("is_wrapped", [False, True])
def test_a_cancellation_rolls_back_and_commits_the_earlier_offsets(shop: Shop, is_wrapped: bool) -> None:
    async def handle(connection: Any, event: outbox.Event) -> None:
        await apply(connection, event)
        if event.offset:
            (consuming_task,) = asyncio.all_tasks() - {asyncio.current_task()}
            consuming_task.cancel()
            try:
                await asyncio.Event().wait()
            finally:
                assert not is_wrapped

    shop.send("a", "b")
    consumer = outbox.AsyncConsumer(shop.url, shop.hosts, group=shop.topic, topics=[shop.topic], handler=handle)
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(consumer.run())
    assert (shop.effects(), shop.offset(), signal.getsignal(signal.SIGTERM)) == (["a"], 1, signal.SIG_DFL)


TERMINATED = """
import asyncio, os, sys
from quorate import outbox

async def handle(connection, event):
    os.kill(os.getpid(), 15)
    await asyncio.wait([idle])
    await connection.execute("insert into effects (name) values ('finished')")

def run(name):
    return outbox.AsyncConsumer(*sys.argv[1:3], group=name, topics=[name], handler=handle).run()

async def main():
    global idle
    idle = asyncio.create_task(run("idle"))
    await asyncio.gather(idle, run(sys.argv[3]))

asyncio.run(main())
"""


@pytest.mark.slow
def test_sigterm_ends_an_asyncio_program_after_the_current_event_of_each_consumer(shop: Shop) -> None:
    shop.send("a", "b")
    done = subprocess.run([sys.executable, "-c", TERMINATED, shop.url, shop.hosts, shop.topic], timeout=TIMEOUT_S)
    assert (done.returncode, shop.effects(), shop.offset()) == (-signal.SIGTERM, ["finished"], 1)


@pytest.mark.slow
@kinds("django", among=["django", "django mysql"])
def test_django_until_sigterm(shop: Shop) -> None:
    shop.send("a", "swallow", "commit", "close", "disconnect", "sigterm", "later")
    program = Path(__file__).with_name("django_consumer.py")
    subprocess.run([sys.executable, program, shop.url, shop.hosts, shop.topic], timeout=TIMEOUT_S, check=True)
    assert (shop.effects(), len(shop.dead_letters()), shop.offset()) == (["a", "sigterm"], 4, 6)


GEVENT = """
from gevent import monkey
monkey.patch_all()
import gevent, sys
from quorate import outbox
from quorate.outbox.consumer import replays

replays.SCAN_INTERVAL = 10**15  # Only the wait for Kafka is left to give way to the other greenlets.
seen = []
consumer = outbox.Consumer(*sys.argv[1:3], group=sys.argv[3], topics=[sys.argv[3]], handler=lambda *_: seen.append(1))
running = gevent.spawn(consumer.run)
while not seen:
    gevent.sleep(0.01)
for _ in range(50):
    gevent.sleep(0.01)
consumer.stop()
running.get()
"""


@pytest.mark.slow
def test_other_greenlets_run_beside_an_idle_consumer(shop: Shop) -> None:
    shop.send("a")
    subprocess.run([sys.executable, "-c", GEVENT, shop.url, shop.hosts, shop.topic], timeout=TIMEOUT_S, check=True)
    assert shop.offset() == 1


# ---- Mistakes in the setup


def generator(*_: object) -> Iterator[None]:
    yield


@pytest.mark.slow
def test_a_pool_is_refused(shop: Shop) -> None:
    with ConnectionPool(shop.url.replace("+psycopg", ""), min_size=1) as pool:
        consumer = outbox.Consumer(pool.getconn, shop.hosts, group="a", topics=["a"], handler=lambda *_: None)
        with pytest.raises(UsageError, match="connection of a pool"):
            consumer.run()


@pytest.mark.slow
def test_a_mistake_that_shows_only_at_run_time_ends_the_consumer(shop: Shop) -> None:
    import sqlalchemy

    shop.send("a")
    autocommit = sqlalchemy.create_engine(shop.url, isolation_level="AUTOCOMMIT")
    cases: list[tuple[Any, Any, Any, str]] = [
        (outbox.Consumer, shop.url, lambda *both: apply(both[0], both[1]), "wrong kind"),
        (outbox.Consumer, shop.url, lambda *_: generator(), "wrong kind"),
        (outbox.AsyncConsumer, shop.url, lambda *_: None, "wrong kind"),
        (outbox.AsyncConsumer, lambda: psycopg.connect(shop.url.replace("+psycopg", "")), apply, "has returned"),
        (outbox.Consumer, autocommit, lambda *_: None, "AUTOCOMMIT"),
    ]
    for create, database, handler, message in cases:
        consumer = create(database, FAST | shop.settings, group=shop.topic, topics=[shop.topic], handler=handler)
        with pytest.raises((TypeError, UsageError), match=message):
            asyncio.run(consumer.run())
    assert (shop.offset(), shop.database.received()) == (0, [])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"handler": apply}, "wrong kind"),
        ({"handler": generator}, "wrong kind"),
        ({"handler": lambda _: None}, "handler is invalid"),
        ({"topics": "orders"}, "list of topic names"),
        ({"topics": ["^orders"]}, "list of topic names"),
        ({"coordinator": object()}, "expected a Coordinator"),
        ({"attempts": 0}, "at least 1"),
        ({"retry_pause": 0}, "retry_pause"),
        ({"kafka": ""}, "Kafka's address"),
        ({"kafka": {"enable.auto.offset.store": True}}, "manages"),
        ({"kafka": {"topic.auto.offset.reset": "latest"}}, "manages"),
        ({"kafka": {"default.topic.config": {}}}, "manages"),
        ({"kafka": {"isolation.level": "read_uncommitted"}}, "manages"),
        ({"kafka": {"group.id": "other"}}, "manages"),
    ],
)
def test_an_unsafe_argument_is_refused(change: dict[str, Any], message: str) -> None:
    valid: dict[str, Any] = {"database": "postgresql://", "kafka": "a:1", "group": "a", "topics": ["a"]}
    with pytest.raises((TypeError, ValueError, UsageError), match=message):
        outbox.Consumer(**{**valid, "handler": lambda *_: None, **change})


@pytest.mark.slow
def test_an_open_session_or_an_unbound_factory_is_refused() -> None:
    from sqlalchemy import orm

    cases: list[tuple[Any, str]] = [(orm.Session(), "can reconnect"), (orm.sessionmaker(), "exactly one engine")]
    for database, message in cases:
        with pytest.raises((TypeError, ValueError, UsageError), match=message):
            outbox.Consumer(database, "a:1", group="a", topics=["a"], handler=lambda *_: None)


def test_tables_of_a_later_version_are_refused_and_left_alone(shop: Shop) -> None:
    comment = "comment on table {} is {}" if shop.database.dialect == "postgresql" else "alter table {} comment {}"
    shop.database.run(comment.format("quorate_inbox", "'quorate-format 2'"))
    consumer = outbox.Consumer(shop.url, shop.hosts, group=shop.topic, topics=[shop.topic], handler=lambda *_: None)
    with pytest.raises(UsageError, match="quorate_inbox has format version 2, expected 1"):
        consumer.run()
    with pytest.raises(outbox.DatabaseError, match="quorate_inbox has format version 2"):
        outbox.Backlog(shop.url).status()
