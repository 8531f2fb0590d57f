"""Makes the deadlines of transactions independent of the machine's speed, by shifting their coordinator's clock.

A short timeout can end during a stall, before the step that a test is about. So the transaction gets ``SLACK`` for its
work, and the test brings its deadline near: for the coordinator with ``Clock.leave``, or for everyone else with
``slow_coordinator_clock``.
"""

import threading
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from types import SimpleNamespace
from unittest.mock import patch

from quorate.transactions.gtid import parse

SLACK = 30.0
"""Seconds. An XA server accepts twice this skew of the coordinator's clock."""


class Clock(threading.local):
    """The coordinators' wall clock. Each thread has its own ``shift``, in seconds."""

    def __init__(self, shift: float) -> None:
        self._shift = shift

    def time(self) -> float:
        return time.time() + self._shift

    def leave(self, gtid: str, seconds: float) -> None:
        """Set this thread's clock so that the transaction has ``seconds`` left."""
        parsed = parse(gtid)
        assert parsed is not None
        self._shift = parsed.deadline - seconds - time.time()


@contextmanager
def coordinator_clock(shift: float = 0.0) -> Iterator[Clock]:
    """Give all coordinators of this process a clock that starts ``shift`` seconds ahead."""
    clock = Clock(shift)
    module = SimpleNamespace(**vars(time) | {"time": clock.time})
    with ExitStack() as patches:
        for name in ("engine", "lifecycle", "sweeper", "executors.blocking", "executors.aio"):
            patches.enter_context(patch(f"quorate.transactions.{name}.time", module))
        yield clock


def slow_coordinator_clock() -> AbstractContextManager[Clock]:
    """Set the clock back, so that servers and later recovery see a deadline ``SLACK`` earlier than its coordinator."""
    return coordinator_clock(-SLACK)
