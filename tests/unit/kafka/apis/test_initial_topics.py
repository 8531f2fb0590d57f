"""Internal topics whose replication factors follow the number of brokers, in virtual time."""

import logging

import pytest
from tests.support.kafka_nodes import Client, Nodes

from quorate.kafka.config.server import ServerConfig
from quorate.kafka.coordinator.internal_topics import OFFSETS_TOPIC, STATE_TOPIC
from quorate.kafka.protocol import Api


class GrowingCluster(Nodes):
    """Node 1 starts alone. Only the offsets topic follows the number of brokers."""

    def __init__(self) -> None:
        super().__init__(
            brokers=3,
            offsets_topic_num_partitions=4,
            transaction_state_log_num_partitions=1,
            transaction_state_log_replication_factor=1,
        )
        for node in (2, 3, 4):
            self.kill(node)

    def config(self, node: int) -> ServerConfig:
        config = super().config(node)
        config.fitted_topics = [OFFSETS_TOPIC]
        return config

    def copies(self, name: str) -> set[tuple[int, int]]:
        """Return the numbers of replicas and of in-sync replicas that the topic's partitions have."""
        topic = self.nodes[1].metadata.image.topics.get(name)
        return {(len(state.replicas), len(state.isr)) for state in topic.partitions} if topic else set()


def test_topic_that_was_created_before_the_other_brokers_joined_grows_to_three_replicas() -> None:
    nodes = GrowingCluster()
    nodes.until(lambda: 1 in nodes.ready)
    for key_type in (0, 1):
        Client(nodes, 1).request(Api.FIND_COORDINATOR, 3, key="k", key_type=key_type)
    nodes.until(lambda: nodes.copies(OFFSETS_TOPIC) == nodes.copies(STATE_TOPIC) == {(1, 1)})
    nodes.start(2)
    nodes.until(lambda: nodes.copies(OFFSETS_TOPIC) == {(2, 2)})
    nodes.start(3)
    nodes.start(4)
    nodes.serve()
    nodes.advance(5)
    assert (nodes.copies(OFFSETS_TOPIC), nodes.copies(STATE_TOPIC)) == ({(3, 3)}, {(1, 1)})


def with_offsets_on_two_brokers() -> GrowingCluster:
    nodes = GrowingCluster()
    nodes.start(2)
    nodes.serve()
    Client(nodes, 1).request(Api.FIND_COORDINATOR, 3, key="k", key_type=0)
    nodes.until(lambda: nodes.copies(OFFSETS_TOPIC) == {(2, 2)})
    return nodes


def test_reassignment_that_drains_a_running_broker_is_not_undone() -> None:
    nodes = with_offsets_on_two_brokers()
    topics = [{"name": OFFSETS_TOPIC, "partitions": [{"partition_index": each, "replicas": [1]} for each in range(4)]}]
    Client(nodes, 1).request(Api.ALTER_PARTITION_REASSIGNMENTS, 0, timeout_ms=1000, topics=topics)
    nodes.advance(5)
    assert nodes.copies(OFFSETS_TOPIC) == {(1, 1)}


def test_unregistered_replica_causes_no_requests_that_must_fail(caplog: pytest.LogCaptureFixture) -> None:
    nodes = with_offsets_on_two_brokers()
    nodes.stop(2)
    assert not Client(nodes, 1).request(Api.UNREGISTER_BROKER, 0, broker_id=2)["error_code"]
    with caplog.at_level(logging.INFO):
        nodes.start(3)
        nodes.serve()
        nodes.advance(5)
    assert caplog.text.count("adding replicas") == 0
