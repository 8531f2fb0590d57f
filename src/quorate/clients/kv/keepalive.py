"""Renews a client's sessions and leases, and detects when they are lost.

The store ends a lease that has not been renewed for its TTL. It cannot notify a client that reaches no member, so the
client uses its own clock: it considers a lease lost one TTL after it *sent* the last successful renewal. That is before
the store ends the lease, so no other client can hold it yet.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable

from quorate.clients.kv.errors import KvError
from quorate.clients.kv.routing import Router
from quorate.servers.kv.protocol import commands, wire

log = logging.getLogger(__name__)

SAFE_TTL_FRACTION = 0.99
"""The part of a TTL that the client relies on. The rest allows for clock drift between client and store."""
_ROUNDS = 3
"""The number of renewals per TTL."""


class TrackedLease:
    """A lease or session that is being renewed.

    Attributes:
        ttl: The time to live, in seconds.
        until: The loop time at which it is considered lost.
        on_lost: Called once when it is lost, unless it was untracked before.
    """

    def __init__(self, id_: int, ttl: float, sent: float, on_lost: Callable[[], None]) -> None:
        self.id = id_
        self.ttl = ttl
        self.until = sent + SAFE_TTL_FRACTION * ttl
        self.on_lost = on_lost


class KeepAlive:
    """The background task that renews leases and sessions."""

    def __init__(self, router: Router) -> None:
        self._router = router
        self._leases: dict[int, TrackedLease] = {}
        """The tracked leases, by id."""
        self._task: asyncio.Task[None] | None = None
        self._changed = asyncio.Event()

    def track(self, id_: int, ttl: float, sent: float, on_lost: Callable[[], None]) -> None:
        """Start renewing a lease. ``sent`` is the loop time at which it was requested."""
        lease = self._leases[id_] = TrackedLease(id_, ttl, sent, on_lost)
        asyncio.get_running_loop().call_at(lease.until, self._check, lease)
        self._changed.set()
        if self._task is None:
            self._task = asyncio.create_task(self._renew_forever())

    def untrack(self, id_: int) -> None:
        """Stop renewing a lease, without revoking it. An unknown lease is ignored."""
        self._leases.pop(id_, None)

    def tracks(self, id_: int) -> bool:
        """Return whether the lease is being renewed."""
        return id_ in self._leases

    async def close(self) -> None:
        """Stop all renewals, without calling any callback."""
        self._leases.clear()
        if self._task is not None:
            self._task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._task

    def _expire(self, lease: TrackedLease) -> None:
        if self._leases.get(lease.id) is lease:
            del self._leases[lease.id]
            lease.on_lost()

    def _check(self, lease: TrackedLease) -> None:
        loop = asyncio.get_running_loop()
        if loop.time() >= lease.until:
            self._expire(lease)
        elif self._leases.get(lease.id) is lease:
            loop.call_at(lease.until, self._check, lease)

    async def _renew_forever(self) -> None:
        loop = asyncio.get_running_loop()
        began = loop.time()
        while True:
            shortest = min((lease.ttl for lease in self._leases.values()), default=float("inf"))
            # A new lease may make the next renewal earlier, but never later.
            due = began + shortest / _ROUNDS
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(due if self._leases else None):
                    await self._changed.wait()
                self._changed.clear()
                continue
            began = loop.time()
            if self._leases:
                await self._renew(shortest / _ROUNDS)

    async def _renew(self, seconds: float) -> None:
        leases = list(self._leases.values())
        sent = asyncio.get_running_loop().time()
        body = commands.numbers_body([lease.id for lease in leases])
        try:
            _, response = await self._router.call(
                "keep-alive", wire.KEEP_ALIVE, body, sent + seconds, seconds, write=False
            )
        except KvError as error:
            log.info("keep-alive: %s", error)
            return
        gone = set(commands.numbers_of(response))
        for lease in leases:
            if lease.id in gone:
                self._expire(lease)
            else:
                lease.until = sent + SAFE_TTL_FRACTION * lease.ttl
