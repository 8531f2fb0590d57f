"""The work for watches and compactions is linear in the history, and is split into bounded turns."""

import tracemalloc
from collections.abc import Iterator
from itertools import pairwise, product
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.servers.unit.kv.intents import prepare
from tests.servers.unit.kv.machines import commit, restored
from tests.servers.unit.kv.test_watches import Reader, expected_changes, put
from tests.support.virtual_consul import MEMBERS, VirtualConsul

from lab.simulation.paxos.digest import digest_of
from quorate.servers.consensus.paxos.group import Group
from quorate.servers.consensus.paxos.host import Host
from quorate.servers.consensus.paxos.messages import Event
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.items import StoredItem, StoredLease
from quorate.servers.kv.server.watches import Watches
from quorate.servers.kv.store import mvcc
from quorate.servers.kv.store.mvcc import KeyIndex, MvccStore
from quorate.servers.kv.store.snapshot import Restorer, snapshot
from quorate.servers.kv.store.state_machine import KvStateMachine

pytestmark = pytest.mark.slow

REVISIONS = 30_000
TURN_MAX = 12_000


class CountingStore(MvccStore):
    """A store with a history of ``REVISIONS`` changes. ``scanned`` counts the changes that are read from it."""

    def __init__(self) -> None:
        super().__init__()
        self.scanned = 0
        for number in range(REVISIONS):
            put(self, b"k%d" % (number % 10))

    def changes_after(self, revision: int) -> Iterator[StoredItem]:
        for item in super().changes_after(revision):
            self.scanned += 1
            yield item


def finish(store: CountingStore, watches: Watches) -> None:
    while watches.pending:
        before = store.scanned
        watches.next_turn(store)
        assert store.scanned - before <= TURN_MAX


def test_many_watches_catch_up_in_bounded_turns_whatever_they_match() -> None:
    store, watches = CountingStore(), Watches()
    everything, one, nothing = readers = [Reader(b"", b"", 0), Reader(b"k1", b"k1\0", 0), Reader(b"x", b"y", 0)]
    for reader in readers:
        watches.add(store, reader.watch)
    assert store.scanned <= TURN_MAX
    watches.publish(store.revision + 1, [put(store, b"k1")])
    finish(store, watches)
    assert store.scanned < 1.01 * len(readers) * REVISIONS
    assert [item.modified for item in everything.seen] == list(range(1, REVISIONS + 2))
    assert (len(one.seen), nothing.seen) == (REVISIONS // 10 + 1, [])
    assert not any(reader.watch.behind for reader in readers)


def test_catch_up_ends_with_compaction_cancellation_or_a_slow_reader() -> None:
    store, watches = CountingStore(), Watches()
    compacted, cancelled, slow = Reader(b"", b"", 0), Reader(b"", b"", 20_000), Reader(b"", b"", 20_000)
    for reader in (compacted, cancelled, slow):
        watches.add(store, reader.watch)
    store.compact(20_000)
    watches.remove(cancelled.watch)
    slow.watch.ready = lambda: False
    before = store.scanned
    finish(store, watches)
    assert (compacted.compacted, cancelled.seen, slow.seen, store.scanned) == (20_000, [], [], before)
    slow.watch.ready = lambda: True
    watches.catch_up(store, slow.watch)
    finish(store, watches)
    assert [item.modified for item in slow.seen] == list(range(20_001, REVISIONS + 1))


def test_history_is_not_searched_from_one_end() -> None:
    reads = 0

    class Revision(int):
        def _compared(self) -> int:
            nonlocal reads
            reads += 1
            return int(self)

        def __lt__(self, other: int) -> bool:
            return self._compared() < other

        def __ge__(self, other: int) -> bool:
            return self._compared() >= other

    store = CountingStore()
    assert next(store.changes_after(Revision(15_000))).modified == 15_001
    assert store.at(b"k0", Revision(1)) is not None
    assert reads < 50


def test_last_change_of_a_range_costs_the_shorter_of_its_keys_and_the_newer_changes() -> None:
    compared = 0

    class Start(bytes):
        def __le__(self, other: bytes) -> bool:
            nonlocal compared
            compared += 1
            return bytes(self) <= other

    store = MvccStore()
    for number in range(1005):
        put(store, b"a%d" % number if number < 5 else b"b%d" % number)
    put(store, b"c")
    assert store.last_change(Start(b"a"), b"b", 1) == 5
    assert store.last_change(Start(b"b"), b"c", 1) == 1005
    assert store.changed_after(Start(b"x"), b"y", 0) is None
    assert compared < 15


def test_prepare_of_a_range_does_not_visit_the_leases() -> None:
    class Leases(dict[int, StoredLease]):
        values = None  # type: ignore[assignment]

    machine = KvStateMachine()
    machine.leases = Leases({1: StoredLease(1, 0, 0, 0, b"", 1)})
    read = commands.Condition(commands.UNCHANGED, b"a", 0, b"b")
    assert prepare(machine, b"t1", [read], [commands.Write(commands.PUT, b"x")]).status == commands.OK


def test_last_change_of_a_range_survives_deletions_compactions_and_snapshots(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mvcc, "_RECLAIM_CHANGES", 2)
    machine, random = KvStateMachine(), Random(1)
    keys = [b"%d" % number for number in range(10)]
    changes: list[StoredItem] = []
    for _ in range(150):
        before = machine.store.revision
        # Most writes go to the last keys, so that the changes of the others are old.
        written = random.sample(random.choice((keys, keys[7:], keys[7:], keys[7:])), 3)
        writes = [commands.Write(random.choice((commands.PUT, commands.DELETE)), key) for key in written]
        machine.apply(commit([], writes))
        # A commit that fails must leave no trace.
        machine.apply(commit([commands.Condition(commands.EXISTS, b"x")], [commands.Write(commands.PUT, b"x")]))
        changes += machine.store.changes_after(before)
        if random.random() < 0.1:
            machine.store.compact(machine.store.revision - 10)
        for store in (machine.store, restored(*snapshot(machine)).store):
            assert list(store.existing_keys(b"", b"")) == sorted(store.current)
            for _ in range(10):
                (start, end), after = sorted(random.sample(keys, 2)), random.randint(0, store.revision)
                lowest = max(after, store.compacted)
                found = [(one.modified, one.key) for one in changes if start <= one.key < end and one.modified > lowest]
                item = store.changed_after(start, end, after)
                assert (item and (item.modified, item.key)) == max(found, default=None)
                assert store.last_change(start, end, after) == max(found, default=(lowest,))[0]


def test_service_finishes_catch_up_and_compaction_in_the_background() -> None:
    with VirtualConsul() as cluster:
        leader = cluster.world.leader()
        service = cluster.world.service(leader)
        assert service is not None
        store = service.machine.store
        readers = [Reader(b"k", b"l", store.revision) for _ in range(3)]
        responses: list[bytes | None] = []

        def run(command: bytes) -> None:
            responses.clear()
            cluster.world.enter(leader, lambda: service.submit(command, responses.append))
            cluster.until(lambda: bool(responses), "the command is applied")

        run(commit([], [commands.Write(commands.PUT, b"k%d" % number, b"") for number in range(3000)]))
        run(commit([], [commands.Write(commands.DELETE_RANGE, b"k", b"l")]))
        for reader in readers:
            cluster.world.enter(leader, lambda watch=reader.watch: service.watch(watch))
        cluster.until(lambda: all(len(reader.seen) == 6000 for reader in readers), "the watches have caught up")
        run(commands.pack_command(commands.COMPACT, commands.numbers_body([store.revision])))
        cluster.until(lambda: not store.reclaimable, "the memory is reclaimed")
        assert list(store.keys(b"k", b"l")) == []


@pytest.mark.parametrize("restarted", ["follower", "all"])
def test_restarted_members_apply_their_log_in_slices(restarted: str, monkeypatch: pytest.MonkeyPatch) -> None:
    handle = Group.handle

    def checked(self: Group, events: list[Event]) -> None:
        before = self.applied
        handle(self, events)
        applied = self.peer.acceptor.log.between(before + 1, self.applied)
        assert sum(len(entry.payload) > 100_000 for entry in applied) <= 2
        assert not self.leading or self.applied == self.peer.acceptor.log.decided

    with VirtualConsul(snapshot_entries=1000, segment=1 << 24) as cluster:
        world = cluster.world
        for number in range(10):
            cluster.request(world.leader(), "PUT", f"/v1/kv/k{number}", "x" * 100_000)
        sids = [sid for sid in MEMBERS if sid != world.leader()][:1] if restarted == "follower" else MEMBERS
        for sid in sids:
            world.kill(sid, powered=True)
        monkeypatch.setattr(Group, "handle", checked)
        for sid in sids:
            cluster.start(sid)
        stores = [service.machine.store for sid in sids if (service := world.service(sid)) is not None]
        assert [len(store.current) for store in stores] == [0] * len(sids)
        cluster.until(lambda: all(len(store.current) == 10 for store in stores), "all keys are back", 60)
        cluster.until(lambda: world.leader() != 0, "a leader is elected", 60)


def test_follower_gets_missed_entries_in_small_frames(monkeypatch: pytest.MonkeyPatch) -> None:
    sizes: list[int] = []
    received = Host.received

    def measured(self: Host, sid: int, frame: bytes) -> None:
        sizes.append(len(frame))
        received(self, sid, frame)

    monkeypatch.setattr(Host, "received", measured)
    with VirtualConsul(snapshot_entries=1000, segment=1 << 24) as cluster:
        world = cluster.world
        follower = next(sid for sid in MEMBERS if sid != world.leader())
        world.kill(follower, powered=True)
        for number in range(10):
            cluster.request(world.leader(), "PUT", f"/v1/kv/k{number}", "x" * 100_000)
        cluster.start(follower)
        service = world.service(follower)
        assert service is not None
        cluster.until(lambda: len(service.machine.store.current) == 10, "the follower has caught up", 60)
    assert max(sizes) < 300_000


def test_snapshot_is_adopted_between_two_pieces_of_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """A download may end after a piece has arrived, and before the drain that applies the piece."""
    received = Host.received
    with VirtualConsul(snapshot_entries=1000, segment=1 << 24) as cluster:
        world = cluster.world
        leader = world.leader()
        follower = next(sid for sid in MEMBERS if sid != leader)
        world.kill(follower, powered=True)
        for number in range(10):
            cluster.request(leader, "PUT", f"/v1/kv/k{number}", "x" * 100_000)
        cluster.start(follower)
        ahead, host, service = world.host(leader), world.host(follower), world.service(follower)
        assert ahead is not None
        assert host is not None
        assert service is not None
        source, group = ahead.group, host.group
        restorer = service.restorer()
        for piece in source.service.snapshot():
            restorer.feed(piece)
        restorer.finish()

        def adopting(self: Host, sid: int, frame: bytes) -> None:
            received(self, sid, frame)
            if self is host and group.applied < group.peer.acceptor.log.decided < source.applied:
                monkeypatch.undo()
                group._adopt_snapshot(source.applied, source.peer.members, source.history.terms, restorer)

        monkeypatch.setattr(Host, "received", adopting)
        cluster.until(lambda: service.machine is restorer.machine, "the snapshot is adopted", 60)
        cluster.request(leader, "PUT", "/v1/kv/last", "x")
        cluster.until(lambda: len(service.machine.store.current) == 11, "the follower has caught up", 60)
        assert list(group.service.snapshot()) == list(source.service.snapshot())


def test_link_stays_up_while_a_former_follower_downloads_a_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader's heartbeats then name entries that it has not sent."""
    with VirtualConsul(snapshot_entries=5, kept_entries=0, chunk=100, segment=1 << 24) as cluster:
        world = cluster.world
        leader = world.leader()
        follower = next(sid for sid in MEMBERS if sid != leader)
        service = world.service(follower)
        assert service is not None
        cluster.advance(1)
        cluster.cut_off(follower)
        cluster.advance(20)
        for number in range(20):
            cluster.request(leader, "PUT", f"/v1/kv/k{number}", "x" * 5000)
        world.network.heal()
        host = world.host(follower)
        assert host is not None
        cluster.until(lambda: host.linked(leader), "the link is up", 60)
        lost: list[int] = []
        monkeypatch.setattr(host, "link_down", lost.append)
        cluster.until(lambda: bool(lost) or len(service.machine.store.current) == 20, "it has caught up", 60)
        assert not lost


def test_compaction_frees_a_bounded_number_of_keys_at_once() -> None:
    store = MvccStore()
    keys = [b"%d" % number for number in range(10_000)]
    for key in keys:
        put(store, key)
        store.revision += 1
        store.set(StoredItem(key, b"", 0, 0, store.revision))
    store.compact(store.revision)
    assert len(list(store.keys(b"", b""))) > len(keys) // 2
    assert list(store.pinned()) == []
    while store.reclaimable:
        store.reclaim()
    assert list(store.keys(b"", b"")) == []


def large_machine() -> KvStateMachine:
    """Return a state machine with 12,000 leased keys, written in scattered order, three in each revision."""
    machine = KvStateMachine()
    machine.leases[1] = StoredLease(1, 0, commands.RELEASE_LOCKS, 0, b"", 0)
    for first in range(0, 12_000, 3):
        keys = [b"%d" % (number * 7919 % 12_000) for number in range(first, first + 3)]
        machine.apply(commit([], [commands.Write(commands.PUT, key, b"", lease=1) for key in keys]))
    return machine


def test_snapshot_starts_without_listing_the_keys_and_is_assembled_in_steps() -> None:
    machine = large_machine()
    tracemalloc.start()
    try:
        pieces = snapshot(machine)
        assert tracemalloc.get_traced_memory()[1] < len(machine.store.current)
    finally:
        tracemalloc.stop()
    restorer = Restorer()
    for piece in pieces:
        restorer.feed(piece)
    copy = restorer.machine
    work = [0, *[len(list(copy.store.changes_after(0))) + len(copy.leases[1].keys) for _ in restorer.assemble()]]
    assert max(after - before for before, after in pairwise([*work, 24_000])) < 8000
    restorer.finish()
    assert list(copy.store.changes_after(0)) == list(machine.store.changes_after(0))
    assert digest_of(copy) == digest_of(machine)


def test_replaced_store_is_freed_in_steps_after_its_snapshot_is_written() -> None:
    with VirtualConsul() as cluster:
        world = cluster.world
        follower = next(sid for sid in MEMBERS if sid != world.leader())
        service = world.service(follower)
        assert service is not None
        cluster.advance(1)
        large, original = Restorer(), Restorer()
        large.machine, original.machine = large_machine(), restored(*service.snapshot())
        store, expected = large.machine.store, list(snapshot(large.machine))
        world.enter(follower, service.adopt, large)
        pieces = service.snapshot()
        world.enter(follower, service.adopt, original)
        cluster.advance(1)
        assert list(pieces) == expected
        sizes = [len(store.current)]

        def freed() -> bool:
            sizes.append(len(store.current))
            return next(store.keys(b"", b""), None) is None

        cluster.until(freed, "the store is freed", 60)
        assert sizes[-1] == 0 == len(list(store.changes_after(0)))
        assert max(before - after for before, after in pairwise(sizes)) <= 5000


_KEYS = st.integers(0, 40).map(lambda number: b"%d" % number)


@settings(max_examples=50)
@given(st.lists(_KEYS, min_size=20, max_size=120), _KEYS, _KEYS | st.just(b""))
def test_key_index_is_a_sorted_set(toggled: list[bytes], start: bytes, end: bytes) -> None:
    index, model = KeyIndex(), set[bytes]()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(mvcc, "_BLOCK_KEYS_MAX", 3)
        frozen = []
        for number, key in enumerate(toggled):
            if number % 15 == 0:
                frozen.append((index.frozen(), sorted(model)))
            index.discard(key)
            if key not in model:
                index.add(key)
            model ^= {key}
            assert list(index.between(b"", b"")) == sorted(model)
    assert all([key for block in blocks for key in block] == keys for blocks, keys in frozen)
    assert list(index.between(start, end)) == sorted(key for key in model if start <= key and (not end or key < end))


@pytest.mark.patches
def test_reading_and_deleting_a_range_pass_no_tombstones(monkeypatch: pytest.MonkeyPatch) -> None:
    machine = KvStateMachine()
    delete_all = commit([], [commands.Write(commands.DELETE_RANGE, b"k", b"l")])
    machine.apply(commit([], [commands.Write(commands.PUT, b"k%d" % number) for number in range(100)]))
    machine.apply(delete_all)
    store = machine.store
    item = put(store, b"k99")
    passed: list[bytes] = []
    between = KeyIndex.between

    def counted(index: KeyIndex, start: bytes, end: bytes) -> Iterator[bytes]:
        passed.extend(between(index, start, end))
        return between(index, start, end)

    monkeypatch.setattr(KeyIndex, "between", counted)
    assert store.range(b"", b"", store.revision, 1) == ([item], b"")
    machine.apply(delete_all)
    assert passed == [b"k99", b"k99"]
    assert len(store.range(b"", b"", 1, 0)[0]) == 100


@pytest.mark.patches
def test_a_change_is_not_compared_with_the_watches_of_other_prefixes() -> None:
    compared: list[bytes] = []

    class Start(bytes):
        def __le__(self, other: bytes) -> bool:
            compared.append(self)
            return bytes(self) <= other

    store, watches = MvccStore(), Watches()
    for number in range(100):
        watches.add(store, Reader(Start(b"%02d/" % number), b"%02d0" % number, 0).watch)
    watches.publish(1, [put(store, b"42/key")])
    assert compared == [b"42/"]


def test_watches_of_all_ranges_get_what_a_scan_finds() -> None:
    bounds = [bytes(letters) for length in range(4) for letters in product((0, 1, 255), repeat=length)]
    store, watches = MvccStore(), Watches()
    readers = [Reader(start, end, 0) for start, end in product(bounds, repeat=2)]
    for reader in readers:
        watches.add(store, reader.watch)
    for keys in [*[[key] for key in bounds], *pairwise(bounds), bounds]:
        changes = [put(store, key) for key in keys]
        watches.publish(store.revision, changes)
    history = list(store.changes_after(0))
    for reader in readers:
        watches.remove(reader.watch)
    watches.publish(store.revision + 1, [put(store, b"\1")])
    assert not watches._ranges._by_length
    for reader in readers:
        assert reader.seen == expected_changes(history, reader, 0)
