"""Zab's broadcast phase: proposals, acknowledgements, commits, and how leaders and learners leave the phase."""

import pytest
from tests.servers.unit.consensus.zab.harness import SYNC_LIMIT, TICK, Ensemble, Solo, entries, zxid

from quorate.common.time_units import SECOND
from quorate.errors import LocalProtocolError, RemoteProtocolError
from quorate.servers.consensus.zab.messages import (
    LAST_COUNTER,
    REQUEST,
    SYNC,
    AckEpoch,
    Acks,
    Commits,
    Diff,
    FollowerInfo,
    LeaderInfo,
    NewLeader,
    Ping,
    Proposals,
    Service,
    State,
    UpToDate,
    Vote,
    ZabEntry,
    first_zxid,
)
from quorate.servers.consensus.zab.peer import CONNECT_ATTEMPTS, CONNECT_ATTEMPTS_UNREACHABLE
from quorate.servers.consensus.zab.replica import Append, LearnerLost, Received, Synced, Touched
from quorate.servers.consensus.zab.timings import LEADER_REDIAL_MAX


def leader(voters: int = 3, observers: int = 0) -> Solo:
    """Return sid 9 as leader of epoch 1, with just enough followers (1, 2, ... on links -1, -2, ...) for a quorum."""
    sids = range(1, voters)
    solo = Solo(9, voters=(*sids, 9), observers=range(20, 20 + observers))
    solo.lead()
    followers = range(1, voters // 2 + 1)
    for sid in followers:
        solo.inform(-sid, sid)
    solo.persist()
    for sid in followers:
        solo.receive(-sid, AckEpoch(0, 0))
    solo.persist()
    for sid in followers:
        solo.receive(-sid, Acks(first_zxid(1), first_zxid(1)))
    assert solo.role.serving
    solo.sent.clear()
    return solo


def join(solo: Solo, link: int, sid: int, observer: bool = False) -> None:
    """Add another learner, up to its acknowledgement of NEWLEADER."""
    solo.inform(link, sid, observer=observer)
    solo.receive(link, AckEpoch(0, 0))
    solo.receive(link, Acks(first_zxid(1), first_zxid(1)))


def first_vote(sid: int) -> Vote:
    return Vote(sid, 0, 0)


def test_one_write_and_one_message_carry_all_proposals_of_a_drain() -> None:
    solo = leader()
    assert [solo.peer.propose(b"%d" % n) for n in range(3)] == [zxid(1, 1), zxid(1, 2), zxid(1, 3)]
    assert solo.peer.next_zxid == zxid(1, 4)
    solo.drain()
    (write,) = solo.writes
    assert isinstance(write, Append)
    assert [entry.payload for entry in write.entries] == [b"0", b"1", b"2"]
    assert solo.take(-1) == [Proposals(write.entries)]


def test_proposal_is_sent_before_local_sync_but_counted_after() -> None:
    solo = leader()
    solo.peer.propose(b"a")
    solo.drain()
    solo.receive(-1, Acks(zxid(1, 1), zxid(1, 1)))
    assert solo.applied() == []
    solo.persist()
    assert solo.applied() == [zxid(1, 1)]
    assert solo.take(-1)[-1] == Commits(zxid(1, 1), zxid(1, 1))


def test_nothing_is_committed_without_a_quorum() -> None:
    solo = leader(5)
    solo.peer.propose(b"a")
    solo.drain()
    solo.persist()
    solo.receive(-1, Acks(zxid(1, 1), zxid(1, 1)))
    assert solo.applied() == []
    solo.receive(-1, Acks(zxid(1, 1), zxid(1, 1)))
    assert solo.applied() == [], "the same follower twice"
    solo.receive(-2, Acks(zxid(1, 1), zxid(1, 1)))
    assert solo.applied() == [zxid(1, 1)]


def test_commit_stops_at_highest_zxid_acknowledged_by_quorum() -> None:
    solo = leader(5)
    for _ in range(5):
        solo.peer.propose(b"a")
    solo.drain()
    solo.persist()
    solo.receive(-1, Acks(zxid(1, 1), zxid(1, 5)))
    solo.receive(-2, Acks(zxid(1, 1), zxid(1, 2)))
    assert solo.applied() == [zxid(1, 1), zxid(1, 2)]


def test_observer_is_informed_of_commits_and_does_not_count() -> None:
    solo = leader(observers=1)
    join(solo, -5, 20, observer=True)
    solo.sent.clear()
    solo.peer.propose(b"a")
    solo.drain()
    solo.persist()
    assert solo.take(-5) == []
    solo.receive(-5, Acks(zxid(1, 1), zxid(1, 1)))
    assert solo.applied() == []
    solo.receive(-1, Acks(zxid(1, 1), zxid(1, 1)))
    (inform,) = solo.take(-5)
    assert isinstance(inform, Proposals)
    assert inform.inform


def test_late_learner_gets_uncommitted_entries_then_broadcast() -> None:
    solo = leader()
    solo.peer.propose(b"a")
    solo.drain()
    solo.persist()
    solo.receive(-1, Acks(zxid(1, 1), zxid(1, 1)))
    solo.peer.propose(b"b")
    solo.drain()
    solo.inform(-2, 2)
    solo.take(-2)
    solo.receive(-2, AckEpoch(0, 0))
    sent = solo.take(-2)
    assert [type(message) for message in sent] == [Diff, Proposals, Commits, NewLeader]
    assert sent[2] == Commits(zxid(1, 1), zxid(1, 1))
    solo.peer.propose(b"c")
    solo.drain()
    (proposals,) = solo.take(-2)
    assert isinstance(proposals, Proposals)
    assert [entry.zxid for entry in proposals.entries] == [zxid(1, 3)]
    solo.receive(-2, Acks(first_zxid(1), first_zxid(1)))
    assert solo.take(-2) == [UpToDate()]


@pytest.mark.parametrize("acks", [Acks(zxid(1, 1), zxid(1, 9)), Acks(zxid(2, 1), zxid(2, 1))])
def test_ack_of_unproposed_zxid_is_protocol_error(acks: Acks) -> None:
    solo = leader()
    with pytest.raises(RemoteProtocolError, match="never proposed"):
        solo.peer.receive(-1, acks)


# ---- Follower


def test_a_follower_acknowledges_when_its_log_is_durable() -> None:
    solo = Solo(1)
    solo.serve(3, 1, Diff(0))
    solo.sent.clear()
    solo.receive(-1, Proposals(entries(1, 1, 2)))
    solo.receive(-1, Proposals(entries(1, 3, 3)))
    assert len(solo.writes) == 2
    assert solo.take(-1) == []
    solo.persist(1)
    assert solo.take(-1) == [Acks(zxid(1, 1), zxid(1, 2))]
    solo.persist()
    assert solo.take(-1) == [Acks(zxid(1, 3), zxid(1, 3))]


def test_follower_delivers_only_committed_entries() -> None:
    solo = Solo(1)
    solo.serve(3, 1, Diff(0))
    solo.receive(-1, Proposals(entries(1, 1, 3)), Commits(zxid(1, 1), zxid(1, 2)))
    assert solo.applied() == [zxid(1, 1), zxid(1, 2)]


def test_duplicate_proposal_is_protocol_error() -> None:
    solo = Solo(1)
    solo.serve(3, 1, Diff(0))
    solo.receive(-1, Proposals(entries(1, 1, 3)))
    with pytest.raises(RemoteProtocolError):
        solo.peer.receive(-1, Proposals(entries(1, 3, 3)))


def test_follower_starts_election_when_leader_is_silent() -> None:
    solo = Solo(1)
    solo.serve(3, 1, Diff(0))
    solo.tick(SYNC_LIMIT * TICK - 1)
    solo.receive(-1, Ping(0))
    solo.tick(SYNC_LIMIT * TICK - 1)
    assert solo.role.serving
    solo.tick(1)
    assert solo.role.state == State.LOOKING
    assert solo.disconnects == [-1]


def test_follower_responds_to_ping() -> None:
    solo = Solo(1)
    solo.serve(3, 1, Diff(0))
    solo.sent.clear()
    solo.receive(-1, Ping(zxid(1, 7)))
    assert solo.take(-1) == [Ping(zxid(1, 7), b"")]


# ---- Learners of the leader


def test_learners_are_pinged_twice_a_tick_and_silent_ones_dropped() -> None:
    solo = leader()
    join(solo, -2, 2)
    solo.sent.clear()
    for _ in range(2 * SYNC_LIMIT):
        solo.tick(TICK // 2)
        assert Ping(first_zxid(1)) in solo.take(-1)
        solo.receive(-1, Ping(0, b"x"))
    solo.tick(TICK // 2)
    assert solo.disconnects == [-2]
    assert LearnerLost(-2) in solo.events
    assert Touched(-1, b"x") in solo.events
    assert solo.role.serving


def test_a_leader_steps_down_when_its_followers_fall_silent() -> None:
    solo = leader()
    solo.peer.propose(b"a")
    for _ in range(2 * SYNC_LIMIT + 1):
        solo.tick(TICK // 2)
    assert solo.role.state == State.LOOKING
    assert not solo.peer.leading
    with pytest.raises(LocalProtocolError):
        solo.peer.propose(b"b")


def test_a_leader_steps_down_as_soon_as_too_few_are_connected() -> None:
    solo = leader(5)
    join(solo, -3, 3)
    solo.peer.disconnected(solo.now, -1)
    solo.drain()
    assert solo.role.serving
    solo.peer.disconnected(solo.now, -2)
    solo.drain()
    assert solo.role.state == State.LOOKING


def test_leader_logs_pending_proposals_when_stepping_down() -> None:
    solo = leader()
    solo.peer.propose(b"a")
    solo.peer.disconnected(solo.now, -1)
    solo.drain()
    assert solo.role.state == State.LOOKING
    assert solo.peer.replica.history.last == zxid(1, 1)
    assert [type(write) for write in solo.persist()] == [Append]
    assert solo.applied() == []


def test_the_last_zxid_of_an_epoch_ends_it() -> None:
    solo = leader()
    assert solo.peer.leader is not None
    # Pretend that 2**32 - 2 proposals were made.
    solo.peer.replica.history = solo.peer.replica.history.replacement(zxid(1, LAST_COUNTER - 1))
    solo.peer.leader.last_proposed = zxid(1, LAST_COUNTER - 1)
    assert solo.peer.propose(b"last") == zxid(1, LAST_COUNTER)
    assert not solo.peer.leading
    with pytest.raises(LocalProtocolError):
        solo.peer.propose(b"one more")
    solo.tick(1)
    assert solo.role.state == State.LOOKING
    assert [type(write) for write in solo.persist()] == [Append]


# ---- Service messages


def test_sync_waits_for_earlier_proposals() -> None:
    solo = leader()
    solo.peer.sync(0, "early")
    solo.drain()
    assert solo.events[-1] == Synced(0, "early")
    solo.peer.propose(b"a")
    solo.peer.sync(0, "late")
    solo.peer.propose(b"b")
    solo.drain()
    solo.persist()
    assert Synced(0, "late") not in solo.events
    solo.receive(-1, Acks(zxid(1, 1), zxid(1, 1)))
    assert solo.applied() == [zxid(1, 1)]
    assert solo.events[-1] == Synced(0, "late")


def test_sync_keeps_its_order_within_commit_batch() -> None:
    """Responses are sent in request order, so a later request must not be applied before the sync."""
    solo = leader()
    join(solo, -2, 2)
    solo.drain()
    solo.sent.clear()
    before = len(solo.events)
    solo.peer.propose(b"a")
    solo.peer.sync(0, "here")
    solo.peer.sync(-1, "there")
    solo.peer.propose(b"b")
    solo.drain()
    solo.persist()
    solo.sent.clear()
    solo.receive(-1, Acks(zxid(1, 1), zxid(1, 2)))
    solo.drain()
    delivered = [event.zxid if isinstance(event, ZabEntry) else event for event in solo.events[before:]]
    assert delivered == [zxid(1, 1), Synced(0, "here"), zxid(1, 2)]
    one, two = Commits(zxid(1, 1), zxid(1, 1)), Commits(zxid(1, 2), zxid(1, 2))
    assert solo.take(-1) == [one, Service(SYNC, None, zxid=0), two]
    assert solo.take(-2) == [one, two]


def test_sync_of_disconnected_learner_is_dropped() -> None:
    solo = leader()
    solo.peer.propose(b"a")
    solo.peer.sync(-2, "there")
    solo.drain()
    solo.persist()
    solo.sent.clear()
    solo.receive(-1, Acks(zxid(1, 1), zxid(1, 1)))
    solo.drain()
    assert not any(isinstance(event, Synced) for event in solo.events)
    assert solo.take(-1) == [Commits(zxid(1, 1), zxid(1, 1))]


def test_requests_are_forwarded_only_for_synced_learner() -> None:
    request, response = Service(REQUEST, b"r"), Service(SYNC, b"a")
    solo = leader()
    solo.receive(-1, request)
    assert solo.events[-1] == Received(-1, request)
    solo.peer.send_to_learner(-1, response)
    solo.peer.send_to_learner(-77, response)
    solo.drain()
    assert solo.take(-1) == [response]
    solo.inform(-2, 2)
    with pytest.raises(RemoteProtocolError, match="before it is in sync"):
        solo.peer.receive(-2, request)


def test_a_request_needs_a_leader() -> None:
    solo = Solo(1)
    with pytest.raises(LocalProtocolError):
        solo.peer.send_to_leader(Service(REQUEST, b""))
    solo.follow(3)
    with pytest.raises(LocalProtocolError):
        solo.peer.send_to_leader(Service(REQUEST, b""))
    with pytest.raises(LocalProtocolError):
        solo.peer.sync(-1, "key")
    with pytest.raises(LocalProtocolError):
        solo.peer.propose(b"")


# ---- Connecting to the leader


def test_follower_abandons_unreachable_leader_quickly() -> None:
    solo = Solo(1)
    solo.peer.reachable(0, frozenset({2, 3}))
    for sid in (2, 3):
        solo.look(sid, first_vote(3))
    solo.peer.reachable(0, frozenset({2}))
    for _ in range(CONNECT_ATTEMPTS_UNREACHABLE):
        assert solo.role.state == State.FOLLOWING
        solo.peer.dial_failed(solo.now)
        solo.drain()
        if solo.role.state == State.FOLLOWING:
            solo.tick(LEADER_REDIAL_MAX)
    assert solo.role.state == State.LOOKING


def test_follower_redials_leader_that_is_not_ready() -> None:
    solo = Solo(1)
    solo.follow(3)
    for attempt in range(2, CONNECT_ATTEMPTS + 1):
        solo.peer.disconnected(solo.now, -attempt + 1)
        solo.drain()
        solo.tick(LEADER_REDIAL_MAX)
        assert len(solo.dialled) == attempt
        solo.peer.connected(solo.now, -attempt)
        solo.drain()
        assert FollowerInfo(1, 0, False) in solo.take(-attempt)
    solo.peer.disconnected(solo.now, -CONNECT_ATTEMPTS)
    solo.drain()
    assert solo.role.state == State.LOOKING


def test_follower_abandons_leader_that_starts_new_election() -> None:
    solo = Solo(1)
    solo.follow(3)
    solo.look(3, first_vote(3), round=solo.peer.election.round)
    assert solo.role.state == State.FOLLOWING, "the leader may still be finishing the election"
    solo.look(3, first_vote(3), round=solo.peer.election.round + 1)
    assert solo.role.state == State.LOOKING


def test_non_leader_rejects_learner_connections() -> None:
    solo = Solo(1)
    solo.peer.accepted(0, -1)
    solo.drain()
    assert solo.disconnects == [-1]


# ---- Whole ensembles


def test_a_follower_with_a_longer_tail_than_the_new_leader_is_truncated() -> None:
    ensemble = Ensemble()
    ensemble.start(1, 2, 3)
    ensemble.wait(SECOND)
    ensemble.propose(2)
    ensemble.run()
    # The leader logs two more entries that no other member receives.
    for other in (1, 2):
        ensemble.drop_links(3, other)
    ensemble.members[3].store.log += entries(1, 3, 4)
    ensemble.crash(3)
    ensemble.wait(SECOND, lambda: ensemble.established(1, 2))
    ensemble.propose(1)
    ensemble.run()
    ensemble.start(3)
    ensemble.wait(SECOND, lambda: ensemble.established(1, 2, 3))
    assert [entry.zxid for entry in ensemble.stores[3].log] == [zxid(1, 1), zxid(1, 2), zxid(2, 1)]
    assert ensemble.members[3].applied == [zxid(1, 1), zxid(1, 2), zxid(2, 1)]
    assert ensemble.errors == []


def test_entry_logged_by_quorum_survives_leader_crash_before_commit() -> None:
    ensemble = Ensemble()
    ensemble.start(1, 2, 3)
    ensemble.wait(SECOND)
    ensemble.members[3].held = True
    ensemble.members[1].held = True
    (proposed,) = ensemble.propose(1)
    ensemble.run()
    assert ensemble.members[2].applied == []
    ensemble.crash(3)
    ensemble.members[1].held = False
    ensemble.wait(SECOND, lambda: ensemble.established(1, 2))
    assert ensemble.members[1].applied == ensemble.members[2].applied == [proposed]


def test_a_follower_that_fell_behind_the_window_gets_a_snapshot() -> None:
    ensemble = Ensemble(window=2)
    ensemble.start(1, 2, 3)
    ensemble.wait(SECOND)
    ensemble.crash(1)
    ensemble.propose(9)
    ensemble.run()
    ensemble.start(1)
    ensemble.wait(SECOND, lambda: ensemble.established(1, 2, 3))
    assert ensemble.stores[1].base == zxid(1, 9)
    assert ensemble.errors == []


def test_partitioned_leader_commits_nothing_and_rejoins_as_follower() -> None:
    ensemble = Ensemble()
    ensemble.start(1, 2, 3)
    ensemble.wait(SECOND)
    for other in (1, 2):
        ensemble.cut(3, other)
    ensemble.wait(SECOND)
    assert not ensemble.members[3].peer.leading
    assert ensemble.established(1, 2)
    for other in (1, 2):
        ensemble.join(3, other)
    ensemble.wait(3 * SECOND)
    assert ensemble.established(1, 2, 3)
    assert ensemble.leader().sid == 2


def test_proposal_acks_may_precede_newleader_ack() -> None:
    """Apache's followers also acknowledge proposals during synchronization. These count once they are in sync."""
    solo = leader()
    solo.peer.propose(b"a")
    solo.drain()
    solo.persist()
    solo.inform(-2, 2)
    solo.receive(-2, AckEpoch(0, 0))
    solo.receive(-2, Acks(zxid(0, 7), zxid(0, 7)))
    solo.receive(-2, Acks(zxid(1, 1), zxid(1, 1)))
    assert zxid(1, 1) not in solo.applied()
    solo.receive(-2, Acks(first_zxid(1), first_zxid(1)))
    assert UpToDate() in solo.take(-2)
    assert zxid(1, 1) in solo.applied()


def test_leader_counts_itself_only_for_the_batches_that_are_durable() -> None:
    solo = leader()
    for payload in (b"first", b"second"):
        solo.peer.propose(payload)
        solo.drain()
    solo.receive(-1, Acks(zxid(1, 1), zxid(1, 2)))
    solo.persist(1)
    assert solo.applied() == [zxid(1, 1)]


def test_waiting_syncs_commit_nothing_beyond_the_quorum() -> None:
    solo = leader()
    for key in ("first", "second", "third"):
        solo.peer.propose(b"write")
        solo.peer.sync(0, key)
    solo.drain()
    solo.persist()
    solo.take_events()
    solo.receive(-1, Acks(zxid(1, 1), zxid(1, 1)))
    assert solo.take_events() == [ZabEntry(zxid(1, 1), b"write"), Synced(0, "first")]


def test_ack_of_a_later_epoch_is_a_protocol_error() -> None:
    solo = leader()
    with pytest.raises(RemoteProtocolError, match="never proposed"):
        solo.receive(-1, Acks(first_zxid(2), first_zxid(2)))


@pytest.mark.parametrize(("sid", "observer"), [(2, False), (20, True)], ids=["follower", "observer"])
def test_joining_learner_gets_each_entry_once_and_an_observer_only_committed_ones(sid: int, observer: bool) -> None:
    solo = leader(observers=1)
    solo.inform(-sid, sid, observer=observer)
    first, second, third = (ZabEntry(zxid(1, counter), b"write") for counter in (1, 2, 3))
    solo.peer.propose(b"write")
    solo.drain()
    solo.persist()
    solo.receive(-1, Acks(first.zxid, first.zxid))
    assert [type(message) for message in solo.take(-sid)] == [LeaderInfo]
    solo.peer.propose(b"write")
    solo.peer.propose(b"write")
    solo.receive(-sid, AckEpoch(0, 0))
    solo.persist()
    solo.receive(-1, Acks(second.zxid, third.zxid))
    _, history, commits, _, later = solo.take(-sid)
    assert history == Proposals([first] if observer else [first, second, third])
    assert commits == Commits(first.zxid, first.zxid)
    assert later == (Proposals([second, third], inform=True) if observer else Commits(second.zxid, third.zxid))


def test_leader_steps_down_if_its_connected_followers_are_not_in_sync() -> None:
    solo = leader()
    solo.inform(-2, 2)
    solo.peer.disconnected(solo.now, -1)
    assert solo.peer.leading
    solo.tick(SYNC_LIMIT * TICK)
    assert (solo.role.state, solo.role.serving) == (State.LOOKING, False)
