"""Producers and consumers of large batches, with Kafka's own tools and with confluent-kafka.

The rates count records. Batches have up to 64 KiB, and the CPU time for producing is counted until all replicas have
the records. The kernel spends much of that time allocating memory for the page cache, which is slow on a virtual
machine.

confluent-kafka consumes with ``fetch.queue.backoff.ms=10``. Otherwise it stops fetching for a second whenever its queue
is full, with either server (lab/upstream/librdkafka_fetch_backoff.sh).
"""

import re
import sys
from collections.abc import Iterator
from typing import NamedTuple

from tests.support.kafka import Tools

from benchmarks.comparison import Figures, Sample
from benchmarks.kafka.cluster import TIMEOUT, Bench, ClusterUnderTest

_FIRST_LOAD_BYTES = 20_000_000
"""The size of a client's first run of a load. Its rate determines the record count of the next run."""


class Load(NamedTuple):
    size: int
    partitions: int
    acks: str

    @property
    def name(self) -> str:
        return f"{self.size:,} B, {self.partitions} partition{'s' * (self.partitions > 1)}, acks={self.acks}"


LOADS = [Load(size, *rest) for size in (100, 1024) for rest in ((1, "1"), (12, "all"))]


class JavaClient:
    """ProducerPerformance and ConsumerPerformance."""

    name = "Java"

    def __init__(self, tools: Tools) -> None:
        self._tools = tools

    def produce(self, target: ClusterUnderTest, topic: str, count: int, load: Load) -> Figures:
        """The figure ``records`` is the number of acknowledged records, because the tool continues after errors."""
        servers = f"bootstrap.servers={target.cluster.bootstrap}"
        settings = ("--command-property", servers, f"acks={load.acks}", "linger.ms=5", "batch.size=65536")
        work = ("--topic", topic, "--num-records", str(count), "--record-size", str(load.size), "--throughput", "-1")
        output = self._tools.run("org.apache.kafka.tools.ProducerPerformance", *work, *settings)
        total = output.splitlines()[-1]
        rate = re.search(r"(\d+) records sent, ([\d.]+) records/sec", total)
        percentiles = {name: float(value) for value, name in re.findall(r"(\d+) ms (\d+)th", total)}
        assert rate is not None, output
        return {
            "records": int(rate[1]),
            "per_second": float(rate[2]),
            "p50_ms": percentiles["50"],
            "p99_ms": percentiles["99"],
        }

    def consume(self, target: ClusterUnderTest, topic: str, count: int) -> Figures:
        servers = ("--bootstrap-server", target.cluster.bootstrap)
        work = ("--topic", topic, "--num-records", str(count), "--timeout", str(TIMEOUT * 1000))
        lines = self._tools.run("org.apache.kafka.tools.ConsumerPerformance", *servers, *work).splitlines()
        head = next(line for line in lines if line.startswith("start.time"))
        figures = dict(zip(head.split(", "), lines[-1].split(", "), strict=True))
        if int(figures["data.consumed.in.nMsg"]) < count:
            raise RuntimeError(f"ConsumerPerformance read fewer than {count} records: {lines}")
        return {"per_second": float(figures["fetch.nMsg.sec"])}


class ConfluentClient:
    """confluent-kafka, which uses librdkafka."""

    name = "confluent-kafka"

    def produce(self, target: ClusterUnderTest, topic: str, count: int, load: Load) -> Figures:
        return {"records": count, **target.worker("produce", topic, count, str(load.size), load.acks)}

    def consume(self, target: ClusterUnderTest, topic: str, count: int) -> Figures:
        return target.worker("consume", topic, count)


def measure(
    target: ClusterUnderTest, client: JavaClient | ConfluentClient, load: Load, seconds: float
) -> tuple[Figures, Figures]:
    """Produce for about ``seconds`` to a new topic, and consume it. Return the figures of both."""
    rate = target.rates.get((client.name, load))
    count = max(1000, int(_FIRST_LOAD_BYTES / load.size if rate is None else rate * seconds))
    with target.topic(load.partitions) as topic:
        cpu = target.stopwatch()
        produced = client.produce(target, topic, count, load)
        acknowledged = int(produced.pop("records"))
        target.wait_replicated(topic, load.partitions, acknowledged)
        produced["per_cpu"] = acknowledged / cpu()
        if acknowledged < count:
            print(f"# {load.name}: {acknowledged} of {count} records were acknowledged", file=sys.stderr)
        cpu = target.stopwatch()
        consumed = client.consume(target, topic, acknowledged)
        consumed["per_cpu"] = acknowledged / cpu()
    target.rates[client.name, load] = produced["per_second"]
    return produced, consumed


def large(bench: Bench) -> Iterator[Sample]:
    """Measure throughput, latency, CPU time and memory."""
    targets, seconds = bench.shared, bench.comparison.seconds
    cases = [(load, client) for load in LOADS for client in (JavaClient(bench.tools), ConfluentClient())]
    cases = cases[-2:] if bench.comparison.quick else cases
    bench.warm_up(lambda kind: [measure(targets[kind], client, load, seconds) for load, client in cases], 0.2)
    for load, client in cases:
        for kind in bench.comparison.schedule():
            produced, consumed = measure(targets[kind], client, load, seconds)
            yield Sample(kind, produced, f"{load.name}: {client.name} producer")
            yield Sample(kind, consumed, f"{load.name}: {client.name} consumer")
    for kind, target in targets.items():
        yield Sample(kind, {"memory after the loads (MiB, largest node)": target.memory()})
