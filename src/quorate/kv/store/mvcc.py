"""The multi-version store of a shard: every key's current item, and its items since the last compaction.

An item is never modified, only replaced. The replaced item stays in the key's history until a compaction at or after
the revision of its successor. Tombstones are kept in the same way. So a reader of an old revision needs no copy and
blocks no writer: it skips newer items.
"""

from bisect import bisect_left, insort
from collections import deque
from collections.abc import Iterator

from quorate.kv.protocol.items import StoredItem

_INSERT_KEYS_MAX = 64
"""Up to this many new keys are inserted one by one. More are appended and sorted."""


class KeyIndex:
    """A sorted set of keys. New keys are sorted in lazily, when the order is needed."""

    __slots__ = ("_keys", "_new")

    def __init__(self) -> None:
        self._keys: list[bytes] = []
        self._new: dict[bytes, None] = {}

    def add(self, key: bytes) -> None:
        """Add a key that is not in the index."""
        self._new[key] = None

    def discard(self, key: bytes) -> None:
        if key in self._new:
            del self._new[key]
            return
        keys = self._keys
        at = bisect_left(keys, key)
        if at < len(keys) and keys[at] == key:
            del keys[at]

    def ordered(self) -> list[bytes]:
        """Return all keys in order. Callers must not change the list, and must copy it to keep it."""
        if self._new:
            if len(self._new) <= _INSERT_KEYS_MAX:
                for key in self._new:
                    insort(self._keys, key)
            else:
                self._keys += self._new
                self._keys.sort()
            self._new.clear()
        return self._keys


class MvccStore:
    """The versioned keys of a shard. Ranges are half-open, and an empty end is unbounded.

    Attributes:
        revision: The revision of the last change.
        compacted: The oldest revision that can be read.
        current: The current item of each existing key.
    """

    __slots__ = ("_changes", "_history", "_index", "_pending", "_pinned", "compacted", "current", "revision")

    def __init__(self) -> None:
        self.revision = 0
        self.compacted = 0
        self.current: dict[bytes, StoredItem] = {}
        self._history: dict[bytes, list[StoredItem]] = {}
        """Each key's replaced items and tombstones, oldest first."""
        self._index = KeyIndex()
        """Every key that is in ``current`` or ``_history``."""
        self._changes: deque[StoredItem] = deque()
        """The changes since the last compaction, in order."""
        self._pinned = False
        self._pending = 0
        """The revision of a compaction that is deferred while a snapshot is being read."""

    # ---- Changes

    def set(self, item: StoredItem) -> None:
        """Make ``item`` its key's current item, or delete the key if it is a tombstone."""
        key = item.key
        before = self.current.get(key)
        history = self._history.get(key)
        if before is not None:
            if history is None:
                self._history[key] = [before]
            else:
                history.append(before)
        elif history is None:
            self._index.add(key)
        if item.version:
            self.current[key] = item
        else:
            del self.current[key]
            self._history[key].append(item)
        self._changes.append(item)

    def restore(self, item: StoredItem) -> None:
        """Add an item from a snapshot. A key's items must arrive oldest first."""
        key = item.key
        before = self.current.pop(key, None)
        if before is not None:
            self._history.setdefault(key, []).append(before)
        elif key not in self._history:
            self._index.add(key)
        if item.version:
            self.current[key] = item
        else:
            self._history.setdefault(key, []).append(item)

    def restored(self) -> None:
        """Rebuild the list of changes after the last call of ``restore``."""
        changes = [item for item in self.current.values() if item.modified > self.compacted]
        for history in self._history.values():
            changes += [item for item in history if item.modified > self.compacted]
        changes.sort(key=lambda item: (item.modified, item.key))
        self._changes = deque(changes)

    # ---- Reads

    def at(self, key: bytes, revision: int) -> StoredItem | None:
        """Return the key's item at ``revision``, which must not be compacted, or None."""
        item = self.current.get(key)
        if item is not None and item.modified <= revision:
            return item
        for before in reversed(self._history.get(key, ())):
            if before.modified <= revision:
                return before if before.version else None
        return None

    def keys(self, start: bytes, end: bytes) -> Iterator[bytes]:
        """Yield the keys in the range that exist or have a history."""
        keys = self._index.ordered()
        at = bisect_left(keys, start)
        stop = bisect_left(keys, end) if end else len(keys)
        while at < stop:
            yield keys[at]
            at += 1

    def range(self, start: bytes, end: bytes, revision: int, limit: int) -> tuple[list[StoredItem], bytes]:
        """Return up to ``limit`` items (0: all) at ``revision``, and the next key, which is empty at the end."""
        found: list[StoredItem] = []
        now = revision >= self.revision
        current = self.current
        for key in self.keys(start, end):
            item = current.get(key) if now else self.at(key, revision)
            if item is None:
                continue
            if limit and len(found) == limit:
                return found, key
            found.append(item)
        return found, b""

    def changed_after(self, start: bytes, end: bytes, revision: int) -> StoredItem | None:
        """Return the latest change or deletion in the range after ``revision``, or None.

        Compacted changes are ignored.
        """
        # A snapshot in progress keeps compacted changes on this member only. All members must get the same result.
        revision = max(revision, self.compacted)
        for item in reversed(self._changes):
            if item.modified <= revision:
                return None
            if start <= item.key and (not end or item.key < end):
                return item
        return None

    def changes_after(self, revision: int) -> Iterator[StoredItem]:
        """Yield the changes after ``revision``, which must not be compacted, ordered by revision and then by key."""
        changes = self._changes
        count = 0
        for item in reversed(changes):
            if item.modified <= revision:
                break
            count += 1
        for at in range(len(changes) - count, len(changes)):
            yield changes[at]

    # ---- Compaction

    def compact(self, revision: int) -> None:
        """Discard the items that are needed only to read revisions before ``revision``."""
        self.compacted = max(self.compacted, revision)
        if self._pinned:
            self._pending = self.compacted
            return
        changes = self._changes
        touched: dict[bytes, None] = {}
        while changes and changes[0].modified <= self.compacted:
            touched[changes.popleft().key] = None
        for key in touched:
            self._forget(key)

    def _forget(self, key: bytes) -> None:
        history = self._history.get(key)
        item = self.current.get(key)
        if history is None:
            return
        if item is not None and item.modified <= self.compacted:
            del self._history[key]
            return
        keep = 0
        for at, before in enumerate(history):
            if before.modified <= self.compacted:
                keep = at
        if history[keep].modified <= self.compacted and not history[keep].version:
            keep += 1  # A leading tombstone is redundant.
        del history[:keep]
        if not history:
            del self._history[key]
            if item is None:
                self._index.discard(key)

    # ---- Snapshots

    def readable(self, key: bytes) -> list[StoredItem]:
        """Return the key's readable items, oldest first."""
        return self._versions(key, self.revision, self.compacted)

    def pinned(self) -> Iterator[StoredItem]:
        """Return an iterator over all items that are readable now, with each key's items oldest first.

        The store may change in the meantime. Compaction is deferred until the iterator ends.
        """
        self._pinned = True
        return self._pinned_items(list(self._index.ordered()), self.revision, self.compacted)

    def _pinned_items(self, keys: list[bytes], revision: int, compacted: int) -> Iterator[StoredItem]:
        try:
            for key in keys:
                yield from self._versions(key, revision, compacted)
        finally:
            self._pinned = False
            if self._pending:
                pending, self._pending = self._pending, 0
                self.compact(pending)

    def _versions(self, key: bytes, revision: int, compacted: int) -> list[StoredItem]:
        items = [item for item in self._history.get(key, ()) if item.modified <= revision]
        item = self.current.get(key)
        if item is not None and item.modified <= revision:
            items.append(item)
        # Skip the items that remain only because a compaction was deferred.
        start = 0
        for at, found in enumerate(items):
            if found.modified <= compacted:
                start = at
        if items and items[start].modified <= compacted and not items[start].version:
            start += 1
        return items[start:]
