"""Asks members how they do, many at once, over one selector and without threads: the questions of the service table (``cluster.services``)."""

import os
import selectors
import socket
import time
from collections.abc import Callable

from quorate.cluster.services import Question

MAX_REPLY_BYTES = 1 << 20

Answered = Callable[[bytes, str], None]
"""Called once with the answer, or with nothing and the reason why there is none."""


class Asked:
    """One question on its way: connecting, then sent, then reading until the answer is whole."""

    __slots__ = ("addresses", "answered", "deadline", "host", "question", "reason", "received", "sock")

    def __init__(
        self, host: str, addresses: list[tuple[int, str, int]], question: Question, deadline: float, answered: Answered
    ) -> None:
        self.host = host
        self.addresses = addresses
        self.question = question
        self.deadline = deadline
        self.answered = answered
        self.sock: socket.socket | None = None
        self.received = b""
        self.reason = "no address"


class Asker:
    """:meth:`turn` waits for the next event and handles it, for as long as something is :attr:`pending`."""

    nothing_yet: tuple[type[OSError], ...] = (BlockingIOError,)
    """What a socket raises that has to be read again later."""

    def __init__(self, selector: selectors.BaseSelector) -> None:
        self._selector = selector
        self._pending: list[Asked] = []
        self._hosts: dict[str, list[tuple[int, str]] | OSError] = {}

    @property
    def pending(self) -> int:
        return len(self._pending)

    def ask(self, host: str, port: int, question: Question, timeout: float, answered: Answered) -> None:
        """Ask the server at ``host:port``; ``answered`` may be called before this returns."""
        found = self._look_up(host)
        if isinstance(found, OSError):
            answered(b"", found.strerror or str(found))
            return
        addresses = [(family, address, port) for family, address in found]
        asked = Asked(host, addresses, question, time.monotonic() + timeout, answered)
        self._pending.append(asked)
        self._connect(asked)

    def _look_up(self, host: str) -> list[tuple[int, str]] | OSError:
        """The families and IP addresses of ``host``. Blocks, but only once for each host."""
        if host not in self._hosts:
            began = time.monotonic()
            try:
                found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
                self._hosts[host] = [(int(family), str(where[0])) for family, _, _, _, where in found]
            except OSError as error:
                self._hosts[host] = error
            # no socket was served meanwhile, so this time does not count against other servers
            for asked in self._pending:
                asked.deadline += time.monotonic() - began
        return self._hosts[host]

    def turn(self) -> None:
        """Wait for the next event or deadline and handle it. Something must be pending."""
        for key, events in self._selector.select(max(0.0, self.deadline - time.monotonic())):
            key.data(events)
        self.give_up()

    @property
    def deadline(self) -> float:
        """When the first question is to be given up."""
        return min((asked.deadline for asked in self._pending), default=float("inf"))

    def give_up(self) -> None:
        """Give up the questions that are too old. Called by whoever turns the selector itself."""
        now = time.monotonic()
        for asked in [late for late in self._pending if late.deadline <= now]:
            self.finish(asked, b"", "no answer in time")

    def close(self) -> None:
        """Drop every question without an answer."""
        for asked in self._pending:
            self._drop_socket(asked)
        self._pending.clear()

    def _connect(self, asked: Asked) -> None:
        while asked.addresses:
            family, host, port = asked.addresses.pop(0)
            sock = asked.sock = socket.socket(family, socket.SOCK_STREAM)
            sock.setblocking(False)
            try:
                sock.connect((host, port))
            except BlockingIOError:
                self.watch(asked, sock, selectors.EVENT_WRITE, self._connected)
                return
            except OSError as error:
                asked.reason = error.strerror or str(error)
                sock.close()
                asked.sock = None
                continue
            self.begin(asked, sock)
            return
        self.finish(asked, b"", asked.reason)

    def watch(
        self, asked: Asked, sock: socket.socket, events: int, then: Callable[[Asked, socket.socket], None]
    ) -> None:
        """Call ``then`` at each of these events, in place of what was watched before."""

        def handle(_: int) -> None:
            if asked.sock is sock:
                then(asked, sock)

        self._forget(sock)
        self._selector.register(sock, events, handle)

    def _forget(self, sock: socket.socket) -> None:
        if sock in self._selector.get_map():
            self._selector.unregister(sock)

    def _connected(self, asked: Asked, sock: socket.socket) -> None:
        error = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        self._forget(sock)
        if error:
            asked.reason = os.strerror(error)
            sock.close()
            asked.sock = None
            self._connect(asked)
            return
        self.begin(asked, sock)

    def begin(self, asked: Asked, sock: socket.socket) -> None:
        """The socket is connected."""
        self.send(asked, sock)

    def send(self, asked: Asked, sock: socket.socket) -> None:
        try:
            # a question always fits into the buffer of a new connection
            sock.send(asked.question.sent)
        except OSError as error:
            self.finish(asked, b"", error.strerror or str(error))
            return
        self.watch(asked, sock, selectors.EVENT_READ, self._receive)

    def _receive(self, asked: Asked, sock: socket.socket) -> None:
        while asked.sock is sock:
            try:
                data = sock.recv(65536)
            except self.nothing_yet:
                return
            except OSError as error:
                self.finish(asked, b"", error.strerror or str(error))
                return
            asked.received += data
            if len(asked.received) > MAX_REPLY_BYTES:
                self.finish(asked, b"", "the answer is too long")
            elif not data or asked.question.whole(asked.received):
                self.finish(asked, asked.received, "the connection was closed without an answer")

    def _drop_socket(self, asked: Asked) -> None:
        sock, asked.sock = asked.sock, None
        if sock is not None:
            self._forget(sock)
            sock.close()

    def finish(self, asked: Asked, answer: bytes, reason: str) -> None:
        self._drop_socket(asked)
        self._pending.remove(asked)
        asked.answered(answer, "" if answer else reason)
