"""The server side of the control socket. ``cluster.control`` executes its requests.

Each connection's requests are executed in order. A response is sent once its request has taken effect. No client can
block the supervisor, or use up its descriptors.
"""

import json
import math
import os
import selectors
import socket
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from quorate.cluster import messages
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError

_LINE_MAX: Final = 1 << 16
_TIMEOUT: Final = 20 * SECOND
"""The time that a request may take to have its effect."""
_SEND_TIMEOUT: Final = 500 * MILLISECOND
"""The send timeout for a client that does not read."""
_CLIENTS_MAX: Final = 100


class Completion(NamedTuple):
    """The result of a request, which is sent once ``is_done`` returns True."""

    is_done: Callable[[], bool] = lambda: True
    awaited: str = ""
    """A description of what ``is_done`` waits for. It appears in the error message after a timeout."""
    result: object = True


class _Client:
    def __init__(self, sock: socket.socket) -> None:
        self.sock = sock
        self.received = b""
        self.pending: Completion | None = None
        self.deadline = math.inf

    def respond(self, response: Mapping[str, object]) -> None:
        self.pending, self.deadline = None, math.inf
        try:
            self.sock.sendall(json.dumps(response).encode() + b"\n")
        except OSError:
            # The client has disconnected or does not read.
            self.received = b""
            with suppress(OSError):
                self.sock.shutdown(socket.SHUT_RDWR)

    def respond_if_due(self) -> None:
        if self.pending is None:
            return
        if self.pending.is_done():
            self.respond({"ok": self.pending.result})
        elif time.monotonic() >= self.deadline:
            error = f"{self.pending.awaited}: timed out after {_TIMEOUT / SECOND:g} s"
            self.respond({"error": error, "accepted": True})


class ControlSocket:
    """Listens on the unix socket ``path``, and passes each request to ``execute``.

    The path is written to ``path_file`` so that clients can find it. ``execute`` raises UsageError to refuse a request.
    """

    def __init__(
        self,
        selector: selectors.BaseSelector,
        path: str,
        path_file: str,
        execute: Callable[[messages.Request], Completion],
    ) -> None:
        self._selector = selector
        self._path_file = path_file
        self._execute = execute
        self._clients: list[_Client] = []
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._listener.bind(path)
        self._listener.listen()
        self._listener.setblocking(False)
        selector.register(self._listener, selectors.EVENT_READ, lambda _: self._accept())
        with open(path_file, "w", encoding="utf-8") as file:
            file.write(path)

    def close(self) -> None:
        with suppress(OSError):
            os.unlink(self._path_file)
        for client in self._clients:
            self._selector.unregister(client.sock)
            client.sock.close()
        self._selector.unregister(self._listener)
        self._listener.close()

    def _accept(self) -> None:
        with suppress(OSError):
            sock, _ = self._listener.accept()
            if len(self._clients) >= _CLIENTS_MAX:
                sock.close()
                return
            sock.settimeout(_SEND_TIMEOUT / SECOND)
            client = _Client(sock)
            self._clients.append(client)
            self._selector.register(sock, selectors.EVENT_READ, lambda _: self._read(client))

    def _read(self, client: _Client) -> None:
        try:
            data = client.sock.recv(_LINE_MAX)
        except OSError:
            data = b""
        client.received += data
        if not data or len(client.received) > _LINE_MAX:
            self._selector.unregister(client.sock)
            client.sock.close()
            self._clients.remove(client)

    @property
    def deadline(self) -> float:
        return min((client.deadline for client in self._clients), default=math.inf)

    def poll(self) -> None:
        """Execute the received requests, and respond to those that have taken effect."""
        for client in self._clients:
            client.respond_if_due()
            while client.pending is None and b"\n" in client.received:
                line, _, client.received = client.received.partition(b"\n")
                self._begin(client, line)

    def _begin(self, client: _Client, line: bytes) -> None:
        try:
            client.pending = self._execute(messages.decode(line))
        except UsageError as error:
            client.respond({"error": str(error)})
        except (ValueError, TypeError, OverflowError, RecursionError) as error:
            client.respond({"error": f"invalid request: {error}"})
        else:
            client.deadline = time.monotonic() + _TIMEOUT / SECOND
            client.respond_if_due()
