"""Producers, consumers, transactions and an administrator work through a rolling restart of every node.

No client may report an error, lose a record or repeat one. Before the first restart, no node may log a warning.
Apache Kafka 4.4 does not pass: it refuses a topic that needs a broker whose controlled shutdown is in progress.
"""

import re
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic
from tests.support.kafka import OURS, Cluster, Node
from tests.support.kafka_wire import Wire
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

SETTINGS = {
    "broker.session.timeout.ms": "60000",
    "min.insync.replicas": "2",
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "3",
}
PARTITIONS = 3
ATTEMPT_S = 5
PAUSE_S = 0.05
"""The pause between two rounds of a client, which limits the CPU time of the test."""
STALLED = re.compile("no response within|session has expired|did not respond in time|the disk is slow")
DISCONNECTED = (KafkaError._TRANSPORT, KafkaError._TIMED_OUT, KafkaError._DESTROY_BROKER)
"""librdkafka does not retry an admin request whose connection closes, whatever the broker."""


class Load:
    """Four clients. Each method is one round of one client, and ``rounds`` counts them."""

    def __init__(self, cluster: Cluster) -> None:
        common: dict[str, Any] = {
            "bootstrap.servers": cluster.bootstrap,
            "log_level": 0,
            "reconnect.backoff.max.ms": 200,
        }
        self._admin = AdminClient(common)
        for name in ("plain", "atomic"):
            self._admin.create_topics([NewTopic(name, PARTITIONS, 3)])[name].result(TIMEOUT_S)
            cluster.wait_for_topic(name)
        self._producer = Producer({**common, "enable.idempotence": True})
        self._transactor = Producer({**common, "transactional.id": "load", "transaction.timeout.ms": 600_000})
        self._transactor.init_transactions(TIMEOUT_S)
        self.consumer = Consumer({**common, "group.id": "load", "auto.offset.reset": "earliest"})
        self.consumer.subscribe(["plain", "atomic"])
        self.rounds = dict.fromkeys((self.produce, self.transact, self.consume, self.administer), 0)
        self.written: dict[tuple[str, int], list[int]] = {}
        self.read: dict[tuple[str, int], dict[int | None, int]] = {}
        """The values by offset. A consumer may read an offset again after a rebalance."""
        self.stopped = threading.Event()

    def run(self, client: Callable[[int], None]) -> None:
        while not self.stopped.wait(PAUSE_S):
            client(self.rounds[client])
            self.rounds[client] += 1

    def _write(self, producer: Producer, topic: str, value: int) -> None:
        errors: list[object] = []
        for partition in range(PARTITIONS):
            producer.produce(topic, str(value), partition=partition, on_delivery=lambda error, _: errors.append(error))
            self.written.setdefault((topic, partition), []).append(value)
        producer.flush(TIMEOUT_S)
        assert errors == [None] * PARTITIONS

    def produce(self, number: int) -> None:
        self._write(self._producer, "plain", number)

    def transact(self, number: int) -> None:
        self._transactor.begin_transaction()
        self._write(self._transactor, "atomic", number)
        self._transactor.commit_transaction(TIMEOUT_S)

    def consume(self, _: int) -> None:
        for message in self.consumer.consume(1000, 0.05):
            assert message.error() is None, message.error()
            key = (message.topic() or "", message.partition() or 0)
            self.read.setdefault(key, {})[message.offset()] = int(message.value() or b"")

    def administer(self, number: int) -> None:
        """Create, grow or delete a topic that needs all three brokers."""
        name, admin = f"brief-{number // 3}", self._admin
        steps: tuple[tuple[Callable[..., Any], object, int], ...] = (
            (admin.create_topics, NewTopic(name, 2, 3), KafkaError.TOPIC_ALREADY_EXISTS),
            (admin.create_partitions, NewPartitions(name, 3), KafkaError.INVALID_PARTITIONS),
            (admin.delete_topics, name, KafkaError.UNKNOWN_TOPIC_OR_PART),
        )
        request, item, repeated = steps[number % 3]
        while not self.stopped.is_set():
            try:
                # librdkafka waits for the broker that the last Metadata named as the controller, even if it is down.
                admin.list_topics(timeout=ATTEMPT_S)
                request([item], request_timeout=ATTEMPT_S)[name].result(TIMEOUT_S)
            except KafkaException as error:
                if error.args[0].code() in DISCONNECTED:
                    continue
                # A request whose response was lost with its node is executed twice, as in Apache Kafka.
                if error.args[0].code() != repeated:
                    raise
            return


def wait_for_controller(node: Node) -> None:
    def responds() -> bool:
        with suppress(OSError), Wire(node.host, node.controller_port, 30) as wire:
            return bool(wire.request("ApiVersions", 2))
        return False

    wait_until(responds, TIMEOUT_S, f"controller {node.number} responds")


def fully_replicated(cluster: Cluster) -> bool:
    for node in cluster.nodes:
        with Wire(node.host, node.port, TIMEOUT_S) as wire:
            topics = wire.request("Metadata", 9, topics=None)["topics"]
        if any(len(row["isr_nodes"]) < 3 for topic in topics for row in topic["partitions"]):
            return False
    return True


def warnings(cluster: Cluster) -> list[str]:
    """Return the nodes' warnings and errors, except for the timeouts that a stalled test machine causes."""
    lines = [line for node in (*cluster.controllers, *cluster.nodes) for line in node.log().splitlines()]
    return [line for line in lines if re.search(r"\] (WARN|ERROR)|^Traceback", line) and not STALLED.search(line)]


@pytest.mark.timeout(900)
@pytest.mark.parametrize("controllers", [0, pytest.param(3, marks=pytest.mark.soak)], ids=["combined", "separate"])
def test_rolling_restart_is_invisible(tmp_path: Path, controllers: int) -> None:
    with Cluster(OURS, tmp_path, 3, SETTINGS, controllers=controllers) as cluster, ThreadPoolExecutor(4) as pool:
        load = Load(cluster)
        clients: list[Future[None]] = [pool.submit(load.run, client) for client in load.rounds]

        def progress(rounds: int) -> None:
            before = dict(load.rounds)

            def advanced() -> bool:
                for client in clients:
                    if client.done():
                        client.result()
                return all(load.rounds[client] >= count + rounds for client, count in before.items())

            wait_until(advanced, TIMEOUT_S, "every client makes progress")

        try:
            progress(30)
            assert warnings(cluster) == []
            for node in (*cluster.controllers, *cluster.nodes):
                for controller in cluster.controllers:
                    wait_for_controller(controller)
                assert node.stop() == 0
                progress(4)
                node.start()
                cluster.serving()
                wait_until(lambda: fully_replicated(cluster), TIMEOUT_S, "all replicas are in sync")
                progress(4)
        finally:
            load.stopped.set()
        for client in clients:
            client.result()

        def complete() -> bool:
            load.consume(0)
            return all(values[-1] in load.read.get(key, {}).values() for key, values in load.written.items())

        wait_until(complete, TIMEOUT_S, "the consumer has read everything")
        load.consumer.close()
        assert {key: list(found.values()) for key, found in load.read.items()} == load.written
