"""A TCP proxy that drops the response to one chosen request, after the server has executed the request.

with DroppingProxy(("127.0.0.1", 5432)) as proxy:
    connect(proxy.port)
    with proxy.losing(b"commit prepared"):
        ...
"""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from types import TracebackType

_CHUNK = 1 << 16


class DroppingProxy:
    """A proxy that drops chosen responses and counts them in ``lost``. While ``down``, it closes all connections."""

    def __init__(self, target: tuple[str, int]) -> None:
        self.target = target
        self.lost = 0
        self._pattern: bytes | None = None
        self._down = False
        self._lock = threading.Lock()
        self._sockets: set[socket.socket] = set()
        self._threads: list[threading.Thread] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self._closed = False
        self._accepting = threading.Thread(target=self._accept, daemon=True)
        self._accepting.start()

    def __enter__(self) -> DroppingProxy:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._closed = True
        # Closing the listener does not interrupt a blocked accept, but a connection does.
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.port)):
            pass
        self._accepting.join()
        self._listener.close()
        self._disconnect_all()
        for thread in self._threads:
            thread.join()

    @contextmanager
    def losing(self, pattern: bytes) -> Iterator[None]:
        """Drop the response to the first request that contains ``pattern``, ignoring case."""
        before = self.lost
        self._pattern = pattern.lower()
        try:
            yield
        finally:
            self._pattern = None
        assert self.lost == before + 1, f"no request contained {pattern!r}"

    @contextmanager
    def down(self) -> Iterator[None]:
        self._down = True
        self._disconnect_all()
        try:
            yield
        finally:
            self._down = False

    def _disconnect_all(self) -> None:
        with self._lock:
            open_ = list(self._sockets)
        for one in open_:
            with suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        while True:
            client, _ = self._listener.accept()
            if self._closed:
                client.close()
                return
            try:
                if self._down:
                    raise OSError
                server = socket.create_connection(self.target)
            except OSError:
                client.close()
                continue
            pair = _Pair(client, server)
            with self._lock:
                self._sockets |= {client, server}
            for run in (self._forward_requests, self._forward_responses):
                thread = threading.Thread(target=run, args=(pair,), daemon=True)
                self._threads.append(thread)
                thread.start()

    def _forward_requests(self, pair: _Pair) -> None:
        with suppress(OSError):
            while data := pair.client.recv(_CHUNK):
                if self._pattern is not None and self._pattern in data.lower():
                    self._pattern = None
                    pair.losing = True
                pair.server.sendall(data)
        self._disconnect(pair)

    def _forward_responses(self, pair: _Pair) -> None:
        with suppress(OSError):
            while data := pair.server.recv(_CHUNK):
                if pair.losing:
                    self.lost += 1
                    break
                pair.client.sendall(data)
        self._disconnect(pair)

    def _disconnect(self, pair: _Pair) -> None:
        for one in (pair.client, pair.server):
            with suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)
        pair.left -= 1
        if not pair.left:
            for one in (pair.client, pair.server):
                one.close()
            with self._lock:
                self._sockets -= {pair.client, pair.server}


class _Pair:
    def __init__(self, client: socket.socket, server: socket.socket) -> None:
        self.client = client
        self.server = server
        self.losing = False
        self.left = 2
