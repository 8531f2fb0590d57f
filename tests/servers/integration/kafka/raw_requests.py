"""Raw requests to a real Kafka node, for the tests of its settings."""

import socket
import struct
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.support.kafka import Node
from tests.support.kafka_logs import all_records
from tests.support.kafka_wire import Fields, Wire
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.servers.kafka.protocol import Api, ErrorCode, decode_response, encode_request
from quorate.servers.kafka.protocol.batches import Record, batches, build

HOUR_MS = 3_600_000
_TOPIC_RESOURCE = 2
_LOADING = (ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.NOT_COORDINATOR)


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def send_request(node: Node, api: str, version: int, **fields: Any) -> Fields:
    with Wire(node.host, node.port, TIMEOUT_S) as wire:
        return wire.request(api, version, **fields)


def configure(node: Node, settings: Mapping[str, object], without: Sequence[str] = ()) -> None:
    """Edit the configuration file of a stopped node."""
    lines = [line for line in node.config.read_text().splitlines() if line.partition("=")[0] not in without]
    node.config.write_text("\n".join([*lines, *[f"{name}={value}" for name, value in settings.items()], ""]))


def alter_config(node: Node, type_: int, resource: str, settings: Mapping[str, object]) -> int:
    """Set dynamic configs, or delete those whose value is None. Return the error code."""
    configs = [
        {"name": name, "config_operation": int(value is None), "value": None if value is None else str(value)}
        for name, value in settings.items()
    ]
    resources = [{"resource_type": type_, "resource_name": resource, "configs": configs}]
    return int(send_request(node, "IncrementalAlterConfigs", 1, resources=resources)["responses"][0]["error_code"])


def is_served(connection: socket.socket) -> bool:
    """Return whether a new connection gets a response to ApiVersions, instead of being closed."""
    try:
        connection.sendall(encode_request(Api.API_VERSIONS, 0, 1, "test", {}))
        return bool(connection.recv(1 << 16))
    except ConnectionError:
        return False


def when_loaded(request: Callable[[], int]) -> int:
    """Repeat a request until the coordinator has loaded its partition, and return the error code."""
    codes: list[int] = []

    def loaded() -> bool:
        codes.append(request())
        return codes[-1] not in _LOADING

    wait_until(loaded, TIMEOUT_S, "the coordinator has loaded its partition")
    return codes[-1]


def commit(node: Node, group: str, topic: str, offset: int, metadata: str = "") -> int:
    partitions = [{"partition_index": 0, "committed_offset": offset, "committed_metadata": metadata}]
    response = send_request(node, "OffsetCommit", 5, group_id=group, topics=[{"name": topic, "partitions": partitions}])
    return int(response["topics"][0]["partitions"][0]["error_code"])


def find_coordinator(node: Node, key: str, key_type: int = 0) -> None:
    assert when_loaded(lambda: send_request(node, "FindCoordinator", 2, key=key, key_type=key_type)["error_code"]) == 0


def init_producer(node: Node, name: str, timeout_ms: int = 1000) -> Fields:
    responses: list[Fields] = []

    def request() -> int:
        responses.append(
            send_request(node, "InitProducerId", 1, transactional_id=name, transaction_timeout_ms=timeout_ms)
        )
        return int(responses[-1]["error_code"])

    find_coordinator(node, name, 1)
    when_loaded(request)
    return responses[-1]


def join(node: Node, group: str, session_ms: int = 60_000) -> int:
    """Join with the classic protocol, and return the error code."""
    fields = {
        "group_id": group,
        "session_timeout_ms": session_ms,
        "rebalance_timeout_ms": 60_000,
        "protocol_type": "consumer",
        "protocols": [{"name": "range", "metadata": struct.pack(">hii", 0, 0, -1)}],
    }
    find_coordinator(node, group)
    return when_loaded(lambda: send_request(node, "JoinGroup", 3, member_id="", **fields)["error_code"])


def heartbeat(node: Node, group: str, member: str, **more: Any) -> Fields:
    """Join with the consumer protocol, which kafka-python does not support."""
    fields = {"group_id": group, "member_id": member, "member_epoch": 0, "rebalance_timeout_ms": 60_000}
    request = {**fields, "subscribed_topic_names": ["none"], "topic_partitions": [], **more}
    responses: list[Fields] = []

    def send() -> int:
        with Wire(node.host, node.port) as wire:
            wire.send_frame(encode_request(Api.CONSUMER_GROUP_HEARTBEAT, 1, 1, "test", request)[4:])
            responses.append(decode_response(Api.CONSUMER_GROUP_HEARTBEAT, 1, wire.frame())[1])
        return int(responses[-1]["error_code"])

    find_coordinator(node, group)
    when_loaded(send)
    return responses[-1]


class Topic:
    """Partition 0 of a topic, as ``node`` serves it."""

    def __init__(self, node: Node, name: str) -> None:
        self.node = node
        self.name = name

    def create(self, settings: Mapping[str, object] | None = None, replicas: Sequence[int] = ()) -> Topic:
        """Create the topic, and wait until the node leads it. By default, the node is the only replica."""
        topic = {
            "name": self.name,
            "num_partitions": -1,
            "replication_factor": -1,
            "assignments": [{"partition_index": 0, "broker_ids": list(replicas or [self.node.number])}],
            "configs": [{"name": name, "value": str(value)} for name, value in (settings or {}).items()],
        }
        [result] = send_request(self.node, "CreateTopics", 4, topics=[topic], timeout_ms=60_000)["topics"]
        assert result["error_code"] == 0, result
        wait_until(lambda: self.fetch()["error_code"] == 0, TIMEOUT_S, f"{self.name} has a leader")
        return self

    def send(self, batch: bytes, acks: int = -1, **fields: Any) -> Fields:
        """Produce a batch. Return the partition's response, with ``throttle_time_ms`` as ``throttle``."""
        data = [{"name": self.name, "partition_data": [{"index": 0, "records": batch}]}]
        response = send_request(self.node, "Produce", 8, acks=acks, timeout_ms=60_000, topic_data=data, **fields)
        return {**response["responses"][0]["partition_responses"][0], "throttle": response["throttle_time_ms"]}

    def produce(self, key: bytes | None = b"k", value: bytes | None = b"v", age_ms: int = 0, acks: int = -1) -> int:
        """Produce one record, and return the error code."""
        return int(self.send(build([Record(key, value, now_ms() - age_ms)]), acks)["error_code"])

    def fetch(self, offset: int = 0, **fields: Any) -> Fields:
        """Fetch from ``offset``. Return the partition's response, with the top-level ``session_id`` added."""
        partitions = [{"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1 << 24}]
        topics = [{"topic": self.name, "partitions": partitions}]
        response = send_request(self.node, "Fetch", 11, replica_id=-1, max_bytes=1 << 24, topics=topics, **fields)
        return {**response["responses"][0]["partitions"][0], "session_id": response["session_id"]}

    def record_keys(self) -> list[bytes | None]:
        """Return the keys of all records from offset 0 on."""
        found: list[bytes | None] = []
        offset = 0
        while data := self.fetch(offset)["records"]:
            found += [record.key for record in all_records(data)]
            offset = [batch.base_offset + batch.last_offset_delta for _, batch in batches(data)][-1] + 1
        return found

    def partitions(self) -> list[Fields]:
        partitions: list[Fields] = send_request(self.node, "Metadata", 9, topics=[{"name": self.name}])["topics"][0][
            "partitions"
        ]
        return partitions

    def producers(self) -> list[int]:
        """Return the ids of the producers whose state the partition has."""
        topics = [{"name": self.name, "partition_indexes": [0]}]
        [partition] = send_request(self.node, "DescribeProducers", 0, topics=topics)["topics"][0]["partitions"]
        assert partition["error_code"] == 0
        return [producer["producer_id"] for producer in partition["active_producers"]]

    def setting(self, name: str) -> str:
        resources = [{"resource_type": _TOPIC_RESOURCE, "resource_name": self.name, "configuration_keys": [name]}]
        return str(
            send_request(self.node, "DescribeConfigs", 2, resources=resources)["results"][0]["configs"][0]["value"]
        )

    def files(self, pattern: str) -> list[Path]:
        return sorted((self.node.folder / "data" / f"{self.name}-0").glob(pattern))
