"""A UDP server that sends at most one response to each datagram, and a client for one exchange."""

import asyncio
import contextlib
import logging
import socket
from collections.abc import Callable
from functools import partial

from quorate.runtime.net import container
from quorate.runtime.net.asyncio_environment import cannot_listen
from quorate.runtime.process import syscalls

log = logging.getLogger(__name__)

Responder = Callable[[bytes, Callable[[bytes | None], None]], None]
"""Takes a datagram and a callback. It passes the response, or None, to the callback, either at once or later."""
SIZE_MAX = 65_535
_READ_BATCH = 64
"""The maximum number of datagrams handled per event loop iteration."""


class DatagramListener:
    """A listening UDP port. The constructor raises UsageError if the address is unavailable."""

    def __init__(self, loop: asyncio.AbstractEventLoop, host: str, port: int, responder: Responder) -> None:
        self._loop = loop
        self._responder = responder
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self._socket = socket.socket(family, socket.SOCK_DGRAM)
        try:
            self._socket.setblocking(False)
            if family == socket.AF_INET6:
                self._socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0 if host == "::" else 1)
            if self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) < SIZE_MAX:
                # Enlarge the send buffer (9 KiB by default on macOS), because macOS sends no datagram that exceeds it.
                syscalls.set_buffer(self._socket, socket.SO_SNDBUF, SIZE_MAX)
            self._socket.bind((host, port))
        except (OSError, UnicodeError) as error:
            self._socket.close()
            raise cannot_listen(f"{host}:{port} (UDP)", error) from None
        self.address: tuple[str, int] = self._socket.getsockname()[:2]
        loop.add_reader(self._socket, self._read)

    def _read(self) -> None:
        for _ in range(_READ_BATCH):
            try:
                data, sender = self._socket.recvfrom(SIZE_MAX)
            except OSError:
                # No more datagrams are waiting, or an earlier sender was unreachable.
                return
            try:
                self._responder(data, partial(self._send, sender))
            except Exception:
                # A bug in the handler loses this response, but does not stop the server.
                log.exception("failed to handle a datagram")

    def _send(self, receiver: tuple[str, int], response: bytes | None) -> None:
        if response is not None:
            # If the socket is full or closed, the response is dropped, as any datagram may be.
            with contextlib.suppress(OSError):
                self._socket.sendto(response, receiver)

    def close(self) -> None:
        self._loop.remove_reader(self._socket)
        self._socket.close()


class DatagramExchange(asyncio.DatagramProtocol):
    """Sends one datagram from a new port. ``done`` receives the response, or None after an error or the timeout."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        address: tuple[str, int],
        data: bytes,
        timeout_s: float,
        done: Callable[[bytes | None], None],
    ) -> None:
        self._response: asyncio.Future[bytes | None] = loop.create_future()
        self._task = loop.create_task(self._run(loop, address, data, timeout_s, done))

    async def _run(
        self,
        loop: asyncio.AbstractEventLoop,
        address: tuple[str, int],
        data: bytes,
        timeout_s: float,
        done: Callable[[bytes | None], None],
    ) -> None:
        response = None
        with contextlib.suppress(OSError, UnicodeError):
            container.require_reachable(*address)
            async with asyncio.timeout(timeout_s):
                transport, _ = await loop.create_datagram_endpoint(lambda: self, remote_addr=address)
                with contextlib.closing(transport):
                    transport.sendto(data)
                    response = await self._response
        done(response)

    def datagram_received(self, data: bytes, addr: object) -> None:
        if not self._response.done():
            self._response.set_result(data)

    def error_received(self, exc: Exception) -> None:
        if not self._response.done():
            self._response.set_result(None)
