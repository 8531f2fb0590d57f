"""A PostgreSQL server and a broker for the tests of the Kafka participant's integrations."""

import time
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any

import psycopg
import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from tests.support import databases
from tests.support.kafka import OURS, Cluster
from tests.support.limits import TIMEOUT_S

_names = count()


class Shop:
    """The servers, and a new table and a new topic, which are both called ``name``."""

    def __init__(self, postgres: databases.Postgres, cluster: Cluster, folder: Path, decisions: str) -> None:
        self.decisions = decisions
        self.postgres = postgres
        self.cluster = cluster
        self.name = f"shop{next(_names)}"
        self.file = folder / "transactions.toml"
        self.configure()
        self.sql(f"create table {self.name} (item text primary key)")
        self.create_topic(self.name)

    def configure(self, kafka_settings: str = "") -> None:
        self.file.write_text(
            f"""
            [transactions]
            space = "{self.name}"
            decisions = "{self.decisions}"
            timeout = {TIMEOUT_S}

            [[participants]]
            name = "orders"
            kind = "postgres"
            conninfo = "{self.postgres.conninfo}"

            [[participants]]
            name = "events"
            kind = "kafka"
            bootstrap_servers = "{self.cluster.bootstrap}"
            {kafka_settings}
            """
        )

    def url(self, driver: str) -> str:
        return f"postgresql+{driver}://postgres@127.0.0.1:{self.postgres.port}/postgres"

    def sql(self, statement: str) -> list[Any]:
        with psycopg.connect(self.postgres.conninfo, autocommit=True) as connection:
            cursor = connection.execute(statement.encode())
            return cursor.fetchall() if cursor.description else []

    def create_topic(self, name: str) -> None:
        admin = AdminClient({"bootstrap.servers": self.cluster.bootstrap})
        admin.create_topics([NewTopic(name, 1, 1)], request_timeout=TIMEOUT_S)[name].result()
        self.cluster.wait_for_topic(name)

    def rows(self) -> list[str]:
        return sorted(item for (item,) in self.sql(f"select item from {self.name}"))

    def events(self, topic: str = "") -> list[str]:
        """Return the committed values, up to a new end marker. An open transaction would hide the marker."""
        topic, end = topic or self.name, f"end{next(_names)}".encode()
        producer = Producer({"bootstrap.servers": self.cluster.bootstrap})
        producer.produce(topic, None, end)
        assert producer.flush(TIMEOUT_S) == 0
        consumer = Consumer({"bootstrap.servers": self.cluster.bootstrap, "group.id": "check", "fetch.wait.max.ms": 10})
        found: list[str] = []
        try:
            consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
            deadline = time.monotonic() + TIMEOUT_S
            while time.monotonic() < deadline:
                message = consumer.poll(1)
                if message is None or message.error():
                    continue
                if message.key() == end:
                    return found
                if (value := message.value()) is not None:
                    found.append(value.decode())
        finally:
            consumer.close()
        raise AssertionError(f"a transaction is still open in {topic}, after {found}")


@pytest.fixture(scope="module")
def broker(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    settings = {
        "auto.create.topics.enable": "false",
        "offsets.topic.num.partitions": "1",
        "transaction.state.log.num.partitions": "1",
        "transaction.state.log.min.isr": "1",
        "transaction.abort.timed.out.transaction.cleanup.interval.ms": "100",
        "group.min.session.timeout.ms": "1000",
    }
    with Cluster(getattr(request, "param", OURS), tmp_path_factory.mktemp("kafka"), 1, settings) as cluster:
        yield cluster


@pytest.fixture
def shop(servers: tuple[databases.Postgres, Any], broker: Cluster, tmp_path: Path, log_store: str) -> Iterator[Shop]:
    made = Shop(servers[0], broker, tmp_path, log_store)
    yield made
    assert made.sql("select gid from pg_prepared_xacts") == []
    made.sql(f"drop table {made.name}")
