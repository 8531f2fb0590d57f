"""Members of one consumer group, each of another library and with a life of its own: it reads, commits, and tells what it has got."""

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

JAVA_ROUND_ROBIN = "org.apache.kafka.clients.consumer.RoundRobinAssignor"


def place_of(message: confluent_kafka.Message) -> tuple[int, int]:
    """Partition and offset."""
    partition, offset = message.partition(), message.offset()
    assert partition is not None
    assert offset is not None
    return partition, offset


class Member:
    """``assigned``: partitions, as the library says; ``read``: (partition, offset) of every record, in the order in which they came. ``stop`` leaves the group."""

    name = ""

    def __init__(self, bootstrap: str, group: str, topic: str) -> None:
        self.bootstrap = bootstrap
        self.group = group
        self.topic = topic
        self.assigned: set[int] = set()
        self.read: list[tuple[int, int]] = []
        self.failed: BaseException | None = None
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._live, daemon=True)
        self._thread.start()

    def _live(self) -> None:
        try:
            self.run()
        except BaseException as error:
            self.failed = error

    def run(self) -> None:
        raise NotImplementedError

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join(30)
        assert self.failed is None, (self.name, self.failed)
        assert not self._thread.is_alive(), self.name


class Confluent(Member):
    name = "confluent-kafka"
    protocol: ClassVar = {"partition.assignment.strategy": "roundrobin"}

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
                        self.read.append(place_of(message))
                self.assigned = {place.partition for place in consumer.assignment()}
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
            partition_assignment_strategy=[RoundRobinPartitionAssignor],
        )
        try:
            while not self._stopping.is_set():
                for place, found in consumer.poll(100).items():
                    self.read += [(place.partition, record.offset) for record in found]
                self.assigned = {place.partition for place in consumer.assignment()}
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
            partition_assignment_strategy=[AiokafkaRoundRobin],
        )
        await consumer.start()
        try:
            while not self._stopping.is_set():
                for place, found in (await consumer.getmany(timeout_ms=100)).items():
                    self.read += [(place.partition, record.offset) for record in found]
                self.assigned = {place.partition for place in consumer.assignment()}
        finally:
            await consumer.stop()


class Java(Member):
    """Kafka's VerifiableConsumer, which prints what happens as JSON."""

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
                    self._take(json.loads(line))
            finally:
                self._stopping.set()
                watcher.join()

    def _take(self, event: dict[str, Any]) -> None:
        places = event.get("partitions", [])
        if event["name"] == "partitions_assigned":
            self.assigned |= {place["partition"] for place in places}
        elif event["name"] == "partitions_revoked":
            self.assigned -= {place["partition"] for place in places}
        elif event["name"] == "records_consumed":
            for place in places:
                offsets = range(place["minOffset"], place["maxOffset"] + 1)
                self.read += [(place["partition"], offset) for offset in offsets]


MEMBERS: tuple[Callable[[str, str, str], Member], ...] = (Confluent, KafkaPython, Aiokafka, Java)


class AssignedConfluent(Confluent):
    """By the protocol in which the coordinator assigns (KIP-848)."""

    protocol: ClassVar = {"group.protocol": "consumer"}


class AssignedJava(Java):
    protocol = ("--group-protocol", "consumer")
