"""Accepts the connections of one port.

The event loop's own servers are not used, because libuv accepts only one connection per turn (iteration) of the loop.
The turns of a busy server are long, so clients that reconnect after another member has failed would wait for seconds.
"""

import asyncio
import logging
import os
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.runtime.net.admission import Admission
from quorate.runtime.net.stream import Stream, address_of, describe_error

_log = logging.getLogger(__name__)

_ACCEPTS_PER_TURN: Final = 32
"""The maximum number of connections that are accepted in one turn of the event loop.

Their TLS handshakes all run in one later turn, which must take far less time than an election timeout.
"""
_PAUSE: Final = 100 * MILLISECOND
"""The pause after ``accept`` has failed. The socket stays readable, so the loop would otherwise spin."""


class StreamListener:
    """The listening sockets of one port, one for each address.

    Args:
        loop: The event loop.
        start: Runs a coroutine as a task, which is cancelled at shutdown.
        sockets: The bound sockets. The listener closes them, and removes the file of a unix socket.
        backlog: The length of the accept queue.
        make: Creates the stream of a connection.
        admission: The admission control, or None to admit all connections.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        start: Callable[[asyncio._CoroutineLike[None]], asyncio.Task[None]],
        sockets: list[socket.socket],
        backlog: int,
        make: Callable[[], Stream],
        admission: Admission | None,
    ) -> None:
        self._loop = loop
        self._start = start
        self._sockets = sockets
        self._make = make
        self._admission = admission
        self._closed = False
        self._failing = False
        """True from a failed ``accept`` until the next successful one, so that the failure is logged once."""
        self._files: dict[str, os.stat_result] = {}
        self.address = address_of(sockets[0].getsockname())
        for sock in sockets:
            if sock.family == socket.AF_UNIX:
                # If the path was too long to bind directly, the socket does not report its real path.
                with suppress(OSError):
                    self._files[sock.getsockname()] = os.stat(sock.getsockname())
            sock.setblocking(False)
            sock.listen(backlog)
            self._watch(sock)

    def _watch(self, listening: socket.socket) -> None:
        if not self._closed:
            self._loop.add_reader(listening.fileno(), self._accept, listening)

    def _accept(self, listening: socket.socket) -> None:
        for _ in range(_ACCEPTS_PER_TURN):
            try:
                sock, peer = listening.accept()
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError as error:
                self._pause(listening, error)
                return
            self._failing = False
            host, admission = address_of(peer)[0], self._admission
            # Close a rejected connection at once, so that a burst of connections cannot use up the descriptors.
            if admission is not None and not admission.enter(sock.fileno(), host):
                sock.close()
                continue
            stream = self._make()
            if admission is not None:
                stream.released = partial(admission.leave, host)
            self._start(self._attach(sock, stream)).add_done_callback(partial(_clean_up, sock, stream))

    def _pause(self, listening: socket.socket, error: OSError) -> None:
        if not self._failing:
            self._failing = True
            name = listening.getsockname()
            _log.warning("cannot accept connections on %s: %s; clients wait", name, describe_error(error))
        self._loop.remove_reader(listening.fileno())
        self._loop.call_later(_PAUSE / SECOND, self._watch, listening)

    async def _attach(self, sock: socket.socket, stream: Stream) -> None:
        if self._closed:
            raise ConnectionAbortedError("the listener is closed")
        await self._loop.connect_accepted_socket(lambda: stream, sock)

    def close(self) -> None:
        """Stop listening. Open connections stay open."""
        if self._closed:
            return
        self._closed = True
        for path, bound in self._files.items():
            with suppress(OSError):
                if os.path.samestat(bound, os.stat(path)):  # Another process may have replaced the file.
                    os.unlink(path)
        for sock in self._sockets:
            self._loop.remove_reader(sock.fileno())
            sock.close()


def _clean_up(sock: socket.socket, stream: Stream, attaching: asyncio.Task[None]) -> None:
    """Close a connection that the event loop has not taken over."""
    if attaching.cancelled() or attaching.exception() is not None:
        stream.abandon("closed while it was being accepted")
        sock.close()
