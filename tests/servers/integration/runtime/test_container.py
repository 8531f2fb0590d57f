"""A server in a container's network, with real sockets."""

import asyncio
import socket
from contextlib import closing

import pytest
from tests.support.processes import free_ports

from quorate.common.environment import Connection
from quorate.common.time_units import MINUTE
from quorate.errors import UsageError
from quorate.runtime.net import container, resolver
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.net.udp import DatagramExchange
from quorate.runtime.net.url_cache import UrlCache
from quorate.servers.consul.config import sockaddr

pytestmark = pytest.mark.slow


class Recorder:
    """A handler that notes the addresses of its connections, and closes them."""

    def __init__(self) -> None:
        self.addresses: asyncio.Queue[tuple[str, str]] = asyncio.Queue()
        self.reasons: asyncio.Queue[str] = asyncio.Queue()

    def connected(self, connection: Connection) -> None:
        self.addresses.put_nowait((connection.local[0], connection.peer[0]))
        connection.close()

    def received(self, data: bytes) -> None: ...

    def writing_paused(self) -> None: ...

    def writing_resumed(self) -> None: ...

    def closed(self, reason: str) -> None:
        self.reasons.put_nowait(reason)


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> container.ContainerNetwork:
    own, other = container.allocate_addresses(2, "seed")
    outside, inside = free_ports(2)
    found = container.ContainerNetwork(own, "one", {"Two": other, "10.5.0.3": other}, {outside: inside})
    for name, value in found.environment().items():
        monkeypatch.setenv(name, value)
    return found


@pytest.mark.parametrize("host", ["", "0.0.0.0", "localhost", "one", "192.0.2.1"])
def test_listener_gets_only_the_own_address_and_the_published_port(
    network: container.ContainerNetwork, host: str
) -> None:
    ((outside, inside),) = network.published.items()

    async def check() -> None:
        server = Recorder()
        with closing(AsyncioEnvironment(asyncio.get_running_loop()).listen(host, inside, lambda: server)):
            for address in ((network.address, inside), ("127.0.0.1", outside)):
                with socket.create_connection(address):
                    assert (await server.addresses.get())[0] == address[0]
            for address in ((network.address, outside), ("127.0.0.1", inside)):
                with pytest.raises(ConnectionRefusedError):
                    socket.create_connection(address)

    asyncio.run(check())


@pytest.mark.parametrize("host", ["two", "TWO.", "10.5.0.3"])
def test_connection_to_another_container_comes_from_the_own_address(
    network: container.ContainerNetwork, host: str
) -> None:
    other = network.hosts["Two"]

    async def check() -> None:
        client = Recorder()
        with socket.create_server((other, 0)) as server:
            AsyncioEnvironment(asyncio.get_running_loop()).connect(host, server.getsockname()[1], client, MINUTE)
            assert await client.addresses.get() == (network.address, other)
        assert (await resolver.resolve(host)).addresses == [other]

    asyncio.run(check())


def test_a_confined_server_contacts_only_the_ports_of_members(
    network: container.ContainerNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    other, hint = network.hosts["Two"], "--compose-allow network"

    async def check(port: int, stranger: tuple[str, int]) -> None:
        env, client = AsyncioEnvironment(asyncio.get_running_loop()), Recorder()
        for address in (stranger, ("localhost", port), ("name.invalid", port)):
            env.connect(*address, client, MINUTE)
            assert hint in await client.reasons.get()
        assert hint in str((await resolver.resolve("name.invalid")).error)
        with pytest.raises(UsageError, match=hint):
            UrlCache(env, "http://name.invalid/", 1)
        response: asyncio.Future[bytes | None] = env.loop.create_future()
        DatagramExchange(env.loop, stranger, b"query", 1, response.set_result)
        await response
        env.connect("two", port, client, MINUTE)
        assert await client.addresses.get() == (network.address, other)

    member_port, other_port = free_ports(2)
    for name, value in network._replace(reachable=[(other, member_port)]).environment().items():
        monkeypatch.setenv(name, value)
    with socket.create_server((other, member_port)), socket.socket(type=socket.SOCK_DGRAM) as datagrams:
        datagrams.bind((other, other_port))
        asyncio.run(check(member_port, (other, other_port)))
        with pytest.raises(BlockingIOError):
            datagrams.recv(1, socket.MSG_DONTWAIT)


def test_consul_sees_the_interface_and_name_of_the_container(network: container.ContainerNetwork) -> None:
    for template in ('{{ GetInterfaceIP "eth0" }}', "{{ GetPrivateIP }}"):
        assert sockaddr.expand(template, sockaddr.host_interfaces) == network.address
    assert sockaddr.advertisable(sockaddr.host_interfaces(), 4) == [network.address]
    assert sockaddr.host_name() == "one"


def test_clusters_with_one_seed_get_different_addresses() -> None:
    assert set(container.allocate_addresses(3, "same")).isdisjoint(container.allocate_addresses(3, "same"))
