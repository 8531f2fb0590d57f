"""The growth of a key-value store of three members with the number of keys.

The keys hold 100 bytes each and are written in commits of 100, in scattered order. The whole history is kept until the
benchmark compacts it.
"""

import asyncio
from collections.abc import Sequence
from pathlib import Path

from tests.support.kv_cluster import KvCluster
from tests.support.processes import ServerProcess, wait_until

from benchmarks.growth.measurement import TIMEOUT_S, Measurement
from quorate.kv.client.aio import Client
from quorate.kv.protocol.commands import DELETE, DELETE_RANGE, PUT, Write

UNIT = "keys"
SIZES = (3_000, 30_000, 300_000)
_COMMIT = 100
_IN_FLIGHT = 4
_WATCHES = 10
_STRIDE = 7919
"""A prime, which scatters the order of the keys."""


def measure(measurement: Measurement, folder: Path) -> None:
    # A few snapshots at every size.
    settings = f"history = 0\nsnapshot_mib = {max(measurement.size // 30_000, 1)}"
    cluster = KvCluster(folder, settings=settings, started=False)
    servers = {sid: ServerProcess(cluster.command(sid), folder / f"{sid}.log") for sid in cluster.ports}
    measurement.attach(*servers.values())
    try:
        for server in servers.values():
            server.start()
        asyncio.run(_phases(measurement, cluster, servers))
    finally:
        for server in servers.values():
            server.kill()


async def _phases(measurement: Measurement, cluster: KvCluster, servers: dict[int, ServerProcess]) -> None:
    size = measurement.size
    keys = [b"k%09d" % (number * _STRIDE % size) for number in range(size)]

    def applied(sid: int) -> int:
        return int((cluster.status(sid) or {"applied": -1})["applied"])

    async def converged() -> None:
        index = max(map(applied, servers))
        await asyncio.to_thread(wait_until, lambda: min(map(applied, servers)) >= index, TIMEOUT_S, "members converge")

    async with cluster.async_client(TIMEOUT_S) as client:
        await client.put(b"first", b"")
        follower = next(sid for sid in servers if not (cluster.status(sid) or {}).get("leading"))
        with measurement.phase("filling, with snapshots"):
            await write_all(client, [Write(PUT, key, bytes(100)) for key in keys])
            await converged()
        measurement.record_memory()
        with measurement.restarting(servers[follower]):
            await converged()
        with measurement.phase(f"{_WATCHES} watches read the whole history"):
            await client.put(b"last", b"")
            await asyncio.gather(*[anext(client.watch(b"last", after=0)) for _ in range(_WATCHES)])
        servers[follower].kill()
        await write_all(client, [Write(PUT, key, bytes(101)) for key in keys])
        with measurement.phase("a member catches up"):
            servers[follower].start()
            await converged()
        with measurement.phase("one command deletes a tenth"):
            await client.commit([], [Write(DELETE_RANGE, b"k", b"k%09d" % (size // 10))])
            await converged()
        with measurement.phase("deleting all, and compaction"):
            await write_all(client, [Write(DELETE, key) for key in keys])
            last = (await client.commit([], [Write(DELETE, b"last")])).revision
            await client.compact(last)
            await converged()
            await asyncio.sleep(size / 100_000)  # The memory is reclaimed in the background.


async def write_all(client: Client, writes: Sequence[Write]) -> None:
    """Commit the writes in groups of 100, with a few commits in flight."""
    starts = iter(range(0, len(writes), _COMMIT))

    async def writer() -> None:
        for start in starts:
            await client.commit([], writes[start : start + _COMMIT])

    await asyncio.gather(*[writer() for _ in range(_IN_FLIGHT)])
