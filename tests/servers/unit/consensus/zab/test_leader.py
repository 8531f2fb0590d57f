"""What a leader counts, whom it drops, and when it steps down."""

import pytest
from tests.servers.unit.consensus.zab.harness import INIT_LIMIT, SYNC_LIMIT, TICK, Solo, zxid

from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.zab.messages import (
    REQUEST,
    AckEpoch,
    Acks,
    Diff,
    LeaderInfo,
    NewLeader,
    Notification,
    Ping,
    Proposals,
    Service,
    State,
    Vote,
    first_zxid,
)
from quorate.servers.consensus.zab.replica import LearnerLost, StoreAcceptedEpoch, Touched

FIVE = (1, 2, 3, 4, 5)
NEWLEADER = Acks(first_zxid(1), first_zxid(1))


def proposing(*learners: int, voters: tuple[int, ...] = (1, 2, 3)) -> Solo:
    """Return leader 3, which has the FOLLOWERINFO of the learners. Each has its negated sid as its link."""
    solo = Solo(3, voters)
    solo.lead()
    for sid in learners:
        solo.inform(-sid, sid)
    solo.persist()
    return solo


def established() -> Solo:
    solo = Solo(3)
    solo.establish()
    solo.sent.clear()
    solo.events.clear()
    return solo


def test_accepted_epoch_of_a_learner_that_has_left_does_not_count() -> None:
    solo = proposing(1, voters=FIVE)
    solo.disconnect(-1)
    solo.inform(-2, 2)
    assert not solo.writes


def test_unlisted_member_has_no_say_in_the_epoch() -> None:
    solo = proposing()
    solo.inform(-9, 9, accepted_epoch=50)
    solo.inform(-1, 1)
    assert [write.epoch for write in solo.persist() if isinstance(write, StoreAcceptedEpoch)] == [1]


def test_replaced_link_gets_nothing_and_its_packets_are_ignored() -> None:
    solo = proposing()
    solo.inform(-1, 1)
    solo.inform(-2, 1)
    solo.persist()
    solo.receive(-1, AckEpoch(0, 0))
    assert (solo.take(-1), solo.take(-2), solo.writes) == ([], [LeaderInfo(1)], [])


def test_service_hears_only_of_identified_learners_and_of_touched_sessions() -> None:
    solo = established()
    solo.peer.accepted(solo.now, -2)
    solo.disconnect(-2)
    solo.receive(-1, Ping(0, b""), Ping(0, b"sessions"))
    assert solo.take_events() == [Touched(-1, b"sessions")]
    solo.inform(-3, 2, accepted_epoch=9)
    assert solo.events[:2] == [LearnerLost(-1), LearnerLost(-3)]
    assert (solo.peer.leader, solo.writes) == (None, [])


def test_observer_with_a_newer_epoch_does_not_depose_the_leader_of_a_static_ensemble() -> None:
    solo = established()
    solo.inform(-9, 9, accepted_epoch=9, observer=True)
    assert (solo.peer.leading, solo.take(-9)) == (True, [LeaderInfo(1)])


def test_learner_is_neither_served_nor_pinged_before_the_epoch_is_established() -> None:
    solo = proposing(1)
    solo.receive(-1, AckEpoch(0, 0), Acks(zxid(0, 1), zxid(0, 1)), NEWLEADER)
    solo.sent.clear()
    solo.tick(TICK)
    assert not solo.sent
    with pytest.raises(RemoteProtocolError, match="before it is in sync"):
        solo.receive(-1, Service(REQUEST, b""))


def test_second_ackepoch_is_a_protocol_error() -> None:
    solo = proposing(1, 2, voters=FIVE)
    with pytest.raises(RemoteProtocolError, match="ACKEPOCH of learner 1 out of order"):
        solo.receive(-1, AckEpoch(0, 0), AckEpoch(0, 0))


def test_late_voter_that_has_not_accepted_the_epoch_can_still_complete_the_quorum() -> None:
    solo = proposing(1, 2)
    solo.disconnect(-1)
    solo.reach(2)
    assert solo.peer.leader is not None
    solo.reach()
    solo.disconnect(-2)
    assert solo.peer.reason == "too few voters still support this leader"


def test_voter_that_reconnects_after_its_ackepoch_still_supports_the_leader() -> None:
    solo = proposing(1, 2, voters=FIVE)
    solo.receive(-1, AckEpoch(0, 0))
    solo.reach(1, 2)
    solo.inform(-7, 1, accepted_epoch=1)
    assert solo.peer.leader is not None


@pytest.mark.parametrize("early", [False, True])
def test_voter_that_had_accepted_the_epoch_counts_for_newleader(early: bool) -> None:
    solo = proposing(1)
    if not early:
        solo.receive(-1, AckEpoch(0, 0))
    solo.inform(-2, 2, accepted_epoch=1)
    if early:
        solo.receive(-1, AckEpoch(0, 0))
    solo.disconnect(-1)
    solo.reach(2)
    solo.persist()
    solo.receive(-2, AckEpoch(0, -1), NEWLEADER)
    assert solo.peer.leading


def test_joining_follower_gets_a_proposal_of_the_same_drain_once() -> None:
    solo = established()
    solo.inform(-2, 2)
    solo.peer.propose(b"1.1")
    solo.receive(-2, AckEpoch(0, 0))
    assert [type(message) for message in solo.take(-2)] == [LeaderInfo, Diff, Proposals, NewLeader]


def test_nothing_is_sent_to_a_learner_that_has_left() -> None:
    solo = established()
    for link in (-1, -2):
        solo.peer.sync(link, "key")
        solo.peer.send_to_learner(link, Service(REQUEST, b""))
    solo.drain()
    assert {link: len(messages) for link, messages in solo.sent.items()} == {-1: 2}


def test_synchronising_learner_has_init_limit_and_gets_no_ping() -> None:
    solo = established()
    solo.inform(-2, 2)
    solo.receive(-2, AckEpoch(0, 0))
    solo.sent.clear()
    for _ in range(4 * INIT_LIMIT):
        solo.tick(TICK // 4)
        solo.receive(-1, Ping(0, b""))
        assert solo.peer.deadline() > solo.now
    assert (len(solo.take(-1)), solo.sent, solo.disconnects) == (2 * INIT_LIMIT, {}, [])
    solo.tick(TICK // 2)
    assert (solo.disconnects, solo.peer.leading) == ([-2], True)


def test_silent_follower_does_not_count_between_two_pings() -> None:
    solo = established()
    solo.tick(SYNC_LIMIT * TICK - 1)
    assert (solo.peer.leading, solo.peer.deadline()) == (True, SYNC_LIMIT * TICK)
    solo.tick(2)
    assert solo.peer.reason == "the members in sync (3) are not a quorum"


@pytest.mark.parametrize(
    ("learners", "limit", "name"), [((), SYNC_LIMIT, "within syncLimit"), ((1,), INIT_LIMIT, "within initLimit")]
)
def test_leader_without_a_quorum_wakes_up_at_its_limit(learners: tuple[int, ...], limit: int, name: str) -> None:
    solo = proposing(*learners)
    solo.tick(limit * TICK - 1)
    assert solo.peer.deadline() == limit * TICK
    solo.tick(1)
    assert solo.peer.reason.endswith(name)


def test_held_proposals_wait_for_a_later_drain() -> None:
    assert Solo(3).peer.open_writes() == proposing(1).peer.open_writes() == (0, 0)
    solo = established()
    solo.peer.propose(b"a")
    solo.drain()
    for payload in (b"b", b"c"):
        solo.peer.propose(payload)
    assert (solo.peer.drain(hold=True).writes, solo.peer.open_writes()) == ([], (2, 1))
    solo.drain()
    assert solo.peer.open_writes() == (0, 3)


@pytest.mark.parametrize("state", [State.LOOKING, State.FOLLOWING])
def test_voter_that_returns_to_the_leader_supports_it_again(state: int) -> None:
    solo = proposing()
    solo.look(1, Vote(1, 0, 0))
    solo.receive(1, Notification(state, solo.peer.election.vote, 1 if state == State.LOOKING else 2))
    solo.reach(1)
    assert solo.peer.leader is not None


def test_defection_from_an_earlier_leadership_does_not_count() -> None:
    solo = proposing()
    for sid in (1, 2):
        solo.look(sid, Vote(sid, 0, 0))
    assert solo.peer.leader is None
    solo.lead()
    solo.reach(1)
    assert solo.peer.leader is not None
