"""Snapshots of a group: their contents, their installation, and recovery from them."""

import pytest
from tests.servers.unit.consensus.paxos.harness import (
    NEW,
    NEWER,
    NOOP,
    OLD,
    Letters,
    ManualDisk,
    Node,
    after_power_loss,
    chunk,
    commands,
    configuration,
    members,
    only,
    snapshot_file,
)

from quorate.common.disk import Remove, Rename
from quorate.errors import CorruptionError, UsageError
from quorate.servers.consensus.paxos import snapshot_transfer, snapshots, wire
from quorate.servers.consensus.paxos.journal import Journal
from quorate.servers.consensus.paxos.messages import (
    Accept,
    AcceptSync,
    Behind,
    Chosen,
    Entries,
    Heartbeat,
    Kind,
    Nack,
    PaxosEntry,
    Prepare,
    Promise,
)


@pytest.mark.parametrize(("decided", "sids"), [(2, (1, 2, 3)), (3, (1, 2, 3, 4))])
def test_snapshot_stores_the_members_at_its_index(decided: int, sids: tuple[int, ...]) -> None:
    """The change at index 3 is already in effect, but the next leader may discard it unless it is chosen."""
    node = Node(snapshot_entries=2)
    node.follow(OLD, (*commands("ab"), configuration(1, 2, 3, 4)), decided)
    assert node.log.sids == (1, 2, 3, 4)
    reader = snapshots.Reader(node.snapshot_disk, snapshots.path_of(decided))
    assert reader.members == members(*sids)


def test_discarded_membership_change_does_not_return_from_a_snapshot() -> None:
    node = Node(snapshot_entries=2)
    node.follow(OLD, (*commands("ab"), configuration(1, 2, 3, 4)), 2)
    node.receive(3, Prepare(NEW, OLD, 2, 2), AcceptSync(NEW, 3, (NOOP,), 2))
    assert node.restarted().log.members == members(1, 2, 3)


def test_restart_continues_after_the_snapshot() -> None:
    node = Node(snapshot_entries=3, kept_entries=1)
    node.follow(OLD, (configuration(1, 2), *commands("abcd")), 3)
    assert node.log.base == 2
    node = node.restarted()
    assert (node.service.state, node.group.applied, node.log.decided, node.log.sids) == ("ab", 3, 3, (1, 2))
    node.receive(2, Prepare(OLD, OLD, 5, 5), AcceptSync(OLD, 6, (), 5))
    assert (node.service.state, node.service.indices) == ("abcd", [4, 5])


def test_entries_before_a_snapshot_are_limited_in_size() -> None:
    node = Node(snapshot_entries=5, kept_bytes=2)
    node.follow(OLD, commands("abcde"), 5)
    assert node.log.after(node.log.base) == commands("de")


def test_log_is_trimmed_only_when_the_snapshot_is_durable() -> None:
    node = Node(snapshot_entries=2, kept_entries=0)
    node.snapshot_disk.held = True
    node.follow(OLD, commands("ab"), 2)
    node.group.make_room()
    node.run()
    assert node.restarted(hold_snapshots=True).log.after(0) == commands("ab")
    node.snapshot_disk.held = False
    node.run()
    assert node.log.base == 2
    assert node.restarted().service.state == "ab"


def test_entries_that_are_applied_during_a_snapshot_belong_to_the_next() -> None:
    node = Node(snapshot_entries=2, kept_entries=0)
    node.snapshot_disk.held = True
    node.follow(OLD, commands("abcd"), 2)
    node.receive(2, Heartbeat(OLD, 1, 4))
    node.snapshot_disk.held = False
    node.run()
    assert (node.restarted().service.state, node.failures) == ("abcd", [])


def test_failed_snapshot_stops_the_member_and_trims_nothing() -> None:
    node = Node(snapshot_entries=2, kept_entries=0)
    node.follow(OLD, commands("ab"), 0)
    node.files.syncs_to_fail = 1
    node.receive(2, Heartbeat(OLD, 1, 2))
    assert (len(node.failures), node.log.base) == (1, 0)


def test_backup_waits_for_a_snapshot_of_everything_applied() -> None:
    node = Node(snapshot_entries=2)
    node.snapshot_disk.held = True
    node.follow(OLD, commands("abc"), 2)
    node.receive(2, Heartbeat(OLD, 1, 3))
    indices: list[int] = []
    node.group.back_up(indices.append)
    node.snapshot_disk.held = False
    node.run()
    assert indices == [3]


def test_downloaded_snapshot_replaces_the_state_and_the_members() -> None:
    node = Node()
    node.follow(OLD, commands("ax"), 1)
    node.download(NEW, 4, snapshot_file(4, "abc", members(1, 3)))
    assert node.take(3)[-1] == Nack(NEW, NEW), "the leader must send the entries after the snapshot"
    node.receive(3, AcceptSync(NEW, 5, commands("d"), 5))
    assert (node.service.state, node.service.indices, node.log.sids) == ("abcd", [1, 5], (1, 3))
    node = node.restarted()
    assert (node.service.state, node.log.after(4), node.log.sids) == ("abcd", commands("d"), (1, 3))


@pytest.mark.parametrize("decided", [2, 3])
def test_snapshot_is_not_adopted_by_a_member_that_has_caught_up(decided: int) -> None:
    node = Node()
    node.receive(2, Prepare(OLD, 0, 0, 0), Behind(OLD, 2))
    node.follow(OLD, commands("abc"), decided)
    node.deliver(2, chunk(2, snapshot_file(2, "ab", members(1, 2, 3))))
    node.run()
    assert (node.service.state, node.group.applied, node.failures) == ("abc"[:decided], decided, [])


def test_snapshot_replaces_chosen_entries_that_are_not_applied_yet(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.servers.consensus.paxos.group._APPLY_BYTES", 0)
    node = Node()
    monkeypatch.setattr(node.host, "schedule", lambda: None)
    node.follow(OLD, commands("ab"), 2)
    node.group.handle(node.group.drain().events)
    node.receive(2, Behind(OLD, 3))
    node.group.handle(node.group.drain().events)
    node.deliver(2, chunk(3, snapshot_file(3, "abc", members(1, 2, 3))))
    node.run()
    monkeypatch.undo()
    node.group.handle([Chosen(3, commands("cd"))])
    assert (node.service.state, node.service.indices) == ("abcd", [4])


def test_download_is_not_overwritten_while_it_is_installed() -> None:
    node = Node()
    node.receive(2, Prepare(OLD, 0, 0, 0), Behind(OLD, 2))
    node.deliver(2, chunk(2, snapshot_file(2, "ab", members(1, 2, 3))))
    node.snapshot_disk.work()
    node.deliver(3, wire.pack(Prepare(NEW, 0, 0, 0)), wire.pack(Behind(NEW, 3)))
    node.group.handle(node.group.drain().events)
    node.deliver(3, chunk(3, snapshot_file(3, "abc", members(1, 2, 3))))
    node.run()
    assert node.service.state == node.restarted().service.state == "ab"


def test_log_is_trimmed_up_to_the_snapshot_when_a_download_is_abandoned() -> None:
    node = Node(snapshot_entries=3, kept_entries=1)
    node.follow(OLD, commands("abcdefgh"), 3)
    node.group.read_snapshot(3, snapshot_transfer.REQUEST.pack(0, 0), lambda chunk: None)
    for decided in (6, 8):
        node.receive(2, Heartbeat(OLD, decided, decided))
    assert node.log.base == 3
    node.clock.spend(60_000)
    node.run()
    assert node.log.base == 5


def test_damaged_download_is_not_installed() -> None:
    node = Node()
    node.download(OLD, 2, snapshot_file(2, "ab", members(1, 2, 3))[:-1] + b"?")
    assert (node.service.state, node.log.base, node.failures) == ("", 0, [])
    assert snapshots.indices(node.snapshot_disk) == []


def test_download_that_is_not_durable_is_not_adopted() -> None:
    node = Node()
    node.follow(OLD, commands("a"), 0)
    node.files.syncs_to_fail = 1
    node.download(OLD, 2, snapshot_file(2, "ab", members(1, 2, 3)))
    assert (len(node.failures), node.service.state, node.log.base) == (1, "", 0)


def crashed_during_install(entries: Entries) -> Node:
    """Return a member that accepted ``entries``, stored a snapshot at 3, and crashed before its journal had that."""
    node = Node()
    node.follow(OLD, entries, 1)
    node.receive(3, Prepare(NEW, 0, 0, 0))
    node.journal_disk.held = True
    node.download(NEW, 3, snapshot_file(3, "abc", members(1, 2, 3)))
    return node.restarted()


def test_recovery_completes_the_install_of_a_snapshot_beyond_the_log() -> None:
    node = crashed_during_install(commands("a"))
    node.receive(3, AcceptSync(NEW, 4, commands("d"), 3))
    node = node.restarted()
    assert (node.service.state, node.log.base, node.log.after(3)) == ("abc", 3, commands("d"))


def test_recovery_refuses_a_snapshot_that_is_missing_or_misnamed() -> None:
    node = Node(snapshot_entries=2, kept_entries=0)
    node.follow(OLD, commands("abc"), 2)
    path = snapshots.path_of(2)
    for damage, message in (
        (Remove(path), "no snapshot covers the trimmed entries up to 2"),
        (Rename(path, snapshots.path_of(1)), "does not match its name"),
        (Rename(path, snapshots.path_of(3)), "does not match its name"),
    ):
        files = after_power_loss(node.files)
        files.execute(damage)
        with pytest.raises(CorruptionError, match=message):
            Node(files)


def stored(file: bytes, index: int = 2, disk: ManualDisk | None = None) -> ManualDisk:
    """Return a disk with ``file`` as the snapshot at ``index``. It is not synced."""
    disk = disk or ManualDisk()
    disk.make_folder(snapshots.FOLDER)
    disk.files.get_or_create(snapshots.path_of(index)).write(0, file)
    return disk


def test_recovery_loads_the_newest_snapshot_and_syncs_it_before_it_removes_the_others() -> None:
    disk = ManualDisk()
    for index, state in ((9, "a"), (10, "ab"), (16, "abc")):
        stored(snapshot_file(index, state, members(1, 2, 3)), index, disk)
    node = Node(disk.files)
    assert snapshots.indices(disk) == [16]
    assert node.service.state == node.restarted().service.state == "abc"


def test_install_removes_only_older_snapshots_that_are_not_held() -> None:
    disk = ManualDisk()
    for index in (1, 2, 3, 4):
        stored(b"snapshot", index, disk)
    disk.files.get_or_create(snapshots.DOWNLOAD)
    snapshots.install(disk, 3, snapshots.DOWNLOAD, {1}, lambda error: None)
    disk.work()
    assert snapshots.indices(disk) == [1, 3, 4]


def load(file: bytes) -> str:
    restorer = Letters()
    list(snapshots.Reader(stored(file), snapshots.path_of(2)).feed(restorer))
    return restorer.state


def test_snapshot_is_complete_if_it_is_written_in_several_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.servers.consensus.paxos.snapshots._STEP_BYTES", 2)
    assert load(snapshot_file(2, "abcde", members(1))) == "abcde"


def test_every_damage_to_a_snapshot_is_detected() -> None:
    file = snapshot_file(2, "ab", members(1))
    assert load(file) == "ab"
    head, first, second, end = file[:-26], file[-26:-17], file[-17:-8], file[-8:]
    damaged = [head + second + first + end, head + first + end, file + b"\0"]
    for at in range(len(file)):
        damaged += [file[:at], *[file[:at] + bytes([file[at] ^ bit]) + file[at + 1 :] for bit in (1, 128)]]
    for each in damaged:
        with pytest.raises((CorruptionError, UsageError)):
            load(each)


@pytest.mark.parametrize("stale", [commands("axy"), commands("axyz")], ids=["up to the snapshot", "beyond it"])
def test_recovery_does_not_take_entries_under_a_downloaded_snapshot_for_chosen(stale: Entries) -> None:
    """Entries x and y were never chosen. Another member must not get them in place of b and c."""
    node = crashed_during_install(stale)
    node.receive(3, AcceptSync(NEW, 4, commands("d"), 4))
    for member in (node, node.restarted()):
        member.receive(2, Prepare(NEWER, OLD, 1, 1))
        (promise,) = only(Promise, member.take(2))
        assert (promise.first, promise.entries) == (4, commands("d"))


def test_recovery_does_not_take_members_from_an_entry_under_the_snapshot() -> None:
    node = crashed_during_install((*commands("a"), configuration(1, 2), *commands("y")))
    assert node.log.sids == (1, 2, 3)


def test_recovery_does_not_take_entries_under_an_own_snapshot_for_chosen() -> None:
    """A member applies chosen entries before they are in its journal, so its snapshot can be durable first."""
    node = Node(snapshot_entries=3)
    node.follow(OLD, commands("axy"), 1)
    node.receive(3, Prepare(NEW, 0, 0, 0))
    node.journal_disk.held = True
    node.receive(3, AcceptSync(NEW, 2, commands("bc"), 3))
    node = node.restarted()
    assert node.service.state == "abc"
    assert node.log.after(node.log.base) == commands("abc")[node.log.base :]


def test_recovery_trims_the_journal_up_to_the_snapshot() -> None:
    node = Node()
    node.follow(OLD, commands("abc"), 2)
    disk = stored(snapshot_file(2, "ab", members(1, 2, 3)), 2, ManualDisk(after_power_loss(node.files)))
    node = Node(disk.files, hold_snapshots=True)
    assert Journal(node.journal_disk).recover()[0].base == 2
    node = node.restarted()
    assert (node.service.state, node.log.after(2)) == ("ab", commands("c"))


@pytest.mark.parametrize("stale", [commands("a"), commands("axy")], ids=["before the snapshot", "up to it"])
def test_journal_does_not_get_ahead_of_a_recovered_snapshot_that_is_not_durable(stale: Entries) -> None:
    """A kill leaves the snapshot's name in the page cache, and a power loss follows while the snapshot disk is slow."""
    node = Node()
    node.follow(OLD, stale, 1)
    disk = stored(snapshot_file(3, "abc", members(1, 2, 3)), 3, ManualDisk(after_power_loss(node.files)))
    node = Node(disk.files, hold_snapshots=True)
    node.receive(3, Prepare(NEW, 0, 0, 0), AcceptSync(NEW, 4, commands("d"), 3))
    node = node.restarted()
    node.receive(3, Prepare(NEW, 0, 0, 0), AcceptSync(NEW, 4, commands("d"), 4))
    assert node.service.state == "abcd"


def test_recovery_removes_the_segments_that_the_snapshot_covers() -> None:
    """No group needs them any more, so none would be asked to make room, and the journal would grow."""
    node = Node(segment=1000, snapshot_entries=5)
    node.follow(OLD, (), 0)
    for index in range(1, 30):
        node.receive(2, Accept(OLD, index, (PaxosEntry(Kind.COMMAND, b"a" * 200),), index))
        assert node.host.journal.segments <= 5
        if index == 7:
            node = node.restarted()
            node.receive(2, Prepare(OLD, OLD, index, index), AcceptSync(OLD, index + 1, (), index))
    assert node.group.applied == 29
