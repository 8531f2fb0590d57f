"""The start of a new cluster, and the failover of a partition leader.

Both systems have their default broker session timeout. The client is confluent-kafka with its default retries. It looks
for a new leader about once a second, so the failover time comes in steps of a second.
"""

import time
from collections.abc import Iterator
from typing import Any

from confluent_kafka import Producer
from confluent_kafka.admin import PartitionMetadata
from tests.support.processes import wait_until

from benchmarks.comparison import Figures, Sample
from benchmarks.kafka import raw
from benchmarks.kafka.cluster import TIMEOUT, Bench, ClusterUnderTest
from quorate.servers.kafka.protocol import Api


def start(bench: Bench) -> Iterator[Sample]:
    """Start three nodes, write a record with acks=all, kill the partition's leader, and write another.

    That leader is always the active controller, which is the slower case. Left to chance, it would decide the result.
    A restart would be unfair to Apache Kafka, whose brokers may have to wait until their old sessions expire.
    """
    bench.close()
    for kind in bench.comparison.schedule():
        started = time.perf_counter()
        with bench.fresh([kind], 3) as targets:
            figures = _measure(targets[kind], started)
        yield Sample(kind, figures)


def _active_controller(target: ClusterUnderTest) -> int:
    topics = [{"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}]
    with target.connect() as wire:
        return int(raw.call(wire, Api.DESCRIBE_QUORUM, 0, topics=topics)["topics"][0]["partitions"][0]["leader_id"])


def _measure(target: ClusterUnderTest, started: float) -> Figures:
    producer = Producer({**target.settings, "acks": "all", "linger.ms": 0})
    topic = target.create(len(target.cluster.nodes))

    def partitions() -> list[PartitionMetadata]:
        return list(target.admin.list_topics(topic, TIMEOUT).topics[topic].partitions.values())

    def write(partition: int) -> None:
        errors: list[Any] = []
        producer.produce(topic, b"x", partition=partition, on_delivery=lambda error, _: errors.append(error))
        if producer.flush(TIMEOUT) or errors != [None]:
            raise RuntimeError(f"the record was not acknowledged: {errors}")

    write(0)
    figures = {
        "start to the first acknowledged record (s)": time.perf_counter() - started,
        "memory at startup (MiB, largest node)": target.memory(),
    }
    wait_until(lambda: all(len(each.isrs) == 3 for each in partitions()), TIMEOUT, "all replicas are in sync")
    controller = _active_controller(target)
    (partition,) = (each.id for each in partitions() if each.leader == controller)
    write(partition)
    killed = time.perf_counter()
    target.cluster.node(controller).kill()
    write(partition)
    return figures | {"kill -9 of the leader to the next acknowledged record (s)": time.perf_counter() - killed}
