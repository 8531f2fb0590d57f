"""The history is bounded by revisions, and by the size of the replaced and deleted values."""

from collections.abc import Sequence
from random import Random

import pytest

from quorate.servers.kv.protocol.items import StoredItem
from quorate.servers.kv.server.retention import compaction_due
from quorate.servers.kv.server.watches import Watch, Watches
from quorate.servers.kv.store.mvcc import MvccStore
from quorate.servers.kv.store.snapshot import Restorer, snapshot
from quorate.servers.kv.store.state_machine import KvStateMachine

pytestmark = pytest.mark.slow

LIMIT = 1 << 20
LARGE = bytes(LIMIT // 64)


def write(store: MvccStore, key: bytes, value: bytes | None) -> None:
    """Write a key at the next revision, or delete it."""
    store.revision += 1
    store.set(StoredItem(key, value or b"", int(value is not None), store.revision, store.revision))


@pytest.mark.parametrize(
    ("history", "keys", "least", "most"), [(100, 1, 100, 200), (100, 100, 10, 20), (0, 1, 300, 600)]
)
def test_revisions_kept_and_an_idle_watch_can_always_resume(history: int, keys: int, least: int, most: int) -> None:
    def deliver(revision: int, changes: Sequence[StoredItem]) -> bool:
        notified.append(revision)
        return True

    store, watches, notified = MvccStore(), Watches(), [0]
    watches.add(store, Watch(b"quiet", b"quiet\0", 0, deliver, print))
    for revision in range(1, 601):
        store.revision = revision
        for key in range(keys):
            store.set(StoredItem(b"%03d" % key, LARGE, revision, 1, revision))
        store.compact(compaction_due(store, history))
        assert revision < 300 or least <= revision - store.compacted <= most
        assert notified[-1] >= store.compacted
        watches.progress(store, history)
    assert len(notified) <= 4 * 600 / least + 2


def test_a_snapshot_keeps_the_values_that_it_has_yet_to_read() -> None:
    store = MvccStore()
    write(store, b"a", LARGE)
    items = store.pinned()
    write(store, b"a", b"")
    store.discard_values(0)
    assert [item.value for item in items] == [LARGE]


@pytest.mark.parametrize("seed", range(3))
def test_only_the_largest_histories_lose_values_and_no_read_is_wrong(seed: int) -> None:
    random, machine = Random(seed), KvStateMachine()
    states: list[dict[bytes, bytes | None]] = [{}]
    for step in range(1, 401):
        store, key = machine.store, random.choice([b"a", b"b", b"small"])
        value = random.choice([None, b"", b"%d" % step if key == b"small" else LARGE])
        write(store, key, value)
        states.append({**states[-1], key: value})
        store.compact(compaction_due(store, 30))
        store.discard_values(3 * len(LARGE))
        old = [item for item in store.changes_after(0) if item is not store.current.get(item.key)]
        assert sum(len(item.value) for item in old) <= store.history_bytes <= 3 * len(LARGE)
        assert b"small" not in store.discarded
        for revision in range(store.compacted, step + 1):
            item = store.at(key, revision)
            assert (item and store.is_discarded(item)) or (item and item.value) == states[revision].get(key)
        if step % 50 == 0:
            restorer = Restorer()
            for piece in snapshot(machine):
                restorer.feed(piece)
            restorer.finish()
            machine = restorer.machine
    machine.store.compact(machine.store.revision)
    assert (machine.store.history_bytes, machine.store.discarded) == (0, {})


def test_many_values_are_discarded_in_steps_while_writes_go_on() -> None:
    store = MvccStore()
    write(store, b"small", b"1")
    write(store, b"small", b"2")
    for value in (bytes(100), None):
        for key in range(10_000):
            write(store, b"%d" % key, value)
    for _ in range(30):
        before = len(store.discarded)
        write(store, b"busy", bytes(LIMIT // 32))
        store.discard_values(LIMIT // 8)
        assert len(store.discarded) - before <= 2000
    assert store.history_bytes < LIMIT // 2
    assert b"small" not in store.discarded


@pytest.mark.parametrize("steps", range(1, 6))
def test_a_compaction_or_a_snapshot_between_the_steps_of_a_discard(steps: int) -> None:
    store = MvccStore()
    for value in (b"old", b"new"):
        for key in range(3000):
            write(store, b"%d" % key, value)
    for _ in range(steps):
        store.discard_values(0)
    store.compact(4500)
    while store.reclaimable:
        store.reclaim()
    store.discard_values(0)
    items, discarded = store.pinned(), store.discarded.copy()
    store.discard_values(0)
    assert all(item.value or item.key in discarded for item in items)
    assert not store.discarding
