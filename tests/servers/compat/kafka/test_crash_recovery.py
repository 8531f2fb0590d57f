"""A broker is killed after its recovery point has moved into the active segment. Quorate and Apache Kafka recover."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.support.kafka import APACHE, OURS, Cluster, why_no_apache
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.servers.kafka.log.file_names import MANIFEST
from quorate.servers.kafka.log.manifest import unpack_manifest

pytestmark = pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())

SETTINGS = {
    "broker.session.timeout.ms": "4000",
    "broker.heartbeat.interval.ms": "500",
    "quorate.log.recovery.max.bytes": "100000",
    "log.flush.offset.checkpoint.interval.ms": "50",
    "log.index.interval.bytes": "300",
    "transaction.state.log.num.partitions": "1",
    "transaction.state.log.min.isr": "1",
    "offsets.topic.num.partitions": "1",
}


def write(cluster: Cluster, transactions: int, committed: list[bytes | None]) -> None:
    """Write transactions of five one-record batches. Every second one is aborted, and the last one is committed."""
    settings = {"transactional.id": "writer", "batch.num.messages": 1, "linger.ms": 0, "log_level": 0}
    producer = Producer({"bootstrap.servers": cluster.bootstrap, **settings})
    producer.init_transactions(TIMEOUT_S)
    for left in reversed(range(transactions)):
        values = [b"%d %d" % (left, len(committed) + number) for number in range(5)]
        producer.begin_transaction()
        for value in values:
            producer.produce("t", value, partition=0)
        assert producer.flush(TIMEOUT_S) == 0
        if left % 2:
            producer.abort_transaction(TIMEOUT_S)
        else:
            producer.commit_transaction(TIMEOUT_S)
            committed += values
    check(cluster, committed)  # this also waits for the last marker


def check(cluster: Cluster, committed: list[bytes | None]) -> None:
    settings = {"group.id": "reader", "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, **settings})
    found: list[bytes | None] = []

    def poll() -> bool:
        found.extend(message.value() for message in consumer.consume(1000, 0.05) if message.error() is None)
        return len(found) >= len(committed)

    try:
        consumer.assign([TopicPartition("t", 0, OFFSET_BEGINNING)])
        wait_until(poll, TIMEOUT_S, "the committed records are read")
    finally:
        consumer.close()
    assert found == committed


@pytest.mark.setting("quorate.log.recovery.max.bytes")
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "successors", [(), pytest.param((APACHE, OURS), marks=pytest.mark.soak)], ids=["alone", "apache"]
)
def test_killed_broker_resumes_from_its_recovery_point(tmp_path: Path, successors: tuple[str, ...]) -> None:
    committed: list[bytes | None] = []
    with Cluster(OURS, tmp_path, 1, SETTINGS) as cluster:
        (node,) = cluster.nodes
        folder = node.folder / "data" / "t-0"
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
        admin.create_topics([NewTopic("t", 1, 1)])["t"].result(TIMEOUT_S)

        def recovery_point() -> int:
            manifest = unpack_manifest((folder / MANIFEST).read_bytes())
            return manifest.recovery_point if manifest else 0

        def restart(kind: str) -> None:
            node.kind = kind
            node.start()
            cluster.serving()
            cluster.wait_for_topic("t")
            check(cluster, committed)

        write(cluster, 20, committed)
        wait_until(lambda: recovery_point() > 70, TIMEOUT_S, "the recovery point advances")
        write(cluster, 3, committed)
        node.kill()
        expected = recovery_point()
        restart(OURS)
        assert re.findall(r"\bt-0: recovery resumes at offset (\d+)", node.log()) == [str(expected)]
        assert len([*folder.glob("*.log")]) == 1

        for kind in successors:
            write(cluster, 3, committed)
            node.kill()
            if kind == APACHE:
                command = [sys.executable, "-m", "quorate", "kafka", "--export", str(node.config)]
                subprocess.run(command, check=True, timeout=TIMEOUT_S)
            restart(kind)
        assert "is damaged" not in node.log()
