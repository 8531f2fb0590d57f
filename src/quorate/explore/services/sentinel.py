"""The search's support for Redis Sentinel, with real failovers of the Redis servers that it monitors.

Only the search starts a failover. The servers' own timeouts are turned off, because it moves their clocks.

The service ``sentinel`` starts three sentinels and three Redis servers.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final
from urllib.parse import unquote, urlsplit

from quorate.cluster.inspection.errors import InspectionError
from quorate.cluster.inspection.sentinel import SentinelInspector
from quorate.common.time_units import DAY, MILLISECOND, SECOND
from quorate.explore.common.data import DataEntry
from quorate.explore.network.gateway import Gateway
from quorate.explore.services.redis.gateway import RedisGateway
from quorate.explore.services.store import Store, StoreError
from quorate.explore.services.traits import Server, ServiceTraits

MEMBERS: Final = 3
"""The number of sentinels and of Redis servers. Redisson refuses a single sentinel, and an app may WAIT for two."""
_TIMEOUT: Final = 60.0
_PAUSE: Final = 0.02
_REPLICATION_TIMEOUT: Final = str(10_000 * DAY // SECOND)
_FOREVER: Final = str(10_000 * DAY // MILLISECOND)
_SETTINGS: Final = ("config-epoch", "quorum", "down-after-milliseconds", "failover-timeout", "parallel-syncs")
_QUICK: Final = ("SENTINEL", "DEBUG", "INFO-PERIOD", "100")
_USUAL: Final = ("SENTINEL", "DEBUG", "INFO-PERIOD", "10000")
_DISCONNECT: Final = ("CLIENT", "KILL", "TYPE", "normal"), ("CLIENT", "KILL", "TYPE", "pubsub")


class Sentinel(ServiceTraits):
    """The sentinels. Their clients' requests are only forwarded, because the data is in the service ``redis``."""

    usual_port = 26379
    variable = address_variables = "REDIS_SENTINEL_HOSTS"
    can_rewind = True
    is_directory = True

    def create_gateway(self, url: str) -> Gateway:
        return RedisGateway(url)

    def create_store(self, server: Server) -> Store:
        return SentinelStore()


class SentinelStore(Store):
    """The sentinels and their Redis servers, which are named by their URLs. Call ``connect`` first."""

    def __init__(self) -> None:
        self.master = ""
        """The present master. It is empty unless the sentinels monitor exactly one, and that has a replica."""
        self._first_master = ""
        self._sentinels: Sequence[str] = ()
        self._servers: Sequence[str] = ()
        self._name = ""
        self._settings: object = None
        self._gaps: dict[str, str] = {}
        self._is_stalled = False

    async def connect(self, sentinels: Sequence[str], servers: Sequence[str]) -> None:
        self._sentinels = sentinels
        with suppress(InspectionError):  # A compose file may forbid a command. A failover is then reported as untested.
            await self._take_control(sentinels, servers)

    async def _take_control(self, sentinels: Sequence[str], servers: Sequence[str]) -> None:
        for url in sentinels:
            await _execute(url, ("SENTINEL", "DEBUG", "TILT-TRIGGER", _FOREVER, "TILT-PERIOD", "1"))
            for master in await _client(url).masters():
                await _execute(url, ("SENTINEL", "SET", master.name, "down-after-milliseconds", _FOREVER))
        for url in servers:
            await _execute(url, ("CONFIG", "SET", "repl-timeout", _REPLICATION_TIMEOUT), ("CLIENT", "UNPAUSE"))
            await _execute(url, ("CONFIG", "SET", "repl-diskless-sync-delay", "0"))
        states = {url: await _replication(url) for url in servers}
        masters = [url for url, state in states.items() if state["connected_slaves"] != "0"]
        monitored = await _client(sentinels[0]).masters()
        if len(masters) == len(monitored) == 1:
            await _execute(masters[0], ("CONFIG", "SET", "replica-priority", "1"))  # It wins the failover back.
            self.master = self._first_master = masters[0]
            self._name = monitored[0].name
            self._servers = [url for url, state in states.items() if url == self.master or state["role"] == "slave"]

    @property
    def gaps(self) -> Mapping[str, str]:
        return self._gaps

    async def take_baselines(self) -> None:
        self._settings = await self._read_settings()

    async def read(self) -> list[DataEntry]:
        if self._settings not in (None, await self._read_settings()):
            self._gaps["sentinel"] = "The runs after a change of the sentinels' masters, which the search cannot undo."
        return []

    async def _read_settings(self) -> object:
        masters = [master for url in self._sentinels for master in await _client(url).masters()]
        return [(master.name, *map(master.fields.get, _SETTINGS)) for master in masters]

    # ---- Failovers

    @property
    def is_disturbed(self) -> bool:
        return self._is_stalled or self.master != self._first_master

    @property
    def _replicas(self) -> list[str]:
        return [url for url in self._servers if url != self.master]

    async def stall_replicas(self) -> None:
        """Let the replicas catch up, and then apply nothing more. They stay connected, as on a slow network."""
        await self._wait_for_replicas()
        self._is_stalled = True
        for url in self._replicas:
            await _execute(url, ("CLIENT", "PAUSE", _FOREVER, "WRITE"))

    async def fail_over(self) -> None:
        """Let the sentinels promote a replica. The old master loses its clients, and returns as a replica."""
        old_address = await self._announced(self._sentinels[0])
        for url in self._replicas if self._is_stalled else ():
            await _execute(url, ("REPLICAOF", "NO", "ONE"), ("CLIENT", "UNPAUSE"))  # It drops what it has not applied.
        self._is_stalled = False
        for url in self._sentinels:
            await _execute(url, _QUICK)

        async def has_begun() -> bool:
            return bool(await _execute(self._sentinels[0], ("SENTINEL", "FAILOVER", self._name)))

        async def has_ended() -> bool:
            views = [(await _client(url).group(self._name)).master for url in self._sentinels]
            named, is_busy = {view.address for view in views}, "failover_in_progress" in views[0].flags
            return len(named) == 1 and old_address not in named and not is_busy

        await _until(has_begun, "the sentinels did not begin a failover")
        await _until(has_ended, "the sentinels did not finish a failover")
        host, _, port = (await self._announced(self._sentinels[0])).rpartition(":")
        await _execute(self.master, ("MULTI",), *_DISCONNECT, ("REPLICAOF", host, port), ("EXEC",))
        self.master = await self._only_master()
        await self._wait_for_replicas()
        await _until(self._are_replicas_known, "the sentinels did not see the replicas again")
        for url in self._sentinels:
            await _execute(url, _USUAL)
        await self.take_baselines()

    async def fail_back(self) -> None:
        """Give the first master its role again, because ``REDIS_URL`` and the usual port lead there."""
        for _ in self._servers:
            if self.is_disturbed:
                await self.fail_over()
        if self.is_disturbed:
            raise StoreError("the sentinels did not make the first Redis server the master again")

    async def _announced(self, sentinel: str) -> str:
        return (await _client(sentinel).group(self._name)).master.address

    async def _only_master(self) -> str:
        masters = [url for url in self._servers if (await _replication(url))["role"] == "master"]
        if len(masters) != 1:
            raise StoreError(f"Redis has {len(masters)} masters after a failover")
        return masters[0]

    async def _are_replicas_known(self) -> bool:
        groups = [await _client(url).group(self._name) for url in self._sentinels]
        states = [one.fields["master-link-status"] for group in groups for one in group.replicas if not one.down]
        return states.count("ok") == len(groups) * len(self._replicas)

    async def _wait_for_replicas(self) -> None:
        master = await _replication(self.master)

        async def have_caught_up() -> bool:
            states = [await _replication(url) for url in self._replicas]
            return all(
                state.get("master_link_status") == "up"
                and int(state["slave_repl_offset"]) >= int(master["master_repl_offset"])
                for state in states
            )

        await _until(have_caught_up, "the Redis replicas did not catch up")


def _client(url: str) -> SentinelInspector:
    parts = urlsplit(url)
    user, password = unquote(parts.username or ""), unquote(parts.password or "")
    return SentinelInspector(_address(url), timeout=_TIMEOUT, user=user, password=password)


def _address(url: str) -> str:
    return urlsplit(url).netloc.rpartition("@")[2]


async def _execute(url: str, *commands: tuple[str, ...]) -> Any:
    """Return the reply to the last of the commands."""
    return (await _client(url).execute(_address(url), *commands))[-1]


async def _replication(url: str) -> dict[str, str]:
    lines = (await _execute(url, ("INFO", "replication"))).decode().splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


async def _until(condition: Callable[[], Awaitable[bool]], problem: str) -> None:
    """Wait for a condition. A server may refuse a command or close a connection while the roles change."""
    with suppress(TimeoutError):
        async with asyncio.timeout(_TIMEOUT):
            while True:
                with suppress(InspectionError):
                    if await condition():
                        return
                await asyncio.sleep(_PAUSE)
    raise StoreError(f"{problem} within {_TIMEOUT:g} s")
