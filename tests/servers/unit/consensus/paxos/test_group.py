"""A group's side of snapshot transfers, and the items and settings that the host passes to it."""

import pytest
from tests.servers.unit.consensus.paxos.harness import (
    NEW,
    OLD,
    Letters,
    ManualDisk,
    Node,
    chunk,
    commands,
    configuration,
    members,
    only,
    snapshot_file,
)
from tests.servers.unit.consensus.zab.ports import Ports
from tests.support.clock import Clock

from quorate.common.time_units import MILLISECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.paxos import snapshots, wire
from quorate.servers.consensus.paxos.group import Limits
from quorate.servers.consensus.paxos.host import Host, HostSettings
from quorate.servers.consensus.paxos.members import PaxosMember
from quorate.servers.consensus.paxos.messages import (
    Accept,
    AcceptSync,
    Behind,
    Heartbeat,
    Kind,
    Nack,
    PaxosEntry,
    Prepare,
    Probe,
)
from quorate.servers.consensus.paxos.snapshot_transfer import CHUNK, REQUEST
from quorate.servers.consensus.terms import Term

FILE = snapshot_file(5, "abcde", members(1, 2, 3))


def requests(node: Node, sid: int) -> list[tuple[int, ...]]:
    return [REQUEST.unpack(body) for body in node.take_items(sid, wire.SNAPSHOT_REQUEST)]


def downloading() -> Node:
    """Return a member that has received the first ten bytes of the snapshot of member 2."""
    node = Node()
    node.receive(2, Prepare(OLD, 0, 0, 0), Behind(OLD, 5))
    node.receive_item(2, wire.SNAPSHOT_CHUNK, CHUNK.pack(5, len(FILE), 0) + FILE[:10])
    assert requests(node, 2) == [(0, 0), (5, 10)]
    return node


def test_download_resumes_after_a_reconnect_of_its_source_or_a_timeout() -> None:
    node = downloading()
    node.receive(2, Behind(OLD, 5))
    node.host.link_up(3)
    node.run(1999)
    assert requests(node, 2) == []
    node.host.link_up(2)
    assert requests(node, 2) == [(5, 10)]
    node.run(3000)
    assert requests(node, 2) == [(5, 10)]
    node.receive_item(2, wire.SNAPSHOT_CHUNK, CHUNK.pack(5, len(FILE), 10) + FILE[10:])
    assert node.service.state == "abcde"


def test_download_moves_to_a_new_leader() -> None:
    node = downloading()
    node.snapshot_disk.held = True
    node.receive_item(2, wire.SNAPSHOT_CHUNK, CHUNK.pack(5, len(FILE), 10) + FILE[10:])
    node.receive(3, Prepare(NEW, 0, 0, 0), Behind(NEW, 6))
    node.snapshot_disk.held = False
    node.run()
    assert (requests(node, 3), node.service.state) == ([(0, 0)], "")
    node.deliver(3, chunk(6, snapshot_file(6, "abcdef", members(1, 2, 3))))
    node.run()
    assert node.service.state == "abcdef"


@pytest.mark.parametrize(
    "file",
    [b"X" + FILE[1:], FILE[:20], snapshot_file(1 << 62, "a", members(1, 2, 3))],
    ids=["other format", "cut header", "impossible index"],
)
def test_download_with_an_invalid_header_is_dropped_and_the_leader_is_asked_again(file: bytes) -> None:
    node = Node()
    node.download(OLD, 5, file)
    assert (node.group.applied, node.failures, node.take(2)[-1]) == (0, [], Nack(OLD, OLD))
    node.download(OLD, 5, FILE)
    assert node.service.state == "abcde"


def with_history(id_: int) -> Node:
    """Return a member that has a snapshot of three entries of the history ``id_``."""
    node = Node(snapshot_entries=3, kept_entries=0, chunk_bytes=10)
    node.follow(OLD, (PaxosEntry(Kind.NOOP, Term(0, id_, OLD, 0, (1, 2, 3)).pack()), *commands("ab")), 3)
    return node


@pytest.mark.parametrize("connected", [False, True])
def test_snapshot_of_another_history_is_not_installed(connected: bool) -> None:
    file = with_history(0xB).snapshot_disk.read(snapshots.path_of(3))
    node = Node()
    node.follow(OLD, (PaxosEntry(Kind.NOOP, Term(0, 0xA, OLD, 0, (1, 2, 3)).pack()),), 1)
    node.receive(2, Behind(OLD, 3))
    node.deliver(2, chunk(3, file))
    if not connected:
        node.host.link_down(2)
    node.run()
    assert (node.group.applied, list(node.host.conflicts), node.failures) == (1, [2] * connected, [])
    node.receive(3, Prepare(NEW, 0, 0, 0), Behind(NEW, 3))
    assert requests(node, 3) == [(0, 0)]


def test_snapshot_and_the_log_after_it_are_kept_while_a_member_requests_chunks() -> None:
    node = with_history(0xA)
    file = node.snapshot_disk.read(snapshots.path_of(3))
    node.receive_item(3, wire.SNAPSHOT_REQUEST, REQUEST.pack(0, 0))
    node.receive(2, Accept(OLD, 4, commands("cde"), 6))
    node.receive_item(3, wire.SNAPSHOT_REQUEST, REQUEST.pack(3, 10))
    assert node.take_items(3, wire.SNAPSHOT_CHUNK) == [
        CHUNK.pack(3, len(file), at) + file[at : at + 10] for at in (0, 10)
    ]
    node.run(9000)
    bases = [node.log.base]
    node.run(2000)
    assert [*bases, node.log.base] == [3, 6]


def test_request_without_a_snapshot_holds_no_entries() -> None:
    node = Node(snapshot_entries=3, kept_entries=0)
    node.receive_item(3, wire.SNAPSHOT_REQUEST, REQUEST.pack(0, 0))
    node.follow(OLD, commands("abc"), 3)
    assert (node.take_items(3, wire.SNAPSHOT_CHUNK), node.log.base) == ([CHUNK.pack(0, 0, 0)], 3)


def test_member_stops_if_it_cannot_read_its_snapshot_for_another() -> None:
    node = with_history(0xA)
    node.files.reads_to_fail = 1
    node.receive_item(3, wire.SNAPSHOT_REQUEST, REQUEST.pack(0, 0))
    assert ([reason[:15] for reason in node.failures], node.take_items(3, wire.SNAPSHOT_CHUNK)) == (
        ["the disk failed"],
        [],
    )


def test_unrequested_chunks_are_ignored() -> None:
    node = Node()
    node.deliver(2, chunk(5, FILE))
    node.run()
    assert (node.sent, node.failures, node.group.applied) == ({}, [], 0)


def test_entry_with_a_malformed_term_does_not_enter_the_log() -> None:
    node = Node()
    with pytest.raises(RemoteProtocolError, match="truncated term"):
        node.follow(OLD, (PaxosEntry(Kind.NOOP, b"x"),), 0)
    assert node.group.peer.acceptor.accepted == 0


def test_member_stops_after_an_unexpected_error_in_a_message(monkeypatch: pytest.MonkeyPatch) -> None:
    node = Node()
    monkeypatch.setattr(node.service, "check", lambda payload: 1 / 0)
    node.follow(OLD, commands("a"), 0)
    assert node.failures == ["an internal error"]


def test_stopped_member_writes_nothing_more() -> None:
    node = Node()
    node.follow(OLD, commands("a"), 0)
    node.run(200)
    node.receive(2, Heartbeat(OLD, 1, 1))
    node.host.failed("a reason")
    changes = node.files.changes
    node.run(200)
    node.host.stop()
    node.run()
    assert (node.files.changes, only(Probe, node.take(2))) == (changes, [])


def test_member_that_is_to_be_added_has_no_members_of_its_own() -> None:
    settings = HostSettings(4, members(1, 2, 3), ("", 7000), accept_quorum=2, folder="data/")
    disk = ManualDisk()
    host = Host(Clock(), disk, disk, settings, lambda *_, **__: Letters(), print)
    assert (host.group.peer.members, settings.folder) == ((), "data/")


@pytest.mark.parametrize("override", [False, True])
def test_configured_addresses_replace_the_stored_ones_but_not_the_directory(override: bool) -> None:
    settings = HostSettings(1, members(1, 2), ("", 7000), override_addresses=override)
    moved, other = PaxosMember(2, {"peer": "old:1", "directory": "x"}), members(3)[0]
    expected = PaxosMember(2, {"peer": "10.0.0.2:7000", "directory": "x"}) if override else moved
    assert [*map(settings.resolve, (moved, other))] == [expected, other]


def test_member_that_catches_up_during_a_download_applies_all_entries_under_the_snapshot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("quorate.servers.consensus.paxos.group._APPLY_BYTES", 1)
    node = Node()
    node.follow(OLD, commands("abcde"), 0)
    node.receive(2, Behind(OLD, 5))
    node.deliver(2, chunk(5, FILE))
    node.snapshot_disk.work()
    node.clock.go()
    node.deliver(2, wire.pack(Heartbeat(OLD, 1, 5)))
    node.group.handle(node.group.drain().events)
    assert node.service.state == "a"
    node.snapshot_disk.work()
    assert node.service.indices == [1, 2, 3, 4, 5]


def test_further_messages_do_not_postpone_the_write_of_the_decided_index() -> None:
    node = Node()
    node.follow(OLD, commands("a"), 0)
    for number in range(3):
        node.receive(2, Heartbeat(OLD, number, 1))
        node.run(40)
    assert node.restarted().service.state == "a"


def test_turn_of_an_eager_member_counts_from_the_change_of_its_connections() -> None:
    clock, disk = Clock(), ManualDisk()
    settings = HostSettings(2, members(1, 2, 3), ("", 7000), eager=True)
    host = Host(clock, disk, disk, settings, lambda *_, **__: Letters(), print)
    peer = host.group.peer
    clock.spend(200)
    host.link_up(1)
    assert peer.deadline() == clock.now() + 50 * MILLISECOND
    peer.receive(3, Prepare(NEW, 0, 0, 0))
    clock.spend(200)
    host.link_down(3)
    assert peer.deadline() == clock.now() + 50 * MILLISECOND


def test_host_dials_its_members_reports_roles_and_closes_its_port() -> None:
    network, disk = Ports(), ManualDisk()
    roles: list[None] = []
    settings = HostSettings(9, members(2, 3, 9), ("", 7000), preallocate=0)
    host = Host(network, disk, disk, settings, lambda *_, **__: Letters(), pytest.fail, lambda: roles.append(None))
    host.start()
    disk.work()
    assert network.dialled == ["10.0.0.2", "10.0.0.3"]
    network.go()
    for message in (Prepare(OLD, 0, 0, 0), AcceptSync(OLD, 1, (configuration(2, 3, 4, 9),), 0)):
        host.received(2, b"".join(wire.pack(message)))
    host.schedule()
    network.go()
    host.stop()
    assert (network.dialled[2:], len(roles), network.ports) == (["10.0.0.4"], 2, {})


def test_forwarded_read_fails_with_the_connection_to_the_leader() -> None:
    node = Node()
    node.follow(OLD, (), 0)
    node.group.read("key")
    node.run()
    node.host.link_down(2)
    node.run()
    assert node.service.reads == {"key": None}


def test_no_snapshot_is_taken_before_the_recovered_state_is_durable() -> None:
    node = Node()
    node.follow(OLD, commands("abcd"), 4)
    node.run(200)
    clock, journal_disk, snapshot_disk = Ports(), ManualDisk(node.files), ManualDisk(node.files)
    settings = HostSettings(1, members(1, 2, 3), ("", 7000), limits=Limits(snapshot_entries=1), preallocate=0)
    host = Host(clock, journal_disk, snapshot_disk, settings, lambda *_, **__: Letters(), pytest.fail)
    host.start()
    host.schedule()
    for disks, expected in (([snapshot_disk], []), ([journal_disk, snapshot_disk], [4])):
        for disk in disks * 5:
            disk.work()
            clock.go()
        assert snapshots.indices(snapshot_disk) == expected


def test_recovered_log_counts_for_the_next_snapshot() -> None:
    node = Node(snapshot_bytes=4)
    node.follow(OLD, commands("abcd"), 0)
    node = node.restarted()
    node.follow(OLD, commands("abcd"), 1)
    assert snapshots.indices(node.snapshot_disk) == [1]
