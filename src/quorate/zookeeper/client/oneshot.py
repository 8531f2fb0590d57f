"""A short-lived session for a few requests, used by commands and tests."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

from quorate.common.address import split_host_port
from quorate.errors import QuorateError
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.zookeeper.client import Client, Reply, WatchedEvent, requests
from quorate.zookeeper.protocol.constants import Event, KeeperState


@asynccontextmanager
async def session(
    env: AsyncioEnvironment,
    hosts: str,
    id: int = 0,
    password: bytes = b"",
    credentials: Sequence[tuple[str, bytes]] = (),
) -> AsyncIterator[Client]:
    """Yield a connected client, and close its session on exit. It waits for a server without a timeout.

    Args:
        env: The event loop and the network.
        hosts: The servers, as ``host:port,...``.
        id: The id of an existing session to take over, or 0 for a new session.
        password: The password of that session.
        credentials: See :class:`Client`.

    Raises:
        QuorateError: The existing session has ended, or the credentials are rejected.
    """
    loop = asyncio.get_running_loop()
    connected: asyncio.Future[None] = loop.create_future()
    ended: asyncio.Future[None] = loop.create_future()

    def watcher(event: WatchedEvent) -> None:
        if event.state == KeeperState.SYNC_CONNECTED and not connected.done():
            connected.set_result(None)
        elif event.state == KeeperState.EXPIRED and not connected.done():
            connected.set_exception(QuorateError(f"the session {id:#x} has expired, or its password is wrong"))
        elif event.state == KeeperState.AUTH_FAILED and not connected.done():
            connected.set_exception(QuorateError(f"the member at {hosts} rejected the login"))
        elif event.type == Event.NONE and event.state == KeeperState.CLOSED and not ended.done():
            ended.set_result(None)

    servers = [split_host_port(address) for address in hosts.split(",")]
    client = Client(env, servers, watcher, credentials=credentials)
    if id:
        client.session.id, client.session.password = id, password
    client.start()
    try:
        await connected
        yield client
    finally:
        client.stop()
        await ended


async def send_all(client: Client, batch: Sequence[requests.Request]) -> list[Reply]:
    """Send the requests in a pipeline, and return their replies in order."""
    loop = asyncio.get_running_loop()
    replies: list[asyncio.Future[Reply]] = [loop.create_future() for _ in batch]
    for request, reply in zip(batch, replies, strict=True):
        client.send(request, reply.set_result)
    return list(await asyncio.gather(*replies))
