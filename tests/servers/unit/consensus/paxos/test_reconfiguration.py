"""Membership changes and leadership transfers: how they reach the leader, and how they end."""

import struct

import pytest
from tests.servers.unit.consensus.paxos.harness import LEASE, NEW, OLD, Node, members, only

from quorate.errors import LocalProtocolError, QuorateError, RemoteProtocolError, UsageError
from quorate.servers.consensus.paxos import wire
from quorate.servers.consensus.paxos.members import pack
from quorate.servers.consensus.paxos.messages import Accepted, Heartbeat, HeartbeatReply, Lead, Prepare, Promise
from quorate.servers.consensus.paxos.reconfiguration import Reconfiguration
from quorate.servers.consensus.paxos.reconfiguration_requests import ADD, LEAD, REMOVE

Results = list[QuorateError | None]


def kinds(results: Results) -> list[type[QuorateError] | None]:
    return [None if error is None else type(error) for error in results]


def follower() -> Node:
    node = Node()
    node.follow(OLD, (), 0)
    return node


def keep_leading(node: Node, ballot: int, milliseconds: int) -> None:
    """Advance the clock, while member 2 confirms the heartbeats."""
    for _ in range(milliseconds // 100):
        node.run(100)
        node.receive(2, *[HeartbeatReply(ballot, beat.number) for beat in only(Heartbeat, node.take(2))])


def forward(source: Node, target: Node) -> None:
    """Exchange the requests of ``source`` and the responses of ``target``. Each knows the other as member 2."""
    for body in source.take_items(2, wire.CHANGE):
        target.receive_item(2, wire.CHANGE, body)
    for body in target.take_items(2, wire.CHANGED):
        source.receive_item(2, wire.CHANGED, body)


# ---- Catching up


@pytest.mark.parametrize(
    ("steps", "caught_up"),
    [
        ([(0, 0, 1)], False),
        ([(0, 92, 100)], True),
        ([(0, 91, 100)], False),
        ([(50, 1, 100), (59, 100, 200)], True),
        ([(50, 1, 100), (59, 99, 200)], False),
        ([(50, 1, 100), (60, 100, 200)], False),
        ([(50, 1, 100), (55, 50, 200), (59, 100, 300)], True),
        ([(50, 1, 100), (60, 100, 200), (69, 199, 300)], False),
        ([(50, 1, 100), (60, 100, 200), (69, 200, 300)], True),
    ],
)
def test_member_has_caught_up_after_a_fast_round_or_near_the_end(
    steps: list[tuple[int, int, int]], caught_up: bool
) -> None:
    """Each step has the time, the member's last index and the leader's. A round is fast if it takes less than 10."""
    change = Reconfiguration(members(4)[0], True, 0, LEASE, lambda error: None)
    assert [change.caught_up(*step, 10) for step in steps] == [False] * (len(steps) - 1) + [caught_up]


@pytest.mark.parametrize(
    ("sid", "progress", "reason"),
    [(5, 0, "no connection with it.* peer 10.0.0.5:7000"), (4, 0, "it is connected"), (4, 1, "the log up to 1 of 2")],
)
def test_member_that_does_not_catch_up_in_time_is_not_added(sid: int, progress: int, reason: str) -> None:
    node = Node()
    ballot = node.lead()
    for _ in range(20):
        node.group.propose(b"x")
    results: Results = []
    node.host.add_member(members(sid)[0], 2 * LEASE, results.append)
    node.run()
    if progress:
        node.receive(sid, Promise(ballot, 0, 0, 0, 1, ()), Accepted(ballot, progress))
    keep_leading(node, ballot, 300)
    assert not results
    keep_leading(node, ballot, 300)
    assert (node.log.sids, node.group.learner()) == ((1, 2, 3), None)
    with pytest.raises(QuorateError, match=f"member {sid} did not catch up in 0.4 s: .*{reason}"):
        raise results.pop() or AssertionError
    node.sent.clear()
    node.host.link_up(5)
    node.run()
    assert not node.take(5)


def test_change_that_would_leave_no_quorum_is_refused() -> None:
    node = Node()
    node.lead()
    node.host.link_down(3)
    results: Results = []
    node.host.remove_member(2, LEASE, results.append)
    node.run()
    assert (node.log.sids, kinds(results)) == ((1, 2, 3), [UsageError])


def test_removed_leader_reports_its_removal_as_done() -> None:
    node = Node()
    ballot = node.lead()
    results: Results = []
    node.host.remove_member(1, LEASE, results.append)
    node.run()
    for sid in (2, 3):
        node.receive(sid, Accepted(ballot, node.log.last))
    assert (results, node.group.leading, node.failures) == ([None], False, [])


# ---- Leadership transfers


def test_transfer_is_done_when_another_member_leads() -> None:
    node = Node()
    ballot = node.lead()
    results: Results = []
    node.host.hand_over(3, results.append)
    assert not node.group.leading
    node.run()
    assert node.service.roles[-1] == (1, False, "")
    assert not only(Lead, node.take(3))
    node.receive(3, Accepted(ballot, 2))
    assert (only(Lead, node.take(3)), results) == ([Lead(ballot)], [])
    node.receive(3, Prepare(NEW, ballot, 1, 1, ballot))
    node.receive(2, Prepare(NEW + (1 << 16) - 1, ballot, 1, 1))
    assert results == [None]


def test_transfer_fails_if_the_successor_does_not_take_over() -> None:
    node = Node()
    ballot = node.lead()
    results: Results = []
    node.host.hand_over(3, results.append)
    keep_leading(node, ballot, 700)
    assert ([*map(str, results)], node.group.leading) == (["member 3 did not become the leader"], True)


@pytest.mark.parametrize("sid", [1, 4])
def test_successor_must_be_another_member(sid: int) -> None:
    node = Node()
    node.lead()
    results: Results = []
    node.host.hand_over(sid, results.append)
    assert node.group.leading
    node.receive(3, Prepare(NEW, 0, 0, 0))
    assert kinds(results) == [UsageError]


# ---- Forwarding


def test_follower_forwards_changes_and_gets_each_result() -> None:
    source, leader = follower(), Node()
    ballot = leader.lead()
    added: Results = []
    others: Results = []
    source.host.add_member(members(4)[0], LEASE, added.append)
    source.host.remove_member(3, LEASE, others.append)
    source.host.hand_over(9, others.append)
    forward(source, leader)
    assert (added, kinds(others)) == ([], [QuorateError, UsageError])
    assert str(others[0]) == "another membership change is in progress"
    leader.receive(4, Promise(ballot, 0, 0, 0, 1, ()), Accepted(ballot, 1))
    for sid in (2, 4):
        leader.receive(sid, Accepted(ballot, leader.log.last))
    forward(source, leader)
    assert (added, leader.log.members) == ([None], members(1, 2, 3, 4))


def test_member_that_no_longer_leads_lets_the_caller_retry() -> None:
    source = follower()
    results: Results = []
    source.host.remove_member(3, LEASE, results.append)
    source.host.hand_over(3, results.append)
    forward(source, follower())
    assert kinds(results) == [LocalProtocolError] * 2


def test_change_fails_at_once_without_a_leader() -> None:
    node = Node()
    results: Results = []
    node.host.remove_member(3, LEASE, results.append)
    assert kinds(results) == [LocalProtocolError]


def test_only_the_first_response_of_the_leader_counts() -> None:
    node = follower()
    results: Results = []
    node.host.remove_member(3, LEASE, results.append)
    (request,) = node.take_items(2, wire.CHANGE)
    done = request[:8] + b"\0"
    node.receive_item(3, wire.CHANGED, done)
    assert not results
    for _ in range(2):
        node.receive_item(2, wire.CHANGED, done)
    assert (results, node.failures) == ([None], [])


def test_forwarded_changes_are_bounded_and_fail_with_the_connection_to_the_leader() -> None:
    node = follower()
    results: Results = []
    for _ in range(1001):
        node.host.remove_member(3, LEASE, results.append)
    node.host.link_down(3)
    assert [*map(str, results)] == ["too many membership changes are in progress"]
    for _ in range(2):
        node.host.link_down(2)
    assert kinds(results[1:]) == [LocalProtocolError] * 1000


def request(action: int, sid: int) -> bytes:
    return struct.pack(">QBHQ", 1, action, sid, LEASE)


@pytest.mark.parametrize(
    ("kind", "body"),
    [
        (wire.CHANGE, request(REMOVE, 3)[:-1]),
        (wire.CHANGE, request(REMOVE, 3) + b"x"),
        (wire.CHANGE, request(LEAD, 0)),
        (wire.CHANGE, request(9, 3)),
        (wire.CHANGE, request(ADD, 4) + pack(members(5))),
        (wire.CHANGED, bytes(8)),
    ],
    ids=["cut", "trailing byte", "sid 0", "unknown action", "another member", "cut response"],
)
def test_malformed_change_is_a_protocol_error(kind: int, body: bytes) -> None:
    node = Node()
    node.lead()
    with pytest.raises(RemoteProtocolError):
        node.receive_item(2, kind, body)
