"""What one core sustains, for capacity.md. A rate per CPU-second of all brokers is the rate per busy core."""

import time
from collections.abc import Iterator
from contextlib import ExitStack

from benchmarks import usage
from benchmarks.comparison import Sample
from benchmarks.kafka import large, raw, small
from benchmarks.kafka.cluster import Bench, ClusterUnderTest
from quorate.servers.kafka.protocol import Api

_ROUNDS = 2
_CONNECTIONS = 10_000
_PRODUCERS = 1000
_PARTITIONS = 3000


def capacity(bench: Bench) -> Iterator[Sample]:
    """Measure new clusters of three brokers, so that memory left over from other loads hides no growth."""
    comparison = bench.comparison
    connections, producers, partitions = map(comparison.size, (_CONNECTIONS, _PRODUCERS, _PARTITIONS))
    with bench.fresh(comparison.ours, 3) as targets:

        def requests(name: str, load: small.Load, topics: dict[str, str]) -> Iterator[Sample]:
            for kind in comparison.schedule(targets, _ROUNDS):
                figures = small.measure(targets[kind], topics[kind], load, comparison.seconds)
                yield Sample(kind, {name: figures["per_cpu"]})

        topics = {kind: target.create(small.NARROW) for kind, target in targets.items()}
        yield from requests("requests/s per core: 64 producers", small.WRITE, topics)
        yield from requests(f"requests/s per core: {producers:,} producers", small.Load("", producers), topics)
        yield from requests("requests/s per core: 64 producers, 2 consumers", small.READ, topics)
        yield from requests("transactions/s per core", small.TRANSACTIONS, topics)
        for size in (100, 1024):
            load, client = large.Load(size, small.NARROW, "all"), large.ConfluentClient()
            for target in targets.values():
                large.measure(target, client, load, comparison.seconds)  # This finds the rate.
            for kind in comparison.schedule(targets, _ROUNDS):
                figures = large.measure(targets[kind], client, load, comparison.seconds)
                for verb, one in zip(("produced", "consumed"), figures, strict=True):
                    yield Sample(kind, {f"MB/s per core: {size:,}-byte records {verb}": one["per_cpu"] * size / 1e6})
    with bench.fresh(comparison.ours, 3) as targets:
        topics = {kind: target.create(partitions) for kind, target in targets.items()}
        name = f"{partitions:,} partitions"
        yield from requests(f"requests/s per core: 64 producers, {name}", small.Load("", partitions=partitions), topics)
        for kind, target in targets.items():
            cpu, seconds = target.stopwatch(), 2 * comparison.seconds
            time.sleep(seconds)
            idle = 100 * cpu() / seconds / len(target.cluster.nodes)
            yield Sample(kind, {f"a broker with {name}: CPU without clients (% of a core)": idle})
            yield Sample(kind, {f"a broker with {name}: memory (MiB)": target.memory()})
            yield Sample(kind, {f"{connections:,} idle connections: memory (MiB)": _connected_mib(target, connections)})


def _connected_mib(target: ClusterUnderTest, count: int) -> float:
    """Return the growth of the first broker's memory, with connections that have each sent one request."""
    request, pid = raw.frame(Api.API_VERSIONS, 0), target.first.process.pid
    before = usage.resident_mib(pid)
    with ExitStack() as stack:
        for _ in range(count):
            wire = stack.enter_context(target.connect())
            wire.send_frame(request)
            wire.frame()
        return usage.resident_mib(pid) - before
