"""The ``Connection`` implementation for asyncio transports.

Handlers know nothing about asyncio; one thin ``asyncio.Protocol`` per connection forwards the events. An exception in a
handler closes only its own connection. A :class:`RemoteProtocolError` is the peer's fault and is logged as one warning
line. Any other exception is a bug and is logged with its traceback.
"""

import asyncio
import logging
import os
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol, cast

from quorate.common.disk import File
from quorate.common.environment import Handler
from quorate.common.time_units import SECOND
from quorate.errors import RemoteProtocolError
from quorate.runtime.net.sendfile import FileSender
from quorate.runtime.process import syscalls
from quorate.runtime.tls.context import describe_ssl_error

_log = logging.getLogger(__name__)

WRITE_HIGH_WATER = 1 << 20
WRITE_LOW_WATER = 1 << 18
SHUTDOWN_TIMEOUT = 30 * SECOND
"""How long a closing connection waits for the peer to read more data or, with TLS, to close its side."""
KEEPALIVE = (60, 10, 3)
"""TCP keepalive probes a peer after a minute of silence, and drops it after another half minute."""
_UNKNOWN_ADDRESS = ("?", 0)


class _Write(Protocol):
    def __call__(self, data: bytes) -> None: ...


def _discard(data: bytes) -> None:
    """Ignore ``data``. This replaces ``write`` on a closing connection."""


def relay_eof(handler: Handler | None) -> bool:
    """Offer the peer's EOF to a handler. Return True if the handler will close the connection itself.

    Only the handlers of a proxy have a method for that. For all others, a half-close ends the connection.
    """
    relay = getattr(handler, "relay_eof", None)
    return relay is not None and bool(relay())


class Stream(asyncio.BaseProtocol):
    """One connection: an asyncio protocol on one side, and a ``Connection`` on the other."""

    def __init__(self, accept: Callable[[], Handler]) -> None:
        self._accept = accept
        self.released: Callable[[], None] | None = None
        """Called once when the connection has ended, for admission control."""
        self._handler: Handler | None = None
        self._transport: asyncio.Transport | None = None
        self._closed = False
        self._paused = False
        """True if the handler has been notified that writing is paused."""
        self._reading = True
        self._early = b""
        """Bytes that arrived while reading was paused, and that nothing may overtake.

        uvloop ignores a pause inside ``connection_made``.
        """
        self._timer: asyncio.TimerHandle | None = None
        self._sending: FileSender | None = None
        """The output queue while a file is being sent. ``write`` appends to it."""
        self.peer = _UNKNOWN_ADDRESS
        self.local = _UNKNOWN_ADDRESS
        self.reason = ""
        """The reason for closing, if this side closed the connection."""
        self.certificate = b""
        self.made = False
        """True once the handler has been called with ``connected``."""
        self._send: _Write = _discard
        """Passes bytes to the transport."""
        self.write: _Write = _discard

    # ---- The asyncio protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        stream = cast(asyncio.Transport, transport)
        self._loop = asyncio.get_running_loop()
        self._transport = stream
        self.peer = address_of(stream.get_extra_info("peername"))
        self.local = address_of(stream.get_extra_info("sockname"))
        sock = stream.get_extra_info("socket")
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
        """Let the transport close, unless the handler relays the EOF, or reading is paused.

        If reading is paused, the transport reports the EOF again when reading resumes.
        """
        if not self._closed and (not self._reading or self._early or relay_eof(self._handler)):
            return True
        if self.queued():
            self._linger()
        return False

    def data_received(self, data: bytes) -> None:
        handler = self._handler
        if self._closed or handler is None:
            return
        if not self._reading or self._early:
            self._early += data
            if not self._reading:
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
        released, self.released = self.released, None
        if released is not None:
            released()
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
            _log.exception("connection %s:%d: its handler failed while closing", *self.peer)

    def failed(self, error: Exception) -> None:
        if isinstance(error, RemoteProtocolError):
            _log.warning("connection %s:%d is dropped: %s", *self.peer, error)
            self.reason = self.reason or f"broke the protocol: {error}"
        else:
            _log.error("connection %s:%d is dropped: its handler failed", *self.peer, exc_info=error)
            self.reason = self.reason or "failed here"
        self.abort()

    # ---- The Connection interface

    @property
    def encrypted(self) -> bool:
        return False

    async def ready(self) -> None:
        """Wait until an outgoing connection has been passed to its handler. Raises OSError."""

    def abandon(self, reason: str) -> None:
        """Abandon a connection attempt, which may have succeeded just as it timed out.

        uvloop then closes the transport without calling ``connection_lost``. asyncio calls it, and that call is
        ignored.
        """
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

    def write_eof(self) -> None:
        """Shut down the sending side after the queued data. Do not use this with TLS or with ``send_file``."""
        if self._transport is not None and not self._transport.is_closing():
            with suppress(OSError):  # The next read reports the error.
                self._transport.write_eof()

    def _finish(self, transport: asyncio.Transport) -> None:
        """Close the transport after it has been given the last byte."""
        transport.close()

    def _linger(self) -> None:
        """Abort the closing connection once the peer has read nothing for ``SHUTDOWN_TIMEOUT``."""
        if self._timer is None:
            self._timer = self._loop.call_later(SHUTDOWN_TIMEOUT / SECOND, self._lingered, self.queued())

    def _lingered(self, queued: int) -> None:
        """Abort unless the queue has shrunk below ``queued``, its size when the timer started."""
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

    # ---- Sending files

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
    """Set the TCP options. Raises OSError."""
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    # Keepalive eventually detects a dead peer or network, even on an idle connection.
    syscalls.keep_alive(sock, *KEEPALIVE)


def address_of(name: object) -> tuple[str, int]:
    """Convert a socket address to (IP address, port)."""
    if not isinstance(name, tuple):
        return _UNKNOWN_ADDRESS  # the socket was closed before its address could be read
    host = str(name[0])
    # An IPv4 peer on a dual-stack socket: ACLs and limits use its IPv4 address.
    if host.startswith("::ffff:") and "." in host:
        host = host[7:]
    return host, int(name[1])


def describe_error(error: Exception) -> str:
    """Return a short phrase for the log: the operating system's own message, without asyncio's additions."""
    if isinstance(error, socket.gaierror):
        return str(error.strerror or error).lower()
    if isinstance(error, ssl.SSLError):
        return describe_ssl_error(error)
    if isinstance(error, OSError) and error.errno is not None:
        return os.strerror(error.errno).lower()
    return str(error).lower() or type(error).__name__
