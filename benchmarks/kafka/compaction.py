"""One broker's CPU time for compacting a partition.

The partition has one replica, one record of 60 bytes for each key, and then a second one for every fourth key. The
larger size is measured only once.
"""

import os
import time
from collections.abc import Iterator

from tests.support.kafka_wire import Wire
from tests.support.processes import wait_until

from benchmarks.comparison import BASELINE, Sample
from benchmarks.kafka import raw
from benchmarks.kafka.cluster import TIMEOUT, Bench, ClusterUnderTest
from quorate.servers.kafka.protocol.batches import CRC_FROM, Record, build
from quorate.servers.kafka.protocol.checksum import crc32c

_BATCH = 1000
_UPDATED = 4
"""One key in this many gets a second record, so the cleaner has to rewrite each batch of the first records."""
CONFIG = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0"}
"""With this ratio, a cleaner that needs several passes goes on until the log is clean."""
_AGE_MS = 8 * 24 * 3600 * 1000
"""The records are older than the default ``segment.ms``, so a current record closes their segment."""
_PLACEHOLDER = b"######"
_COUNT = slice(57, 61)
"""The record count in a batch header."""
_POLL_SECONDS = 0.1


def compaction(bench: Bench) -> Iterator[Sample]:
    """Measure two sizes. The cost per record is the same if compaction is linear."""
    comparison = bench.comparison
    bench.warm_up(lambda kind: _compact(bench.shared[kind], comparison.size(300_000)), 0.03)
    published = [kind for kind in comparison.kinds if kind != BASELINE]
    for size, schedule in ((1_000_000, comparison.schedule()), (5_000_000, comparison.schedule(published, 1))):
        keys = comparison.size(size)
        for kind in schedule:
            yield Sample(kind, {f"compacting {keys:,} keys (CPU µs per record)": _compact(bench.shared[kind], keys)})


def _batches(count: int, step: int) -> Iterator[bytes]:
    """Yield ``count`` batches with one in ``step`` of the keys. They are copies, because building each is slow."""
    timestamp = raw.now_ms() - _AGE_MS
    template = build(
        [Record(b"key-%b%03d" % (_PLACEHOLDER, at), bytes(60), timestamp) for at in range(0, _BATCH, step)]
    )
    for number in range(count):
        covered = template[CRC_FROM:].replace(_PLACEHOLDER, b"%06d" % number)
        yield template[: CRC_FROM - 4] + crc32c(covered).to_bytes(4) + covered


def _compact(target: ClusterUnderTest, keys: int) -> float:
    """Return the CPU microseconds per record."""
    with target.topic(1, replicated=False, config=CONFIG) as topic, target.connect() as wire:
        records = fill(wire, topic, keys)
        cpu = target.stopwatch(target.first)
        compact(wire, topic, keys)
        return cpu() / records * 1e6


def fill(wire: Wire, topic: str, keys: int) -> int:
    """Write the keys to the active segment, and some of them again. Return the number of records."""
    for step in (1, _UPDATED):
        raw.produce(wire, (raw.produce_frame(topic, batch) for batch in _batches(keys // _BATCH, step)))
    os.sync()  # Otherwise the broker would sync the closed segment during the measurement.
    return keys + keys // _UPDATED


def compact(wire: Wire, topic: str, keys: int) -> None:
    """Close the segment that ``fill`` wrote, and wait until a consumer sees the compacted log."""
    raw.produce(wire, [raw.produce_frame(topic, build([Record(b"last", b"", raw.now_ms())]))])

    def is_compacted() -> bool:
        """Only the end of the segment makes records of this batch obsolete."""
        time.sleep(_POLL_SECONDS)
        return int.from_bytes(raw.fetch(wire, topic, keys - 1, 1)[_COUNT]) == _BATCH - _BATCH // _UPDATED

    wait_until(is_compacted, TIMEOUT, f"{topic} is compacted")
