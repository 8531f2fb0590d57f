"""A host and its group: what is durable before a response, and what the service sees."""

import pytest
from tests.servers.unit.consensus.paxos.harness import (
    LEASE,
    NEW,
    NEWER,
    NOOP,
    OLD,
    Node,
    commands,
    configuration,
    members,
    only,
)

from quorate.common.time_units import MILLISECOND
from quorate.errors import CorruptionError, LocalProtocolError, QuorateError, RemoteProtocolError, UsageError
from quorate.servers.consensus.paxos import wire
from quorate.servers.consensus.paxos.journal import path_of
from quorate.servers.consensus.paxos.members import PaxosMember, pack
from quorate.servers.consensus.paxos.messages import (
    Accept,
    Accepted,
    AcceptSync,
    Heartbeat,
    HeartbeatReply,
    Kind,
    Nack,
    PaxosEntry,
    Prepare,
    Promise,
    ReadReply,
    ReadRequest,
)
from quorate.servers.consensus.superblock import DELAY

# ---- Durability


def test_responses_wait_for_the_journal_and_survive_a_power_loss() -> None:
    node = Node()
    node.journal_disk.held = True
    node.receive(2, Prepare(OLD, 0, 0, 0), AcceptSync(OLD, 1, commands("a"), 0), Accept(OLD, 2, commands("b"), 0))
    assert node.sent == {}
    node.journal_disk.held = False
    node.run()
    node.receive(3, Prepare(NEW, OLD, 2, 0))
    assert node.take(2) == [Promise(OLD, 0, 0, 0, 1, ()), Accepted(OLD, 1), Accepted(OLD, 2)]
    acceptor = node.restarted().group.peer.acceptor
    assert (acceptor.promised, acceptor.accepted, acceptor.log.after(0)) == (NEW, OLD, commands("ab"))


def test_failed_sync_stops_the_member_without_a_response() -> None:
    node = Node()
    node.files.syncs_to_fail = 1
    node.receive(2, Prepare(OLD, 0, 0, 0))
    node.receive(2, Heartbeat(OLD, 1, 0))
    assert (len(node.failures), node.sent) == (1, {})


def test_member_stops_if_the_service_fails_to_apply_an_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    node = Node()
    monkeypatch.setattr(node.service, "apply", lambda index, payload: 1 / 0)
    node.follow(OLD, commands("ab"), 1)
    monkeypatch.undo()
    node.receive(2, Heartbeat(OLD, 1, 2))
    assert (node.failures, node.service.state) == (["an internal error"], "")


@pytest.mark.parametrize("stopped", [False, True], ids=["after a delay", "at a stop"])
def test_member_with_an_old_copy_of_its_journal_does_not_start(stopped: bool) -> None:
    node = Node()
    node.follow(OLD, commands("a"), 0)
    node.run(DELAY // MILLISECOND)
    size = node.journal_disk.size(path_of(1))
    node.receive(2, Accept(OLD, 2, commands("b"), 0))
    if stopped:
        node.host.stop()
    node.run(0 if stopped else DELAY // MILLISECOND)
    node.files.file(path_of(1)).resize(size)
    with pytest.raises(CorruptionError, match="superblock"):
        Node(node.files)


@pytest.mark.parametrize(
    "entry", [*commands("?"), configuration(), PaxosEntry(Kind.MEMBERS, pack([PaxosMember(2, {})]))]
)
def test_entry_that_cannot_be_applied_does_not_enter_the_log(entry: PaxosEntry) -> None:
    node = Node()
    with pytest.raises(RemoteProtocolError):
        node.follow(OLD, (*commands("a"), entry), 0)
    assert node.log.last == 0


def test_response_for_a_closed_connection_is_not_sent_on_the_next() -> None:
    node = Node()
    node.journal_disk.held = True
    node.receive(2, Prepare(OLD, 0, 0, 0))
    node.host.link_down(2)
    node.host.link_up(2)
    node.journal_disk.held = False
    node.run()
    assert node.sent == {2: []}


# ---- The service


def test_service_gets_each_chosen_command_once_with_its_index() -> None:
    node = Node()
    node.follow(OLD, (*commands("a"), NOOP, configuration(1, 2), *commands("bc")), 1)
    node.receive(2, Heartbeat(OLD, 1, 4))
    assert (node.service.state, node.service.indices, node.group.applied) == ("ab", [1, 4], 4)


@pytest.mark.parametrize("deposed", [False, True])
def test_service_leads_only_when_it_has_applied_all_earlier_entries(
    deposed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate.servers.consensus.paxos.group._APPLY_BYTES", 1)
    node = Node()
    node.follow(OLD, commands("abcd"), 0)
    ballot = node.establish()
    node.service.roles.clear()
    node.deliver(2, wire.pack(Accepted(ballot, node.log.last)))
    node.group.handle(node.group.drain().events)
    assert (node.service.state, node.group.leading) == ("a", False)
    if deposed:
        node.receive(2, Prepare(NEWER, 0, 0, 0))
    node.run()
    assert [state for _, leading, state in node.service.roles if leading] == ([] if deposed else ["abcd"])
    assert node.group.leader == (2 if deposed else 1)


def test_service_learns_that_it_no_longer_leads() -> None:
    node = Node()
    node.lead()
    node.group.read("key")
    node.run()
    node.receive(3, Prepare(NEW, 0, 0, 0))
    assert (node.group.leading, node.service.roles[-1], node.service.reads) == (False, (3, False, ""), {"key": None})


def test_service_learns_of_a_new_leader_before_it_applies_that_leaders_entries() -> None:
    """It would otherwise take them for its own proposals."""
    node = Node()
    node.lead()
    node.group.propose(b"x")
    node.run()
    assert node.log.after(2) == commands("x")
    node.receive(3, Prepare(NEW, 0, 0, 0), AcceptSync(NEW, 3, commands("a"), 3))
    assert (node.service.roles[-1], node.service.state) == ((3, False, ""), "a")


def test_entries_that_are_chosen_during_a_catch_up_follow_the_backlog(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.servers.consensus.paxos.group._APPLY_BYTES", 1)
    node = Node()
    node.receive(2, Prepare(OLD, 0, 0, 0), AcceptSync(OLD, 1, commands("abc"), 3), Accept(OLD, 4, commands("de"), 5))
    assert node.service.state == "abcde"


def test_stopped_host_sends_nothing() -> None:
    node = Node()
    node.follow(OLD, (), 0)
    node.take(2)
    node.deliver(2, wire.pack(ReadRequest(1)))
    node.host.stop()
    node.run()
    assert node.sent == {}


def test_read_on_a_follower_waits_until_its_index_is_applied() -> None:
    node = Node()
    node.follow(OLD, commands("ab"), 1)
    node.group.read("key")
    node.run()
    (request,) = only(ReadRequest, node.take(2))
    node.receive(2, ReadReply(request.number, 2))
    assert node.service.reads == {}
    node.receive(2, Heartbeat(OLD, 1, 2))
    assert node.service.reads == {"key": "ab"}


def test_staleness_is_measured_from_the_start_of_the_last_confirmed_read() -> None:
    node = Node()
    node.follow(OLD, commands("a"), 1)
    node.group.read("first", staleness=node.clock.now())
    node.group.read("before any read", staleness=node.clock.now() + 1)
    assert node.service.reads == {}
    node.run(10)
    (request,) = only(ReadRequest, node.take(2))
    node.receive(2, ReadReply(request.number, 1))
    node.service.reads.clear()
    for staleness in (0, 10 * MILLISECOND - 1, 10 * MILLISECOND):
        node.group.read(staleness, staleness)
    assert node.service.reads == {10 * MILLISECOND: "a"}


def test_linearizable_read_does_not_reuse_a_confirmation_of_the_same_instant() -> None:
    node = Node()
    ballot = node.lead()
    node.group.read("first")
    node.run()
    node.receive(2, HeartbeatReply(ballot, 1))
    node.group.read("second")
    assert node.service.reads == {"first": ""}


def test_paused_leader_does_not_read_under_a_lease_that_has_ended() -> None:
    node = Node(lease=LEASE)
    ballot = node.lead()
    node.run(50)
    node.receive(2, HeartbeatReply(ballot, 1))
    node.group.read("in time")
    node.run()
    node.clock.spend(LEASE // MILLISECOND)
    node.group.read("late")
    node.group.handle(node.group.drain().events)
    assert node.service.reads == {"in time": ""}


def test_lease_of_a_follower_starts_when_the_heartbeat_arrives() -> None:
    node = Node(lease=LEASE)
    node.follow(OLD, (), 0)
    node.run(150)
    node.receive(2, Heartbeat(OLD, 1, 0))
    node.run(LEASE // MILLISECOND - 1)
    node.host.link_up(3)
    node.receive(3, Prepare(NEW, 0, 0, 0))
    assert node.take(3) == [Nack(NEW, OLD)]


# ---- Membership


def test_removal_is_reported_when_it_is_chosen() -> None:
    node = Node()
    ballot = node.lead()
    results: list[QuorateError | None] = []
    node.host.remove_member(3, LEASE, results.append)
    node.run()
    node.host.remove_member(3, LEASE, results.append)
    node.run()
    assert (node.log.members, node.group.membership(), results) == (members(1, 2), (3, False), [])
    node.receive(2, Accepted(ballot, 3))
    assert (node.group.membership(), results) == ((3, True), [None, None])


def test_member_is_added_when_it_has_the_log_and_reported_when_that_is_chosen() -> None:
    node = Node()
    ballot = node.lead()
    results: list[QuorateError | None] = []
    node.host.add_member(members(4)[0], LEASE, results.append)
    node.receive(4, Promise(ballot, 0, 0, 0, 1, ()))
    assert node.log.sids == (1, 2, 3)
    node.receive(4, Accepted(ballot, 1))
    node.receive(4, Accepted(ballot, node.log.last))
    node.receive(4, Accepted(ballot, node.log.last))
    assert (node.log.members, results) == (members(1, 2, 3, 4), [])
    node.receive(2, Accepted(ballot, node.log.last))
    assert results == [None]


@pytest.mark.parametrize(
    ("member", "adding"),
    [(members(4)[0], False), (PaxosMember(5, members(4)[0].addresses), True), (PaxosMember(4, {}), True)],
)
def test_other_change_does_not_share_the_result_of_an_addition(member: PaxosMember, adding: bool) -> None:
    node = Node()
    node.lead()
    results: list[QuorateError | None] = []
    node.group.change(members(4)[0], True, LEASE, results.append)
    node.group.change(member, adding, LEASE, results.append)
    assert [str(error) for error in results] == ["another membership change is in progress"]


@pytest.mark.parametrize("other", [1, 3])
def test_removal_does_not_share_the_result_of_another(other: int) -> None:
    node = Node()
    node.lead()
    results: list[QuorateError | None] = []
    for sid in (2, other):
        node.group.change(PaxosMember(sid, {}), False, LEASE, results.append)
    assert [str(error) for error in results] == ["another membership change is in progress"]


@pytest.mark.parametrize(("sid", "adding", "proposed"), [(2, False, (1, 3)), (4, True, (1, 2, 3, 4))])
def test_change_is_not_reported_as_done_by_a_deposed_leader(sid: int, adding: bool, proposed: tuple[int, ...]) -> None:
    node = Node()
    ballot = node.lead()
    results: list[QuorateError | None] = []
    node.group.change(members(sid)[0], adding, LEASE, results.append)
    node.receive(4, Promise(ballot, 0, 0, 0, 1, ()), Accepted(ballot, 2))
    assert node.log.sids == proposed
    node.receive(3, Prepare(NEW, 0, 0, 0), AcceptSync(NEW, 3, (NOOP,), 3))
    node.group.change(members(3)[0], True, LEASE, results.append)
    assert (node.log.sids, [type(error) for error in results]) == ((1, 2, 3), [LocalProtocolError] * 2)


def test_existing_member_is_not_added_again() -> None:
    node = Node()
    node.lead()
    results: list[QuorateError | None] = []
    for member in (members(3)[0], PaxosMember(3, {"peer": "other:1"})):
        node.group.change(member, True, LEASE, results.append)
    assert [type(error) for error in results] == [type(None), UsageError]
