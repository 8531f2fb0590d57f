"""A TCP proxy that forwards all requests, but randomly closes the connection instead of forwarding a response.

    with FlakyProxy(chance=0.05) as proxy:
        proxy.target = "127.0.0.1:7002"
        connect(proxy.address)

The server has executed the request by then, but the client cannot know that. Connections break as they do when a
machine between client and server fails.
"""

import random
import socket
import threading
from contextlib import suppress
from types import TracebackType

from tests.support.processes import free_ports

_CHUNK = 1 << 16


class FlakyProxy:
    """A proxy that drops responses at random.

    Attributes:
        chance: the probability of dropping each chunk of a response. It may be changed at any time.
        due: the number of upcoming chunks that are dropped regardless of ``chance``.
        cuts: the number of connections cut so far.
    """

    def __init__(self, chance: float, seed: int = 0) -> None:
        self.chance = chance
        self.due = 0
        self.cuts = 0
        self.target = ""
        (self._port,) = free_ports(1)
        self._random = random.Random(seed)
        self._listener = socket.create_server(("127.0.0.1", self._port))
        self._sockets: set[socket.socket] = set()
        self._lock = threading.Lock()
        self._closed = False
        self._threads = [threading.Thread(target=self._accept, daemon=True)]
        self._threads[0].start()

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self._port}"

    def __enter__(self) -> FlakyProxy:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._closed = True
        # Closing the listener does not interrupt a blocked accept, but a connection does.
        with suppress(OSError), socket.create_connection(("127.0.0.1", self._port)):
            pass
        self._listener.close()
        with self._lock:
            for open_ in self._sockets:
                with suppress(OSError):
                    open_.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join()

    def _accept(self) -> None:
        while not self._closed:
            client, _ = self._listener.accept()
            host, _, port = self.target.rpartition(":")
            try:
                server = socket.create_connection((host, int(port)), timeout=1.0)
                server.settimeout(None)
            except OSError, ValueError:
                client.close()
                continue
            with self._lock:
                self._sockets |= {client, server}
            pair = (client, server)
            for run in (self._forward_requests, self._forward_responses):
                thread = threading.Thread(target=run, args=pair, daemon=True)
                self._threads.append(thread)
                thread.start()

    def _forward_requests(self, client: socket.socket, server: socket.socket) -> None:
        with suppress(OSError):
            while data := client.recv(_CHUNK):
                server.sendall(data)
        self._disconnect(client, server)

    def _forward_responses(self, client: socket.socket, server: socket.socket) -> None:
        with suppress(OSError):
            while data := server.recv(_CHUNK):
                if self.due or self._random.random() < self.chance:
                    self.due = max(0, self.due - 1)
                    self.cuts += 1
                    break
                client.sendall(data)
        self._disconnect(client, server)

    def _disconnect(self, *sockets: socket.socket) -> None:
        for one in sockets:
            with suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)
            with self._lock:
                known = one in self._sockets
                self._sockets.discard(one)
            if known:
                one.close()
