"""The watches of the store, and the revision that each has reached.

A watch gets every change of its range after a revision, once and in order: first the changes in the store's history,
and then each new one as it is applied. If the client reads too slowly, its watch falls behind and later catches up from
the history. If changes that it has missed are compacted in the meantime, the client is notified and the watch ends.

Watches catch up in chunks, in round-robin order. Together they read a bounded number of changes in one *turn*.
``KvService`` then starts the next turn with ``Watches.next_turn``, after the event loop has handled other events.
"""

from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence

from quorate.servers.kv.protocol.commands import RESERVED
from quorate.servers.kv.protocol.items import StoredItem
from quorate.servers.kv.server.retention import horizon
from quorate.servers.kv.store.mvcc import MvccStore

CATCH_UP_ITEMS = 1000
CATCH_UP_BYTES = 1 << 20
"""The approximate limits of one catch-up chunk, in changes and in bytes.

Changes outside the watch's range count towards ``CATCH_UP_ITEMS``. A revision is never split.
"""
TURN_ITEMS = 10_000
"""The number of changes that all watches together read from the history in one turn.

Each kilobyte of delivered values counts as one more change.
"""

Deliver = Callable[[int, Sequence[StoredItem]], bool]
"""Called with a revision and its changes. Returns False if the client is not reading; the watch then falls behind."""


class Watch:
    """A watch on the half-open range from ``start`` to ``end``."""

    __slots__ = ("after", "behind", "deliver", "end", "ended", "ready", "start")

    def __init__(
        self,
        start: bytes,
        end: bytes,
        after: int,
        deliver: Deliver,
        ended: Callable[[int], None],
        ready: Callable[[], bool] = lambda: True,
    ) -> None:
        """Create a watch that has received all changes up to the revision ``after``.

        ``ended`` is called with the compacted revision if the next changes are no longer available. ``ready`` returns
        False whenever ``deliver`` would return False. This avoids reading the history for a client that is not reading.
        """
        self.start = start
        self.end = end
        self.after = after
        self.deliver = deliver
        self.ended = ended
        self.ready = ready
        self.behind = True
        """True while the watch has not caught up. New changes are then not delivered to it directly."""


def _shared_prefix(watch: Watch) -> bytes:
    """Return a prefix of every key in the watch's range. For the watch of a prefix, it is that prefix."""
    start, end = watch.start, watch.end
    shorter = min(len(start), len(end))
    length = 0
    while length < shorter and start[length] == end[length]:
        length += 1
    # The end is excluded, so the prefix can be one byte longer: all keys from "a/" up to "a0" start with "a/".
    if length < shorter and length == len(end) - 1 and start[length] + 1 == end[length]:
        length += 1
    return start[:length]


class _RangeWatches:
    """The watches on more than one key."""

    def __init__(self) -> None:
        self.prefixes: dict[Watch, bytes] = {}
        """The ``_shared_prefix`` of each watch."""
        self._by_length: dict[int, dict[bytes, dict[Watch, None]]] = {}
        """The watches by the length of that prefix, and then by the prefix."""

    def add(self, watch: Watch) -> None:
        prefix = _shared_prefix(watch)
        self.prefixes[watch] = prefix
        by_prefix = self._by_length.setdefault(len(prefix), {})
        by_prefix.setdefault(prefix, {})[watch] = None

    def discard(self, watch: Watch) -> None:
        prefix = self.prefixes.pop(watch, None)
        if prefix is None:
            return
        by_prefix = self._by_length[len(prefix)]
        del by_prefix[prefix][watch]
        if not by_prefix[prefix]:
            del by_prefix[prefix]
        if not by_prefix:
            del self._by_length[len(prefix)]

    def candidates(self, keys: list[bytes]) -> list[Watch]:
        """Return the watches whose ranges may contain one of the keys, each once."""
        found: list[Watch] = []
        for length, by_prefix in self._by_length.items():
            # If there are few prefixes, take all of them instead of searching a large batch of keys.
            prefixes = list(by_prefix) if len(by_prefix) <= len(keys) else sorted({key[:length] for key in keys})
            for prefix in prefixes:
                if prefix in by_prefix:
                    found.extend(by_prefix[prefix])
        return found


class Watches:
    """The watches of the store."""

    def __init__(self) -> None:
        self._keys: dict[bytes, dict[Watch, None]] = {}
        """The watches on single keys, by key."""
        self._ranges = _RangeWatches()
        self._all: dict[Watch, None] = {}
        self._queue: OrderedDict[Watch, None] = OrderedDict()
        """The watches that wait for their next chunk."""
        self._budget = TURN_ITEMS
        self._progress_revision = 0
        """The revision of the latest progress notifications."""

    def __len__(self) -> int:
        return len(self._all)

    @property
    def pending(self) -> bool:
        """True if watches wait for ``next_turn``."""
        return bool(self._queue)

    def add(self, store: MvccStore, watch: Watch) -> None:
        self._all[watch] = None
        if watch.end == watch.start + b"\0":
            self._keys.setdefault(watch.start, {})[watch] = None
        else:
            self._ranges.add(watch)
        self.catch_up(store, watch)

    def remove(self, watch: Watch) -> None:
        self._all.pop(watch, None)
        self._queue.pop(watch, None)
        self._ranges.discard(watch)
        found = self._keys.get(watch.start)
        if found is not None:
            found.pop(watch, None)
            if not found:
                del self._keys[watch.start]

    def catch_up(self, store: MvccStore, watch: Watch) -> None:
        """Start to deliver changes from the history, until the watch has caught up or the client stops reading."""
        if watch.after == store.revision:
            watch.behind = False
        elif watch in self._all:
            self._queue[watch] = None
            self._run_queue(store)

    def next_turn(self, store: MvccStore) -> None:
        """Let the watches that are ``pending`` continue to catch up."""
        self._budget = TURN_ITEMS
        self._run_queue(store)

    def _run_queue(self, store: MvccStore) -> None:
        while self._queue and self._budget > 0:
            watch, _ = self._queue.popitem(last=False)
            self._budget -= 1
            if not watch.behind:
                continue
            if watch.after < store.compacted:
                self.remove(watch)
                watch.ended(store.compacted)
            elif watch.ready() and self._deliver_chunk(store, watch) and watch in self._all:
                self._queue[watch] = None

    def _deliver_chunk(self, store: MvccStore, watch: Watch) -> bool:
        """Deliver the next changes from the history. Return True if the client took them and more are left."""
        changes: list[StoredItem] = []
        count = size = last = 0
        upto = store.revision
        for item in store.changes_after(watch.after):
            if (count >= CATCH_UP_ITEMS or size >= CATCH_UP_BYTES) and item.modified != last:
                upto = last
                break
            count += 1
            last = item.modified
            if watch.start <= item.key and (not watch.end or item.key < watch.end) and not _hidden(item):
                if store.is_discarded(item):
                    self.remove(watch)
                    watch.ended(store.discarded[item.key])
                    return False
                changes.append(item)
                size += len(item.value)
        self._budget -= count + (size >> 10)
        if changes and not watch.deliver(upto, changes):
            return False
        watch.after = upto
        watch.behind = upto != store.revision
        return watch.behind

    def publish(self, revision: int, changes: Iterable[StoredItem]) -> None:
        """Deliver newly applied changes, which reach up to ``revision``."""
        visible = [item for item in changes if not _hidden(item)]
        matched: dict[Watch, list[StoredItem]] = {}
        for item in visible:
            for watch in self._keys.get(item.key, ()):
                if not watch.behind:
                    matched.setdefault(watch, []).append(item)
        if self._ranges.prefixes and visible:
            self._match_ranges(visible, matched)
        for watch, found in matched.items():
            self._deliver(watch, revision, found)

    def _match_ranges(self, changes: list[StoredItem], matched: dict[Watch, list[StoredItem]]) -> None:
        """Add the changes of each range to ``matched``, without comparing every watch with every change."""
        keys = [item.key for item in changes]
        order = sorted(range(len(keys)), key=keys.__getitem__)
        keys.sort()
        lowest, highest = keys[0], keys[-1]
        for watch in self._ranges.candidates(keys):
            if not watch.behind and watch.start <= highest and (not watch.end or lowest < watch.end):
                stop = bisect_left(keys, watch.end) if watch.end else len(keys)
                if positions := order[bisect_left(keys, watch.start) : stop]:
                    matched[watch] = [changes[at] for at in sorted(positions)]

    def progress(self, store: MvccStore, history: int) -> None:
        """Send the current revision to idle watches, so that they can resume after a reconnect.

        This happens about every ``history / 4`` revisions. ``history`` is the number of revisions that a compaction
        keeps.
        """
        if not history or horizon(store, history // 4 + 1) < self._progress_revision:
            return
        self._progress_revision = store.revision
        for watch in list(self._all):
            if not watch.behind and watch.after < store.revision:
                self._deliver(watch, store.revision, ())

    def _deliver(self, watch: Watch, revision: int, changes: Sequence[StoredItem]) -> None:
        if watch.deliver(revision, changes):
            watch.after = revision
        else:
            watch.behind = True

    def clear(self) -> list[Watch]:
        """Remove all watches and return them."""
        found = list(self._all)
        self._all.clear()
        self._queue.clear()
        self._keys.clear()
        self._ranges = _RangeWatches()
        return found


def _hidden(item: StoredItem) -> bool:
    """Return True for a decision record, which clients must not see."""
    return item.key.startswith(RESERVED)
