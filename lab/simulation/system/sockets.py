"""Stream sockets and a selector in memory, with the interfaces of the standard library's."""

import errno
import io
import itertools
import os
import selectors
import socket
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from random import Random
from typing import Any, Self

from lab.simulation.system.scheduler import ThreadScheduler, Waiters
from quorate.common.time_units import MICROSECOND, SECOND

_WINDOW_BYTES = 256 << 10
"""The limit on the bytes that were sent on a connection, and not yet read."""
_PACKET_BYTES = 4 << 10
"""A slow link delivers this many bytes at a time."""
_LATENCY = (50 * MICROSECOND, 500 * MICROSECOND)
_LOOPBACK = "127.0.0.1"


def _error(code: int) -> OSError:
    return OSError(code, os.strerror(code))


class Loopback:
    """The ports of one machine. A port belongs to one socket, whatever host it was bound to."""

    def __init__(self, scheduler: ThreadScheduler, random: Random) -> None:
        self.scheduler = scheduler
        self.random = random
        self.bound: dict[object, Socket] = {}
        """The sockets by port and type, or by the inode of their file."""
        self.links: dict[int, tuple[int, int]] = {}
        """The target port and the bytes per second of each slow link, by its own port."""
        self.ports = itertools.count(20_000)

    def slow_link(self, port: int, bytes_per_s: int) -> int:
        """Return a port whose connections lead to ``port``, each at a limited rate in both directions."""
        link = next(self.ports)
        self.links[link] = port, bytes_per_s
        return link


class Socket:
    """A TCP or unix socket. A UDP socket can be bound, and receives nothing."""

    network: Loopback

    def __init__(self, family: int = socket.AF_INET, type: int = socket.SOCK_STREAM, proto: int = 0) -> None:
        self.family, self.type, self.proto = family, type, proto
        self.waiters: Waiters = []
        self.selectors: list[Waiters] = []
        """The waiters of the selectors that watch this socket."""
        self._scheduler = self.network.scheduler
        self._descriptor = -1
        self._timeout_s: float | None = None
        self._name: Any = "" if family == socket.AF_UNIX else (_LOOPBACK, 0)
        self._key: object = None
        self._backlog: deque[Socket] | None = None
        self._peer: Socket | None = None
        self._bytes_per_s = 0
        self._received = bytearray()
        self._unread = 0
        """The bytes that this socket has sent, and that its peer has not read."""
        self._last_arrival = 0
        self._at_end = False
        self._shut_down = False
        self._files = 0
        self._closing = False
        self._open()

    def _open(self) -> None:
        """Give the socket to the current process."""
        self._process = self._scheduler.current.process
        self._descriptor = next(number for number in itertools.count(3) if number not in self._process.sockets)
        self._process.sockets[self._descriptor] = self

    @classmethod
    def pair(cls, *_: object) -> tuple[Self, Self]:
        first, second = cls(socket.AF_UNIX), cls(socket.AF_UNIX)
        first._peer, second._peer = second, first
        return first, second

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def fileno(self) -> int:
        return self._descriptor

    def setsockopt(self, *_: object) -> None:
        """Ignore the option."""

    def getsockopt(self, *_: object) -> int:
        return 0

    def settimeout(self, seconds: float | None) -> None:
        self._timeout_s = seconds

    def gettimeout(self) -> float | None:
        return self._timeout_s

    def setblocking(self, blocking: bool) -> None:
        self._timeout_s = None if blocking else 0.0

    def getsockname(self) -> Any:
        return self._name

    def getpeername(self) -> Any:
        if self._peer is None:
            raise _error(errno.ENOTCONN)
        return self._peer._name

    # ---- Readiness

    def readable(self) -> bool:
        return bool(self._received or self._at_end or self._backlog) and not self._process.ended

    def writable(self) -> bool:
        return (self._unread < _WINDOW_BYTES or self._at_end) and not self._process.ended

    def _notify(self) -> None:
        for waiters in (self.waiters, *self.selectors):
            self._scheduler.wake(waiters)

    def _require(self, ready: Callable[[], bool]) -> None:
        if self._descriptor < 0:
            raise _error(errno.EBADF)
        if not ready() and not self._scheduler.wait_for(ready, self.waiters, self._timeout_s):
            raise TimeoutError("timed out") if self._timeout_s else _error(errno.EAGAIN)

    # ---- Connections

    def _key_of(self, address: Any) -> object:
        return os.stat(address).st_ino if self.family == socket.AF_UNIX else (address[1], self.type)

    def bind(self, address: Any) -> None:
        if self.family == socket.AF_UNIX:
            os.close(os.open(address, os.O_CREAT | os.O_EXCL))
        else:
            address = (address[0], address[1] or next(self.network.ports))
        key = self._key_of(address)
        if key in self.network.bound:
            raise _error(errno.EADDRINUSE)
        self._name, self._key = address, key
        self.network.bound[key] = self

    def listen(self, backlog: int = 0) -> None:
        self._backlog = self._backlog or deque()

    def connect(self, address: Any) -> None:
        """Connect at once. The latency applies to the data."""
        if self.family != socket.AF_UNIX and address[1] in self.network.links:
            port, self._bytes_per_s = self.network.links[address[1]]
            address = (address[0], port)
        listener = self.network.bound.get(self._key_of(address))
        if listener is None or listener._backlog is None or self._process.ended:
            raise _error(errno.ECONNREFUSED)
        accepted = type(self)(self.family, self.type)
        del self._process.sockets[accepted._descriptor]
        accepted._process, accepted._descriptor = listener._process, -1
        if self.family != socket.AF_UNIX:
            self._name, accepted._name = (_LOOPBACK, self.network.random.randrange(32_768, 65_536)), address[:2]
            accepted._bytes_per_s = self._bytes_per_s
        self._peer, accepted._peer = accepted, self
        listener._backlog.append(accepted)
        listener._notify()

    def accept(self) -> tuple[Socket, Any]:
        self._require(self.readable)
        assert self._backlog is not None
        accepted = self._backlog.popleft()
        accepted._open()
        return accepted, accepted.getpeername()

    def shutdown(self, how: int) -> None:
        if how != socket.SHUT_RD and self._peer is not None and not self._shut_down:
            self._shut_down = True
            self._transmit(b"")

    def disconnect(self) -> None:
        """End the connection and free the port. The descriptor stays valid."""
        self.shutdown(socket.SHUT_RDWR)
        if self.network.bound.get(self._key) is self:
            del self.network.bound[self._key]
        while self._backlog:
            self._backlog.pop().disconnect()

    def close(self) -> None:
        self._closing = True
        if self._descriptor >= 0 and not self._files:
            self.disconnect()
            del self._process.sockets[self._descriptor]
            self._descriptor = -1

    # ---- Data

    def send(self, data: bytes | bytearray | memoryview, flags: int = 0) -> int:
        self._require(self.writable)
        if self._shut_down or self._peer is None or (self._at_end and self._unread >= _WINDOW_BYTES):
            raise _error(errno.EPIPE)
        sent = bytes(data[: _WINDOW_BYTES - self._unread])
        self._unread += len(sent)
        size = _PACKET_BYTES if self._bytes_per_s else _WINDOW_BYTES
        for start in range(0, len(sent), size):
            self._transmit(sent[start : start + size])
        return len(sent)

    def sendmsg(self, buffers: Iterable[bytes]) -> int:
        return self.send(b"".join(buffers))

    def sendall(self, data: bytes) -> None:
        while data:
            data = data[self.send(data) :]

    def _transmit(self, data: bytes) -> None:
        """Deliver data after all earlier data. No data means the end of the stream."""
        assert self._peer is not None
        rate = self._bytes_per_s
        earliest = self._scheduler.now + self.network.random.randint(*_LATENCY)
        self._last_arrival = max(self._last_arrival, earliest) + (len(data) * SECOND // rate if rate else 0)
        self._scheduler.call_at(self._last_arrival, partial(self._peer._arrive, data))

    def _arrive(self, data: bytes) -> None:
        self._received += data
        self._at_end = not data
        self._notify()

    def recv(self, size: int, flags: int = 0) -> bytes:
        self._require(self.readable)
        data = bytes(self._received[:size])
        del self._received[:size]
        assert self._peer is not None
        was_full = self._peer._unread >= _WINDOW_BYTES
        self._peer._unread -= len(data)
        if was_full:
            self._peer._notify()
        return data

    def recv_into(self, buffer: memoryview) -> int:
        data = self.recv(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def makefile(self, mode: str) -> io.BufferedReader:
        """Return a reader, which keeps the socket open, as ``http.client`` expects."""
        self._files += 1
        return io.BufferedReader(socket.SocketIO(self, "rb"))  # type: ignore[arg-type]

    def _decref_socketios(self) -> None:
        self._files -= 1
        if self._closing:
            self.close()


class Selector(selectors._BaseSelectorImpl):
    """A selector for the sockets of the current process."""

    def __init__(self) -> None:
        super().__init__()
        self._scheduler = Socket.network.scheduler
        self._waiters: Waiters = []
        self._watched: dict[int, tuple[selectors.SelectorKey, Socket]] = {}

    def register(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        key = super().register(fileobj, events, data)
        watched = self._scheduler.current.process.sockets[key.fd]
        watched.selectors.append(self._waiters)
        self._watched[key.fd] = key, watched
        return key

    def unregister(self, fileobj: Any) -> selectors.SelectorKey:
        key = super().unregister(fileobj)
        _, watched = self._watched.pop(key.fd)
        watched.selectors = [each for each in watched.selectors if each is not self._waiters]
        return key

    def modify(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        self.unregister(fileobj)
        return self.register(fileobj, events, data)

    def _ready(self) -> list[tuple[selectors.SelectorKey, int]]:
        found = []
        for key, watched in self._watched.values():
            events = selectors.EVENT_READ if watched.readable() else 0
            if key.events & selectors.EVENT_WRITE and watched.writable():
                events |= selectors.EVENT_WRITE
            if events & key.events:
                found.append((key, events & key.events))
        return found

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self._scheduler.polled()
        deadline = self._scheduler.deadline(timeout)
        while not (found := self._ready()) and (deadline is None or self._scheduler.now < deadline):
            self._scheduler.wait(self._waiters, deadline)
        return found

    def close(self) -> None:
        for descriptor in list(self._watched):
            self.unregister(descriptor)
        super().close()
