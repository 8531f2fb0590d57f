"""Lets a client log in to one of the search's servers with any user name and password.

The server itself keeps its secret password, because other users of the machine can reach it. A gateway logs in on the
client's behalf, and then leaves the connection to the proxy. It serves only private networks.
"""

import asyncio
import logging
import socket
from abc import ABC, abstractmethod
from typing import cast
from urllib.parse import unquote, urlsplit

from quorate.common.environment import Connection, Handler
from quorate.errors import QuorateError
from quorate.runtime.net.stream import Stream

log = logging.getLogger(__name__)


class Gateway(ABC):
    """The login of one server, whose URL has an administrator's credentials."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        self.url = url
        self.address = parts.hostname or "", parts.port or 0
        self.user, self.password = unquote(parts.username or ""), unquote(parts.password or "")
        self.databases: set[str] = set()
        """The databases that clients have named in their logins."""
        self.logins: set[Handover] = set()
        """The logins that have not ended."""

    @abstractmethod
    async def log_in(self, client: Handover, server: ServerLink) -> None:
        """Connect ``server``, and relay the login. Raises OSError, ValueError, LookupError or QuorateError."""


class ServerLink:
    """The connection to a server during a login. It reads nothing ahead, so that a proxy can take it over."""

    def __init__(self, address: tuple[str, int]) -> None:
        self._address = address
        self._loop = asyncio.get_running_loop()
        self.socket = socket.socket()

    async def connect(self) -> None:
        self.socket.close()
        self.socket = socket.socket()
        self.socket.setblocking(False)
        await self._loop.sock_connect(self.socket, self._address)

    async def read(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            if not (piece := await self._loop.sock_recv(self.socket, size - len(data))):
                raise ConnectionError("the server has closed the connection")
            data += piece
        return data

    async def write(self, data: bytes) -> None:
        await self._loop.sock_sendall(self.socket, data)


class Handover:
    """Stands in for the server of a ``Forwarder`` until the login is done, and then gives it the real connection."""

    def __init__(self, handler: Handler) -> None:
        self._handler = handler
        self._buffer = bytearray()
        self._changed = asyncio.Event()
        """Cleared only while ``read`` waits."""
        self._changed.set()
        self._has_ended = False
        self.received = handler.received
        """Sends bytes to the client."""
        self.writing_paused, self.writing_resumed = handler.writing_paused, handler.writing_resumed
        self.closed = handler.closed

    @property
    def waits_for_client(self) -> bool:
        return not self._changed.is_set()

    async def run(self, gateway: Gateway) -> None:
        self._handler.connected(cast(Connection, self))
        server = ServerLink(gateway.address)
        gateway.logins.add(self)
        try:
            await gateway.log_in(self, server)
            await asyncio.get_running_loop().create_connection(lambda: Stream(lambda: self), sock=server.socket)
        except (OSError, ValueError, LookupError, QuorateError) as error:
            if isinstance(error, QuorateError):
                log.warning("quorate: %s", error)
            server.socket.close()
            self._handler.closed(str(error))
        except asyncio.CancelledError:
            server.socket.close()
            raise
        finally:
            gateway.logins.remove(self)

    async def read(self, size: int) -> bytes:
        """Return the client's next bytes. Raises ConnectionError if the client has gone."""
        while len(self._buffer) < size:
            if self._has_ended:
                raise ConnectionError("the client has closed the connection")
            self._changed.clear()
            await self._changed.wait()
        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        return data

    def connected(self, connection: Connection) -> None:
        connection.write(bytes(self._buffer))
        self._handler.connected(connection)
        if self._has_ended:
            cast(Stream, connection).write_eof()

    # ---- The part of the Connection interface that a Forwarder uses

    def write(self, data: bytes) -> None:
        self._buffer += data
        self._changed.set()

    def close(self) -> None:
        self._has_ended = True
        self._changed.set()

    abort = write_eof = close

    def pause_reading(self) -> None:
        """Do nothing, because the responses of a login are small."""

    def resume_reading(self) -> None:
        """Do nothing."""
