"""What a follower or observer accepts from its leader, and what it leaves behind."""

import pytest
from tests.servers.unit.consensus.zab.harness import (
    INIT_LIMIT,
    SYNC_LIMIT,
    TICK,
    Solo,
    configuration_of,
    entries,
    entry,
    zxid,
)

from quorate.errors import LocalProtocolError, RemoteProtocolError
from quorate.servers.consensus.zab.history import History
from quorate.servers.consensus.zab.messages import (
    LAST_COUNTER,
    REQUEST,
    AckEpoch,
    Acks,
    Activate,
    Commits,
    Diff,
    FollowerInfo,
    LeaderInfo,
    NewLeader,
    Ping,
    Proposals,
    Service,
    Snap,
    UpToDate,
    ZabEntry,
    first_zxid,
)
from quorate.servers.consensus.zab.replica import Append, Received, StoreCurrentEpoch

NEWLEADER = Acks(first_zxid(2), first_zxid(2))


def synchronising(solo: Solo) -> Solo:
    """Take the member through the discovery of epoch 2 with leader 3, on link -1."""
    solo.follow(3)
    solo.receive(-1, LeaderInfo(2))
    solo.persist()
    solo.sent.clear()
    return solo


def serving() -> Solo:
    solo = Solo(1)
    solo.serve(3, 2, Diff(0))
    solo.sent.clear()
    solo.events.clear()
    return solo


def test_service_messages_pass_in_both_directions() -> None:
    solo, message = serving(), Service(REQUEST, b"data")
    solo.peer.send_to_leader(message)
    solo.peer.send_to_learner(-1, message)
    solo.receive(-1, message)
    assert (solo.sent, solo.events) == ({-1: [message]}, [Received(-1, message)])


def test_packet_of_a_learner_is_a_protocol_error() -> None:
    with pytest.raises(RemoteProtocolError, match="the leader sent FollowerInfo"):
        serving().receive(-1, FollowerInfo(3, 0, False))


def test_end_of_another_link_is_ignored() -> None:
    solo = Solo(1)
    solo.follow(3)
    solo.disconnect(-9)
    solo.receive(-1, LeaderInfo(2))
    solo.disconnect(-9)
    solo.persist()
    assert (solo.take(-1)[-1], solo.peer.reason) == (AckEpoch(0, 0), "started")


@pytest.mark.parametrize("silence", [False, True])
def test_no_acknowledgement_is_sent_after_the_member_has_left_its_leader(silence: bool) -> None:
    solo = serving()
    solo.receive(-1, Proposals([entry(2, 1)]))
    solo.peer.receive(-1, Proposals([entry(2, 2)]))
    if silence:
        solo.tick(SYNC_LIMIT * TICK)
    else:
        solo.disconnect(-1)
    assert len(solo.persist()) == 2
    assert (sorted(solo.sent), solo.disconnects) == ([2, 3], [-1] * silence)


@pytest.mark.parametrize(
    ("synced", "limit", "name"), [(False, INIT_LIMIT, "initLimit"), (True, SYNC_LIMIT, "syncLimit")]
)
def test_leader_may_be_silent_for_longer_during_the_synchronisation(synced: bool, limit: int, name: str) -> None:
    solo = serving() if synced else synchronising(Solo(1))
    solo.receive(-1, Ping(0))
    assert solo.peer.deadline() == limit * TICK
    solo.tick(limit * TICK)
    assert solo.peer.reason.startswith(f"no message from the leader in {name}")


@pytest.mark.parametrize("observer", [False, True])
def test_only_a_follower_acknowledges_the_proposals_after_a_snapshot(observer: bool) -> None:
    solo = synchronising(Solo(4, observers=(4,)) if observer else Solo(1))
    solo.receive(-1, Snap(zxid(2, 5), "state"), Proposals([entry(2, 6)]), NewLeader(first_zxid(2)))
    solo.persist()
    assert solo.take(-1) == [NEWLEADER, *([] if observer else [Acks(zxid(2, 6), zxid(2, 6))])]


def test_proposal_after_newleader_is_logged_after_the_epoch_and_acknowledged() -> None:
    solo = synchronising(Solo(1))
    solo.receive(-1, Diff(0), Proposals([entry(1, 1)]), NewLeader(first_zxid(2)), Proposals([entry(2, 1)]))
    assert [type(write) for write in solo.persist()] == [Append, StoreCurrentEpoch, Append]
    assert solo.take(-1) == [NEWLEADER, Acks(zxid(2, 1), zxid(2, 1))]


def test_counter_does_not_overflow_into_the_next_epoch() -> None:
    last, overflow = zxid(1, LAST_COUNTER), ZabEntry(first_zxid(2), b"")
    with pytest.raises(RemoteProtocolError, match="proposal 0x200000000 does not follow"):
        synchronising(Solo(1, base=last)).receive(-1, Diff(last), Proposals([overflow]))
    with pytest.raises(LocalProtocolError):
        History(last, [], 1).append(overflow)


def test_repeated_commit_changes_nothing() -> None:
    solo = serving()
    solo.receive(-1, Proposals(entries(2, 1, 3)), Commits(zxid(2, 1), zxid(2, 2)), Commits(zxid(2, 1), zxid(2, 1)))
    assert (solo.applied(), solo.peer.replica.history.committed) == ([zxid(2, 1), zxid(2, 2)], zxid(2, 2))


def test_static_member_keeps_its_configuration_whatever_the_leader_sends() -> None:
    solo = synchronising(Solo(1))
    reconfig, other = entry(2, 1), configuration_of((1, 3), version=zxid(2, 1))
    reconfig.config = other.text
    solo.receive(-1, Diff(0), NewLeader(first_zxid(2), other.text))
    solo.persist()
    solo.receive(-1, UpToDate(), Proposals([reconfig]), Activate(reconfig.zxid, 3))
    assert [type(write) for write in solo.persist()] == [Append]
    assert (solo.peer.replica.active.voters, solo.peer.following) == ((1, 2, 3), True)


def test_epoch_is_stored_once_and_ends_the_abstention_of_an_incomplete_member() -> None:
    replica = Solo(1, tail=[entry(2, 1)], accepted_epoch=2, current_epoch=2).peer.replica
    replica.mark_incomplete()
    for _ in range(2):
        replica.outbox.persisted(replica.enter_epoch(2))
    assert (replica.writes, replica.incomplete) == ([StoreCurrentEpoch(2, 1)], False)
