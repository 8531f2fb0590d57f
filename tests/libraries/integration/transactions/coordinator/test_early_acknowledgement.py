"""Acknowledging at the decision defers a bounded number of commits.

Beyond the bound the caller waits, so that connections do not accumulate.
"""

import asyncio
import threading
from collections.abc import Sequence
from pathlib import Path

from tests.support.limits import TIMEOUT_S

from quorate.transactions import Branch, Outcome, Participant, Prepared, Vote
from quorate.transactions.aio import Coordinator as AsyncCoordinator
from quorate.transactions.engine import APPLYING_MAX
from quorate.transactions.sync import Coordinator


class Base(Participant):
    name = "slow"

    def __init__(self) -> None:
        self.committed = 0

    def begin(self, branch: Branch) -> None:
        return

    def prepare(self, branch: Branch) -> Vote:
        return Vote.YES

    def rollback(self, branch: Branch) -> None:
        return

    def recover(self) -> Sequence[Prepared]:
        return []

    def fence(self, branch: Branch) -> None:
        return

    def outcome(self, branch: Branch) -> Outcome:
        return Outcome.UNKNOWN


class Slow(Base):
    """A participant whose commits block until ``release`` is set."""

    blocks = True

    def __init__(self) -> None:
        super().__init__()
        self.release = threading.Event()
        self.lock = threading.Condition()
        self.committing: set[str] = set()

    def commit(self, branch: Branch) -> None:
        with self.lock:
            self.committing.add(branch.gtid.text)
            self.lock.notify()
        self.release.wait()
        with self.lock:
            self.committed += 1


class SlowAsync(Base):
    def __init__(self) -> None:
        super().__init__()
        self.release = asyncio.Event()

    async def commit(self, branch: Branch) -> None:
        await self.release.wait()
        self.committed += 1


def test_deferred_commits_are_bounded(tmp_path: Path) -> None:
    slow = Slow()
    with Coordinator(tmp_path / "log", [slow], acknowledge="decided", sweep_every=None, timeout=3600) as coordinator:

        def transact() -> None:
            with coordinator.transaction() as tx:
                tx.enlist("slow")

        one_more = threading.Thread(target=transact)
        try:
            for _ in range(APPLYING_MAX):
                transact()
            assert slow.committed == 0
            one_more.start()
            # The blocked commits leave a thread for this transaction, which is decided and then waits for its own.
            with slow.lock:
                assert slow.lock.wait_for(lambda: len(slow.committing) > APPLYING_MAX, TIMEOUT_S)
            one_more.join(0.3)
            assert one_more.is_alive()
        finally:
            # Closing the coordinator waits for its threads.
            slow.release.set()
        one_more.join()
        transact()
    assert slow.committed == APPLYING_MAX + 2


def test_deferred_commits_are_bounded_with_asyncio(tmp_path: Path) -> None:
    async def main() -> None:
        slow = SlowAsync()
        async with AsyncCoordinator(
            tmp_path / "log", [slow], acknowledge="decided", sweep_every=None, timeout=3600
        ) as coordinator:

            async def transact() -> None:
                async with coordinator.transaction() as tx:
                    await tx.enlist("slow")

            for _ in range(APPLYING_MAX):
                await transact()
            assert slow.committed == 0
            one_more = asyncio.create_task(transact())
            await asyncio.wait([one_more], timeout=0.3)
            assert not one_more.done()
            slow.release.set()
            await one_more
            await transact()
        assert slow.committed == APPLYING_MAX + 2

    asyncio.run(main())
