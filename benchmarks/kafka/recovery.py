"""The benchmark section that measures a broker's start after kill -9, with logs of many one-record batches.

One broker has 12 partitions, which hold batches from 64 idempotent producers. The broker writes a checkpoint between
the two starts, so the second shows the best case. The benchmark does not cover a crash that leaves as much work as
``quorate.log.recovery.max.bytes`` allows. Apache Kafka is not measured.
"""

import os
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from struct import Struct

from tests.support.processes import wait_until

from benchmarks.comparison import Sample
from benchmarks.kafka.cluster import TIMEOUT, Bench, ClusterUnderTest
from quorate.servers.kafka.log.file_names import LOG, path_of
from quorate.servers.kafka.protocol.batches import CRC_FROM, Record, build
from quorate.servers.kafka.protocol.checksum import crc32c

_PARTITIONS = 12
_PRODUCERS = 64
_BATCHES = 2_400_000
_RUN_SECONDS = 8
"""The least time between the two crashes. It includes one pass of Quorate's checkpointer."""
_PRODUCER_AT = 43
_PRODUCER = Struct(">qhi")
"""The producer id, producer epoch and base sequence in a batch header."""


def recovery(bench: Bench) -> Iterator[Sample]:
    """Measure the CPU time of a whole start after kill -9, once for each build, on a new broker.

    The batches are put into the files of a stopped broker, because producing them would take minutes. The first start
    must therefore read them all. The second start follows a crash of a broker that has run with them.
    """
    count = bench.comparison.size(_BATCHES) // _PARTITIONS
    name = f"start after kill -9 with {count * _PARTITIONS:,} batches"
    segment = _segment(count)
    with bench.fresh(bench.comparison.ours, 1) as targets:
        topics = {kind: target.create(_PARTITIONS) for kind, target in targets.items()}
        for kind, target in targets.items():
            node = target.first
            paths = [node.folder / "data" / path_of(f"{topics[kind]}-{n}", 0, LOG) for n in range(_PARTITIONS)]
            # A broker serves a new log before it has created the files.
            wait_until(partial(_exist, paths), TIMEOUT, "the segments exist")
            node.kill()
            for path in paths:
                path.write_bytes(segment)
            os.sync()
            yield Sample(kind, {f"{name}, all unchecked (CPU s)": _start(target, topics[kind], count)})
        time.sleep(_RUN_SECONDS)
        for kind, target in targets.items():
            target.first.kill()
            yield Sample(kind, {f"{name}, from a checkpoint (CPU s)": _start(target, topics[kind], count)})


def _exist(paths: list[Path]) -> bool:
    return all(path.exists() for path in paths)


def _segment(count: int) -> bytearray:
    """Return ``count`` batches of one 200-byte record, from idempotent producers that take turns."""
    batch = bytearray(build([Record(None, b"x" * 200, time.time_ns() // 1_000_000)], leader_epoch=0))
    segment = bytearray()
    for offset in range(count):
        batch[:8] = offset.to_bytes(8)
        _PRODUCER.pack_into(batch, _PRODUCER_AT, offset % _PRODUCERS, 0, offset // _PRODUCERS)
        batch[CRC_FROM - 4 : CRC_FROM] = crc32c(batch[CRC_FROM:]).to_bytes(4)
        segment += batch
    return segment


def _start(target: ClusterUnderTest, name: str, count: int) -> float:
    """Start the broker, and return its CPU seconds until each partition serves ``count`` records."""
    node = target.first
    node.start()
    topics = [{"name": name, "partitions": [{"partition_index": n, "timestamp": -1} for n in range(_PARTITIONS)]}]

    def is_complete() -> bool:
        if not node.process.alive:
            raise RuntimeError(f"the broker has exited: {node.log()[-3000:]}")
        try:
            with target.connect() as wire:
                (topic,) = wire.request("ListOffsets", 5, replica_id=-1, topics=topics)["topics"]
        except OSError:
            return False
        return all(row["offset"] == count for row in topic["partitions"])

    wait_until(is_complete, TIMEOUT, "the broker serves all records")
    return target.cpu()[0]
