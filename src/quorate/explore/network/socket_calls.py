"""Answers the socket calls of a network's processes, so that they seem to have a network namespace.

The search creates each IP socket itself, and gives the process a copy. It can then bind and connect its own copy to
other addresses than the process has named, and the socket keeps its options and its place in an event loop. The kernel
never sees an IP address that a process has chosen, so a mistake here cannot lead to one of the user's servers.

A signal can make the kernel repeat a call that has been answered, so ``bind`` and ``connect`` are idempotent.
"""

import errno
import os
import socket
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from quorate.explore.network.datagrams import Message
from quorate.explore.network.networks import ANY_HOST, HOST
from quorate.explore.network.port_table import ONLY_IPV6, PortTable, loopback
from quorate.explore.network.seccomp import SystemCall, Trap, refusal
from quorate.explore.network.socket_addresses import encode, read_address, write_address
from quorate.explore.network.unix_sockets import UnixSockets
from quorate.faults.forwarder import Address
from quorate.runtime.process import syscalls

_IP_FAMILIES: Final = socket.AF_INET & socket.AF_INET6
"""A bit that both families have, but Unix and netlink sockets do not."""
_ANY_BIT: Final = 0xFFFFFFFF
_TYPE_MASK: Final = 0xF
_PROTOCOLS: Final[dict[int, int]] = {socket.SOCK_STREAM: socket.IPPROTO_TCP, socket.SOCK_DGRAM: socket.IPPROTO_UDP}
_DNS_PORT: Final = 53
_SWEEP_MIN: Final = 128
_NAMES_MAX: Final = 4096


@dataclass
class _Copy:
    """The search's copy of a process's socket."""

    socket: socket.socket
    name: Address | None = None
    """The address to which the process has bound it."""
    peer: Address | None = None
    """The address to which it has last sent a datagram."""


class _Ends(NamedTuple):
    """The results of getsockname and getpeername for a connection. None stands for the real address."""

    name: bytes | None = None
    peer: bytes | None = None


class SocketCalls:
    """The traps of one network. Only the filter's thread may use it. Close it after the filter.

    Datagrams for port 53 go to the real port ``name_server``, and all others are discarded.
    """

    def __init__(self, ports: PortTable, unix: UnixSockets, name_server: int) -> None:
        self._ports, self._unix, self._name_server = ports, unix, name_server
        self._sink = socket.socket(type=socket.SOCK_DGRAM)
        self._sink.bind((HOST, 0))
        self._copies: dict[int, _Copy] = {}
        """By inode. A TCP socket leaves once it connects or listens, because a copy would keep it open."""
        self._free_ports: dict[Address, int] = {}
        """The inode of each socket that has left the choice of its port to the system, by its entry in the table."""
        self._sweep_at = _SWEEP_MIN
        self._listeners: dict[int, bytes] = {}
        """The result of getsockname for each listening socket, by inode."""
        self._accepted_names: dict[int, bytes] = {}
        """The result of getsockname for the connections of each listener, by its real port."""
        self._connections: dict[int, _Ends] = {}
        """The recent connections, by inode."""

    def traps(self) -> dict[str, Trap]:
        return {
            "socket": Trap(self._socket, 0, _IP_FAMILIES),
            "bind": Trap(self._bind),
            "listen": Trap(self._listen),
            "connect": Trap(self._connect),
            "getsockname": Trap(self._getsockname),
            "getpeername": Trap(self._getpeername),
            # Without an address, these two are send and recv, which need no help.
            "sendto": Trap(partial(self._send, "sendto"), 5, _ANY_BIT),
            "recvfrom": Trap(partial(self._receive, "recvfrom"), 4, _ANY_BIT),
            **{name: Trap(partial(self._send, name)) for name in ("sendmsg", "sendmmsg")},
            **{name: Trap(partial(self._receive, name)) for name in ("recvmsg", "recvmmsg")},
        }

    def _socket(self, call: SystemCall) -> int | None:
        family, flags, protocol = map(call.integer, range(3))
        if family not in (socket.AF_INET, socket.AF_INET6):
            return None
        kind = flags & _TYPE_MASK
        if kind not in _PROTOCOLS or protocol not in (0, _PROTOCOLS[kind]):
            raise refusal(errno.EPROTONOSUPPORT)
        if len(self._copies) + len(self._listeners) + len(self._free_ports) >= self._sweep_at:
            self._sweep()
        with call.memory():  # A process whose later calls could not be checked gets no socket.
            created = socket.socket(family, kind)
        self._copies[os.fstat(created.fileno()).st_ino] = _Copy(created)
        os.set_blocking(created.fileno(), not flags & os.O_NONBLOCK)
        return call.add_descriptor(created.fileno(), flags & os.O_CLOEXEC)

    def _sweep(self) -> None:
        """Forget the sockets that all processes have closed. Trapping close(2) would cost more."""
        others = [pid for pid in syscalls.process_ids() if pid != os.getpid()]
        alive = {inode for pid in others for inode in syscalls.socket_inodes(pid)}
        for inode in self._copies.keys() - alive:
            self._copies.pop(inode).socket.close()
        for inode in self._listeners.keys() - alive:
            del self._listeners[inode]
        for entry in [entry for entry, inode in self._free_ports.items() if inode not in alive]:
            self._ports.release(*entry)
            del self._free_ports[entry]
        self._sweep_at = max(_SWEEP_MIN, 2 * (len(self._copies) + len(self._listeners) + len(self._free_ports)))

    def _bind(self, call: SystemCall) -> int | None:
        address = read_address(call, *call.arguments[1:3])
        if isinstance(address, bytes):
            self._unix.note_bind(call, address)
        if not isinstance(address, tuple):
            return None
        if not (copy := self._copies.get(call.socket_inode())):
            raise refusal(errno.EINVAL)
        if not copy.name:
            self._assign(copy, *address)
        return 0

    def _assign(self, copy: _Copy, host: str, port: int) -> None:
        is_only_ipv6 = _allow_ipv4(copy.socket) or host == "::1"
        if copy.socket.type == socket.SOCK_DGRAM:
            copy.socket.bind((loopback(copy.socket), 0))
            copy.name = host, port or copy.socket.getsockname()[1]
        else:
            key = ONLY_IPV6 if is_only_ipv6 else ANY_HOST
            copy.name = host, self._ports.bind(copy.socket, key, port)
            if port:  # A program may find a free port with one socket, and use it with another.
                self._free_ports.pop((key, port), None)
            else:
                self._free_ports[key, copy.name[1]] = os.fstat(copy.socket.fileno()).st_ino

    def _listen(self, call: SystemCall) -> int | None:
        inode = call.socket_inode()
        if not (copy := self._copies.get(inode)):
            return None
        family = copy.socket.family
        if not copy.name:
            self._assign(copy, "0.0.0.0" if family == socket.AF_INET else "::", 0)
        assert copy.name
        copy.socket.listen(call.integer(1))
        self._listeners[inode] = encode(family, copy.name)
        self._accepted_names[copy.socket.getsockname()[1]] = encode(family, (HOST, copy.name[1]))
        self._copies.pop(inode).socket.close()
        return 0

    def _connect(self, call: SystemCall) -> int | None:
        address = read_address(call, *call.arguments[1:3])
        if isinstance(address, bytes):
            self._unix.check_connect(call, address)
        if not isinstance(address, tuple):
            return None
        inode = call.socket_inode()
        if not (copy := self._copies.get(inode)):
            if inode in self._connections:
                return 0
            raise refusal(errno.EISCONN if inode else errno.EBADF)
        if copy.socket.type == socket.SOCK_DGRAM:
            copy.socket.connect(self._route_datagram(copy, address))
            return 0
        _allow_ipv4(copy.socket)
        # A blocking socket need not wait here, because its first read or write waits for the connection.
        is_done = self._ports.connect(copy.socket, *address) or os.get_blocking(copy.socket.fileno())
        self._copies.pop(inode).socket.close()
        self._remember(inode, _Ends(peer=encode(copy.socket.family, address)))
        if not is_done:
            raise refusal(errno.EINPROGRESS)
        return 0

    def _remember(self, inode: int, ends: _Ends) -> None:
        self._connections[inode] = ends
        if len(self._connections) > _NAMES_MAX:
            del self._connections[next(iter(self._connections))]

    def _getsockname(self, call: SystemCall) -> int | None:
        """Report the port that the process has bound. Servers announce it, and Dubbo looks up its services by it."""
        inode = call.socket_inode()
        if copy := self._copies.get(inode):
            name = encode(copy.socket.family, copy.name) if copy.name and not copy.peer else None
        else:
            name = self._listeners.get(inode) or self._name_of_connection(inode)
        if name:
            write_address(call, call.arguments[1], call.arguments[2], name)
        return 0 if name else None

    def _name_of_connection(self, inode: int) -> bytes | None:
        # The search has no copy of an accepted socket, so it asks the kernel for the inodes of the latest connections.
        for ports in [] if inode in self._connections else reversed(self._ports.incoming.copy()):
            client, real = ports
            if accepted := syscalls.socket_inode((HOST, real), (HOST, client)):
                self._remember(accepted, _Ends(name=self._accepted_names.get(real)))
                with suppress(ValueError):
                    self._ports.incoming.remove(ports)
                if accepted == inode:
                    break
        return self._connections.get(inode, _Ends()).name

    def _getpeername(self, call: SystemCall) -> int | None:
        """Report the address that the process has asked for. A driver connects there again to cancel a query."""
        if peer := self._connections.get(call.socket_inode(), _Ends()).peer:
            write_address(call, call.arguments[1], call.arguments[2], peer)
        return 0 if peer else None

    def _route_datagram(self, copy: _Copy, address: Address) -> Address:
        _allow_ipv4(copy.socket)
        copy.peer = address
        return loopback(copy.socket), self._name_server if address[1] == _DNS_PORT else self._sink.getsockname()[1]

    def _send(self, name: str, call: SystemCall) -> int | None:
        copy = self._copies.get(call.socket_inode())
        if not copy or copy.socket.type != socket.SOCK_DGRAM:
            return None
        message = Message.of(call, name)
        address = read_address(call, message.address, message.address_size) if message.address else copy.peer
        if not isinstance(address, tuple):
            raise refusal(errno.EDESTADDRREQ)
        return message.send(call, copy.socket, self._route_datagram(copy, address))

    def _receive(self, name: str, call: SystemCall) -> int | None:
        copy = self._copies.get(call.socket_inode())
        if not copy or not copy.peer:
            return None
        return Message.of(call, name).receive(call, copy.socket, encode(copy.socket.family, copy.peer))

    def close(self) -> None:
        self._sink.close()
        for copy in self._copies.values():
            copy.socket.close()


def _allow_ipv4(sock: socket.socket) -> bool:
    """Let a socket use 127.0.0.1, where all real ports are. Return whether it was restricted to IPv6."""
    option = socket.IPPROTO_IPV6, socket.IPV6_V6ONLY
    was_restricted = sock.family == socket.AF_INET6 and bool(sock.getsockopt(*option))
    if was_restricted:
        sock.setsockopt(*option, 0)
    return was_restricted
