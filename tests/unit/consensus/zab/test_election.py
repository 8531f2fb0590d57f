"""The rules of fast leader election."""

import pytest
from tests.unit.consensus.zab.harness import Ensemble, Solo, entries, zxid

from quorate.common.environment import MILLISECOND
from quorate.consensus.zab.election import FINALIZE_WAIT, NO_VOTE, RESEND_MIN
from quorate.consensus.zab.messages import Notification, State, Vote

SECOND = 1000 * MILLISECOND


def notified(solo: Solo, channel: int) -> list[Notification]:
    return [message for message in solo.take(channel) if isinstance(message, Notification)]


# ---- Vote order


@pytest.mark.parametrize(
    ("worse", "better"),
    [
        (Vote(9, zxid(5, 9), 1), Vote(1, zxid(1, 1), 2)),
        (Vote(9, zxid(1, 1), 2), Vote(1, zxid(1, 2), 2)),
        (Vote(1, zxid(1, 2), 2), Vote(2, zxid(1, 2), 2)),
    ],
    ids=["epoch before zxid", "zxid before sid", "sid last"],
)
def test_votes_are_ordered_by_epoch_zxid_sid(worse: Vote, better: Vote) -> None:
    assert worse.order() < better.order()


def test_better_vote_is_adopted_and_broadcast() -> None:
    solo = Solo(1, voters=(1, 2, 3, 4, 5))
    solo.sent.clear()
    better = Vote(3, zxid(1, 1), 1)
    solo.look(3, better)
    for sid in (2, 3, 4, 5):
        assert [message.vote for message in notified(solo, sid)] == [better]
    solo.look(2, Vote(2, 0, 0))
    assert solo.peer.election.vote == better


def test_the_member_with_the_most_recent_history_is_elected() -> None:
    ensemble = Ensemble()
    for sid, count in ((1, 5), (2, 7), (3, 6)):
        ensemble.stores[sid].log = entries(1, 1, count)
        ensemble.stores[sid].accepted_epoch = ensemble.stores[sid].current_epoch = 1
    ensemble.start(1, 2, 3)
    ensemble.wait(SECOND)
    assert ensemble.leader().sid == 2
    assert ensemble.members[1].applied == ensemble.members[3].applied == [zxid(1, n) for n in range(1, 8)]


# ---- Rounds


def test_newer_round_is_joined_with_better_of_received_and_own_vote() -> None:
    solo = Solo(2)
    solo.peer.reachable(0, frozenset({1, 3}))
    solo.look(3, Vote(3, zxid(1, 1), 1))
    assert solo.peer.election.vote.leader == 3
    solo.sent.clear()
    solo.look(1, Vote(1, 0, 0), round=7)
    # The vote adopted in the old round is discarded with that round.
    assert solo.peer.election.round == 7
    assert solo.peer.election.vote == Vote(2, 0, 0)
    assert [(message.round, message.vote.leader) for message in notified(solo, 1)] == [(7, 2)]


def test_older_round_gets_reply_but_is_not_counted() -> None:
    solo = Solo(2)
    solo.look(3, Vote(3, 0, 0), round=5)
    solo.sent.clear()
    solo.look(1, Vote(3, 0, 0), round=4)
    assert [message.round for message in notified(solo, 1)] == [5]
    assert notified(solo, 3) == []


def test_worse_vote_in_same_round_gets_reply() -> None:
    """The sender was following when it received this member's vote and dropped it. It would wait for the next
    resend.
    """
    solo = Solo(2)
    solo.peer.reachable(0, frozenset({1, 3}))
    solo.drain()
    solo.sent.clear()
    for _ in range(2):
        solo.look(1, Vote(1, 0, 0))
        assert [message.vote for message in notified(solo, 1)] == [Vote(2, 0, 0)]
    assert notified(solo, 3) == []


def test_equal_vote_in_same_round_gets_one_reply() -> None:
    solo = Solo(2, voters=(1, 2, 3, 4, 5))
    solo.sent.clear()
    solo.look(1, Vote(2, 0, 0))
    assert len(notified(solo, 1)) == 1
    solo.look(1, Vote(2, 0, 0))
    assert notified(solo, 1) == []


def test_vote_without_history_or_for_unknown_member_is_ignored() -> None:
    solo = Solo(2)
    solo.look(3, Vote(3, -1, 9))
    solo.look(3, Vote(8, zxid(9, 9), 9))
    assert solo.peer.election.vote == Vote(2, 0, 0)


def test_votes_are_resent_while_idle() -> None:
    solo = Solo(1)
    solo.sent.clear()
    solo.tick(RESEND_MIN - 1)
    assert notified(solo, 2) == []
    solo.tick(1)
    assert len(notified(solo, 2)) == len(notified(solo, 3)) == 1
    solo.tick(2 * RESEND_MIN - 1)
    assert notified(solo, 2) == []


def test_vote_is_sent_to_newly_reachable_member() -> None:
    solo = Solo(1)
    solo.sent.clear()
    solo.peer.reachable(0, frozenset({3}))
    solo.drain()
    assert len(notified(solo, 3)) == 1
    assert notified(solo, 2) == []


# ---- Ending an election


def test_election_ends_when_all_reachable_members_voted() -> None:
    solo = Solo(2)
    solo.peer.reachable(0, frozenset({1}))
    solo.look(1, Vote(2, 0, 0))
    assert solo.role.state == State.LEADING


def test_election_waits_for_vote_of_reachable_member() -> None:
    solo = Solo(2)
    solo.peer.reachable(0, frozenset({1, 3}))
    solo.look(1, Vote(2, 0, 0))
    assert solo.role.state == State.LOOKING
    solo.tick(FINALIZE_WAIT // 2)
    solo.look(3, Vote(3, 0, 0))
    assert (solo.role.state, solo.role.leader) == (State.FOLLOWING, 3)


def test_election_ends_after_finalize_wait() -> None:
    solo = Solo(2)
    solo.peer.reachable(0, frozenset({1, 3}))
    solo.look(1, Vote(2, 0, 0))
    solo.tick(FINALIZE_WAIT - 1)
    assert solo.role.state == State.LOOKING
    solo.tick(1)
    assert solo.role.state == State.LEADING


def test_election_ends_when_silent_member_becomes_unreachable() -> None:
    solo = Solo(2)
    solo.peer.reachable(0, frozenset({1, 3}))
    solo.look(1, Vote(2, 0, 0))
    solo.peer.reachable(0, frozenset({1}))
    solo.drain()
    assert solo.role.state == State.LEADING


def test_minority_elects_no_leader() -> None:
    solo = Solo(5, voters=(1, 2, 3, 4, 5))
    solo.peer.reachable(0, frozenset({1}))
    solo.look(1, Vote(5, 0, 0))
    solo.tick(60 * SECOND)
    assert solo.role.state == State.LOOKING


# ---- Members that lead or follow


def test_leader_replies_only_to_looking_members() -> None:
    solo = Solo(3)
    solo.lead()
    solo.sent.clear()
    solo.look(1, Vote(1, 0, 0), round=1)
    (response,) = notified(solo, 1)
    assert (response.state, response.vote.leader) == (State.LEADING, 3)
    solo.receive(1, Notification(State.FOLLOWING, Vote(3, 0, 0), 1))
    assert notified(solo, 1) == []


def test_member_joins_leader_when_it_completes_the_quorum() -> None:
    solo = Solo(1, voters=(1, 2, 3, 4, 5))
    vote = Vote(5, 0, 4)
    solo.receive(5, Notification(State.LEADING, vote, 9))
    assert solo.role.state == State.LOOKING
    solo.receive(4, Notification(State.FOLLOWING, Vote(5, 77, 4), 8))
    assert (solo.role.state, solo.role.leader) == (State.FOLLOWING, 5)


def test_member_joins_leader_that_needs_only_its_vote() -> None:
    """Otherwise the leader would wait for initLimit while this member waits for the leader."""
    solo = Solo(1)
    solo.receive(3, Notification(State.LEADING, Vote(3, 0, 0), 9))
    assert (solo.role.state, solo.role.leader) == (State.FOLLOWING, 3)


def test_leader_is_joined_only_after_its_own_notification() -> None:
    solo = Solo(1, voters=(1, 2, 3, 4, 5))
    for sid in (2, 3, 4):
        solo.receive(sid, Notification(State.FOLLOWING, Vote(5, 0, 4), 9))
    assert solo.role.state == State.LOOKING
    solo.receive(5, Notification(State.LEADING, Vote(5, 0, 4), 9))
    assert (solo.role.state, solo.role.leader) == (State.FOLLOWING, 5)


def test_former_leader_ignores_votes_from_earlier_round() -> None:
    solo = Solo(3)
    solo.receive(1, Notification(State.FOLLOWING, Vote(3, 0, 4), 9))
    solo.receive(2, Notification(State.FOLLOWING, Vote(3, 0, 4), 9))
    assert solo.role.state == State.LOOKING


def test_established_members_report_same_vote() -> None:
    ensemble = Ensemble()
    ensemble.start(1, 2, 3)
    ensemble.wait(SECOND)
    votes = {(m.peer.election.vote.leader, m.peer.election.vote.epoch) for m in ensemble.members.values()}
    assert votes == {(3, 1)}


def test_a_member_joins_an_established_ensemble_without_disturbing_it() -> None:
    ensemble = Ensemble()
    ensemble.start(1, 2)
    ensemble.wait(SECOND)
    assert ensemble.leader().sid == 2
    ensemble.start(3)
    ensemble.wait(SECOND)
    assert ensemble.established(1, 2, 3)
    assert ensemble.leader().sid == 2
    assert ensemble.leader().role.epoch == 1


def test_observer_casts_no_vote_and_finds_leader() -> None:
    ensemble = Ensemble(observers=(4,))
    ensemble.start(4)
    ensemble.wait(SECOND)
    assert {m.vote.leader for m in ensemble.members[4].sent if isinstance(m, Notification)} <= {NO_VOTE}
    ensemble.start(1, 2, 3)
    ensemble.wait(SECOND)
    assert ensemble.members[4].role.state == State.OBSERVING
    assert ensemble.established(1, 2, 3, 4)


def test_observer_does_not_count_toward_quorum() -> None:
    ensemble = Ensemble(observers=(4,))
    ensemble.start(1, 4)
    ensemble.wait(10 * SECOND)
    assert ensemble.members[1].role.state == State.LOOKING
    assert ensemble.members[4].role.state == State.LOOKING


# ---- A member that lost part of its history


def after_a_loss(*lengths: int, damaged: int) -> Ensemble:
    """Return an ensemble whose members have logs of these lengths in epoch 1. Member ``damaged`` lost entries."""
    ensemble = Ensemble(range(1, len(lengths) + 1))
    for sid, length in enumerate(lengths, 1):
        ensemble.stores[sid].log = entries(1, 1, length)
        ensemble.stores[sid].accepted_epoch = ensemble.stores[sid].current_epoch = 1
    ensemble.stores[damaged].incomplete = True
    return ensemble


def looking(ensemble: Ensemble) -> bool:
    return all(member.role.state == State.LOOKING for member in ensemble.members.values())


@pytest.mark.parametrize("left", [2, 5, 6], ids=["less than the lagging member", "as much", "more"])
def test_an_incomplete_member_forms_no_quorum_with_one_that_lags(left: int) -> None:
    ensemble = after_a_loss(7, 5, left, damaged=3)
    ensemble.start(3, 2)
    ensemble.wait(10 * SECOND)
    assert looking(ensemble)
    ensemble.start(1)
    ensemble.wait(5 * SECOND)
    for member in ensemble.members.values():
        assert member.applied == [zxid(1, n) for n in range(1, 8)]
    # The member is repaired and votes again.
    ensemble.crash(1)
    ensemble.wait(5 * SECOND)
    assert ensemble.leader().sid == 3


def test_an_abstention_has_an_old_round_until_the_voter_has_replied() -> None:
    """A LOOKING Apache server replies only to an older round, and always does."""
    solo = Solo(1, voters=(1, 2, 3))
    election = solo.peer.election
    election.incomplete = True
    election.start_round(0, 0, 0)
    solo.look(2, Vote(2, zxid(1, 1), 1))
    solo.sent.clear()
    election.tick(RESEND_MIN)
    solo.look(4, Vote(NO_VOTE, NO_VOTE, NO_VOTE))
    assert [notified(solo, sid)[-1].round for sid in (2, 3, 4)] == [election.round, 0, election.round]


def test_an_abstaining_member_prompts_a_new_round_that_only_apache_enters() -> None:
    """Apache dials its peers again only in a new round, or after a silence that our resends prevent."""
    solo = Solo(1, voters=(1, 2, 3))
    election = solo.peer.election
    election.incomplete = True
    election.start_round(0, 0, 0)
    while election.deadline() < 25 * SECOND:
        election.tick(election.deadline())
    solo.tick(0)
    prompts = [message for message in notified(solo, 2) if message.round > election.round]
    assert [prompt.vote for prompt in prompts] == [Vote(2, -2, 0)] * 2
    voter = Solo(2, voters=(1, 2, 3))
    before = voter.peer.election.state_summary(0)
    voter.receive(1, prompts[0])
    assert voter.peer.election.state_summary(0) == before


def test_an_incomplete_member_does_not_lead_by_an_epoch_whose_history_it_lost() -> None:
    ensemble = after_a_loss(7, 3, damaged=2)
    ensemble.stores[2].accepted_epoch = ensemble.stores[2].current_epoch = 2
    ensemble.start(1, 2)
    ensemble.wait(5 * SECOND)
    assert ensemble.leader().sid == 1
    assert ensemble.members[2].applied == [zxid(1, n) for n in range(1, 8)]


def test_an_incomplete_member_joins_a_leader_that_has_a_quorum_without_it() -> None:
    ensemble = after_a_loss(7, 5, 5, 7, 2, damaged=5)
    ensemble.start(5, 2, 3)
    ensemble.wait(10 * SECOND)
    assert looking(ensemble)
    ensemble.start(1)
    ensemble.wait(5 * SECOND)
    assert ensemble.members[5].applied == [zxid(1, n) for n in range(1, 8)]


def test_members_that_are_all_incomplete_elect_the_longest_history_when_all_run() -> None:
    ensemble = after_a_loss(7, 5, 6, damaged=1)
    ensemble.stores[2].incomplete = ensemble.stores[3].incomplete = True
    ensemble.start(2, 3)
    ensemble.wait(10 * SECOND)
    assert looking(ensemble)
    ensemble.start(1)
    ensemble.wait(5 * SECOND)
    assert ensemble.leader().sid == 1


def test_incomplete_members_with_a_later_epoch_outrank_an_outdated_one() -> None:
    ensemble = after_a_loss(3, 3, 3, damaged=1)
    for sid in (1, 2):
        store = ensemble.stores[sid]
        store.log += entries(2, 1, 5)
        store.accepted_epoch = store.current_epoch = 2
        store.incomplete = True
    ensemble.start(1, 2, 3)
    ensemble.wait(5 * SECOND)
    assert ensemble.members[3].applied[-1] == zxid(2, 5)


def test_elected_member_that_refuses_connections_is_given_up() -> None:
    """An Apache member that has moved on to a better vote stays connected, but never opens its quorum port."""
    solo = Solo(1, voters=(1, 2, 3))
    solo.peer.reachable(0, frozenset([2]))
    solo.receive(2, Notification(State.LOOKING, Vote(2, zxid(1, 1), 1), 1))
    assert solo.role.state == State.FOLLOWING
    assert 3 * SECOND < solo.refuse_dials() < 5 * SECOND, "a leader needs time to open its port"
    assert solo.peer.reason == "the elected member does not accept connections"


def test_a_newer_round_from_a_member_without_a_vote_is_answered_at_the_next_resend() -> None:
    """Apache replies to every vote of an older round, so an immediate reply would start a busy loop."""
    solo = Solo(1, voters=(1, 2, 3))
    solo.receive(4, Notification(State.LOOKING, Vote(4, 0, 0), 5))
    assert not notified(solo, 4)
    solo.tick(RESEND_MIN)
    assert [message.state for message in notified(solo, 4)] == [State.LOOKING]
    solo.tick(10 * SECOND)
    assert not notified(solo, 4)


def test_a_deferred_reply_is_sent_when_the_election_ends() -> None:
    solo = Solo(1, voters=(1, 2, 3))
    solo.receive(4, Notification(State.LOOKING, Vote(4, 0, 0), 5))
    solo.receive(2, Notification(State.LEADING, Vote(2, 0, 0), 1))
    assert [(message.state, message.vote.leader) for message in notified(solo, 4)] == [(State.FOLLOWING, 2)]


@pytest.mark.parametrize("succeeds", [True, False])
def test_the_result_of_an_abandoned_dial_is_not_taken_for_that_of_the_next(succeeds: bool) -> None:
    """The links learn of the next dial only at the drain."""
    solo = Solo(1, voters=(1, 2, 3))
    solo.receive(3, Notification(State.LEADING, Vote(3, 0, 0), 1))
    solo.receive(3, Notification(State.LOOKING, Vote(3, 0, 0), 2))
    solo.peer.receive(2, Notification(State.LEADING, Vote(2, 0, 0), 2))
    if succeeds:
        solo.peer.connected(solo.now, -1)
    else:
        solo.peer.dial_failed(solo.now)
    solo.drain()
    assert (solo.dialled, solo.peer.dialling) == ([3, 2], True)
    assert solo.disconnects == ([-1] if succeeds else [])


def abstaining() -> Solo:
    """Return member 1 of three, which has lost its history."""
    solo = Solo(1)
    solo.peer.replica.mark_incomplete()
    solo.peer.start(solo.now)
    solo.peer.reachable(solo.now, frozenset({2}))
    return solo


def test_an_incomplete_member_does_not_complete_the_quorum_of_a_leader() -> None:
    solo = abstaining()
    solo.receive(2, Notification(State.LEADING, Vote(2, 0, 0), 7))
    assert solo.dialled == []


def test_an_incomplete_member_does_not_resume_its_former_leadership() -> None:
    solo = abstaining()
    for sid in (2, 3):
        solo.receive(sid, Notification(State.FOLLOWING, Vote(1, zxid(1, 5), 1), solo.peer.election.round))
    assert solo.peer.leader is None


def test_an_incomplete_member_supports_the_best_of_all_votes() -> None:
    solo, best = abstaining(), Vote(3, zxid(1, 5), 1)
    solo.look(3, best)
    solo.look(2, Vote(2, zxid(1, 4), 1))
    assert solo.peer.election.vote == best
