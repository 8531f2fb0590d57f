"""A blocking connection to an ensemble through Quorate's own client, which runs on a background thread."""

import asyncio
import threading
import time
from collections.abc import Sequence
from urllib.parse import unquote, urlsplit

from quorate.errors import UsageError
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process import fork
from quorate.transactions.drivers.ensemble import EnsembleError, Operation, Request, check_path
from quorate.zookeeper.client import Client, Reply, UnsentError, WatchedEvent, requests
from quorate.zookeeper.protocol.acl import OPEN_ACL, AclEntry
from quorate.zookeeper.protocol.constants import Event, KeeperState

SCHEME = "zookeeper://"
_PORT = 2181
_CLOSE_SECONDS = 1.0


class _Batch:
    """Requests that are sent together, and their replies."""

    __slots__ = ("begun", "ended", "replies", "requests", "unsent")

    def __init__(self, packed: Sequence[requests.Request]) -> None:
        self.requests = packed
        self.replies: list[Reply] = []
        self.begun = False
        """True if some requests were sent, and may be applied."""
        self.unsent: UnsentError | None = None
        self.ended = threading.Event()

    def send(self, client: Client) -> None:
        try:
            for request in self.requests:
                client.send(request, self._replied)
                self.begun = True
        except UnsentError as error:
            self.unsent = error
            self.ended.set()

    def _replied(self, reply: Reply) -> None:
        self.replies.append(reply)
        if len(self.replies) == len(self.requests):
            self.ended.set()


class OwnConnection:
    """A connection to ``zookeeper://host:port,host:port/chroot``, which is opened in the background.

    ``zookeeper://name:password@host:port,...`` authenticates with SASL. Raises UsageError for an invalid address.
    """

    def __init__(self, address: str) -> None:
        login, at, address = address.removeprefix(SCHEME).rpartition("@")
        self._credentials = [("sasl", unquote(login).encode())] if at else []
        hosts, _, chroot = address.partition("/")
        try:
            self._servers = [_server(host) for host in hosts.split(",")]
            self.chroot = check_path("/" + chroot) if chroot else ""
        except (ValueError, UsageError) as error:
            raise UsageError(
                f"{SCHEME + address!r} is not a valid address ({error}), expected "
                "zookeeper://host:port,host:port/chroot"
            ) from None
        self.name = ",".join(f"{host}:{port}" for host, port in self._servers)
        self._closed = False
        self._guard = threading.Lock()
        self._inherited = False
        """True in a forked child that has not used the connection yet."""
        self._begin()
        fork.register(self)

    def _begin(self) -> None:
        self._connected = threading.Event()
        self._ended = threading.Event()
        self._loop = asyncio.new_event_loop()
        self._environment = AsyncioEnvironment(self._loop)
        self._client = Client(self._environment, self._servers, self._on_state_change, credentials=self._credentials)
        self._thread = threading.Thread(target=self._loop.run_forever, name="quorate-zookeeper-client", daemon=True)
        self._thread.start()
        self._loop.call_soon_threadsafe(self._client.start)

    def forked(self) -> None:
        """Drop the parent's client after a fork, because its thread is gone."""
        fork.leave_to_parent((self._loop, self._client))
        self._guard = threading.Lock()
        self._inherited = True

    def _on_state_change(self, event: WatchedEvent) -> None:
        """Track the connection state. It is called on the client's thread."""
        if event.state == KeeperState.SYNC_CONNECTED:
            self._connected.set()
        elif event.type == Event.NONE:
            self._connected.clear()
            if event.state == KeeperState.CLOSED:
                self._ended.set()

    def close(self) -> None:
        with self._guard:
            closed, self._closed = self._closed, True
        if closed or self._inherited:
            return
        self._loop.call_soon_threadsafe(self._client.stop)
        self._ended.wait(_CLOSE_SECONDS)
        self._loop.call_soon_threadsafe(self._environment.close)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def request(self, batch_requests: Sequence[Request], seconds: float) -> Sequence[Reply]:
        until = time.monotonic() + seconds
        with self._guard:
            if self._closed:
                raise EnsembleError(f"the connection to ZooKeeper at {self.name} is closed")
            if self._inherited:
                self._begin()
                self._inherited = False
        packed = [self._pack(request) for request in batch_requests]
        while True:
            if not self._connected.wait(max(0.0, until - time.monotonic())):
                raise EnsembleError(f"no connection to ZooKeeper at {self.name} in {seconds:g} s")
            batch = _Batch(packed)
            self._loop.call_soon_threadsafe(batch.send, self._client)
            if not batch.ended.wait(max(0.0, until - time.monotonic())):
                raise EnsembleError(f"ZooKeeper at {self.name} did not respond in {seconds:g} s")
            if batch.unsent is None:
                return batch.replies
            if batch.begun or self._connected.is_set():
                raise EnsembleError(f"ZooKeeper at {self.name}: {batch.unsent}")

    def _pack(self, request: Request) -> requests.Request:
        if not isinstance(request, Operation):
            return requests.multi([self._pack(operation) for operation in request])
        path = (self.chroot + request.path).rstrip("/") or "/"
        match request.kind:
            case "create":
                acl = tuple([AclEntry(entry.perms, entry.id.scheme, entry.id.id) for entry in request.acl])
                return requests.create(path, request.value, acl or OPEN_ACL)
            case "set":
                return requests.set_data(path, request.value, request.version)
            case "delete":
                return requests.delete(path, request.version)
            case "check":
                return requests.check(path, request.version)
            case "get":
                return requests.get_data(path)
            case "exists":
                return requests.exists(path)
            case "children":
                return requests.get_children(path)
        return requests.sync(path)


def _server(text: str) -> tuple[str, int]:
    parts = urlsplit("//" + text)
    if not parts.hostname:
        raise ValueError("a host is missing")
    return parts.hostname, parts.port or _PORT
