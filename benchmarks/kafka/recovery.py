"""The benchmark part that measures a broker's start after kill -9, with logs of many one-record batches."""

import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from struct import Struct

from tests.support.kafka_wire import Wire
from tests.support.processes import wait_until

from benchmarks.kafka.parts import TIMEOUT, Clusters, ClusterUnderTest, Options, Sample
from quorate.kafka.log.file_names import LOG, path_of
from quorate.kafka.protocol.batches import CRC_FROM, Record, build
from quorate.kafka.protocol.checksum import crc32c

_TOPIC = "crash"
_PARTITIONS = 12
_PRODUCERS = 64
_BATCHES_PER_SECOND = 3_000_000
"""The number of batches for each second of ``--seconds``."""
_RUN_SECONDS = 8
"""The time between the two crashes. It includes one pass of Quorate's checkpointer."""
_PRODUCER_AT = 43
_PRODUCER = Struct(">qhi")
"""The producer id, producer epoch and base sequence in a batch header."""


def recovery(targets: Clusters, options: Options) -> Iterator[Sample]:
    """Measure the CPU time of a whole start after kill -9, once for each implementation, on a new broker.

    The batches are put into the files of a stopped broker, because producing them would take minutes. The first start
    must therefore read them all. The second start follows a crash of a broker that has run with them.
    """
    count = int(_BATCHES_PER_SECOND * options.seconds) // _PARTITIONS
    with tempfile.TemporaryDirectory(prefix="quorate-kafka-") as folder:
        segment = Path(folder) / "segment"
        _write_segment(segment, count)
        for kind in targets:
            target = ClusterUnderTest(kind, Path(folder), options.baseline, size=1)
            (node,) = target.cluster.nodes
            paths = [node.folder / "data" / path_of(f"{_TOPIC}-{n}", 0, LOG) for n in range(_PARTITIONS)]
            with target.cluster:
                target.topic(_TOPIC, _PARTITIONS)
                # A broker serves a new log before it has created the files.
                wait_until(partial(_exist, paths), TIMEOUT, "the segments exist")
                node.kill()
                for path in paths:
                    with shutil.copyfile(segment, path).open("rb") as file:
                        os.fsync(file.fileno())
                first = _start(target, count)
                time.sleep(_RUN_SECONDS)
                node.kill()
                second = _start(target, count)
            shutil.rmtree(node.folder)
            name = f"start after kill -9 with {count * _PARTITIONS:,} batches"
            figures = {f"{name}, all unchecked (CPU s)": first, f"{name}, after running with them (CPU s)": second}
            yield Sample("recovery", "", kind, figures)


def _exist(paths: list[Path]) -> bool:
    return all(path.exists() for path in paths)


def _write_segment(path: Path, count: int) -> None:
    """Write ``count`` batches of one 200-byte record, from idempotent producers that take turns."""
    batch = bytearray(build([Record(None, b"x" * 200, time.time_ns() // 1_000_000)], leader_epoch=0))
    with path.open("wb") as file:
        for offset in range(count):
            batch[:8] = offset.to_bytes(8)
            _PRODUCER.pack_into(batch, _PRODUCER_AT, offset % _PRODUCERS, 0, offset // _PRODUCERS)
            batch[CRC_FROM - 4 : CRC_FROM] = crc32c(batch[CRC_FROM:]).to_bytes(4)
            file.write(batch)


def _start(target: ClusterUnderTest, count: int) -> float:
    """Start the broker, and return its CPU seconds until each partition serves ``count`` records."""
    (node,) = target.cluster.nodes
    node.start()
    topics = [{"name": _TOPIC, "partitions": [{"partition_index": n, "timestamp": -1} for n in range(_PARTITIONS)]}]

    def is_complete() -> bool:
        if not node.process.alive:
            raise RuntimeError(f"the broker has exited: {node.log()[-3000:]}")
        try:
            with Wire(node.host, node.port, TIMEOUT) as wire:
                (topic,) = wire.request("ListOffsets", 5, replica_id=-1, topics=topics)["topics"]
        except OSError:
            return False
        return all(row["offset"] == count for row in topic["partitions"])

    wait_until(is_complete, TIMEOUT, "the broker serves all records")
    return target.cpu()
