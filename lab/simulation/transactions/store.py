"""A model of the key-value store as its client sees it: linearizable, sometimes unavailable, and with lost responses.

Replication is simulated separately, in ``paxos``.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

from lab.simulation.engine.scheduler import RandomStream, Scheduler
from lab.simulation.transactions.executor import PendingResult
from quorate.clients.kv.errors import ConflictError, DeadlineExceededError, LockedError
from quorate.clients.kv.records import Item, key_bytes
from quorate.common.time_units import SECOND
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.commands import Condition, Write
from quorate.servers.kv.protocol.items import StoredItem
from quorate.servers.kv.protocol.results import KeyConflict, Locker
from quorate.transactions.protocol.flow import Done, Failed

NAME: Final = "log"
"""The store's lane in the trace. It holds the decision log."""


def _locked_error() -> LockedError:
    return LockedError("commit", 1.0, [Locker(b"another", 0)])


class SimStore:
    """The simulated key-value store, which may be unavailable or lose responses."""

    def __init__(self, scheduler: Scheduler, stream: RandomStream, delay: int) -> None:
        self.coordinator = self
        self._scheduler = scheduler
        self._stream = stream
        self._delay = delay
        self.items: dict[bytes, StoredItem] = {}
        self.revision = 0
        self.unavailable = False
        self.loss_rate = 0.0
        self.late = 0.0
        self.late_errors = 0.0
        """The probability that a request takes effect and then gets an error that sounds like a refusal."""
        self.locked = 0.0
        """The probability that a transaction's commit finds its keys locked by another one until its deadline."""
        self.pending_writes = 0
        """The number of writes that timed out but will still be applied."""
        self.failures = 0
        """The number of requests that timed out, or got an error after their effect."""
        self.observer: Callable[[bytes, bytes], None] | None = None
        """Receives the key and the value of each applied put."""

    # ---- the client API

    def decisions(self, method: Callable[..., PendingResult], *arguments: Any, **named: Any) -> PendingResult:
        return method(*arguments, **named)

    def get(self, key: str) -> PendingResult:
        return self._request(lambda: self._get(key_bytes(key)))

    def list(self, prefix: str = "", *, start: bytes = b"", end: str = "", limit: int = 0) -> PendingResult:
        low, high = (key_bytes(prefix), key_bytes(prefix) + b"\xff") if prefix else (start, key_bytes(end))
        return self._request(
            lambda: [Item(self.items[key]) for key in sorted(self.items) if low <= key < high][: limit or None]
        )

    def commit(
        self, conditions: Sequence[Condition], writes: Sequence[Write], *, timeout: float = 0.0, transaction: str = ""
    ) -> PendingResult:
        locked = bool(transaction and self.locked and self._stream.chance(self.locked))
        return self._request(lambda: self._commit(conditions, writes, locked), writes)

    # ---- request handling

    def _pause(self) -> int:
        return 1 + self._stream.around(self._delay)

    def _request(self, work: Any, writes: Sequence[Write] | None = None) -> PendingResult:
        pending, write = PendingResult(NAME, writes), writes is not None
        if self.unavailable or (self.loss_rate and self._stream.chance(self.loss_rate)):
            self.failures += 1
            done = write and self._stream.chance(0.5)
            if done:
                # The client times out, but the write is applied, perhaps much later.
                self.pending_writes += 1
                late = 3 * SECOND if self.late and self._stream.chance(self.late) else 0
                self._scheduler.after(self._pause() + self._stream.around(late), self._apply_late, work, pending)
            self._scheduler.after(
                self._stream.between(SECOND // 10, SECOND),
                pending.resolve,
                Failed(DeadlineExceededError("commit", 1.0, maybe_done=write)),
            )
            return pending
        self._scheduler.after(self._pause(), self._do, work, pending)
        return pending

    def _apply_late(self, work: Any, pending: PendingResult) -> None:
        pending.show_arrival()
        self.pending_writes -= 1
        try:
            work()
        except ConflictError, LockedError:
            return

    def _do(self, work: Any, pending: PendingResult) -> None:
        pending.show_arrival()
        result: Done[Any] | Failed
        try:
            result = Done(work())
            if self.late_errors and self._stream.chance(self.late_errors):
                self.failures += 1
                raise _locked_error()
        except (ConflictError, LockedError) as error:
            result = Failed(error)
        pending.show_response(result)
        self._scheduler.after(self._pause(), pending.resolve, result)

    def _get(self, key: bytes) -> Item | None:
        item = self.items.get(key)
        return None if item is None else Item(item)

    def _commit(self, conditions: Sequence[Condition], writes: Sequence[Write], locked: bool) -> None:
        if locked:
            raise _locked_error()
        failing = []
        for condition in conditions:
            item = self.items.get(condition.key)
            stands = 0 if item is None else item.version if condition.kind == commands.VERSION else item.modified
            if stands != condition.number:
                modified = 0 if item is None else item.modified
                failing.append(
                    KeyConflict(condition.kind, condition.key, 0 if item is None else item.version, modified, 0)
                )
        if failing:
            raise ConflictError(failing)
        self.revision += 1
        for write in writes:
            before = self.items.pop(write.key, None)
            if write.kind == commands.PUT:
                version = 1 if before is None else before.version + 1
                created = self.revision if before is None else before.created
                self.items[write.key] = StoredItem(write.key, write.value, version, created, self.revision)
                if self.observer is not None:
                    self.observer(write.key, write.value)
