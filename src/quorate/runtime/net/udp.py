"""A UDP port that answers each datagram by itself, or not at all."""

import asyncio
import contextlib
import logging
import socket
from collections.abc import Callable

from quorate.runtime.net.asyncio_environment import cannot_listen

log = logging.getLogger(__name__)

Responder = Callable[[bytes, str], bytes | None]
"""Gets a datagram and its sender's address."""
SIZE_MAX = 65_535
_AT_ONCE = 64
"""Datagrams that are answered before others have their turn."""


class DatagramListener:
    """Raises UsageError if it cannot listen."""

    def __init__(self, loop: asyncio.AbstractEventLoop, host: str, port: int, responder: Responder) -> None:
        self._loop = loop
        self._responder = responder
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self._socket = socket.socket(family, socket.SOCK_DGRAM)
        try:
            self._socket.setblocking(False)
            if family == socket.AF_INET6:
                self._socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0 if host == "::" else 1)
            self._socket.bind((host, port))
        except (OSError, UnicodeError) as error:
            self._socket.close()
            raise cannot_listen(f"{host}:{port} (UDP)", error) from None
        self.address: tuple[str, int] = self._socket.getsockname()[:2]
        loop.add_reader(self._socket, self._read)

    def _read(self) -> None:
        for _ in range(_AT_ONCE):
            try:
                data, sender = self._socket.recvfrom(SIZE_MAX)
            except OSError:
                # nothing more; or a sender that could not be reached
                return
            try:
                response = self._responder(data, str(sender[0]))
            except Exception:
                # a bug of ours costs this answer, and nothing else
                log.exception("a datagram could not be answered")
                continue
            if response is not None:
                # one that the network does not take now is lost, as any datagram may be
                with contextlib.suppress(OSError):
                    self._socket.sendto(response, sender)

    def close(self) -> None:
        self._loop.remove_reader(self._socket)
        self._socket.close()
