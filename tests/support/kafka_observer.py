"""The state of a Kafka cluster as other clients see it: committed records, offsets and transactions."""

import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from typing import Any

import pytest
from confluent_kafka import Consumer, KafkaError, TopicPartition
from tests.support.kafka import APACHE, Cluster, Node, why_no_apache
from tests.support.kafka_wire import Fields, Wire
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

TRANSACTION_SETTINGS = {
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": "100",
    "transaction.state.log.min.isr": "1",
    "transaction.state.log.num.partitions": "1",
    "offsets.topic.num.partitions": "3",
}
"""Broker settings for tests of transactions: timeouts take effect at once, and all ids have the same coordinator."""
_FINISHED = ("Empty", "CompleteCommit", "CompleteAbort")
_GROUP, _TRANSACTION = 0, 1


class Observer:
    """Queries a cluster with confluent-kafka and raw requests. It retries until the cluster can respond."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def _ask(self, node: Node, api: str, version: int, **fields: Any) -> Fields:
        with Wire(node.host, node.port, TIMEOUT_S) as wire:
            return wire.request(api, version, **fields)

    @property
    def _running(self) -> list[Node]:
        return [node for node in self.cluster.nodes if node.process.alive]

    def create_topic(self, name: str, partitions: int) -> None:
        topic = {"name": name, "num_partitions": partitions, "replication_factor": -1}

        def created() -> bool:
            (found,) = self._ask(self._running[0], "CreateTopics", 5, topics=[topic], timeout_ms=60_000)["topics"]
            return found["error_code"] in (0, 36)

        wait_until(created, TIMEOUT_S, f"{name} is created")
        self.cluster.wait_for_topic(name)

    def coordinator_of(self, key: str, kind: int = _TRANSACTION) -> Node:
        """Return the coordinator of a transactional id or a group. The first call creates its internal topic."""
        found: Fields = {}

        def known() -> bool:
            found.update(self._ask(self._running[0], "FindCoordinator", 3, key=key, key_type=kind))
            return not found["error_code"]

        wait_until(known, TIMEOUT_S, f"{key} has a coordinator")
        return self.cluster.node(found["node_id"])

    def leader_of(self, topic: str, partition: int) -> Node:
        """Return the running leader of a partition."""
        leaders: list[Node] = []

        def elected() -> bool:
            (found,) = self._ask(self._running[0], "Metadata", 9, topics=[{"name": topic}])["topics"]
            numbers = [row["leader_id"] for row in found["partitions"] if row["partition_index"] == partition]
            leaders[:] = [node for node in self._running if node.number in numbers]
            return bool(leaders)

        wait_until(elected, TIMEOUT_S, f"{topic}-{partition} has a leader")
        return leaders[0]

    def create_internal_topics(self) -> None:
        for kind in (_GROUP, _TRANSACTION):
            self.coordinator_of("any", kind)

    def transactions(self, prefix: str = "") -> dict[str, str]:
        """Return the state of each transactional id that starts with ``prefix``."""
        responses: list[Fields] = []

        def listed() -> bool:
            filters: Fields = {"state_filters": [], "producer_id_filters": []}
            responses[:] = [self._ask(node, "ListTransactions", 0, **filters) for node in self._running]
            return not any(response["error_code"] for response in responses)

        wait_until(listed, TIMEOUT_S, "the transaction coordinators have loaded their state")
        rows = [row for response in responses for row in response["transaction_states"]]
        states = {row["transactional_id"]: row["transaction_state"] for row in rows}
        return {name: state for name, state in states.items() if name.startswith(prefix)}

    def unfinished(self, prefix: str = "") -> dict[str, str]:
        return {name: state for name, state in self.transactions(prefix).items() if state not in _FINISHED}

    def wait_for_markers(self) -> None:
        """Wait until consumers can see the outcome of every transaction that has ended."""
        wait_until(lambda: set(self.unfinished().values()) <= {"Ongoing"}, TIMEOUT_S, "the markers are written")

    def prepare_for_crash(self) -> None:
        """Let Apache Kafka become idle, because version 4.4 was seen to leave a hanging transaction."""
        if self.cluster.kind == APACHE:
            self.wait_for_markers()

    def abort_all(self) -> None:
        """Abort the open transactions, as an operator does."""

        def aborted() -> bool:
            unfinished = self.unfinished()
            for name in (name for name, state in unfinished.items() if state == "Ongoing"):
                node = self.coordinator_of(name)
                self._ask(node, "InitProducerId", 1, transactional_id=name, transaction_timeout_ms=60_000)
            return not unfinished

        wait_until(aborted, TIMEOUT_S, "no transaction is open")

    def is_stable(self, topic: str, partitions: int) -> bool:
        """Return True if no transaction holds back the topic's read_committed consumers, according to its leaders."""
        rows = [{"partition_index": index, "timestamp": -1} for index in range(partitions)]
        request = {"replica_id": -1, "topics": [{"name": topic, "partitions": rows}]}
        high, stable = (
            {
                row["partition_index"]: row["offset"]
                for node in self._running
                for row in self._ask(node, "ListOffsets", 5, isolation_level=level, **request)["topics"][0][
                    "partitions"
                ]
                if not row["error_code"]
            }
            for level in (0, 1)
        )
        return len(high) == partitions and high == stable

    def read_committed(self, topic: str, partitions: Iterable[int]) -> list[tuple[int, bytes]]:
        """Return the partition and value of each record that a read_committed consumer gets now."""
        left, records = set(partitions), []
        settings = {
            "bootstrap.servers": ",".join(node.address for node in self._running),
            "group.id": "observer",
            "isolation.level": "read_committed",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "auto.offset.reset": "error",
            "fetch.wait.max.ms": 10,
        }
        deadline = time.monotonic() + TIMEOUT_S
        with closing(Consumer(settings)) as consumer:
            # Without metadata, the first fetch is put off by half a second.
            consumer.list_topics(topic, TIMEOUT_S)
            consumer.assign([TopicPartition(topic, index, 0) for index in left])
            while left:
                assert time.monotonic() < deadline, f"{topic}: the end of the partitions {left} was not reached"
                message: Any = consumer.poll(1)
                if message is not None and message.error() is None:
                    records.append((message.partition(), message.value()))
                elif message is not None and message.error().code() == KafkaError._PARTITION_EOF:
                    left.discard(message.partition())
        return records

    def offsets(self, groups: Sequence[str], topic: str, partition: int = 0) -> list[int]:
        """Return each group's committed offset of a partition, or 0, once none is pending."""
        found: dict[str, int] = {}
        topics = [{"name": topic, "partition_indexes": [partition]}]

        def stable() -> bool:
            wanted = [{"group_id": group, "topics": topics} for group in groups]
            for node in self._running:
                for group in self._ask(node, "OffsetFetch", 8, groups=wanted, require_stable=True)["groups"]:
                    row = None if group["error_code"] else group["topics"][0]["partitions"][0]
                    if row is not None and not row["error_code"]:
                        found[group["group_id"]] = max(0, row["committed_offset"])
            return len(found) == len(groups)

        wait_until(stable, TIMEOUT_S, "no offset is pending")
        return [found[group] for group in groups]


class SharedCluster:
    """The cluster of a test module, with these topics and partition counts. It runs until a test needs another."""

    def __init__(self, folders: pytest.TempPathFactory, topics: Mapping[str, int]) -> None:
        self._folders = folders
        self._topics = topics
        self._cluster: Cluster | None = None

    def get(self, kind: str, size: int = 1) -> Observer:
        if kind == APACHE and (reason := why_no_apache()):
            pytest.skip(reason)
        cluster = self._cluster
        if cluster is None or cluster.kind != kind or [node.process.alive for node in cluster.nodes] != [True] * size:
            self.close()
            cluster = self._cluster = Cluster(kind, self._folders.mktemp(kind), size, TRANSACTION_SETTINGS)
            cluster.start()
            cluster.serving()
            for topic, partitions in self._topics.items():
                Observer(cluster).create_topic(topic, partitions)
            Observer(cluster).create_internal_topics()
        return Observer(cluster)

    def close(self) -> None:
        if self._cluster is not None:
            self._cluster.close()
