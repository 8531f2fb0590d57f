"""Zab's synchronization phase: what a leader sends, and the order of a learner's writes, acks and deliveries."""

import pytest
from tests.servers.unit.consensus.zab.harness import Solo, entries, settings, zxid

from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.zab.messages import (
    AckEpoch,
    Acks,
    Activate,
    Commits,
    Diff,
    LeaderInfo,
    Message,
    NewLeader,
    Notification,
    Packet,
    Ping,
    Proposals,
    Snap,
    State,
    Trunc,
    UpToDate,
    Vote,
    first_zxid,
)
from quorate.servers.consensus.zab.replica import (
    Adopt,
    Append,
    InstallSnapshot,
    RoleChange,
    StoreAcceptedEpoch,
    StoreCurrentEpoch,
    Truncate,
)
from quorate.servers.consensus.zab.timings import LEADER_REDIAL_MAX

NEWLEADER_ACK = Acks(first_zxid(7), first_zxid(7))

CONFIG = settings(1).active.text


def learner(**state: object) -> Solo:
    """Return a follower of member 3 that has acknowledged epoch 7."""
    solo = Solo(1, **state)  # type: ignore[arg-type]  # passed through to the constructor
    solo.follow(3)
    solo.receive(-1, LeaderInfo(7))
    solo.persist()
    solo.sent.clear()
    solo.events.clear()
    return solo


# ---- Learner: write order


def test_history_is_durable_before_the_epoch_and_the_epoch_before_the_acknowledgement() -> None:
    solo = learner()
    solo.receive(
        -1, Diff(zxid(1, 3)), Proposals(entries(1, 1, 3)), Commits(zxid(1, 1), zxid(1, 3)), NewLeader(first_zxid(7))
    )
    assert [type(write) for write in solo.writes] == [Append]
    assert solo.take(-1) == []
    solo.persist(1)
    assert [type(write) for write in solo.writes] == [StoreCurrentEpoch], "only when the history is durable"
    assert solo.take(-1) == []
    solo.persist(1)
    assert solo.take(-1) == [NEWLEADER_ACK]


def test_proposals_after_newleader_wait_for_its_writes() -> None:
    solo = learner()
    solo.receive(-1, Diff(0), NewLeader(first_zxid(7)))
    solo.receive(-1, Proposals(entries(7, 1, 2)))
    assert [type(write) for write in solo.persist()] == [StoreCurrentEpoch, Append]
    assert solo.take(-1) == [NEWLEADER_ACK, Acks(zxid(7, 1), zxid(7, 2))]


def test_no_ping_response_precedes_the_newleader_acknowledgement() -> None:
    """Apache's leader pings during synchronization, but drops a learner whose next packet is not that ACK."""
    solo = learner()
    solo.receive(-1, Diff(0), NewLeader(first_zxid(7)), Ping(0))
    solo.persist()
    assert solo.take(-1) == [NEWLEADER_ACK]


def test_proposals_of_the_epoch_that_came_before_newleader_are_acknowledged() -> None:
    solo = learner()
    solo.receive(
        -1, Diff(zxid(7, 1)), Proposals(entries(7, 1, 3)), Commits(zxid(7, 1), zxid(7, 1)), NewLeader(first_zxid(7))
    )
    solo.persist()
    assert solo.take(-1) == [NEWLEADER_ACK, Acks(zxid(7, 2), zxid(7, 3))]


def test_snapshot_and_following_entries_replace_history_atomically() -> None:
    solo = learner(tail=entries(1, 1, 9), accepted_epoch=1, current_epoch=1)
    solo.receive(
        -1,
        Snap(zxid(1, 4), "state"),
        Proposals(entries(6, 1, 2)),
        NewLeader(first_zxid(7)),
        Proposals(entries(7, 1, 1)),
    )
    assert [type(write) for write in solo.writes] == [InstallSnapshot]
    done = solo.persist()
    assert [type(write) for write in done] == [InstallSnapshot, StoreCurrentEpoch, Append]
    assert isinstance(done[0], InstallSnapshot)
    assert (done[0].zxid, done[0].entries) == (zxid(1, 4), entries(6, 1, 2))
    assert solo.take(-1) == [NEWLEADER_ACK, Acks(zxid(7, 1), zxid(7, 1))]


def test_observer_acknowledges_only_newleader() -> None:
    solo = Solo(4, observers=(4,))
    solo.follow(3)
    solo.receive(-1, LeaderInfo(7))
    solo.persist()
    solo.sent.clear()
    solo.receive(-1, Diff(0), NewLeader(first_zxid(7)))
    solo.persist()
    solo.receive(-1, UpToDate(), Proposals(entries(7, 1, 2), inform=True))
    solo.persist()
    assert solo.take(-1) == [NEWLEADER_ACK, NEWLEADER_ACK]
    assert solo.applied() == [zxid(7, 1), zxid(7, 2)]


# ---- Learner: delivery


def test_nothing_is_delivered_before_uptodate() -> None:
    solo = learner()
    solo.receive(
        -1, Diff(zxid(1, 2)), Proposals(entries(1, 1, 2)), Commits(zxid(1, 1), zxid(1, 2)), NewLeader(first_zxid(7))
    )
    solo.persist()
    solo.receive(-1, Proposals(entries(7, 1, 1)), Commits(zxid(7, 1), zxid(7, 1)))
    solo.persist()
    assert solo.events == []
    solo.receive(-1, UpToDate())
    assert solo.applied() == [zxid(1, 1), zxid(1, 2), zxid(7, 1)]
    assert solo.events[-1] == RoleChange(State.FOLLOWING, 3, 7, True)


def test_shared_tail_is_committed_up_to_leaders_commit_point() -> None:
    solo = learner(tail=entries(1, 1, 5), accepted_epoch=1, current_epoch=1)
    solo.receive(-1, Diff(zxid(1, 3)), NewLeader(first_zxid(7)))
    solo.persist()
    solo.receive(-1, UpToDate())
    assert solo.applied() == [zxid(1, 1), zxid(1, 2), zxid(1, 3)]
    solo.receive(-1, Commits(zxid(1, 4), zxid(1, 5)))
    assert solo.applied()[-2:] == [zxid(1, 4), zxid(1, 5)]


def test_diff_beyond_log_commits_shared_entries() -> None:
    solo = learner(tail=entries(1, 1, 2), accepted_epoch=1, current_epoch=1)
    solo.receive(-1, Diff(zxid(1, 9)), NewLeader(first_zxid(7)))
    solo.persist()
    solo.receive(-1, UpToDate())
    assert solo.applied() == [zxid(1, 1), zxid(1, 2)]


def test_trunc_drops_entries_that_leader_lacks() -> None:
    solo = learner(tail=entries(1, 1, 5), accepted_epoch=1, current_epoch=1)
    solo.receive(-1, Trunc(zxid(1, 3)), Proposals(entries(6, 1, 1)), NewLeader(first_zxid(7)))
    done = solo.persist()
    assert [type(write) for write in done] == [Truncate, Append, StoreCurrentEpoch]
    assert isinstance(done[0], Truncate)
    assert done[0].zxid == zxid(1, 3)
    solo.receive(-1, UpToDate())
    assert solo.applied() == [zxid(1, n) for n in (1, 2, 3)]


def test_trunc_to_missing_zxid_truncates_and_restarts_election() -> None:
    solo = learner(tail=[*entries(1, 1, 2), *entries(5, 1, 1)], accepted_epoch=5, current_epoch=5)
    solo.receive(-1, Trunc(zxid(4, 6)))
    assert solo.role.state == State.LOOKING
    assert solo.peer.replica.history.last == zxid(1, 2)
    (write,) = solo.persist()
    assert isinstance(write, Truncate)
    assert write.zxid == zxid(1, 2)


def test_trunc_below_commit_point_is_rejected() -> None:
    solo = learner(base=zxid(1, 4), accepted_epoch=1, current_epoch=1)
    with pytest.raises(RemoteProtocolError, match="cannot truncate committed"):
        solo.peer.receive(-1, Trunc(zxid(1, 2)))


def test_observer_backs_off_after_it_has_rejected_an_older_epoch() -> None:
    solo = Solo(4, observers=(4,), accepted_epoch=9)
    solo.follow(3)
    solo.receive(-1, LeaderInfo(7))
    for sid, state in ((2, State.FOLLOWING), (3, State.LEADING)):
        solo.receive(sid, Notification(state, Vote(3, zxid(1, 2), 7), 1))
    assert solo.dialled == [3]
    solo.tick(LEADER_REDIAL_MAX)
    assert solo.dialled == [3, 3]


def test_learner_backs_off_after_it_has_rejected_a_packet() -> None:
    solo = learner(base=zxid(1, 4), accepted_epoch=1, current_epoch=1)
    with pytest.raises(RemoteProtocolError):
        solo.peer.receive(-1, Trunc(zxid(1, 2)))
    solo.peer.disconnected(solo.now, -1)
    leading = Notification(State.LEADING, Vote(3, zxid(1, 2), 7), 1)
    solo.receive(3, leading)
    solo.tick(LEADER_REDIAL_MAX - 1)
    assert solo.dialled == [3]
    solo.tick(1)
    assert solo.dialled == [3, 3]
    solo.peer.connected(solo.now, -2)
    solo.receive(-2, LeaderInfo(7))
    solo.peer.disconnected(solo.now, -2)
    solo.receive(3, leading)
    assert solo.dialled == [3, 3, 3], "a lost connection causes no backoff"


def test_a_snapshot_replaces_the_state() -> None:
    solo = learner(tail=entries(1, 1, 3), accepted_epoch=1, current_epoch=1)
    solo.receive(-1, Snap(zxid(6, 8), "state"), NewLeader(first_zxid(7)))
    assert solo.events == [Adopt(zxid(6, 8), "state")]
    done = solo.persist()
    assert [type(write) for write in done] == [InstallSnapshot, StoreCurrentEpoch]
    solo.receive(-1, UpToDate())
    assert solo.applied() == []


def test_proposals_covered_by_snapshot_are_skipped() -> None:
    solo = learner()
    solo.receive(-1, Snap(zxid(6, 8), "state"), Proposals(entries(6, 7, 9)), NewLeader(first_zxid(7)))
    done = solo.persist()
    assert isinstance(done[0], InstallSnapshot)
    assert done[0].entries == entries(6, 9, 9)


def test_gap_in_proposals_is_protocol_error() -> None:
    solo = learner()
    solo.receive(-1, Diff(0))
    with pytest.raises(RemoteProtocolError, match="does not follow"):
        solo.peer.receive(-1, Proposals(entries(6, 2, 2)))


def test_history_from_wrong_epoch_is_protocol_error() -> None:
    with pytest.raises(RemoteProtocolError, match="is of epoch 8"):
        learner().peer.receive(-1, Snap(zxid(8, 1), "state"))
    solo = learner()
    solo.receive(-1, Diff(0), Proposals(entries(6, 1, 1)))
    with pytest.raises(RemoteProtocolError, match="is of epoch 8"):
        solo.peer.receive(-1, Proposals(entries(8, 1, 1)))
    solo.receive(-1, NewLeader(first_zxid(7)))
    with pytest.raises(RemoteProtocolError, match="is of epoch 6"):
        solo.peer.receive(-1, Proposals(entries(6, 2, 2)))


def test_commit_of_unknown_zxid_is_protocol_error() -> None:
    solo = learner()
    solo.receive(-1, Diff(0), Proposals(entries(6, 1, 1)))
    with pytest.raises(RemoteProtocolError, match="COMMIT"):
        solo.peer.receive(-1, Commits(zxid(6, 2), zxid(6, 2)))


def test_newleader_must_match_accepted_epoch() -> None:
    solo = learner()
    solo.receive(-1, Diff(0))
    with pytest.raises(RemoteProtocolError, match="NEWLEADER of epoch 6"):
        solo.peer.receive(-1, NewLeader(first_zxid(6)))


# ---- Disconnecting during synchronization


def test_received_entries_are_logged_after_disconnect() -> None:
    solo = learner()
    solo.receive(-1, Diff(0), NewLeader(first_zxid(7)))
    solo.receive(-1, Proposals(entries(7, 1, 2)))
    solo.peer.disconnected(0, -1)
    solo.drain()
    assert solo.peer.replica.history.last == zxid(7, 2)
    done = solo.persist()
    assert [type(write) for write in done][-1] == Append
    assert solo.take(-1) == []


def test_history_is_kept_until_newleader_follows_snapshot() -> None:
    """This member's entries may be committed, and the data received from the leader so far may not include them."""
    solo = learner(tail=entries(1, 1, 9), accepted_epoch=1, current_epoch=1)
    solo.receive(-1, Snap(zxid(1, 4), "state"), Proposals(entries(6, 1, 2)))
    assert solo.writes == []
    assert solo.events == []
    solo.peer.disconnected(0, -1)
    solo.drain()
    assert solo.peer.replica.history.last == zxid(1, 9)
    assert solo.persist() == []


def test_entries_waiting_for_snapshot_are_dropped_on_disconnect() -> None:
    solo = learner()
    solo.receive(-1, Snap(zxid(6, 8), "state"), Proposals(entries(6, 9, 10)), NewLeader(first_zxid(7)))
    solo.receive(-1, Proposals(entries(7, 1, 2)))
    solo.peer.disconnected(0, -1)
    solo.drain()
    assert solo.peer.replica.history.last == zxid(6, 10)
    assert [type(write) for write in solo.persist()] == [InstallSnapshot]


def test_current_epoch_is_not_stored_after_disconnect() -> None:
    solo = learner()
    solo.receive(-1, Diff(0), Proposals(entries(6, 1, 1)), NewLeader(first_zxid(7)))
    solo.peer.disconnected(0, -1)
    solo.drain()
    assert [type(write) for write in solo.persist()] == [Append]
    assert solo.peer.replica.current_epoch == 0


# ---- Leader: DIFF, TRUNC or SNAP


def opening(last: int, **state: object) -> list[Message]:
    """Return the messages that a leader with this state sends to a follower whose log ends at ``last``."""
    solo = Solo(3, **state)  # type: ignore[arg-type]  # passed through to the constructor
    solo.lead()
    solo.inform(-1, 1)
    solo.persist()
    solo.take(-1)
    # The follower reports epoch 0, so that its zxid does not make the leader step down.
    solo.receive(-1, AckEpoch(last, 0))
    return solo.take(-1)


LOG = [*entries(1, 1, 4), *entries(3, 1, 2)]


def test_diff_when_nothing_is_missing() -> None:
    sent = opening(zxid(3, 2), tail=LOG, accepted_epoch=3, current_epoch=3)
    assert sent == [Diff(zxid(3, 2)), NewLeader(first_zxid(4), CONFIG)]


def test_diff_sends_missing_entries_and_commits_per_epoch() -> None:
    sent = opening(zxid(1, 2), tail=LOG, accepted_epoch=3, current_epoch=3)
    assert sent == [
        Diff(zxid(3, 2)),
        Proposals([*entries(1, 3, 4), *entries(3, 1, 2)]),
        Commits(zxid(1, 3), zxid(1, 4)),
        Commits(zxid(3, 1), zxid(3, 2)),
        NewLeader(first_zxid(4), CONFIG),
    ]


def test_trunc_to_the_last_common_entry_of_the_epoch() -> None:
    sent = opening(zxid(1, 9), tail=LOG, accepted_epoch=3, current_epoch=3)
    assert sent[0] == Trunc(zxid(1, 4))
    assert sent[1] == Proposals(entries(3, 1, 2))


def test_trunc_when_all_of_the_leaders_entries_are_older() -> None:
    sent = opening(zxid(9, 1), tail=LOG, accepted_epoch=9, current_epoch=9)
    assert sent == [Trunc(zxid(3, 2)), NewLeader(first_zxid(10), CONFIG)]


def test_snap_when_common_entry_is_uncertain() -> None:
    sent = opening(zxid(2, 5), tail=LOG, accepted_epoch=3, current_epoch=3)
    assert sent == [
        Snap(0),
        Proposals(LOG),
        Commits(zxid(1, 1), zxid(1, 4)),
        Commits(zxid(3, 1), zxid(3, 2)),
        NewLeader(first_zxid(4), CONFIG),
    ]


def test_snap_when_missing_entries_are_only_in_snapshot() -> None:
    sent = opening(zxid(1, 2), base=zxid(1, 4), tail=entries(3, 1, 2), accepted_epoch=3, current_epoch=3)
    assert sent[0] == Snap(zxid(1, 4))
    assert sent[1] == Proposals(entries(3, 1, 2))


def test_counter_zero_means_initial_history_of_epoch() -> None:
    """An Apache learner that received the state of epoch 3 before that epoch's first proposal."""
    sent = opening(zxid(3, 0), tail=LOG, accepted_epoch=3, current_epoch=3)
    assert sent[:2] == [Diff(zxid(3, 2)), Proposals(entries(3, 1, 2))]
    sent = opening(zxid(5, 0), tail=LOG, accepted_epoch=5, current_epoch=5)
    assert sent[0] == Diff(zxid(3, 2))
    assert opening(0, tail=LOG, accepted_epoch=5, current_epoch=5)[0] == Diff(zxid(3, 2))


@pytest.mark.parametrize("last", [zxid(2, 0), zxid(4, 0)])
def test_snap_when_initial_history_of_epoch_may_differ(last: int) -> None:
    sent = opening(last, tail=LOG, accepted_epoch=5, current_epoch=3)
    assert sent[0] == Snap(0)


def test_snap_for_the_start_of_a_first_epoch_that_the_leader_never_saw() -> None:
    assert opening(zxid(1, 0), tail=entries(3, 1, 2), accepted_epoch=3, current_epoch=3)[0] == Snap(0)


def test_the_leader_commits_its_history_with_the_quorum_that_acknowledged_newleader() -> None:
    solo = Solo(3, tail=LOG, accepted_epoch=3, current_epoch=3)
    solo.lead()
    solo.inform(-1, 1, accepted_epoch=3)
    solo.persist()
    solo.receive(-1, AckEpoch(zxid(3, 2), 3))
    solo.receive(-1, Acks(first_zxid(4), first_zxid(4)))
    assert solo.applied() == [], "its own current epoch is not durable yet"
    assert [type(write) for write in solo.persist()] == [StoreCurrentEpoch]
    assert solo.applied() == [entry.zxid for entry in LOG]
    assert solo.role == RoleChange(State.LEADING, 3, 4, True)
    assert solo.take(-1)[-1] == UpToDate()


def test_the_leaders_own_recovered_log_is_durable_before_it_enters_the_epoch() -> None:
    """Entries that the member received as a follower may still be unsynced when it is elected."""
    solo = Solo(3)
    solo.serve(2, 1, Diff(0))
    solo.receive(-1, Proposals(entries(1, 1, 2)))
    solo.peer.disconnected(0, -1)
    solo.drain()
    solo.lead()
    solo.inform(-2, 1, accepted_epoch=1)
    assert [type(write) for write in solo.persist(1)] == [Append]
    assert [type(write) for write in solo.persist()] == [StoreAcceptedEpoch]
    solo.receive(-2, AckEpoch(zxid(1, 2), 1))
    assert [type(write) for write in solo.persist()] == [StoreCurrentEpoch]


# ---- Learner: unexpected packets and interruptions


@pytest.mark.parametrize(
    "packets",
    [
        [LeaderInfo(8)],
        [Proposals(entries(7, 1, 1))],
        [Commits(0, 0)],
        [Diff(0), Trunc(0)],
        [Diff(0), Activate(0, 3)],
        [Diff(0), NewLeader(first_zxid(8))],
        [Diff(0), UpToDate()],
        [Diff(0), Proposals(entries(7, 1, 1)), NewLeader(first_zxid(7)), UpToDate()],
    ],
    ids=lambda packets: "-".join(type(packet).__name__ for packet in packets),
)
def test_packet_out_of_order_is_a_protocol_error(packets: list[Packet]) -> None:
    solo = learner()
    solo.receive(-1, *packets[:-1])
    with pytest.raises(RemoteProtocolError):
        solo.receive(-1, packets[-1])


@pytest.mark.parametrize("other", [-1, -3])
def test_packets_on_another_link_are_ignored(other: int) -> None:
    solo = Solo(1)
    solo.serve(3, 7, Diff(0), link=-2)
    solo.receive(other, Proposals(entries(7, 1, 1)), Commits(zxid(7, 1), zxid(7, 1)))
    assert (solo.persist(), solo.applied()) == ([], [])


def test_entries_after_a_snapshot_are_committed_in_the_new_history() -> None:
    solo = learner()
    solo.receive(-1, Snap(zxid(6, 1)), Proposals(entries(6, 2, 3)), Commits(zxid(6, 2), zxid(6, 3)))
    solo.receive(-1, NewLeader(first_zxid(7)))
    solo.persist()
    solo.receive(-1, UpToDate())
    assert solo.applied() == [zxid(6, 2), zxid(6, 3)]


@pytest.mark.parametrize("opening", [Diff(0), Snap(zxid(6, 1))], ids=["DIFF", "SNAP"])
def test_log_and_history_agree_after_a_disconnect_with_unwritten_entries(opening: Packet) -> None:
    """The next leader takes the last zxid of the history for the end of the log."""
    solo = learner()
    solo.receive(-1, opening, NewLeader(first_zxid(7)))
    solo.persist()
    solo.peer.receive(-1, Proposals(entries(7, 1, 2)))
    solo.peer.disconnected(solo.now, -1)
    solo.drain()
    assert [write.entries for write in solo.persist() if isinstance(write, Append)] == [entries(7, 1, 2)]
    assert solo.peer.replica.history.last == zxid(7, 2)


def test_disconnect_during_a_snapshot_write_keeps_the_entries_of_that_write() -> None:
    solo = learner()
    solo.receive(-1, Snap(zxid(6, 1)), Proposals(entries(7, 1, 2)), NewLeader(first_zxid(7)))
    solo.receive(-1, Proposals(entries(7, 3, 3)))
    solo.peer.disconnected(solo.now, -1)
    assert solo.peer.replica.history.last == zxid(7, 2)


def test_incomplete_member_stores_the_epoch_again_when_it_has_the_history() -> None:
    solo = learner(tail=entries(7, 1, 1), accepted_epoch=7, current_epoch=7)
    solo.peer.replica.mark_incomplete()
    solo.receive(-1, Diff(zxid(7, 1)), NewLeader(first_zxid(7)))
    assert [type(write) for write in solo.persist()] == [StoreCurrentEpoch]
    assert not solo.peer.replica.incomplete


def test_incomplete_member_does_not_claim_an_epoch_that_it_never_entered() -> None:
    replica = Solo(1, tail=entries(7, 1, 1), accepted_epoch=7, current_epoch=6).peer.replica
    replica.mark_incomplete()
    assert replica.current_epoch == 6
