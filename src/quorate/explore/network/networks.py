"""The networks in which the search listens for a process, and connects to it."""

import asyncio
import errno
import os
import socket
from collections import defaultdict
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from quorate.common.environment import Handler
from quorate.explore.network.gateway import Gateway, Handover
from quorate.explore.network.names import Names
from quorate.explore.network.namespaces import NAME_SERVER, Namespaces
from quorate.faults.forwarder import Address
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.net.listener import StreamListener
from quorate.runtime.net.stream import Stream

HOST: Final = "127.0.0.1"
ANY_HOST: Final = ""
_BATCH: Final = 8
"""The number of sockets to fetch from the helper at a time."""


class Network(AsyncioEnvironment):
    """The machine's own network. In every kind of network, ``connect`` reaches the machine's servers."""

    is_private = False
    enter: Callable[[], None] | None = None
    """The ``preexec_fn`` of a process that runs in this network."""

    def __init__(self) -> None:
        super().__init__(asyncio.get_running_loop())

    def new_socket(self, family: int = socket.AF_INET) -> socket.socket:
        return socket.socket(family)

    @property
    def has_waiting_call(self) -> bool:
        """Whether a process of this network looks idle only because the search has yet to answer its system call."""
        return False

    def route(self, client: socket.socket, port: int) -> Address:
        """Return the address at which a socket of ``new_socket`` reaches a port of this network. Raises OSError."""
        return HOST, port

    def port_of(self, real: int) -> int:
        """Return the port under which this network's processes know a port that the kernel reports."""
        return real

    def destination_of(self, peer: Address, local: Address) -> Address:
        """Return the address that the client of a new connection has asked for."""
        return local

    def bind(self, host: str, port: int) -> list[socket.socket]:
        """Return listening sockets for an IPv4 address or for ``ANY_HOST``. Raises OSError."""
        return self.open_listeners(host, port)

    def open_listeners(self, host: str, port: int) -> list[socket.socket]:
        sockets = [self._listener(socket.AF_INET, host, port)]
        if host == ANY_HOST:
            with suppress(OSError):  # The system may have no IPv6.
                sockets.append(self._listener(socket.AF_INET6, host, port))
        return sockets

    def _listener(self, family: int, host: str, port: int) -> socket.socket:
        listener = self.new_socket(family)
        try:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            # With this option, one host of a port can lead to another server than all other hosts.
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, self.is_private and port != 0)
            if family == socket.AF_INET6:
                listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            listener.bind((host, port))
            listener.listen()
        except OSError:
            listener.close()
            raise
        return listener

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> StreamListener:
        return self.listen_on(self.bind(host, port), accept)

    def spawn(self, work: Coroutine[None, None, None]) -> None:
        """Run a coroutine until the network is closed."""
        self._start(work)


class PrivateNetwork(Network):
    """A network that leads only to the search. Connections to the servers in ``gateways`` may use any login.

    ``name_server`` is the UDP socket at which its DNS queries arrive.
    """

    is_private = True

    def __init__(self, name_server: socket.socket, names: Names, gateways: Mapping[Address, Gateway]) -> None:
        super().__init__()
        self._gateways = gateways
        self._bound: set[Address] = set()
        self._name_server = name_server
        name_server.setblocking(False)
        self.loop.add_reader(name_server, names.respond, name_server)

    def bind(self, host: str, port: int) -> list[socket.socket]:
        if (host, port) in self._bound:
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
        sockets = super().bind(host, port)
        self._bound.add((host, sockets[0].getsockname()[1]))
        return sockets

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        if gateway := self._gateways.get((host, port)):
            self.spawn(Handover(handler).run(gateway))
        else:
            super().connect(host, port, handler, timeout)

    def close(self) -> None:
        self.loop.remove_reader(self._name_server)
        self._name_server.close()
        super().close()


class NamespaceNetwork(PrivateNetwork):
    """A network namespace."""

    def __init__(self, namespaces: Namespaces, names: Names, gateways: Mapping[Address, Gateway]) -> None:
        self._namespaces = namespaces
        self._descriptor = namespaces.new_network()
        self._spare: dict[int, list[socket.socket]] = defaultdict(list)
        self.enter = partial(namespaces.enter, self._descriptor)
        [name_server] = namespaces.sockets(self._descriptor, socket.AF_INET, socket.SOCK_DGRAM, 1)
        name_server.bind((NAME_SERVER, 53))
        super().__init__(name_server, names, gateways)

    def new_socket(self, family: int = socket.AF_INET) -> socket.socket:
        if not self._spare[family]:
            self._spare[family] = self._namespaces.sockets(self._descriptor, family, socket.SOCK_STREAM, _BATCH)
        return self._spare[family].pop()

    def close(self) -> None:
        for spares in self._spare.values():
            for spare in spares:
                spare.close()
        os.close(self._descriptor)
        super().close()


class AllNetworks(Network):
    """Listens on the same port in the machine's network and in private ones, so that any process can connect."""

    def __init__(self, networks: Sequence[Network]) -> None:
        super().__init__()
        self._private = [network for network in networks if network.is_private]

    def bind(self, host: str, port: int) -> list[socket.socket]:
        sockets = super().bind(host, port)
        port = sockets[0].getsockname()[1]
        return sockets + [each for network in self._private for each in network.bind(host, port)]


class Endpoint(NamedTuple):
    """A port on the loopback interface of a network."""

    network: Network
    port: int

    def is_open(self) -> bool:
        with suppress(ConnectionRefusedError), self.network.new_socket() as probe:
            probe.settimeout(0.1)
            return probe.connect_ex(self.network.route(probe, self.port)) == 0
        return False

    async def connect(self) -> socket.socket:
        """Return a connected socket. Raises OSError."""
        client = self.network.new_socket()
        try:
            client.setblocking(False)
            await self.network.loop.sock_connect(client, self.network.route(client, self.port))
        except BaseException:
            client.close()
            raise
        return client

    def attach(self, handler: Handler) -> None:
        """Open a connection. The handler gets ``connected`` or ``closed``."""

        async def connect() -> None:
            try:
                await self.network.loop.create_connection(lambda: Stream(lambda: handler), sock=await self.connect())
            except OSError as error:
                handler.closed(str(error))

        self.network.spawn(connect())
