"""Multi-version storage for the keys: every key's current item, and its items since the last compaction.

An item is never modified, only replaced. The replaced item stays in the key's history until a compaction at or after
the revision of its successor. Tombstones are kept in the same way. So a reader of an old revision needs no copy and
blocks no writer: it skips newer items.

A compaction takes effect at once, but the memory of the compacted items is reclaimed in steps. No result depends on how
much has been reclaimed.

A member bounds its memory by discarding old values, starting with the keys whose old values take the most space. Only
the values are discarded, not the items. All other keys remain readable at every revision. Different members may discard
different values, because no command reads an old value.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from heapq import heappop, heappush
from operator import attrgetter
from typing import Final

from quorate.servers.kv.protocol.items import StoredItem, without_value

_BLOCK_KEYS_MAX = 1024
_RECLAIM_CHANGES: Final = 2000
"""The number of compacted changes that one step reclaims."""
_DISCARD_ITEMS: Final = 2000
"""The number of keys that one step of ``discard_values`` measures, or of values that it discards."""
_STEP_ITEMS: Final = 5000
"""The number of items that one step of ``restored`` or ``release`` handles."""
_RUN_REVISIONS: Final = 16
"""The number of consecutive revisions whose changes are sorted together when a snapshot is restored."""
_MODIFIED: Final = attrgetter("modified")
_CHANGE_ORDER: Final = attrgetter("modified", "key")


class KeyIndex:
    """A sorted set of keys. It is split into blocks, so that a change moves only the keys of one block."""

    __slots__ = ("_blocks", "_bounds", "_shared")

    def __init__(self) -> None:
        self._blocks: list[list[bytes]] = [[]]
        self._bounds: list[bytes] = []
        """The inclusive lower bound of each block but the first."""
        self._shared: list[bool] = [False]
        """For each block, whether ``frozen`` has returned it. Such a block must be copied before a change."""

    def _writable(self, number: int) -> list[bytes]:
        if self._shared[number]:
            self._shared[number] = False
            self._blocks[number] = self._blocks[number].copy()
        return self._blocks[number]

    def add(self, key: bytes) -> None:
        """Add a key that is not in the index."""
        number = bisect_right(self._bounds, key)
        block = self._writable(number)
        insort(block, key)
        if len(block) > _BLOCK_KEYS_MAX:
            half = len(block) // 2
            self._blocks[number : number + 1] = [block[:half], block[half:]]
            self._bounds.insert(number, block[half])
            self._shared.insert(number, False)

    def discard(self, key: bytes) -> None:
        number = bisect_right(self._bounds, key)
        block = self._writable(number)
        at = bisect_left(block, key)
        if at < len(block) and block[at] == key:
            del block[at]
            if not block and self._bounds:
                del self._blocks[number]
                del self._shared[number]
                del self._bounds[max(number - 1, 0)]

    def between(self, start: bytes, end: bytes) -> Iterator[bytes]:
        """Yield the keys of a half-open range in order. An empty end is unbounded. The index must not change."""
        last = bisect_left(self._bounds, end) if end else len(self._bounds)
        for number in range(bisect_right(self._bounds, start), last + 1):
            block = self._blocks[number]
            yield from block[bisect_left(block, start) : bisect_left(block, end) if end else len(block)]

    def frozen(self) -> list[list[bytes]]:
        """Return all keys in order, as blocks that later changes do not affect. No key is copied now."""
        self._shared = [True] * len(self._blocks)
        return self._blocks.copy()

    def drop_block(self) -> int:
        """Remove the last block of keys, and return their number."""
        count = len(self._blocks[-1])
        if self._bounds:
            del self._blocks[-1], self._shared[-1], self._bounds[-1]
        else:
            self._blocks[0] = []
        return count


class MvccStore:
    """The versioned keys of the store. Ranges are half-open, and an empty end is unbounded.

    Attributes:
        revision: The revision of the last change.
        compacted: The oldest revision that can be read.
        current: The current item of each existing key.
        history_bytes: The size of the replaced and deleted values that are in memory.
        discarded: For each key that has lost values to ``discard_values``, the first revision that still has its value.
    """

    __slots__ = (
        "_changes",
        "_discarding",
        "_existing",
        "_history",
        "_index",
        "_pinned",
        "_restored",
        "_runs",
        "compacted",
        "current",
        "discarded",
        "history_bytes",
        "revision",
    )

    def __init__(self) -> None:
        self.revision = 0
        self.compacted = 0
        self.current: dict[bytes, StoredItem] = {}
        self.history_bytes = 0
        self.discarded: dict[bytes, int] = {}
        self._history: dict[bytes, list[StoredItem]] = {}
        """Each key's replaced items and tombstones, oldest first."""
        self._index = KeyIndex()
        """Every key that is in ``current`` or ``_history``."""
        self._existing = KeyIndex()
        """The keys of ``current``, so that a read of the latest revision need not skip tombstones."""
        self._changes: list[StoredItem] = []
        """The changes that have not been reclaimed, in order."""
        self._restored: dict[int, list[StoredItem]] = {}
        """The changes of a snapshot that is being restored, grouped by ``revision // _RUN_REVISIONS``."""
        self._runs: list[int] = []
        """A heap of the keys of ``_restored``."""
        self._pinned = False
        """True while a snapshot is being read."""
        self._discarding: Iterator[bool] | None = None
        """The remaining steps of ``discard_values``."""

    # ---- Changes

    def set(self, item: StoredItem) -> StoredItem | None:
        """Make ``item`` its key's current item, and return the one that it replaces.

        A tombstone deletes the key, and is ignored if the key does not exist.
        """
        key = item.key
        history = self._history.get(key)
        if item.version:
            before = self.current.get(key)
            self.current[key] = item
            if before is None:
                self._existing.add(key)
                if history is None:
                    self._index.add(key)
            elif history is None:
                self._history[key] = [before]
            else:
                history.append(before)
        else:
            before = self.current.pop(key, None)
            if before is None:
                return None
            self._existing.discard(key)
            if history is None:
                self._history[key] = [before, item]
            else:
                history.append(before)
                history.append(item)
        if before is not None:
            self.history_bytes += len(before.value)
        self._changes.append(item)
        return before

    def restore(self, item: StoredItem) -> None:
        """Add an item from a snapshot, after ``compacted`` is set. Items must arrive by key, and then oldest first."""
        if item.modified > self.compacted:
            run = item.modified // _RUN_REVISIONS
            if run not in self._restored:
                self._restored[run] = []
                heappush(self._runs, run)
            self._restored[run].append(item)
        key = item.key
        before = self.current.pop(key, None)
        if before is not None:
            self._history.setdefault(key, []).append(before)
            self.history_bytes += len(before.value)
        elif key not in self._history:
            self._index.add(key)
        if item.version:
            self.current[key] = item
            if before is None:
                self._existing.add(key)
        else:
            self._existing.discard(key)
            self._history.setdefault(key, []).append(item)

    def restored(self) -> bool:
        """Take a step of rebuilding the list of changes, after the last ``restore``. Return whether it is complete."""
        end = len(self._changes) + _STEP_ITEMS
        while self._runs and len(self._changes) < end:
            # The sort is stable, so the changes of one revision stay in key order.
            self._changes += sorted(self._restored.pop(heappop(self._runs)), key=_MODIFIED)
        return not self._runs

    # ---- Reads

    def at(self, key: bytes, revision: int) -> StoredItem | None:
        """Return the key's item at ``revision``, which must not be compacted, or None."""
        item = self.current.get(key)
        if item is not None and item.modified <= revision:
            return item
        history = self._history.get(key, [])
        at = bisect_right(history, revision, key=_MODIFIED)
        return history[at - 1] if at and history[at - 1].version else None

    def is_discarded(self, item: StoredItem) -> bool:
        """Return whether an item of the history has lost its value."""
        return item.version != 0 and item.modified < self.discarded.get(item.key, 0)

    def keys(self, start: bytes, end: bytes) -> Iterator[bytes]:
        """Return an iterator over the keys in the range that exist or have a history."""
        return self._index.between(start, end)

    def existing_keys(self, start: bytes, end: bytes) -> Iterator[bytes]:
        """Return an iterator over the keys in the range that exist now."""
        return self._existing.between(start, end)

    def range(self, start: bytes, end: bytes, revision: int, limit: int) -> tuple[list[StoredItem], bytes]:
        """Return up to ``limit`` items (0: all) at ``revision``, and the next key, which is empty at the end."""
        found: list[StoredItem] = []
        now = revision >= self.revision
        current = self.current
        keys = self.existing_keys(start, end) if now else self.keys(start, end)
        for key in keys:
            item = current.get(key) if now else self.at(key, revision)
            if item is None:
                continue
            if limit and len(found) == limit:
                return found, key
            found.append(item)
        return found, b""

    def changed_after(self, start: bytes, end: bytes, revision: int) -> StoredItem | None:
        """Return the latest change or deletion in the range after ``revision``, or None.

        Compacted changes are ignored. The search alternates between the recent changes and the range's keys, so its
        cost is that of the shorter list.
        """
        # Ignore compacted changes. Members reclaim them at different times, but all must get the same result.
        revision = max(revision, self.compacted)
        keys = self.keys(start, end)
        latest: StoredItem | None = None
        for item in reversed(self._changes):
            if item.modified <= revision:
                break
            if start <= item.key and (not end or item.key < end):
                return item
            key = next(keys, None)
            if key is None:
                return latest
            last = self.current.get(key) or self._history[key][-1]
            # Within one revision, the change with the greatest key counts as the latest.
            if last.modified > revision and (latest is None or last.modified >= latest.modified):
                latest = last
        return None

    def last_change(self, start: bytes, end: bytes, lowest: int) -> int:
        """Return the revision of the range's latest change or deletion.

        The result is at least ``lowest``. It is also at least ``compacted``, because compaction drops tombstones.
        """
        item = self.changed_after(start, end, lowest)
        return max(lowest, self.compacted) if item is None else item.modified

    def absent_since(self, key: bytes) -> int:
        """Return the revision that deleted a key which does not exist now, or ``compacted`` if that is later."""
        history = self._history.get(key)
        return max(history[-1].modified, self.compacted) if history else self.compacted

    def changes_after(self, revision: int) -> Iterator[StoredItem]:
        """Yield the changes after ``revision``, which must not be compacted, ordered by revision and then by key."""
        changes = self._changes
        for at in range(bisect_right(changes, revision, key=_MODIFIED), len(changes)):
            yield changes[at]

    def revision_before(self, count: int) -> int:
        """Return the last revision that has at least ``count`` changes after it, or -1."""
        return self._changes[-count].modified - 1 if count <= len(self._changes) else -1

    # ---- Compaction

    @property
    def discarding(self) -> bool:
        """True if ``discard_values`` has steps left."""
        return self._discarding is not None

    def discard_values(self, size: int) -> None:
        """Run one step of discarding old values, to reduce the history to ``size`` bytes.

        The amount to free is computed at the first step. The next value to go is always the oldest value of the key
        whose old values are the largest in total. The work stops if a snapshot is being read.
        """
        if self._discarding is None:
            self._discarding = self._discard_steps(self.history_bytes - size)
        if self._pinned or self.history_bytes <= size or not next(self._discarding, False):
            self._discarding = None

    def _discard_steps(self, excess: int) -> Iterator[bool]:
        largest: list[tuple[int, int, bytes]] = []
        count = 0
        for key in list(self._history):
            history = self._history.get(key, [])
            if total := sum([len(item.value) for item in history]):
                heappush(largest, (-total, history[0].modified, key))
            count += 1
            if count % _DISCARD_ITEMS == 0:
                yield True
        while largest and excess > 0:
            negated_total, _, key = heappop(largest)
            # If no value is left, a compaction has freed them in the meantime.
            freed = self._discard_oldest(key) or -negated_total
            excess -= freed
            if freed < -negated_total:
                heappush(largest, (negated_total + freed, self.discarded[key], key))
            count += 1
            if count % _DISCARD_ITEMS == 0:
                yield True

    def _discard_oldest(self, key: bytes) -> int:
        """Discard the oldest value in a key's history. Return its size, or 0 if there is none."""
        history = self._history.get(key, [])
        position = bisect_left(history, self.discarded.get(key, 0), key=_MODIFIED)
        while position < len(history) and not history[position].value:
            position += 1
        if position == len(history):
            return 0
        item = history[position]
        history[position] = without_value(item)
        change = bisect_left(self._changes, (item.modified, key), key=_CHANGE_ORDER)
        if change < len(self._changes) and self._changes[change] is item:
            self._changes[change] = history[position]
        successor = history[position + 1] if position + 1 < len(history) else self.current[key]
        self.discarded[key] = successor.modified
        self.history_bytes -= len(item.value)
        return len(item.value)

    def compact(self, revision: int) -> None:
        """Make the revisions before ``revision`` unreadable, and take the first step of ``reclaim``."""
        self.compacted = max(self.compacted, revision)
        self.reclaim()

    @property
    def reclaimed(self) -> bool:
        """True if the memory of all compacted revisions has been freed."""
        return not self._changes or self._changes[0].modified > self.compacted

    @property
    def reclaimable(self) -> bool:
        """True if ``reclaim`` has work to do."""
        return not self._pinned and not self.reclaimed

    def reclaim(self) -> None:
        """Free a bounded number of the items that are needed only to read compacted revisions."""
        if self.reclaimable:
            changes = self._changes
            count = min(bisect_right(changes, self.compacted, key=_MODIFIED), _RECLAIM_CHANGES)
            for key in dict.fromkeys([item.key for item in changes[:count]]):
                self._forget(key)
            del changes[:count]

    def _forget(self, key: bytes) -> None:
        history = self._history.get(key)
        item = self.current.get(key)
        if history is None:
            return
        superseded = item is not None and item.modified <= self.compacted
        count = len(history) if superseded else _first_readable(history, self.compacted)
        for at in range(count):
            self.history_bytes -= len(history[at].value)
        del history[:count]
        if not history:
            del self._history[key]
            self.discarded.pop(key, None)
            if item is None:
                self._index.discard(key)

    # ---- Freeing a replaced store

    @property
    def releasable(self) -> bool:
        """True if ``release`` may be called, because no snapshot is being read."""
        return not self._pinned

    def release(self) -> bool:
        """Free a bounded number of items, and return whether all are freed. The store cannot be read afterwards."""
        self._discarding = None
        left = _STEP_ITEMS - min(len(self._changes), _STEP_ITEMS)
        del self._changes[-_STEP_ITEMS:]
        while left > 0:
            if self._history:
                left -= len(self._history.popitem()[1])
            elif self.current:
                self.current.popitem()
                left -= 1
            else:
                count = self._existing.drop_block() or self._index.drop_block()
                if not count:
                    return True
                left -= count
        return False

    # ---- Snapshots

    def readable(self, key: bytes) -> list[StoredItem]:
        """Return the key's readable items, oldest first."""
        return self._versions(key, self.revision, self.compacted)

    def pinned(self) -> Iterator[StoredItem]:
        """Return an iterator over all items that are readable now, with each key's items oldest first.

        The store may change in the meantime. Nothing is reclaimed until the iterator ends.
        """
        self._pinned = True
        return self._pinned_items(self._index.frozen(), self.revision, self.compacted)

    def _pinned_items(self, blocks: list[list[bytes]], revision: int, compacted: int) -> Iterator[StoredItem]:
        try:
            blocks.reverse()
            while blocks:
                # Pop the blocks, so that replaced blocks are freed one by one, not all at the end.
                for key in blocks.pop():
                    item = self.current.get(key)
                    if item is not None and key not in self._history:
                        yield item  # The key has not changed, because a change would have left a history.
                    else:
                        yield from self._versions(key, revision, compacted)
        finally:
            self._pinned = False
            self.reclaim()

    def _versions(self, key: bytes, revision: int, compacted: int) -> list[StoredItem]:
        items = [item for item in self._history.get(key, ()) if item.modified <= revision]
        item = self.current.get(key)
        if item is not None and item.modified <= revision:
            items.append(item)
        return items[_first_readable(items, compacted) :]


def _first_readable(items: list[StoredItem], compacted: int) -> int:
    """Return the position of a key's oldest item that is needed to read ``compacted`` or a later revision."""
    at = bisect_right(items, compacted, key=_MODIFIED)
    return at - 1 if at and items[at - 1].version else at  # A leading tombstone is redundant.
