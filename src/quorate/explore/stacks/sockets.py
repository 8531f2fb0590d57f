"""Reads the TCP sockets of processes from procfs(5). Without procfs, a process has none."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from quorate.explore.stacks.frames import Stack, Thread
from quorate.runtime.process.syscalls import awaited_descriptor, read_procfs, socket_inode_of, socket_inodes, thread_ids

ESTABLISHED: Final = "01"
SYN_SENT: Final = "02"
_LISTEN: Final = "0A"


class TcpSocket(NamedTuple):
    """A line of ``/proc/net/tcp``. An address is ``HOST:PORT`` in hexadecimal."""

    local: str
    remote: str
    state: str
    inode: int


class Ports(NamedTuple):
    """The ports of a connection."""

    client: int
    server: int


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


class SocketWaits:
    """Tells for which TCP connections threads and tasks are waiting."""

    def __init__(self) -> None:
        self._ports: dict[int, Ports | None] = {}
        """The known sockets, by inode. The value is None for other protocols than TCP."""

    def of_threads(self, pids: Iterable[int]) -> dict[Thread, Ports]:
        """Ask the kernel. A thread that runs an event loop is left out, because it waits for many connections."""
        threads = [Thread(pid, thread) for pid in pids for thread in thread_ids(pid)]
        return self._connections({thread: awaited_descriptor(thread.pid, thread.id) for thread in threads})

    def of_tasks(self, stacks: Iterable[Stack]) -> dict[Thread, Ports]:
        return self._connections({stack.thread: stack.descriptor for stack in stacks})

    def _connections(self, descriptors: Mapping[Thread, int | None]) -> dict[Thread, Ports]:
        found = {}
        for thread, descriptor in descriptors.items():
            if descriptor is not None and (ports := self._ports_of(thread.pid, descriptor)):
                found[thread] = ports
        return found

    def _ports_of(self, pid: int, descriptor: int) -> Ports | None:
        inode = socket_inode_of(pid, descriptor)
        if not inode:
            return None
        if inode not in self._ports:
            self._ports |= {one.inode: Ports(port_of(one.local), port_of(one.remote)) for one in tcp_sockets(pid)}
        return self._ports.setdefault(inode, None)
