"""The switch from our relay to the real Debezium, by the steps in debezium.md, while the application writes."""

import itertools
import sys
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import confluent_kafka
import psycopg
import pytest
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from tests.libraries.support.debezium import Connect
from tests.support.databases import MySQL, Postgres, why_no_mysql, why_no_postgres
from tests.support.kafka import APACHE, Cluster, why_no_apache
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ServerProcess, wait_until

from quorate import outbox
from quorate.outbox.consumer.event import from_message

pytestmark = [pytest.mark.soak, pytest.mark.timeout(600)]

PARTITIONS = 5
KEYS = [(kind, key) for kind in ("order", "Bank_account.v-2") for key in ("1", "007", "true", "a b", "订单", "é🙂")]
TYPES = ("Order.Paid", "created", "已付款", "12", '{"a": "b"}')
PAYLOADS = (
    *(None, "", '{"b":  1.0, "a": null}', "null", 'Grüße, 世界 🙂\n\\"'),
    *("".join(map(str, range(6000))), bytes(range(256))),
)
TRACEPARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
HEADERS: tuple[dict[str, str], ...] = (
    {},
    {"traceparent": TRACEPARENT},
    {"traceparent": TRACEPARENT, "tracestate": "a=1,b=2", "tenant": "007"},
    {"租户": 'é🙂\n\\"', "empty": ""},
)


class Record(NamedTuple):
    """A record, as the handler of our consumer sees it."""

    headers: Mapping[str, str]
    value: bytes | None


class Shop:
    """An application and its consumer. Neither knows which program publishes the events.

    Attributes:
        committed: The events of each topic and key, in the order of their commits.
        applied: The same for the records that the inbox has let through.
        duplicates: The other records.
        partitions: The partitions in which each topic and key was seen.
    """

    def __init__(self) -> None:
        self.committed: dict[tuple[str, bytes], list[Record]] = defaultdict(list)
        self.applied: dict[tuple[str, bytes], list[Record]] = defaultdict(list)
        self.duplicates: list[tuple[tuple[str, bytes], Record]] = []
        self.partitions: dict[tuple[str, bytes], set[int]] = defaultdict(set)
        self.commits = self.applications = 0
        self._events = zip(itertools.cycle(KEYS), itertools.cycle(TYPES), itertools.cycle(PAYLOADS))

    def write(self, connection: Any) -> None:
        """Roll an event back, and commit another."""
        (kind, key), event_type, payload = next(self._events)
        outbox.add(connection, kind, key, "rolled back", payload)
        connection.rollback()
        headers = HEADERS[self.commits % len(HEADERS)]
        event_id = outbox.add(connection, kind, key, event_type, payload, headers=headers)
        connection.commit()
        headers = {"id": str(event_id), "type": event_type, **headers}
        value = payload.encode() if isinstance(payload, str) else payload
        self.committed[f"outbox.event.{kind}", key.encode()].append(Record(headers, value))
        self.commits += 1

    def consume(self, connection: Any, consumer: Any, inbox: outbox.Inbox) -> None:
        if (message := consumer.poll(0.1)) is None:
            return
        is_new = inbox.record(connection, message)
        connection.commit()
        key, record = (message.topic(), message.key()), Record(from_message(message).headers, message.value())
        self.partitions[key].add(message.partition())
        if is_new:
            self.applied[key].append(record)
            self.applications += 1
        else:
            self.duplicates.append((key, record))


@pytest.fixture(params=["postgresql", "mysql"])
def database(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Postgres | MySQL]:
    on_postgres = request.param == "postgresql"
    if reason := why_no_apache() or (why_no_postgres() if on_postgres else why_no_mysql()):
        pytest.skip(reason)
    with Postgres(tmp_path / "db", {"wal_level": "logical"}) if on_postgres else MySQL(tmp_path / "db") as server:
        yield server


def test_consumers_do_not_notice_the_switch(database: Postgres | MySQL, tmp_path: Path) -> None:
    on_postgres, shop, stack = isinstance(database, Postgres), Shop(), ExitStack()
    done_writing, done = threading.Event(), threading.Event()

    def connect() -> Any:
        new = (
            psycopg.connect(database.conninfo) if isinstance(database, Postgres) else database.connect(autocommit=False)
        )
        return stack.enter_context(closing(new))

    def execute(sql: str) -> list[Any]:
        with operator.cursor() as cursor:
            cursor.execute(sql)
            rows = list(cursor.fetchall()) if cursor.description else []
        operator.commit()
        return rows

    def keep_writing(connection: Any) -> None:
        while not done_writing.wait(0.02):
            shop.write(connection)

    def keep_consuming(connection: Any, inbox: outbox.Inbox) -> None:
        while not done.is_set():
            shop.consume(connection, consumer, inbox)

    def wait_for(count: Callable[[], int], expected: int, what: str) -> None:
        def reached() -> bool:
            for task in tasks:
                if task.done():
                    task.result()
            return count() >= expected

        wait_until(reached, TIMEOUT_S, what)

    with stack:
        kafka = stack.enter_context(Cluster(APACHE, tmp_path / "kafka"))
        worker = stack.enter_context(Connect(tmp_path / "connect", kafka.bootstrap, database))
        topics = {f"outbox.event.{kind}" for kind, _ in KEYS}
        admin = AdminClient({"bootstrap.servers": kafka.bootstrap})
        for topic, created in admin.create_topics([NewTopic(topic, PARTITIONS, 1) for topic in topics]).items():
            created.result(TIMEOUT_S)
            kafka.wait_for_topic(topic)
        settings = {"bootstrap.servers": kafka.bootstrap, "group.id": "shop", "enable.auto.commit": False}
        consumer = stack.enter_context(closing(confluent_kafka.Consumer(settings)))
        start = confluent_kafka.OFFSET_BEGINNING
        consumer.assign([confluent_kafka.TopicPartition(t, p, start) for t in topics for p in range(PARTITIONS)])
        operator, writer, reader = connect(), connect(), connect()
        for statement in outbox.ddl("postgresql" if on_postgres else "mysql"):
            execute(statement)
        variety = len(KEYS) * len(PAYLOADS)
        for _ in range(variety):
            shop.write(writer)
        execute("create table undeleted as select * from quorate_outbox")
        worker.wait_until_serving()

        arguments = ["outbox", "relay", "--database", database.url, "--bootstrap-server", kafka.bootstrap]
        relay = ServerProcess([sys.executable, "-m", "quorate", *arguments], tmp_path / "relay.log")
        relay.start()
        stack.callback(relay.kill)
        threads = stack.enter_context(ThreadPoolExecutor(2))
        stack.callback(done.set)
        stack.callback(done_writing.set)
        tasks = [threads.submit(keep_writing, writer), threads.submit(keep_consuming, reader, outbox.Inbox("shop"))]
        wait_for(lambda: shop.applications, 2 * variety, "the relay publishes")
        wait_until(
            lambda: not execute("select 1 from quorate_outbox where id in (select id from undeleted)"),
            TIMEOUT_S,
            "the relay deletes",
        )
        assert relay.stop() == 0

        # A relay can stop before it has deleted what it has published. So both programs send these events.
        execute(
            f"insert into quorate_outbox {'overriding system value' if on_postgres else ''} select * from undeleted"
        )
        wait_for(lambda: shop.commits, shop.commits + variety, "a backlog grows")
        if on_postgres:
            # An update moves a row, as does the reuse of free space. InnoDB always keeps the primary key's order.
            execute("update quorate_outbox set error = null where sequence_number % 5 = 0")
            numbers = execute("select sequence_number from quorate_outbox where id not in (select id from undeleted)")
            assert numbers != sorted(numbers)

        worker.create("outbox", {})
        wait_for(lambda: shop.applications, shop.commits, "Debezium publishes the backlog")
        wait_for(lambda: shop.applications, shop.commits + variety, "Debezium publishes from the database's log")
        execute("delete from quorate_outbox")
        wait_for(lambda: shop.commits, shop.commits + variety, "each key has events after the clean-up")
        done_writing.set()
        tasks[0].result()
        wait_for(lambda: shop.applications, shop.commits, "all events arrive")

    assert shop.applied == shop.committed
    assert len(shop.duplicates) >= variety
    assert all(record in shop.committed[key] for key, record in shop.duplicates)
    assert all(len(partitions) == 1 for partitions in shop.partitions.values()), shop.partitions
    assert len(set().union(*shop.partitions.values())) > 1


@pytest.mark.parametrize("database", ["postgresql"], indirect=True)
def test_a_quiet_outbox_holds_back_the_wal_only_by_default(database: Postgres, tmp_path: Path) -> None:
    with (
        Cluster(APACHE, tmp_path / "kafka") as kafka,
        Connect(tmp_path / "connect", kafka.bootstrap, database) as worker,
        psycopg.connect(database.conninfo, autocommit=True) as connection,
    ):

        def column(sql: str, *parameters: object) -> list[Any]:
            return [row[0] for row in connection.execute(sql, parameters)]

        def start(name: str, changed: Mapping[str, str]) -> None:
            worker.create(name, {"slot.name": name, "publication.name": name, "topic.prefix": name, **changed})

        def is_released(position: str) -> bool:
            connection.execute("checkpoint")  # A slot can only restart at certain records, such as this one.
            slots = column("select slot_name from pg_replication_slots where restart_lsn > %s", position)
            assert "by_default" not in slots
            return "documented" in slots

        for statement in *outbox.ddl("postgresql"), "create database other":
            connection.execute(statement)
        worker.wait_until_serving()
        start("documented", {})
        start("by_default", {"heartbeat.interval.ms": "0"})
        streaming = "select pid from pg_stat_replication where state = 'streaming'"
        wait_until(lambda: len(column(streaming)) == 2, TIMEOUT_S, "both connectors stream")
        with connection.transaction():
            outbox.add(connection, "order", 1, "created", "the last event")
        for name in "postgres", "other":
            with psycopg.connect(database.conninfo, dbname=name) as busy:
                busy.execute("create table busy as select generate_series(1, 200000)")
            released = partial(is_released, *column("select pg_current_wal_lsn()"))
            wait_until(released, 240, "a slot releases the WAL")

        # Another remedy, lsn.flush.mode=connector_and_driver, makes the connector fail at this restart.
        for name in "by_default", "documented":
            worker.delete(name)
        wait_until(lambda: not column(streaming), TIMEOUT_S, "both connectors stop")
        with connection.transaction():
            outbox.add(connection, "order", 1, "created", "during the restart")
        start("documented", {})
        with closing(confluent_kafka.Consumer({"bootstrap.servers": kafka.bootstrap, "group.id": "shop"})) as consumer:
            consumer.assign([confluent_kafka.TopicPartition("outbox.event.order", 0, confluent_kafka.OFFSET_BEGINNING)])
            wait_until(
                lambda: any(message.value() == b"during the restart" for message in consumer.consume(10, 0.1)),
                TIMEOUT_S,
                "the connector resumes",
            )
