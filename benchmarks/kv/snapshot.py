"""The longest pause of a member while it takes a snapshot of many keys. etcd keeps its keys on disk, and has none.

The keys have values of 100 bytes. The figure is the longest turn of the member's event loop, while writes fill its log
and until the resulting snapshot is complete.
"""

import asyncio
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from tests.support.kv_cluster import KvCluster
from tests.support.processes import ServerProcess

from benchmarks.comparison import Comparison, Sample
from benchmarks.growth.kv import write_all
from benchmarks.growth.measurement import TIMEOUT_S, Measurement
from quorate.servers.consensus.paxos.snapshots import path_of
from quorate.servers.kv.protocol.commands import PUT, Write

_KEYS = 1_000_000
_STRIDE = 7919
"""A prime, which scatters the order of the keys."""
_ROUNDS = 2
_FILLER = bytes(32 << 10)
"""Writes of this value fill the log until a snapshot is due."""
_SNAPSHOT_MIB = 64
"""The default of ``snapshot_mib``."""


def snapshot(comparison: Comparison) -> Iterator[Sample]:
    """Fill a store of one member with the default settings, and measure the snapshots that follow."""
    count = comparison.size(_KEYS)
    writes = [Write(PUT, b"k%09d" % (number * _STRIDE % count), bytes(100)) for number in range(count)]
    for kind in comparison.ours:
        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-kv-")))
            cluster = KvCluster(folder, 1, started=False, prefix=comparison.prefix(kind))
            server, measurement = ServerProcess(cluster.command(1), folder / "1.log"), Measurement(count)
            measurement.attach(server)
            stack.callback(server.kill)
            server.start()
            asyncio.run(asyncio.wait_for(_fill(cluster, writes), TIMEOUT_S))
            for _ in range(min(_ROUNDS, comparison.rounds)):
                with measurement.phase("snapshot"):
                    asyncio.run(asyncio.wait_for(_cause_snapshot(cluster), TIMEOUT_S))
                turn = 1000 * measurement.turns["snapshot"].cpu
                yield Sample(kind, {f"longest turn during a snapshot of {count:,} keys (CPU ms)": turn})


async def _fill(cluster: KvCluster, writes: list[Write]) -> None:
    async with cluster.async_client(TIMEOUT_S) as client:
        await write_all(client, writes)


async def _cause_snapshot(cluster: KvCluster) -> None:
    """Write until a snapshot that started after this call is complete."""
    status = cluster.status(1)
    assert status is not None
    # The names of snapshots sort by their log index.
    current = Path(path_of(status["applied"])).name
    pattern = f"**/{path_of(0).rstrip('0')}*"

    def is_complete() -> bool:
        return any(path.name > current for path in cluster.folder.glob(pattern))

    async with cluster.async_client(TIMEOUT_S) as client:
        for _ in range((_SNAPSHOT_MIB << 20) // len(_FILLER)):
            await client.put(b"filler", _FILLER)
        # A snapshot that was still being written may have delayed the next, which only a write starts.
        while not is_complete():
            await client.put(b"filler", b"")
            await asyncio.sleep(0.1)
