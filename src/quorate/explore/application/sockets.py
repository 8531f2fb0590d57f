"""Reads the TCP sockets of processes from procfs(5). Without procfs, a process has none."""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from quorate.runtime.process.syscalls import read_procfs, socket_inodes

ESTABLISHED: Final = "01"
SYN_SENT: Final = "02"
_LISTEN: Final = "0A"


class TcpSocket(NamedTuple):
    """A line of ``/proc/net/tcp``. An address is ``HOST:PORT`` in hexadecimal."""

    local: str
    remote: str
    state: str
    inode: int


def inodes_of(pids: Iterable[int]) -> set[int]:
    return {inode for pid in pids for inode in socket_inodes(pid)}


def tcp_sockets(process: int | str = "self") -> list[TcpSocket]:
    """Return all sockets in the network of a process. Reading the kernel's table takes milliseconds."""
    tables = [read_procfs(f"{process}/net/{name}") for name in ("tcp", "tcp6")]
    rows = [line.split() for table in tables for line in table.splitlines()[1:]]
    return [TcpSocket(local=row[1], remote=row[2], state=row[3], inode=int(row[9])) for row in rows]


def port_of(address: str) -> int:
    return int(address.partition(":")[2], 16)


def listening_ports(pids: Sequence[int]) -> set[int]:
    """Return the ports on which some processes of one network listen."""
    inodes = inodes_of(pids)
    sockets = tcp_sockets(pids[0]) if inodes else []
    return {port_of(one.local) for one in sockets if one.state == _LISTEN and one.inode in inodes}
