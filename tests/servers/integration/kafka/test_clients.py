"""Unmodified Kafka clients against a three-node cluster.

QUORATE_TEST_KIND=apache runs the tests against Apache Kafka, to validate the tests themselves.
"""

import asyncio
import os
import shutil
from collections.abc import Iterator

import aiokafka
import confluent_kafka
import kafka
import pytest
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic
from tests.servers.integration.kafka.client_adapters import ADAPTERS, CODECS, KCAT, ClientAdapter, Record
from tests.support.kafka import OURS, Cluster, Tools, why_no_apache
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

MIB = 1 << 20
NEEDS_KCAT = (pytest.mark.compat, pytest.mark.skipif(shutil.which("kcat") is None, reason="kcat is not installed"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    kind = os.environ.get("QUORATE_TEST_KIND", OURS)
    with Cluster(kind, tmp_path_factory.mktemp("kafka"), 3, {"min.insync.replicas": "2"}) as running:
        yield running


@pytest.fixture(scope="module")
def admin(cluster: Cluster) -> AdminClient:
    return AdminClient({"bootstrap.servers": cluster.bootstrap})


def create_topic(cluster: Cluster, admin: AdminClient, name: str, partitions: int = 2, **configs: str) -> str:
    topic = NewTopic(name, partitions, 3, config={key.replace("_", "."): value for key, value in configs.items()})
    admin.create_topics([topic], operation_timeout=TIMEOUT_S)[name].result(TIMEOUT_S)
    cluster.wait_for_topic(name)
    return name


def records_of(writer: str, codec: str) -> list[Record]:
    return [(f"{writer}-{n}".encode(), f"{codec} {n} ".encode() * 20, {"by": writer.encode()}) for n in range(10)]


@pytest.mark.parametrize("codec", [CODECS[0], *(pytest.param(codec, marks=pytest.mark.slow) for codec in CODECS[1:])])
@pytest.mark.parametrize(
    "clients", [ADAPTERS, pytest.param((*ADAPTERS, KCAT), marks=NEEDS_KCAT)], ids=["python", "all"]
)
def test_every_client_reads_what_every_client_wrote(
    cluster: Cluster, admin: AdminClient, clients: tuple[ClientAdapter, ...], codec: str
) -> None:
    topic = create_topic(cluster, admin, f"{len(clients)}-clients-{codec}")
    written: list[Record] = []
    adapters = [adapter for adapter in clients if codec in adapter.codecs]
    for adapter in adapters:
        records = records_of(adapter.name, codec)
        adapter.write(cluster.bootstrap, topic, codec, records)
        written += records
    for adapter in adapters:
        found = adapter.read(cluster.bootstrap, topic, len(written))
        assert sorted(found, key=repr) == sorted(written, key=repr), adapter.name


@pytest.mark.slow
@pytest.mark.parametrize("adapter", [*ADAPTERS, pytest.param(KCAT, marks=NEEDS_KCAT)], ids=lambda adapter: adapter.name)
def test_producing_auto_creates_the_topic(cluster: Cluster, adapter: ClientAdapter) -> None:
    topic = f"made-for-{adapter.name}"
    records = records_of(adapter.name, "none")
    adapter.write(cluster.bootstrap, topic, "none", records)
    cluster.wait_for_topic(topic)
    assert sorted(adapter.read(cluster.bootstrap, topic, len(records))) == sorted(records)


@pytest.mark.slow
def test_librdkafka_consumer_group(cluster: Cluster, admin: AdminClient) -> None:
    """Two members share the partitions, and a new owner resumes from the committed offset."""
    topic = create_topic(cluster, admin, "shared", 4)
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap})
    for number in range(100):
        producer.produce(topic, str(number), partition=number % 4)
    assert producer.flush(TIMEOUT_S) == 0
    settings = {"bootstrap.servers": cluster.bootstrap, "group.id": "rdkafka", "auto.offset.reset": "earliest"}
    own = {"enable.auto.commit": False, "partition.assignment.strategy": "cooperative-sticky"}
    one, two = (confluent_kafka.Consumer({**settings, **own}) for _ in range(2))
    try:
        one.subscribe([topic])
        seen: list[int] = []

        def take(consumer: confluent_kafka.Consumer) -> None:
            found = consumer.consume(100, 0.1)
            assert not [message.error() for message in found if message.error()]
            seen.extend(int(message.value() or b"") for message in found)

        def all_seen() -> bool:
            take(one)
            return len(seen) == 100

        wait_until(all_seen, TIMEOUT_S, "one member reads all records")
        assert sorted(seen) == list(range(100))
        one.commit(asynchronous=False)
        two.subscribe([topic])

        def shared() -> bool:
            take(one)
            take(two)
            return len(one.assignment()) == len(two.assignment()) == 2

        wait_until(shared, TIMEOUT_S, "two members have two partitions each")
        assert len(seen) == 100
        described = admin.describe_consumer_groups(["rdkafka"])["rdkafka"].result(TIMEOUT_S)
        assert len(described.members) == 2
        one.close()

        def taken_over() -> bool:
            take(two)
            return len(two.assignment()) == 4

        wait_until(taken_over, TIMEOUT_S, "the second member has all partitions")
        assert len(seen) == 100
    finally:
        one.close()
        two.close()


@pytest.mark.slow
def test_kafka_python_and_aiokafka_share_a_group(cluster: Cluster, admin: AdminClient) -> None:
    """One member from each library joins the same group."""
    topic = create_topic(cluster, admin, "mixed", 2)

    async def both() -> None:
        first = kafka.KafkaConsumer(topic, bootstrap_servers=cluster.bootstrap, group_id="mixed")
        second = aiokafka.AIOKafkaConsumer(topic, bootstrap_servers=cluster.bootstrap, group_id="mixed")
        await second.start()
        try:
            async with asyncio.timeout(TIMEOUT_S):
                while {len(first.assignment()), len(second.assignment())} != {1}:
                    await asyncio.to_thread(first.poll, 100)
        finally:
            await second.stop()
            first.close()

    asyncio.run(both())


@pytest.mark.slow
def test_librdkafka_admin_client(cluster: Cluster, admin: AdminClient) -> None:
    topic = create_topic(cluster, admin, "run", 1, cleanup_policy="compact")
    resource = ConfigResource(ConfigResource.Type.TOPIC, topic)
    configs = admin.describe_configs([resource])[resource].result(TIMEOUT_S)
    assert configs["cleanup.policy"].value == "compact"
    assert len(admin.list_topics(timeout=TIMEOUT_S).brokers) == 3
    admin.delete_topics([topic])[topic].result(TIMEOUT_S)
    wait_until(lambda: topic not in admin.list_topics(timeout=TIMEOUT_S).topics, TIMEOUT_S, "the topic is gone")


@pytest.mark.slow
def test_large_record_round_trips(cluster: Cluster, admin: AdminClient) -> None:
    topic = create_topic(cluster, admin, "large", 1, max_message_bytes=str(10 * MIB))
    settings = {"bootstrap.servers": cluster.bootstrap, "message.max.bytes": 9 * MIB}
    producer = confluent_kafka.Producer(settings)
    value = bytes(range(256)) * (8 * MIB // 256)
    errors: list[object] = []
    producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(TIMEOUT_S) == 0
    assert errors == [None]
    ((_, found, _),) = ADAPTERS[0].read(cluster.bootstrap, topic, 1)
    assert found == value


JAVA = """
nodes: 3
produced none: true
produced gzip: true
produced snappy: true
produced lz4: true
produced zstd: true
too large: RecordTooLargeException
consumed: 100 with their headers true
shared: [java-0, java-1, java-2]
committed: {java-0=35, java-1=35, java-2=30}
EarliestSpec: 0
LatestSpec: 35
TimestampSpec: 0
MaxTimestampSpec: true
deleted records up to: 5
configured: 7200000
partitions: 4
moved: 2
log directories: 3
deleted: java
""".strip()


@pytest.mark.compat
@pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())
def test_java_client(cluster: Cluster) -> None:
    with Tools(cluster) as tools:
        assert tools.run("Client", cluster.bootstrap) == JAVA
