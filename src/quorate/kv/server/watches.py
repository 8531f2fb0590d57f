"""The watches of one shard, and the revision that each has reached.

A watch gets every change of its range after a revision, once and in order: first the changes in the store's history,
and then each new one as it is applied. If the client reads too slowly, its watch falls behind and later catches up from
the history. If changes that it has missed are compacted in the meantime, the client is notified and the watch ends.
"""

from collections.abc import Callable, Iterable, Sequence

from quorate.kv.protocol.commands import RESERVED
from quorate.kv.protocol.items import StoredItem
from quorate.kv.store.mvcc import MvccStore

PROGRESS = 1000
"""An idle watch gets a progress notification after this many revisions, to resume from after a reconnect."""
CATCH_UP_ITEMS = 1000
CATCH_UP_BYTES = 1 << 20
"""A watch catches up in chunks of about this many items or bytes."""

Deliver = Callable[[int, Sequence[StoredItem]], bool]
"""Called with a revision and its changes. Returns False if the client is not reading; the watch then falls behind."""


class Watch:
    """A watch on the half-open range from ``start`` to ``end``."""

    __slots__ = ("after", "behind", "deliver", "end", "ended", "start")

    def __init__(self, start: bytes, end: bytes, after: int, deliver: Deliver, ended: Callable[[int], None]) -> None:
        """Create a watch that has received all changes up to the revision ``after``.

        ``ended`` is called with the compacted revision if the next changes are no longer available.
        """
        self.start = start
        self.end = end
        self.after = after
        self.deliver = deliver
        self.ended = ended
        self.behind = True
        """True while the watch has not caught up. New changes are then not delivered to it directly."""


class Watches:
    """The watches of a shard."""

    def __init__(self) -> None:
        self._keys: dict[bytes, dict[Watch, None]] = {}
        """The watches on single keys, by key."""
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
        """Deliver changes from the history until the watch has caught up or the client stops reading."""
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
        """Deliver newly applied changes, which reach up to ``revision``."""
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
        """Send a progress notification to the watches that have been idle for ``PROGRESS`` revisions."""
        for watch in [*_flatten(self._keys.values()), *self._ranges]:
            if not watch.behind and revision - watch.after >= PROGRESS:
                self._deliver(watch, revision, ())

    def _deliver(self, watch: Watch, revision: int, changes: Sequence[StoredItem]) -> None:
        if watch.deliver(revision, changes):
            watch.after = revision
        else:
            watch.behind = True

    def clear(self) -> list[Watch]:
        """Remove all watches and return them."""
        found = [*_flatten(self._keys.values()), *self._ranges]
        self._keys.clear()
        self._ranges.clear()
        return found


def _hidden(item: StoredItem) -> bool:
    """Return True for a decision record, which clients must not see."""
    return item.key.startswith(RESERVED)


def _flatten(groups: Iterable[Iterable[Watch]]) -> list[Watch]:
    return [watch for group in groups for watch in group]
