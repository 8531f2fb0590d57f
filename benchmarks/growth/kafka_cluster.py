"""The cluster that both Kafka tables measure: three nodes, each a broker and a controller."""

import contextlib
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

from tests.support.kafka import OURS, Cluster, Node
from tests.support.kafka_wire import Fields, Wire
from tests.support.processes import wait_until

from benchmarks.growth.measurement import TIMEOUT_S, Measurement


@contextlib.contextmanager
def running(measurement: Measurement, folder: Path, settings: Mapping[str, str]) -> Iterator[Cluster]:
    """Run the cluster under the probe. Start a killed node again with ``node.process.start()``."""
    cluster = Cluster(OURS, folder, 3, {"min.insync.replicas": "2", **settings})
    try:
        for node in cluster.nodes:
            node.format()
            node.process.command = [sys.executable, "-m", "quorate", "kafka", str(node.config)]
            measurement.attach(node.process)
            node.process.start()
        cluster.serving()
        yield cluster
    finally:
        cluster.close()


def request(node: Node, api: str, version: int, **fields: object) -> Fields:
    """Send one request over a new connection."""
    with Wire(node.host, node.port, TIMEOUT_S) as wire:
        return wire.request(api, version, **fields)


def create_topic(cluster: Cluster, name: str, partitions: int) -> None:
    topics = [{"name": name, "num_partitions": partitions, "replication_factor": 3}]

    def created() -> bool:
        response = request(cluster.nodes[0], "CreateTopics", 5, topics=topics, timeout_ms=60_000)
        return response["topics"][0]["error_code"] in (0, 36)  # TOPIC_ALREADY_EXISTS after a timeout

    wait_until(created, TIMEOUT_S, f"{name} is created")


def delete_topics(cluster: Cluster, names: list[str]) -> None:
    def deleted() -> bool:
        response = request(cluster.nodes[0], "DeleteTopics", 4, topic_names=names, timeout_ms=60_000)
        return all(row["error_code"] in (0, 3) for row in response["responses"])  # UNKNOWN_TOPIC_OR_PARTITION

    wait_until(deleted, TIMEOUT_S, "the topics are deleted")
