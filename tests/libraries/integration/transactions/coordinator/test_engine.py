"""Coordinators with in-memory participants, in tests that need a forked process or a real timer."""

import asyncio
from typing import Any

import pytest
from tests.libraries.unit.transactions.coordinators import Async, Sync
from tests.support.limits import TIMEOUT_S
from tests.support.processes import in_a_child

from quorate.errors import UsageError


def test_forked_child_cannot_use_parent_transaction() -> None:
    pair = Sync()
    with pair.coordinator.transaction() as tx:
        tx.enlist("a")

        def work() -> None:
            with pytest.raises(UsageError, match="begun by the process that this one was forked from"):
                tx.enlist("b")
            with pytest.raises(UsageError, match="begin another one"), tx:
                """The child cannot commit the transaction, even without doing any work in it."""
            with pytest.raises(KeyError), tx:
                raise KeyError
            pair.coordinator.transaction()

        in_a_child(work)
        tx.enlist("b")
    assert tx.state == "committed"
    pair.close()


def test_sweeper_survives_unexpected_error() -> None:
    async def main() -> None:
        pair = Async(sweep_every=0.01)
        swept = asyncio.Event()
        calls = 0

        def records() -> list[Any]:
            nonlocal calls
            calls += 1
            if calls == 1:
                raise OSError("odd")
            swept.set()
            return []

        pair.log.records = records  # type: ignore[method-assign]  # patches this instance
        async with pair.coordinator:
            await asyncio.wait_for(swept.wait(), TIMEOUT_S)

    asyncio.run(main())
