"""An event loop whose clock jumps to the next timer instead of waiting for it."""

import asyncio
from collections.abc import Coroutine


class _VirtualLoop(asyncio.BaseEventLoop):
    """A loop without sockets or threads. asyncio has no public way to replace the wait, so it is its own selector."""

    def __init__(self) -> None:
        super().__init__()
        self._now = 0.0
        self._selector = self

    def time(self) -> float:
        return self._now

    def select(self, timeout: float | None) -> None:
        assert timeout is not None, "every task waits for another one"
        self._now += timeout

    def _process_events(self, events: None) -> None:
        return

    def _write_to_self(self) -> None:
        return


def run_virtually[Value](coroutine: Coroutine[None, None, Value]) -> Value:
    with asyncio.Runner(loop_factory=_VirtualLoop) as runner:
        return runner.run(coroutine)
