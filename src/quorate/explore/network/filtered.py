"""The networks of a seccomp filter: private ones where namespaces are forbidden, and the one of ``build``.

Connections to Unix sockets are refused, except to those of the search's own commands. Two copies of an app cannot bind
the same abstract name.
"""

import errno
import logging
import socket
from collections.abc import Collection, Mapping
from typing import Any

from quorate.common.address import join_host_port
from quorate.explore.network.gateway import Gateway
from quorate.explore.network.names import Names
from quorate.explore.network.networks import HOST, Network, PrivateNetwork
from quorate.explore.network.port_table import PortTable
from quorate.explore.network.read_only_files import ReadOnlyFiles
from quorate.explore.network.seccomp import Filter, SystemCall, Trap, refusal
from quorate.explore.network.socket_addresses import read_address
from quorate.explore.network.socket_calls import SocketCalls
from quorate.explore.network.unix_sockets import UnixSockets
from quorate.faults.forwarder import Address

log = logging.getLogger(__name__)


class _Listener(socket.socket):
    """A listener of the search. Its real port is open to all users of the machine, and a gateway accepts any login.

    It therefore closes each connection that does not come from the network's own processes.
    """

    def __init__(self, ports: PortTable, host: str, port: int) -> None:
        super().__init__()
        self._ports = ports
        try:
            self._name = host or "0.0.0.0", ports.bind(self, host, port, for_search=True)
            self.listen()
        except OSError:
            self.close()
            raise

    def getsockname(self) -> Any:
        return self._name

    def accept(self) -> tuple[socket.socket, Any]:
        while True:
            connection, client = super().accept()
            if self._ports.admit(client, connection.getsockname()[1]):
                return connection, client
            connection.close()


class FilteredNetwork(PrivateNetwork):
    """A private network whose ports are in a ``PortTable``."""

    def __init__(
        self, unix: UnixSockets, files: ReadOnlyFiles, names: Names, gateways: Mapping[Address, Gateway]
    ) -> None:
        name_server = socket.socket(type=socket.SOCK_DGRAM)
        name_server.bind((HOST, 0))
        super().__init__(name_server, names, gateways)
        self._ports = PortTable()
        self._calls = SocketCalls(self._ports, unix, name_server.getsockname()[1])
        self._filter = Filter(self._calls.traps() | files.traps())
        self.enter = self._filter.enter

    @property
    def has_waiting_call(self) -> bool:
        return self._filter.has_waiting_call

    def open_listeners(self, host: str, port: int) -> list[socket.socket]:
        return [_Listener(self._ports, host, port)]

    def route(self, client: socket.socket, port: int) -> Address:
        return self._ports.route(client, port)

    def port_of(self, real: int) -> int:
        return self._ports.port_of(real)

    def destination_of(self, peer: Address, local: Address) -> Address:
        return self._ports.destination_of(peer[1], local[1])

    def close(self) -> None:
        self._filter.close()
        self._calls.close()
        self._ports.close()
        super().close()


class BuildNetwork(Network):
    """The machine's network, without the ``refused`` ports of any host."""

    def __init__(self, unix: UnixSockets, files: ReadOnlyFiles, refused: Collection[int]) -> None:
        super().__init__()
        self._unix, self._refused = unix, refused
        self._reported: set[int] = set()
        self._filter = Filter({"bind": Trap(self._bind), "connect": Trap(self._check_connect)} | files.traps())
        self.enter = self._filter.enter

    def _bind(self, call: SystemCall) -> None:
        if isinstance(address := read_address(call, *call.arguments[1:3]), bytes):
            self._unix.note_bind(call, address)

    def _check_connect(self, call: SystemCall) -> None:
        address = read_address(call, *call.arguments[1:3])
        if isinstance(address, bytes):
            self._unix.check_connect(call, address)
        elif address and address[1] in self._refused:
            if address[1] not in self._reported:
                self._reported.add(address[1])
                log.warning(
                    "quorate: build was not allowed to connect to %s, which may be your own server. "
                    "Run migrations in schema, and skip the tests in build",
                    join_host_port(*address),
                )
            raise refusal(errno.ECONNREFUSED)

    def close(self) -> None:
        self._filter.close()
        super().close()
