"""The corruption matrix for Kafka's metadata quorum, with three real nodes. Each item is a topic."""

import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tests.servers.faults.corruption.damage import remove
from tests.servers.faults.corruption.matrix import ABSENT, DAMAGED, LAGGING, REPLICAS, Outcome, parameters
from tests.servers.faults.corruption.paxos import MATRIX, SHORT, PaxosService
from tests.support.corruption import delete
from tests.support.kafka import OURS, Cluster
from tests.support.kafka_wire import Wire
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ServerProcess, wait_until

SEGMENT = 64 << 10
SETTINGS = {
    "internal.metadata.log.segment.bytes": str(SEGMENT),
    "metadata.log.max.record.bytes.between.snapshots": str(SEGMENT),
}
TOPIC_ALREADY_EXISTS = 36
IN_MAKE_TEST = ("newest segment: old copy", "snapshot: delete")


class Controllers(PaxosService):
    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.cluster = Cluster(OURS, root, 3, SETTINGS)

    def folder(self, replica: int) -> Path:
        return self.cluster.node(replica).folder

    def paxos_folder(self) -> Path:
        return self.folder(DAMAGED) / "metadata" / "__cluster_metadata-0" / "quorate"

    def process(self, replica: int) -> ServerProcess:
        return self.cluster.node(replica).process

    def launch(self, replica: int) -> None:
        self.cluster.node(replica).start()

    def listens(self, replica: int) -> bool:
        node = self.cluster.node(replica)
        with contextlib.suppress(OSError), socket.create_connection((node.host, node.controller_port)):
            return True
        return False

    def serves(self, replica: int) -> bool:
        return replica in self.cluster.node(replica).known_brokers()

    def _request(self, replica: int, api: str, version: int, **fields: Any) -> dict[str, Any]:
        node = self.cluster.node(replica)
        with Wire(node.host, node.port, TIMEOUT_S) as wire:
            return wire.request(api, version, **fields)

    def _create(self, replica: int, name: str) -> bool:
        topic = {"name": name, "num_partitions": 1, "replication_factor": 1, "assignments": [], "configs": []}
        response = self._request(replica, "CreateTopics", 5, topics=[topic], timeout_ms=30_000, validate_only=False)
        return response["topics"][0]["error_code"] in (0, TOPIC_ALREADY_EXISTS)

    def put(self, replica: int, names: list[str]) -> None:
        for name in names:
            wait_until(lambda: self._create(replica, name), TIMEOUT_S, f"{name} is created")  # noqa: B023

    def fill(self) -> None:
        client = {"entity_type": "client-id", "entity_name": "c" * (SEGMENT // 4)}
        rate = {"key": "producer_byte_rate", "value": 1e6 + len(self.acknowledged), "remove": False}
        entries = [{"entity": [client], "ops": [rate]}]
        response = self._request(DAMAGED, "AlterClientQuotas", 1, entries=entries, validate_only=False)
        assert response["entries"][0]["error_code"] == 0, response

    def names(self, replica: int) -> set[str]:
        return {topic["name"] for topic in self._request(replica, "Metadata", 9, topics=None)["topics"]}


@pytest.fixture(scope="module")
def controllers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Controllers]:
    with Controllers(tmp_path_factory.mktemp("kafka")).prepared() as service:
        yield service


@pytest.mark.parametrize(("file", "damage"), parameters(MATRIX, IN_MAKE_TEST))
def test_no_acknowledged_topic_is_lost(controllers: Controllers, file: str, damage: str) -> None:
    controllers.run(file, *MATRIX[file, damage])


def test_damaged_controller_recovers_from_empty_folder(controllers: Controllers) -> None:
    controllers.run("journal", remove, Outcome.REFUSES, SHORT)
    controllers.restore(LAGGING, ABSENT)
    try:
        controllers.start(LAGGING, ABSENT)
        delete(controllers.paxos_folder())
        controllers.start(DAMAGED)
        controllers.check(*REPLICAS)
    finally:
        controllers.kill_all()
