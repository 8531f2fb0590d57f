"""A Kafka node whose disk is full starts far enough to free space (see the runbook). It needs root, for a tmpfs."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Producer
from tests.servers.integration.kafka.cluster_helpers import FAST_SETTINGS, client, configure, send_request, state
from tests.servers.integration.kafka.test_deletion_safety import RECORDS, create, read, write
from tests.support.kafka import OURS, Cluster
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.node.kafka.reserve import FILE

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="mounting a tmpfs needs root")

FULL = "the disk is full, so this broker only deletes records"


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    folder = tmp_path / "disk"
    folder.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=12m", "tmpfs", folder], check=True)
    yield folder
    subprocess.run(["umount", "--lazy", folder], check=True)


def fill(cluster: Cluster, number: int) -> None:
    """Write to the topic ``big`` until the node has stopped."""
    producer = Producer({**client(cluster), "linger.ms": 0, "message.timeout.ms": 1000})

    def has_stopped() -> bool:
        producer.produce("big", bytes(400_000))
        producer.flush(TIMEOUT_S)
        return not cluster.node(number).process.alive

    wait_until(has_stopped, TIMEOUT_S, "the disk is full")
    assert cluster.node(number).stop() == 1


def test_only_node_frees_its_disk_by_a_lower_retention(disk: Path, tmp_path: Path) -> None:
    cluster = Cluster(OURS, tmp_path, 1, FAST_SETTINGS)
    node = cluster.node(1)
    configure(node, {"log.dirs": disk, "metadata.log.dir": None})
    with cluster:
        create(cluster, "kept", [1])
        create(cluster, "big", [1], {"segment.bytes": str(1 << 20)})
        fill(cluster, 1)
        node.start()
        wait_until(lambda: "registered" in node.log().partition(FULL)[2], TIMEOUT_S, "the node runs")
        node.kill()
        node.start("--override", f"log.retention.bytes={1 << 20}")
        wait_until(lambda: "free space again" in node.log(), TIMEOUT_S, "retention frees space")
        cluster.serving()
        assert node.log().count(FULL) == 2
        assert (disk / FILE).exists()
        write(cluster, "kept")
        assert read(cluster, "kept") == 2 * RECORDS


def test_follower_stays_out_of_the_way_until_records_are_deleted(disk: Path, tmp_path: Path) -> None:
    cluster = Cluster(OURS, tmp_path, 3, FAST_SETTINGS)
    leader, node = cluster.node(1), cluster.node(3)
    configure(node, {"log.dirs": disk, "metadata.log.dir": None})
    with cluster:
        create(cluster, "big", [1, 3], {"segment.bytes": str(1 << 20)})
        fill(cluster, 3)
        producer = Producer(client(cluster))
        for _ in range(5):  # The follower has no room for these.
            producer.produce("big", bytes(400_000))
        assert producer.flush(TIMEOUT_S) == 0
        node.start()
        wait_until(lambda: "registered" in node.log().partition(FULL)[2], TIMEOUT_S, "the node runs")
        write(cluster, "big")
        assert leader.known_brokers() == {1, 2}
        rows = [{"name": "big", "partitions": [{"partition_index": 0, "offset": -1}]}]
        send_request(leader, "DeleteRecords", 1, topics=rows, timeout_ms=1000)
        wait_until(lambda: len(state(leader, "big")["isr_nodes"]) == 2, TIMEOUT_S, "the follower is in sync")
