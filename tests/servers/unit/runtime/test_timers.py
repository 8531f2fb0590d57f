"""Servers seldom run the garbage collector, so a timer that has ended must not keep its owner alive."""

import asyncio
import gc
import weakref

import pytest
import uvloop

from quorate.runtime.net.asyncio_environment import AsyncioEnvironment


class Owner:
    def __init__(self, env: AsyncioEnvironment, fired: asyncio.Event) -> None:
        self._fired = fired
        self.timer = env.call_at(env.now(), self._fire)

    def _fire(self) -> None:
        self._fired.set()


@pytest.mark.parametrize("cancelled", [False, True])
def test_an_ended_timer_forms_no_cycle(cancelled: bool) -> None:
    async def main() -> None:
        fired = asyncio.Event()
        owner = Owner(AsyncioEnvironment(asyncio.get_running_loop()), fired)
        if cancelled:
            owner.timer.cancel()
        else:
            await fired.wait()
        reference = weakref.ref(owner)
        del owner
        assert reference() is None

    gc.disable()
    try:
        uvloop.run(main())
    finally:
        gc.enable()
