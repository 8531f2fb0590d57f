"""A leader's phase 2: when an entry is chosen, when a read is fresh, and which changes are safe."""

from itertools import combinations, product

import pytest
from tests.servers.unit.consensus.paxos.harness import (
    LEASE,
    NEW,
    NEWER,
    NOOP,
    OLD,
    Solo,
    commands,
    configuration,
    members,
    only,
)

from quorate.errors import LocalProtocolError, QuorateError, RemoteProtocolError, UsageError
from quorate.servers.consensus.paxos.messages import (
    Accept,
    Accepted,
    Chosen,
    Heartbeat,
    HeartbeatReply,
    Lead,
    LeaderChange,
    Nack,
    PaxosEntry,
    Prepare,
    Promise,
    ReadReady,
    ReadReply,
    ReadRequest,
    ballot_of,
)
from quorate.servers.consensus.paxos.settings import PaxosSettings


def chosen(solo: Solo) -> list[PaxosEntry]:
    return [entry for event in only(Chosen, solo.events) for entry in event.entries]


def heartbeat(solo: Solo) -> int:
    """Advance the time to the leader's next heartbeat, and return its number."""
    solo.tick(solo.peer.deadline() - solo.now)
    return only(Heartbeat, solo.take(2))[-1].number


def reads_locally(solo: Solo) -> bool:
    solo.events.clear()
    solo.read("key")
    return solo.events == [ReadReady("key", solo.log.decided)]


# ---- Choosing entries


def test_leader_counts_itself_only_for_its_durable_entries() -> None:
    solo = Solo()
    ballot = solo.lead(2)
    solo.propose("a")
    solo.propose("b")
    assert solo.take(2) == [Accept(ballot, 2, commands("a"), 1), Accept(ballot, 3, commands("b"), 1)]
    solo.receive(2, Accepted(ballot, 3))
    assert chosen(solo) == []
    solo.persist(1)
    assert chosen(solo) == [*commands("a")]
    solo.persist(1)
    assert chosen(solo) == [*commands("ab")]


def test_first_entry_of_a_ballot_needs_both_disks() -> None:
    for early in ("leader", "follower"):
        solo = Solo()
        ballot = solo.campaign()
        solo.persist()
        solo.receive(2, Promise(ballot, 0, 0, 0, 1, ()))
        if early == "leader":
            solo.persist()
        else:
            solo.receive(2, Accepted(ballot, 1))
        assert (chosen(solo), solo.peer.leading) == ([], False)


@pytest.mark.parametrize(("size", "accept_quorum", "needed"), [(3, 0, 2), (4, 0, 3), (5, 0, 3), (5, 2, 2), (5, 4, 4)])
def test_entries_and_reads_need_exactly_a_phase_2_quorum(size: int, accept_quorum: int, needed: int) -> None:
    solo = Solo(size, accept_quorum=accept_quorum)
    ballot = solo.lead(*range(2, size + 1))
    solo.read("key")
    solo.propose("a")
    solo.persist()
    for sid in range(2, needed + 1):
        assert solo.events == []
        solo.receive(sid, Accepted(ballot, 2), HeartbeatReply(ballot, 1))
    assert solo.events == [Chosen(2, commands("a")), ReadReady("key", 1)]


def test_leader_without_followers_chooses_and_confirms_nothing() -> None:
    solo = Solo()
    solo.lead(2)
    solo.peer.disconnected(2)
    solo.read("key")
    solo.propose("a")
    solo.persist()
    assert solo.events == []


def test_entries_of_older_ballots_are_chosen_only_with_an_entry_of_this_one() -> None:
    solo = Solo(accepted=OLD, entries=commands("ab"))
    ballot = solo.establish(2)
    solo.receive(2, Accepted(ballot, 2))
    assert (solo.events, solo.peer.leading) == ([], False)
    with pytest.raises(LocalProtocolError):
        solo.propose("c")
    solo.receive(2, Accepted(ballot, 3))
    assert solo.events == [Chosen(1, (*commands("ab"), NOOP)), LeaderChange(1, ballot, True)]


def test_replies_of_other_ballots_and_of_learners_do_not_count() -> None:
    solo = Solo(promised=NEWER)
    solo.peer.add_learner(4)
    ballot = solo.lead(2, 4)
    solo.read("key")
    solo.propose("a")
    solo.persist()
    for other in (ballot_of(1, 1), ballot_of(9, 1)):
        solo.receive(2, Accepted(other, 2), HeartbeatReply(other, 1))
    solo.receive(4, Accepted(ballot, 2), HeartbeatReply(ballot, 1))
    assert solo.events == []


def test_acknowledgement_of_an_entry_that_was_never_sent_is_a_protocol_error() -> None:
    solo = Solo()
    ballot = solo.lead(2)
    with pytest.raises(RemoteProtocolError, match="only 1 were sent"):
        solo.receive(2, Accepted(ballot, 2))


# ---- Reads


def test_read_waits_for_a_heartbeat_that_is_sent_after_it() -> None:
    solo = Solo()
    ballot = solo.lead(2)
    earlier = heartbeat(solo)
    solo.read("first")
    solo.read("second")
    solo.receive(2, HeartbeatReply(ballot, earlier), HeartbeatReply(ballot, earlier + 3))
    assert solo.events == []
    solo.receive(2, HeartbeatReply(ballot, earlier + 1))
    assert solo.events == [ReadReady("first", 1)]


@pytest.mark.parametrize("lease", [0, LEASE])
def test_read_at_a_new_leader_waits_for_the_entries_of_earlier_leaders(lease: int) -> None:
    solo = Solo(accepted=OLD, entries=commands("ab"), lease=lease)
    ballot = solo.establish(2)
    solo.receive(2, HeartbeatReply(ballot, heartbeat(solo)))
    solo.read("key")
    solo.receive(2, HeartbeatReply(ballot, 2))
    assert solo.events == []
    solo.receive(2, Accepted(ballot, 3))
    assert solo.events[-1] == ReadReady("key", 3)


def test_read_of_a_follower_gets_the_decided_index_or_fails_with_the_leadership() -> None:
    solo = Solo()
    ballot = solo.lead(2, 3)
    solo.propose("a")
    solo.persist()
    solo.receive(2, Accepted(ballot, 2))
    solo.receive(3, ReadRequest(5))
    assert only(ReadReply, solo.take(3)) == []
    solo.receive(2, HeartbeatReply(ballot, 1))
    solo.receive(3, ReadRequest(6))
    solo.receive(2, Prepare(NEWER, 0, 0, 0))
    assert only(ReadReply, solo.take(3)) == [ReadReply(5, 2), ReadReply(6, -1)]


# ---- Leases


def leaseholder() -> tuple[Solo, int]:
    solo = Solo(lease=LEASE)
    ballot = solo.lead(2)
    solo.receive(2, HeartbeatReply(ballot, heartbeat(solo)))
    assert reads_locally(solo)
    return solo, ballot


def test_lease_starts_when_the_confirmed_heartbeat_was_sent_and_allows_for_drift() -> None:
    solo = Solo(lease=LEASE)
    ballot = solo.lead(2)
    number, sent_at = heartbeat(solo), solo.now
    heartbeat(solo)
    assert not reads_locally(solo)
    solo.receive(2, HeartbeatReply(ballot, number))
    solo.tick(sent_at + LEASE - LEASE // 100 - 1 - solo.now)
    assert reads_locally(solo)
    solo.tick(1)
    assert not reads_locally(solo)


def test_leader_is_bound_by_its_own_lease() -> None:
    """Its own acceptor is a part of the quorum that has granted the lease."""
    solo, ballot = leaseholder()
    solo.receive(3, Prepare(NEW, 0, 0, 0))
    assert solo.take(3) == [Nack(NEW, ballot)]


def test_lease_ends_with_a_transfer_even_if_the_transfer_is_cancelled() -> None:
    solo, ballot = leaseholder()
    solo.peer.hand_over(2)
    assert not reads_locally(solo)
    while not solo.peer.leading:
        solo.receive(2, HeartbeatReply(ballot, heartbeat(solo)))
    assert not reads_locally(solo)


def test_transfer_stops_commands_and_waits_until_the_successor_has_all_of_them() -> None:
    solo = Solo()
    ballot = solo.lead(2)
    solo.peer.propose(b"a")
    solo.peer.hand_over(2)
    with pytest.raises(LocalProtocolError):
        solo.propose("b")
    solo.drain()
    assert (solo.events, only(Lead, solo.take(2))) == ([LeaderChange(1, ballot, False)], [])
    solo.receive(2, Accepted(ballot, 2))
    assert solo.take(2) == [Lead(ballot)]


def test_only_the_current_leader_can_release_its_lease_to_a_successor() -> None:
    solo = Solo()
    solo.receive(3, Prepare(NEW, 0, 0, 0))
    solo.receive(2, Lead(OLD), Lead(NEWER))
    assert solo.peer.leader is None
    solo.receive(3, Lead(NEW))
    solo.persist()
    assert solo.take(2) == [Prepare(ballot_of(3, 1), 0, 0, 0, released=NEW)]


# ---- Membership


@pytest.mark.parametrize("sids", [(1, 2, 3), (1, 2, 4), (1,), (1, 2, 3, 4, 5), (1, 2, 2)])
def test_members_change_one_at_a_time(sids: tuple[int, ...]) -> None:
    solo = Solo()
    solo.lead(2)
    with pytest.raises(UsageError, match="one is added or removed at a time"):
        solo.peer.change_members(members(*sids))


def test_change_waits_for_an_entry_of_this_ballot_and_for_the_previous_change() -> None:
    solo = Solo()
    ballot = solo.establish(2)
    with pytest.raises(LocalProtocolError):
        solo.peer.change_members(members(1, 2))
    solo.receive(2, Accepted(ballot, 1))
    solo.peer.change_members(members(1, 2))
    for _ in ("queued", "logged"):
        with pytest.raises(QuorateError, match="in progress"):
            solo.peer.change_members(members(1))
        solo.persist()
    solo.receive(2, Accepted(ballot, 2))
    solo.peer.change_members(members(1))


def test_new_configuration_decides_its_own_entry() -> None:
    solo = Solo()
    ballot = solo.lead(2)
    solo.peer.change_members(members(1, 2, 3, 4))
    solo.persist()
    solo.receive(2, Accepted(ballot, 2))
    assert chosen(solo) == []
    solo.receive(4, Promise(ballot, 0, 0, 0, 1, ()), Accepted(ballot, 2))
    assert chosen(solo) == [configuration(1, 2, 3, 4)]


def test_removed_leader_does_not_count_itself_and_steps_down_when_its_removal_is_chosen() -> None:
    solo = Solo()
    ballot = solo.lead(2, 3)
    solo.peer.change_members(members(2, 3))
    solo.persist()
    solo.read("key")
    solo.receive(2, Accepted(ballot, 2), HeartbeatReply(ballot, 1))
    assert (solo.events, solo.peer.leading) == ([], True)
    solo.receive(3, Accepted(ballot, 2))
    assert (chosen(solo), solo.peer.leader) == ([configuration(2, 3)], None)


def test_last_member_cannot_be_removed() -> None:
    solo = Solo(1)
    solo.tick(solo.peer.deadline() - solo.now)
    solo.persist()
    solo.persist()
    with pytest.raises(UsageError, match="the last member"):
        solo.peer.change_members(())


def test_change_is_refused_if_old_and_new_quorums_need_not_intersect() -> None:
    """With phase-2 quorums of two, member 1 could lead {1, 2} alone while members 2 and 3 choose entries."""
    solo = Solo(accept_quorum=2)
    solo.lead(2)
    with pytest.raises(UsageError, match="safely"):
        solo.peer.change_members(members(1, 2))


@pytest.mark.parametrize("accept_quorum", range(6))
def test_quorums_intersect_within_a_configuration_and_across_an_allowed_change(accept_quorum: int) -> None:
    settings = PaxosSettings(1, (1, 2, 3, 4, 5), accept_quorum=accept_quorum)

    def intersect(preparing: int, accepting: int) -> bool:
        prepare_quorums = combinations(range(preparing), settings.quorums(preparing)[0])
        accept_quorums = combinations(range(accepting), settings.quorums(accepting)[1])
        return all(set(one) & set(other) for one, other in product(prepare_quorums, accept_quorums))

    for size in range(1, 6):
        assert intersect(size, size)
        safe = intersect(size, size + 1) and intersect(size + 1, size)
        assert settings.may_change(size, size + 1) == settings.may_change(size + 1, size) == safe


@pytest.mark.parametrize("sids", [(1, 2, 2), (0, 1, 2), (1, 2, 1 << 16)])
def test_each_member_needs_its_own_ballots(sids: tuple[int, ...]) -> None:
    with pytest.raises(UsageError, match="expected different numbers"):
        PaxosSettings(1, sids)
