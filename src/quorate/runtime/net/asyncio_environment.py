"""The :class:`quorate.common.environment.Environment` implementation for asyncio, TCP and the system's clocks.

A connection is a ``stream.Stream``, or a ``tls_stream.TlsStream`` with TLS.
"""

import asyncio
import copy
import errno
import logging
import os
import socket
import ssl
import time
from collections.abc import Callable
from random import Random
from typing import Any, NamedTuple

from quorate.common.environment import Handler, next_multiple
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UnavailableError, UsageError
from quorate.runtime.net import admission, container, resolver, unix_socket
from quorate.runtime.net.listener import StreamListener
from quorate.runtime.net.stream import Stream, describe_error
from quorate.runtime.net.tls_stream import ClientCheck, TlsStream
from quorate.runtime.process import syscalls
from quorate.runtime.process.sd_notify import ServiceManager

_log = logging.getLogger(__name__)

BACKLOG = 4096
"""The default length of the accept queue. The kernel caps it at net.core.somaxconn."""


class SocketOptions(NamedTuple):
    """Sizes that replace the defaults, or 0 to keep them. A fixed buffer size turns the kernel's autotuning off."""

    backlog: int = 0
    """The length of the accept queue."""
    send_buffer: int = 0
    """SO_SNDBUF of accepted connections, in bytes."""
    receive_buffer: int = 0
    """SO_RCVBUF of accepted connections, in bytes."""
    outgoing_receive_buffer: int = 0
    """SO_RCVBUF of outgoing connections, in bytes."""


class _Timer:
    def __init__(self, environment: AsyncioEnvironment, when: int, callback: Callable[[], None]) -> None:
        self._environment = environment
        self._when = when
        self._callback: Callable[[], None] | None = callback
        self._arm()

    def _arm(self) -> None:
        # Event loops count whole milliseconds from a cached time. Round up, and check the clock again when the timer
        # fires.
        delay = self._when - time.monotonic_ns()
        delay_ms = 0 if delay <= 0 else -(-delay // MILLISECOND)
        self._handle: asyncio.TimerHandle | None = self._environment.loop.call_later(delay_ms / 1000, self._fire)

    def _fire(self) -> None:
        if time.monotonic_ns() < self._when:
            self._arm()
            return
        callback = self._callback
        self._callback = self._handle = None
        if callback is not None:
            callback()

    def cancel(self) -> None:
        if self._handle is not None:
            self._handle.cancel()
        # Drop both references, because they form cycles and the garbage collector rarely runs (``runtime.loop``).
        self._callback = self._handle = None


class Interception:
    """The hook through which ``quorate.faults`` gets its rules and the connections of clients."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.state: dict[str, Any] = {}
        """The fault state that the supervisor has announced last."""
        self.changed: Callable[[dict[str, Any]], None] = lambda _: None
        self.wrappers: dict[int, Callable[[Handler], Handler]] = {}
        """Maps a port to a function that wraps the handler of each new connection."""


class AsyncioEnvironment:
    """The production :class:`Environment`. There is one per process, and it must be used on ``loop``'s thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.random = Random(os.urandom(32))
        self._shuffles_addresses = True
        self._tasks: set[asyncio.Task[None]] = set()
        self.ended: Callable[[int], None] | None = None
        """The function that ``end`` calls. ``runtime.loop`` sets it."""
        self.stop_signal = 0
        """The first stop signal that the process has received, or 0. ``runtime.loop`` sets it."""
        self._clients = admission.for_clients(self.now)
        self._members = admission.for_members(self.now)
        self.manager: ServiceManager | None = None
        """The channel for status reports to systemd or ``quorate up``. ``runtime.loop`` sets it."""

        self.advancing: list[Callable[[int], None]] = []
        """Called with a duration in nanoseconds when a test advances time (``runtime.net.faults``), to age stored
        state.
        """
        self.advanced: list[Callable[[int], None]] = []
        """Called with the same duration once all members of the service have advanced, to expire what is due."""
        self.cache_resets: list[Callable[[], None]] = []
        """Called when a test has reset the service, to drop the responses that are cached."""
        self.ending: set[object] = set()
        """One token for each asynchronous expiry that is still in progress.

        When a test advances time, ``runtime.net.faults`` waits, up to a timeout, for this set to become empty.
        """
        self.interception: Interception | None = None
        """The hook for faults per request, if the process was started with faults enabled."""
        self._accepting: ssl.SSLContext | None = None
        self._connecting: ssl.SSLContext | None = None
        self._plain_too = False
        self._check_client: ClientCheck | None = None
        self.socket_options = SocketOptions()
        """The options of the sockets that are opened from now on. ``secured`` copies them."""

    def with_ordered_addresses(self) -> AsyncioEnvironment:
        """Return a copy that tries a name's addresses in the system's order, as Consul's health checks do."""
        other = self.secured(self._accepting, self._connecting)
        other._shuffles_addresses = False
        return other

    def secured(
        self,
        accepting: ssl.SSLContext | None,
        connecting: ssl.SSLContext | None,
        allow_plaintext: bool = False,
        check_client: ClientCheck | None = None,
    ) -> AsyncioEnvironment:
        """Return a copy of this environment whose connections use TLS.

        Args:
            accepting: The context for incoming connections, or None for plain TCP.
            connecting: The context for outgoing connections, or None for plain TCP.
            allow_plaintext: Whether TLS ports also accept clients without TLS.
            check_client: A further check of the certificates of incoming connections.
        """
        other = copy.copy(self)
        other._accepting, other._connecting, other._plain_too = accepting, connecting, allow_plaintext
        other._check_client = check_client
        return other

    now = staticmethod(time.monotonic_ns)
    secret = staticmethod(os.urandom)

    def wall_ms(self) -> int:
        return time.time_ns() // MILLISECOND

    def call_soon(self, callback: Callable[[], None]) -> None:
        self.loop.call_soon(callback)

    def next_period(self, period: int, phase: int = 0) -> int:
        return phase + next_multiple(self.now() - phase, period)

    def call_at(self, when: int, callback: Callable[[], None]) -> _Timer:
        return _Timer(self, when, callback)

    def end(self, status: int) -> None:
        """Shut the process down gracefully, as a signal would, but with the exit status ``status``."""
        if self.ended is None:
            raise RuntimeError("this environment is not run by quorate.runtime.loop")
        self.ended(status)

    def report_role(self, role: str) -> None:
        """Report the process's role to its service manager. ``sd_notify.ELECTING`` means that it is not serving."""
        if self.manager is not None:
            self.manager.role(role)

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> StreamListener:
        """Accept connections. An empty ``host`` means all IPv4 and IPv6 addresses, and port 0 means any free port."""
        backlog = backlog or self.socket_options.backlog or BACKLOG
        sockets = _bind(host, port, backlog)
        for sock in sockets:  # Accepted sockets inherit the sizes.
            syscalls.set_buffer(sock, socket.SO_SNDBUF, self.socket_options.send_buffer)
            syscalls.set_buffer(sock, socket.SO_RCVBUF, self.socket_options.receive_buffer)
        return self.listen_on(sockets, accept, backlog, members=members)

    def listen_on(
        self,
        sockets: list[socket.socket],
        accept: Callable[[], Handler],
        backlog: int = BACKLOG,
        *,
        members: bool = False,
    ) -> StreamListener:
        """Accept connections on sockets that are already bound, such as inherited ones."""

        def make() -> Stream:
            if self._accepting is None:
                return Stream(accept)
            return TlsStream(accept, self._accepting, allow_plaintext=self._plain_too, check_client=self._check_client)

        admission = self._members if members else self._clients
        return StreamListener(self.loop, self._start, sockets, backlog, make, admission)

    def listen_locally(self, path: str, accept: Callable[[], Handler]) -> StreamListener:
        """Accept connections on a unix socket that only this user can access. Raises UsageError."""
        return StreamListener(self.loop, self._start, [unix_socket.bind(path)], BACKLOG, lambda: Stream(accept), None)

    def connect_locally(self, path: str, handler: Handler) -> None:
        """Open a connection to a unix socket. The handler gets ``connected`` or ``closed``."""

        async def connect() -> None:
            stream = Stream(lambda: handler)
            try:
                await self.loop.create_unix_connection(lambda: stream, path)
            except OSError as error:
                handler.closed(describe_error(error))

        self._start(connect())

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        self._start(self._connect(host, port, handler, timeout))

    async def _connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:  # noqa: ASYNC109
        tls = self._connecting
        stream = Stream(lambda: handler) if tls is None else TlsStream(lambda: handler, tls, server=host)
        try:
            container.require_reachable(container.address_of(host), port)
            async with asyncio.timeout(timeout / SECOND):
                transport, _ = await resolver.connect(
                    host,
                    lambda ip: self.loop.create_connection(
                        lambda: stream, ip, port, local_addr=container.source_for(ip)
                    ),
                    shuffle=self._shuffles_addresses,
                )
                if (size := self.socket_options.outgoing_receive_buffer) and not transport.is_closing():
                    syscalls.set_buffer(transport.get_extra_info("socket"), socket.SO_RCVBUF, size)
                await stream.ready()
            return
        except TimeoutError:
            reason = f"no connection within {timeout // MILLISECOND} ms"
        except (OSError, ValueError, UnicodeError) as error:
            reason = describe_error(error)
        except asyncio.CancelledError:
            stream.abort()
            raise
        stream.abandon(reason)
        if stream.made:
            return
        try:
            handler.closed(reason)
        except Exception:
            _log.exception("connection to %s:%d: its handler failed while closing", host, port)

    def resolve(self, name: str, done: Callable[[list[str]], None]) -> None:
        """Look up ``name`` without blocking. ``done`` gets its IP addresses, or none if the lookup fails."""

        async def look_up() -> None:
            self.loop.call_soon(done, (await resolver.resolve(name)).addresses)

        self._start(look_up())

    def _start(self, work: asyncio._CoroutineLike[None]) -> asyncio.Task[None]:
        task = self.loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def close(self) -> None:
        """Cancel the lookups and connection attempts that are in progress."""
        for task in self._tasks:
            task.cancel()


def cannot_listen(shown: str, error: Exception) -> UsageError:
    """Return the exception for a failed bind.

    It is retryable if the cause may be temporary, as while a machine boots.
    """
    passes = isinstance(error, OSError) and error.errno in (errno.EADDRINUSE, errno.EADDRNOTAVAIL)
    kind = UnavailableError if passes or isinstance(error, socket.gaierror) else UsageError
    return kind(f"cannot listen on {shown}: {describe_error(error)}")


def check_address(host: str, port: int) -> None:
    """Raise the UsageError that ``listen`` would raise now, without accepting a connection."""
    for sock in _bind(host, port, None):
        sock.close()


def _bind(host: str, port: int, backlog: int | None) -> list[socket.socket]:
    """Return sockets for all addresses of ``host``, on one port. With a backlog, they listen. Raises UsageError."""
    shown = f"[{host}]:{port}" if ":" in host else f"{host or '*'}:{port}"
    if not 0 <= port <= 65535:
        raise UsageError(f"cannot listen on {shown}: a port is a number from 0 to 65535")
    sockets: list[socket.socket] = []

    def add(family: socket.AddressFamily, address: str, number: int) -> int:
        sock = socket.socket(family, socket.SOCK_STREAM)
        sockets.append(sock)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0 if address == "::" else 1)
        sock.setblocking(False)
        sock.bind((address, number))
        if backlog is not None:
            sock.listen(backlog)
        return int(sock.getsockname()[1])

    try:
        if network := container.current():
            for address, number in network.listening(port):
                shown = f"{address}:{number}"
                add(socket.AF_INET, address, number)
        else:
            for family, address in _resolve(host, port):
                port = add(family, address, port)
    except (OSError, UnicodeError) as error:
        for sock in sockets:
            sock.close()
        raise cannot_listen(shown, error) from None
    return sockets


def _resolve(host: str, port: int) -> list[tuple[socket.AddressFamily, str]]:
    """Return the (family, address) pairs to listen on."""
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
