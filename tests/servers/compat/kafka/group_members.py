"""Consumer group members for several client libraries. Each consumes and commits in its own thread."""

import asyncio
import json
import subprocess
import threading
from collections.abc import Callable
from typing import Any, ClassVar

import aiokafka
import confluent_kafka
import kafka
from aiokafka.coordinator.assignors.roundrobin import RoundRobinPartitionAssignor as AiokafkaRoundRobin
from kafka.coordinator.assignors.roundrobin import RoundRobinPartitionAssignor
from tests.support.kafka import LIBRARY, TOOL_JAVA
from tests.support.limits import TIMEOUT_S

HEARTBEAT_MS = 300
"""A member learns of a rebalance from its next heartbeat."""
JAVA_ROUND_ROBIN = "org.apache.kafka.clients.consumer.RoundRobinAssignor"


def position_of(message: confluent_kafka.Message) -> tuple[int, int]:
    """Return the message's partition and offset."""
    partition, offset = message.partition(), message.offset()
    assert partition is not None
    assert offset is not None
    return partition, offset


class Member:
    """A consumer that stays in its group until ``stop`` is called.

    Attributes:
        assigned: The assigned partitions, as the library reports them.
        read: The (partition, offset) of every consumed record, in order of arrival.
    """

    name = ""

    def __init__(self, bootstrap: str, group: str, topic: str) -> None:
        self.bootstrap = bootstrap
        self.group = group
        self.topic = topic
        self.assigned: set[int] = set()
        self.read: list[tuple[int, int]] = []
        self.failed: BaseException | None = None
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run_guarded, daemon=True)
        self._thread.start()

    def _run_guarded(self) -> None:
        try:
            self.run()
        except BaseException as error:
            self.failed = error

    def run(self) -> None:
        raise NotImplementedError

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join(TIMEOUT_S)
        assert self.failed is None, (self.name, self.failed)
        assert not self._thread.is_alive(), self.name


class Confluent(Member):
    name = "confluent-kafka"
    protocol: ClassVar = {"partition.assignment.strategy": "roundrobin", "heartbeat.interval.ms": HEARTBEAT_MS}

    def run(self) -> None:
        consumer = confluent_kafka.Consumer(
            {
                "bootstrap.servers": self.bootstrap,
                "group.id": self.group,
                "auto.offset.reset": "earliest",
                "auto.commit.interval.ms": 200,
                **self.protocol,
            }
        )
        consumer.subscribe([self.topic])
        try:
            while not self._stopping.is_set():
                for message in consumer.consume(100, 0.1):
                    error = message.error()
                    assert error is None or error.retriable(), error
                    if error is None:
                        self.read.append(position_of(message))
                self.assigned = {tp.partition for tp in consumer.assignment()}
        finally:
            consumer.close()


class KafkaPython(Member):
    name = "kafka-python"

    def run(self) -> None:
        consumer = kafka.KafkaConsumer(
            self.topic,
            bootstrap_servers=self.bootstrap,
            group_id=self.group,
            auto_offset_reset="earliest",
            auto_commit_interval_ms=200,
            heartbeat_interval_ms=HEARTBEAT_MS,
            partition_assignment_strategy=[RoundRobinPartitionAssignor],
        )
        try:
            # Otherwise it can become the leader before it knows the partitions, and assign none.
            assert consumer.partitions_for_topic(self.topic)
            while not self._stopping.is_set():
                for tp, found in consumer.poll(100).items():
                    self.read += [(tp.partition, record.offset) for record in found]
                self.assigned = {tp.partition for tp in consumer.assignment()}
        finally:
            consumer.close()


class Aiokafka(Member):
    name = "aiokafka"

    def run(self) -> None:
        asyncio.run(self._consume())

    async def _consume(self) -> None:
        consumer = aiokafka.AIOKafkaConsumer(
            self.topic,
            bootstrap_servers=self.bootstrap,
            group_id=self.group,
            auto_offset_reset="earliest",
            auto_commit_interval_ms=200,
            heartbeat_interval_ms=HEARTBEAT_MS,
            partition_assignment_strategy=[AiokafkaRoundRobin],
        )
        await consumer.start()
        try:
            while not self._stopping.is_set():
                for tp, found in (await consumer.getmany(timeout_ms=100)).items():
                    self.read += [(tp.partition, record.offset) for record in found]
                self.assigned = {tp.partition for tp in consumer.assignment()}
        finally:
            await consumer.stop()


class Java(Member):
    """Kafka's VerifiableConsumer, which prints its events as JSON."""

    name = "java"
    protocol = ("--assignment-strategy", JAVA_ROUND_ROBIN)

    def run(self) -> None:
        command = [
            *("java", *TOOL_JAVA, "-cp", f"{LIBRARY}/*"),
            "org.apache.kafka.tools.VerifiableConsumer",
            *("--bootstrap-server", self.bootstrap, "--topic", self.topic, "--group-id", self.group),
            *("--reset-policy", "earliest", *self.protocol),
        ]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            assert process.stdout is not None

            def watch() -> None:
                self._stopping.wait()
                process.terminate()

            watcher = threading.Thread(target=watch)
            watcher.start()
            try:
                for line in process.stdout:
                    self._handle_event(json.loads(line))
            finally:
                self._stopping.set()
                watcher.join()

    def _handle_event(self, event: dict[str, Any]) -> None:
        tps = event.get("partitions", [])
        if event["name"] == "partitions_assigned":
            self.assigned |= {tp["partition"] for tp in tps}
        elif event["name"] == "partitions_revoked":
            self.assigned -= {tp["partition"] for tp in tps}
        elif event["name"] == "records_consumed":
            for tp in tps:
                offsets = range(tp["minOffset"], tp["maxOffset"] + 1)
                self.read += [(tp["partition"], offset) for offset in offsets]


MEMBERS: tuple[Callable[[str, str, str], Member], ...] = (Confluent, KafkaPython, Aiokafka, Java)


class Kip848Confluent(Confluent):
    """A member that uses the consumer protocol, in which the coordinator assigns partitions (KIP-848)."""

    protocol: ClassVar = {"group.protocol": "consumer"}


class Kip848Java(Java):
    protocol = ("--group-protocol", "consumer")
