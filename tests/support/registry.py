"""Registry members that run in the test process. They form one store over real sockets, with their disks in memory."""

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports

from quorate.common.net.backlog import Backlog
from quorate.node.consul.registry import RegistryComponent
from quorate.node.store.config import KvConfig
from quorate.node.store.process import StoreComponent
from quorate.runtime.disk.memory_disk import MemoryVolume
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.servers.consensus.paxos.members import Members, PaxosMember
from quorate.servers.consul.acl.resolver import ACLS_DISABLED
from quorate.servers.consul.config.model import AgentConfig, ZooKeeperConfig
from quorate.servers.eureka.server import EurekaServer
from quorate.servers.eureka.settings import EurekaSettings
from quorate.servers.kv.protocol.wire import ADDRESS_NAMES
from quorate.servers.registry.registry import Registry

_ELECTION_TIMEOUT_MS = 10_000
"""No test stops the leader, and a busy machine must not cause an election."""

Main = Callable[..., Coroutine[Any, Any, None]]


async def call(function: Callable[..., None], *arguments: Any) -> Any:
    """Call ``function`` with ``arguments`` and a callback, and return the value that the callback receives."""
    result: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    function(*arguments, result.set_result)
    return await result


async def fresh(registry: Registry) -> None:
    """Wait until the member's catalog contains all earlier writes."""
    while not await call(registry.barrier.wait):
        pass


async def eventually(condition: Callable[[], object]) -> None:
    """Wait until ``condition`` is true. ``run`` limits the time."""
    while not condition():  # noqa: ASYNC110
        await asyncio.sleep(0.01)


def _describe(member: PaxosMember) -> tuple[str, str]:
    return f"node-{member.sid}", member.addresses["http"]


class Member:
    """One member, which keeps its data from ``stop`` to the next ``start``. It has no HTTP port."""

    def __init__(self, sid: int, members: Members, ensemble: str, credentials: str) -> None:
        self._kv = KvConfig("", sid, "data", members, heartbeat_ms=50, election_timeout_ms=_ELECTION_TIMEOUT_MS)
        self._config = AgentConfig(f"node-{sid}", zookeeper=ZooKeeperConfig(ensemble, credentials))
        self._volume = MemoryVolume(asyncio.get_running_loop())
        self.start()

    def start(self) -> None:
        env = AsyncioEnvironment(asyncio.get_running_loop())
        self.store = StoreComponent(env, env, self._kv, Backlog(env), lambda role: None, self._volume.open)
        self._listener = env.listen(*self._kv.address("client"), self.store.kv_server.accept)
        backlog = Backlog(env)
        eureka = EurekaServer(env, EurekaSettings(), backlog)
        self.component = RegistryComponent(env, self.store, self._config, _describe, ACLS_DISABLED, backlog, eureka)
        self.registry: Registry = self.component.registry
        self.backend = self.component.catalog

    async def stop(self) -> None:
        if not self.registry.stopped:
            self._listener.close()
            self.store.stop()
            await call(lambda done: self.component.stop(partial(done, None)))

    def hold_write(self) -> asyncio.Future[Callable[[], None]]:
        """Hold back the member's next command, and return a future for the function that sends it."""
        held: asyncio.Future[Callable[[], None]] = asyncio.get_running_loop().create_future()
        forwarder = self.component.forwarder

        def holding(*arguments: Any) -> None:
            del forwarder.submit
            held.set_result(partial(forwarder.submit, *arguments))

        forwarder.submit = holding  # type: ignore[assignment, method-assign]
        return held


def run_members(main: Main, count: int = 2, ensemble: str = "", credentials: str = "") -> None:
    """Run ``main`` with ``count`` members that are up to date. The first is the leader.

    With ``ensemble``, a connect string, they have the Curator bridge for the path ``/services``.
    """

    async def scenario() -> None:
        addresses = [[f"127.0.0.1:{port}" for port in free_ports(3)] for _ in range(count)]
        known = tuple(
            PaxosMember(at + 1, dict(zip(ADDRESS_NAMES, one, strict=True))) for at, one in enumerate(addresses)
        )
        members = [Member(one.sid, known, ensemble, credentials) for one in known]
        try:
            for member in members:
                await fresh(member.registry)
            await eventually(lambda: all(len(member.registry.members.alive) == count for member in members))
            await main(*sorted(members, key=lambda member: not member.registry.service.leading))
        finally:
            for member in members:
                await member.stop()

    asyncio.run(asyncio.wait_for(scenario(), TIMEOUT_S))


def run(main: Main, ensemble: str = "", credentials: str = "") -> None:
    """Like ``run_members``, but ``main`` receives the ``Registry`` of the leader and that of a follower."""
    run_members(lambda one, two: main(one.registry, two.registry), 2, ensemble, credentials)
