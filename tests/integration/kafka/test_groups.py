"""Consumer groups with unmodified clients, on a cluster of three nodes: libraries side by side in one group, restarts of all brokers, the coordinator's death, static members,
transactions. With QUORATE_TEST_KIND=apache the same tests run against Apache Kafka, to test the tests."""

import asyncio
import os
import subprocess
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import aiokafka
import confluent_kafka
import kafka
import pytest
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from tests.integration.kafka.group_members import (
    MEMBERS,
    Aiokafka,
    AssignedConfluent,
    AssignedJava,
    Confluent,
    Java,
    KafkaPython,
    Member,
    place_of,
)
from tests.support.go import build_go_program
from tests.support.kafka import LIBRARY, OURS, TOOL_JAVA, Cluster, why_no_apache
from tests.support.processes import wait_until

PATIENCE = 60.0


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    kind = os.environ.get("QUORATE_TEST_KIND", OURS)
    with Cluster(kind, tmp_path_factory.mktemp("groups"), 3, {"min.insync.replicas": "2"}) as running:
        yield running


@pytest.fixture(scope="module")
def admin(cluster: Cluster) -> AdminClient:
    return AdminClient({"bootstrap.servers": cluster.bootstrap})


@pytest.fixture(autouse=True)
def whole(cluster: Cluster) -> None:
    """A test that failed may have left a node that does not run."""
    for node in cluster.nodes:
        if not node.process.alive:
            node.start()
    cluster.serving()


def make(cluster: Cluster, admin: AdminClient, name: str, partitions: int) -> str:
    """Create a topic, and wait until every broker knows it: a group leader that misses it assigns no partitions."""
    admin.create_topics([NewTopic(name, partitions, 3)], operation_timeout=PATIENCE)[name].result(PATIENCE)
    cluster.wait_for_topic(name)
    return name


class Writer:
    """Writes numbered records round the partitions."""

    def __init__(self, cluster: Cluster, topic: str, partitions: int) -> None:
        self._topic = topic
        self._partitions = partitions
        self._producer = confluent_kafka.Producer(
            {"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, "linger.ms": 5}
        )
        self.written: set[tuple[int, int]] = set()
        """(partition, offset) of what is acknowledged."""

    def write(self, count: int) -> None:
        def delivered(error: confluent_kafka.KafkaError | None, message: confluent_kafka.Message) -> None:
            assert error is None, error
            self.written.add(place_of(message))

        for number in range(count):
            self._producer.produce(self._topic, str(number), partition=number % self._partitions, on_delivery=delivered)
        assert self._producer.flush(PATIENCE) == 0


def have(members: list[Member], partitions: int) -> Callable[[], bool]:
    """Whether the members share all partitions, none without one."""

    def shared() -> bool:
        assert not [member.failed for member in members if member.failed]
        assigned = [member.assigned for member in members]
        return all(assigned) and Counter(place for each in assigned for place in each) == Counter(range(partitions))

    return shared


def seen(members: list[Member]) -> Counter[tuple[int, int]]:
    return Counter(place for member in members for place in member.read)


@pytest.mark.parametrize(
    ("protocol", "kinds"),
    [("classic", MEMBERS), ("consumer", (AssignedConfluent, AssignedJava, AssignedConfluent))],
    ids=["classic", "consumer"],
)
def test_libraries_side_by_side_in_one_group(
    cluster: Cluster, admin: AdminClient, protocol: str, kinds: tuple[Callable[[str, str, str], Member], ...]
) -> None:
    if why_no_apache():
        pytest.skip(why_no_apache())
    topic = make(cluster, admin, f"side-by-side-{protocol}", 8)
    writer = Writer(cluster, topic, 8)
    members: list[Member] = []
    try:
        for kind in kinds:
            members.append(kind(cluster.bootstrap, topic, topic))
            wait_until(have(members, 8), PATIENCE, f"{len(members)} members share the partitions")
        writer.write(400)
        wait_until(lambda: seen(members).keys() == writer.written, PATIENCE, "the group reads everything")
        assert all(member.read for member in members)
        assert set(seen(members).values()) == {1}, "nothing is read twice while nobody comes or goes"
        while len(members) > 1:
            members.pop(0).stop()
            wait_until(have(members, 8), PATIENCE, "the others take over")
    finally:
        for member in members:
            member.stop()


def test_the_protocol_changes_while_the_group_works(cluster: Cluster, admin: AdminClient) -> None:
    """Consumers are replaced one by one, to the newer protocol and back."""
    topic = make(cluster, admin, "changing", 6)
    writer = Writer(cluster, topic, 6)
    members: list[Member] = [kind(cluster.bootstrap, topic, topic) for kind in (Confluent, KafkaPython, Aiokafka)]
    gone: list[Member] = []

    def kind_of_group() -> str:
        return str(admin.describe_consumer_groups([topic])[topic].result(PATIENCE).type.name)

    try:
        wait_until(have(members, 6), PATIENCE, "the members share the partitions")
        assert kind_of_group() == "CLASSIC"
        for kind, now in (
            (AssignedConfluent, "CONSUMER"),
            (AssignedConfluent, "CONSUMER"),
            (Confluent, "CONSUMER"),
            (Aiokafka, "CONSUMER"),
            (KafkaPython, "CLASSIC"),
        ):
            members.append(kind(cluster.bootstrap, topic, topic))
            wait_until(have(members, 6), PATIENCE, f"{kind.__name__} shares the partitions")
            writer.write(60)
            gone.append(members.pop(0))
            gone[-1].stop()
            wait_until(have(members, 6), PATIENCE, "the others take over")
            writer.write(60)
            assert kind_of_group() == now
        wait_until(lambda: writer.written <= seen(members + gone).keys(), PATIENCE, "the group reads everything")
    finally:
        for member in members:
            member.stop()


@pytest.mark.parametrize(
    ("protocol", "kinds"),
    [("classic", MEMBERS), ("consumer", (AssignedConfluent, AssignedJava))],
    ids=["classic", "consumer"],
)
def test_a_group_works_on_while_every_broker_restarts(
    cluster: Cluster, admin: AdminClient, protocol: str, kinds: tuple[Callable[[str, str, str], Member], ...]
) -> None:
    topic = make(cluster, admin, f"rolling-{protocol}", 6)
    writer = Writer(cluster, topic, 6)
    able = [kind for kind in kinds if not why_no_apache() or kind not in (Java, AssignedJava)]
    members = [kind(cluster.bootstrap, topic, topic) for kind in able]
    try:
        wait_until(have(members, 6), PATIENCE, "the members share the partitions")
        for node in cluster.nodes:
            writer.write(60)
            assert node.stop() == 0
            writer.write(60)
            node.start()
            cluster.serving()
        writer.write(60)
        wait_until(lambda: writer.written <= seen(members).keys(), PATIENCE, "the group reads everything")
        wait_until(have(members, 6), PATIENCE, "the members share the partitions again")
    finally:
        for member in members:
            member.stop()


def consumer(cluster: Cluster, group: str, **settings: object) -> confluent_kafka.Consumer:
    own = {"bootstrap.servers": cluster.bootstrap, "group.id": group, "auto.offset.reset": "earliest"}
    return confluent_kafka.Consumer({**own, **{name.replace("_", "."): value for name, value in settings.items()}})


def test_offsets_survive_the_death_of_their_coordinator(cluster: Cluster, admin: AdminClient) -> None:
    topic = make(cluster, admin, "survives", 1)
    places = [confluent_kafka.TopicPartition(topic, 0, 42)]
    one = consumer(cluster, "survivor")
    try:
        one.commit(offsets=places, asynchronous=False)
        described = admin.describe_consumer_groups(["survivor"])["survivor"].result(PATIENCE)
        dead = cluster.node(described.coordinator.id)
        dead.kill()
        try:

            def found() -> bool:
                try:
                    (place,) = one.committed([confluent_kafka.TopicPartition(topic, 0)], 5)
                except confluent_kafka.KafkaException:
                    return False
                assert place.offset == 42
                return True

            wait_until(found, PATIENCE, "another broker knows the offset")
        finally:
            dead.start()
            cluster.serving()
    finally:
        one.close()


def test_a_static_member_that_restarts_disturbs_nobody(cluster: Cluster, admin: AdminClient) -> None:
    topic = make(cluster, admin, "static", 4)
    changes: list[str] = []

    def join(name: str) -> confluent_kafka.Consumer:
        made = consumer(cluster, "static", group_instance_id=name, session_timeout_ms=30_000)
        made.subscribe(
            [topic],
            on_assign=lambda _, places: changes.append(f"{name} got {len(places)}"),
            on_revoke=lambda _, places: changes.append(f"{name} lost {len(places)}"),
        )
        return made

    one, two = join("one"), join("two")
    try:

        def shared() -> bool:
            one.poll(0.05)
            two.poll(0.05)
            return len(one.assignment()) == len(two.assignment()) == 2

        wait_until(shared, PATIENCE, "both have two partitions")
        before = {place.partition for place in two.assignment()}
        two.close()
        changes.clear()
        two = join("two")
        wait_until(shared, PATIENCE, "the one that restarted has two again")
        assert {place.partition for place in two.assignment()} == before
        assert changes == ["two got 2"]
    finally:
        one.close()
        two.close()


def test_a_transaction_moves_offsets_and_records_together(cluster: Cluster, admin: AdminClient) -> None:
    source, target = make(cluster, admin, "source", 2), make(cluster, admin, "target", 2)
    Writer(cluster, source, 2).write(20)
    settings = {"bootstrap.servers": cluster.bootstrap, "transactional.id": "mover"}
    producer = confluent_kafka.Producer(settings)
    producer.init_transactions(PATIENCE)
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
                producer.produce(target, message.value(), partition=place_of(message)[0])
            positions = reader.position(reader.assignment())
            producer.send_offsets_to_transaction(positions, reader.consumer_group_metadata(), PATIENCE)
            if attempts % 2:
                producer.abort_transaction(PATIENCE)
                committed = reader.committed(reader.assignment(), PATIENCE)
                for place in committed:
                    place.offset = max(place.offset, 0)
                    reader.seek(place)
            else:
                producer.commit_transaction(PATIENCE)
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

        wait_until(complete, PATIENCE, "all records are in the target")
        assert sorted(values, key=repr) == sorted((str(number).encode() for number in range(20)), key=repr)
    finally:
        check.close()


def by_confluent(bootstrap: str, topic: str) -> None:
    producer = confluent_kafka.Producer({"bootstrap.servers": bootstrap, "transactional.id": topic})
    producer.init_transactions(PATIENCE)
    for commit in (True, False, True):
        producer.begin_transaction()
        for number in range(10):
            producer.produce(topic, b"yes" if commit else b"no", partition=number % 2)
        producer.flush(PATIENCE)
        (producer.commit_transaction if commit else producer.abort_transaction)(PATIENCE)


def by_kafka_python(bootstrap: str, topic: str) -> None:
    producer = kafka.KafkaProducer(bootstrap_servers=bootstrap, transactional_id=topic)
    try:
        producer.init_transactions()
        for commit in (True, False, True):
            producer.begin_transaction()
            sent = [producer.send(topic, b"yes" if commit else b"no", partition=number % 2) for number in range(10)]
            for future in sent:
                future.get(PATIENCE)
            (producer.commit_transaction if commit else producer.abort_transaction)()
    finally:
        producer.close()


def by_aiokafka(bootstrap: str, topic: str) -> None:
    async def write() -> None:
        async with aiokafka.AIOKafkaProducer(bootstrap_servers=bootstrap, transactional_id=topic) as producer:
            for commit in (True, False, True):
                await producer.begin_transaction()
                for number in range(10):
                    await producer.send_and_wait(topic, b"yes" if commit else b"no", partition=number % 2)
                await (producer.commit_transaction() if commit else producer.abort_transaction())

    asyncio.run(write())


def by_java(bootstrap: str, topic: str) -> None:
    """Its transactions follow transaction.version 2."""
    if why_no_apache():
        pytest.skip(why_no_apache())
    command = [
        *("java", *TOOL_JAVA, "-cp", f"{LIBRARY}/*", "org.apache.kafka.tools.ProducerPerformance"),
        *("--topic", topic, "--num-records", "20", "--record-size", "3", "--throughput", "100"),
        *("--transactional-id", topic, "--transaction-duration-ms", "50"),
        *("--producer-props", f"bootstrap.servers={bootstrap}"),
    ]
    subprocess.run(command, check=True, timeout=PATIENCE)


@pytest.mark.parametrize("write", [by_confluent, by_kafka_python, by_aiokafka, by_java])
def test_transactions_of_every_library(cluster: Cluster, admin: AdminClient, write: Callable[[str, str], None]) -> None:
    topic = make(cluster, admin, f"transactions-{write.__name__}", 2)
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

        wait_until(complete, PATIENCE, "all that was committed is read")
        assert len(values) == 20
        assert b"no" not in values
    finally:
        reader.close()


def test_what_exporters_of_lag_ask(cluster: Cluster, admin: AdminClient) -> None:
    """With Sarama, the library of kafka_exporter and of Burrow, and their requests."""
    program = build_go_program("kafkalag", ["go", "install", "."], Path(__file__).with_name("kafkalag"))
    topic = make(cluster, admin, "behind", 1)
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap})
    for number in range(10):
        producer.produce(topic, str(number))
    assert producer.flush(PATIENCE) == 0
    settings = {"bootstrap.servers": cluster.bootstrap, "group.id": "behind", "auto.offset.reset": "earliest"}
    consumer = confluent_kafka.Consumer({**settings, "enable.auto.commit": False})
    try:
        consumer.subscribe([topic])
        assert len(consumer.consume(7, PATIENCE)) == 7
        consumer.commit(asynchronous=False)
        command = [program, cluster.bootstrap, "behind", topic]
        ended = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
        assert (ended.stderr, ended.returncode) == ("", 0)
        assert ended.stdout.split() == ["0", "7", "10", "1"], "partition, committed offset, end, members"
    finally:
        consumer.close()


def test_confluent_alone(cluster: Cluster, admin: AdminClient) -> None:
    """What ``kafka-consumer-groups`` and its like do with a group."""
    topic = make(cluster, admin, "administered", 2)
    Writer(cluster, topic, 2).write(10)
    member = Confluent(cluster.bootstrap, "administered", topic)
    try:
        wait_until(lambda: len(member.read) == 10, PATIENCE, "the member reads all")
        (group,) = (
            each for each in admin.list_consumer_groups().result(PATIENCE).valid if each.group_id == "administered"
        )
        assert group.state == confluent_kafka.ConsumerGroupState.STABLE
        with pytest.raises(confluent_kafka.KafkaException):
            admin.delete_consumer_groups(["administered"])["administered"].result(PATIENCE)
    finally:
        member.stop()
    request = confluent_kafka.ConsumerGroupTopicPartitions("administered", None)
    found = admin.list_consumer_group_offsets([request])["administered"].result(PATIENCE)
    assert {place.partition: place.offset for place in found.topic_partitions} == {0: 5, 1: 5}
    places = [confluent_kafka.TopicPartition(topic, 0, 1)]
    request = confluent_kafka.ConsumerGroupTopicPartitions("administered", places)
    admin.alter_consumer_group_offsets([request])["administered"].result(PATIENCE)
    admin.delete_consumer_groups(["administered"])["administered"].result(PATIENCE)
    assert "administered" not in {each.group_id for each in admin.list_consumer_groups().result(PATIENCE).valid}
