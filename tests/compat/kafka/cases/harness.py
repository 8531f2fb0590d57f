"""One cluster of two nodes, Apache Kafka's or ours, as the cases of this folder see it: the same topics on the same brokers, asked by raw requests."""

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
from tests.support.processes import wait_until

PATIENCE = 60
NOW = int(time.time() * 1000)
"""Of all records: the same for both clusters, and young enough for the retention."""
NO_ID = UUID(int=0)
UNKNOWN_ID = UUID(int=1 << 100)
LENGTH_AT, LENGTH_FROM, CRC_AT, CRC_FROM, ATTRIBUTES_AT, RECORDS_AT = 8, 12, 17, 21, 21, 61
"""Places in a batch; its length and its checksum cover what comes FROM there on."""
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
"""Name to the replicas of each partition and configs. ``moved`` is led by broker 2 since its leader epoch 1."""


class Case(NamedTuple):
    """``codes``: the error codes in the answer other than 0, in order; they show that the case is about what it says."""

    name: str
    codes: tuple[int, ...]
    ask: Callable[["Place"], Any]
    ours: tuple[int, ...] | None = None
    """The codes of our answer, if it is another one on purpose."""


def batch(
    *values: bytes,
    key: bytes | None = b"k",
    at: int = NOW,
    codec: int = 0,
    producer: tuple[int, int, int] = (-1, -1, -1),
) -> bytearray:
    """A record batch; ``producer``: id, epoch, first sequence number."""
    builder = DefaultRecordBatchBuilder(2, 0, False, *producer, 1 << 20)
    for offset, value in enumerate(values):
        builder.append(offset, at, key, value, [])
    data = bytearray(builder.build())
    if codec:
        data[RECORDS_AT:] = bytes(CODECS[codec](bytes(data[RECORDS_AT:])))
        struct.pack_into(">i", data, LENGTH_AT, len(data) - LENGTH_FROM)
        patched(data, ATTRIBUTES_AT, ">h", codec)
    return data


def patched(data: bytearray, place: int, form: str, value: int) -> bytearray:
    """``value`` at ``place``, and the checksum right again."""
    struct.pack_into(form, data, place, value)
    struct.pack_into(">I", data, CRC_AT, calc_crc32c(bytes(data[CRC_FROM:])))
    return data


class Place:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._wires: dict[int, Wire] = {}
        self._ids: dict[str, UUID] = {}

    def close(self) -> None:
        for wire in self._wires.values():
            wire.close()

    def wire(self, node: int = 1) -> Wire:
        if node not in self._wires:
            self._wires[node] = Wire("127.0.0.1", self.cluster.node(node).port)
        return self._wires[node]

    def request(self, api: str, version: int, node: int = 1, **fields: Any) -> Any:
        """The answer's fields, or "closed" if the connection was closed instead."""
        try:
            return self.wire(node).request(api, version, **fields)
        except ConnectionError:
            self.forget(node)
            return "closed"

    def forget(self, node: int = 1) -> None:
        """Of a connection that is over."""
        self._wires.pop(node).close()

    def id(self, topic: str) -> UUID:
        if topic not in self._ids:
            (found,) = self.request("Metadata", 12, topics=[{"name": topic, "topic_id": NO_ID}])["topics"]
            self._ids[topic] = found["topic_id"]
        return self._ids[topic]

    # ---- requests that many cases make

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
        asked = {"partition": partition, "fetch_offset": offset, "partition_max_bytes": 1 << 20, **fields}
        topics = [{"topic": topic, "partitions": [asked]}]
        return self.request("Fetch", version, node, max_wait_ms=0, min_bytes=0, topics=topics)

    def offsets(
        self, topic: str, timestamp: int, partition: int = 0, version: int = 7, node: int = 1, epoch: int = -1
    ) -> Any:
        asked = {"partition_index": partition, "timestamp": timestamp, "current_leader_epoch": epoch}
        topics = [{"name": topic, "partitions": [asked]}]
        return self.request("ListOffsets", version, node, replica_id=-1, isolation_level=0, topics=topics)

    def create(self, *topics: Fields, version: int = 7, validate_only: bool = False) -> Any:
        return self.request(
            "CreateTopics", version, topics=list(topics), timeout_ms=30_000, validate_only=validate_only
        )

    def prepare(self) -> None:
        """Make TOPICS, with some records in ``events`` and ``moved``."""
        created = self.create(
            *(topic(name, assignments=replicas, configs=configs) for name, (replicas, configs) in TOPICS.items())
        )
        assert {answer["error_code"] for answer in created["topics"]} == {0}, created
        for name, (replicas, _) in TOPICS.items():
            for partition, (leader, *_) in enumerate(replicas):
                self.until_led(name, partition, leader)
        assert codes(self.produce("events", batch(b"a", b"b", b"c"))) == ()
        assert codes(self.produce("events", batch(b"d", at=NOW + 5))) == ()
        assert codes(self.produce("moved", batch(b"a", b"b"))) == ()
        self.move()
        assert codes(self.produce("moved", batch(b"c"), node=2)) == ()

    def until_led(self, name: str, partition: int, leader: int) -> None:
        """Wait until its leader serves it, and every node says so."""

        def condition() -> bool:
            for node in (1, 2):
                (found,) = self.request("Metadata", 9, node, topics=[{"name": name}])["topics"]
                if found["error_code"] or found["partitions"][partition]["leader_id"] != leader:
                    return False
            return codes(self.offsets(name, -1, partition, node=leader)) == ()

        wait_until(condition, PATIENCE, f"{leader} leads {name}-{partition}")

    def move(self) -> None:
        partitions = [{"partition_index": 0, "replicas": [2, 1]}]
        topics = [{"name": "moved", "partitions": partitions}]
        assert codes(self.request("AlterPartitionReassignments", 0, timeout_ms=30_000, topics=topics)) == ()

        def condition() -> bool:
            chosen = [{"topic": "moved", "partitions": [0]}]
            answer = self.request("ElectLeaders", 1, election_type=0, topic_partitions=chosen, timeout_ms=30_000)
            return codes(answer) in ((), (84,))

        wait_until(condition, PATIENCE, "the preferred leader leads")
        self.until_led("moved", 0, 2)


def topic(
    name: str,
    partitions: int = -1,
    replicas: int = -1,
    assignments: Sequence[Sequence[int]] = (),
    configs: Mapping[str, str | None] | None = None,
    first: int = 0,
) -> Fields:
    """Of a CreateTopics request."""
    return {
        "name": name,
        "num_partitions": partitions,
        "replication_factor": replicas,
        "assignments": [
            {"partition_index": index, "broker_ids": list(brokers)} for index, brokers in enumerate(assignments, first)
        ],
        "configs": [{"name": key, "value": value} for key, value in (configs or {}).items()],
    }


def codes(answer: Any) -> tuple[int, ...]:
    """The error codes other than 0 in an answer, in order."""
    found: list[int] = []

    def look(value: Any) -> None:
        if isinstance(value, dict):
            for key, item in value.items():
                if key.endswith("error_code") and item:
                    found.append(item)
                else:
                    look(item)
        elif isinstance(value, list | tuple):
            for item in value:
                look(item)

    look(answer)
    return tuple(found)


TIME = re.compile(r"-?\d{12,}")
"""In texts: milliseconds."""
DRAWN = {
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
"""Fields that every cluster, or every moment, has its own values of: only whether there is one can be compared."""


def shape(value: Any, key: str = "") -> Any:
    """What two clusters must have in common. A tuple holds answers in their order."""
    if isinstance(value, dict):
        # no client reads where the log starts in an answer that says no
        left_out = "log_start_offset" if value.get("error_code") else ""
        return {name: shape(item, name) for name, item in value.items() if name != left_out}
    if isinstance(value, tuple):
        return [shape(item) for item in value]
    if isinstance(value, list):
        shapes = [shape(item) for item in value]
        # the original's order is that of its hash tables
        return sorted(shapes, key=repr) if shapes and isinstance(shapes[0], dict) else shapes
    if (key in DRAWN and value) or (isinstance(value, UUID) and value.int):
        return f"some {type(value).__name__}"
    if key.startswith("log_append_time") and value > 0 and abs(value - NOW) > 5:
        return "a time"
    if isinstance(value, str):
        return TIME.sub("a time", value)
    return bytes(value) if isinstance(value, memoryview | bytearray) else value


def differences(ours: Any, theirs: Any, path: str = "") -> list[str]:
    """Where two shapes differ, each with both values."""
    if isinstance(ours, dict) and isinstance(theirs, dict) and ours.keys() == theirs.keys():
        return [line for key in ours for line in differences(ours[key], theirs[key], f"{path}.{key}")]
    if isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs):
        pairs = enumerate(zip(ours, theirs, strict=True))
        return [line for index, pair in pairs for line in differences(*pair, f"{path}[{index}]")]
    return [] if ours == theirs else [f"{path}: {ours!r}, expected {theirs!r}"]
