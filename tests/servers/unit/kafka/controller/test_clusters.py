"""Cluster tests in virtual time: start-up time, failover time, dedicated roles, and the import of KRaft metadata."""

from typing import Any

import pytest
from tests.servers.unit.kafka.client_requests import batch, produce
from tests.support.kafka_nodes import CLUSTER_ID, CONTROLLER_PORT, PORT, Client, Nodes

from quorate.common.disk import Write
from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.config.server import Listener, ServerConfig
from quorate.servers.kafka.controller.bootstrap import METADATA_VERSION
from quorate.servers.kafka.metadata.partition_state import PartitionState
from quorate.servers.kafka.metadata.replay import MetadataRecord
from quorate.servers.kafka.protocol import Api
from quorate.servers.kafka.protocol import batches as wire
from quorate.servers.kafka.protocol.messages import pack_metadata
from quorate.servers.kafka.storage_format import FormatPlan

REPLICATED: dict[str, Any] = {"default_replication_factor": 3, "min_insync_replicas": 2}


def create(nodes: Nodes, name: str, partitions: int = 6) -> None:
    client = Client(nodes, max(nodes.ready))
    topic = {"name": name, "num_partitions": partitions, "replication_factor": -1, "assignments": [], "configs": []}
    (row,) = client.request(Api.CREATE_TOPICS, 7, topics=[topic])["topics"]
    assert row["error_code"] == 0, row


def partitions(nodes: Nodes, node: int, name: str) -> list[PartitionState]:
    topic = nodes.nodes[node].metadata.image.topics.get(name)
    return [] if topic is None else topic.partitions


def has_leaders(nodes: Nodes, node: int, name: str, without: int) -> bool:
    """Return whether ``node`` sees a leader other than ``without`` for every partition of the topic."""
    found = partitions(nodes, node, name)
    return bool(found) and all(state.leader not in (without, -1) for state in found)


def fully_in_sync(nodes: Nodes, node: int, name: str) -> bool:
    return all(len(state.isr) == 3 for state in partitions(nodes, node, name))


def test_three_nodes_are_ready_within_100_ms() -> None:
    nodes = Nodes(3, **REPLICATED)
    nodes.serve()
    assert nodes.scheduler.now < 100 * MILLISECOND


@pytest.mark.slow
@pytest.mark.parametrize("controller", [True, False], ids=["the controller", "another"])
@pytest.mark.parametrize("seed", range(3))
def test_leaders_fail_over_quickly_and_the_dead_broker_rejoins(controller: bool, seed: int) -> None:
    nodes = Nodes(3, seed, **REPLICATED)
    nodes.serve()
    create(nodes, "t")
    nodes.advance(1)
    leader = nodes.nodes[1].metadata.leader
    victim = leader if controller else leader % 3 + 1
    other = victim % 3 + 1
    died = nodes.scheduler.now
    nodes.kill(victim)
    nodes.until(lambda: has_leaders(nodes, other, "t", victim))
    assert nodes.scheduler.now - died < 400 * MILLISECOND
    nodes.start(victim)
    nodes.until(lambda: fully_in_sync(nodes, other, "t"))
    assert nodes.scheduler.now - died < 1000 * MILLISECOND


def test_clean_shutdown_moves_leaders_first_and_the_broker_rejoins() -> None:
    nodes = Nodes(3, **REPLICATED)
    nodes.serve()
    create(nodes, "t")
    nodes.advance(1)
    epoch = nodes.nodes[2].metadata.image.brokers[1].epoch
    nodes.stop(1)
    assert has_leaders(nodes, 2, "t", 1)
    assert has_leaders(nodes, 3, "t", 1)
    nodes.start(1)
    nodes.until(lambda: fully_in_sync(nodes, 2, "t"))
    assert nodes.nodes[2].metadata.image.brokers[1].epoch > epoch


class DedicatedController(Nodes):
    """A cluster in which node 1 is a dedicated controller and the other nodes are brokers."""

    def config(self, node: int) -> ServerConfig:
        host = self.address(node)
        brokers = [Listener("PLAINTEXT", host, PORT, advertised=(host, PORT))]
        return ServerConfig(
            node,
            listeners=() if node == 1 else brokers,
            controller_listeners=[Listener("CONTROLLER", host, CONTROLLER_PORT)] if node == 1 else (),
            voters={1: (self.address(1), CONTROLLER_PORT)},
            log_dirs=["data"],
            values=self.values,
        )


@pytest.mark.slow
def test_brokers_work_with_a_dedicated_controller() -> None:
    nodes = DedicatedController(4, **REPLICATED)
    nodes.serve()
    client = Client(nodes, 2)
    topic = {"name": "u", "num_partitions": 3, "replication_factor": -1, "assignments": [], "configs": []}
    assert client.request(Api.CREATE_TOPICS, 7, topics=[topic])["topics"][0]["error_code"] == 0
    nodes.until(lambda: bool(partitions(nodes, 3, "u")))
    leader = partitions(nodes, 3, "u")[0].leader
    nodes.until(lambda: bool(partitions(nodes, leader, "u")))
    assert produce(Client(nodes, leader), "u", batch("a"))["error_code"] == 0
    nodes.kill(leader)
    other = next(node for node in (2, 3, 4) if node != leader)
    nodes.until(lambda: has_leaders(nodes, other, "u", leader), 1)
    nodes.start(leader)
    nodes.until(lambda: fully_in_sync(nodes, other, "u"))
    # A controller restart does not disturb the brokers.
    nodes.kill(1)
    nodes.advance(1)
    assert produce(Client(nodes, partitions(nodes, other, "u")[0].leader), "u", batch("b"))["base_offset"] == 1
    nodes.start(1)
    nodes.until(lambda: nodes.nodes[1].metadata.image.offset == nodes.nodes[other].metadata.image.offset)
    nodes.advance(1)
    assert not any(broker.fenced for broker in nodes.nodes[other].metadata.image.brokers.values())


class TwoDirectories(Nodes):
    def config(self, node: int) -> ServerConfig:
        config = super().config(node)
        config.log_dirs = ["first", "second"]
        return config


def test_controller_knows_the_directory_of_every_replica() -> None:
    nodes = TwoDirectories(3, **REPLICATED)
    nodes.serve()
    create(nodes, "t")
    image = nodes.nodes[1].metadata.image

    def known() -> bool:
        return all(
            directory in image.brokers[broker].directories
            for state in partitions(nodes, 1, "t")
            for broker, directory in zip(state.replicas, state.directories, strict=True)
        )

    nodes.until(known)
    used = {directory for state in partitions(nodes, 1, "t") for directory in state.directories}
    assert len(used) == 6


class ImportedCluster(Nodes):
    """A cluster that starts with the metadata logs of Apache Kafka's controllers. The logs may differ in length."""

    def __init__(self, logs: dict[int, list[MetadataRecord]]) -> None:
        self._logs = logs
        super().__init__(3, **REPLICATED)

    def start(self, node: int) -> None:
        folder = "data/__cluster_metadata-0"
        if (node, folder) not in self._files:
            self.format(node, FormatPlan(CLUSTER_ID))
            files = self.files(node, folder)
            files.wipe()
            records = [
                wire.Record(None, pack_metadata(name, 2 if name == "PartitionRecord" else 0, message))
                for name, message in self._logs[node]
            ]
            data = wire.build(records, base_offset=0, leader_epoch=3)
            files.execute(Write("00000000000000000000.log", 0, [data]))
        super().start(node)


def test_committed_kraft_metadata_is_imported() -> None:
    topic_id = bytes(range(16))
    partition = {
        "partition_id": 0,
        "topic_id": topic_id,
        "replicas": [1, 2, 3],
        "isr": [1, 2, 3],
        "leader": 1,
        "leader_epoch": 7,
        "partition_epoch": 9,
        "directories": [bytes(16)] * 3,
    }
    log: list[MetadataRecord] = [
        ("FeatureLevelRecord", {"name": METADATA_VERSION, "feature_level": 33}),
        ("FeatureLevelRecord", {"name": "share.version", "feature_level": 2}),
        ("TopicRecord", {"name": "old", "topic_id": topic_id}),
        ("PartitionRecord", partition),
        ("ConfigRecord", {"resource_type": 2, "resource_name": "old", "name": "retention.ms", "value": "5"}),
    ]
    nodes = ImportedCluster({1: log[:1], 2: log, 3: log})
    nodes.serve()
    for node in nodes.nodes.values():
        image = node.metadata.image
        assert list(image.topics) == ["old"]
        assert image.topics["old"].id == topic_id
        assert image.topics["old"].partitions[0].leader_epoch >= 7
        assert image.config(2, "old") == {"retention.ms": "5"}
        assert image.features == {METADATA_VERSION: 33}


class DedicatedControllers(Nodes):
    """A cluster in which nodes 1 to 3 are dedicated controllers and the other nodes are brokers."""

    def config(self, node: int) -> ServerConfig:
        host = self.address(node)
        brokers = [Listener("PLAINTEXT", host, PORT, advertised=(host, PORT))]
        return ServerConfig(
            node,
            listeners=() if node <= 3 else brokers,
            controller_listeners=[Listener("CONTROLLER", host, CONTROLLER_PORT)] if node <= 3 else (),
            voters={number: (self.address(number), CONTROLLER_PORT) for number in (1, 2, 3)},
            log_dirs=["data"],
            values=self.values,
        )


@pytest.mark.slow
@pytest.mark.parametrize("isolated", [1, 2, 3])
def test_broker_switches_away_from_a_stale_controller(isolated: int) -> None:
    """The controller is partitioned from the other controllers, but not from the broker."""
    nodes = DedicatedControllers(4, offsets_topic_replication_factor=1)
    nodes.serve()
    machines = nodes.machines
    for other in {1, 2, 3} - {isolated}:
        nodes.network.block(machines[isolated], machines[other])
        nodes.network.block(machines[other], machines[isolated])
    nodes.advance(3)
    create(nodes, "t")
    nodes.until(lambda: bool(partitions(nodes, 4, "t")), 5)


def test_controllers_describe_the_quorum_to_admin_tools() -> None:
    nodes = DedicatedControllers(4, offsets_topic_replication_factor=1)
    nodes.serve()
    for node in (1, 2, 3):
        client = Client(nodes, node, CONTROLLER_PORT)
        response = client.request(Api.DESCRIBE_CLUSTER, 1, endpoint_type=2)
        assert {row["broker_id"] for row in response["brokers"]} == {1, 2, 3}
        assert response["controller_id"] == nodes.nodes[4].metadata.leader
        resources = [{"resource_type": 4, "resource_name": "", "configuration_keys": None}]
        assert client.request(Api.DESCRIBE_CONFIGS, 4, resources=resources)["results"][0]["error_code"] == 0
