"""Clients that load a Kafka cluster under faults, and record a history for the Kafka checker."""

import contextlib
import json
import signal
import subprocess
import sys
import threading
import time
import traceback
import warnings
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Any

import confluent_kafka
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.support.kafka import Cluster, java
from tests.support.kafka_wire import Wire
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from lab.checkers import kafka as checker
from lab.checkers.history import History

SEND_INTERVAL = 0.01
"""The seconds between two records of a producer."""
STUCK_S = 90
"""Seconds after which a client counts as stuck. They expire in a passing test if librdkafka deadlocks."""
BATCH = 500
GROUP = "chaos"


def partition_name(topic: str | None, partition: int | None) -> str:
    return f"{topic}-{partition}"


def make_topic(cluster: Cluster, name: str, partitions: int) -> None:
    """Create a topic with three replicas and ``min.insync.replicas=2``."""
    new = NewTopic(name, partitions, 3, config={"min.insync.replicas": "2"})
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    admin.create_topics([new], operation_timeout=TIMEOUT_S)[name].result(TIMEOUT_S)
    cluster.wait_for_topic(name)


class Client(threading.Thread):
    """A client thread that runs until ``ending`` is set. ``finish`` re-raises its exception."""

    def __init__(self, name: str) -> None:
        super().__init__(name=name, daemon=True)  # A stuck client must not keep pytest from exiting.
        self.ending = threading.Event()
        self._error: BaseException | None = None

    def run(self) -> None:
        try:
            self.work()
        except BaseException as error:
            self._error = error

    def work(self) -> None:
        raise NotImplementedError

    def finish(self) -> None:
        self.ending.set()
        self.join(STUCK_S)
        if self.is_alive():
            place = traceback.extract_stack(sys._current_frames()[self.ident or 0])[-1]
            where = f"{Path(place.filename).name}:{place.lineno}"
            self.report_stuck(f"{self.name} is still in `{place.line}` ({where}) after {STUCK_S} s")
        if self._error is not None:
            raise self._error

    def report_stuck(self, message: str) -> None:
        raise AssertionError(message)


class ConsumerClient(Client):
    """A client with a librdkafka consumer. It tells a deadlock in the library from a wait for a broker.

    The main thread of librdkafka can deadlock, with any broker (confluentinc/librdkafka#5476), and ``close`` then never
    returns. That thread also emits the statistics, and continues to do so while it waits for a broker.
    """

    def __init__(self, name: str, settings: dict[str, Any]) -> None:
        super().__init__(name)
        self._responsive = False
        """Whether statistics have arrived since ``ending`` was set."""
        self._consumer = confluent_kafka.Consumer(
            {**settings, "statistics.interval.ms": 1000, "stats_cb": self._on_statistics}
        )

    def _on_statistics(self, statistics: str) -> None:
        self._responsive = self.ending.is_set()

    def report_stuck(self, message: str) -> None:
        if self._responsive:
            raise AssertionError(f"{message}, and the main thread of librdkafka is running")
        warnings.warn(f"{message}, because the main thread of librdkafka is deadlocked", stacklevel=1)


class Writer(Client):
    """An idempotent librdkafka producer that sends numbered messages to all partitions in turn."""

    def __init__(self, name: str, bootstrap: str, topic: str, partitions: int, history: History) -> None:
        super().__init__(name)
        self._settings = {
            "bootstrap.servers": bootstrap,
            "enable.idempotence": True,
            "linger.ms": 2,
            "socket.timeout.ms": 5000,
            "reconnect.backoff.max.ms": 500,
        }
        self._topic = topic
        self._partitions = partitions
        self._history = history

    def work(self) -> None:
        number, incarnation = 0, 0
        while not self.ending.is_set():
            # A fatal error ends a producer and its ordering guarantee, so the next producer gets a new name.
            incarnation += 1
            producer = confluent_kafka.Producer(self._settings)
            fatal = False
            while not fatal and not self.ending.is_set():
                number += 1
                try:
                    self._send(producer, f"{self.name}.{incarnation}", number)
                except confluent_kafka.KafkaException as error:
                    if not error.args[0].fatal():
                        raise
                    fatal = True
                producer.poll(SEND_INTERVAL)
            assert producer.flush(TIMEOUT_S) == 0 or fatal

    def _send(self, producer: confluent_kafka.Producer, process: str, number: int) -> None:
        partition = number % self._partitions
        value = f"{self.name}:{number}"
        operation = self._history.invoke(process, "send", partition_name(self._topic, partition), value)

        def done(error: Any, message: Any) -> None:
            # A failed send may still have been written.
            self._history.end(operation, "ok" if error is None else "unknown", None if error else message.offset())

        producer.produce(self._topic, value, partition=partition, on_delivery=done)


class Reader(ConsumerClient):
    """A consumer that reads all partitions from the beginning, with manual assignment."""

    def __init__(self, name: str, bootstrap: str, topic: str, partitions: int, history: History) -> None:
        settings = {"bootstrap.servers": bootstrap, "group.id": name, "enable.auto.commit": False}
        # An out-of-range offset must be an error instead of a reset.
        super().__init__(name, {**settings, "auto.offset.reset": "error"})
        self._places = [TopicPartition(topic, partition, 0) for partition in range(partitions)]
        self._history = history

    def work(self) -> None:
        self.assign()
        try:
            while not self.ending.is_set():
                self.poll()
        finally:
            self._consumer.close()

    def assign(self) -> None:
        names = {partition_name(place.topic, place.partition): 0 for place in self._places}
        self._history.end(self._history.invoke(self.name, "assign", None, names), "ok")
        self._consumer.assign(self._places)

    def poll(self) -> None:
        operation = self._history.invoke(self.name, "poll")
        found: dict[str, list[list[Any]]] = {}
        self._take(found)
        self._history.end(operation, "ok", found)

    def read_to_the_end(self) -> None:
        """Record one poll that reads up to the current end offsets. Call this instead of starting the thread."""
        self.assign()
        operation = self._history.invoke(self.name, "poll", None, "end")
        ends = {}
        for place in self._places:
            _, end = self._consumer.get_watermark_offsets(place, TIMEOUT_S)
            ends[partition_name(place.topic, place.partition)] = end
        found: dict[str, list[list[Any]]] = {name: [] for name in ends}

        def complete() -> bool:
            self._take(found)
            return all(end == 0 or (found[name] and found[name][-1][0] >= end - 1) for name, end in ends.items())

        wait_until(complete, TIMEOUT_S, f"{self.name} reads up to {ends}")
        self._history.end(operation, "ok", found)
        self._consumer.close()

    def _take(self, found: dict[str, list[list[Any]]]) -> None:
        for message in self._consumer.consume(BATCH, 0.1):
            error = message.error()
            if error is None:
                name = partition_name(message.topic(), message.partition())
                found.setdefault(name, []).append([message.offset(), (message.value() or b"").decode()])
            else:
                assert error.code() != confluent_kafka.KafkaError._AUTO_OFFSET_RESET, error.str()


class Member(ConsumerClient):
    """A member of a consumer group that commits offsets. The group must get each acknowledged record at least once."""

    def __init__(self, name: str, bootstrap: str, topic: str, seen: set[str]) -> None:
        settings = {"bootstrap.servers": bootstrap, "group.id": GROUP, "auto.commit.interval.ms": 500}
        super().__init__(name, {**settings, "auto.offset.reset": "earliest", "session.timeout.ms": 6000})
        self._topic = topic
        self._seen = seen

    def work(self) -> None:
        self._consumer.subscribe([self._topic])
        while not self.ending.is_set():
            for message in self._consumer.consume(BATCH, 0.1):
                error = message.error()
                if error is None:
                    self._seen.add((message.value() or b"").decode())
                elif error.code() == confluent_kafka.KafkaError.NOT_COORDINATOR:
                    # librdkafka leaves the retry of this OffsetFetch to its caller (confluentinc/librdkafka#5586).
                    self._consumer.unsubscribe()
                    self._consumer.subscribe([self._topic])
        self._consumer.close()


class Load:
    """Producers, a consumer and a consumer group on one topic with three replicas."""

    def __init__(self, cluster: Cluster, topic: str = "load", partitions: int = 3) -> None:
        self.cluster = cluster
        self.topic = topic
        self.partitions = partitions
        self.history = History(model="kafka")
        make_topic(cluster, topic, partitions)
        own = (cluster.bootstrap, topic, partitions, self.history)
        self._seen: set[str] = set()
        self._writers: list[Client] = [Writer(f"w{number}", *own) for number in (1, 2)]
        self._others: list[Client] = [
            Reader("r1", *own),
            *(Member(f"m{n}", cluster.bootstrap, topic, self._seen) for n in (1, 2)),
        ]

    def __enter__(self) -> Load:
        for client in (*self._writers, *self._others):
            client.start()
        self.wait_for_write()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        running = [client for client in (*self._writers, *self._others) if not client.ending.is_set()]
        for client in running:
            client.ending.set()
        for client in running:
            client.join(TIMEOUT_S)

    def wait_for_write(self) -> float:
        """Wait until a write that starts after this call succeeds, and return the elapsed seconds."""
        return self.history.wait_ok_after("send", time.monotonic_ns(), TIMEOUT_S)

    def states(self) -> list[Any]:
        """Return each partition's state with the highest leader epoch. A partitioned node reports a stale state."""
        found: dict[int, Any] = {}
        for node in self.cluster.nodes:
            with contextlib.suppress(OSError), Wire(node.host, node.port, 1.0) as wire:
                (topic,) = wire.request("Metadata", 9, topics=[{"name": self.topic}])["topics"]
                for state in topic["partitions"]:
                    last = found.setdefault(state["partition_index"], state)
                    if state["leader_epoch"] >= last["leader_epoch"]:
                        found[state["partition_index"]] = state
        return [found[partition] for partition in sorted(found)]

    def leader(self) -> int:
        """Wait until the first partition has a leader, and return its broker ID."""
        seen: list[int] = []

        def led() -> bool:
            seen[:] = [state["leader_id"] for state in self.states()[:1]]
            return bool(seen) and seen[0] > 0

        wait_until(led, TIMEOUT_S, "a leader")
        return seen[0]

    def wait_in_sync(self) -> None:
        """Wait until all replicas are in sync."""

        def in_sync() -> bool:
            states = self.states()
            return len(states) == self.partitions and all(len(state["isr_nodes"]) == 3 for state in states)

        wait_until(in_sync, TIMEOUT_S, "all replicas are in sync")

    def verify(self) -> list[str]:
        """Stop all clients, read the whole topic once more, and return the violations."""
        for writer in self._writers:
            writer.finish()
        acknowledged = {operation.value for operation in self.history.ended("send", "ok")}
        wait_until(lambda: self._seen >= acknowledged, TIMEOUT_S, "the group has read what was acknowledged")
        for client in self._others:
            client.finish()
        Reader("last", self.cluster.bootstrap, self.topic, self.partitions, self.history).read_to_the_end()
        return checker.check(self.history)


class JavaLoad:
    """Kafka's VerifiableProducer on its own topic. VerifiableConsumer checks the acknowledged records at the end."""

    def __init__(self, load: Load, folder: Path) -> None:
        self._load = load
        self._topic = "java"
        self._out = folder / "verifiable-producer"
        make_topic(load.cluster, self._topic, 2)
        settings = folder / "producer.properties"
        settings.write_text("enable.idempotence=true\nretries=1000000\nrequest.timeout.ms=5000\n")
        command = java(
            "org.apache.kafka.tools.VerifiableProducer",
            *("--bootstrap-server", load.cluster.bootstrap, "--topic", self._topic, "--acks", "-1"),
            *("--throughput", "200", "--command-config", str(settings)),
        )
        with self._out.open("w") as out:
            self._process = subprocess.Popen(command, stdout=out, stderr=subprocess.STDOUT)
        wait_until(lambda: self.acknowledged() > 0, TIMEOUT_S, "the Java producer has an acknowledgement")

    def acknowledged(self) -> int:
        return self._out.read_text().count("producer_send_success")

    def close(self) -> None:
        if self._process.poll() is None:
            self._process.kill()
        self._process.wait()

    def verify(self) -> list[str]:
        self._process.send_signal(signal.SIGTERM)
        self._process.wait(TIMEOUT_S)
        sent = [line for line in _json_lines(self._out.read_text()) if line["name"].startswith("producer_send")]
        ends = [self._end(partition) for partition in range(2)]
        command = java(
            "org.apache.kafka.tools.VerifiableConsumer",
            *("--bootstrap-server", self._load.cluster.bootstrap, "--topic", self._topic, "--group-id", "verifiable"),
            *("--reset-policy", "earliest", "--verbose", "--max-messages", str(sum(ends))),
        )
        output = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False).stdout
        return checker.check(
            self._history(sent, [line for line in _json_lines(output) if line["name"] == "record_data"])
        )

    def _end(self, partition: int) -> int:
        consumer = confluent_kafka.Consumer({"bootstrap.servers": self._load.cluster.bootstrap, "group.id": "ends"})
        try:
            end: int = consumer.get_watermark_offsets(TopicPartition(self._topic, partition), TIMEOUT_S)[1]
            return end
        finally:
            consumer.close()

    def _history(self, sent: Sequence[dict[str, Any]], read: Sequence[dict[str, Any]]) -> History:
        """Build the history. An unacknowledged message has no known partition, so it may be in either one."""
        history = History(model="kafka")
        open_ones: list[tuple[Any, dict[str, Any]]] = []
        for line in sorted(sent, key=lambda line: int(line["value"])):
            succeeded = line["name"] == "producer_send_success"
            for partition in [line["partition"]] if succeeded else range(2):
                name = partition_name(self._topic, partition)
                open_ones.append((history.invoke("java", "send", name, line["value"]), line))
        for operation, line in open_ones:
            succeeded = line["name"] == "producer_send_success"
            offset = line["offset"] if succeeded else None
            history.end(operation, "ok" if succeeded else "unknown", offset)
        names = [partition_name(self._topic, partition) for partition in range(2)]
        history.end(history.invoke("verifiable", "assign", None, dict.fromkeys(names, 0)), "ok")
        poll = history.invoke("verifiable", "poll", None, "end")
        found: dict[str, list[list[Any]]] = {name: [] for name in names}
        for line in read:
            found[partition_name(self._topic, line["partition"])].append([line["offset"], line["value"]])
        history.end(poll, "ok", found)
        return history


def _json_lines(text: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in text.splitlines() if line.startswith("{") and line.endswith("}")]
