"""Watches deliver each change once and in order, also to slow readers, and report compaction."""

from collections.abc import Sequence

from hypothesis import given, settings
from hypothesis import strategies as st
from tests.servers.unit.kv.machines import commit
from tests.support.virtual_consul import VirtualConsul

from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.items import StoredItem
from quorate.servers.kv.server.watches import Watch, Watches
from quorate.servers.kv.store.mvcc import MvccStore

KEYS = [b"a", b"b", b"c", b"d"]


class Reader:
    """A watcher that accepts ``room`` more deliveries."""

    def __init__(self, start: bytes, end: bytes, after: int) -> None:
        self.seen: list[StoredItem] = []
        self.revision = after
        self.room = 1 << 30
        self.compacted = -1
        self.watch = Watch(start, end, after, self.deliver, self.ended)

    def deliver(self, revision: int, changes: Sequence[StoredItem]) -> bool:
        if not self.room:
            return False
        assert revision >= self.revision, "revisions must not decrease"
        assert all(self.revision < item.modified <= revision for item in changes)
        self.seen += changes
        self.revision = revision
        self.room -= 1
        return True

    def ended(self, compacted: int) -> None:
        self.compacted = compacted


def put(store: MvccStore, key: bytes) -> StoredItem:
    before = store.current.get(key)
    store.revision += 1
    item = StoredItem(key, b"", 1 if before is None else before.version + 1, 0, store.revision)
    store.set(item)
    return item


def expected_changes(changes: list[StoredItem], reader: Reader, after: int) -> list[StoredItem]:
    watch = reader.watch
    return [
        item
        for item in changes
        if item.modified > after and watch.start <= item.key and (not watch.end or item.key < watch.end)
    ]


@settings(max_examples=200)
@given(
    st.lists(st.tuples(st.sampled_from(KEYS), st.integers(0, 9)), min_size=1, max_size=40),
    st.sampled_from(KEYS),
    st.sampled_from([b"", *KEYS]),
    st.integers(0, 10),
)
def test_every_change_is_delivered_once(steps: list[tuple[bytes, int]], start: bytes, end: bytes, begins: int) -> None:
    store, watches = MvccStore(), Watches()
    changes: list[StoredItem] = []
    readers: list[tuple[Reader, int]] = []
    for number, (key, what) in enumerate(steps):
        if number == begins or what == 7:
            after = store.revision // 2
            reader = Reader(start, start + b"\0" if what % 2 else end, after)
            readers.append((reader, after))
            watches.add(store, reader.watch)
        item = put(store, key)
        changes.append(item)
        watches.publish(store.revision, [item])
        for reader, _ in readers:
            if what == 8:
                reader.room = 1  # Accept one more delivery, then block.
            elif what == 9:
                reader.room = 1 << 30
                if reader.watch.behind:
                    watches.catch_up(store, reader.watch)
    for reader, after in readers:
        reader.room = 1 << 30
        if reader.watch.behind:
            watches.catch_up(store, reader.watch)
        assert reader.seen == expected_changes(changes, reader, after)


def test_watch_behind_compaction_is_notified_and_removed() -> None:
    store, watches = MvccStore(), Watches()
    reader = Reader(b"a", b"", 0)
    reader.room = 1
    watches.add(store, reader.watch)
    for _ in range(5):
        item = put(store, b"a")
        watches.publish(store.revision, [item])
    assert (len(reader.seen), reader.watch.behind) == (1, True)
    store.compact(3)
    watches.catch_up(store, reader.watch)
    assert reader.compacted == 3
    assert len(watches) == 0
    late = Reader(b"a", b"", 2)
    watches.add(store, late.watch)
    assert late.compacted == 3


def test_change_compacted_in_same_entry_is_reported_as_compaction() -> None:
    with VirtualConsul() as cluster:
        leader = cluster.world.leader()
        service = cluster.world.service(leader)
        assert service is not None
        revision = service.machine.store.revision
        reader = Reader(b"", b"", revision)
        responses: list[bytes | None] = []

        def in_one_batch() -> None:
            service.watch(reader.watch)
            service.submit(commit([], [commands.Write(commands.PUT, b"a", b"v")]), responses.append)
            service.submit(
                commands.pack_command(commands.COMPACT, commands.numbers_body([revision + 1])), responses.append
            )

        cluster.world.enter(leader, in_one_batch)
        cluster.until(lambda: len(responses) == 2, "both commands are applied")
        assert (reader.seen, reader.compacted) == ([], revision + 1)
