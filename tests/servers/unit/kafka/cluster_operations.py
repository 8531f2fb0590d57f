"""Operations on a cluster in virtual time: topic administration, faults, and the inspection of logs."""

from typing import Any

from tests.servers.unit.kafka.client_requests import create, fetch, leader_of, produce, values
from tests.support.kafka_nodes import Client, Nodes

from quorate.common.disk import Write
from quorate.servers.kafka.controller.features import SAFE_DOWNGRADE, UPGRADE
from quorate.servers.kafka.controller.result_builder import ELR_FEATURE
from quorate.servers.kafka.log.file_names import METADATA_POSITION, REJOINED, parse_folder
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.metadata.partition_state import PartitionState
from quorate.servers.kafka.protocol import Api
from quorate.servers.kafka.protocol.batches import Record, build
from quorate.servers.kafka.quorum.kraft_import import FOLDER
from quorate.servers.kafka.quorum.metadata_copy import COPY

SHORT_INTERVALS: dict[str, Any] = {
    "log_initial_task_delay_ms": 500,
    "log_retention_check_interval_ms": 500,
    "log_cleaner_backoff_ms": 500,
    "log_segment_delete_delay_ms": 100,
    "log_retention_ms": -1,
}

RECORDS = ["0", "1", "2", "3"]


def start_cluster(count: int = 3, **more: Any) -> Nodes:
    nodes = Nodes(count, **SHORT_INTERVALS | more)
    nodes.serve()
    return nodes


def create_filled_topic(
    nodes: Nodes, replicas: list[int], name: str = "t", configs: dict[str, str] | None = None
) -> None:
    """Create a topic with one partition and produce RECORDS: one key, the current time, and one segment per record."""
    rows = [{"name": key, "value": value} for key, value in {"segment.ms": "1", **(configs or {})}.items()]
    assignments = [{"partition_index": 0, "broker_ids": replicas}]
    create(Client(nodes, replicas[0]), name, num_partitions=-1, assignments=assignments, configs=rows)
    nodes.advance(0.1)
    client = Client(nodes, replicas[0])
    for value in RECORDS:
        record = Record(b"key", value.encode(), nodes.client_env.wall_ms())
        assert produce(client, name, bytes(build([record])))["error_code"] == 0
        nodes.advance(0.01)
    nodes.advance(1)


def alter_config(nodes: Nodes, type_: int, resource: str, name: str, value: str) -> None:
    configs = [{"name": name, "config_operation": 0, "value": value}]
    rows = [{"resource_type": type_, "resource_name": resource, "configs": configs}]
    (response,) = Client(nodes, 1).request(Api.INCREMENTAL_ALTER_CONFIGS, 1, resources=rows)["responses"]
    assert response["error_code"] == 0, response


def log_of(nodes: Nodes, node: int, name: str = "t") -> PartitionLog:
    broker = nodes.nodes[node].broker
    assert broker is not None
    (found,) = [each.logs[name, 0] for each in broker.directories if (name, 0) in each.logs]
    return found


def partition_state(nodes: Nodes, name: str = "t") -> PartitionState:
    return (
        max((node.metadata.image for node in nodes.nodes.values()), key=lambda image: image.offset)
        .topics[name]
        .partitions[0]
    )


def read_records(nodes: Nodes, name: str = "t") -> list[str]:
    """Return all record values that a consumer reads from offset 0."""
    client = Client(nodes, leader_of(nodes, name))
    found: list[str] = []
    while data := fetch(client, name, len(found))["records"]:
        found += values(data)
    return found


def folders(nodes: Nodes, node: int, directory: str = "data") -> list[str]:
    """Return the partition directories of topic ``t``, without the random part of their names."""
    names = [name for name in nodes.files(node, directory).list("") if name.startswith("t-")]
    return [name[:3] + name[36:] for name in names]


def isolate(nodes: Nodes, node: int) -> None:
    for other, machine in nodes.machines.items():
        if other != node:
            nodes.network.block(machine, nodes.machines[node])
            nodes.network.block(nodes.machines[node], machine)


def restart(nodes: Nodes, *numbers: int) -> None:
    for node in numbers:
        nodes.start(node)
    nodes.serve()
    nodes.advance(3)


def rejoin_broker(nodes: Nodes, node: int) -> None:
    """Change a stopped node's files as ``quorate rejoin kafka-broker`` does."""
    nodes.stopped.pop(node, None)
    nodes.files(node, f"{nodes.config(node).metadata_dir}/{FOLDER}").remove(COPY)
    for directory in nodes.log_dirs:
        files = nodes.files(node, directory)
        for name in filter(parse_folder, files.list("")):
            files.execute(Write(f"{name}/{REJOINED}", 0, [b""]))
        files.remove(METADATA_POSITION)


def accept_losses(nodes: Nodes) -> None:
    """Run an unclean election for all partitions."""
    Client(nodes, 1).request(Api.ELECT_LEADERS, 2, election_type=1, topic_partitions=None)
    nodes.advance(3)


def delete_topic(nodes: Nodes) -> None:
    (response,) = Client(nodes, 1).request(Api.DELETE_TOPICS, 5, topic_names=["t"], timeout_ms=1000)["responses"]
    assert response["error_code"] == 0


def fail_log_dir(nodes: Nodes, node: int, directory: str) -> None:
    """Make every sync in the directory fail, also after a restart. The next checkpoint detects the failure."""
    nodes.files(node, directory).syncs_to_fail = 1 << 30


def set_elr(nodes: Nodes, level: int) -> None:
    update = {"feature": ELR_FEATURE, "max_version_level": level, "upgrade_type": UPGRADE if level else SAFE_DOWNGRADE}
    assert (
        Client(nodes, 1).request(Api.UPDATE_FEATURES, 1, feature_updates=[update], timeout_ms=1000)["error_code"] == 0
    )
