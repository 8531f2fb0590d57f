"""What keeps a client's leases alive, on a loop whose time passes at once."""

import asyncio
from collections.abc import Coroutine
from typing import Any, cast

from quorate.kv.client.errors import DeadlineExceededError
from quorate.kv.client.keepalive import KeepAlive
from quorate.kv.client.routing import Router
from quorate.kv.protocol import commands, wire


class Loop(asyncio.SelectorEventLoop):
    """Where nothing is to be done now, it is the time of the next timer."""

    def __init__(self) -> None:
        super().__init__()
        self._now = 1000.0

    def time(self) -> float:
        return self._now

    def _run_once(self) -> None:
        timers = [timer for timer in self._scheduled if not timer.cancelled()]  # type: ignore[attr-defined]  # asyncio's own
        if not self._ready and timers:  # type: ignore[attr-defined]  # the same
            self._now = max(self._now, min(timer.when() for timer in timers))
        super()._run_once()  # type: ignore[misc]  # the same


class Store:
    """In place of the way to the members: notes when each lease was renewed, and can be out of reach."""

    def __init__(self) -> None:
        self.renewed: dict[int, list[float]] = {}
        self.unreachable: set[int] = set()
        self.gone: set[int] = set()

    async def call(
        self, what: str, group: int, op: int, body: bytes, deadline: float, seconds: float, *, write: bool
    ) -> tuple[int, bytes]:
        loop = asyncio.get_running_loop()
        if group in self.unreachable:
            await asyncio.sleep(deadline - loop.time())
            raise DeadlineExceededError(what, seconds, maybe_done=False)
        ids = commands.numbers_of(body[4:])
        for id_ in ids:
            self.renewed.setdefault(id_, []).append(loop.time())
        return wire.DONE, commands.numbers_body([id_ for id_ in ids if id_ in self.gone])


def run(work: Coroutine[Any, Any, None]) -> None:
    with asyncio.Runner(loop_factory=Loop) as runner:
        runner.run(work)


def longest_silence(renewed: list[float], began: float) -> float:
    return max(later - earlier for earlier, later in zip([began, *renewed], renewed, strict=False))


def test_leases_that_are_made_all_the_time_keep_no_other_from_being_renewed() -> None:
    async def work() -> None:
        store, lost = Store(), asyncio.Event()
        keeper = KeepAlive(cast(Router, store))
        began = asyncio.get_running_loop().time()
        keeper.track(1, 7, 10, began, lost.set)
        for number in range(100):
            await asyncio.sleep(1)
            keeper.track(1, 100 + number, 10, began + number + 1, lost.set)
        assert not lost.is_set()
        assert longest_silence(store.renewed[7], began) < 5
        await keeper.close()

    run(work())


def test_a_shard_that_does_not_answer_holds_up_no_other() -> None:
    async def work() -> None:
        store, lost = Store(), asyncio.Event()
        keeper = KeepAlive(cast(Router, store))
        store.unreachable = {2, 3, 4}
        began = asyncio.get_running_loop().time()
        for group in (2, 3, 4):
            keeper.track(group, group, 60, began, lambda: None)
        keeper.track(1, 7, 10, began, lost.set)
        await asyncio.sleep(100)
        assert not lost.is_set()
        assert longest_silence(store.renewed[7], began) < 5
        await keeper.close()

    run(work())


def test_a_lease_is_told_to_be_over_before_the_store_ends_it() -> None:
    async def work() -> None:
        loop = asyncio.get_running_loop()
        store = Store()
        keeper = KeepAlive(cast(Router, store))
        ended: dict[int, float] = {}

        def over(id_: int) -> None:
            ended[id_] = loop.time()

        keeper.track(1, 7, 10, loop.time(), lambda: over(7))
        keeper.track(1, 8, 30, loop.time(), lambda: over(8))
        await asyncio.sleep(20)
        store.unreachable = {1}
        await asyncio.sleep(100)
        for id_, ttl in ((7, 10), (8, 30)):
            assert store.renewed[id_][-1] + 0.9 * ttl < ended[id_] < store.renewed[id_][-1] + ttl
        assert not keeper.tracks(1, 7)
        store.unreachable = set()
        store.gone = {9}
        keeper.track(1, 9, 10, loop.time(), lambda: over(9))
        keeper.track(1, 10, 10, loop.time(), lambda: over(10))
        keeper.untrack(1, 10)
        await asyncio.sleep(100)
        assert (9 in ended, 10 in ended) == (True, False)
        await keeper.close()

    run(work())
