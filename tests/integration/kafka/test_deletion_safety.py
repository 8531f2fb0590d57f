"""Deleting needs evidence (docs/kafka.md), with real processes, real folders and confluent-kafka."""

import re
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from tests.support import corruption
from tests.support.kafka import CLUSTER_ID, OURS, Cluster, Node
from tests.support.kafka_wire import Fields, Wire
from tests.support.processes import wait_until

from quorate.kafka.log.file_names import METADATA_OFFSET

TIMEOUT = 60
RECORDS = [b"%d" % number for number in range(20)]
QUICK = {
    "log.initial.task.delay.ms": "0",
    "log.retention.check.interval.ms": "100",
    "log.cleaner.backoff.ms": "100",
    "log.segment.delete.delay.ms": "0",
    "replica.high.watermark.checkpoint.interval.ms": "100",
    "auto.create.topics.enable": "false",
}


def configure(node: Node, settings: dict[str, object]) -> None:
    """Change some settings in the node's file; None removes one."""
    lines = dict(line.split("=", 1) for line in node.config.read_text().splitlines())
    node.configure({name: str(value) for name, value in (lines | settings).items() if value is not None}, ())


def client(cluster: Cluster) -> dict[str, str | int | float | bool]:
    return {"bootstrap.servers": ",".join(node.address for node in cluster.nodes if node.process.alive), "log_level": 0}


def ask(node: Node, api: str, version: int, **fields: object) -> Fields:
    with Wire(node.host, node.port) as wire:
        return wire.request(api, version, **fields)


def state(node: Node, topic: str) -> Fields:
    """Partition 0 as the node knows it; without a leader if the topic is unknown."""
    (row,) = ask(node, "Metadata", 9, topics=[{"name": topic}])["topics"]
    found: Fields = row["partitions"][0] if row["partitions"] else {"leader_id": -1, "isr_nodes": []}
    return found


def create(cluster: Cluster, topic: str, replicas: list[int], config: dict[str, str] | None = None) -> None:
    """One partition with RECORDS, which are an hour old."""
    admin = AdminClient(client(cluster))
    admin.create_topics([NewTopic(topic, 1, replica_assignment=[replicas], config=config or {})])[topic].result()
    cluster.wait_for_topic(topic)
    wait_until(lambda: state(cluster.node(replicas[0]), topic)["leader_id"] >= 0, TIMEOUT, f"{topic} has a leader")
    write(cluster, topic)


def write(cluster: Cluster, topic: str) -> None:
    errors: list[KafkaError | None] = []
    producer = Producer({**client(cluster), "enable.idempotence": True})
    for value in RECORDS:
        timestamp = int(time.time() - 3600) * 1000
        producer.produce(topic, value, timestamp=timestamp, on_delivery=lambda error, _: errors.append(error))
    producer.flush(TIMEOUT)
    assert errors == [None] * len(RECORDS)


def read(cluster: Cluster, topic: str) -> list[bytes | None]:
    settings = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True}
    consumer = Consumer({**client(cluster), **settings, "fetch.wait.max.ms": 10})
    try:
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        found = []
        while (message := consumer.poll(TIMEOUT)) is not None and message.error() is None:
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


def start(cluster: Cluster, *nodes: Node) -> None:
    for node in nodes:
        node.start()
    cluster.serving()


def refusal(node: Node) -> str:
    """Start the node, which must end by itself. Returns what it logged."""
    before = len(node.log())
    node.start()
    wait_until(lambda: not node.process.alive, TIMEOUT, "the node refuses to start")
    assert node.stop() in (1, 2)
    return node.log()[before:]


def names(folder: Path, topic: str) -> list[str]:
    """The folders of the topic's partition 0, without the random part of their names."""
    return sorted(re.sub(r"\.[0-9a-f]{32}", "", path.name) for path in folder.glob(f"{topic}-0*"))


def has_records(folder: Path) -> bool:
    return any(path.stat().st_size for path in folder.glob("*.log"))


@pytest.fixture
def single(tmp_path: Path) -> Iterator[Cluster]:
    """One node whose metadata is in its only log directory, with the topic ``orders``."""
    cluster = Cluster(OURS, tmp_path, 1, QUICK)
    configure(cluster.node(1), {"metadata.log.dir": None})
    with cluster:
        create(cluster, "orders", [1])
        yield cluster


def test_a_node_refuses_folders_that_it_cannot_account_for(single: Cluster, tmp_path: Path) -> None:
    node = single.node(1)
    data = node.folder / "data"
    node.stop()
    identity = (data / "meta.properties").read_text()
    for name, text in {
        "copy": identity,
        "foreign": re.sub(r"(cluster|directory)\.id=.*", rf"\1.id={CLUSTER_ID}", identity),
    }.items():
        (tmp_path / name).mkdir()
        (tmp_path / name / "meta.properties").write_text(text)
    (tmp_path / "link").symlink_to(data)
    mistakes: list[tuple[dict[str, object], str]] = [
        ({"log.dirs": f"{tmp_path}/new,{data}"}, f"set metadata.log.dir={data}"),
        ({"metadata.log.dir": tmp_path / "new"}, f"set metadata.log.dir={data}"),
        ({"log.dirs": f"{data},{tmp_path}/link"}, "log.dirs names one folder twice"),
        ({"log.dirs": f"{data},{tmp_path}/copy"}, "have the same directory.id"),
        ({"log.dirs": f"{data},{tmp_path}/foreign"}, "belong to several clusters"),
    ]
    for settings, expected in mistakes:
        configure(node, settings)
        assert expected in refusal(node)
        configure(node, {"log.dirs": data, "metadata.log.dir": None})
    (data / "meta.properties").unlink()
    assert f"{data}/meta.properties is missing" in refusal(node)
    (data / "meta.properties").write_text(identity[:-30])
    assert f"{data}/meta.properties: cluster.id is missing" in refusal(node)
    (data / "meta.properties").write_text(identity)
    (data / "__cluster_metadata-0").rename(tmp_path / "away")
    assert "the only controller finds no metadata" in refusal(node)
    shutil.rmtree(data / "__cluster_metadata-0")
    (tmp_path / "away").rename(data / "__cluster_metadata-0")
    # the remedy that the first refusal names
    configure(node, {"log.dirs": f"{tmp_path}/new,{data}", "metadata.log.dir": tmp_path / "link"})
    start(single, node)
    assert read(single, "orders") == RECORDS


def test_metadata_from_an_older_backup_is_refused(single: Cluster, tmp_path: Path) -> None:
    node = single.node(1)
    data, metadata = node.folder / "data", node.folder / "data" / "__cluster_metadata-0"
    node.stop()
    corruption.copy(metadata, tmp_path / "backup")
    start(single, node)
    create(single, "newer", [1])
    node.stop()
    corruption.swap_in(tmp_path / "backup", metadata)
    for _ in range(2):
        assert "restored from an older backup" in refusal(node)
    assert names(data, "newer") == ["newer-0"]
    (data / METADATA_OFFSET).unlink()
    start(single, node)
    wait_until(lambda: names(data, "newer") == ["newer-0-stray"], TIMEOUT, "the unknown topic is set aside")
    assert "the cluster's metadata has no such topic" in node.log()
    assert has_records(next(data.glob("newer-0*")))
    assert read(single, "orders") == RECORDS


def test_moves_and_failed_log_directories(single: Cluster) -> None:
    node = single.node(1)
    first, second, away = node.folder / "data", node.folder / "second", node.folder / "away"
    node.stop()
    configure(node, {"log.dirs": f"{first},{second}"})
    start(single, node)
    moved = [{"path": str(second), "topics": [{"name": "orders", "partitions": [0]}]}]
    ask(node, "AlterReplicaLogDirs", 1, dirs=moved)
    wait_until(lambda: not names(first, "orders"), TIMEOUT, "the source of the move is deleted")
    create(single, "kept", [1])
    assert (names(first, "kept"), names(second, "orders")) == (["kept-0"], ["orders-0"])

    second.rename(away)
    second.touch()
    wait_until(lambda: write_fails(node), TIMEOUT, "the directory fails")
    for topic in ("new1", "new2"):
        create(single, topic, [1])
    node.stop()
    start(single, node)
    create(single, "new3", [1])
    assert read(single, "kept") == RECORDS
    assert state(node, "orders")["offline_replicas"] == [1]
    assert not names(first, "orders")
    assert [row["error_code"] for row in ask(node, "DescribeLogDirs", 1, topics=None)["results"]] == [0, 56]

    # the disk is back, and the other one has a second copy
    node.stop()
    second.unlink()
    away.rename(second)
    corruption.copy(second / "orders-0", first / "orders-0")
    start(single, node)
    assert read(single, "orders") == RECORDS
    assert sorted(names(first, "orders") + names(second, "orders")) == ["orders-0", "orders-0-stray"]


def write_fails(node: Node) -> bool:
    """Make the broker write to the directory of ``orders``: DeleteRecords changes a checkpoint. True once it has failed."""
    rows = [{"name": "orders", "partitions": [{"partition_index": 0, "offset": 1}]}]
    ask(node, "DeleteRecords", 1, topics=rows, timeout_ms=1000)
    return bool(state(node, "orders")["leader_id"] < 0)


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Cluster]:
    settings = {**QUICK, "min.insync.replicas": "2", "metadata.log.max.record.bytes.between.snapshots": "30000"}
    with Cluster(OURS, tmp_path, 3, settings) as cluster:
        yield cluster


def test_a_node_without_a_quorum_does_not_apply_the_retention_of_its_snapshot(three: Cluster) -> None:
    node = three.node(3)
    admin = AdminClient(client(three))
    topic = NewTopic("kept", 1, replica_assignment=[[3, 1, 2]], config={"retention.ms": "1000"})
    admin.create_topics([topic])["kept"].result()
    three.wait_for_topic("kept")
    alter(admin, "kept", "leader.replication.throttled.replicas", "0:111111111," * 2600 + "0:1")
    wait_until(lambda: any((node.folder / "metadata").rglob("*snap*")), TIMEOUT, "that large change causes a snapshot")
    alter(admin, "kept", "retention.ms", "-1")
    write(three, "kept")
    for each in three.nodes:
        each.stop()
    checkpoint = node.folder / "data" / "replication-offset-checkpoint"
    before = checkpoint.stat().st_mtime_ns
    node.start()
    # the first pass of retention is due before the first checkpoint
    wait_until(lambda: checkpoint.stat().st_mtime_ns != before, TIMEOUT, "a checkpoint is written")
    assert has_records(node.folder / "data" / "kept-0")
    start(three, *three.nodes[:2])
    assert read(three, "kept") == RECORDS
    alter(admin, "kept", "retention.ms", "1000")
    wait_until(lambda: "kept-0: 1 segments are deleted" in node.log(), TIMEOUT, "retention runs with a quorum")


def test_logs_are_deleted_on_evidence_and_set_aside_without(three: Cluster) -> None:
    node = three.node(3)
    data = node.folder / "data"
    admin = AdminClient(client(three))

    def reassign(topic: str) -> None:
        rows = [{"name": topic, "partitions": [{"partition_index": 0, "replicas": [1, 2]}]}]
        ask(three.node(1), "AlterPartitionReassignments", 0, timeout_ms=10_000, topics=rows)

    for topic in ("deleted", "reassigned", "deleted-later", "reassigned-later", "no-id", "other-id"):
        create(three, topic, [1, 2, 3])
    admin.delete_topics(["deleted"])["deleted"].result()
    reassign("reassigned")
    wait_until(lambda: not names(data, "deleted") + names(data, "reassigned"), TIMEOUT, "the logs are deleted")
    node.stop()
    admin.delete_topics(["deleted-later"])["deleted-later"].result()
    reassign("reassigned-later")
    corruption.delete(data / "no-id-0" / "partition.metadata")
    corruption.swap_in(data / "reassigned-later-0" / "partition.metadata", data / "other-id-0" / "partition.metadata")
    start(three, node)
    for topic in ("no-id", "other-id"):
        wait_until(lambda topic=topic: 3 in state(node, topic)["isr_nodes"], TIMEOUT, "the replica is in sync")  # type: ignore[misc]
        assert names(data, topic) == [f"{topic}-0", f"{topic}-0-stray"]
        assert all(map(has_records, data.glob(f"{topic}-0*")))
    assert names(data, "reassigned-later") == ["reassigned-later-0-stray"]
    wait_until(lambda: not names(data, "deleted-later"), TIMEOUT, "the replayed deletion is carried out")
    for reason in ("is missing or damaged", "has the topic id", "does not assign the partition to this broker"):
        assert reason in node.log()


def test_a_replica_whose_folder_is_gone_does_not_empty_the_others(three: Cluster) -> None:
    """Node 1 is eligible and the preferred leader, and it starts first."""
    node = three.node(1)
    create(three, "orders", [1, 2])
    three.node(2).stop()
    node.stop()
    corruption.delete(node.folder / "data" / "orders-0")
    start(three, node)
    wait_until(lambda: "its folder is gone or set aside" in node.log(), TIMEOUT, "the loss is reported")
    start(three, three.node(2))
    wait_until(lambda: len(state(node, "orders")["isr_nodes"]) == 2, TIMEOUT, "the replica is in sync")
    assert read(three, "orders") == RECORDS
