"""The client's lease keep-alive, on an event loop with virtual time."""

import asyncio
from typing import cast

from tests.servers.unit.kv.virtual_time import run

from quorate.clients.kv.errors import DeadlineExceededError
from quorate.clients.kv.keepalive import KeepAlive
from quorate.clients.kv.routing import Router
from quorate.servers.kv.protocol import commands, wire


class FakeRouter:
    """A fake router that records when each lease is renewed and can make the store unreachable."""

    def __init__(self) -> None:
        self.renewed: dict[int, list[float]] = {}
        self.unreachable = False
        self.gone: set[int] = set()

    async def call(
        self, what: str, op: int, body: bytes, deadline: float, seconds: float, *, write: bool
    ) -> tuple[int, bytes]:
        loop = asyncio.get_running_loop()
        if self.unreachable:
            await asyncio.sleep(deadline - loop.time())
            raise DeadlineExceededError(what, seconds, maybe_done=False)
        ids = commands.numbers_of(body)
        for id_ in ids:
            self.renewed.setdefault(id_, []).append(loop.time())
        return wire.DONE, commands.numbers_body([id_ for id_ in ids if id_ in self.gone])


def longest_gap(renewed: list[float], began: float) -> float:
    return max(later - earlier for earlier, later in zip([began, *renewed], renewed, strict=False))


def test_constant_new_leases_do_not_starve_renewals() -> None:
    async def work() -> None:
        router, lost = FakeRouter(), asyncio.Event()
        keepalive = KeepAlive(cast(Router, router))
        began = asyncio.get_running_loop().time()
        keepalive.track(7, 10, began, lost.set)
        for number in range(100):
            await asyncio.sleep(1)
            keepalive.track(100 + number, 10, began + number + 1, lost.set)
        assert not lost.is_set()
        assert longest_gap(router.renewed[7], began) < 5
        await keepalive.close()

    run(work())


def test_lease_loss_is_reported_before_server_side_expiry() -> None:
    async def work() -> None:
        loop = asyncio.get_running_loop()
        router = FakeRouter()
        keepalive = KeepAlive(cast(Router, router))
        ended: dict[int, float] = {}

        def on_lost(id_: int) -> None:
            ended[id_] = loop.time()

        keepalive.track(7, 10, loop.time(), lambda: on_lost(7))
        keepalive.track(8, 30, loop.time(), lambda: on_lost(8))
        await asyncio.sleep(20)
        router.unreachable = True
        await asyncio.sleep(100)
        for id_, ttl in ((7, 10), (8, 30)):
            assert router.renewed[id_][-1] + 0.9 * ttl < ended[id_] < router.renewed[id_][-1] + ttl
        assert not keepalive.tracks(7)
        router.unreachable = False
        router.gone = {9}
        keepalive.track(9, 10, loop.time(), lambda: on_lost(9))
        keepalive.track(10, 10, loop.time(), lambda: on_lost(10))
        keepalive.untrack(10)
        await asyncio.sleep(100)
        assert (9 in ended, 10 in ended) == (True, False)
        await keepalive.close()

    run(work())
