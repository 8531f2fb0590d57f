"""Detects connections that bypass the proxies, for example because an app takes an address from its ``.env`` file.

Such a connection is dangerous: the search would repeat writes on a server whose data it neither restores nor compares.
The sockets are sampled from procfs(5), so a connection pool is detected, but a brief connection may be missed. Unix
sockets are not detected. Only ``--host-network`` needs this check.
"""

import os
import struct
from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase
from ipaddress import IPv6Address, ip_address
from itertools import chain

from quorate.common.address import join_host_port
from quorate.explore.application.apps import ApplicationError
from quorate.explore.stacks.sockets import ESTABLISHED, SYN_SENT, TcpSocket, inodes_of, port_of, tcp_sockets
from quorate.faults.forwarder import Address


class BypassDetector:
    """Watches the apps of one runner. ``allowed`` has the scenario's ``outside``."""

    def __init__(self, allowed: Sequence[Address]) -> None:
        self._allowed = [f"{host.replace('localhost', '127.0.0.1')}:{port}" for host, port in allowed]
        self._checked: set[int] = set()
        """The inodes of the sockets that are already checked. Reading the kernel's table takes milliseconds."""

    def check(self, apps: Mapping[str, Sequence[int]]) -> None:
        """Raise ApplicationError if an app is connected to anything but the search, an app or an allowed address."""
        owners = {inode: name for name, pids in apps.items() for inode in inodes_of(pids)}
        unchecked = owners.keys() - self._checked
        if not unchecked:
            return
        sockets = tcp_sockets()
        self._checked = owners.keys() - {one.inode for one in sockets if one.state == SYN_SENT}

        family = [os.getpid(), *chain.from_iterable(apps.values())]
        for one in sockets:
            if one.inode not in unchecked or one.state != ESTABLISHED:
                continue
            address = _readable(one.remote)
            if any(fnmatchcase(address, pattern) for pattern in self._allowed):
                continue
            # The kernel's table can skip lines while sockets are closing, so confirm the result with a second read.
            if _leaves(one, sockets, family) and _leaves(one, tcp_sockets(), family):
                raise ApplicationError(
                    f"apps.{owners[one.inode]} is connected to {address}, expected only the addresses in the search's "
                    "variables. Writes to that server would be repeated, but neither undone nor compared. "
                    "Override the address from the app's .env or settings under [env], "
                    f'or allow it with outside = ["{address}"]'
                )


def _leaves(connection: TcpSocket, sockets: Sequence[TcpSocket], family: Sequence[int]) -> bool:
    """Return whether a connection is open, and leads to a server outside these processes."""
    inodes = inodes_of(family)
    own_ports = {port_of(one.local) for one in sockets if one.inode in inodes and one != connection}
    is_incoming = port_of(connection.local) in own_ports
    return connection in sockets and not is_incoming and port_of(connection.remote) not in own_ports


def _readable(address: str) -> str:
    # The kernel prints each 32 bits of the host as a number in the machine's byte order.
    words = struct.iter_unpack(">I", bytes.fromhex(address.partition(":")[0]))
    host = ip_address(b"".join(struct.pack("=I", word) for (word,) in words))
    if isinstance(host, IPv6Address):
        host = host.ipv4_mapped or host  # Java reaches IPv4 servers from IPv6 sockets.
    return join_host_port(str(host), port_of(address))
