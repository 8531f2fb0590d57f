"""A blocking connection to an ensemble through Quorate's own client, which runs on a background thread."""

from collections.abc import Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from urllib.parse import unquote, urlsplit

from quorate.clients.zookeeper import Reply, UnsentError, requests
from quorate.clients.zookeeper.aio import AsyncClient
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.runtime.loop_thread import LoopThread
from quorate.runtime.process import fork
from quorate.servers.zookeeper.protocol.acl import OPEN_ACL, AclEntry
from quorate.transactions.drivers.ensemble import EnsembleError, Operation, Request, check_path

SCHEME = "zookeeper://"
_PORT = 2181
_CLOSE_TIMEOUT = 1 * SECOND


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
        closed = partial(EnsembleError, f"the connection to ZooKeeper at {self.name} is closed")
        self._thread = LoopThread("quorate-zookeeper-client", closed)
        self._client = self._new_client()
        # An empty batch opens the session, so that the first transaction need not wait for it.
        self._thread.call_soon(partial(self._client.submit, [], Future()))
        fork.register(self)

    def _new_client(self) -> AsyncClient:
        return AsyncClient(self._servers, credentials=self._credentials, fail_fast=False)

    def forked(self) -> None:
        """Drop the parent's client after a fork, because its thread is gone."""
        fork.leave_to_parent(self._client)
        self._client = self._new_client()

    def close(self) -> None:
        self._thread.close(partial(self._client.close, _CLOSE_TIMEOUT / SECOND))

    def request(self, batch_requests: Sequence[Request], seconds: float) -> Sequence[Reply]:
        replies: Future[list[Reply]] = Future()
        packed = [self._pack(request) for request in batch_requests]
        self._thread.call_soon(partial(self._client.submit, packed, replies))
        try:
            return replies.result(seconds)
        except UnsentError as error:
            raise EnsembleError(f"ZooKeeper at {self.name}: {error}") from None
        except TimeoutError:
            if self._client.connected:
                raise EnsembleError(f"ZooKeeper at {self.name} did not respond in {seconds:g} s") from None
            raise EnsembleError(f"no connection to ZooKeeper at {self.name} in {seconds:g} s") from None
        finally:
            if not replies.done():
                # Cancel the requests, which would otherwise be sent when a server is reachable again.
                with suppress(EnsembleError):
                    self._thread.call_soon(replies.cancel)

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
