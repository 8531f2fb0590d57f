"""The growth of a Kafka cluster of three with the number of partitions, which all have a replica on every broker.

There are ten topics. Every write sends one record to each partition, from an idempotent producer.
"""

import time
from pathlib import Path
from typing import Any

from confluent_kafka import KafkaException, Producer
from confluent_kafka.admin import AdminClient
from tests.support.kafka import Node
from tests.support.processes import wait_until

from benchmarks.growth.kafka_cluster import create_topic, delete_topics, running
from benchmarks.growth.measurement import TIMEOUT_S, Measurement

UNIT = "partitions"
SIZES = (100, 1_000, 10_000)
_TOPICS = [f"topic-{number}" for number in range(10)]
_BACKGROUND_S = 3
_SETTINGS = dict.fromkeys(
    (
        "log.initial.task.delay.ms",
        "log.retention.check.interval.ms",
        "log.cleaner.backoff.ms",
        "log.flush.offset.checkpoint.interval.ms",
        "log.flush.start.offset.checkpoint.interval.ms",
        "replica.high.watermark.checkpoint.interval.ms",
        "producer.id.expiration.check.interval.ms",
    ),
    str(1000 * _BACKGROUND_S),
)
"""Every background job runs within the phase that waits for them."""
_POLL_S = 0.3


def measure(measurement: Measurement, folder: Path) -> None:
    count = measurement.size // len(_TOPICS)
    with running(measurement, folder, _SETTINGS) as cluster:
        client: dict[str, Any] = {"bootstrap.servers": cluster.bootstrap, "log_level": 0}

        def write() -> None:
            producer = Producer({**client, "enable.idempotence": True, "message.timeout.ms": 0})
            for topic in _TOPICS:
                for partition in range(count):
                    producer.produce(topic, bytes(200), partition=partition)
            if producer.flush(TIMEOUT_S):
                raise RuntimeError("some records were not acknowledged")

        def in_sync(*nodes: Node) -> None:
            """Wait until exactly these nodes are in every ISR. Each check asks for the metadata of all topics."""
            admin, wanted = AdminClient(client), {node.number for node in nodes}

            def condition() -> bool:
                time.sleep(_POLL_S * measurement.size / SIZES[-1])
                try:
                    topics = admin.list_topics(timeout=5).topics.values()
                except KafkaException:
                    return False
                states = [state for topic in topics for state in topic.partitions.values()]
                return sum(set(state.isrs) == wanted and state.leader >= 0 for state in states) == measurement.size

            wait_until(condition, TIMEOUT_S, f"every ISR is {wanted}")

        with measurement.phase("creating, with the first write"):
            for topic in _TOPICS:
                create_topic(cluster, topic, count)
            write()
        with measurement.phase("writing, and Metadata of all topics"):
            write()
            in_sync(*cluster.nodes)
        measurement.record_memory()
        with measurement.phase("background jobs"):
            time.sleep(_BACKGROUND_S)
        *others, victim = cluster.nodes
        with measurement.phase("failover"):
            victim.kill()
            in_sync(*others)
        with measurement.restarting(victim.process):
            in_sync(*cluster.nodes)
        with measurement.phase("deleting all"):
            delete_topics(cluster, _TOPICS)
            for node in cluster.nodes:
                data = node.folder / "data"
                wait_until(
                    lambda data=data: all(one.name.endswith("-delete") for one in data.glob("topic-[0-9]*")),  # type: ignore[misc]
                    TIMEOUT_S,
                    "the logs are deleted",
                )
