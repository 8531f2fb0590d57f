"""Sends the service table's status probes to many members at once.

It uses one selector, and neither threads nor asyncio, so that the supervisor can share its selector and commands start
quickly.
"""

import os
import selectors
import socket
import time
from collections.abc import Callable

from quorate.cluster.services import StatusProbe

MAX_REPLY_BYTES = 1 << 20

ProbeCallback = Callable[[bytes, str | None], None]
"""Called once with the response and None, or with ``b""`` and the reason for the failure."""


class PendingProbe:
    """A probe in flight: it connects, sends its request, and reads until the response is complete."""

    def __init__(
        self,
        host: str,
        addresses: list[tuple[int, str, int]],
        probe: StatusProbe,
        deadline: float,
        callback: ProbeCallback,
    ) -> None:
        self.host = host
        self.addresses = addresses
        self.probe = probe
        self.deadline = deadline
        self.callback = callback
        self.sock: socket.socket | None = None
        self.received = b""
        self.reason = "no address"


class Prober:
    """Runs probes concurrently. Call :meth:`turn` repeatedly while any are :attr:`pending`."""

    would_block: tuple[type[OSError], ...] = (BlockingIOError,)
    """The exceptions which mean that a socket must be read again later."""

    def __init__(self, selector: selectors.BaseSelector) -> None:
        self._selector = selector
        self._pending: list[PendingProbe] = []
        self._hosts: dict[str, list[tuple[int, str]] | OSError] = {}

    @property
    def pending(self) -> int:
        return len(self._pending)

    def probe(self, host: str, port: int, probe: StatusProbe, timeout: float, callback: ProbeCallback) -> None:
        """Send a probe to ``host:port``. ``callback`` may be called before this returns."""
        found = self._look_up(host)
        if isinstance(found, OSError):
            callback(b"", found.strerror or str(found))
            return
        addresses = [(family, address, port) for family, address in found]
        pending_probe = PendingProbe(host, addresses, probe, time.monotonic() + timeout, callback)
        self._pending.append(pending_probe)
        self._connect(pending_probe)

    def _look_up(self, host: str) -> list[tuple[int, str]] | OSError:
        """Return the address families and IP addresses of ``host``. This blocks, but only once per host."""
        if host not in self._hosts:
            began = time.monotonic()
            try:
                found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
                self._hosts[host] = [(int(family), str(where[0])) for family, _, _, _, where in found]
            except OSError as error:
                self._hosts[host] = error
            # The lookup has blocked the other probes, so extend their deadlines by the time that it took.
            for pending_probe in self._pending:
                pending_probe.deadline += time.monotonic() - began
        return self._hosts[host]

    def turn(self) -> None:
        """Wait for the next event or deadline, and handle it. At least one probe must be pending."""
        for key, events in self._selector.select(max(0.0, self.deadline - time.monotonic())):
            key.data(events)
        self.expire()

    @property
    def deadline(self) -> float:
        """The earliest deadline of the pending probes."""
        return min((pending_probe.deadline for pending_probe in self._pending), default=float("inf"))

    def expire(self) -> None:
        """Fail the probes that have timed out. A caller that polls the selector itself must call this."""
        now = time.monotonic()
        for pending_probe in [late for late in self._pending if late.deadline <= now]:
            self.finish(pending_probe, b"", "no response in time")

    def close(self) -> None:
        """Drop all pending probes without calling their callbacks."""
        for pending_probe in self._pending:
            self._drop_socket(pending_probe)
        self._pending.clear()

    def _connect(self, pending_probe: PendingProbe) -> None:
        while pending_probe.addresses:
            family, host, port = pending_probe.addresses.pop(0)
            sock = pending_probe.sock = socket.socket(family, socket.SOCK_STREAM)
            sock.setblocking(False)
            try:
                sock.connect((host, port))
            except BlockingIOError:
                self.watch(pending_probe, sock, selectors.EVENT_WRITE, self._connected)
                return
            except OSError as error:
                pending_probe.reason = error.strerror or str(error)
                sock.close()
                pending_probe.sock = None
                continue
            self.begin(pending_probe, sock)
            return
        self.finish(pending_probe, b"", pending_probe.reason)

    def watch(
        self,
        pending_probe: PendingProbe,
        sock: socket.socket,
        events: int,
        then: Callable[[PendingProbe, socket.socket], None],
    ) -> None:
        """Call ``then`` on each of these events, replacing the socket's previous registration."""

        def handle(_: int) -> None:
            if pending_probe.sock is sock:
                then(pending_probe, sock)

        self._forget(sock)
        self._selector.register(sock, events, handle)

    def _forget(self, sock: socket.socket) -> None:
        if sock in self._selector.get_map():
            self._selector.unregister(sock)

    def _connected(self, pending_probe: PendingProbe, sock: socket.socket) -> None:
        error = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        self._forget(sock)
        if error:
            pending_probe.reason = os.strerror(error)
            sock.close()
            pending_probe.sock = None
            self._connect(pending_probe)
            return
        self.begin(pending_probe, sock)

    def begin(self, pending_probe: PendingProbe, sock: socket.socket) -> None:
        """Start the exchange on a connected socket."""
        self.send(pending_probe, sock)

    def send(self, pending_probe: PendingProbe, sock: socket.socket) -> None:
        try:
            # A request always fits into the send buffer of a new connection.
            sock.send(pending_probe.probe.request)
        except OSError as error:
            self.finish(pending_probe, b"", error.strerror or str(error))
            return
        self.watch(pending_probe, sock, selectors.EVENT_READ, self._receive)

    def _receive(self, pending_probe: PendingProbe, sock: socket.socket) -> None:
        while pending_probe.sock is sock:
            try:
                data = sock.recv(65536)
            except self.would_block:
                return
            except OSError as error:
                # The connection is reset if the server closes it before reading the whole request.
                self.finish(pending_probe, pending_probe.received, error.strerror or str(error))
                return
            pending_probe.received += data
            if len(pending_probe.received) > MAX_REPLY_BYTES:
                self.finish(pending_probe, b"", "the response is too long")
            elif not data or pending_probe.probe.is_complete(pending_probe.received):
                self.finish(pending_probe, pending_probe.received, "the connection was closed without a response")

    def _drop_socket(self, pending_probe: PendingProbe) -> None:
        sock, pending_probe.sock = pending_probe.sock, None
        if sock is not None:
            self._forget(sock)
            sock.close()

    def finish(self, pending_probe: PendingProbe, response: bytes, reason: str) -> None:
        self._drop_socket(pending_probe)
        self._pending.remove(pending_probe)
        pending_probe.callback(response, None if response else reason)
