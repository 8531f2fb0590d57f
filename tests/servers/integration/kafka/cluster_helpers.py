"""Settings and helpers that the compaction and deletion tests share."""

from tests.support.kafka import Cluster, Node
from tests.support.kafka_wire import Fields, Wire

FAST_SETTINGS = {
    "log.initial.task.delay.ms": "0",
    "log.retention.check.interval.ms": "100",
    "log.cleaner.backoff.ms": "100",
    "log.segment.delete.delay.ms": "0",
    "replica.high.watermark.checkpoint.interval.ms": "100",
    "auto.create.topics.enable": "false",
}


def configure(node: Node, settings: dict[str, object]) -> None:
    """Change settings in the node's configuration file. A value of None removes the setting."""
    lines = dict(line.split("=", 1) for line in node.config.read_text().splitlines())
    node.configure({name: str(value) for name, value in (lines | settings).items() if value is not None}, ())


def client(cluster: Cluster) -> dict[str, str | int | float | bool]:
    return {"bootstrap.servers": ",".join(node.address for node in cluster.nodes if node.process.alive), "log_level": 0}


def send_request(node: Node, api: str, version: int, **fields: object) -> Fields:
    with Wire(node.host, node.port) as wire:
        return wire.request(api, version, **fields)


def state(node: Node, topic: str) -> Fields:
    """Return the node's metadata for partition 0. An unknown topic is reported as having no leader."""
    (row,) = send_request(node, "Metadata", 9, topics=[{"name": topic}])["topics"]
    found: Fields = row["partitions"][0] if row["partitions"] else {"leader_id": -1, "isr_nodes": []}
    return found


def start(cluster: Cluster, *nodes: Node) -> None:
    for node in nodes:
        node.start()
    cluster.serving()
