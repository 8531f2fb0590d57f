"""One connection of the real environment.

Handlers are plain objects that know no asyncio; a thin ``asyncio.Protocol`` per connection passes events on. Whatever a
handler raises ends its own connection and nothing else: a :class:`RemoteProtocolError` is the peer's fault and one
warning line, anything else is a bug of ours and is logged with its traceback.
"""

import asyncio
import logging
import os
import socket
import ssl
from collections.abc import Callable
from typing import Protocol, cast

from quorate.common.disk import File
from quorate.common.environment import Handler
from quorate.errors import RemoteProtocolError
from quorate.runtime.net.admission import Admission
from quorate.runtime.net.sendfile import FileSender
from quorate.runtime.tls.context import describe_ssl_error

_log = logging.getLogger(__name__)

WRITE_HIGH_WATER = 1 << 20
WRITE_LOW_WATER = 1 << 18
SHUTDOWN_SECONDS = 30.0
"""After we have closed a connection, the peer has so long to take more of the rest, or (with TLS) to close it, too."""
KEEPALIVE = {"TCP_KEEPIDLE": 60, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 3}
"""The kernel asks a peer that has been silent for a minute, and gives the connection up after half a minute without an answer.
By name, because ``quorate.testing`` must load on systems that lack one of them."""
_NOWHERE = ("?", 0)


class _Write(Protocol):
    def __call__(self, data: bytes) -> None: ...


def _discard(data: bytes) -> None:
    """What ``write`` is on a connection that is closing."""


class Stream(asyncio.BaseProtocol):
    """One connection: asyncio's callbacks on one side, ``Connection`` on the other."""

    __slots__ = (
        "_accept",
        "_admission",
        "_closed",
        "_early",
        "_entered",
        "_handler",
        "_loop",
        "_paused",
        "_reading",
        "_send",
        "_sending",
        "_timer",
        "_transport",
        "certificate",
        "local",
        "made",
        "peer",
        "reason",
        "write",
    )

    def __init__(self, accept: Callable[[], Handler], admission: Admission | None = None) -> None:
        """``admission``: says whether a connection that was accepted is one too many."""
        self._accept = accept
        self._admission = admission
        self._entered = False
        """It was admitted, and counts."""
        self._handler: Handler | None = None
        self._transport: asyncio.Transport | None = None
        self._closed = False
        self._paused = False
        """The handler was told that writing is paused."""
        self._reading = True
        self._early = b""
        """Bytes that came although reading was paused: uvloop ignores a pause made within ``connection_made``."""
        self._timer: asyncio.TimerHandle | None = None
        self._sending: FileSender | None = None
        """What waits for a file to be sent, and that file; ``write`` adds to it."""
        self.peer = _NOWHERE
        self.local = _NOWHERE
        self.reason = ""
        """Why we closed it, if we did."""
        self.certificate = b""
        self.made = False
        """The handler was told of it."""
        self._send: _Write = _discard
        """Gives bytes to the transport."""
        self.write: _Write = _discard

    # ---- asyncio's side ---------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        stream = cast(asyncio.Transport, transport)
        self._loop = asyncio.get_running_loop()
        self._transport = stream
        self.peer = address_of(stream.get_extra_info("peername"))
        self.local = address_of(stream.get_extra_info("sockname"))
        sock = stream.get_extra_info("socket")
        if self._admission is not None:
            self._entered = self._admission.enter(sock.fileno(), self.peer[0])
            if not self._entered:
                self.abort()
                return
        try:
            if sock.family != socket.AF_UNIX:
                _set_up(sock)
        except OSError:
            self.reason = "closed while it was being accepted"
        stream.set_write_buffer_limits(high=WRITE_HIGH_WATER, low=WRITE_LOW_WATER)
        self._begin(stream)

    def _begin(self, transport: asyncio.Transport) -> None:
        self._open(transport.write)

    def _open(self, send: _Write) -> None:
        self.write = self._send = send
        self.made = True
        try:
            self._handler = handler = self._accept()
            handler.connected(self)
        except Exception as error:
            self.failed(error)

    def eof_received(self) -> bool:
        """The connection is closed then, unless reading is paused: the end is read again after the pause."""
        if not (self._reading or self._closed):
            return True
        if self.queued():
            self._linger()
        return False

    def data_received(self, data: bytes) -> None:
        handler = self._handler
        if self._closed or handler is None:
            return
        if not self._reading:
            self._early += data
            self.pause_reading()
            return
        try:
            handler.received(data)
        except Exception as error:
            self.failed(error)

    def pause_writing(self) -> None:
        if self._sending is not None:
            self._sending.blocked = True
        else:
            self._pause(True)

    def resume_writing(self) -> None:
        if self._sending is not None:
            self._sending.blocked = False
            self._sending.resume()
        else:
            self._pause(False)

    def _pause(self, paused: bool) -> None:
        self._paused = paused
        if self._handler is not None:
            try:
                (self._handler.writing_paused if paused else self._handler.writing_resumed)()
            except Exception as error:
                self.failed(error)

    def connection_lost(self, exc: Exception | None) -> None:
        self._closed = True
        self._cancel_timer()
        if self._entered and self._admission is not None:
            self._entered = False
            self._admission.leave(self.peer[0])
        self._stop_sending()
        handler = self._handler
        self._handler = None
        if handler is None:
            return
        if not self.reason:
            self.reason = "closed by the peer" if exc is None else describe_error(exc)
        try:
            handler.closed(self.reason)
        except Exception:
            _log.exception("connection %s:%d: its handler failed at the end", *self.peer)

    def failed(self, error: Exception) -> None:
        if isinstance(error, RemoteProtocolError):
            _log.warning("connection %s:%d is dropped: %s", *self.peer, error)
            self.reason = self.reason or f"broke the protocol: {error}"
        else:
            _log.error("connection %s:%d is dropped: its handler failed", *self.peer, exc_info=error)
            self.reason = self.reason or "failed here"
        self.abort()

    # ---- the handler's side -----------------------------------------------------------------------------------------

    @property
    def encrypted(self) -> bool:
        return False

    async def ready(self) -> None:
        """Of a connection that we opened: returns when the handler has it. Raises OSError."""

    def given_up(self, reason: str) -> None:
        """It may have been made just as its time was up. uvloop closes its transport then and never tells of that; asyncio does, and is not heard."""
        self.reason = self.reason or reason
        self.abort()
        self.connection_lost(None)

    def close(self) -> None:
        if not self._closed and self._transport is not None:
            self._closed = True
            self.write = _discard
            self.reason = self.reason or "closed here"
            if self.queued():
                self._linger()
            if self._sending is None:
                self._finish(self._transport)

    def _finish(self, transport: asyncio.Transport) -> None:
        """The transport has got the last byte."""
        transport.close()

    def _linger(self) -> None:
        """Abort the closing connection once the peer has taken nothing for ``SHUTDOWN_SECONDS``."""
        if self._timer is None:
            self._timer = self._loop.call_later(SHUTDOWN_SECONDS, self._lingered, self.queued())

    def _lingered(self, queued: int) -> None:
        """``queued``: the bytes that waited for the peer when its time began."""
        self._timer = None
        if self.queued() < queued:
            self._linger()
        else:
            self.abort()

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def abort(self) -> None:
        self._closed = True
        self._stop_sending()
        self.reason = self.reason or "dropped here"
        if self._transport is not None:
            self._transport.abort()

    def pause_reading(self) -> None:
        self._reading = False
        if not self._closed and self._transport is not None:
            self._transport.pause_reading()

    def resume_reading(self) -> None:
        self._reading = True
        if self._closed or self._transport is None:
            return
        if self._early:
            self._loop.call_soon(self._deliver_early)
        else:
            self._transport.resume_reading()

    def _deliver_early(self) -> None:
        if self._reading and self._early:
            data, self._early = self._early, b""
            self.resume_reading()
            Stream.data_received(self, data)

    def queued(self) -> int:
        if self._transport is None:
            return 0
        waiting = 0 if self._sending is None else self._sending.size
        return waiting + self._transport.get_write_buffer_size()

    # ---- files

    def send_file(self, file: File, offset: int, length: int) -> None:
        transport = self._transport
        if self._closed or transport is None:
            return
        if self._sending is None:
            self._sending = FileSender(transport, self._send, self.encrypted, self._moved, self._cannot_send)
            self._sending.blocked = self._paused
            self.write = self._sending.write
            transport.set_write_buffer_limits(high=1, low=0)
        self._sending.send(file, offset, length)

    def _moved(self) -> None:
        sending = self._sending
        if sending is None or self._transport is None:
            return
        if sending.over:
            self._sending = None
            self._transport.set_write_buffer_limits(high=WRITE_HIGH_WATER, low=WRITE_LOW_WATER)
            if self._closed:
                self._finish(self._transport)
                return
            self.write = self._send
        if self.queued() <= WRITE_LOW_WATER if self._paused else self.queued() > WRITE_HIGH_WATER:
            self._pause(not self._paused)

    def _cannot_send(self, why: str) -> None:
        _log.warning("connection %s:%d is dropped: %s", *self.peer, why)
        self.reason = why
        self.abort()

    def _stop_sending(self) -> None:
        self.write = self._send = _discard
        if self._sending is not None:
            self._sending.stop()
            self._sending = None


def _set_up(sock: socket.socket) -> None:
    """Raises OSError."""
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    # whoever is gone without a word, its machine or the network, is noticed in the end, though we have nothing to say to it
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in KEEPALIVE.items():
        sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)


def address_of(name: object) -> tuple[str, int]:
    if not isinstance(name, tuple):
        return _NOWHERE  # the socket was gone before it could be asked
    host = str(name[0])
    # an IPv4 peer of a socket that serves both families: ACLs and limits go by its IPv4 address
    if host.startswith("::ffff:") and "." in host:
        host = host[7:]
    return host, int(name[1])


def describe_error(error: Exception) -> str:
    """One phrase for the log. asyncio prefixes and joins messages; the system's own is what people know."""
    if isinstance(error, socket.gaierror):
        return str(error.strerror or error).lower()
    if isinstance(error, ssl.SSLError):
        return describe_ssl_error(error)
    if isinstance(error, OSError) and error.errno is not None:
        return os.strerror(error.errno).lower()
    return str(error).lower() or type(error).__name__
