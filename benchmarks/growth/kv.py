"""The key-value store. Values have 100 bytes, and are written in commits of 100, in scattered order."""

import asyncio
from collections.abc import Coroutine, Iterable, Sequence
from pathlib import Path
from typing import Any, TypeVar

from tests.support.kv_cluster import KvCluster
from tests.support.processes import ServerProcess, wait_until

from benchmarks.growth.measurement import TIMEOUT_S
from benchmarks.growth.service import STRIDE, Data, Service
from quorate.clients.kv.aio import Client
from quorate.servers.kv.protocol.commands import DELETE, DELETE_RANGE, PUT, Write

_COMMIT = 100
_IN_FLIGHT = 4
_WATCHES = 10
_VALUE = bytes(100)

_Result = TypeVar("_Result")


class Store(Service):
    def start(self, folder: Path, members: int = 1) -> None:
        # Three members keep the whole history, and take a few snapshots at every size.
        settings = f"history = 0\nsnapshot_mib = {max(self.size // 30_000, 1)}" if members > 1 else ""
        self._cluster = cluster = KvCluster(folder, members, settings=settings, started=False)
        self._servers = {sid: ServerProcess(cluster.command(sid), folder / f"{sid}.log") for sid in cluster.ports}
        self.launch(*self._servers.values())
        self._run = self.enter_context(asyncio.Runner()).run
        self._client = cluster.async_client(TIMEOUT_S)
        self.callback(lambda: self._run(self._client.close()))
        self._put(b"own/%d" % number for number in range(5))

    def write(self) -> None:
        self._run(self._client.put(b"written/%d" % next(self.numbers), _VALUE))

    def requests(self, number: int) -> None:
        def cost(name: str, request: Coroutine[Any, Any, _Result]) -> _Result:
            return self.cost(name, self._run, request)

        client, key = self._client, b"new/%d" % number
        revision = cost("put", client.commit([], [Write(PUT, key, _VALUE)])).revision
        cost("compare-and-set", client.put(key, _VALUE, version=1))
        cost("get", client.get(b"own/1"))
        cost("get a missing key", client.get(b"missing"))
        cost("get at a revision", client.get(b"own/1", revision=revision))
        cost("list five keys", client.list(b"own/"))
        cost("list five keys at a revision", client.list(b"own/", revision=revision))
        cost("list the first key", client.list(limit=1))
        cost("resume a watch", self._watch(key, revision))
        cost("delete", client.delete(key))
        cost("delete an empty range", client.commit([], [Write(DELETE_RANGE, b"new/", b"new0")]))
        lease = cost("grant a lease", client.lease(TIMEOUT_S))
        cost("put with a lease", client.put(key, _VALUE, lease=lease))
        cost("revoke a lease", lease.revoke())
        cost("status", client.status())

    async def _watch(self, key: bytes, after: int | None) -> None:
        await anext(self._client.watch(key, after=after))

    def _keys(self) -> list[bytes]:
        return [b"k%09d" % (number * STRIDE % self.size) for number in range(self.size)]

    def _put(self, keys: Iterable[bytes], value: bytes = _VALUE) -> None:
        self._run(write_all(self._client, [Write(PUT, key, value) for key in keys]))

    def _delete(self) -> None:
        self._run(write_all(self._client, [Write(DELETE, key) for key in self._keys()]))

    def keys(self) -> None:
        self._put(self._keys())

    def history(self) -> None:
        self._put(b"k%09d" % (number % _COMMIT) for number in range(self.size))

    def deleted_keys(self) -> None:
        self.keys()
        self._delete()

    def value_bytes(self) -> None:
        for _ in range(self.size // 100):
            self._put([b"large"], bytes(100_000))

    def leases(self) -> None:
        async def leased(key: bytes) -> None:
            await self._client.put(key, _VALUE, lease=await self._client.lease(TIMEOUT_S))

        keys = self._keys()
        for start in range(0, self.size, _COMMIT):
            self._run(_all(map(leased, keys[start : start + _COMMIT])))

    def watches(self) -> None:
        """Watch prefixes that never change. Each client has its own connection, and 100 watches."""

        async def watch(prefixes: list[bytes]) -> None:
            client = self._cluster.async_client(TIMEOUT_S)
            self.callback(lambda: self._run(client.close()))
            revision = (await client.commit([], [Write(PUT, b"watched")])).revision
            events = [client.watch(prefix, after=revision) for prefix in prefixes]
            await client.commit([], [Write(PUT, prefix) for prefix in prefixes])
            for one in events:
                await anext(one)
            self.callback(events.clear)  # A watch ends with its last reference.

        keys = self._keys()
        for start in range(0, self.size, _COMMIT):
            self._run(watch(keys[start : start + _COMMIT]))

    def _converge(self) -> None:
        def applied(sid: int) -> int:
            return int((self._cluster.status(sid) or {"applied": -1})["applied"])

        sids = list(self._servers)
        index = max(map(applied, sids))
        wait = asyncio.to_thread(wait_until, lambda: min(map(applied, sids)) >= index, TIMEOUT_S, "members converge")
        self._run(wait)

    def events(self) -> None:
        phase, client = self.measurement.phase, self._client
        follower = next(one for sid, one in self._servers.items() if not (self._cluster.status(sid) or {})["leading"])
        with self.measurement.restarting(follower):
            self._converge()
        with phase(f"{_WATCHES} watches read the whole history"):
            self._put([b"last"])
            self._run(_all(self._watch(b"last", 0) for _ in range(_WATCHES)))
        follower.kill()
        self._put(self._keys(), bytes(101))
        with phase("a member catches up"):
            follower.start()
            self._converge()
        with phase("one command deletes a tenth"):
            self._run(client.commit([], [Write(DELETE_RANGE, b"k", b"k%09d" % (self.size // 10))]))
            self._converge()
        with phase("deleting all, and compaction"):
            self._delete()
            self._run(client.compact(self._run(client.commit([], [Write(DELETE, b"last")])).revision))
            self._converge()
            self._run(asyncio.sleep(self.size / 100_000))  # The memory is reclaimed in the background.


DATA = {
    "keys": Data(300_000, Store.keys, Store.events, {"members": 3}),
    "overwrites": Data(300_000, Store.history),
    "deleted keys": Data(100_000, Store.deleted_keys),
    "kB written to one key": Data(300_000, Store.value_bytes),
    "leases": Data(10_000, Store.leases),
    "watches": Data(10_000, Store.watches),
}


async def _all(calls: Iterable[Coroutine[Any, Any, None]]) -> None:
    await asyncio.gather(*calls)


async def write_all(client: Client, writes: Sequence[Write]) -> None:
    """Commit the writes in groups of 100, with a few commits in flight."""
    starts = iter(range(0, len(writes), _COMMIT))

    async def writer() -> None:
        for start in starts:
            await client.commit([], writes[start : start + _COMMIT])

    await _all(writer() for _ in range(_IN_FLIGHT))
