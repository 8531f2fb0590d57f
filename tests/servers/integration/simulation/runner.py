"""Runs a contract's state machine: with fixed examples in CI, with random ones in ``make soak``."""

import asyncio
import time
from collections.abc import Callable

from hypothesis import Phase, settings
from hypothesis.stateful import RuleBasedStateMachine, run_state_machine_as_test
from tests.support import soaking
from tests.support.limits import TIMEOUT_S


def check(machine: Callable[[], RuleBasedStateMachine], examples: int, shrink: bool = True) -> None:
    """Run ``examples`` sequences of operations, and in ``make soak`` more until the test's share of time is over."""
    chosen = settings(
        max_examples=examples,
        stateful_step_count=25,
        database=None,
        phases=[Phase.generate, Phase.shrink] if shrink else [Phase.generate],
        report_multiple_bugs=False,
    )
    deadline = time.monotonic() + soaking.seconds(0)
    while True:
        run_state_machine_as_test(machine, settings=chosen)  # type: ignore[arg-type]  # any factory works
        if time.monotonic() >= deadline:
            return


def run_until(loop: asyncio.AbstractEventLoop, condition: Callable[[], bool]) -> bool:
    """Run the real loop until ``condition`` holds, and some turns more for unexpected events. False on timeout."""

    async def wait() -> bool:
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            for _ in range(5):
                await asyncio.sleep(0)
            if condition():
                return True
            await asyncio.sleep(0.001)
        return False

    return loop.run_until_complete(wait())
