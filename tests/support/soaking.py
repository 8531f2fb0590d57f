"""The time budget of ``make soak MINUTES=60``, which all long tests share.

Tests marked ``chaos`` run random cases for a given time: each gets an equal share of the budget that remains when it
starts. The other long tests have a fixed duration. They run first, file by file in random order, and are skipped once
half of the budget is spent, so a small budget covers a different subset each time. ``make test-long`` runs all of them.

A test that must reach a count may need more than its share. It is marked ``chaos(first=True)``, and the others share
the rest.
"""

import os
import random
import secrets
import time

import pytest

MIN_SHARE_SECONDS = 10.0
"""The minimum share in seconds, for a test that starts after the budget is spent."""
GRACE_SECONDS = 1800
"""Seconds that a test may need beyond its share to check its results."""
FIXED_SEED = 1_000_000
"""The seed of ``make test``. It lies beyond the seed ranges that the simulation tests list."""


class Budget:
    def __init__(self, seconds: float) -> None:
        self.share = MIN_SHARE_SECONDS
        """Seconds that the current test may take."""
        self.seconds = seconds
        self._began = time.monotonic()
        self._waiting = 0
        """The number of tests that have yet to get a share."""

    def order(self, items: list[pytest.Item]) -> None:
        sharing = [item for item in items if item.get_closest_marker("chaos")]
        others = [item for item in items if not item.get_closest_marker("chaos")]
        # The tests of a file stay together, because they share their servers.
        ranks = {item.path: random.random() for item in others}
        others.sort(key=lambda item: ranks[item.path])
        sharing.sort(key=lambda item: not any(mark.kwargs.get("first") for mark in item.iter_markers("chaos")))
        items[:] = others + sharing
        self._waiting = len(sharing)
        for item in items:
            item.add_marker(pytest.mark.timeout(self.seconds + GRACE_SECONDS), append=False)

    def begin(self, item: pytest.Item) -> None:
        spent = time.monotonic() - self._began
        if item.get_closest_marker("chaos"):
            self.share = max((self.seconds - spent) / self._waiting, MIN_SHARE_SECONDS)
            self._waiting -= 1
        elif spent > self.seconds / 2:
            pytest.skip("half of the budget is spent")


BUDGET = Budget(60 * float(os.environ["QUORATE_SOAK_MINUTES"])) if "QUORATE_SOAK_MINUTES" in os.environ else None
"""None in ``make test``, which runs a short version of each test."""


def seed(variable: str = "QUORATE_SEED") -> int:
    """Return the seed in the variable if set, else a random one in ``make soak`` and a fixed one in ``make test``."""
    if given := os.environ.get(variable):
        return int(given)
    return FIXED_SEED if BUDGET is None else secrets.randbits(32)


def seconds(usual: float) -> float:
    """Return how many seconds the test should run."""
    return usual if BUDGET is None else BUDGET.share


def count(usual: int, hourly: int) -> int:
    """How many cases a test must reach: ``hourly`` for each hour of the whole budget."""
    return usual if BUDGET is None else max(usual, round(hourly * BUDGET.seconds / 3600))


def rounds(usual: int, each: float) -> int:
    """Return how many rounds of about ``each`` seconds the test should run."""
    return usual if BUDGET is None else max(1, int(BUDGET.share / each))
