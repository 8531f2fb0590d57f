"""The key-value store as its client sees it: linearizable, sometimes away, and with answers that are lost. Replication has a simulation of its own (``paxos``)."""

from collections.abc import Sequence
from typing import Any

from quorate.kv.client.errors import Conflict, DeadlineExceeded, Locked
from quorate.kv.client.records import Item, key_bytes
from quorate.kv.protocol import commands
from quorate.kv.protocol.commands import Condition, Write
from quorate.kv.protocol.items import StoredItem
from quorate.kv.protocol.results import Conflicting, Locker
from quorate.simulation.engine.scheduler import SECOND, RandomStream, Scheduler
from quorate.simulation.transactions.executor import Waiting
from quorate.transactions.protocol.flow import Done, Failed


class SimStore:
    def __init__(self, scheduler: Scheduler, stream: RandomStream, delay: int) -> None:
        self._scheduler = scheduler
        self._stream = stream
        self._delay = delay
        self.items: dict[bytes, StoredItem] = {}
        self.revision = 0
        self.away = False
        self.losses = 0.0
        self.late = 0.0
        self.locked = 0.0
        """How often a transaction's commit meets keys that another one has locked until its time is up."""
        self.under_way = 0
        """Writes that were given up, and will be done yet."""

    # ---- what a client calls

    def decisions(self, call: str, *arguments: Any, **named: Any) -> Waiting:
        found: Waiting = getattr(self, call)(*arguments, **named)
        return found

    def get(self, key: str) -> Waiting:
        return self._request(lambda: self._get(key_bytes(key)))

    def list(self, prefix: str) -> Waiting:
        start = key_bytes(prefix)
        return self._request(lambda: [Item(self.items[key]) for key in sorted(self.items) if key.startswith(start)])

    def commit(
        self, conditions: Sequence[Condition], writes: Sequence[Write], *, timeout: float = 0.0, transaction: str = ""
    ) -> Waiting:
        locked = bool(transaction and self.locked and self._stream.chance(self.locked))
        return self._request(lambda: self._commit(conditions, writes, locked), write=True)

    # ---- what becomes of it

    def _pause(self) -> int:
        return 1 + self._stream.around(self._delay)

    def _request(self, work: Any, write: bool = False) -> Waiting:
        waiting = Waiting()
        if self.away or (self.losses and self._stream.chance(self.losses)):
            done = write and self._stream.chance(0.5)
            if done:
                # the writer gives up, and it is done all the same, perhaps much later
                self.under_way += 1
                late = 3 * SECOND if self.late and self._stream.chance(self.late) else 0
                self._scheduler.after(self._pause() + self._stream.around(late), self._quietly, work)
            self._scheduler.after(
                self._stream.between(SECOND // 10, SECOND),
                waiting.tell,
                Failed(DeadlineExceeded("commit", 1.0, maybe_done=write)),
            )
            return waiting
        self._scheduler.after(self._pause(), self._do, work, waiting)
        return waiting

    def _quietly(self, work: Any) -> None:
        self.under_way -= 1
        try:
            work()
        except (Conflict, Locked):
            return

    def _do(self, work: Any, waiting: Waiting) -> None:
        result: Done[Any] | Failed
        try:
            result = Done(work())
        except (Conflict, Locked) as error:
            result = Failed(error)
        self._scheduler.after(self._pause(), waiting.tell, result)

    def _get(self, key: bytes) -> Item | None:
        item = self.items.get(key)
        return None if item is None else Item(item)

    def _commit(self, conditions: Sequence[Condition], writes: Sequence[Write], locked: bool) -> None:
        if locked:
            raise Locked("commit", 1.0, [Locker(b"another", b"", 0)])
        failing = []
        for condition in conditions:
            item = self.items.get(condition.key)
            stands = 0 if item is None else item.version if condition.kind == commands.VERSION else item.modified
            if stands != condition.number:
                modified = 0 if item is None else item.modified
                failing.append(
                    Conflicting(condition.kind, condition.key, 0 if item is None else item.version, modified, 0)
                )
        if failing:
            raise Conflict(failing)
        self.revision += 1
        for write in writes:
            before = self.items.pop(write.key, None)
            if write.kind == commands.PUT:
                version = 1 if before is None else before.version + 1
                created = self.revision if before is None else before.created
                self.items[write.key] = StoredItem(write.key, write.value, version, created, self.revision)
