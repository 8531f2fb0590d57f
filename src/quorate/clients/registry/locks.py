"""Locks on Consul sessions and keys, compatible with ``consul lock`` and Consul's Go client.

A lock is the key ``<name>/.lock``, held by a session that this client renews. The store expires a session no sooner
than one TTL after its last renewal. A client that reaches no member considers its lock lost shortly before that, by its
own clock.
"""

import asyncio
import contextlib
import logging
import os
import socket
from typing import Final

from quorate.clients.registry.errors import LockTimeoutError, RegistryError, RequestRejectedError
from quorate.clients.registry.http import Response, Transport, escaped
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.servers.registry.timings import QUERY_WAIT

log = logging.getLogger(__name__)

FLAGS: Final = 0x2DDCCBC058A50C18
"""The flags that mark a key as a lock (``LockFlagValue`` in Consul's Go client)."""
_SAFE_FRACTION: Final = 0.99
"""The fraction of the TTL that the client relies on. The rest allows for clock drift."""
_RENEWALS_PER_TTL: Final = 3
_PAUSE: Final = 1 * SECOND
"""The pause between attempts during Consul's *lock delay*.

The lock delay keeps a lock unavailable for a while if its holder's session ends without releasing it.
"""


class Lock:
    """An exclusive lock, as returned by ``Client.lock``.

    Args:
        transport: The client's connection to the members.
        name: The lock's name, which is a key prefix.
        ttl: The time to live of the lock's session, in seconds.
        seconds: The time limit of a request.
        value: The value that ``holders`` returns for this client, or "" for the host name and PID.

    Attributes:
        name: The lock's name.
        lost: An event that is set when another client may soon hold the lock. ``release`` does not set it.
        token: The fencing token, which is greater than that of every earlier holder; 0 for a semaphore.
    """

    _behavior = "release"
    """The session's ``Behavior``, which decides what happens to its keys when it ends."""

    def __init__(self, transport: Transport, name: str, ttl: float, seconds: float, value: str = "") -> None:
        # Consul's servers and clients expect paths without empty or relative segments.
        parts = [escaped(part) for part in name.split("/") if part]
        if not parts or "." in parts or ".." in parts:
            raise UsageError(f"{name!r} is not a valid lock name")
        self.name = name
        self.lost = asyncio.Event()
        self.token = 0
        self._transport = transport
        self.folder = f"/v1/kv/{'/'.join(parts)}"
        self._path = f"{self.folder}/.lock"
        self._ttl = ttl
        self._seconds = seconds
        self._session = ""
        self._process = os.getpid()
        self._value = (value or f"{socket.gethostname()}:{self._process}").encode()
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def ended(self) -> bool:
        """Whether the lock has been released."""
        return not self._session

    async def acquire(self, wait: float | None) -> None:
        """Wait up to ``wait`` seconds for the lock. Raises LockTimeoutError, UnreachableError, RequestRejectedError."""
        try:
            async with asyncio.timeout(wait):
                while not await self._try_acquire():
                    await self._wait_until_free()
        except BaseException as error:
            with contextlib.suppress(RegistryError):
                await self.release()
            if isinstance(error, TimeoutError):
                raise LockTimeoutError(f"lock {self.name}: not free within {wait:g} s") from None
            raise
        self._tasks.append(asyncio.create_task(self._watch()))

    async def release(self) -> None:
        """Release the lock. If this raises UnreachableError, the lock becomes free when its session expires."""
        tasks, self._tasks = self._tasks, []
        session, self._session = self._session, ""
        # After a fork, the lock still belongs to the parent.
        if not session or os.getpid() != self._process:
            return
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await self._release(session)

    async def _release(self, session: str) -> None:
        # Releasing the key before the session is destroyed avoids the lock delay.
        await self._request("PUT", self._path, {"release": session, "flags": FLAGS})
        await self._request("PUT", f"/v1/session/destroy/{session}")
        found = await self._request("GET", self._path)
        if not found.missing and not _held(found):
            await self._request("DELETE", self._path, {"cas": found.json()[0]["ModifyIndex"]})

    async def __aenter__(self) -> Lock:
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.release()

    async def _request(
        self, method: str, path: str, query: dict[str, object] | None = None, body: object = None, wait: float = 0.0
    ) -> Response:
        return await self._transport.request(method, path, query, body, seconds=self._seconds, wait=wait)

    async def _begin_session(self) -> None:
        for task in self._tasks:
            task.cancel()
        self.lost.clear()
        sent = asyncio.get_running_loop().time()
        definition: dict[str, object] = {"Name": self.name, "TTL": f"{self._ttl:g}s", "Behavior": self._behavior}
        if len(self._transport.addresses) > 1:
            # Bind the session to no checks. The client can fail over to another agent, so the session must not end when
            # this agent's ``serfHealth`` fails.
            definition["Checks"] = []
        try:
            response = await self._request("PUT", "/v1/session/create", body=definition)
        except RequestRejectedError as error:
            if "TTL" not in str(error):
                raise
            raise RequestRejectedError(error.status, f"the server rejected a ttl of {self._ttl:g} s: {error}") from None
        if response.missing:
            raise RequestRejectedError(response.status, "the server has no /v1/session, which locks require")
        self._session = response.json()["ID"]
        self._tasks = [asyncio.create_task(self._renew(sent + _SAFE_FRACTION * self._ttl))]

    async def _try_acquire(self) -> bool:
        """Try once to acquire the lock, and return whether that succeeded."""
        if not self._session or self.lost.is_set():
            self._expect_lock(await self._request("GET", self._path))
            await self._begin_session()
        try:
            response = await self._request("PUT", self._path, {"acquire": self._session, "flags": FLAGS}, self._value)
        except RequestRejectedError as error:
            if "invalid session" not in str(error):
                raise
            self.lost.set()
            return False
        if response.json() is not True:
            return False
        # The token is the index of the acquisition. The store never reuses one, even if the key is deleted.
        found = await self._request("GET", self._path, {"consistent": ""})
        if found.missing or found.json()[0].get("Session") != self._session:
            self.lost.set()
            return False
        self.token = found.json()[0]["ModifyIndex"]
        return True

    async def _wait_until_free(self) -> None:
        """Wait until another attempt may succeed. Raises RequestRejectedError."""
        response = await self._request("GET", self._path)
        if not _held(response):
            await asyncio.sleep(_PAUSE / SECOND)
        while _held(response) and not self.lost.is_set():
            response = await self._request("GET", self._path, {"index": response.index}, wait=QUERY_WAIT / SECOND)
            self._expect_lock(response)

    def _expect_lock(self, key: Response) -> None:
        """Raise RequestRejectedError if the key exists and is not a lock."""
        if not key.missing and key.json()[0]["Flags"] != FLAGS:
            raise RequestRejectedError(
                409, f"lock {self.name}: its key exists but is not a lock; it may be a semaphore"
            )

    async def _renew(self, until: float) -> None:
        """Renew the session until it has expired or may have expired, then set ``lost``."""
        loop = asyncio.get_running_loop()
        pause = self._ttl / _RENEWALS_PER_TTL
        while loop.time() < until:
            await asyncio.sleep(min(pause, max(until - loop.time(), 0)))
            sent = loop.time()
            if sent >= until:
                break
            try:
                path = f"/v1/session/renew/{self._session}"
                response = await self._transport.request("PUT", path, seconds=min(pause, until - sent))
            except RegistryError as error:
                log.warning("lock %s: %s", self.name, error)
                continue
            if response.missing:
                break
            until = sent + _SAFE_FRACTION * self._ttl
        self.lost.set()

    async def _watch(self) -> None:
        """Watch the key, and set ``lost`` once this session no longer holds it."""
        index = 0
        while not self.lost.is_set():
            try:
                held, index = await self._holds(index)
            except RegistryError as error:
                # Keep watching. While no member is reachable, only failed renewals mark the lock as lost.
                log.info("lock %s: %s", self.name, error)
                await asyncio.sleep(_PAUSE / SECOND)
                continue
            if not held:
                self.lost.set()

    async def _holds(self, index: int) -> tuple[bool, int]:
        """Block until the key may have changed since ``index``. Return whether the lock is held, and the new index."""
        query: dict[str, object] = {"consistent": "", "index": index}
        response = await self._request("GET", self._path, query, wait=QUERY_WAIT / SECOND)
        return not response.missing and response.json()[0].get("Session") == self._session, response.index


def _held(key: Response) -> bool:
    return not key.missing and bool(key.json()[0].get("Session"))
