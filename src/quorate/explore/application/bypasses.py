"""Detects connections that bypass the proxies, for example because an app takes an address from its ``.env`` file.

Such a connection is dangerous: the search would repeat writes on a server whose data it neither restores nor compares.
The sockets are sampled from procfs(5), so a connection pool is detected, but a brief connection may be missed. Unix
sockets are not detected.
"""

import os
import struct
from collections.abc import Iterable, Mapping, Sequence
from fnmatch import fnmatchcase
from ipaddress import IPv6Address, ip_address
from itertools import chain
from typing import Final, NamedTuple

from quorate.common.address import join_host_port
from quorate.explore.application.apps import ApplicationError
from quorate.runtime.process.syscalls import read_procfs, socket_inodes

_ESTABLISHED: Final = "01"
_SYN_SENT: Final = "02"


class _Socket(NamedTuple):
    """A line of ``/proc/net/tcp``. An address is ``HOST:PORT`` in hexadecimal."""

    local: str
    remote: str
    state: str
    inode: int


class BypassDetector:
    """Watches the apps of one runner. ``allowed`` has shell patterns of ``HOST:PORT``."""

    def __init__(self, allowed: Sequence[str]) -> None:
        self._allowed = allowed
        self._checked: set[int] = set()
        """The inodes of the sockets that are already checked. Reading the kernel's table takes milliseconds."""

    def check(self, apps: Mapping[str, Sequence[int]]) -> None:
        """Raise ApplicationError if an app is connected to anything but the search, an app or an allowed address."""
        owners = {inode: name for name, pids in apps.items() for inode in _inodes(pids)}
        unchecked = owners.keys() - self._checked
        if not unchecked:
            return
        sockets = _tcp_sockets()
        self._checked = owners.keys() - {one.inode for one in sockets if one.state == _SYN_SENT}

        family = [os.getpid(), *chain.from_iterable(apps.values())]
        for one in sockets:
            if one.inode not in unchecked or one.state != _ESTABLISHED:
                continue
            address = _readable(one.remote)
            if any(fnmatchcase(address, pattern) for pattern in self._allowed):
                continue
            # The kernel's table can skip lines while sockets are closing, so confirm the result with a second read.
            if _leaves(one, sockets, family) and _leaves(one, _tcp_sockets(), family):
                raise ApplicationError(
                    f"apps.{owners[one.inode]} is connected to {address}, expected only the addresses in the search's "
                    "variables. Writes to that server would be repeated, but neither undone nor compared. "
                    "Override the address from the app's .env or settings under [env], "
                    f'or allow it with outside = ["{address}"]'
                )


def _leaves(connection: _Socket, sockets: Sequence[_Socket], family: Sequence[int]) -> bool:
    """Return whether a connection is open, and leads to a server outside these processes."""
    inodes = _inodes(family)
    own_ports = {_port(one.local) for one in sockets if one.inode in inodes and one != connection}
    is_incoming = _port(connection.local) in own_ports
    return connection in sockets and not is_incoming and _port(connection.remote) not in own_ports


def _inodes(pids: Iterable[int]) -> set[int]:
    return {inode for pid in pids for inode in socket_inodes(pid)}


def _tcp_sockets() -> list[_Socket]:
    rows = [line.split() for table in ("net/tcp", "net/tcp6") for line in read_procfs(table).splitlines()[1:]]
    return [_Socket(local=row[1], remote=row[2], state=row[3], inode=int(row[9])) for row in rows]


def _port(address: str) -> int:
    return int(address.partition(":")[2], 16)


def _readable(address: str) -> str:
    # The kernel prints each 32 bits of the host as a number in the machine's byte order.
    words = struct.iter_unpack(">I", bytes.fromhex(address.partition(":")[0]))
    host = ip_address(b"".join(struct.pack("=I", word) for (word,) in words))
    if isinstance(host, IPv6Address):
        host = host.ipv4_mapped or host  # Java reaches IPv4 servers from IPv6 sockets.
    return join_host_port(str(host), _port(address))
