"""The load of services that send one event per request, and the memory that their producers cost the broker.

Each producer is a separate idempotent franz-go client with ``acks=all``. It sends one 200-byte record to a random
partition and waits for the response. Each consumer reads the whole topic. The rates count produced records.

The end-to-end latency is the time that a record takes from a confluent-kafka producer to a consumer.

The memory is the growth of one broker's resident memory while many producers write five batches to each of 100
partitions.
"""

import json
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from typing import NamedTuple

from tests.support.kafka_wire import Wire

from benchmarks.comparison import Figures, Sample
from benchmarks.kafka.cluster import TIMEOUT, Bench, ClusterUnderTest
from benchmarks.programs import program
from quorate.servers.kafka.protocol.batches import NO_PRODUCER, Record, build

NARROW, WIDE = 12, 1500
"""The partition counts of the two topics."""
CACHED_BATCHES = 5
"""The number of batches that a broker remembers for each producer and partition."""
_STATE_PARTITIONS = 100


class Load(NamedTuple):
    name: str
    producers: int = 64
    consumers: int = 0
    transactions: bool = False
    partitions: int = NARROW


WRITE = Load("64 producers")
READ = Load("64 producers, 2 consumers", consumers=2)
TRANSACTIONS = Load("16 producers, one transaction per record", 16, transactions=True)


def small(bench: Bench) -> Iterator[Sample]:
    """Measure CPU time, throughput and latency with one 200-byte record per request."""
    yield from _compare(
        bench, [Load("one record at a time", 1), WRITE, READ, TRANSACTIONS], {READ: 0.4, TRANSACTIONS: 0.25}
    )
    partitions = bench.comparison.size(WIDE)
    wide = Load(f"{READ.name}, {partitions:,} partitions", consumers=2, partitions=partitions)
    yield from _compare(bench, [wide], {wide: 0.05})


def _compare(bench: Bench, loads: list[Load], warm_up_shares: dict[Load, float]) -> Iterator[Sample]:
    """Measure loads that have the same number of partitions."""
    with ExitStack() as stack:
        topics = {kind: stack.enter_context(one.topic(loads[0].partitions)) for kind, one in bench.shared.items()}

        def run(kind: str, load: Load) -> Figures:
            return measure(bench.shared[kind], topics[kind], load, bench.comparison.seconds)

        for load, share in warm_up_shares.items():
            bench.warm_up(partial(run, load=load), share)
        for load in loads:
            for kind in bench.comparison.schedule():
                yield Sample(kind, run(kind, load), load.name)


def measure(target: ClusterUnderTest, topic: str, load: Load, seconds: float) -> Figures:
    flags = {
        "bootstrap": target.cluster.bootstrap,
        "topic": topic,
        "partitions": load.partitions,
        "producers": load.producers,
        "consumers": load.consumers,
        "transactions": load.transactions,
        "seconds": seconds,
    }
    command = [program("kafka-load"), *(f"-{name}={value}" for name, value in flags.items())]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as generator:
        assert generator.stdout is not None
        try:
            generator.stdout.readline()
            cpu = target.stopwatch()
            line = generator.stdout.readline()
            used = cpu()
        finally:
            generator.kill()
    if not line:
        raise RuntimeError(f"{load.name}: the generator exited without a result")
    result = json.loads(line)
    records = result["records"]
    if result["failed"] or result["consumed"] < 0.9 * records * load.consumers:
        print(f"# {load.name}: records failed, or the consumers fell behind: {result}", file=sys.stderr)
    return {
        "per_second": records / result["seconds"],
        "per_cpu": records / used,
        "p50_ms": result["p50_ms"],
        "p99_ms": result["p99_ms"],
    }


def latency(bench: Bench) -> Iterator[Sample]:
    """Measure the end-to-end latency from producer to consumer, one record at a time."""

    def run(kind: str) -> Figures:
        target = bench.shared[kind]
        # On a new topic, the consumer cannot mistake an old record for the expected one.
        with target.topic(1) as topic:
            return target.worker("trip", topic, int(200 * bench.comparison.seconds), "100", "all")

    bench.warm_up(run, 0.05)
    for kind in bench.comparison.schedule():
        yield Sample(kind, run(kind), "one record at a time, acks=all")


def producers(bench: Bench) -> Iterator[Sample]:
    """Measure the resident memory per idempotent producer and partition, on a new cluster of one broker.

    Apache Kafka is left out, because its heap has a fixed size.
    """
    count = bench.comparison.size(400)
    with bench.fresh(bench.comparison.ours, 1) as targets:
        for kind, target in targets.items():
            topic = target.create(_STATE_PARTITIONS)
            with target.connect() as wire:
                for _ in range(count):  # This fills the buffers and caches, which do not depend on the producers.
                    _write_everywhere(wire, topic, NO_PRODUCER, -1)
                before = target.memory()
                for sequence in range(CACHED_BATCHES):
                    for producer in range(count):
                        _write_everywhere(wire, topic, producer, sequence)
            used = (target.memory() - before) * (1 << 20) / (count * _STATE_PARTITIONS)
            yield Sample(kind, {"bytes per idempotent producer and partition": used})


def _write_everywhere(wire: Wire, topic: str, producer: int, sequence: int) -> None:
    """Write one record to every partition."""
    record = Record(None, b"x", time.time_ns() // 1_000_000)
    batch = build([record], producer_id=producer, producer_epoch=min(producer, 0), base_sequence=sequence)
    data = [{"index": number, "records": batch} for number in range(_STATE_PARTITIONS)]
    topics = [{"name": topic, "partition_data": data}]
    response = wire.request("Produce", 9, transactional_id=None, acks=-1, timeout_ms=TIMEOUT * 1000, topic_data=topics)
    if errors := {row["error_code"] for row in response["responses"][0]["partition_responses"]} - {0}:
        raise RuntimeError(f"Produce failed with the error codes {errors}")
