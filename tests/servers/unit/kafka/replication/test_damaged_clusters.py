"""Tests for damaged files and their remedies (docs/servers/kafka.md), on whole nodes in virtual time."""

import pytest
from tests.servers.unit.kafka.client_requests import fetch, produce, values
from tests.servers.unit.kafka.cluster_operations import (
    RECORDS,
    create_filled_topic,
    folders,
    log_of,
    partition_state,
    read_records,
    restart,
    start_cluster,
)
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.log import file_names
from quorate.servers.kafka.protocol import Api
from quorate.servers.kafka.protocol.batches import Record, build


def segment(base: int) -> str:
    return file_names.path_of("t-0", base, file_names.LOG)


def write(nodes: Nodes, *texts: str) -> None:
    """Produce each text into a segment of its own."""
    client = Client(nodes, partition_state(nodes).leader)
    for text in texts:
        record = Record(b"key", text.encode(), nodes.client_env.wall_ms())
        assert produce(client, "t", bytes(build([record])))["error_code"] == 0
        nodes.advance(0.01)


def reassign(nodes: Nodes, *replicas: int) -> None:
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "replicas": [*replicas]}]}]
    Client(nodes, 1).request(Api.ALTER_PARTITION_REASSIGNMENTS, 0, topics=topics, timeout_ms=1000)


def start_with_salvage(nodes: Nodes, node: int) -> None:
    def config(node: int) -> ServerConfig:
        found = Nodes.config(nodes, node)
        found.salvage = ["t-0"]
        return found

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(nodes, "config", config)
        restart(nodes, node)


def test_repeatedly_diverging_follower_backs_off(caplog: pytest.LogCaptureFixture) -> None:
    """The leader epochs of batches from before a takeover are not verified."""
    nodes = start_cluster(1, brokers=1)
    create_filled_topic(nodes, [2])
    nodes.stop(2)
    nodes.files(2).remove(f"t-0/{file_names.MANIFEST}")
    restart(nodes, 2)
    nodes.files(2).file(segment(1)).data[15] ^= 1
    reassign(nodes, 2, 1)
    nodes.advance(0.2)
    assert log_of(nodes, 1).segments.generation <= 3
    assert sum(name.endswith(".damaged") for name in nodes.files(1).list("t-0")) <= len(RECORDS)
    assert "t-0: broker 2 reports the same divergence again" in caplog.text


def test_follower_passes_a_salvaged_range_with_two_leader_epochs() -> None:
    nodes = start_cluster(1, brokers=1)
    create_filled_topic(nodes, [2])
    nodes.stop(2)
    restart(nodes, 2)
    # The timestamp is too old to roll a segment.
    produce(Client(nodes, 2), "t", bytes(build([Record(b"key", b"4", 0)])))
    write(nodes, "5")
    nodes.stop(2)
    lost = nodes.files(2).file(segment(3)).data
    lost[:] = bytes(len(lost))
    start_with_salvage(nodes, 2)
    reassign(nodes, 2, 1)
    nodes.until(lambda: len(partition_state(nodes).isr) == 2, 0.2)


def test_follower_whose_log_ends_inside_a_salvaged_range_catches_up() -> None:
    nodes = start_cluster(1, brokers=2)
    create_filled_topic(nodes, [2, 3])
    nodes.stop(3)
    write(nodes, "4", "5")
    nodes.stop(2)
    for base in (3, 4):
        nodes.files(2).remove(segment(base))
    start_with_salvage(nodes, 2)
    restart(nodes, 3)
    nodes.until(lambda: len(partition_state(nodes).isr) == 2, 10)
    assert values(fetch(Client(nodes, 3), "t", 5)["records"]) == ["5"]


def test_broker_that_closes_its_logs_no_longer_acts_on_the_metadata() -> None:
    """Regression test: deleting a log while it was being closed made its whole directory fail."""
    nodes = start_cluster(1, brokers=1)
    create_filled_topic(nodes, [1, 2])
    broker = nodes.nodes[2].broker
    assert broker is not None
    broker.replicas.stop()
    reassign(nodes, 1)
    nodes.advance(1)
    assert (partition_state(nodes).replicas, folders(nodes, 2)) == ((1,), ["t-0"])


def test_follower_with_a_slow_disk_supplies_the_first_batch_of_a_damaged_leader() -> None:
    """Regression test: it read the segment that it set aside before the rename, and never tried again."""
    nodes = start_cluster(1, brokers=2)
    create_filled_topic(nodes, [2, 3], configs={"segment.ms": "3600000"})
    for node in (3, 2):
        nodes.stop(node)
    data = nodes.files(2).file(segment(0)).data
    size = len(data) // len(RECORDS)
    data[size - 1] ^= 1
    nodes.files(3).file(segment(0)).data[2 * size - 1] ^= 1
    for node in (2, 3):
        nodes.start(node)
    nodes.until(lambda: 3 in nodes._disks)
    for disk in nodes._disks[3]:
        disk.slowdown = 100
    nodes.until(lambda: len(partition_state(nodes).isr) == 2 and not log_of(nodes, 2).damaged)
    assert read_records(nodes) == RECORDS
