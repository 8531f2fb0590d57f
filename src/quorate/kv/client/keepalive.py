"""The sessions and leases of a client: they are renewed in time, and the client notices when they are lost.

The store ends a lease when it has not heard of it for its TTL. A client that reaches no member cannot be told so, and
goes by its own clock: a lease is over one TTL after the client *sent* the last renewal that was answered. That is
before the store ends the lease, so no other client holds it yet.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable

from quorate.kv.client.errors import KvError
from quorate.kv.client.routing import Router
from quorate.kv.protocol import commands, wire

log = logging.getLogger(__name__)

SAFE_TTL_FRACTION = 0.99
"""Of a TTL: the clocks of client and store may differ by the rest."""
_ROUNDS = 3
"""Renewals in a TTL."""


class TrackedLease:
    """``ttl`` is seconds, ``until`` the loop's time; ``on_lost`` is called once, unless it was let go."""

    __slots__ = ("group", "id", "on_lost", "ttl", "until")

    def __init__(self, group: int, id_: int, ttl: float, sent: float, on_lost: Callable[[], None]) -> None:
        self.group = group
        self.id = id_
        self.ttl = ttl
        self.until = sent + SAFE_TTL_FRACTION * ttl
        self.on_lost = on_lost


class KeepAlive:
    def __init__(self, router: Router) -> None:
        self._router = router
        self._leases: dict[tuple[int, int], TrackedLease] = {}
        """By group and id."""
        self._task: asyncio.Task[None] | None = None
        self._changed = asyncio.Event()

    def track(self, group: int, id_: int, ttl: float, sent: float, on_lost: Callable[[], None]) -> None:
        """Renew it from now on. ``sent``: when it was asked for, in the loop's time."""
        lease = self._leases[group, id_] = TrackedLease(group, id_, ttl, sent, on_lost)
        asyncio.get_running_loop().call_at(lease.until, self._check, lease)
        self._changed.set()
        if self._task is None:
            self._task = asyncio.create_task(self._renew_forever())

    def untrack(self, group: int, id_: int) -> None:
        self._leases.pop((group, id_), None)

    def tracks(self, group: int, id_: int) -> bool:
        return (group, id_) in self._leases

    async def close(self) -> None:
        """Nothing is renewed any more, and nothing told."""
        self._leases.clear()
        if self._task is not None:
            self._task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._task

    def _expire(self, lease: TrackedLease) -> None:
        if self._leases.get((lease.group, lease.id)) is lease:
            del self._leases[lease.group, lease.id]
            lease.on_lost()

    def _check(self, lease: TrackedLease) -> None:
        loop = asyncio.get_running_loop()
        if loop.time() >= lease.until:
            self._expire(lease)
        elif self._leases.get((lease.group, lease.id)) is lease:
            loop.call_at(lease.until, self._check, lease)

    async def _renew_forever(self) -> None:
        loop = asyncio.get_running_loop()
        began = loop.time()
        while True:
            shortest = min((lease.ttl for lease in self._leases.values()), default=float("inf"))
            # what is new may make the next round earlier, never later
            due = began + shortest / _ROUNDS
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(due if self._leases else None):
                    await self._changed.wait()
                self._changed.clear()
                continue
            began = loop.time()
            groups = {lease.group for lease in self._leases.values()}
            # side by side: a group that does not answer holds up no other
            await asyncio.gather(*[self._renew(group, shortest / _ROUNDS) for group in groups])

    async def _renew(self, group: int, seconds: float) -> None:
        leases = [lease for lease in self._leases.values() if lease.group == group]
        sent = asyncio.get_running_loop().time()
        body = wire.U32.pack(group) + commands.numbers_body([lease.id for lease in leases])
        try:
            _, response = await self._router.call(
                "keep-alive", group, wire.KEEP_ALIVE, body, sent + seconds, seconds, write=False
            )
        except KvError as error:
            log.info("keep-alive of group %d: %s", group, error)
            return
        gone = set(commands.numbers_of(response))
        for lease in leases:
            if lease.id in gone:
                self._expire(lease)
            else:
                lease.until = sent + SAFE_TTL_FRACTION * lease.ttl
