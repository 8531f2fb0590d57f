"""The real and the simulated network behind one interface, with a handler that records its events."""

import asyncio
import os
import socket
from collections.abc import Callable
from functools import cache, partial
from random import Random
from typing import Any

import uvloop
from tests.servers.integration.runtime.harness import contexts
from tests.servers.integration.simulation.runner import run_until
from tests.servers.unit.simulation.worlds import TwoMachines
from tests.support.processes import free_ports

from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.network import _FIN, ConnectionEnd
from lab.simulation.engine.scheduler import RandomStream
from quorate.common.disk import File
from quorate.common.environment import Connection, Environment, Listener
from quorate.common.time_units import MILLISECOND, MINUTE
from quorate.errors import RemoteProtocolError
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment

FLOOD = 3 << 20
"""More bytes than the socket buffers and the high-water mark together."""
CONTENT = Random(1).randbytes(FLOOD)
"""The content of the file that connections send from."""
FILE = "segment"
_SOCKET_BUFFER = 200_000


class Endpoint:
    """A handler that records its events, and checks the order that ``Handler`` promises."""

    def __init__(self, network: Network, paused: bool) -> None:
        self.connection: Connection
        self.is_connected = False
        self.data = bytearray()
        self.writable = True
        self.reason: str | None = None
        self.reading = not paused
        self.rejects = False
        """The next bytes are a protocol error."""
        self._network = network

    def _expect(self, condition: bool, violation: str) -> None:
        # the real environment logs a handler's exception and goes on
        if not condition:
            self._network.violations.append(violation)

    def connected(self, connection: Connection) -> None:
        self._expect(not self.is_connected and self.reason is None, "connected twice, or after closed")
        self.is_connected = True
        self.connection = connection
        self._network.limit_buffers(connection)
        if not self.reading:
            connection.pause_reading()

    def received(self, data: bytes) -> None:
        self._expect(self.is_connected and self.reason is None, "received without a connection")
        self._expect(self.reading, "received while reading is paused")
        self._expect(bool(data), "received no bytes")
        if self.rejects:
            raise RemoteProtocolError("rejected")
        self.data += data

    def writing_paused(self) -> None:
        self._expect(self.writable and self.reason is None, "writing paused twice, or after closed")
        self.writable = False

    def writing_resumed(self) -> None:
        self._expect(not self.writable and self.reason is None, "writing resumed twice, or after closed")
        self.writable = True

    def closed(self, reason: str) -> None:
        self._expect(self.reason is None, "closed twice")
        self.reason = reason


class Network:
    """One process that connects to itself."""

    env: Environment
    host: str
    file: File

    def __init__(self) -> None:
        self.violations: list[str] = []
        self.listener: Listener | None = None
        self.endpoints: list[Endpoint] = []
        """Clients at even indexes, each followed by its server."""

    def call(self, action: Callable[[], Any]) -> None:
        """Run ``action`` as one callback of the process."""
        raise NotImplementedError

    def limit_buffers(self, connection: Connection) -> None:
        """Keep the kernel's buffers well below ``FLOOD``."""

    def half_close(self, connection: Connection) -> None:
        """Send FIN and go on reading. ``Connection`` cannot do this, but other programs' clients do."""
        raise NotImplementedError

    def listen(self, port: int) -> None:
        self.listener = self.env.listen(self.host, port, lambda: self.endpoints[-1])

    def connect(self, port: int, client_paused: bool, server_paused: bool, timeout: int = 1 * MINUTE) -> None:
        client = Endpoint(self, client_paused)
        self.endpoints += client, Endpoint(self, server_paused)
        self.env.connect(self.host, port, client, timeout)


@cache
def _port() -> int:
    return free_ports(1)[0]


class RealNetwork(Network):
    """``folder`` holds ``FILE``."""

    env: AsyncioEnvironment
    host = "127.0.0.1"

    def __init__(self, folder: os.PathLike[str], tls: bool) -> None:
        super().__init__()
        self.port = _port()
        self.loop = uvloop.new_event_loop()
        self.loop.set_exception_handler(lambda _, context: self.violations.append(str(context)))
        self.env = AsyncioEnvironment(self.loop)
        if tls:
            self.env = self.env.secured(*_contexts())
        self._disk = FileDisk(os.fspath(folder), self.loop)
        self.file = self._disk.file(FILE)

    def call(self, action: Callable[[], Any]) -> None:
        async def call() -> None:
            action()

        self.loop.run_until_complete(call())

    def limit_buffers(self, connection: Connection) -> None:
        for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
            _transport(connection).get_extra_info("socket").setsockopt(socket.SOL_SOCKET, option, _SOCKET_BUFFER)

    def half_close(self, connection: Connection) -> None:
        _transport(connection).write_eof()

    def close(self) -> None:
        if self.listener is not None:
            self.listener.close()
        connected = [endpoint for endpoint in self.endpoints if endpoint.is_connected]
        for endpoint in connected:
            endpoint.connection.abort()
        self.env.close()
        ended = run_until(self.loop, lambda: all(endpoint.reason is not None for endpoint in connected))
        self._disk.close()
        self.loop.close()
        assert ended, "abort did not end every connection"


_contexts = cache(contexts)


def _transport(connection: Any) -> asyncio.Transport:
    transport: asyncio.Transport = connection._transport
    return transport


class SimulatedNetwork(Network):
    def __init__(self, seed: int) -> None:
        super().__init__()
        self.world = world = TwoMachines(seed, delay=MILLISECOND // 10, split=0.3)
        self.host = world.one.address
        self.env = self._process = world.one.start(Random(seed))
        files = VirtualFiles(RandomStream(seed, "files"))
        files.get_or_create(FILE).write(0, CONTENT)
        disk = VirtualDisk(world.scheduler, RandomStream(seed, "disk"), files, MILLISECOND)
        disk.open(partial(world.one.enter, self._process))
        self.file = disk.file(FILE)

    def call(self, action: Callable[[], Any]) -> None:
        self.world.one.enter(self._process, action)
        self._raise_failure()

    def settle(self, ms: int = 100) -> None:
        self.world.run(ms)
        self._raise_failure()

    def _raise_failure(self) -> None:
        if self.world.failures:
            raise self.world.failures.pop()

    def half_close(self, connection: Connection) -> None:
        assert isinstance(connection, ConnectionEnd)
        connection.transmit(_FIN)
