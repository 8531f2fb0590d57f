"""The ports of a network that has no namespace. Each stands for a free port on the machine's loopback interface."""

import errno
import os
import socket
import threading
from collections import deque
from typing import Final

from quorate.explore.network.networks import ANY_HOST, HOST
from quorate.explore.network.seccomp import refusal
from quorate.explore.network.socket_addresses import MAPPED
from quorate.faults.forwarder import Address

ONLY_IPV6: Final = "::"
"""The host of an IPv6 listener that may have an IPv4 listener beside it on the same port."""
_RECENT_MAX: Final = 4096
_UNIDENTIFIED_MAX: Final = 256


def loopback(sock: socket.socket) -> str:
    """Return the host with which a socket of either family reaches 127.0.0.1."""
    return HOST if sock.family == socket.AF_INET else MAPPED + HOST


class PortTable:
    """Maps the addresses that the processes use to real ports. Any thread may use it. Close it after use.

    A bound socket that never listens holds each real port. So no other program can get that port while its process is
    down, and the kernel itself decides whether a port is in use or refuses a connection.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._holders: dict[Address, socket.socket] = {}
        self._of_search: set[int] = set()
        """The real ports on which the search listens."""
        self._unaccepted: set[tuple[int, int]] = set()
        self._destinations: dict[tuple[int, int], Address] = {}
        """The address that each recent connection to the search has asked for, by its two real ports."""
        self.incoming: deque[tuple[int, int]] = deque(maxlen=_UNIDENTIFIED_MAX)
        """The two real ports of the recent connections to the processes' own listeners."""

    def bind(self, sock: socket.socket, host: str, port: int, *, for_search: bool = False) -> int:
        """Bind a socket, and return its port in this network. Port 0 selects a free one. Raises OSError."""
        with self._lock:
            if not for_search and (HOST, port) in self._holders:
                raise refusal(errno.EADDRINUSE)
            if (host, port) not in self._holders:
                port = self._hold(host, port)
            real = self._holders[host, port].getsockname()[1]
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.bind((loopback(sock), real))
            (self._of_search.add if for_search else self._of_search.discard)(real)
            return port

    def _hold(self, host: str, port: int) -> int:
        holder = socket.socket()
        holder.bind((HOST, 0))
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        chosen = port or holder.getsockname()[1]
        if not port and self._real_port(HOST, chosen):
            with holder:
                return self._hold(host, port)
        self._holders[host, chosen] = holder
        return chosen

    def release(self, host: str, port: int) -> None:
        """Give up a port that the system has chosen for a socket that is now closed."""
        with self._lock:
            if holder := self._holders.pop((host, port), None):
                holder.close()

    def _real_port(self, host: str, port: int) -> int:
        holders = (self._holders.get((each, port)) for each in (host, ANY_HOST, ONLY_IPV6))
        return next((holder.getsockname()[1] for holder in holders if holder), 0)

    def port_of(self, real: int) -> int:
        """Return the port in this network for which a real port stands."""
        with self._lock:
            return next((port for (_, port), holder in self._holders.items() if holder.getsockname()[1] == real), real)

    def connect(self, sock: socket.socket, host: str, port: int) -> bool:
        """Connect without waiting. Return False if the listener's queue delays the connection. Raises OSError."""
        host = HOST if host in ("0.0.0.0", "::", "::1") else host
        with self._lock:
            if not (real := self._real_port(host, port)):
                raise refusal(errno.ECONNREFUSED)
            was_blocking = os.get_blocking(sock.fileno())
            os.set_blocking(sock.fileno(), False)
            if (error := sock.connect_ex((loopback(sock), real))) == errno.EINPROGRESS:
                error = sock.connect_ex((loopback(sock), real))  # On loopback, the result is usually known by now.
            os.set_blocking(sock.fileno(), was_blocking)
            if error not in (0, errno.EALREADY):
                raise refusal(error)
            ports = sock.getsockname()[1], real
            if real in self._of_search:
                self._unaccepted.add(ports)
                self._destinations.pop(ports, None)
                self._destinations[ports] = host, port
                if len(self._destinations) > _RECENT_MAX:
                    del self._destinations[next(iter(self._destinations))]
            else:
                self.incoming.append(ports)
            return not error

    def route(self, client: socket.socket, port: int) -> Address:
        """Return the real address to which the search must connect its own socket. Raises OSError."""
        with self._lock:
            if not (real := self._real_port(HOST, port)):
                raise refusal(errno.ECONNREFUSED)
        client.bind((HOST, 0))
        self.incoming.append((client.getsockname()[1], real))
        return HOST, real

    def admit(self, client: Address, real: int) -> bool:
        """Return whether a connection that the search has accepted was opened by ``connect``."""
        with self._lock:
            is_expected = client[0] == HOST and (client[1], real) in self._unaccepted
            if is_expected:
                self._unaccepted.remove((client[1], real))
            return is_expected

    def destination_of(self, client: int, real: int) -> Address:
        """Return the address that the client of a new connection has asked for. Port 0 means that it is unknown."""
        return self._destinations.get((client, real), (HOST, 0))

    def close(self) -> None:
        for holder in self._holders.values():
            holder.close()
