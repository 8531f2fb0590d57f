"""The harness for the cases in this directory.

It sends raw requests to a two-node cluster of Apache Kafka or Quorate. Both have the same topics on the same brokers.
"""

import re
import struct
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple
from uuid import UUID

import cramjam
from kafka.record.default_records import DefaultRecordBatchBuilder
from kafka.record.util import calc_crc32c
from tests.support.kafka import Cluster
from tests.support.kafka_wire import Fields, Wire
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

NOW = int(time.time() * 1000)
"""The timestamp of all records. It is recent enough to survive retention, so recordings hold times relative to it."""
DAY_MS = 86_400_000
NO_ID = UUID(int=0)
UNKNOWN_ID = UUID(int=1 << 100)
LENGTH_AT, LENGTH_FROM, CRC_AT, CRC_FROM, ATTRIBUTES_AT, RECORDS_AT = 8, 12, 17, 21, 21, 61
"""Byte positions in a batch. The length and the checksum cover the bytes from their ``_FROM`` position on."""
TIMESTAMPS_AT = (27, 35)
CODECS: dict[int, Callable[[bytes], Any]] = {
    1: cramjam.gzip.compress,
    2: cramjam.snappy.compress_raw,
    4: cramjam.zstd.compress,
}
TOPICS = {
    "events": ([[1, 2], [2, 1]], {}),
    "compacted": ([[1, 2]], {"cleanup.policy": "compact"}),
    "small": ([[1]], {"max.message.bytes": "1000"}),
    "stamped": ([[1]], {"message.timestamp.type": "LogAppendTime"}),
    "moved": ([[1, 2]], {}),
    "idempotent": ([[1]], {}),
    "validated": ([[1]], {"max.decompressed.message.bytes": "1000"}),
    "a.b": ([[1]], {}),
}
"""Each topic's replicas per partition, and its configs. Broker 2 leads ``moved`` from leader epoch 1 on."""


class Case(NamedTuple):
    """A request to compare. ``codes`` are the expected nonzero error codes in order, which validate the case itself."""

    name: str
    codes: tuple[int, ...]
    run: Callable[[Harness], Any]
    ours: tuple[int, ...] | None = None
    """Quorate's error codes, if its response differs on purpose."""


def batch(
    *values: bytes,
    key: bytes | None = b"k",
    at: int = NOW,
    codec: int = 0,
    producer: tuple[int, int, int] = (-1, -1, -1),
) -> bytearray:
    """Build a record batch. ``producer`` is (producer ID, epoch, base sequence)."""
    builder = DefaultRecordBatchBuilder(2, 0, False, *producer, 1 << 20)
    for offset, value in enumerate(values):
        builder.append(offset, at, key, value, [])
    data = bytearray(builder.build())
    if codec:
        data[RECORDS_AT:] = bytes(CODECS[codec](bytes(data[RECORDS_AT:])))
        struct.pack_into(">i", data, LENGTH_AT, len(data) - LENGTH_FROM)
        patched(data, ATTRIBUTES_AT, ">h", codec)
    return data


def patched(data: bytearray, position: int, form: str, value: int) -> bytearray:
    """Write ``value`` at ``position``, and recompute the checksum."""
    struct.pack_into(form, data, position, value)
    struct.pack_into(">I", data, CRC_AT, calc_crc32c(bytes(data[CRC_FROM:])))
    return data


class Harness:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._wires: dict[int, Wire] = {}
        self._ids: dict[str, UUID] = {}
        self.first_responses: tuple[Any, ...] = ()
        """The responses that only a new cluster gives."""

    def close(self) -> None:
        for wire in self._wires.values():
            wire.close()

    def wire(self, node: int = 1) -> Wire:
        if node not in self._wires:
            self._wires[node] = Wire("127.0.0.1", self.cluster.node(node).port)
        return self._wires[node]

    def request(self, api: str, version: int, node: int = 1, **fields: Any) -> Any:
        """Return the response's fields, or "closed" if the broker closed the connection instead."""
        try:
            return self.wire(node).request(api, version, **fields)
        except ConnectionError:
            self.discard(node)
            return "closed"

    def discard(self, node: int = 1) -> None:
        """Discard a closed connection."""
        self._wires.pop(node).close()

    def id(self, topic: str) -> UUID:
        if topic not in self._ids:
            (found,) = self.request("Metadata", 12, topics=[{"name": topic, "topic_id": NO_ID}])["topics"]
            self._ids[topic] = found["topic_id"]
        return self._ids[topic]

    # ---- Common requests

    def produce(
        self,
        topic: str,
        data: bytes | bytearray | None,
        partition: int = 0,
        version: int = 9,
        node: int = 1,
        acks: int = -1,
    ) -> Any:
        topics = [{"name": topic, "partition_data": [{"index": partition, "records": data}]}]
        return self.request("Produce", version, node, acks=acks, timeout_ms=10_000, topic_data=topics)

    def fetch(
        self, topic: str, offset: int = 0, partition: int = 0, version: int = 12, node: int = 1, **fields: Any
    ) -> Any:
        entry = {"partition": partition, "fetch_offset": offset, "partition_max_bytes": 1 << 20, **fields}
        topics = [{"topic": topic, "partitions": [entry]}]
        return self.request("Fetch", version, node, max_wait_ms=0, min_bytes=0, topics=topics)

    def offsets(
        self, topic: str, timestamp: int, partition: int = 0, version: int = 7, node: int = 1, epoch: int = -1
    ) -> Any:
        entry = {"partition_index": partition, "timestamp": timestamp, "current_leader_epoch": epoch}
        topics = [{"name": topic, "partitions": [entry]}]
        return self.request("ListOffsets", version, node, replica_id=-1, isolation_level=0, topics=topics)

    def create(self, *topics: Fields, version: int = 7, validate_only: bool = False) -> Any:
        return self.request(
            "CreateTopics", version, topics=list(topics), timeout_ms=30_000, validate_only=validate_only
        )

    def prepare(self) -> None:
        """Create TOPICS and the internal topics, and write some records to ``events`` and ``moved``."""
        self.first_responses = (
            self.request("InitProducerId", 4, transactional_id=None, transaction_timeout_ms=0),
            self.request("FindCoordinator", 3, key="first", key_type=1),
            self.request("Metadata", 12, topics=[{"name": "__consumer_offsets", "topic_id": NO_ID}])["topics"],
        )
        # A broker does not repeat a creation that has timed out, unless it is asked again.
        wait_until(
            lambda: not codes([self.request("FindCoordinator", 3, key="first", key_type=kind) for kind in (0, 1)]),
            TIMEOUT_S,
            "the coordinators exist",
        )
        for name in ("__transaction_state", "__consumer_offsets"):
            self.cluster.wait_for_topic(name)
        created = self.create(
            *(topic(name, assignments=replicas, configs=configs) for name, (replicas, configs) in TOPICS.items())
        )
        assert {response["error_code"] for response in created["topics"]} == {0}, created
        for name, (replicas, _) in TOPICS.items():
            for partition, (leader, *_) in enumerate(replicas):
                self.wait_for_leader(name, partition, leader)
        assert codes(self.produce("events", batch(b"a", b"b", b"c"))) == ()
        assert codes(self.produce("events", batch(b"d", at=NOW + 5))) == ()
        assert codes(self.produce("moved", batch(b"a", b"b"))) == ()
        self.move()
        assert codes(self.produce("moved", batch(b"c"), node=2)) == ()

    def wait_for_leader(self, name: str, partition: int, leader: int) -> None:
        """Wait until ``leader`` serves the partition and every node reports it as the leader."""

        def condition() -> bool:
            for node in (1, 2):
                (found,) = self.request("Metadata", 9, node, topics=[{"name": name}])["topics"]
                if found["error_code"] or found["partitions"][partition]["leader_id"] != leader:
                    return False
            return codes(self.offsets(name, -1, partition, node=leader)) == ()

        wait_until(condition, TIMEOUT_S, f"{leader} leads {name}-{partition}")

    def move(self) -> None:
        partitions = [{"partition_index": 0, "replicas": [2, 1]}]
        topics = [{"name": "moved", "partitions": partitions}]
        assert codes(self.request("AlterPartitionReassignments", 0, timeout_ms=30_000, topics=topics)) == ()

        def condition() -> bool:
            chosen = [{"topic": "moved", "partitions": [0]}]
            response = self.request("ElectLeaders", 1, election_type=0, topic_partitions=chosen, timeout_ms=30_000)
            return codes(response) in ((), (84,))

        wait_until(condition, TIMEOUT_S, "the preferred leader leads")
        self.wait_for_leader("moved", 0, 2)


def topic(
    name: str,
    partitions: int = -1,
    replicas: int = -1,
    assignments: Sequence[Sequence[int]] = (),
    configs: Mapping[str, str | None] | None = None,
    first: int = 0,
) -> Fields:
    """Return a topic entry for a CreateTopics request."""
    return {
        "name": name,
        "num_partitions": partitions,
        "replication_factor": replicas,
        "assignments": [
            {"partition_index": index, "broker_ids": list(brokers)} for index, brokers in enumerate(assignments, first)
        ],
        "configs": [{"name": key, "value": value} for key, value in (configs or {}).items()],
    }


def codes(response: Any) -> tuple[int, ...]:
    """Return the nonzero error codes of a response, in order."""
    found: list[int] = []

    def visit(value: Any) -> None:
        if isinstance(value, dict):
            for key, item in value.items():
                if key.endswith("error_code") and item:
                    found.append(item)
                else:
                    visit(item)
        elif isinstance(value, list | tuple):
            for item in value:
                visit(item)

    visit(response)
    return tuple(found)


TIME = re.compile(r"-?\d{12,}")
"""A timestamp in milliseconds inside a string."""
VOLATILE_FIELDS = {
    "cluster_id",
    "port",
    "controller_id",
    "topic_id",
    "member_id",
    "leader",
    "producer_id",
    "throttle_time_ms",
    "broker_epoch",
    "log_dir",
    "total_bytes",
    "usable_bytes",
    "session_id",
}
"""Fields whose values differ between clusters or over time. Only their presence is compared."""


def relative(value: Any) -> Any:
    """Return a timestamp near ``NOW`` as a text that is the same in each run, and any other value as it is."""
    return f"NOW{value - NOW:+}" if isinstance(value, int) and abs(value - NOW) < DAY_MS else value


def rebased(records: bytes) -> bytes:
    """Verify the batches' checksums, and return the batches as they would be if ``NOW`` were 0."""
    found = b""
    while records:
        size = LENGTH_FROM + int.from_bytes(records[LENGTH_AT:LENGTH_FROM])
        data, records = bytearray(records[:size]), records[size:]
        assert int.from_bytes(data[CRC_AT:CRC_FROM]) == calc_crc32c(bytes(data[CRC_FROM:]))
        for position in TIMESTAMPS_AT:
            patched(data, position, ">q", struct.unpack_from(">q", data, position)[0] - NOW)
        found += data
    return found


def normalize(value: Any, key: str = "") -> Any:
    """Return the part of a response that must be equal on both clusters. A tuple holds responses in order."""
    if isinstance(value, dict):
        # No client reads the log start offset of an error response.
        left_out = "log_start_offset" if value.get("error_code") else ""
        return {name: normalize(item, name) for name, item in value.items() if name != left_out}
    if isinstance(value, tuple):
        return [normalize(item) for item in value]
    if isinstance(value, list):
        normalized = [normalize(item) for item in value]
        # Apache Kafka returns entries in hash table order.
        return sorted(normalized, key=repr) if normalized and isinstance(normalized[0], dict) else normalized
    if (key in VOLATILE_FIELDS and value) or (isinstance(value, UUID) and value.int):
        return f"some {type(value).__name__}"
    if key.startswith("log_append_time") and value > 0 and abs(value - NOW) > 5:
        return "a time"
    if isinstance(value, str):
        return TIME.sub("a time", value)
    if isinstance(value, bytes | memoryview | bytearray):
        return rebased(bytes(value)) if key == "records" else bytes(value)
    return "no ID" if isinstance(value, UUID) else relative(value)


def differences(ours: Any, theirs: Any, path: str = "") -> list[str]:
    """Return the paths at which two normalized responses differ, each with both values."""
    if isinstance(ours, dict) and isinstance(theirs, dict) and ours.keys() == theirs.keys():
        return [line for key in ours for line in differences(ours[key], theirs[key], f"{path}.{key}")]
    if isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs):
        pairs = enumerate(zip(ours, theirs, strict=True))
        return [line for index, pair in pairs for line in differences(*pair, f"{path}[{index}]")]
    return [] if ours == theirs else [f"{path}: {ours!r}, expected {theirs!r}"]
