"""The real world behind :class:`quorate.runtime.environment.Environment`: an asyncio loop, TCP, the system's clocks.

Handlers are plain objects that know no asyncio; a thin ``asyncio.Protocol`` per connection passes events on. Whatever a
handler raises ends its own connection and nothing else: a :class:`RemoteProtocolError` is the peer's fault and one
warning line, anything else is a bug of ours and is logged with its traceback.

``asyncio.BufferedProtocol`` is used with TLS alone: without it the loop would fill our buffer instead of making ``bytes``,
but handlers take ``bytes``, so the copy stays.
"""

import asyncio
import contextlib
import copy
import errno
import logging
import os
import socket
import ssl
import time
from collections.abc import Callable
from random import Random
from typing import Protocol, cast

from quorate.errors import RemoteProtocolError, UnavailableError, UsageError
from quorate.runtime import admission, localsocket
from quorate.runtime.admission import Admission
from quorate.runtime.environment import MILLISECOND, Handler
from quorate.runtime.notify import ServiceManager
from quorate.runtime.sending import Sending
from quorate.runtime.tls import HANDSHAKE_SECONDS, phrase
from quorate.storage.disk import File

_log = logging.getLogger(__name__)

BACKLOG = 4096
"""Connections that may wait to be accepted (the kernel caps it at net.core.somaxconn)."""
WRITE_HIGH_WATER = 1 << 20
WRITE_LOW_WATER = 1 << 18
KEEPALIVE = {"TCP_KEEPIDLE": 60, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 3}
"""The kernel asks a peer that has been silent for a minute, and gives the connection up after half a minute without an answer.
By name, because ``quorate.testing`` must load on systems that lack one of them."""
_NOWHERE = ("?", 0)
_TLS_HANDSHAKE = b"\x16"
"""The first byte of every connection with TLS."""


class _Write(Protocol):
    def __call__(self, data: bytes) -> None: ...


def _discard(data: bytes) -> None:
    """What ``write`` is on a connection that is closing."""


class _Stream(asyncio.BaseProtocol):
    """One connection: asyncio's callbacks on one side, ``Connection`` on the other."""

    __slots__ = (
        "_accept",
        "_admission",
        "_closed",
        "_entered",
        "_handler",
        "_paused",
        "_sending",
        "_transport",
        "local",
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
        self._sending: Sending | None = None
        """What waits for a file to be sent, and that file; ``write`` adds to it."""
        self.peer = _NOWHERE
        self.local = _NOWHERE
        self.reason = ""
        """Why we closed it, if we did."""
        self.write: _Write = _discard

    # ---- asyncio's side ---------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        stream = cast(asyncio.Transport, transport)
        self._transport = stream
        self.peer = _address(stream.get_extra_info("peername"))
        self.local = _address(stream.get_extra_info("sockname"))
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
        self.write = stream.write
        try:
            self._handler = handler = self._accept()
            handler.connected(self)
        except Exception as error:
            self.failed(error)

    def eof_received(self) -> None:
        """The connection is closed then."""

    def data_received(self, data: bytes) -> None:
        handler = self._handler
        if self._closed or handler is None:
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
            self._sending.go_on()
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
        if self._entered and self._admission is not None:
            self._entered = False
            self._admission.leave(self.peer[0])
        self._stop_sending()
        handler = self._handler
        self._handler = None
        if handler is None:
            return
        if not self.reason:
            self.reason = "closed by the peer" if exc is None else _phrase(exc)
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
    def certificate(self) -> bytes:
        tls = None if self._transport is None else self._transport.get_extra_info("ssl_object")
        return b"" if tls is None else tls.getpeercert(binary_form=True) or b""

    @property
    def made(self) -> bool:
        return self._transport is not None

    def given_up(self, reason: str) -> None:
        """It was made just as its time was up. uvloop closes its transport then and never tells of that; asyncio does, and is not heard."""
        self.reason = self.reason or reason
        self.abort()
        self.connection_lost(None)

    def close(self) -> None:
        if not self._closed and self._transport is not None:
            self._closed = True
            self.write = _discard
            self.reason = self.reason or "closed here"
            if self._sending is None:
                self._transport.close()

    def abort(self) -> None:
        self._closed = True
        self._stop_sending()
        self.reason = self.reason or "dropped here"
        if self._transport is not None:
            self._transport.abort()

    def pause_reading(self) -> None:
        if not self._closed and self._transport is not None:
            self._transport.pause_reading()

    def resume_reading(self) -> None:
        if not self._closed and self._transport is not None:
            self._transport.resume_reading()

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
            self._sending = Sending(transport, self._moved, self._cannot_send)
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
                self._transport.close()
                return
            self.write = self._transport.write
        if self.queued() <= WRITE_LOW_WATER if self._paused else self.queued() > WRITE_HIGH_WATER:
            self._pause(not self._paused)

    def _cannot_send(self, why: str) -> None:
        _log.warning("connection %s:%d is dropped: %s", *self.peer, why)
        self.reason = why
        self.abort()

    def _stop_sending(self) -> None:
        self.write = _discard
        if self._sending is not None:
            self._sending.stop()
            self._sending = None


_DECRYPTED = 256 << 10


class _SecureStream(_Stream, asyncio.BufferedProtocol):
    """With TLS. Without a buffer of ours, uvloop takes new memory of 256 KiB for each read: that costs several times what decrypting a request does."""

    __slots__ = ("_buffer",)

    def __init__(self, buffer: memoryview, accept: Callable[[], Handler], admission: Admission | None = None) -> None:
        """``buffer``: may be that of all connections of an event loop, as it is emptied before the loop does anything else."""
        super().__init__(accept, admission)
        self._buffer = buffer

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self.data_received(bytes(self._buffer[:nbytes]))


class _Listener:
    """Sockets that accept on one port, maybe of several addresses."""

    __slots__ = ("_closed", "_greeting", "_servers", "_sockets", "address")

    def __init__(self, sockets: list[socket.socket]) -> None:
        self._sockets = sockets
        self._servers: list[asyncio.Server] = []
        self._greeting: list[asyncio.Task[None]] = []
        self._closed = False
        self.address = _address(sockets[0].getsockname())

    async def serve(self, loop: asyncio.AbstractEventLoop, make: Callable[[], _Stream], backlog: int) -> None:
        for sock in self._sockets:
            if not self._closed:
                create = loop.create_unix_server if sock.family == socket.AF_UNIX else loop.create_server
                self._servers.append(await create(make, sock=sock, backlog=backlog))
        if self._closed:
            self.close()

    def secure(self, greeter: "_Greeter") -> None:
        """Serve with TLS."""
        self._greeting = [greeter.loop.create_task(greeter.accept(sock)) for sock in self._sockets]

    def close(self) -> None:
        self._closed = True
        for server in self._servers:
            server.close()
        for task in self._greeting:
            task.cancel()
        for sock in self._sockets:
            sock.close()


class _Greeter:
    """Accepts connections with TLS. Asyncio's own servers tell of one after its handshake, which would be too late to refuse it:
    clients that never finish theirs could take all descriptors."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        make: Callable[[], _Stream],
        admission: Admission,
        tls: ssl.SSLContext,
        plain_too: bool,
    ) -> None:
        self.loop = loop
        self._make = make
        self._admission = admission
        self._tls = tls
        self._plain_too = plain_too
        self._greeted: set[asyncio.Task[None]] = set()

    async def accept(self, listening: socket.socket) -> None:
        while True:
            try:
                sock, address = await self.loop.sock_accept(listening)
            except OSError as error:
                _log.warning("no connection can be accepted: %s", _phrase(error))
                await asyncio.sleep(1)
                continue
            host = _address(address)[0]
            if not self._admission.enter(sock.fileno(), host):
                sock.close()
                continue
            task = self.loop.create_task(self._greet(sock, host))
            self._greeted.add(task)
            task.add_done_callback(self._greeted.discard)

    async def _greet(self, sock: socket.socket, host: str) -> None:
        try:
            secure = not self._plain_too or await self._speaks_tls(sock)
            # who fails the handshake has been told so, and the log, too
            with contextlib.suppress(OSError):
                await self.loop.connect_accepted_socket(
                    self._make,
                    sock,
                    ssl=self._tls if secure else None,
                    ssl_handshake_timeout=HANDSHAKE_SECONDS if secure else None,
                )
        finally:
            # from here on the connection counts by itself
            self._admission.leave(host)

    async def _speaks_tls(self, sock: socket.socket) -> bool:
        """The client's first byte tells."""
        spoke = asyncio.Event()
        self.loop.add_reader(sock, spoke.set)
        try:
            async with asyncio.timeout(HANDSHAKE_SECONDS):
                await spoke.wait()
            return sock.recv(1, socket.MSG_PEEK) == _TLS_HANDSHAKE
        except OSError:
            return False
        finally:
            self.loop.remove_reader(sock)


class _Timer:
    __slots__ = ("_callback", "_environment", "_handle", "_when")

    def __init__(self, environment: "AsyncioEnvironment", when: int, callback: Callable[[], None]) -> None:
        self._environment = environment
        self._when = when
        self._callback = callback
        self._arm()

    def _arm(self) -> None:
        # Loops count in milliseconds from a time they looked up a while ago: aim late, and look again when called.
        delay = self._when - time.monotonic_ns()
        delay_ms = 0 if delay <= 0 else -(-delay // MILLISECOND)
        self._handle = self._environment.loop.call_later(delay_ms / 1000, self._fire)

    def _fire(self) -> None:
        if time.monotonic_ns() < self._when:
            self._arm()
        else:
            self._callback()

    def cancel(self) -> None:
        self._handle.cancel()


class AsyncioEnvironment:
    """The real :class:`Environment`. One per process; everything in it is called on ``loop``'s thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.random = Random(os.urandom(32))
        self._tasks: set[asyncio.Task[None]] = set()
        self.ended: Callable[[int], None] | None = None
        """What ``end`` calls; ``runtime.loop`` sets it."""
        self._clients = admission.for_clients(self.now)
        self._members = admission.for_members(self.now)
        self.manager: ServiceManager | None = None
        """Who started this process, where that is to be told how it does; ``runtime.loop`` sets it."""

        self.advancing: list[Callable[[int], None]] = []
        """Called with nanoseconds when a test lets so much time pass (``runtime.faults``): what is remembered becomes older by as much."""
        self.advanced: list[Callable[[int], None]] = []
        """Called with the same when all members of the service have done so: what is over ends."""
        self._accepting: ssl.SSLContext | None = None
        self._connecting: ssl.SSLContext | None = None
        self._plain_too = False
        self._decrypted = memoryview(b"")

    def secured(
        self, accepting: ssl.SSLContext | None, connecting: ssl.SSLContext | None, plain_too: bool = False
    ) -> "AsyncioEnvironment":
        """The same, but for connections: those that it accepts and opens have TLS with these contexts.

        ``plain_too``: its ports also take clients without TLS.
        """
        other = copy.copy(self)
        other._accepting, other._connecting, other._plain_too = accepting, connecting, plain_too
        other._decrypted = memoryview(bytearray(_DECRYPTED))
        return other

    def _stream(
        self, tls: ssl.SSLContext | None, accept: Callable[[], Handler], admission: Admission | None = None
    ) -> _Stream:
        return _Stream(accept, admission) if tls is None else _SecureStream(self._decrypted, accept, admission)

    now = staticmethod(time.monotonic_ns)
    secret = staticmethod(os.urandom)

    def wall_ms(self) -> int:
        return time.time_ns() // MILLISECOND

    def call_soon(self, callback: Callable[[], None]) -> None:
        self.loop.call_soon(callback)

    def call_at(self, when: int, callback: Callable[[], None]) -> _Timer:
        return _Timer(self, when, callback)

    def end(self, status: int) -> None:
        """Stop the process cleanly, as a signal would, but with ``status``."""
        if self.ended is None:
            raise RuntimeError("this environment is not run by quorate.runtime.loop")
        self.ended(status)

    def tell_role(self, role: str) -> None:
        """Tell the program that started this process in which role it serves; ``notify.ELECTING`` if it does not."""
        if self.manager is not None:
            self.manager.role(role)

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> _Listener:
        """``host`` '' means every address of either family; port 0 a free one."""
        backlog = backlog or BACKLOG
        listener = _Listener(_bind(host, port, backlog))
        admission = self._members if members else self._clients

        def make() -> _Stream:
            return self._stream(self._accepting, accept, admission)

        if self._accepting is None:
            self._start(listener.serve(self.loop, make, backlog))
        else:
            listener.secure(_Greeter(self.loop, make, admission, self._accepting, self._plain_too))
        return listener

    def listen_locally(self, path: str, accept: Callable[[], Handler]) -> _Listener:
        """The same on a unix socket, for processes of this user alone. Raises UsageError."""
        listener = _Listener([localsocket.bind(path)])
        self._start(listener.serve(self.loop, lambda: _Stream(accept), BACKLOG))
        return listener

    def connect(self, host: str, port: int, handler: Handler, timeout_ms: int) -> None:
        self._start(self._connect(host, port, handler, timeout_ms))

    async def _connect(self, host: str, port: int, handler: Handler, timeout_ms: int) -> None:
        stream = self._stream(self._connecting, lambda: handler)
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                await self.loop.create_connection(lambda: stream, host, port, ssl=self._connecting)
            return
        except TimeoutError:
            reason = f"no connection within {timeout_ms} ms"
        except (OSError, ValueError, UnicodeError) as error:
            reason = _phrase(error)
        if stream.made:
            stream.given_up(reason)
            return
        try:
            handler.closed(reason)
        except Exception:
            _log.exception("connection to %s:%d: its handler failed at the end", host, port)

    def _start(self, work: "asyncio._CoroutineLike[None]") -> None:
        task = self.loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def close(self) -> None:
        """Give up the connections that are still being made."""
        for task in self._tasks:
            task.cancel()


def _set_up(sock: socket.socket) -> None:
    """Raises OSError."""
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    # whoever is gone without a word, its machine or the network, is noticed in the end, though we have nothing to say to it
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in KEEPALIVE.items():
        sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)


def _address(name: object) -> tuple[str, int]:
    if not isinstance(name, tuple):
        return _NOWHERE  # the socket was gone before it could be asked
    host = str(name[0])
    # an IPv4 peer of a socket that serves both families: ACLs and limits go by its IPv4 address
    if host.startswith("::ffff:") and "." in host:
        host = host[7:]
    return host, int(name[1])


def _phrase(error: Exception) -> str:
    """One phrase for the log. asyncio prefixes and joins messages; the system's own is what people know."""
    if isinstance(error, socket.gaierror):
        return str(error.strerror or error).lower()
    if isinstance(error, ssl.SSLError):
        return phrase(error)
    if isinstance(error, OSError) and error.errno is not None:
        return os.strerror(error.errno).lower()
    return str(error).lower() or type(error).__name__


def cannot_listen(shown: str, error: Exception) -> UsageError:
    """What to raise. While a machine starts, its names and addresses may not be there yet."""
    passes = isinstance(error, OSError) and error.errno in (errno.EADDRINUSE, errno.EADDRNOTAVAIL)
    kind = UnavailableError if passes or isinstance(error, socket.gaierror) else UsageError
    return kind(f"cannot listen on {shown}: {_phrase(error)}")


def _bind(host: str, port: int, backlog: int) -> list[socket.socket]:
    """Listening sockets for every address of ``host``, all on one port. Raises UsageError."""
    shown = f"[{host}]:{port}" if ":" in host else f"{host or '*'}:{port}"
    if not 0 <= port <= 65535:
        raise UsageError(f"cannot listen on {shown}: a port is a number from 0 to 65535")
    sockets: list[socket.socket] = []
    try:
        for family, address in _resolve(host, port):
            sock = socket.socket(family, socket.SOCK_STREAM)
            sockets.append(sock)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0 if address == "::" else 1)
            sock.setblocking(False)
            sock.bind((address, port))
            sock.listen(backlog)
            if port == 0:
                port = sock.getsockname()[1]
    except (OSError, UnicodeError) as error:
        for sock in sockets:
            sock.close()
        raise cannot_listen(shown, error) from None
    return sockets


def _resolve(host: str, port: int) -> list[tuple[socket.AddressFamily, str]]:
    """The addresses to listen on: (family, address)."""
    if host in ("", "*"):
        if _has_ipv6():
            return [(socket.AF_INET6, "::")]
        return [(socket.AF_INET, "0.0.0.0")]
    found: dict[tuple[socket.AddressFamily, str], None] = {}
    for family, _, _, _, address in socket.getaddrinfo(
        host, port, type=socket.SOCK_STREAM, proto=socket.IPPROTO_TCP, flags=socket.AI_PASSIVE
    ):
        if family != socket.AF_INET6 or _has_ipv6():
            found[family, str(address[0])] = None
    if not found:
        raise OSError(errno.EADDRNOTAVAIL, "no address")
    return list(found)


def _has_ipv6() -> bool:
    try:
        with socket.socket(socket.AF_INET6, socket.SOCK_STREAM) as sock:
            sock.bind(("::1", 0))
    except OSError:
        return False
    return True
