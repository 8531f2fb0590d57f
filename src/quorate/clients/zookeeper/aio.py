"""The asyncio client of ZooKeeper.

Example::

    async with AsyncClient("127.0.0.1:2181") as client:
        reply = await client.send(requests.get_data("/greeting"))
"""

import asyncio
import concurrent.futures
import ssl
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Self

from quorate.clients.zookeeper.connection import Client
from quorate.clients.zookeeper.requests import Reply, Request, WatchedEvent
from quorate.clients.zookeeper.session import MAX_BUFFER, UnsentError
from quorate.common.address import join_host_port, split_host_port
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.servers.zookeeper.protocol.constants import Event, KeeperState

_Replies = asyncio.Future[list[Reply]] | concurrent.futures.Future[list[Reply]]


class AuthFailedError(UnsentError):
    """The ensemble rejected the credentials."""


class NoServerError(UnsentError):
    """Every server refused the first connection, or has a certificate that is not accepted."""


class AsyncClient:
    """A session with one ensemble. It connects on demand, and tasks of one event loop may share it.

    Use it with ``async with``, or await ``close``. A request waits for a connection without a time limit, and is never
    sent twice. A request that is cancelled while it waits is not sent.

    Args:
        hosts: The servers, as ``host:port,...`` or as pairs of host and port.
        watcher: Called with each watch event and each change of the session's state. It must not raise.
        tls: The context for TLS, or None for plain TCP.
        credentials: Pairs such as ``("digest", b"user:password")``. The scheme ``sasl`` logs in with DIGEST-MD5.
        timeout_ms: The requested session timeout.
        max_buffer: The servers' ``jute.maxbuffer``, in bytes.
        resume: The id and password of an existing session to take over, or None for a new session.
        fail_fast: If false, requests wait for the servers instead of raising NoServerError.
        xid: The number after which the xids of the requests start.

    Examples:
        >>> from quorate.clients.zookeeper import requests
        >>> from quorate.clients.zookeeper.aio import AsyncClient
        >>> async with AsyncClient(cluster.zookeeper.hosts) as client:
        ...     created = await client.send(requests.create("/greeting", b"hello"))
        ...     data, stat = (await client.send(requests.get_data("/greeting"))).value
        >>> data
        b'hello'
    """

    def __init__(
        self,
        hosts: str | Sequence[tuple[str, int]],
        watcher: Callable[[WatchedEvent], None] | None = None,
        *,
        tls: ssl.SSLContext | None = None,
        credentials: Sequence[tuple[str, bytes]] = (),
        timeout_ms: int = 10_000,
        max_buffer: int = MAX_BUFFER,
        resume: tuple[int, bytes] | None = None,
        fail_fast: bool = True,
        xid: int = 0,
    ) -> None:
        servers = [split_host_port(host) for host in hosts.split(",")] if isinstance(hosts, str) else hosts
        options = {"timeout_ms": timeout_ms, "credentials": credentials, "max_buffer": max_buffer}
        self._open = partial(_QueueingClient, servers, watcher, tls, resume, fail_fast, xid, options)
        self._client: _QueueingClient | None = None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    @property
    def connected(self) -> bool:
        """Whether a request would be sent at once."""
        client = self._client
        return client is not None and client.ready

    @property
    def session_id(self) -> int:
        """The id of the session, or 0 if there is none."""
        return 0 if self._client is None else self._client.session.id

    @property
    def last_failure(self) -> str | None:
        """The server's address and the reason for the most recent connection failure, or None."""
        return self._client.failures[-1] if self._client is not None and self._client.failures else None

    async def connect(self) -> None:
        """Wait until the client is connected. The errors are those of ``send``."""
        await self.send_all([])

    async def send(self, request: Request) -> Reply:
        """Send a request from ``requests``, and return its reply.

        Raises:
            AuthFailedError: The credentials were rejected. The next request tries again.
            NoServerError: No server can be reached. The next request tries again.
            UnsentError: The request is too large, too many requests or watches are outstanding, the client was closed
                meanwhile, or the session to resume has ended.
        """
        return (await self.send_all([request]))[0]

    def send_all(self, batch: Sequence[Request]) -> asyncio.Future[list[Reply]]:
        """Send the requests in a pipeline, all in one session, and return a future of their replies.

        The errors are those of ``send``. If one request fails, the requests before it have already been sent.
        """
        replies: asyncio.Future[list[Reply]] = asyncio.get_running_loop().create_future()
        self.submit(batch, replies)
        return replies

    def submit(self, batch: Sequence[Request], replies: _Replies) -> None:
        """Do the same as ``send_all``, but complete the given future, for which another thread may wait.

        This call, and any call that cancels the future, must run on the event loop's thread.
        """
        if self._client is None or self._client.error is not None:
            self._client = self._open()
        self._client.submit(batch, replies)

    async def close(self, seconds: float = 2.0) -> None:
        """End the session, and wait at most ``seconds`` for the ensemble to confirm that."""
        client, self._client = self._client, None
        if client is not None:
            await client.close(seconds)


class _QueueingClient(Client):
    """A started ``Client`` that holds requests back while it has no connection. See ``AsyncClient``."""

    def __init__(
        self,
        servers: Sequence[tuple[str, int]],
        watcher: Callable[[WatchedEvent], None] | None,
        tls: ssl.SSLContext | None,
        resume: tuple[int, bytes] | None,
        fail_fast: bool,
        xid: int,
        options: dict[str, Any],
    ) -> None:
        self._network = AsyncioEnvironment(asyncio.get_running_loop()).secured(None, tls)
        super().__init__(self._network, servers, self._on_event, **options)
        self.error: UnsentError | None = None
        """The reason why this client has stopped."""
        self.failures: deque[str] = deque(maxlen=len(servers) + 1)
        self._user_watcher = watcher
        self._resumed_id = resume[0] if resume else 0
        """The session to take over, until the first connection."""
        self._fail_fast = fail_fast
        self._waiting: deque[tuple[Sequence[Request], _Replies]] = deque()
        self._ended: asyncio.Future[None] = self._network.loop.create_future()
        self.session.xid = xid
        if resume is not None:
            self.session.id, self.session.password = resume
        self.start()

    def submit(self, batch: Sequence[Request], result: _Replies) -> None:
        if result.done():
            return
        if not self.ready:
            while self._waiting and self._waiting[0][1].done():
                self._waiting.popleft()
            self._waiting.append((batch, result))
            return
        replies: list[Reply] = []

        def replied(reply: Reply) -> None:
            replies.append(reply)
            if len(replies) == len(batch) and not result.done():
                # The client does not wait for the result of a digest login, so the rejection arrives after these
                # requests were sent.
                if isinstance(self.error, AuthFailedError):
                    result.set_exception(self.error)
                else:
                    result.set_result(replies)

        try:
            for request in batch:
                self.send(request, replied)
        except UnsentError as error:
            result.set_exception(error)
        if not batch:
            result.set_result([])

    def _on_event(self, event: WatchedEvent) -> None:
        if self._user_watcher is not None:
            self._user_watcher(event)
        if event.type != Event.NONE:
            return
        if event.state == KeeperState.SYNC_CONNECTED:
            self._resumed_id, self._fail_fast = 0, False
            for _ in range(len(self._waiting)):
                self.submit(*self._waiting.popleft())
        elif event.state == KeeperState.AUTH_FAILED:
            self._fail(AuthFailedError(f"ZooKeeper at {self._address} rejected the credentials"))
        elif event.state == KeeperState.EXPIRED and self._resumed_id:
            self._fail(UnsentError(f"the session {self._resumed_id:#x} has expired, or its password is wrong"))
        elif event.state == KeeperState.CLOSED and not self._ended.done():
            self._ended.set_result(None)

    @property
    def _address(self) -> str:
        return join_host_port(*self.servers[self.next_server - 1])

    def closed(self, reason: str) -> None:
        self.failures.append(f"{self._address}: {reason}")
        super().closed(reason)
        # Count only refused connections and certificate errors as permanent. A member without a quorum accepts
        # connections and then closes them, but that may be temporary.
        permanent = sum("refused" in failure or "certificate" in failure for failure in self.failures)
        if self._fail_fast and permanent > len(self.servers):
            self._fail(NoServerError(f"cannot reach ZooKeeper at {self.failures[-1]}"))

    def _fail(self, error: UnsentError) -> None:
        self.error = self.error or error
        self.stop()
        while self._waiting:
            _, result = self._waiting.popleft()
            if not result.done():
                result.set_exception(self.error)

    async def close(self, seconds: float) -> None:
        connected = self.ready
        self._fail(UnsentError("the client is closed"))
        try:
            if connected:
                await asyncio.wait([self._ended], timeout=seconds)
        finally:
            if self._connection is not None:
                self._connection.abort()
            self._network.close()
