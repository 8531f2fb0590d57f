"""Forwards the connections that the scenario's ``outside`` allows from a private network to the real servers."""

from collections.abc import Sequence
from fnmatch import fnmatchcase
from ipaddress import ip_address
from typing import Final

from quorate.common.environment import Connection, Handler
from quorate.common.time_units import SECOND
from quorate.explore.network.names import Names
from quorate.explore.network.networks import ANY_HOST, HOST, Network
from quorate.faults.forwarder import Address, Forwarder

_CONNECT_TIMEOUT: Final = 10 * SECOND
_LOOPBACK: Final = ("localhost", HOST)


def listening_address(pattern: Address, names: Names) -> Address:
    """Return the address in a private network on which the connections for a pattern arrive."""
    host, port = pattern
    address = names.address_of(host) if host not in _LOOPBACK and set(host).isdisjoint("*?[:") else HOST
    # /etc/hosts may give another name the address of localhost.
    return ANY_HOST if address == HOST else address, port


class OutsideForwarder(Forwarder):
    """Relays a connection to the host that its client has named, if one of the ``patterns`` allows that."""

    def __init__(self, network: Network, names: Names, patterns: Sequence[Address]) -> None:
        super().__init__([self._connect])
        self._network = network
        self._names = names
        self._patterns = patterns
        self._target = HOST, 0

    def connected(self, connection: Connection) -> None:
        address, port = self._network.destination_of(connection.peer, connection.local)
        hosts = [*self._names.hosts_of(address), *(_LOOPBACK if ip_address(address).is_loopback else ()), address]
        allowed = [pattern.lower() for pattern, allowed_port in self._patterns if allowed_port == port]
        if matching := [host for host in hosts if any(fnmatchcase(host, pattern) for pattern in allowed)]:
            self._target = matching[0], port
            super().connected(connection)
        else:
            connection.abort()

    def _connect(self, handler: Handler) -> None:
        self._network.connect(*self._target, handler, _CONNECT_TIMEOUT)
