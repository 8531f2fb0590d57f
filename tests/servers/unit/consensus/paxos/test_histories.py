"""A host beside members that have lost or rolled back their disks."""

import pytest
from tests.servers.unit.consensus.paxos.harness import NEW, NOOP, OLD, Node, commands, members, only

from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.paxos import wire
from quorate.servers.consensus.paxos.members import pack
from quorate.servers.consensus.paxos.messages import (
    Accepted,
    AcceptSync,
    Heartbeat,
    Kind,
    PaxosEntry,
    Prepare,
    Probe,
    ProbeReply,
    Promise,
)
from quorate.servers.consensus.terms import Term, TermHistory

OURS, THEIRS = 0xA, 0xB


def restarted_with_log(*voters: int) -> Node:
    """Return a member that knew three entries to be chosen, and has lost power since."""
    node = Node()
    node.follow(OLD, (PaxosEntry(Kind.NOOP, Term(0, OURS, OLD, 0, voters).pack()), *commands("ab")), 0)
    node.receive(2, Heartbeat(OLD, 1, 3))
    node.run(100)
    return node.restarted()


def announce(node: Node, sender: int, *voters: int) -> None:
    history = TermHistory((Term(1, THEIRS, NEW, 0, voters),), 9)
    node.deliver(sender, wire.pack_item(wire.HISTORY, [history.pack()]))
    node.run()


def probe(node: Node, after_ms: int = 0) -> int:
    node.run(after_ms)
    node.sent.clear()
    while not (probes := only(Probe, node.take(2))):
        node.run(50)
    return probes[0].ballot


def test_restarted_member_applies_what_it_knew_to_be_chosen() -> None:
    assert restarted_with_log(1, 2).service.state == "ab"


def test_late_member_is_reported_until_it_returns_with_this_history() -> None:
    node = restarted_with_log(1, 2)
    announce(node, 3, 1, 2, 3)
    node.host.link_down(3)
    assert node.failures == []
    assert "From entry 1 on, it has 000000000000000b (committed up to 9)" in node.host.left_out()[3]
    node.host.link_up(3)
    node.deliver(3, wire.pack_item(wire.HISTORY, [TermHistory().pack()]))
    assert node.host.left_out() == {}


def test_member_with_another_history_is_ignored_while_a_quorum_remains() -> None:
    node = restarted_with_log(1, 2, 3)
    announce(node, 3, 1, 2, 3)
    node.receive(3, Prepare(NEW, 0, 0, 0))
    assert (node.failures, node.group.peer.acceptor.promised, node.host.linked(3)) == ([], OLD, False)
    announce(node, 2, 1, 2, 3)
    assert "no quorum" in node.failures[0]


def test_member_stops_for_a_majority_that_began_without_it() -> None:
    node = restarted_with_log(1, 2, 3)
    for sender in (2, 3):
        announce(node, sender, 2, 3)
    (reason,) = node.failures
    assert "two histories from entry 1 on: 000000000000000a (committed up to 3) here, and 000000000000000b" in reason


def test_non_member_cannot_stop_a_member() -> None:
    node = restarted_with_log(1, 2, 3)
    announce(node, 4, 4, 5)
    assert node.failures == []


def test_founder_that_began_again_stops_for_a_member_that_it_has_forgotten() -> None:
    node = Node()
    alone = PaxosEntry(Kind.MEMBERS, pack([node.group.peer.announced[1]]))
    node.follow(OLD, (PaxosEntry(Kind.NOOP, Term(0, OURS, OLD, 0, (1,)).pack()), alone), 2)
    announce(node, 4, 1, 4)
    assert "made without member 4" in node.failures[0]


def test_member_that_joins_late_is_recorded_in_the_history() -> None:
    node = Node()
    node.host.link_down(3)
    ballot = probe(node, 500)
    node.receive(2, ProbeReply(ballot, True, 0))
    node.receive(2, Promise(ballot, 0, 0, 0, 1, ()), Accepted(ballot, 1))
    assert not node.log.history.has_heard(3, 1)
    node.host.link_up(3)
    node.receive(3, Promise(ballot, 0, 0, 0, 1, ()), Accepted(ballot, 1))
    assert node.log.history.has_heard(3, 1)


def test_entries_of_another_history_are_not_appended() -> None:
    node = restarted_with_log(1, 2, 3)
    node.receive(3, Prepare(NEW, 0, 0, 0))
    with pytest.raises(RemoteProtocolError, match="continue another history"):
        node.receive(3, AcceptSync(NEW, 4, commands("x"), 4, THEIRS))
    assert node.log.last == 3


def test_log_of_another_history_is_not_adopted() -> None:
    node = restarted_with_log(1, 2, 3)
    node.host.link_down(3)
    ballot = probe(node, 500)
    node.receive(2, ProbeReply(ballot, True, OLD))
    node.receive(2, Promise(ballot, OLD + 1, 4, 0, 4, commands("x"), THEIRS))
    assert node.log.last == 3


@pytest.mark.parametrize(("after_ms", "elects"), [(0, False), (500, True)])
def test_first_election_waits_one_election_timeout_for_a_missing_member(after_ms: int, elects: bool) -> None:
    node = Node()
    node.group.peer.settings.eager = True
    node.host.link_down(3)
    node.run(after_ms)
    node.host.link_up(2)
    node.run()
    node.receive(2, ProbeReply(only(Probe, node.take(2))[-1].ballot, True, 0))
    assert bool(only(Prepare, node.take(2))) == elects


def test_first_election_includes_every_connected_member() -> None:
    node = restarted_with_log(1, 2, 3)
    ballot = probe(node)
    for sender in (2, 3):
        assert node.group.peer.leader is None
        node.receive(sender, ProbeReply(ballot, True, OLD))
    node.receive(2, Promise(ballot, OLD, 3, 3, 4, (), OURS))
    node.receive(3, Promise(ballot, OLD, 4, 3, 4, commands("c"), OURS))
    assert node.log.between(4, 4) == commands("c")


def test_connected_member_that_never_promises_prevents_only_one_election() -> None:
    node = Node()
    recorded = pack([node.group.peer.announced[1], *members(2, 3)])
    node.follow(OLD, (NOOP, PaxosEntry(Kind.MEMBERS, recorded)), 2)
    node = node.restarted()
    ballot = probe(node)
    for sender in (2, 3):
        node.receive(sender, ProbeReply(ballot, True, OLD))
    node.receive(2, ProbeReply(probe(node), True, OLD))
    assert only(Prepare, node.take(2))


def test_promised_ballot_is_not_granted_again() -> None:
    node = restarted_with_log(1, 2, 3)
    node.receive(2, Probe(OLD))
    assert node.take(2) == [ProbeReply(OLD, False, OLD)]
