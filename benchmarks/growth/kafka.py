"""Kafka. Each node is a broker and a controller. The requests go to the first node."""

import contextlib
import itertools
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from confluent_kafka import Producer
from tests.support.kafka import OURS, Cluster, Node
from tests.support.kafka_wire import Fields, Wire
from tests.support.processes import wait_until

from benchmarks.growth.measurement import TIMEOUT_S
from benchmarks.growth.service import Data, Service
from benchmarks.kafka import raw
from quorate.servers.kafka.coordinator.internal_topics import partition_of
from quorate.servers.kafka.protocol import Api, ErrorCode, decode_response
from quorate.servers.kafka.protocol.batches import Record, build

_TOPICS = [f"topic-{number}" for number in range(10)]
_SHARDS = 50
_CONNECTIONS = 16
"""Each has one request in flight."""
_POLL_S = 0.05
_BACKGROUND_S = 3
_BACKGROUND = dict.fromkeys(
    (
        "log.initial.task.delay.ms",
        "log.retention.check.interval.ms",
        "log.cleaner.backoff.ms",
        "log.flush.offset.checkpoint.interval.ms",
        "log.flush.start.offset.checkpoint.interval.ms",
        "replica.high.watermark.checkpoint.interval.ms",
        "producer.id.expiration.check.interval.ms",
        "offsets.retention.check.interval.ms",
    ),
    str(1000 * _BACKGROUND_S),
)
"""Every background job runs within the phase that waits for them."""
_THREE = {"members": 3, "settings": {"min.insync.replicas": "2", **_BACKGROUND}}
_AUTHORIZER = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
}
_GROUP, _TRANSACTION = 0, 1
"""The key types of FindCoordinator."""
_TOPIC_RESOURCE = 2
_ACL = {"operation": 3, "permission_type": 3}
"""Allows reading."""
_TRANSACTIONAL = 0x10


class Kafka(Service):
    def start(
        self,
        folder: Path,
        members: int = 1,
        settings: Mapping[str, str] = {},
        prefix: Sequence[str] = (),
        tls: tuple[int, str] | None = None,
    ) -> None:
        """Start the nodes. ``tls`` is the port and the PEM key store of a further listener for a single node."""
        self.cluster = Cluster(OURS, folder, members, settings)
        for node in self.cluster.nodes:
            if tls:
                text = node.config.read_text().replace("listeners=", f"listeners=SSL://{node.host}:{tls[0]},")
                key_store = f"ssl.keystore.type=PEM\nssl.keystore.location={tls[1]}\n"
                node.config.write_text(text.replace("protocol.map=", "protocol.map=SSL:SSL,") + key_store)
            node.format()
            node.process.command = [*prefix, sys.executable, "-m", "quorate", "kafka", str(node.config)]
            self.launch(node.process)
        self.cluster.serving()
        self._first = self.cluster.nodes[0]
        self._has_acls = _AUTHORIZER.keys() <= settings.keys()
        self.wire = self.enter_context(_connect(self._first))
        self.create("own", {"retention.ms": "-1"})

    def call(self, api: Api, version: int, **fields: Any) -> Fields:
        response = raw.call(self.wire, api, version, **fields)
        if _has_error(response):
            raise RuntimeError(f"{api.name} failed: {str(response)[:500]}")
        return response

    def _retry(self, api: Api, version: int, **fields: Any) -> None:
        wait_until(lambda: not _has_error(raw.call(self.wire, api, version, **fields)), TIMEOUT_S, f"{api.name} works")

    def create(self, name: str, config: Mapping[str, str] = {}) -> None:
        """Create a topic with one partition on the first node, and wait for its leader."""
        configs = [{"name": key, "value": value} for key, value in {"min.insync.replicas": "1", **config}.items()]
        assignments = [{"partition_index": 0, "broker_ids": [self._first.number]}]
        topic = {"name": name, "num_partitions": -1, "replication_factor": -1, "assignments": assignments}
        self.call(Api.CREATE_TOPICS, 7, topics=[{**topic, "configs": configs}], timeout_ms=60_000)
        self._retry(Api.LIST_OFFSETS, 5, replica_id=-1, topics=_partition(name, timestamp=-1))

    def _coordinators(self, key_type: int, keys: Sequence[str]) -> dict[str, int]:
        """Return the node that coordinates each key."""
        self._retry(Api.FIND_COORDINATOR, 4, key_type=key_type, coordinator_keys=keys[:1000])
        found: dict[str, int] = {}
        for start in range(0, len(keys), 1000):
            response = self.call(Api.FIND_COORDINATOR, 4, key_type=key_type, coordinator_keys=keys[start:][:1000])
            found |= {row["key"]: row["node_id"] for row in response["coordinators"]}
        return found

    def write(self) -> None:
        """Append a record, and change the cluster's metadata."""
        self.produce("own", build([Record(None, bytes(100), raw.now_ms())]))
        configs = [{"name": "retention.bytes", "config_operation": 0, "value": str((1 << 40) + next(self.numbers))}]
        resource = {"resource_type": _TOPIC_RESOURCE, "resource_name": "own", "configs": configs}
        self.call(Api.INCREMENTAL_ALTER_CONFIGS, 1, resources=[resource])

    def produce(self, topic: str, batch: bytes, transactional_id: str | None = None) -> None:
        data = [{"name": topic, "partition_data": [{"index": 0, "records": batch}]}]
        self.call(Api.PRODUCE, 9, transactional_id=transactional_id, acks=-1, timeout_ms=60_000, topic_data=data)

    def _cost(self, api: Api, version: int, suffix: str = "", /, **fields: Any) -> Fields:
        return self.cost(f"{api.name.title().replace('_', '')} {suffix}".strip(), self.call, api, version, **fields)

    def _own_key(self, key_type: int) -> str:
        """Return a group id or a transactional id that the first node coordinates."""
        nodes = self._coordinators(key_type, [f"own-{number}" for number in range(_SHARDS)])
        return next(key for key, node in nodes.items() if node == self._first.number)

    def requests(self, number: int) -> None:
        cost, own = self._cost, [{"name": "own"}]
        now = raw.now_ms()
        self.cost("Produce", self.produce, "own", build([Record(None, bytes(100), now)]))
        self.cost("Fetch", raw.fetch, self.wire, "own", 0, 1)
        cost(Api.LIST_OFFSETS, 5, "by time", replica_id=-1, topics=_partition("own", timestamp=now))
        cost(Api.METADATA, 9, "of one topic", topics=own)
        cost(Api.METADATA, 9, "of all topics", topics=None)
        cost(Api.DESCRIBE_TOPIC_PARTITIONS, 0, topics=own)
        cost(Api.DESCRIBE_CONFIGS, 4, resources=[{"resource_type": _TOPIC_RESOURCE, "resource_name": "own"}])
        cost(Api.DESCRIBE_LOG_DIRS, 4, topics=[{"topic": "own", "partitions": [0]}])
        cost(Api.DESCRIBE_CLUSTER, 0)
        cost(Api.LIST_PARTITION_REASSIGNMENTS, 0, topics=None)
        self.cost("CreateTopics", self.create, f"new-{number}")
        cost(Api.CREATE_PARTITIONS, 3, topics=[{"name": f"new-{number}", "count": 2, "assignments": None}])
        cost(Api.DELETE_TOPICS, 4, topic_names=[f"new-{number}"], timeout_ms=60_000)
        self._group_requests(self._own_key(_GROUP))
        self._transaction_requests(self._own_key(_TRANSACTION))
        if self._has_acls:
            cost(Api.CREATE_ACLS, 3, creations=[_acl("new", 3)])
            match = {**_ACL, "resource_type_filter": _TOPIC_RESOURCE, "resource_name_filter": "new"}
            match |= {"pattern_type_filter": 3, "principal_filter": None, "host_filter": None}
            cost(Api.DESCRIBE_ACLS, 3, **match)
            cost(Api.DELETE_ACLS, 3, filters=[match])

    def _group_requests(self, group: str) -> None:
        cost = self._cost
        self._retry(Api.OFFSET_COMMIT, 8, **_commit(group))
        cost(Api.FIND_COORDINATOR, 4, key_type=_GROUP, coordinator_keys=[group])
        cost(Api.OFFSET_COMMIT, 8, **_commit(group))
        cost(Api.OFFSET_FETCH, 7, group_id=group, topics=None)
        timeouts = {"session_timeout_ms": 60_000, "rebalance_timeout_ms": 60_000}
        protocols = [{"name": "range", "metadata": b""}]
        joined = cost(Api.JOIN_GROUP, 3, group_id=group, protocol_type="other", protocols=protocols, **timeouts)
        member = {"group_id": group, "member_id": joined["member_id"]}
        cost(Api.SYNC_GROUP, 3, generation_id=joined["generation_id"], **member)
        cost(Api.HEARTBEAT, 3, generation_id=joined["generation_id"], **member)
        cost(Api.DESCRIBE_GROUPS, 5, groups=[group])
        cost(Api.LEAVE_GROUP, 2, **member)
        member = {"group_id": group, "member_id": "member"}
        join = {"rebalance_timeout_ms": 60_000, "subscribed_topic_names": ["own"], "topic_partitions": []}
        cost(Api.CONSUMER_GROUP_HEARTBEAT, 1, "to join", member_epoch=0, **member, **join)
        cost(Api.CONSUMER_GROUP_HEARTBEAT, 1, "to leave", member_epoch=-1, **member)
        cost(Api.LIST_GROUPS, 4)
        cost(Api.DELETE_GROUPS, 2, groups_names=[group])

    def _transaction_requests(self, name: str) -> None:
        cost = self._cost
        self._retry(Api.INIT_PRODUCER_ID, 4, **_init(name))
        response = cost(Api.INIT_PRODUCER_ID, 4, **_init(name))
        producer = {key: response[key] for key in ("producer_id", "producer_epoch")}
        fields = {"transactional_id": name, **producer}
        topics = [{"name": "own", "partitions": [0]}]
        prefixed = {f"v3_and_below_{key}": value for key, value in {**fields, "topics": topics}.items()}
        cost(Api.ADD_PARTITIONS_TO_TXN, 3, **prefixed)
        batch = build([Record(None, b"", raw.now_ms())], attributes=_TRANSACTIONAL, base_sequence=0, **producer)
        self.cost("Produce in a transaction", self.produce, "own", batch, name)
        cost(Api.DESCRIBE_TRANSACTIONS, 0, transactional_ids=[name])
        cost(Api.LIST_TRANSACTIONS, 0, "that are open", state_filters=["Ongoing"])
        cost(Api.END_TXN, 3, committed=True, **fields)

    def _create_all(self, names: Sequence[str], partitions: int) -> None:
        shape = {"num_partitions": partitions, "replication_factor": len(self.cluster.nodes)}
        topics = [{"name": name, **shape} for name in names]
        response = raw.call(self.wire, Api.CREATE_TOPICS, 7, topics=topics, timeout_ms=600_000)
        # After a change of the controller, the broker forwards the request again.
        if any(row["error_code"] not in (0, ErrorCode.TOPIC_ALREADY_EXISTS) for row in response["topics"]):
            raise RuntimeError(f"CREATE_TOPICS failed: {str(response)[:500]}")

    def topics(self) -> None:
        for start in range(0, self.size, 10):
            self._create_all([f"topic-{number}" for number in range(start, start + 10)], 1)

    def partitions(self) -> None:
        """Create ten topics, and write one record to each partition."""
        settings: dict[str, Any] = {"bootstrap.servers": self.cluster.bootstrap, "log_level": 0}
        for topic in _TOPICS:
            self._create_all([topic], self.size // len(_TOPICS))
        self._wait_in_sync(*self.cluster.nodes)
        producer = Producer({**settings, "enable.idempotence": True, "message.timeout.ms": 0})
        for topic, partition in itertools.product(_TOPICS, range(self.size // len(_TOPICS))):
            producer.produce(topic, bytes(200), partition=partition)
        if producer.flush(TIMEOUT_S):
            raise RuntimeError("some records were not acknowledged")

    def segments(self) -> None:
        """Write records that are so far apart in time that each begins a segment."""
        self.create("old", {"segment.ms": "1", "retention.ms": "-1"})
        batches = (build([Record(None, b"", 10 * number)]) for number in range(self.size))
        raw.produce(self.wire, (raw.produce_frame("old", batch) for batch in batches))

    def producer_ids(self) -> None:
        """Write one record for each producer. A current record then begins a new segment."""
        self.create("old", {"segment.ms": "3600000"})
        records, first = [Record(None, b"", raw.now_ms() - 7_200_000)], 1 << 20
        batches = (build(records, producer_id=first + at, producer_epoch=0, base_sequence=0) for at in range(self.size))
        raw.produce(self.wire, (raw.produce_frame("old", batch) for batch in batches))

    def roll(self) -> None:
        with self.measurement.phase("a new segment"):
            self.produce("old", build([Record(None, b"", raw.now_ms())]))
            data = self._first.folder / "data" / "old-0"
            wait_until(lambda: any(data.glob("*.snapshot")), TIMEOUT_S, "the producers' snapshot is written")

    def groups(self) -> None:
        self._create_all(_TOPICS[:1], 1)
        self.cluster.wait_for_topic(_TOPICS[0])
        self._for_each_key(_GROUP, Api.OFFSET_COMMIT, 8, lambda group: _commit(group, _TOPICS[0]))

    def transactional_ids(self) -> None:
        self._for_each_key(_TRANSACTION, Api.INIT_PRODUCER_ID, 4, _init)

    def _for_each_key(self, key_type: int, api: Api, version: int, fields: Callable[[str], Fields]) -> None:
        """Send a request to the coordinator of each of ``size`` keys, until it succeeds."""

        def failures(keys: list[str]) -> Iterator[str]:
            for number, names in itertools.groupby(keys, self._coordinators(key_type, keys).__getitem__):
                with contextlib.ExitStack() as stack:
                    wires = [stack.enter_context(_connect(self.cluster.node(number))) for _ in range(_CONNECTIONS)]
                    while sent := [*zip(wires, names, strict=False)]:
                        for wire, key in sent:
                            wire.send_frame(raw.frame(api, version, **fields(key)))
                        responses = [(key, decode_response(api, version, wire.frame())[1]) for wire, key in sent]
                        yield from (key for key, response in responses if _has_error(response))

        # The keys of one shard go together, so that their writes share batches.
        pending = sorted((f"key-{number}" for number in range(self.size)), key=lambda key: partition_of(key, _SHARDS))
        while pending := [*failures(pending)]:
            time.sleep(_POLL_S)

    def acls(self) -> None:
        """Create literal and prefixed ACLs in turn."""
        for start in range(0, self.size, 100):
            self.call(Api.CREATE_ACLS, 3, creations=[_acl(f"t{at}", 3 + at % 2) for at in range(start, start + 100)])

    def _wait_in_sync(self, *nodes: Node) -> None:
        """Wait until exactly these nodes are in every ISR of the ten topics."""
        wanted, topics = {node.number for node in nodes}, [{"name": name} for name in _TOPICS]

        def in_sync() -> bool:
            time.sleep(_POLL_S * (1 + self.size / 2000))
            response = raw.call(self.wire, Api.METADATA, 9, topics=topics, allow_auto_topic_creation=False)
            states = [state for topic in response["topics"] for state in topic["partitions"]]
            return self.size == len(
                [one for one in states if set(one["isr_nodes"]) == wanted and one["leader_id"] >= 0]
            )

        wait_until(in_sync, TIMEOUT_S, f"every ISR is {wanted}")

    def _wait_listed(self, count: int, *nodes: Node) -> None:
        """Wait until the nodes list ``count`` of the groups together, and each of them lists some."""

        def listed() -> bool:
            time.sleep(_POLL_S)
            found = []
            for node in nodes:
                with _connect(node) as wire:
                    groups = raw.call(wire, Api.LIST_GROUPS, 4)["groups"]
                found.append(sum(row["group_id"].startswith("key-") for row in groups))
            return sum(found) == count and (all(found) or not count)

        wait_until(listed, TIMEOUT_S, f"{count} groups are listed")

    def _fail_over(self, recovered: Callable[..., None]) -> None:
        """Kill and restart the last node. ``recovered`` waits until the nodes that it gets serve all data."""
        with self.measurement.phase("background jobs"):
            time.sleep(_BACKGROUND_S + 0.5)
        *others, victim = self.cluster.nodes
        with self.measurement.phase("failover"):
            victim.kill()
            recovered(*others)
        with self.measurement.restarting(victim.process):
            self.cluster.serving()
            recovered(*self.cluster.nodes)

    def partition_events(self) -> None:
        self._fail_over(self._wait_in_sync)
        with self.measurement.phase("deleting all"):
            self.call(Api.DELETE_TOPICS, 4, topic_names=_TOPICS, timeout_ms=600_000)
            folders = [node.folder / "data" for node in self.cluster.nodes]
            wait_until(
                lambda: all(one.name.endswith("-delete") for data in folders for one in data.glob("topic-[0-9]*")),
                TIMEOUT_S,
                "the logs are deleted",
            )

    def group_events(self) -> None:
        def recovered(*nodes: Node) -> None:
            if len(nodes) == len(self.cluster.nodes):  # A restarted node has no groups until it leads again.
                self._retry(Api.ELECT_LEADERS, 2, election_type=0, topic_partitions=None, timeout_ms=60_000)
            self._wait_listed(self.size, *nodes)

        self._fail_over(recovered)
        with self.measurement.phase("deleting the topic, and so all groups"):
            self.call(Api.DELETE_TOPICS, 4, topic_names=_TOPICS[:1], timeout_ms=600_000)
            self._wait_listed(0, *self.cluster.nodes)


DATA = {
    "partitions": Data(10_000, Kafka.partitions, Kafka.partition_events, _THREE),
    "topics": Data(3_000, Kafka.topics),
    "segments": Data(3_000, Kafka.segments),
    "groups": Data(50_000, Kafka.groups, Kafka.group_events, _THREE),
    "producer ids": Data(100_000, Kafka.producer_ids, Kafka.roll),
    "transactional ids": Data(30_000, Kafka.transactional_ids),
    "ACLs": Data(30_000, Kafka.acls, options={"settings": _AUTHORIZER}),
}


def _connect(node: Node) -> Wire:
    return Wire(node.host, node.port, TIMEOUT_S)


def _has_error(value: object) -> bool:
    """Return whether a response has an error code at any level."""
    if isinstance(value, dict):
        return any(one if name.endswith("error_code") else _has_error(one) for name, one in value.items())
    return isinstance(value, list) and any(map(_has_error, value))


def _partition(topic: str, **fields: int) -> list[Fields]:
    return [{"name": topic, "partitions": [{"partition_index": 0, **fields}]}]


def _commit(group: str, topic: str = "own") -> Fields:
    return {"group_id": group, "generation_id_or_member_epoch": -1, "topics": _partition(topic, committed_offset=1)}


def _init(transactional_id: str) -> Fields:
    return {"transactional_id": transactional_id, "transaction_timeout_ms": 60_000}


def _acl(topic: str, pattern_type: int) -> Fields:
    resource = {"resource_type": _TOPIC_RESOURCE, "resource_name": topic, "resource_pattern_type": pattern_type}
    return {**_ACL, **resource, "principal": "User:a", "host": "*"}
