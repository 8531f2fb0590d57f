"""Registry members that run in the test process, on an ensemble that the test starts."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from itertools import count
from typing import Any

from tests.support.clusters import servers_of
from tests.support.processes import free_ports

from quorate.net.http.server import HttpServer
from quorate.registry.registry import Registry
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.zookeeper.client.requests import Request
from quorate.zookeeper.client.session import Done

TIMEOUT = 60


async def call(function: Callable[..., None], *arguments: Any) -> Any:
    """Call ``function`` with ``arguments`` and a callback, and return the value that the callback receives."""
    result: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    function(*arguments, result.set_result)
    return await result


async def fresh(registry: Registry) -> None:
    """Wait until the member's catalog contains all earlier writes."""
    while not await call(registry.sync_read):  # noqa: ASYNC110
        await asyncio.sleep(0.01)


def hold_write(registry: Registry, after: int = 0) -> asyncio.Future[Callable[[], None]]:
    """Hold back one ensemble request of the member, after letting ``after`` requests pass.

    Returns:
        A future for the function that sends the held request.
    """
    held: asyncio.Future[Callable[[], None]] = asyncio.get_running_loop().create_future()
    submit, numbers = registry._ensemble.submit, count()

    def holding(request: Request, done: Done) -> None:
        if next(numbers) == after:
            held.set_result(partial(submit, request, done))
        else:
            submit(request, done)

    registry._ensemble.submit = holding  # type: ignore[method-assign]
    return held


async def stop(registry: Registry) -> None:
    await call(lambda done: registry.stop(partial(done, None)))


def member(
    environment: AsyncioEnvironment,
    servers: Sequence[tuple[str, int]],
    name: str,
    curator: str = "",
    credentials: str = "",
) -> Registry:
    """Start a member that listens for requests from the other members."""
    (port,) = free_ports(1)
    registry = Registry(environment, servers, name, f"127.0.0.1:{port}", curator=curator, credentials=credentials)
    environment.listen("127.0.0.1", port, HttpServer(environment, registry.health.witnesses.route).accept)
    registry.start()
    return registry


def run(ensemble: str, main: Callable[[Registry, Registry], Coroutine[Any, Any, None]], curator: str = "") -> None:
    """Run ``main`` with two members that are up to date, and remove their instances afterwards."""

    async def scenario() -> None:
        environment = AsyncioEnvironment(asyncio.get_running_loop())
        servers = servers_of(ensemble)
        registries = [member(environment, servers, name, curator) for name in ("m1", "m2")]
        for registry in registries:
            await fresh(registry)
            while not {"m1", "m2"} <= set(registry.members.alive):
                await fresh(registry)
        try:
            await main(*registries)
        finally:
            running = [registry for registry in registries if not registry.stopped]
            for key in list(running[0].catalog.all()):
                await call(running[0].deregister, key)
            for registry in running:
                await stop(registry)

    asyncio.run(asyncio.wait_for(scenario(), TIMEOUT))
