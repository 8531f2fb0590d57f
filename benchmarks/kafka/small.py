"""The load of services that send one event per request, and the memory that their producers cost the broker.

The generator (goload/) is built from the modules pinned in goload/go.mod.
"""

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from tests.support.kafka import APACHE
from tests.support.kafka_wire import Wire
from tests.support.processes import ROOT

from benchmarks.kafka.parts import TIMEOUT, Clusters, ClusterUnderTest, Options, Sample, schedule
from quorate.kafka.protocol.batches import NO_PRODUCER, Record, build

GENERATOR = ROOT / "build" / "kafka-goload"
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


READ = Load("64 producers, 2 consumers", consumers=2)
TRANSACTIONS = Load("16 producers, one transaction per record", 16, transactions=True)
READ_WIDE = Load(f"64 producers, 2 consumers, {WIDE:,} partitions", consumers=2, partitions=WIDE)
NARROW_LOADS = (
    Load("one record at a time", 1),
    Load("64 producers"),
    READ,
    Load("64 producers, 8 consumers", consumers=8),
    TRANSACTIONS,
)


def small(targets: Clusters, options: Options) -> Iterator[Sample]:
    """Measure CPU time, throughput and latency with one 200-byte record per request.

    The wide topic is created last, so that its partitions cost the other loads nothing.
    """
    subprocess.run(["go", "build", "-o", GENERATOR, "."], cwd=Path(__file__).with_name("goload"), check=True)
    for partitions, loads, warm_up_shares in (
        (NARROW, NARROW_LOADS, {READ: 0.65, TRANSACTIONS: 0.35}),
        (WIDE, (READ_WIDE,), {READ_WIDE: 1 / 6}),
    ):
        for kind, target in targets.items():
            target.topic(f"small-{partitions}", partitions)
            for load, share in warm_up_shares.items():
                _measure(target, load, max(options.seconds, share * options.warm_up if kind == APACHE else 0))
        for load in loads:
            for _, kind in schedule(targets, options):
                yield Sample("small", load.name, kind, _measure(targets[kind], load, options.seconds))
    for target in targets.values():
        for partitions in (NARROW, WIDE):
            target.remove(f"small-{partitions}")


def _measure(target: ClusterUnderTest, load: Load, seconds: float) -> dict[str, float]:
    flags = {
        "bootstrap": target.cluster.bootstrap,
        "topic": f"small-{load.partitions}",
        "partitions": load.partitions,
        "producers": load.producers,
        "consumers": load.consumers,
        "transactions": load.transactions,
        "seconds": seconds,
    }
    command = [str(GENERATOR), *(f"-{name}={value}" for name, value in flags.items())]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as generator:
        assert generator.stdout is not None
        try:
            generator.stdout.readline()
            before = target.cpu()
            line = generator.stdout.readline()
            used = target.cpu() - before
        finally:
            generator.kill()
    if not line:
        raise RuntimeError(f"{load.name}: the generator exited without a result")
    result = json.loads(line)
    records = result["records"]
    if result["failed"] or result["consumed"] < 0.9 * records * load.consumers:
        print(f"# {load.name}: records failed, or the consumers fell behind: {result}", file=sys.stderr)
    return {
        "per_second": records / seconds,
        "cpu_us": used / records * 1e6,
        "per_cpu": records / used,
        "p50_ms": result["p50_ms"],
        "p99_ms": result["p99_ms"],
    }


def producers(targets: Clusters, options: Options) -> Iterator[Sample]:
    """Measure the resident memory per idempotent producer and partition, on a new cluster of one broker.

    Apache Kafka is left out, because its heap has a fixed size.
    """
    count = int(250 * options.seconds)
    for kind in targets:
        if kind == APACHE:
            continue
        with tempfile.TemporaryDirectory(prefix="quorate-kafka-") as folder:
            target = ClusterUnderTest(kind, Path(folder), options.baseline, size=1)
            with target.cluster, Wire("127.0.0.1", target.cluster.nodes[0].port, TIMEOUT) as wire:
                target.topic("state", _STATE_PARTITIONS)
                for _ in range(count):  # This fills the buffers and caches, which do not depend on the producers.
                    _write_everywhere(wire, NO_PRODUCER, -1)
                before = target.memory()
                used = []
                for sequence in range(CACHED_BATCHES):
                    for producer in range(count):
                        _write_everywhere(wire, producer, sequence)
                    used.append((target.memory() - before) * (1 << 20) / (count * _STATE_PARTITIONS))
        name = "bytes per idempotent producer and partition"
        figures = {f"{name}, after one batch": used[0], f"{name}, after {CACHED_BATCHES} batches": used[-1]}
        yield Sample("producers", "", kind, figures)


def _write_everywhere(wire: Wire, producer: int, sequence: int) -> None:
    """Write one record to every partition."""
    record = Record(None, b"x", time.time_ns() // 1_000_000)
    batch = build([record], producer_id=producer, producer_epoch=min(producer, 0), base_sequence=sequence)
    data = [{"index": number, "records": batch} for number in range(_STATE_PARTITIONS)]
    topics = [{"name": "state", "partition_data": data}]
    response = wire.request("Produce", 9, transactional_id=None, acks=-1, timeout_ms=TIMEOUT * 1000, topic_data=topics)
    if errors := {row["error_code"] for row in response["responses"][0]["partition_responses"]} - {0}:
        raise RuntimeError(f"Produce failed with the error codes {errors}")
