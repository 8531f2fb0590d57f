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

CERTAIN = 0.99
"""Of a TTL: the clocks of client and store may differ by the rest."""
_ROUNDS = 3
"""Renewals in a TTL."""


class Held:
    """``ttl`` is seconds, ``until`` the loop's time; ``over`` is called once, unless it was let go."""

    __slots__ = ("group", "id", "over", "ttl", "until")

    def __init__(self, group: int, id_: int, ttl: float, sent: float, over: Callable[[], None]) -> None:
        self.group = group
        self.id = id_
        self.ttl = ttl
        self.until = sent + CERTAIN * ttl
        self.over = over


class Keeper:
    def __init__(self, router: Router) -> None:
        self._router = router
        self._held: dict[tuple[int, int], Held] = {}
        """By group and id."""
        self._task: asyncio.Task[None] | None = None
        self._changed = asyncio.Event()

    def hold(self, group: int, id_: int, ttl: float, sent: float, over: Callable[[], None]) -> None:
        """Renew it from now on. ``sent``: when it was asked for, in the loop's time."""
        held = self._held[group, id_] = Held(group, id_, ttl, sent, over)
        asyncio.get_running_loop().call_at(held.until, self._check, held)
        self._changed.set()
        if self._task is None:
            self._task = asyncio.create_task(self._keep())

    def let_go(self, group: int, id_: int) -> None:
        self._held.pop((group, id_), None)

    def holds(self, group: int, id_: int) -> bool:
        return (group, id_) in self._held

    async def close(self) -> None:
        """Nothing is renewed any more, and nothing told."""
        self._held.clear()
        if self._task is not None:
            self._task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._task

    def _over(self, held: Held) -> None:
        if self._held.get((held.group, held.id)) is held:
            del self._held[held.group, held.id]
            held.over()

    def _check(self, held: Held) -> None:
        loop = asyncio.get_running_loop()
        if loop.time() >= held.until:
            self._over(held)
        elif self._held.get((held.group, held.id)) is held:
            loop.call_at(held.until, self._check, held)

    async def _keep(self) -> None:
        loop = asyncio.get_running_loop()
        began = loop.time()
        while True:
            shortest = min((held.ttl for held in self._held.values()), default=float("inf"))
            # what is new may make the next round earlier, never later
            due = began + shortest / _ROUNDS
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(due if self._held else None):
                    await self._changed.wait()
                self._changed.clear()
                continue
            began = loop.time()
            groups = {held.group for held in self._held.values()}
            # side by side: a group that does not answer holds up no other
            await asyncio.gather(*[self._renew(group, shortest / _ROUNDS) for group in groups])

    async def _renew(self, group: int, seconds: float) -> None:
        asked = [held for held in self._held.values() if held.group == group]
        sent = asyncio.get_running_loop().time()
        body = wire.U32.pack(group) + commands.numbers_body([held.id for held in asked])
        try:
            _, answer = await self._router.call(
                "keep-alive", group, wire.KEEP_ALIVE, body, sent + seconds, seconds, write=False
            )
        except KvError as error:
            log.info("keep-alive of group %d: %s", group, error)
            return
        gone = set(commands.numbers_of(answer))
        for held in asked:
            if held.id in gone:
                self._over(held)
            else:
                held.until = sent + CERTAIN * held.ttl
