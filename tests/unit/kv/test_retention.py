"""The history is bounded by revisions, and by the size of the replaced and deleted values."""

from collections.abc import Sequence

import pytest

from quorate.kv.protocol.items import StoredItem
from quorate.kv.server.retention import compaction_due
from quorate.kv.server.watches import Watch, Watches
from quorate.kv.store.mvcc import MvccStore

LIMIT = 1 << 20
LARGE = bytes(LIMIT // 64)


def write(store: MvccStore, key: bytes, value: bytes | None) -> None:
    """Write a key at the next revision, or delete it."""
    store.revision += 1
    store.set(StoredItem(key, value or b"", int(value is not None), store.revision, store.revision))


@pytest.mark.parametrize(
    ("history", "keys", "value", "least", "most"),
    [
        (300, 1, b"small", 300, 601),
        (300, 1, LARGE, 32, 64),
        (300, 2000, LARGE, 300, 601),
        (300, 1, bytes(LIMIT), 8, 16),
        (0, 1, LARGE, 1000, 2000),
    ],
    ids=["small values", "large values", "new keys", "values above the limit", "no compaction"],
)
def test_revisions_kept(history: int, keys: int, value: bytes, least: int, most: int) -> None:
    store = MvccStore()
    for revision in range(1, 2001):
        write(store, b"%d" % (revision % keys), value)
        store.compact(compaction_due(store, history, LIMIT))
        assert revision < 1000 or least <= revision - store.compacted <= most


def test_a_snapshot_that_holds_compacted_items_causes_no_further_compaction() -> None:
    store = MvccStore()
    for _ in range(100):
        write(store, b"a", LARGE)
    snapshot = store.pinned()
    store.compact(compaction_due(store, 300, LIMIT))
    assert (store.compacted, compaction_due(store, 300, LIMIT)) == (50, 0)
    assert len(list(snapshot)) == 100
    assert store.history_bytes < LIMIT


def test_a_restored_store_knows_the_size_of_its_history() -> None:
    store, restored = MvccStore(), MvccStore()
    for key, value in [(b"a", LARGE), (b"b", LARGE), (b"a", b""), (b"b", None), (b"b", b"again"), (b"a", None)]:
        write(store, key, value)
    for item in store.pinned():
        restored.restore(item)
    assert restored.restored()
    assert restored.history_bytes == store.history_bytes > 2 * len(LARGE)
    for one in (store, restored):
        one.compact(store.revision)
        assert one.history_bytes == 0


def test_an_idle_watch_can_always_resume_while_large_values_are_overwritten() -> None:
    def deliver(revision: int, changes: Sequence[StoredItem]) -> bool:
        notified.append(revision)
        return True

    store, watches, notified = MvccStore(), Watches(), [0]
    watches.add(store, Watch(b"quiet", b"quiet\0", 0, deliver, print))
    for _ in range(500):
        write(store, b"a", LARGE)
        store.compact(compaction_due(store, 10_000, LIMIT))
        assert notified[-1] >= store.compacted
        watches.progress(store, LIMIT)
    assert len(notified) < 50


@pytest.mark.parametrize("batch", [1, 20, 300])
def test_an_idle_watch_can_always_resume_after_a_large_deletion(batch: int) -> None:
    def deliver(revision: int, changes: Sequence[StoredItem]) -> bool:
        notified.append(revision)
        return True

    store, watches, notified = MvccStore(), Watches(), [0]
    watches.add(store, Watch(b"quiet", b"quiet\0", 0, deliver, print))
    write(store, b"large", bytes(2 * LIMIT))
    for _ in range(500):
        write(store, b"a", b"")
    write(store, b"large", None)
    for turn in range(40):
        due = compaction_due(store, 10_000, LIMIT)
        watches.progress(store, LIMIT)
        store.compact(due)
        assert notified[-1] >= store.compacted
        for _ in range(batch if turn % 10 == 9 or batch == 1 else 0):
            write(store, b"a", b"")
    assert store.history_bytes < LIMIT
    assert len(notified) < 20
