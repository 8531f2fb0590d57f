"""Tests for nodes that are only brokers or only controllers, in virtual time. Nodes 1 to 3 are the controllers."""

import pytest
from tests.servers.unit.kafka.client_requests import create
from tests.support.kafka_nodes import CLUSTER_ID, CONTROLLER_PORT, Client, Nodes

from quorate.common.disk import Write
from quorate.common.time_units import SECOND
from quorate.servers.kafka.controller.result_builder import ELR_FEATURE, MIN_ISR
from quorate.servers.kafka.metadata.image import BROKER, BROKER_LOGGER
from quorate.servers.kafka.metadata.records import pack_entry
from quorate.servers.kafka.protocol import Api, ErrorCode
from quorate.servers.kafka.protocol.batches import Record, build
from quorate.servers.kafka.quorum import kraft_import
from quorate.servers.kafka.storage_format import FormatPlan

pytestmark = pytest.mark.slow

FEATURES = {"metadata.version": 30, ELR_FEATURE: 1, "transaction.version": 1}
USER = {"name": "app", "mechanism": 2, "salt": b"s", "stored_key": b"k", "server_key": b"v", "iterations": 4096}


def started(seed: int = 1) -> Nodes:
    nodes = Nodes(3, seed, brokers=2, separate=True)
    nodes.serve()
    return nodes


@pytest.mark.parametrize(
    ("folder", "name"),
    [(f"data/{kraft_import.FOLDER}", f"{0:020}-{0:010}.checkpoint"), ("data", "bootstrap.checkpoint")],
    ids=["4.4", "4.3"],
)
def test_broker_gets_what_the_format_wrote(folder: str, name: str) -> None:
    written = [("FeatureLevelRecord", {"name": each, "feature_level": level}) for each, level in FEATURES.items()]
    written.append(("UserScramCredentialRecord", USER))
    data = bytes(build([Record(None, pack_entry([record])[4:], 0) for record in written]))

    class Formatted(Nodes):
        def start(self, node: int) -> None:
            if node == 1 and not self.files(1).list(""):
                self.format(1, FormatPlan(CLUSTER_ID))
                self.files(1, f"data/{kraft_import.FOLDER}").wipe()
                self.files(1, folder).execute(Write(name, 0, [data]))
            super().start(node)

    nodes = Formatted(1, brokers=1, separate=True, min_insync_replicas=2)
    nodes.serve()
    image = nodes.nodes[2].metadata.image
    assert image.features == FEATURES
    assert image.scram.keys() == {("app", 2)}
    assert image.config(BROKER, "") == {MIN_ISR: "2"}


def test_broker_knows_a_topic_that_it_has_created() -> None:
    nodes = started()
    for number in range(10):
        broker = 4 + number % 2
        create(Client(nodes, broker), f"t{number}")
        assert f"t{number}" in nodes.nodes[broker].metadata.image.topics


@pytest.mark.parametrize("seed", range(1, 7))
def test_brokers_follow_a_controller_failover_at_once(seed: int) -> None:
    """With some seeds, the new controller is elected while a broker has no fetch waiting."""
    nodes = started(seed)
    for number in range(3):
        leader = nodes.nodes[4].metadata.leader
        nodes.kill(leader)
        begun = nodes.scheduler.now
        for broker in (4, 5):
            create(Client(nodes, broker), f"t{number}-{broker}", replication_factor=2)
        assert nodes.scheduler.now - begun < 0.7 * SECOND
        nodes.start(leader)
        nodes.advance(2)
    assert all(broker.active for broker in nodes.nodes[4].metadata.image.brokers.values())


def test_stopped_broker_registers_at_once_after_a_controller_failover() -> None:
    nodes = started()
    nodes.stop(5)
    nodes.stop(nodes.nodes[4].metadata.leader)
    nodes.advance(1)
    nodes.start(5)
    nodes.until(lambda: 5 in nodes.ready, 2)


def test_every_controller_serves_its_own_loggers() -> None:
    nodes = started()
    for node in (1, 2, 3):
        change = {"name": "quorate.servers.kafka.node", "config_operation": 0, "value": "DEBUG"}
        rows = [{"resource_type": BROKER_LOGGER, "resource_name": str(node), "configs": [change]}]
        response = Client(nodes, node, CONTROLLER_PORT).request(
            Api.INCREMENTAL_ALTER_CONFIGS, 1, resources=rows, validate_only=True
        )
        assert response["responses"][0]["error_code"] == ErrorCode.NONE
