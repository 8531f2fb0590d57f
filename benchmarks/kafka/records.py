"""One broker's CPU time for producing and for reading records, without replication.

The client sends prebuilt batches with ``acks=1`` and five requests in flight. Each header has a value of 32 bytes, like
the headers that tracing libraries add.

For the reads of old records, the batches are in the page cache, but old enough that Quorate verifies their checksums
before it sends them. Apache Kafka sends them without this check.
"""

import itertools
import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from random import Random
from typing import NamedTuple

from benchmarks.comparison import Sample
from benchmarks.kafka import raw
from benchmarks.kafka.cluster import Bench, ClusterUnderTest
from quorate.servers.kafka.protocol.batches import Record, build
from quorate.servers.kafka.protocol.compression import NONE, ZSTD

_HEADERS = [(f"header-{number}", bytes(32)) for number in range(3)]
_LOADS = {
    "2,000 per batch": (2000, NONE, []),
    "2,000 per batch, zstd": (2000, ZSTD, []),
    "2,000 per batch, three headers": (2000, NONE, _HEADERS),
    "150 per batch": (150, NONE, []),
}
"""The records per batch, the codec and the headers. 150 records fill the Java client's default batch."""
_OLD_LOADS = {"16 KB": (150, 100), "64 KB": (64, 1024)}
"""The records per batch and the bytes per record, by the size of a batch."""
_OLD_BYTES = 160_000_000
_OLD_SECONDS = 11
"""Quorate verifies the batches that it serves, unless they were appended in the last ten seconds."""


class _OldLog(NamedTuple):
    """A topic for each kind, with the same number of equal batches."""

    topics: dict[str, str]
    batches: int
    batch_bytes: int
    batch_records: int


def records(bench: Bench) -> Iterator[Sample]:
    """Measure batches of small records, and then a consumer of the records that were written before those."""
    with ExitStack() as stack:
        logs = {name: _fill(bench, stack, *shape) for name, shape in _OLD_LOADS.items()}
        written = time.monotonic()
        yield from _small_records(bench)
        time.sleep(max(0.0, written + _OLD_SECONDS - time.monotonic()))
        for name, log in logs.items():
            bench.warm_up(partial(_read, bench, log), 0.01)
            for kind in bench.comparison.schedule():
                yield Sample(kind, {f"reading old batches of {name} (MB per CPU-second)": _read(bench, log, kind)})


def _fill(bench: Bench, stack: ExitStack, count: int, size: int) -> _OldLog:
    batch = _batch(count, size, NONE, [])
    log = _OldLog({}, bench.comparison.size(_OLD_BYTES) // len(batch), len(batch), count)
    for kind, target in bench.shared.items():
        log.topics[kind] = stack.enter_context(target.topic(1, replicated=False))
        with target.connect() as wire:
            raw.produce(wire, itertools.repeat(raw.produce_frame(log.topics[kind], batch), log.batches))
    return log


def _small_records(bench: Bench) -> Iterator[Sample]:
    batches = {name: (_batch(count, 100, codec, headers), count) for name, (count, codec, headers) in _LOADS.items()}
    seconds = bench.comparison.seconds / 3
    bench.warm_up(lambda kind: [_write(bench.shared[kind], *batch, seconds) for batch in batches.values()], 0.05)
    for name, batch in batches.items():
        for kind in bench.comparison.schedule():
            cost = _write(bench.shared[kind], *batch, seconds)
            yield Sample(kind, {f"producing 100-byte records, {name} (CPU µs per record)": cost})


def _batch(count: int, size: int, codec: int, headers: list[tuple[str, bytes]]) -> bytes:
    """Return a batch whose values compress to about a quarter."""
    random, now = Random(1), raw.now_ms()
    values = [random.randbytes(size // 4) * 4 for _ in range(count)]
    return build([Record(None, value, now + at // 100, headers) for at, value in enumerate(values)], attributes=codec)


def _write(target: ClusterUnderTest, batch: bytes, count: int, seconds: float) -> float:
    """Produce the batch of ``count`` records again and again. Return the CPU microseconds per record."""
    with target.topic(1, replicated=False) as topic, target.connect() as wire:
        request = raw.produce_frame(topic, batch)
        raw.produce(wire, [request])  # This creates the files.
        cpu, end = target.stopwatch(target.first), time.monotonic() + seconds
        sent = raw.produce(wire, itertools.takewhile(lambda _: time.monotonic() < end, itertools.repeat(request)))
        return cpu() / (sent * count) * 1e6


def _read(bench: Bench, log: _OldLog, kind: str) -> float:
    """Fetch the whole log. Return the megabytes per CPU-second."""
    target = bench.shared[kind]
    with target.connect() as wire:
        cpu, done = target.stopwatch(target.first), 0
        while done < log.batches:
            done += len(raw.fetch(wire, log.topics[kind], done * log.batch_records)) // log.batch_bytes
        return log.batch_bytes * log.batches / 1e6 / cpu()
