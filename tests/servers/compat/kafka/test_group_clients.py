"""Consumer groups with unmodified clients on a three-node cluster.

The tests cover mixed client libraries in one group, rolling restarts, coordinator failure, static membership and
transactions. QUORATE_TEST_KIND=apache runs them against Apache Kafka, to validate the tests themselves.
"""

import asyncio
import os
import subprocess
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import aiokafka
import confluent_kafka
import kafka
import pytest
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from tests.servers.compat.kafka.group_members import (
    HEARTBEAT_MS,
    MEMBERS,
    Aiokafka,
    Confluent,
    Java,
    KafkaPython,
    Kip848Confluent,
    Kip848Java,
    Member,
    position_of,
)
from tests.support.go import build_go_program
from tests.support.kafka import LIBRARY, OURS, TOOL_JAVA, Cluster, why_no_apache
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

SETTINGS = {
    "min.insync.replicas": "2",
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "3",
    "group.consumer.min.heartbeat.interval.ms": str(HEARTBEAT_MS),
    "group.consumer.heartbeat.interval.ms": str(HEARTBEAT_MS),
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    kind = os.environ.get("QUORATE_TEST_KIND", OURS)
    with Cluster(kind, tmp_path_factory.mktemp("groups"), 3, SETTINGS) as running:
        yield running


@pytest.fixture(scope="module")
def admin(cluster: Cluster) -> AdminClient:
    return AdminClient({"bootstrap.servers": cluster.bootstrap})


@pytest.fixture(autouse=True)
def all_nodes_running(cluster: Cluster) -> None:
    """Restart any node that a failed test has left stopped."""
    for node in cluster.nodes:
        if not node.process.alive:
            node.start()
    cluster.serving()


def create_topic(cluster: Cluster, admin: AdminClient, name: str, partitions: int) -> str:
    """Create a topic, and wait until every broker knows it. Otherwise a group leader may assign no partitions."""
    admin.create_topics([NewTopic(name, partitions, 3)], operation_timeout=TIMEOUT_S)[name].result(TIMEOUT_S)
    cluster.wait_for_topic(name)
    return name


class Writer:
    """Writes numbered records to the partitions in round-robin order."""

    def __init__(self, cluster: Cluster, topic: str, partitions: int) -> None:
        self._topic = topic
        self._partitions = partitions
        self._producer = confluent_kafka.Producer(
            {"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, "linger.ms": 5}
        )
        self.written: set[tuple[int, int]] = set()
        """The (partition, offset) of every acknowledged record."""

    def write(self, count: int) -> None:
        def delivered(error: confluent_kafka.KafkaError | None, message: confluent_kafka.Message) -> None:
            assert error is None, error
            self.written.add(position_of(message))

        for number in range(count):
            self._producer.produce(self._topic, str(number), partition=number % self._partitions, on_delivery=delivered)
        assert self._producer.flush(TIMEOUT_S) == 0


def all_assigned(members: list[Member], partitions: int) -> Callable[[], bool]:
    """Return a condition: every partition has exactly one owner, and every member has a partition."""

    def shared() -> bool:
        assert not [member.failed for member in members if member.failed]
        assigned = [member.assigned for member in members]
        return all(assigned) and Counter(tp for each in assigned for tp in each) == Counter(range(partitions))

    return shared


def seen(members: list[Member]) -> Counter[tuple[int, int]]:
    return Counter(tp for member in members for tp in member.read)


@pytest.mark.parametrize(
    ("protocol", "kinds"),
    [
        ("classic", MEMBERS),
        pytest.param("consumer", (Kip848Confluent, Kip848Java, Kip848Confluent), marks=pytest.mark.soak),
    ],
    ids=["classic", "consumer"],
)
def test_mixed_client_libraries_share_a_group(
    cluster: Cluster, admin: AdminClient, protocol: str, kinds: tuple[Callable[[str, str, str], Member], ...]
) -> None:
    if why_no_apache():
        pytest.skip(why_no_apache())
    topic = create_topic(cluster, admin, f"side-by-side-{protocol}", 8)
    writer = Writer(cluster, topic, 8)
    members: list[Member] = []
    try:
        for kind in kinds:
            members.append(kind(cluster.bootstrap, topic, topic))
            wait_until(all_assigned(members, 8), TIMEOUT_S, f"{len(members)} members share the partitions")
        writer.write(400)
        wait_until(lambda: seen(members).keys() == writer.written, TIMEOUT_S, "the group reads everything")
        assert all(member.read for member in members)
        assert set(seen(members).values()) == {1}, "a stable group reads no record twice"
        while len(members) > 1:
            members.pop(0).stop()
            wait_until(all_assigned(members, 8), TIMEOUT_S, "the others take over")
    finally:
        for member in members:
            member.stop()


def test_online_migration_between_group_protocols(cluster: Cluster, admin: AdminClient) -> None:
    """Consumers are replaced one by one, from the classic protocol to the consumer protocol and back."""
    topic = create_topic(cluster, admin, "changing", 6)
    writer = Writer(cluster, topic, 6)
    members: list[Member] = [kind(cluster.bootstrap, topic, topic) for kind in (Confluent, KafkaPython, Aiokafka)]
    gone: list[Member] = []

    def kind_of_group() -> str:
        return str(admin.describe_consumer_groups([topic])[topic].result(TIMEOUT_S).type.name)

    try:
        wait_until(all_assigned(members, 6), TIMEOUT_S, "the members share the partitions")
        assert kind_of_group() == "CLASSIC"
        for kind, now in (
            (Kip848Confluent, "CONSUMER"),
            (Kip848Confluent, "CONSUMER"),
            (Confluent, "CONSUMER"),
            (Aiokafka, "CONSUMER"),
            (KafkaPython, "CLASSIC"),
        ):
            members.append(kind(cluster.bootstrap, topic, topic))
            wait_until(all_assigned(members, 6), TIMEOUT_S, f"{kind.__name__} shares the partitions")
            writer.write(60)
            gone.append(members.pop(0))
            gone[-1].stop()
            wait_until(all_assigned(members, 6), TIMEOUT_S, "the others take over")
            writer.write(60)
            assert kind_of_group() == now
        wait_until(lambda: writer.written <= seen(members + gone).keys(), TIMEOUT_S, "the group reads everything")
    finally:
        for member in members:
            member.stop()


@pytest.mark.parametrize(
    ("protocol", "kinds"),
    [pytest.param("classic", MEMBERS, marks=pytest.mark.soak), ("consumer", (Kip848Confluent, Kip848Java))],
    ids=["classic", "consumer"],
)
def test_group_survives_a_rolling_restart(
    cluster: Cluster, admin: AdminClient, protocol: str, kinds: tuple[Callable[[str, str, str], Member], ...]
) -> None:
    topic = create_topic(cluster, admin, f"rolling-{protocol}", 6)
    writer = Writer(cluster, topic, 6)
    available = [kind for kind in kinds if not why_no_apache() or kind not in (Java, Kip848Java)]
    members = [kind(cluster.bootstrap, topic, topic) for kind in available]
    try:
        wait_until(all_assigned(members, 6), TIMEOUT_S, "the members share the partitions")
        for node in cluster.nodes:
            writer.write(60)
            assert node.stop() == 0
            writer.write(60)
            node.start()
            cluster.serving()
        writer.write(60)
        wait_until(lambda: writer.written <= seen(members).keys(), TIMEOUT_S, "the group reads everything")
        wait_until(all_assigned(members, 6), TIMEOUT_S, "the members share the partitions again")
    finally:
        for member in members:
            member.stop()


def consumer(cluster: Cluster, group: str, **settings: object) -> confluent_kafka.Consumer:
    own = {"bootstrap.servers": cluster.bootstrap, "group.id": group, "auto.offset.reset": "earliest"}
    return confluent_kafka.Consumer({**own, **{name.replace("_", "."): value for name, value in settings.items()}})


def test_offsets_survive_coordinator_failure(cluster: Cluster, admin: AdminClient) -> None:
    topic = create_topic(cluster, admin, "survives", 1)
    tps = [confluent_kafka.TopicPartition(topic, 0, 42)]
    one = consumer(cluster, "survivor")
    try:
        one.commit(offsets=tps, asynchronous=False)
        described = admin.describe_consumer_groups(["survivor"])["survivor"].result(TIMEOUT_S)
        dead = cluster.node(described.coordinator.id)
        dead.kill()
        try:

            def found() -> bool:
                try:
                    (tp,) = one.committed([confluent_kafka.TopicPartition(topic, 0)], 5)
                except confluent_kafka.KafkaException:
                    return False
                assert tp.offset == 42
                return True

            wait_until(found, TIMEOUT_S, "another broker knows the offset")
        finally:
            dead.start()
            cluster.serving()
    finally:
        one.close()


def test_static_member_restart_causes_no_rebalance(cluster: Cluster, admin: AdminClient) -> None:
    topic = create_topic(cluster, admin, "static", 4)
    changes: list[str] = []

    def join(name: str) -> confluent_kafka.Consumer:
        made = consumer(
            cluster, "static", group_instance_id=name, session_timeout_ms=30_000, heartbeat_interval_ms=HEARTBEAT_MS
        )
        made.subscribe(
            [topic],
            on_assign=lambda _, tps: changes.append(f"{name} got {len(tps)}"),
            on_revoke=lambda _, tps: changes.append(f"{name} lost {len(tps)}"),
        )
        return made

    one, two = join("one"), join("two")
    try:

        def shared() -> bool:
            one.poll(0.05)
            two.poll(0.05)
            return len(one.assignment()) == len(two.assignment()) == 2

        wait_until(shared, TIMEOUT_S, "both have two partitions")
        before = {tp.partition for tp in two.assignment()}
        two.close()
        changes.clear()
        two = join("two")
        wait_until(shared, TIMEOUT_S, "the restarted member has two partitions again")
        assert {tp.partition for tp in two.assignment()} == before
        assert changes == ["two got 2"]
    finally:
        one.close()
        two.close()


def test_transaction_commits_although_a_member_has_joined_for_another_topic(
    cluster: Cluster, admin: AdminClient
) -> None:
    topics = [create_topic(cluster, admin, name, 1) for name in ("kept", "unrelated")]
    settings = {"bootstrap.servers": cluster.bootstrap, "group.id": "epochs", "group.protocol": "consumer"}
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "epochs"})
    producer.init_transactions(TIMEOUT_S)
    with closing(confluent_kafka.Consumer(settings)) as first, closing(confluent_kafka.Consumer(settings)) as second:
        first.subscribe(topics[:1])
        wait_until(lambda: bool(first.poll(0.05) or first.assignment()), TIMEOUT_S, "the first member is assigned")
        producer.begin_transaction()
        before = first.consumer_group_metadata()
        second.subscribe(topics[1:])
        wait_until(lambda: first.consumer_group_metadata() != before, TIMEOUT_S, "the first member has a new epoch")
        producer.send_offsets_to_transaction([confluent_kafka.TopicPartition("kept", 0, 7)], before, TIMEOUT_S)
        producer.commit_transaction(TIMEOUT_S)
        assert first.committed([confluent_kafka.TopicPartition("kept", 0)], TIMEOUT_S)[0].offset == 7


def test_transaction_commits_offsets_and_records_atomically(cluster: Cluster, admin: AdminClient) -> None:
    source, target = create_topic(cluster, admin, "source", 2), create_topic(cluster, admin, "target", 2)
    Writer(cluster, source, 2).write(20)
    settings = {"bootstrap.servers": cluster.bootstrap, "transactional.id": "mover"}
    producer = confluent_kafka.Producer(settings)
    producer.init_transactions(TIMEOUT_S)
    reader = consumer(cluster, "movers", enable_auto_commit=False)
    reader.subscribe([source])
    moved = 0
    attempts = 0
    try:
        while moved < 20:
            found = [message for message in reader.consume(5, 1.0) if message.error() is None]
            if not found:
                continue
            attempts += 1
            producer.begin_transaction()
            for message in found:
                producer.produce(target, message.value(), partition=position_of(message)[0])
            positions = reader.position(reader.assignment())
            producer.send_offsets_to_transaction(positions, reader.consumer_group_metadata(), TIMEOUT_S)
            if attempts % 2:
                producer.abort_transaction(TIMEOUT_S)
                committed = reader.committed(reader.assignment(), TIMEOUT_S)
                for tp in committed:
                    tp.offset = max(tp.offset, 0)
                    reader.seek(tp)
            else:
                producer.commit_transaction(TIMEOUT_S)
                moved += len(found)
    finally:
        reader.close()
    check = consumer(cluster, "checker", isolation_level="read_committed")
    check.subscribe([target])
    values: list[bytes | None] = []
    try:

        def complete() -> bool:
            values.extend(message.value() for message in check.consume(100, 0.2) if message.error() is None)
            return len(values) >= 20

        wait_until(complete, TIMEOUT_S, "all records are in the target")
        assert sorted(values, key=repr) == sorted((str(number).encode() for number in range(20)), key=repr)
    finally:
        check.close()


def write_with_confluent(bootstrap: str, topic: str) -> None:
    producer = confluent_kafka.Producer({"bootstrap.servers": bootstrap, "transactional.id": topic})
    producer.init_transactions(TIMEOUT_S)
    for commit in (True, False, True):
        producer.begin_transaction()
        for number in range(10):
            producer.produce(topic, b"yes" if commit else b"no", partition=number % 2)
        producer.flush(TIMEOUT_S)
        (producer.commit_transaction if commit else producer.abort_transaction)(TIMEOUT_S)


def write_with_kafka_python(bootstrap: str, topic: str) -> None:
    producer = kafka.KafkaProducer(bootstrap_servers=bootstrap, transactional_id=topic)
    try:
        producer.init_transactions()
        for commit in (True, False, True):
            producer.begin_transaction()
            sent = [producer.send(topic, b"yes" if commit else b"no", partition=number % 2) for number in range(10)]
            for future in sent:
                future.get(TIMEOUT_S)
            (producer.commit_transaction if commit else producer.abort_transaction)()
    finally:
        producer.close()


def write_with_aiokafka(bootstrap: str, topic: str) -> None:
    async def write() -> None:
        async with aiokafka.AIOKafkaProducer(bootstrap_servers=bootstrap, transactional_id=topic) as producer:
            for commit in (True, False, True):
                await producer.begin_transaction()
                for number in range(10):
                    await producer.send_and_wait(topic, b"yes" if commit else b"no", partition=number % 2)
                await (producer.commit_transaction() if commit else producer.abort_transaction())

    asyncio.run(write())


def write_with_java(bootstrap: str, topic: str) -> None:
    """Write with the Java client, whose transactions follow transaction.version 2."""
    if why_no_apache():
        pytest.skip(why_no_apache())
    command = [
        *("java", *TOOL_JAVA, "-cp", f"{LIBRARY}/*", "org.apache.kafka.tools.ProducerPerformance"),
        *("--topic", topic, "--num-records", "20", "--record-size", "3", "--throughput", "100"),
        *("--transactional-id", topic, "--transaction-duration-ms", "50"),
        *("--producer-props", f"bootstrap.servers={bootstrap}"),
    ]
    subprocess.run(command, check=True, timeout=TIMEOUT_S)


@pytest.mark.parametrize("write", [write_with_confluent, write_with_kafka_python, write_with_aiokafka, write_with_java])
def test_transactions_with_each_library(
    cluster: Cluster, admin: AdminClient, write: Callable[[str, str], None]
) -> None:
    topic = create_topic(cluster, admin, f"transactions-{write.__name__}", 2)
    write(cluster.bootstrap, topic)
    reader = consumer(cluster, topic, isolation_level="read_committed", enable_partition_eof=True)
    reader.subscribe([topic])
    values: list[bytes | None] = []
    ends: set[int | None] = set()
    try:

        def complete() -> bool:
            for message in reader.consume(100, 0.2):
                if message.error() is None:
                    values.append(message.value())
                    ends.discard(message.partition())
                else:
                    ends.add(message.partition())
            return len(values) >= 20 and ends == {0, 1}

        wait_until(complete, TIMEOUT_S, "all committed records are read")
        assert len(values) == 20
        assert b"no" not in values
    finally:
        reader.close()


@pytest.mark.soak
def test_lag_exporter_requests(cluster: Cluster, admin: AdminClient) -> None:
    """The program sends the requests of kafka_exporter and Burrow through Sarama, the library that they use."""
    program = build_go_program("kafkalag", ["go", "install", "."], Path(__file__).with_name("kafkalag"))
    topic = create_topic(cluster, admin, "behind", 1)
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap})
    for number in range(10):
        producer.produce(topic, str(number))
    assert producer.flush(TIMEOUT_S) == 0
    settings = {"bootstrap.servers": cluster.bootstrap, "group.id": "behind", "auto.offset.reset": "earliest"}
    consumer = confluent_kafka.Consumer({**settings, "enable.auto.commit": False})
    try:
        consumer.subscribe([topic])
        assert len(consumer.consume(7, TIMEOUT_S)) == 7
        consumer.commit(asynchronous=False)
        command = [program, cluster.bootstrap, "behind", topic]
        ended = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
        assert (ended.stderr, ended.returncode) == ("", 0)
        assert ended.stdout.split() == ["0", "7", "10", "1"], "partition, committed offset, end, members"
    finally:
        consumer.close()


def test_group_administration(cluster: Cluster, admin: AdminClient) -> None:
    """These are the operations of ``kafka-consumer-groups`` and similar tools."""
    topic = create_topic(cluster, admin, "administered", 2)
    Writer(cluster, topic, 2).write(10)
    member = Confluent(cluster.bootstrap, "administered", topic)
    try:
        wait_until(lambda: len(member.read) == 10, TIMEOUT_S, "the member reads all records")
        (group,) = (
            each for each in admin.list_consumer_groups().result(TIMEOUT_S).valid if each.group_id == "administered"
        )
        assert group.state == confluent_kafka.ConsumerGroupState.STABLE
        with pytest.raises(confluent_kafka.KafkaException):
            admin.delete_consumer_groups(["administered"])["administered"].result(TIMEOUT_S)
    finally:
        member.stop()
    request = confluent_kafka.ConsumerGroupTopicPartitions("administered", None)
    found = admin.list_consumer_group_offsets([request])["administered"].result(TIMEOUT_S)
    assert {tp.partition: tp.offset for tp in found.topic_partitions} == {0: 5, 1: 5}
    tps = [confluent_kafka.TopicPartition(topic, 0, 1)]
    request = confluent_kafka.ConsumerGroupTopicPartitions("administered", tps)
    admin.alter_consumer_group_offsets([request])["administered"].result(TIMEOUT_S)
    admin.delete_consumer_groups(["administered"])["administered"].result(TIMEOUT_S)
    assert "administered" not in {each.group_id for each in admin.list_consumer_groups().result(TIMEOUT_S).valid}
