"""A broker deletes data only on evidence (see kafka.md). These tests use real processes and confluent-kafka."""

import re
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from tests.servers.integration.kafka.cluster_helpers import FAST_SETTINGS, client, configure, send_request, start, state
from tests.support import corruption
from tests.support.kafka import OURS, Cluster, Node
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.node.maintenance import rejoin
from quorate.servers.kafka.log.file_names import METADATA_POSITION, REJOINED

pytestmark = pytest.mark.slow

RECORDS = [b"%d" % number for number in range(20)]


def create(cluster: Cluster, topic: str, replicas: list[int], config: dict[str, str] | None = None) -> None:
    """Create a topic with one partition, and write RECORDS with timestamps that are an hour old."""
    admin = AdminClient(client(cluster))
    admin.create_topics([NewTopic(topic, 1, replica_assignment=[replicas], config=config or {})])[topic].result()
    cluster.wait_for_topic(topic)
    wait_until(lambda: state(cluster.node(replicas[0]), topic)["leader_id"] >= 0, TIMEOUT_S, f"{topic} has a leader")
    write(cluster, topic)


def write(cluster: Cluster, topic: str) -> None:
    errors: list[KafkaError | None] = []
    producer = Producer({**client(cluster), "enable.idempotence": True})
    for value in RECORDS:
        timestamp = int(time.time() - 3600) * 1000
        producer.produce(topic, value, timestamp=timestamp, on_delivery=lambda error, _: errors.append(error))
    producer.flush(TIMEOUT_S)
    assert errors == [None] * len(RECORDS)


def read(cluster: Cluster, topic: str) -> list[bytes | None]:
    settings = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True}
    consumer = Consumer({**client(cluster), **settings, "fetch.wait.max.ms": 10})
    try:
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        found = []
        while (message := consumer.poll(TIMEOUT_S)) is not None and message.error() is None:
            found.append(message.value())
        assert message is not None
        assert (error := message.error()) is not None
        assert error.code() == KafkaError._PARTITION_EOF
        return found
    finally:
        consumer.close()


def alter(admin: AdminClient, topic: str, name: str, value: str) -> None:
    entry = ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
    (future,) = admin.incremental_alter_configs([ConfigResource("topic", topic, incremental_configs=[entry])]).values()
    future.result()


def startup_error(node: Node) -> str:
    """Start a node that must exit with an error, and return what it logged."""
    before = len(node.log())
    node.start()
    wait_until(lambda: not node.process.alive, TIMEOUT_S, "the node refuses to start")
    assert node.stop() in (1, 2)
    return node.log()[before:]


def partition_dirs(folder: Path, topic: str) -> list[str]:
    """Return the directory names of the topic's partition 0, without their random part."""
    return sorted(re.sub(r"\.[0-9a-f]{32}", "", path.name) for path in folder.glob(f"{topic}-0*"))


def has_records(folder: Path) -> bool:
    return any(path.stat().st_size for path in folder.glob("*.log"))


@pytest.fixture
def single(tmp_path: Path) -> Iterator[Cluster]:
    """Yield a node that keeps its metadata in its only log directory and has the topic ``orders``."""
    cluster = Cluster(OURS, tmp_path, 1, FAST_SETTINGS)
    configure(cluster.node(1), {"metadata.log.dir": None})
    with cluster:
        create(cluster, "orders", [1])
        yield cluster


def test_node_refuses_to_start_on_inconsistent_directories(single: Cluster, tmp_path: Path) -> None:
    node = single.node(1)
    data = node.folder / "data"
    node.stop()
    identity = (data / "meta.properties").read_text()
    for name, text in {
        "copy": identity,
        "foreign": re.sub(r"(cluster|directory)\.id=.*", r"\1.id=abcdefghijklmnopqrstuv", identity),
    }.items():
        (tmp_path / name).mkdir()
        (tmp_path / name / "meta.properties").write_text(text)
    (tmp_path / "link").symlink_to(data)
    misconfigurations: list[tuple[dict[str, object], str]] = [
        ({"log.dirs": f"{tmp_path}/new,{data}"}, f"set metadata.log.dir={data}"),
        ({"metadata.log.dir": tmp_path / "new"}, f"set metadata.log.dir={data}"),
        ({"log.dirs": f"{data},{tmp_path}/link"}, "log.dirs: names one folder twice"),
        ({"log.dirs": f"{data},{tmp_path}/copy"}, "have the same directory.id"),
        ({"log.dirs": f"{data},{tmp_path}/foreign"}, "belong to several clusters"),
    ]
    for settings, expected in misconfigurations:
        configure(node, settings)
        assert expected in startup_error(node)
        configure(node, {"log.dirs": data, "metadata.log.dir": None})
    (data / "meta.properties").unlink()
    assert f"{data}/meta.properties is missing" in startup_error(node)
    (data / "meta.properties").write_text(identity[:-30])
    assert f"{data}/meta.properties: cluster.id is missing" in startup_error(node)
    (data / "meta.properties").write_text(identity)
    (data / "__cluster_metadata-0").rename(tmp_path / "away")
    assert "the only controller finds no metadata" in startup_error(node)
    assert not (data / "__cluster_metadata-0").exists()
    (tmp_path / "away").rename(data / "__cluster_metadata-0")
    # Apply the fix that the first error message suggests.
    configure(node, {"log.dirs": f"{tmp_path}/new,{data}", "metadata.log.dir": tmp_path / "link"})
    start(single, node)
    assert read(single, "orders") == RECORDS


def test_metadata_from_an_older_backup_is_rejected(single: Cluster, tmp_path: Path) -> None:
    node = single.node(1)
    data, metadata = node.folder / "data", node.folder / "data" / "__cluster_metadata-0"
    node.stop()
    corruption.copy(metadata, tmp_path / "backup")
    start(single, node)
    create(single, "newer", [1])
    node.stop()
    corruption.swap_in(tmp_path / "backup", metadata)
    for _ in range(2):
        assert "restored from an older backup" in startup_error(node)
    assert partition_dirs(data, "newer") == ["newer-0"]
    rejoin.kafka_broker(str(node.config))
    start(single, node)
    wait_until(lambda: partition_dirs(data, "newer") == ["newer-0-stray"], TIMEOUT_S, "the unknown topic is set aside")
    assert "the cluster's metadata has no such topic" in node.log()
    assert has_records(next(data.glob("newer-0*")))
    assert read(single, "orders") == RECORDS


def test_rejoin_marks_only_logs_of_the_history_that_it_sets_aside(single: Cluster, tmp_path: Path) -> None:
    """A marked log loses to any unmarked replica, even to one that lags."""
    node = single.node(1)
    data, metadata = node.folder / "data", node.folder / "data" / "__cluster_metadata-0"
    node.stop()
    corruption.copy(metadata, tmp_path / "backup")
    start(single, node)
    node.stop()
    corruption.copy(metadata, tmp_path / "current")
    corruption.swap_in(tmp_path / "backup", metadata)
    assert "two histories" in startup_error(node)
    rejoin.kafka_controller(str(node.config))
    assert ((data / "orders-0" / REJOINED).exists(), (data / METADATA_POSITION).exists()) == (False, True)
    corruption.swap_in(tmp_path / "current", metadata)
    rejoin.kafka_controller(str(node.config))
    assert ((data / "orders-0" / REJOINED).exists(), (data / METADATA_POSITION).exists()) == (True, False)


def test_records_of_a_new_producer_are_stored_after_a_restore(single: Cluster, tmp_path: Path) -> None:
    node = single.node(1)
    metadata = node.folder / "data" / "__cluster_metadata-0"
    node.stop()
    corruption.copy(metadata, tmp_path / "backup")
    start(single, node)
    write(single, "orders")
    node.stop()
    corruption.swap_in(tmp_path / "backup", metadata)
    rejoin.kafka_broker(str(node.config))
    start(single, node)
    write(single, "orders")
    assert read(single, "orders") == RECORDS * 3


def test_transaction_is_visible_after_a_restore(single: Cluster, tmp_path: Path) -> None:
    """Each restart raises the coordinator's epoch, and a partition rejects markers with a lower one than it knows."""
    node = single.node(1)
    metadata = node.folder / "data" / "__cluster_metadata-0"

    def commit_and_stop(value: bytes) -> None:
        start(single, node)
        producer = Producer({**client(single), "transactional.id": "shop"})
        producer.init_transactions(TIMEOUT_S)
        producer.begin_transaction()
        producer.produce("orders", value)
        producer.commit_transaction(TIMEOUT_S)
        wait_until(lambda: value in read(single, "orders"), TIMEOUT_S, "the transaction is visible")
        node.stop()

    node.stop()
    configure(node, {"transaction.state.log.min.isr": 1, "transaction.state.log.num.partitions": 1})
    commit_and_stop(b"first")
    corruption.copy(metadata, tmp_path / "backup")
    commit_and_stop(b"second")
    commit_and_stop(b"third")
    corruption.swap_in(tmp_path / "backup", metadata)
    rejoin.kafka_broker(str(node.config))
    commit_and_stop(b"restored")


def test_replica_move_and_failed_log_directory(single: Cluster) -> None:
    node = single.node(1)
    first, second, away = node.folder / "data", node.folder / "second", node.folder / "away"
    node.stop()
    configure(node, {"log.dirs": f"{first},{second}"})
    start(single, node)
    moved = [{"path": str(second), "topics": [{"name": "orders", "partitions": [0]}]}]
    send_request(node, "AlterReplicaLogDirs", 1, dirs=moved)
    wait_until(lambda: not partition_dirs(first, "orders"), TIMEOUT_S, "the source of the move is deleted")
    wait_until(lambda: partition_dirs(second, "orders") == ["orders-0"], TIMEOUT_S, "the copy is renamed")
    create(single, "kept", [1])
    assert (partition_dirs(first, "kept"), partition_dirs(second, "orders")) == (["kept-0"], ["orders-0"])

    second.rename(away)
    second.touch()
    wait_until(lambda: write_fails(node), TIMEOUT_S, "the directory fails")
    for topic in ("new1", "new2"):
        create(single, topic, [1])
    node.stop()
    start(single, node)
    create(single, "new3", [1])
    assert read(single, "kept") == RECORDS
    assert state(node, "orders")["offline_replicas"] == [1]
    assert not partition_dirs(first, "orders")
    assert [row["error_code"] for row in send_request(node, "DescribeLogDirs", 1, topics=None)["results"]] == [0, 56]

    # The failed disk is back, and the other disk holds a second copy of the partition.
    node.stop()
    second.unlink()
    away.rename(second)
    corruption.copy(second / "orders-0", first / "orders-0")
    node.start()
    wait_until(lambda: not node.process.alive, TIMEOUT_S, "the node refuses both logs")
    assert "duplicate log directories" in node.log()
    (first / "orders-0").rename(away)
    start(single, node)
    assert read(single, "orders") == RECORDS


def write_fails(node: Node) -> bool:
    """Make the broker write to the log directory of ``orders``, and return whether the directory has failed.

    DeleteRecords causes the write, because it updates a checkpoint.
    """
    rows = [{"name": "orders", "partitions": [{"partition_index": 0, "offset": 1}]}]
    send_request(node, "DeleteRecords", 1, topics=rows, timeout_ms=1000)
    return bool(state(node, "orders")["leader_id"] < 0)


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Cluster]:
    settings = {**FAST_SETTINGS, "min.insync.replicas": "2", "metadata.log.max.record.bytes.between.snapshots": "30000"}
    with Cluster(OURS, tmp_path, 3, settings) as cluster:
        yield cluster


def test_node_without_quorum_ignores_stale_retention_in_its_snapshot(three: Cluster) -> None:
    node = three.node(3)
    admin = AdminClient(client(three))
    topic = NewTopic("kept", 1, replica_assignment=[[3, 1, 2]], config={"retention.ms": "1000"})
    admin.create_topics([topic])["kept"].result()
    three.wait_for_topic("kept")
    alter(admin, "kept", "leader.replication.throttled.replicas", "0:111111111," * 2600 + "0:1")
    wait_until(
        lambda: any((node.folder / "metadata").rglob("*snap*")), TIMEOUT_S, "that large change causes a snapshot"
    )
    alter(admin, "kept", "retention.ms", "-1")
    write(three, "kept")
    for each in three.nodes:
        each.stop()
    checkpoint = node.folder / "data" / "replication-offset-checkpoint"
    before = checkpoint.stat().st_mtime_ns
    node.start()
    # The first retention pass is scheduled before the first checkpoint.
    wait_until(lambda: checkpoint.stat().st_mtime_ns != before, TIMEOUT_S, "a checkpoint is written")
    assert has_records(node.folder / "data" / "kept-0")
    start(three, *three.nodes[:2])
    assert read(three, "kept") == RECORDS
    alter(admin, "kept", "retention.ms", "1000")
    wait_until(lambda: "kept-0: deleting 1 segments" in node.log(), TIMEOUT_S, "retention runs with a quorum")


def test_logs_are_deleted_with_evidence_and_marked_stray_without(three: Cluster) -> None:
    node = three.node(3)
    data = node.folder / "data"

    def delete(topic: str) -> None:
        # librdkafka would keep waiting for the stopped node if that was the controller.
        (row,) = send_request(three.node(1), "DeleteTopics", 4, timeout_ms=30_000, topic_names=[topic])["responses"]
        assert row["error_code"] == 0

    def reassign(topic: str) -> None:
        rows = [{"name": topic, "partitions": [{"partition_index": 0, "replicas": [1, 2]}]}]
        send_request(three.node(1), "AlterPartitionReassignments", 0, timeout_ms=10_000, topics=rows)

    for topic in ("deleted", "reassigned", "deleted-later", "reassigned-later", "no-id", "other-id"):
        create(three, topic, [1, 2, 3])
    delete("deleted")
    reassign("reassigned")
    wait_until(
        lambda: not partition_dirs(data, "deleted") + partition_dirs(data, "reassigned"),
        TIMEOUT_S,
        "the logs are deleted",
    )
    node.stop()
    delete("deleted-later")
    reassign("reassigned-later")
    corruption.delete(data / "no-id-0" / "partition.metadata")
    corruption.swap_in(data / "reassigned-later-0" / "partition.metadata", data / "other-id-0" / "partition.metadata")
    start(three, node)
    for topic in ("no-id", "other-id"):
        wait_until(lambda topic=topic: 3 in state(node, topic)["isr_nodes"], TIMEOUT_S, "the replica is in sync")  # type: ignore[misc]
        assert partition_dirs(data, topic) == [f"{topic}-0", f"{topic}-0-stray"]
        assert all(map(has_records, data.glob(f"{topic}-0*")))
    assert partition_dirs(data, "reassigned-later") == ["reassigned-later-0-stray"]
    wait_until(lambda: not partition_dirs(data, "deleted-later"), TIMEOUT_S, "the replayed deletion is carried out")
    for reason in ("is missing or damaged", "has the topic id", "does not assign the partition to this broker"):
        assert reason in node.log()


def test_replica_with_missing_directory_does_not_truncate_the_others(three: Cluster) -> None:
    """Node 1 is eligible and the preferred leader, and it starts first."""
    node = three.node(1)
    create(three, "orders", [1, 2])
    three.node(2).stop()
    node.stop()
    corruption.delete(node.folder / "data" / "orders-0")
    start(three, node)
    wait_until(lambda: "its folder is missing or was set aside" in node.log(), TIMEOUT_S, "the loss is reported")
    start(three, three.node(2))
    wait_until(lambda: len(state(node, "orders")["isr_nodes"]) == 2, TIMEOUT_S, "the replica is in sync")
    assert read(three, "orders") == RECORDS
