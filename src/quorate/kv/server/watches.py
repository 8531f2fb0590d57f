"""The watches of one shard: which client gets which changes, and how far each has come.

A watch gets every change of its range after a revision, once and in order: first the changes that the store has kept,
then each new one as it is applied. If the client reads too slowly, its watch falls behind and later catches up from the
store. If changes that it lacks were compacted meanwhile, the client is told so and the watch ends.
"""

from collections.abc import Callable, Iterable, Sequence

from quorate.kv.protocol.commands import RESERVED
from quorate.kv.protocol.items import StoredItem
from quorate.kv.store.mvcc import MvccStore

PROGRESS = 1000
"""A watch without changes is told of every so manieth revision, so that it can go on from there after a reconnect."""
CATCH_UP_ITEMS = 1000
CATCH_UP_BYTES = 1 << 20
"""Changes that a watch catches up with are told in pieces of about so many items or bytes."""

Deliver = Callable[[int, Sequence[StoredItem]], bool]
"""(revision, changes): whether they were taken; if not, the watch is behind until its client takes more."""


class Watch:
    __slots__ = ("after", "behind", "deliver", "end", "ended", "start")

    def __init__(self, start: bytes, end: bytes, after: int, deliver: Deliver, ended: Callable[[int], None]) -> None:
        """``after``: the revision up to which all was told. ``ended(compacted)`` is called if that is not kept any more."""
        self.start = start
        self.end = end
        self.after = after
        self.deliver = deliver
        self.ended = ended
        self.behind = True
        """The watch has not caught up: new changes do not go to it directly."""


class Watches:
    def __init__(self) -> None:
        self._keys: dict[bytes, dict[Watch, None]] = {}
        """Those of a single key."""
        self._ranges: dict[Watch, None] = {}

    def __len__(self) -> int:
        return len(self._ranges) + sum(len(found) for found in self._keys.values())

    def add(self, store: MvccStore, watch: Watch) -> None:
        if watch.end == watch.start + b"\0":
            self._keys.setdefault(watch.start, {})[watch] = None
        else:
            self._ranges[watch] = None
        self.catch_up(store, watch)

    def remove(self, watch: Watch) -> None:
        self._ranges.pop(watch, None)
        found = self._keys.get(watch.start)
        if found is not None:
            found.pop(watch, None)
            if not found:
                del self._keys[watch.start]

    def catch_up(self, store: MvccStore, watch: Watch) -> None:
        """Deliver the changes that the store has kept, until the client takes no more."""
        while True:
            if watch.after < store.compacted:
                self.remove(watch)
                watch.ended(store.compacted)
                return
            changes: list[StoredItem] = []
            size = 0
            upto = store.revision
            for item in store.changes_after(watch.after):
                if (len(changes) >= CATCH_UP_ITEMS or size >= CATCH_UP_BYTES) and item.modified != changes[-1].modified:
                    upto = changes[-1].modified
                    break
                if watch.start <= item.key and (not watch.end or item.key < watch.end) and not _hidden(item):
                    changes.append(item)
                    size += len(item.value)
            watch.behind = bool(changes) and not watch.deliver(upto, changes)
            if watch.behind:
                return
            watch.after = upto
            if upto == store.revision:
                return

    def publish(self, revision: int, changes: Iterable[StoredItem]) -> None:
        """These were applied, up to ``revision``."""
        matched: dict[Watch, list[StoredItem]] = {}
        ranges = self._ranges
        for item in changes:
            if _hidden(item):
                continue
            key = item.key
            for watch in self._keys.get(key, ()):
                if not watch.behind:
                    matched.setdefault(watch, []).append(item)
            for watch in ranges:
                if not watch.behind and watch.start <= key and (not watch.end or key < watch.end):
                    matched.setdefault(watch, []).append(item)
        for watch, found in matched.items():
            self._deliver(watch, revision, found)

    def progress(self, revision: int) -> None:
        """Tell those that have not heard for long how far the store is."""
        for watch in [*_flatten(self._keys.values()), *self._ranges]:
            if not watch.behind and revision - watch.after >= PROGRESS:
                self._deliver(watch, revision, ())

    def _deliver(self, watch: Watch, revision: int, changes: Sequence[StoredItem]) -> None:
        if watch.deliver(revision, changes):
            watch.after = revision
        else:
            watch.behind = True

    def clear(self) -> list[Watch]:
        """All of them, which are none any more."""
        found = [*_flatten(self._keys.values()), *self._ranges]
        self._keys.clear()
        self._ranges.clear()
        return found


def _hidden(item: StoredItem) -> bool:
    """The decisions of transactions are not for clients to see."""
    return item.key.startswith(RESERVED)


def _flatten(groups: Iterable[Iterable[Watch]]) -> list[Watch]:
    return [watch for group in groups for watch in group]
