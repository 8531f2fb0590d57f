"""The budget of ``make soak MINUTES=60``, which all long runs share.

Tests marked ``chaos`` look for luck for as long as they are told: each gets an equal part of what is left when it begins. The other long tests take the time
that they take. They come first, in any order, and are skipped once half of the budget is spent: so a small one has others of them each time.
A test that must reach a count may need more than its part. It is marked ``chaos(first=True)``, and the others share what it leaves.
"""

import os
import random
import secrets
import time

import pytest

LEAST = 10.0
"""Seconds for a test that begins when all is spent."""
ENDING = 1800
"""Seconds that a test may need beyond its share, to judge what it saw."""
FIXED_SEED = 1_000_000
"""The seed of ``make test``. It lies beyond the seed ranges that the simulation tests list."""


class Budget:
    def __init__(self, seconds: float) -> None:
        self.share = LEAST
        """Seconds that the present test may take."""
        self.seconds = seconds
        self._began = time.monotonic()
        self._waiting = 0
        """Tests that are to get a share."""

    def order(self, items: list[pytest.Item]) -> None:
        sharing = [item for item in items if item.get_closest_marker("chaos")]
        others = [item for item in items if not item.get_closest_marker("chaos")]
        random.shuffle(others)
        sharing.sort(key=lambda item: not any(mark.kwargs.get("first") for mark in item.iter_markers("chaos")))
        items[:] = others + sharing
        self._waiting = len(sharing)
        for item in items:
            item.add_marker(pytest.mark.timeout(self.seconds + ENDING), append=False)

    def begin(self, item: pytest.Item) -> None:
        spent = time.monotonic() - self._began
        if item.get_closest_marker("chaos"):
            self.share = max((self.seconds - spent) / self._waiting, LEAST)
            self._waiting -= 1
        elif spent > self.seconds / 2:
            pytest.skip("half of the budget is spent")


BUDGET = Budget(60 * float(os.environ["QUORATE_SOAK_MINUTES"])) if "QUORATE_SOAK_MINUTES" in os.environ else None
"""None in ``make test``, which has a slice of each."""


def seed(variable: str = "QUORATE_SEED") -> int:
    """The seed in the environment variable, if set; otherwise a random one in ``make soak`` and a fixed one in ``make test``."""
    if given := os.environ.get(variable):
        return int(given)
    return FIXED_SEED if BUDGET is None else secrets.randbits(32)


def seconds(usual: float) -> float:
    """For how long a test is to look."""
    return usual if BUDGET is None else BUDGET.share


def count(usual: int, hourly: int) -> int:
    """How many cases a test must reach: ``hourly`` for each hour of the whole budget."""
    return usual if BUDGET is None else max(usual, round(hourly * BUDGET.seconds / 3600))


def rounds(usual: int, each: float) -> int:
    """How many rounds of about ``each`` seconds a test is to have."""
    return usual if BUDGET is None else max(1, int(BUDGET.share / each))
