"""The long-life workload of Kafka: three nodes and confluent-kafka.

Requests that librdkafka cannot send (ListTransactions, DescribeProducers, a commit with its own retention time, a
member that never sends a heartbeat) go through kafka-python's protocol classes.
"""

import contextlib
import time
from collections import defaultdict
from collections.abc import Hashable
from typing import Any, NamedTuple

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewTopic
from tests.servers.faults.longlife.harness import TIMEOUT, Server, Workload
from tests.support.kafka import OURS, Cluster
from tests.support.kafka_observer import Observer
from tests.support.kafka_wire import Wire
from tests.support.processes import wait_until

_RETENTION_MS = 3000
_RETENTION_BYTES = 20_000
_TOMBSTONE_MS = 1500
_EXPIRATION_MS = 3000
"""The expiration time of producer IDs and transactional IDs."""
_SHORT_MS = 1000
"""The timeout of abandoned transactions and sessions, and the retention of short-lived offsets."""
SETTINGS = {
    "log.initial.task.delay.ms": 0,
    "log.roll.ms": 700,
    "log.retention.check.interval.ms": 500,
    "log.segment.delete.delay.ms": 200,
    "log.cleaner.backoff.ms": 500,
    "log.cleaner.min.cleanable.ratio": 0.01,
    "log.cleaner.delete.retention.ms": _TOMBSTONE_MS,
    "log.flush.offset.checkpoint.interval.ms": 1000,
    "log.flush.start.offset.checkpoint.interval.ms": 1000,
    "replica.high.watermark.checkpoint.interval.ms": 1000,
    "producer.id.expiration.ms": _EXPIRATION_MS,
    "producer.id.expiration.check.interval.ms": 500,
    "transactional.id.expiration.ms": _EXPIRATION_MS,
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": 250,
    "transaction.remove.expired.transaction.cleanup.interval.ms": 500,
    "transaction.state.log.num.partitions": 1,
    "offsets.topic.num.partitions": 1,
    "offsets.retention.minutes": 1,
    "offsets.retention.check.interval.ms": 500,
    "group.min.session.timeout.ms": _SHORT_MS,
    "metadata.log.max.record.bytes.between.snapshots": 1024,
    "internal.metadata.log.segment.bytes": 512,
    "controller.quorum.election.timeout.ms": 3000,
    "min.insync.replicas": 2,
    "auto.create.topics.enable": "false",
}
_TOPICS = {
    "by-time": {"retention.ms": str(_RETENTION_MS)},
    "by-size": {"retention.bytes": str(_RETENTION_BYTES)},
    "table": {"cleanup.policy": "compact"},
    "stream": {"retention.ms": str(_RETENTION_MS)},
}
_COMPACTED = ("table", "__consumer_offsets", "__transaction_state")
_COORDINATOR_ERRORS = (
    KafkaError.NOT_COORDINATOR,
    KafkaError.COORDINATOR_NOT_AVAILABLE,
    KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
    KafkaError._TRANSPORT,
)
_KEYS = 12
_VALUE_BYTES = 1000


class Record(NamedTuple):
    key: bytes | None
    value: bytes | None
    timestamp: int


class Kafka(Workload):
    JOBS = (
        *("segment roll", "segment removal", "retention by-time", "retention by-size", "topic removal"),
        *(f"{job} {topic}" for job in ("compaction", "tombstone removal") for topic in _COMPACTED),
        *("producer expiry", "transaction timeout", "transactional id expiry"),
        *("member expiry", "group expiry", "offset expiry", "classic consumer", "consumer consumer"),
        *("metadata snapshot", "metadata snapshot removal", "metadata roll", "metadata trimming"),
    )
    SLOW_JOBS = ("offset expiry by offsets.retention.minutes",)
    EXPECTED_AT_START = (
        "its session has expired",
        "this leader may have lost records; it compares logs",
        "after an incomplete write",
    )

    def start(self) -> None:
        settings = {name: str(value) for name, value in SETTINGS.items()}
        self.cluster = self.stack.enter_context(Cluster(OURS, self.folder, 3, settings))
        self.common: dict[str, Any] = {"bootstrap.servers": self.cluster.bootstrap, "log_level": 0}
        self.admin = AdminClient(self.common)
        topics = [NewTopic(name, 1, 3, config=config) for name, config in _TOPICS.items()]
        for created in self.admin.create_topics(topics).values():
            created.result(TIMEOUT)
        Observer(self.cluster).create_internal_topics()
        self.wires = {one.number: self.stack.enter_context(Wire(one.host, one.port)) for one in self.cluster.nodes}
        self.producer = Producer({**self.common, "enable.idempotence": True, "linger.ms": 0})
        self.reader = self._consumer("pipeline", {"enable.partition.eof": True, "fetch.wait.max.ms": 10})
        self.members = {kind: self._consumer(kind, {"group.protocol": kind}) for kind in ("classic", "consumer")}
        for member in self.members.values():
            member.subscribe(["stream"])
        self.transactional = self._transactional("pipeline", 60_000)
        self.logs: dict[str, dict[int, Record]] = {"by-time": {}, "by-size": {}}
        """The acknowledged records by offset, from the last known log start offset on."""
        self.table: dict[bytes, bytes] = {}
        """The committed contents of the compacted topic."""
        self.table_end = 0
        self.position = -1
        """The offset that the last committed transaction stored for the group "pipeline"."""
        self.seen: dict[str, dict[int, Record]] = {topic: {} for topic in _COMPACTED}
        self.deleted: dict[str, set[Hashable]] = {topic: set() for topic in _COMPACTED}
        """The names in keys whose tombstones the cleaner has yet to remove."""

    def servers(self) -> dict[str, Server]:
        return {
            f"kafka {one.number}": Server(one.process.pid, one.process.log, one.folder) for one in self.cluster.nodes
        }

    def _consumer(self, group: str, settings: dict[str, Any]) -> Consumer:
        own = {"group.id": group, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
        consumer = Consumer({**self.common, **own, **settings})
        self.stack.callback(consumer.close)
        return consumer

    def _transactional(self, name: str, timeout_ms: int) -> Producer:
        own = {"transactional.id": name, "transaction.timeout.ms": timeout_ms, "linger.ms": 0, "retry.backoff.ms": 10}
        producer = Producer({**self.common, **own})
        for topic in ("table", "stream"):
            producer.list_topics(topic, TIMEOUT)
        producer.init_transactions(TIMEOUT)
        return producer

    def round(self, number: int) -> None:
        self._produce(number)
        self._transact(number)
        self._consume()
        if number % 4 == 3:
            self.verify()
            self._abandon_transaction(number)
        if number % 4 == 1:
            self._abandon_groups(number)
            self._create_and_delete_topic(number)
        self._observe()

    # ---- Load

    def _produce(self, number: int) -> None:
        errors = []

        def acknowledged(error: KafkaError | None, message: Any) -> None:
            if error is not None:
                errors.append(error)
            elif message.topic() in self.logs:
                self.logs[message.topic()][message.offset()] = Record(None, message.value(), message.timestamp()[1])

        for topic in ("by-time", "by-size", "stream"):
            for index in range(3):
                value = (b"%d %d" % (number, index)).ljust(_VALUE_BYTES)
                self.producer.produce(topic, value, on_delivery=acknowledged)
        assert self.producer.flush(TIMEOUT) == 0
        assert not errors

    def _transact(self, number: int) -> None:
        """Overwrite one key, add one, delete one, and store an offset. Every fifth transaction is aborted."""
        value = b"%d" % number
        writes: dict[bytes, bytes | None] = {b"hot-%d" % (number % 3): value, b"new-%d" % number: value}
        writes |= dict.fromkeys([key for key in self.table if key.startswith(b"new-")][:-_KEYS])
        producer, offsets = self.transactional, []
        try:
            producer.begin_transaction()
            for key, written in writes.items():
                producer.produce("table", written, key, on_delivery=lambda _, sent: offsets.append(sent.offset()))
            position = [TopicPartition("stream", 0, number)]
            producer.send_offsets_to_transaction(position, self.reader.consumer_group_metadata(), TIMEOUT)
            producer.flush(TIMEOUT)
            if number % 5 == 4:
                producer.abort_transaction(TIMEOUT)
                return
            producer.commit_transaction(TIMEOUT)
        except KafkaException as error:
            # On a stalled machine this producer expires, too. Its transaction is then aborted.
            if error.args[0].code() not in (KafkaError.INVALID_PRODUCER_ID_MAPPING, KafkaError.UNKNOWN_PRODUCER_ID):
                raise
            self.transactional = self._transactional("pipeline", 60_000)
            return
        self.table = {key: kept for key, kept in (self.table | writes).items() if kept is not None}
        self.table_end = max(offset or 0 for offset in offsets) + 1
        self.position = number
        self.deleted["table"].update(key.decode() for key, written in writes.items() if written is None)

    def _consume(self) -> None:
        for kind, member in self.members.items():
            if [message for message in member.consume(100, 0) if not message.error()]:
                member.commit(asynchronous=False)
                self.jobs[f"{kind} consumer"] += 1

    def _abandon_transaction(self, number: int) -> None:
        name, began = f"abandoned-{number}", time.monotonic()
        producer = self._transactional(name, _SHORT_MS)
        producer.begin_transaction()
        producer.produce("table", b"never committed", b"hot-0")
        with contextlib.suppress(KafkaException):  # on a stalled machine the timeout comes first
            producer.flush(TIMEOUT)
        self.expect_expiry("transactional id expiry", name, began + _EXPIRATION_MS / 1000)
        state = self._transactions().get(name)
        if state is not None and state["transaction_state"] == "Ongoing":
            self.expect_expiry("transaction timeout", name, began + _SHORT_MS / 1000)
            if state["producer_id"] in self._producers():
                self.expect_expiry("producer expiry", state["producer_id"], began + _EXPIRATION_MS / 1000)

    def _abandon_groups(self, number: int) -> None:
        began = time.monotonic()
        wire = self.wires[self.wires[1].request("FindCoordinator", 2, key="any", key_type=0)["node_id"]]
        group = f"silent-{number}"
        timeouts = {"session_timeout_ms": _SHORT_MS, "rebalance_timeout_ms": _SHORT_MS}
        protocols = [{"name": "any", "metadata": b""}]
        joined = wire.request("JoinGroup", 3, group_id=group, protocol_type="test", protocols=protocols, **timeouts)
        assert joined["error_code"] == 0
        member = {"member_id": joined["member_id"], "generation_id": joined["generation_id"]}
        wire.request("SyncGroup", 2, group_id=group, assignments=[], **member)
        self.expect_expiry("member expiry", group, began + _SHORT_MS / 1000)
        self.expect_expiry("group expiry", group, began + _SHORT_MS / 1000)
        group = f"brief-{number}"
        topics = [{"name": "stream", "partitions": [{"partition_index": 0, "committed_offset": number}]}]
        committed = wire.request("OffsetCommit", 4, group_id=group, retention_time_ms=_SHORT_MS, topics=topics)
        assert committed["topics"][0]["partitions"][0]["error_code"] == 0
        self.expect_expiry("offset expiry", group, began + _SHORT_MS / 1000)
        if self.slow:
            group = f"minute-{number}"
            offsets = ConsumerGroupTopicPartitions(group, [TopicPartition("stream", 0, number)])
            self.admin.alter_consumer_group_offsets([offsets])[group].result(TIMEOUT)
            self.expect_expiry(self.SLOW_JOBS[0], group, began + 60)

    def _create_and_delete_topic(self, number: int) -> None:
        name = f"brief-{number}"
        self.admin.create_topics([NewTopic(name, 2, 3)])[name].result(TIMEOUT)
        if number > 4:
            name = f"brief-{number - 4}"
            self.expect_expiry("topic removal", name, time.monotonic())
            self.admin.delete_topics([name])[name].result(TIMEOUT)

    # ---- Effects of the jobs

    def _list(self, api: str, version: int, field: str) -> list[Any]:
        responses: list[Any] = []

        def loaded() -> bool:
            responses[:] = [wire.request(api, version) for wire in self.wires.values()]
            return all(response["error_code"] != KafkaError.COORDINATOR_LOAD_IN_PROGRESS for response in responses)

        wait_until(loaded, TIMEOUT, f"the coordinators respond to {api}")
        assert not any(response["error_code"] for response in responses), responses
        return [entry for response in responses for entry in response[field]]

    def _transactions(self) -> dict[str, Any]:
        return {entry["transactional_id"]: entry for entry in self._list("ListTransactions", 0, "transaction_states")}

    def _producers(self) -> set[int]:
        """Return the producer IDs that any replica of the compacted topic knows."""
        request = [{"name": "table", "partition_indexes": [0]}]
        responses = [wire.request("DescribeProducers", 0, topics=request) for wire in self.wires.values()]
        partitions = [response["topics"][0]["partitions"][0] for response in responses]
        return {entry["producer_id"] for partition in partitions for entry in partition["active_producers"]}

    def _observe(self) -> None:
        transactions = self._transactions()
        ongoing = [name for name, entry in transactions.items() if entry["transaction_state"] == "Ongoing"]
        self.observe_expiry("transaction timeout", ongoing)
        self.deleted["__transaction_state"].update(self.observe_expiry("transactional id expiry", transactions))
        self.observe_expiry("producer expiry", self._producers())
        groups = {entry["group_id"]: entry["group_state"] for entry in self._list("ListGroups", 4, "groups")}
        self.observe_expiry("member expiry", [name for name, state in groups.items() if state != "Empty"])
        for job in ("group expiry", "offset expiry", *self.SLOW_JOBS):
            self.deleted["__consumer_offsets"].update(self.observe_expiry(job, groups))
        folders = [path.name for node in self.cluster.nodes for path in (node.folder / "data").glob("brief-*")]
        self.observe_expiry("topic removal", {"-".join(name.split("-")[:2]) for name in folders})
        folder = self.cluster.nodes[0].folder
        self.observe_files("segment roll", "segment removal", folder, "data/by-time-0/*.log")
        self.observe_files("metadata snapshot", "metadata snapshot removal", folder, "metadata/**/snapshot-*")
        self.observe_files("metadata roll", "metadata trimming", folder, "metadata/**/journal/*")

    # ---- Model

    def _watermarks(self, topic: str) -> tuple[int, int]:
        """Return the log start offset and the last stable offset, or zeros while the partition has no leader."""
        with contextlib.suppress(KafkaException):
            return self.reader.get_watermark_offsets(TopicPartition(topic, 0), TIMEOUT)
        return 0, 0

    def _wait_until_stable(self, topic: str, end: int) -> None:
        wait_until(lambda: self._watermarks(topic)[1] >= end, TIMEOUT, f"{topic} is stable up to offset {end}")

    def _read(self) -> dict[str, dict[int, Record]]:
        """Return all committed records of the modelled and the internal topics, by offset."""
        found = defaultdict[str, dict[int, Record]](dict)
        unread = {*self.logs, *_COMPACTED}
        self.reader.assign([TopicPartition(topic, 0, OFFSET_BEGINNING) for topic in unread])
        while unread:
            message: Any = self.reader.poll(TIMEOUT)
            assert message is not None, f"the end of {unread} was not reached"
            if message.error():
                assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                unread.discard(message.topic())
            else:
                found[message.topic()][message.offset()] = Record(
                    message.key(), message.value(), message.timestamp()[1]
                )
        self.reader.unassign()
        return found

    def verify(self) -> None:
        ends = {topic: max(log, default=-1) + 1 for topic, log in self.logs.items()} | {"table": self.table_end}
        for topic, end in ends.items():
            self._wait_until_stable(topic, end)
        while True:
            began = time.monotonic()
            found = self._read()
            latest = {record.key: record.value for record in found["table"].values()}
            table = {key: value for key, value in latest.items() if value is not None}
            # Kafka promises tombstones and transaction markers only to a reader that is faster than this.
            if table == self.table or time.monotonic() - began < _TOMBSTONE_MS / 1000:
                break
        assert table == self.table
        for topic in self.logs:
            self._verify_retention(topic, found[topic])
        for topic in _COMPACTED:
            self._observe_compaction(topic, found[topic])
        assert self._committed_offset() == self.position

    def _committed_offset(self) -> int:
        """Return the offset of the group "pipeline".

        After a restart, librdkafka may send the request to the former coordinator, and it reports that broker's error.
        """
        found: list[TopicPartition] = []

        def fetched() -> bool:
            try:
                found.extend(self.reader.committed([TopicPartition("stream", 0)], TIMEOUT))
            except KafkaException as error:
                if error.args[0].code() not in _COORDINATOR_ERRORS:
                    raise
            return bool(found)

        wait_until(fetched, TIMEOUT, "the group's coordinator responds")
        return found[0].offset

    def _verify_retention(self, topic: str, found: dict[int, Record]) -> None:
        log = self.logs[topic]
        assert found.items() <= log.items(), f"{topic} has records that were not acknowledged, or were deleted before"
        start = self._watermarks(topic)[0]
        deleted = [log.pop(offset) for offset in list(log) if offset < start]
        assert log.keys() <= found.keys(), f"{topic} lacks offsets {sorted(log.keys() - found.keys())}"
        if not deleted:
            return
        self.jobs[f"retention {topic}"] += 1
        if topic == "by-time":
            assert deleted[-1].timestamp <= time.time() * 1000 - _RETENTION_MS, "records were deleted early"
        else:
            # A single-record batch is 70 bytes larger than its value.
            assert len(log) * (_VALUE_BYTES + 70) >= _RETENTION_BYTES, "too many records were deleted"

    def _observe_compaction(self, topic: str, found: dict[int, Record]) -> None:
        before, self.seen[topic] = self.seen[topic], found
        removed = [record for offset, record in before.items() if offset not in found]
        self.jobs[f"compaction {topic}"] += any(record.value is not None for record in removed)
        keys = b"\n".join(record.key or b"" for record in found.values())
        gone = {name for name in self.deleted[topic] if str(name).encode() not in keys}
        self.deleted[topic] -= gone
        self.jobs[f"tombstone removal {topic}"] += len(gone)

    def before_crash(self) -> None:
        for member in self.members.values():
            member.close()

    def restart(self) -> None:
        for node in self.cluster.nodes:
            node.kill()
        self.cluster.start()
        self.cluster.serving()
