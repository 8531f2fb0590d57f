"""The operator matrix for Kafka, with real nodes. Each item is a topic, and a record that three brokers replicate."""

import contextlib
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.servers.faults.corruption.matrix import REPLICAS
from tests.servers.faults.operations.matrix import CONFLICT, OperatedService, rows
from tests.servers.integration.kafka.raw_requests import Topic, send_request
from tests.support import corruption
from tests.support.kafka import OURS, Cluster, Node
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ServerProcess, wait_until

from quorate.servers.kafka.protocol import ErrorCode

pytestmark = pytest.mark.slow

SETTINGS = {"min.insync.replicas": "2", "auto.create.topics.enable": "false"}
RECORDS = "records"
IN_MAKE_TEST = ("old on two while one is down",)


def create(node: Node, name: str, replicas: list[int]) -> None:
    assignments = [{"partition_index": 0, "broker_ids": replicas}]
    topic = {"name": name, "num_partitions": -1, "replication_factor": -1, "assignments": assignments, "configs": []}

    def exists() -> bool:
        (row,) = send_request(node, "CreateTopics", 5, topics=[topic], timeout_ms=30_000)["topics"]
        return ErrorCode(row["error_code"]) in (ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS)

    wait_until(exists, TIMEOUT_S, f"{name} is created")


def topics(node: Node) -> set[str]:
    return {topic["name"] for topic in send_request(node, "Metadata", 9, topics=None)["topics"]}


def at_leader(cluster: Cluster, node: Node) -> Topic | None:
    """Return the topic RECORDS at the broker that ``node`` names as its leader, if that one runs."""
    leaders = [row["leader_id"] for row in Topic(node, RECORDS).partitions()]
    running = [each for each in cluster.nodes if each.number in leaders and each.process.alive]
    return Topic(running[0], RECORDS) if running else None


def put(cluster: Cluster, node: Node, name: str) -> None:
    """Create a topic of this name, and produce a record with it as the key, with acks=all."""

    def acknowledged() -> bool:
        with contextlib.suppress(OSError):
            return (topic := at_leader(cluster, node)) is not None and topic.produce(name.encode()) == 0
        return False

    create(node, RECORDS, sorted(node.known_brokers()))
    create(node, name, [node.number])
    wait_until(acknowledged, TIMEOUT_S, f"{name} is acknowledged")


def items(cluster: Cluster, node: Node) -> set[str]:
    """Return the items whose topic the node knows and whose record the leader serves. Wait until it serves."""
    found: list[bytes | None] = []

    def read() -> bool:
        topic = at_leader(cluster, node)
        if topic is None or (end := topic.fetch()["high_watermark"]) <= 0:
            return False
        found[:] = topic.record_keys()
        return len(found) >= int(end)

    wait_until(read, TIMEOUT_S, "the leader serves the records")
    return topics(node) & {key.decode() for key in found if key}


class Nodes(OperatedService):
    """Three nodes with both roles."""

    waiting = "waiting for controller 3"
    swapped = "it belongs to node"

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.cluster = Cluster(OURS, root, 3, SETTINGS)

    def folder(self, replica: int) -> Path:
        return self.cluster.node(replica).folder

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
        running = {node.number for node in self.cluster.nodes if node.process.alive}
        return self.cluster.node(replica).known_brokers() >= running | {replica}

    def put(self, replica: int, names: list[str]) -> None:
        for name in names:
            put(self.cluster, self.cluster.node(replica), name)

    def names(self, replica: int) -> set[str]:
        return items(self.cluster, self.cluster.node(replica))

    def stop(self, *replicas: int) -> None:
        if replicas == REPLICAS:
            # The third broker leaves the ISR. Otherwise only it could lead on the old copies of the other two.
            self.cluster.node(3).stop()
            wait_until(lambda: 3 not in self._isr(1), TIMEOUT_S, "the third broker has left the ISR")
        super().stop(*replicas)

    def save(self) -> None:
        # After a crash of all brokers, a partition waits for the last in-sync one to return, as in Apache Kafka.
        self.cluster.node(1).stop()
        super().save()

    def check(self, *replicas: int) -> None:
        super().check(*replicas)
        wait_until(lambda: self._isr(replicas[0]) >= set(replicas), TIMEOUT_S, "all are in sync")

    def _isr(self, replica: int) -> set[int]:
        return set(Topic(self.cluster.node(replica), RECORDS).partitions()[0]["isr_nodes"])

    def rejoin_arguments(self, replica: int) -> list[str]:
        return ["kafka-controller", str(self.cluster.node(replica).config)]

    def file(self, name: str) -> Path:
        raise NotImplementedError

    def records(self, log: Path) -> list[int]:
        raise NotImplementedError


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    with Nodes(tmp_path_factory.mktemp("kafka")).prepared() as service:
        yield service


@pytest.mark.parametrize("row", rows(IN_MAKE_TEST))
def test_no_acknowledged_record_or_topic_is_lost(nodes: Nodes, row: str) -> None:
    nodes.run_row(row)


@pytest.mark.soak
@pytest.mark.parametrize(
    ("mistake", "brokers", "remedy"),
    [
        ("old", "running", "rejoin"),
        ("old", "running", "mount"),
        ("old", "stopped", "rejoin"),
        ("empty", "running", "mount"),
        ("empty", "stopped", "mount"),
    ],
)
def test_brokers_refuse_a_dedicated_controller_with_the_wrong_volume(
    tmp_path: Path, mistake: str, brokers: str, remedy: str
) -> None:
    with Cluster(OURS, tmp_path, 3, SETTINGS, controllers=1) as cluster:
        [controller], first = cluster.controllers, cluster.node(1)
        put(cluster, first, "before")
        controller.kill()
        (tmp_path / "empty").mkdir()
        corruption.copy(controller.folder, tmp_path / "old")
        controller.start()
        put(cluster, first, "after")
        # A broker refuses only if it has seen metadata that the controller lacks.
        cluster.wait_for_topic("after")
        for node in cluster.nodes if brokers == "stopped" else ():
            node.stop()
        controller.kill()
        corruption.copy(controller.folder, tmp_path / "current")
        corruption.swap_in(tmp_path / mistake, controller.folder)
        controller.start()
        for node in cluster.nodes if brokers == "stopped" else ():
            node.start()
        wait_until(lambda: not any(node.process.alive for node in cluster.nodes), TIMEOUT_S, "all brokers refuse")
        for node in cluster.nodes:
            assert len(re.findall(CONFLICT, node.log())) == 1, node.log()
            assert not [*node.folder.glob("data/*-stray")]

        controller.kill()
        if remedy == "mount":
            corruption.swap_in(tmp_path / "current", controller.folder)
        for node in cluster.nodes if remedy == "rejoin" else ():
            command = [sys.executable, "-m", "quorate", "rejoin", "kafka-broker", str(node.config)]
            subprocess.run(command, check=True, timeout=TIMEOUT_S)
        cluster.start()
        cluster.serving()
        if remedy == "rejoin":
            # The older metadata lacks this topic, but the records of the other one are all there.
            wait_until(lambda: any(first.folder.glob("data/after-0.*-stray")), TIMEOUT_S, "the topic is set aside")
            create(first, "after", [1])
        put(cluster, first, "last")
        wait_until(lambda: items(cluster, first) == {"before", "after", "last"}, TIMEOUT_S, "all items are served")


def test_voters_grow_by_an_edit_and_shrink_by_force(tmp_path: Path) -> None:
    with contextlib.closing(Cluster(OURS, tmp_path, 3)) as cluster:
        first, *others = cluster.nodes
        force = [sys.executable, "-m", "quorate", "member", "force", str(first.config)]
        three = first.config.read_text()
        alone = re.sub(r"(controller.quorum.voters=[^,]*).*", r"\1", three)

        def voters() -> list[int]:
            asked = [{"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}]
            found = send_request(first, "DescribeQuorum", 0, topics=asked)["topics"]
            return [row["replica_id"] for topic in found for row in topic["partitions"][0]["current_voters"]]

        def restart(text: str) -> None:
            if first.process.alive:
                first.kill()
            first.config.write_text(text)
            first.start()

        restart(alone)
        cluster.serving()
        put(cluster, first, "before")
        for node in others:
            node.start()
        cluster.serving()
        restart(three)
        cluster.serving()
        wait_until(lambda: voters() == [1, 2, 3], TIMEOUT_S, "three voters")
        put(cluster, first, "grown")
        cluster.wait_for_topic("grown")
        first.stop()
        refused = subprocess.run(force, capture_output=True, text=True, check=False, timeout=TIMEOUT_S)
        assert "controller 2 runs at" in refused.stderr

        first.start()
        cluster.serving()
        for node in others:
            node.kill()
        restart(alone)
        wait_until(lambda: f"`quorate member force {first.config}`" in first.log(), TIMEOUT_S, "the remedy is logged")
        first.stop()
        subprocess.run(force, check=True, timeout=TIMEOUT_S)
        first.start()
        cluster.serving()
        assert (voters(), items(cluster, first)) == ([1], {"before", "grown"})
