"""Tests of topics, records and offsets as clients see them, on one or three whole nodes in virtual time."""

import pytest
from tests.servers.unit.kafka.client_requests import batch, create, fetch, leader_of, produce, values
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.protocol import Api, ErrorCode, Message
from quorate.servers.kafka.replication.replica_manager import ReplicaManager

pytestmark = pytest.mark.slow


def test_single_node_produces_and_fetches() -> None:
    nodes = Nodes()
    nodes.serve()
    client = Client(nodes, 1)
    create(client, "t")
    assert produce(client, "t", batch("a", "b"))["base_offset"] == 0
    assert produce(client, "t", batch("c"), acks=1)["base_offset"] == 2
    row = fetch(client, "t", 0)
    assert (row["error_code"], row["high_watermark"]) == (0, 3)
    assert values(row["records"]) == ["a", "b", "c"]
    assert values(fetch(client, "t", 1)["records"]) == ["a", "b", "c"]
    assert values(fetch(client, "t", 2)["records"]) == ["c"]
    assert fetch(client, "t", 4)["error_code"] == ErrorCode.OFFSET_OUT_OF_RANGE


def auto_created(client: Client, name: str) -> Message:
    """Return a new topic's metadata. As in Apache Kafka, the request that creates it gets an error."""
    message = {"topics": [{"name": name}], "allow_auto_topic_creation": True}
    (first,) = client.request(Api.METADATA, 12, **message)["topics"]
    assert (first["error_code"], first["partitions"]) == (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, [])
    client.nodes.until(lambda: name in client.nodes.nodes[1].metadata.image.topics)
    return dict(client.request(Api.METADATA, 12, **message)["topics"][0])


def test_metadata_request_auto_creates_a_topic() -> None:
    nodes = Nodes()
    nodes.serve()
    client = Client(nodes, 1)
    topic = auto_created(client, "new")
    assert (topic["error_code"], [row["leader_id"] for row in topic["partitions"]]) == (0, [1])
    assert produce(client, "new", batch("a"))["error_code"] == 0
    response = client.request(
        Api.METADATA, 12, topics=[{"name": "no"}, {"name": "a b"}], allow_auto_topic_creation=False
    )
    assert [row["error_code"] for row in response["topics"]] == [3, 17]


@pytest.mark.parametrize("name", [None, ""])
def test_metadata_finds_topics_by_id(name: str | None) -> None:
    """A Java consumer with a SubscriptionPattern requests its assigned topics by id, with empty names."""
    nodes = Nodes()
    nodes.serve()
    client = Client(nodes, 1)
    create(client, "a")
    create(client, "b")
    ids = [*nodes.nodes[1].metadata.image.topic_ids, b"x" * 16]
    response = client.request(Api.METADATA, 13, topics=[{"name": name, "topic_id": each} for each in ids])
    found = [(row["name"], row["error_code"]) for row in response["topics"]]
    assert found == [("a", 0), ("b", 0), (None, ErrorCode.UNKNOWN_TOPIC_ID)]


def test_three_nodes_replicate_and_survive_leader_failure() -> None:
    nodes = Nodes(3, default_replication_factor=3, min_insync_replicas=2)
    nodes.serve()
    client = Client(nodes, 1)
    create(client, "t")
    leader = leader_of(nodes, "t")
    first = Client(nodes, leader)
    for number in range(10):
        assert produce(first, "t", batch(f"{number}"))["base_offset"] == number
    nodes.kill(leader)
    other = leader % 3 + 1
    image = nodes.nodes[other].metadata.image
    nodes.until(lambda: image.topics["t"].partitions[0].leader not in (leader, -1))
    second = Client(nodes, image.topics["t"].partitions[0].leader)
    assert produce(second, "t", batch("after"))["error_code"] == 0
    assert values(fetch(second, "t", 0)["records"]) == [*map(str, range(10)), "after"]
    nodes.start(leader)
    nodes.until(lambda: len(image.topics["t"].partitions[0].isr) == 3)


def test_auto_created_internal_topic_gets_its_required_config() -> None:
    nodes = Nodes(offsets_topic_num_partitions=7)
    nodes.serve()
    topic = auto_created(Client(nodes, 1), "__consumer_offsets")
    assert (topic["error_code"], len(topic["partitions"]), topic["is_internal"]) == (0, 7, True)
    assert nodes.nodes[1].metadata.image.config(2, "__consumer_offsets")["cleanup.policy"] == "compact"


def test_delete_records_advances_the_low_watermark() -> None:
    nodes = Nodes(3, default_replication_factor=3)
    nodes.serve()
    create(Client(nodes, 1), "t")
    client = Client(nodes, leader_of(nodes, "t"))
    assert produce(client, "t", batch("a", "b", "c"))["error_code"] == 0
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "offset": 2}]}]
    (topic,) = client.request(Api.DELETE_RECORDS, 2, topics=topics, timeout_ms=10_000)["topics"]
    assert topic["partitions"] == [{"partition_index": 0, "low_watermark": 2, "error_code": 0}]


def test_log_has_its_topic_config_after_a_restart() -> None:
    nodes = Nodes()
    nodes.serve()
    create(Client(nodes, 1), "t")
    for restarts in range(2):
        if restarts:
            nodes.kill(1)
            nodes.start(1)
            nodes.serve()
        broker = nodes.nodes[1].broker
        assert broker is not None
        assert broker.replicas.all["t", 0].log.settings.known


def test_many_partitions_are_created_incrementally_and_usable_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """A request for thousands of partitions must not delay heartbeats or other clients."""
    created: list[int] = []
    update_some = ReplicaManager._update_some

    def counting_update(replicas: ReplicaManager) -> None:
        before = len(replicas.all)
        update_some(replicas)
        created.append(len(replicas.all) - before)

    monkeypatch.setattr(ReplicaManager, "_update_some", counting_update)
    nodes = Nodes()
    nodes.serve()
    client = Client(nodes, 1)
    create(client, "t", num_partitions=300)
    assert produce(client, "t", batch("a"), partition=299)["base_offset"] == 0
    nodes.advance(1)
    assert sum(created) >= 299
    assert max(created) <= 40
    client.request(Api.DELETE_TOPICS, 5, topic_names=["t"], timeout_ms=1000)
    create(client, "t", num_partitions=2)
    assert produce(client, "t", batch("b"))["base_offset"] == 0
    nodes.advance(1)
    broker = nodes.nodes[1].broker
    assert broker is not None
    assert len(broker.replicas.all) == 2
    assert values(fetch(client, "t", 0)["records"]) == ["b"]


def test_deposed_leader_rejoins_when_the_log_starts_inside_a_batch() -> None:
    nodes = Nodes(3)
    nodes.serve()
    create(Client(nodes, 1), "t", num_partitions=-1, assignments=[{"partition_index": 0, "broker_ids": [1, 2]}])
    nodes.advance(1)
    client = Client(nodes, 1)
    assert produce(client, "t", batch("committed"))["error_code"] == 0
    nodes.network.block(nodes.machines[2], nodes.machines[1])
    nodes.advance(1)
    for value in "abc":
        assert produce(client, "t", batch(value), acks=1)["error_code"] == 0
    nodes.kill(1)
    nodes.network.heal()
    nodes.until(lambda: leader_of(nodes, "t") == 2)
    nodes.advance(1)
    client = Client(nodes, 2)
    assert produce(client, "t", batch("x", "y", "z"))["base_offset"] == 1
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "offset": 2}]}]
    (topic,) = client.request(Api.DELETE_RECORDS, 2, topics=topics, timeout_ms=10_000)["topics"]
    assert topic["partitions"][0]["low_watermark"] == 2
    nodes.start(1)
    nodes.until(lambda: 1 in nodes.nodes[2].metadata.image.topics["t"].partitions[0].isr)
    nodes.stop(2)
    nodes.advance(1)
    assert values(fetch(Client(nodes, 1), "t", 2)["records"]) == ["x", "y", "z"]
