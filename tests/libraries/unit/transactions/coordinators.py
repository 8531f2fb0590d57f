"""Sync and async coordinators with in-memory participants, behind one blocking interface."""

import asyncio
from collections.abc import Callable
from typing import Any

from tests.libraries.unit.transactions.memory import Memory, MemoryLog, Store

from quorate.errors import QuorateError
from quorate.transactions.aio import Coordinator as AsyncCoordinator
from quorate.transactions.sync import Coordinator


class Pair:
    """A sync or async coordinator with two in-memory participants, behind a blocking interface."""

    def __init__(self, **more: Any) -> None:
        self.stores = {name: Store(name) for name in "ab"}
        self.a, self.b = (Memory(store) for store in self.stores.values())
        self.log = MemoryLog()
        self.more: dict[str, Any] = {"sweep_every": None, **more}
        self.tx: Any = None
        """The most recent transaction."""

    def transact(self, work: Callable[[Pair], None] = lambda pair: None) -> str:
        """Run one transaction on both participants, and return its state."""
        raise NotImplementedError

    def close(self) -> None:
        raise NotImplementedError

    metrics: Any


class Sync(Pair):
    def __init__(self, **more: Any) -> None:
        super().__init__(**more)
        self.coordinator = Coordinator(self.log, [self.a, self.b], **self.more)
        self.metrics = self.coordinator.metrics

    def transact(self, work: Callable[[Pair], None] = lambda pair: None) -> str:
        tx = self.tx = self.coordinator.transaction()
        try:
            with tx:
                tx.enlist("a")
                tx.enlist(self.b)
                work(self)
        except QuorateError, ZeroDivisionError:
            """The transaction's state reports the failure."""
        return tx.state

    def close(self) -> None:
        self.coordinator.close()


class Async(Pair):
    def __init__(self, **more: Any) -> None:
        super().__init__(**more)
        self.loop = asyncio.new_event_loop()
        self.coordinator = AsyncCoordinator(self.log, [self.a, self.b], **self.more)
        self.metrics = self.coordinator.metrics

    def transact(self, work: Callable[[Pair], None] = lambda pair: None) -> str:
        return self.loop.run_until_complete(self._transact(work))

    async def _transact(self, work: Callable[[Pair], None]) -> str:
        tx = self.tx = self.coordinator.transaction()
        try:
            async with tx:
                await tx.enlist("a")
                await tx.enlist(self.b)
                work(self)
        except QuorateError, ZeroDivisionError:
            """The transaction's state reports the failure."""
        return tx.state

    def close(self) -> None:
        self.loop.run_until_complete(self.coordinator.close())
        self.loop.close()
