"""The start of a new cluster, and the failover of a partition leader."""

import time
from collections.abc import Iterator
from typing import Any

from confluent_kafka import Producer
from confluent_kafka.admin import PartitionMetadata
from tests.support.processes import wait_until

from benchmarks.comparison import Figures, Sample
from benchmarks.kafka.cluster import TIMEOUT, Bench, ClusterUnderTest


def start(bench: Bench) -> Iterator[Sample]:
    """Start three nodes, write a record with acks=all, kill the partition's leader, and write another.

    A restart would be unfair to Apache Kafka, whose brokers may have to wait until their old sessions expire.
    """
    bench.close()
    for kind in bench.comparison.schedule():
        started = time.perf_counter()
        with bench.fresh([kind], 3) as targets:
            figures = _measure(targets[kind], started)
        yield Sample(kind, figures)


def _measure(target: ClusterUnderTest, started: float) -> Figures:
    producer = Producer({**target.settings, "acks": "all", "linger.ms": 0})
    topic = target.create(1)

    def write() -> None:
        errors: list[Any] = []
        producer.produce(topic, b"x", partition=0, on_delivery=lambda error, _: errors.append(error))
        if producer.flush(TIMEOUT) or errors != [None]:
            raise RuntimeError(f"the record was not acknowledged: {errors}")

    def partition() -> PartitionMetadata:
        return target.admin.list_topics(topic, TIMEOUT).topics[topic].partitions[0]

    write()
    figures = {
        "start to the first acknowledged record (s)": time.perf_counter() - started,
        "memory at startup (MiB, largest node)": target.memory(),
    }
    wait_until(lambda: len(partition().isrs) == 3, TIMEOUT, "all replicas are in sync")
    leader = target.cluster.node(partition().leader)
    killed = time.perf_counter()
    leader.kill()
    write()
    return figures | {"kill -9 of the leader to the next acknowledged record (s)": time.perf_counter() - killed}
