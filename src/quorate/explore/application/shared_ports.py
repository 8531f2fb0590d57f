"""Handles the addresses that are fixed in an application's settings, such as a port that its compose file publishes.

Normally each process has its own proxy, which tells the search which process sent a request. A fixed address is shared
by all processes, so each connection to it is forwarded to the proxy of the process that opened it.
"""

from collections.abc import Callable
from typing import Final

from quorate.common.environment import Connection, Handler
from quorate.common.time_units import SECOND
from quorate.faults.forwarder import Address, Forwarder
from quorate.faults.processes import pid_of
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment

_CONNECT_TIMEOUT: Final = 5 * SECOND


class SharedPortForwarder(Forwarder):
    """Relays a connection to ``target(pid)``. The id is 0 if the system does not tell which process has connected."""

    def __init__(self, network: AsyncioEnvironment, address: Address, target: Callable[[int], Address]) -> None:
        super().__init__([self._connect])
        self._network = network
        self._address = address
        self._target = target
        self._pid = 0

    def connected(self, connection: Connection) -> None:
        self._pid = pid_of(connection.peer, self._address)
        super().connected(connection)

    def _connect(self, handler: Handler) -> None:
        self._network.connect(*self._target(self._pid), handler, _CONNECT_TIMEOUT)
