"""Running clients continue when a partition no longer has their records, on Apache Kafka 4.4.0 and on Quorate."""

from collections.abc import Iterator
from contextlib import closing

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.support.kafka import APACHE, OURS, Cluster, Tools, why_no_apache
from tests.support.kafka_wire import Wire
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

pytestmark = pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())

SETTINGS = {
    "auto.create.topics.enable": "false",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "transaction.state.log.min.isr": "1",
}
KINDS = ("idempotent", "transactional")


@pytest.fixture(scope="module", params=[OURS, pytest.param(APACHE, marks=pytest.mark.soak)])
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(request.param, tmp_path_factory.mktemp(request.param), 1, SETTINGS) as running:
        yield running


@pytest.fixture(scope="module")
def tools(cluster: Cluster) -> Iterator[Tools]:
    with Tools(cluster) as running:
        yield running


class Topic:
    """A topic with one partition, and a librdkafka producer that outlives it."""

    def __init__(self, cluster: Cluster, name: str, kind: str) -> None:
        self.name = name
        self.admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        self._cluster = cluster
        self._transactional = kind == "transactional"
        self._create()
        own = {"transactional.id": name} if self._transactional else {}
        self.producer = Producer(
            {"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, "batch.num.messages": 1, **own}
        )
        if self._transactional:
            self.producer.init_transactions(TIMEOUT_S)

    def _create(self) -> None:
        self.admin.create_topics([NewTopic(self.name, 1, 1)])[self.name].result(TIMEOUT_S)
        partitions = [{"name": self.name, "partitions": [{"partition_index": 0, "timestamp": -1}]}]
        node = self._cluster.nodes[0]
        with Wire(node.host, node.port, TIMEOUT_S) as wire:

            def leads() -> bool:
                (topic,) = wire.request("ListOffsets", 1, replica_id=-1, topics=partitions)["topics"]
                return bool(topic["partitions"][0]["offset"] == 0)

            wait_until(leads, TIMEOUT_S, "the broker serves the empty partition")

    def recreate(self) -> None:
        self.admin.delete_topics([self.name])[self.name].result(TIMEOUT_S)
        self._create()

    def write(self, values: range, *, commit: bool = True) -> None:
        """Send one batch for each value, all at once, and check that they are acknowledged."""
        errors: list[object] = []
        if self._transactional:
            self.producer.begin_transaction()
        for value in values:
            self.producer.produce(self.name, str(value), partition=0, on_delivery=lambda error, _: errors.append(error))
        self.producer.flush(TIMEOUT_S)
        assert errors == [None] * len(values)
        if self._transactional and commit:
            self.producer.commit_transaction(TIMEOUT_S)


def reader(cluster: Cluster, topic: str) -> Consumer:
    settings = {"group.id": topic, "auto.offset.reset": "earliest", "topic.metadata.refresh.interval.ms": "1000"}
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, **settings})
    # Without an offset, the consumer would first need the group coordinator, which a new broker is still starting.
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    return consumer


def poll(consumer: Consumer, last: int) -> list[int]:
    """Return the committed values up to ``last``."""
    found: list[int] = []

    def complete() -> bool:
        found.extend(int(each.value() or b"") for each in consumer.consume(100, 0.1) if not each.error())
        return last in found

    wait_until(complete, TIMEOUT_S, f"the value {last} is read")
    return found


def read(cluster: Cluster, topic: str, last: int) -> list[int]:
    with closing(reader(cluster, topic)) as consumer:
        return poll(consumer, last)


def test_consumer_starts_over_in_a_topic_that_was_created_again(cluster: Cluster) -> None:
    """Its position is beyond the end of the new partition, so ``auto.offset.reset`` applies."""
    topic = Topic(cluster, "consumed", "idempotent")
    topic.write(range(10))
    with closing(reader(cluster, topic.name)) as consumer:
        assert poll(consumer, 9) == list(range(10))
        topic.recreate()
        topic.write(range(10, 13))
        assert poll(consumer, 12) == [10, 11, 12]


@pytest.mark.parametrize("kind", KINDS)
def test_librdkafka_continues_in_a_topic_that_was_created_again(cluster: Cluster, kind: str) -> None:
    topic = Topic(cluster, f"again-{kind}", kind)
    topic.write(range(3))
    read(cluster, topic.name, 2)  # The transaction's marker is in the first topic.
    topic.recreate()
    topic.write(range(3, 20))
    assert read(cluster, topic.name, 19) == list(range(3, 20))


@pytest.mark.parametrize("kind", KINDS)
def test_librdkafka_continues_after_its_records_were_deleted(cluster: Cluster, kind: str) -> None:
    topic = Topic(cluster, f"emptied-{kind}", kind)
    topic.write(range(3))
    (deletion,) = topic.admin.delete_records([TopicPartition(topic.name, 0, 3)]).values()
    deletion.result(TIMEOUT_S)
    topic.write(range(3, 20))
    assert read(cluster, topic.name, 19) == list(range(3, 20))


@pytest.mark.parametrize("kind", KINDS)
def test_java_continues_in_a_topic_that_was_created_again(cluster: Cluster, tools: Tools, kind: str) -> None:
    tools.run("Recreation", cluster.bootstrap, f"java-{kind}", kind)
    assert read(cluster, f"java-{kind}", 5) == [3, 4, 5]


def test_librdkafka_continues_after_a_transaction_that_spans_both_topics(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    """The new partition knows the producer only by its marker."""
    with Cluster(OURS, tmp_path_factory.mktemp("spanning"), 1, SETTINGS) as cluster:
        topic = Topic(cluster, "spanning", "transactional")
        topic.write(range(3), commit=False)
        topic.recreate()
        topic.producer.commit_transaction(TIMEOUT_S)
        topic.write(range(3, 20))
        assert read(cluster, topic.name, 19) == list(range(3, 20))
