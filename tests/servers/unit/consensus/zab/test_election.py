"""The rules of fast leader election."""

from collections.abc import Callable

import pytest
from tests.servers.unit.consensus.zab.harness import (
    INIT_LIMIT,
    SYNC_LIMIT,
    TICK,
    Ensemble,
    Solo,
    configuration_of,
    entries,
    zxid,
)

from quorate.common.time_units import SECOND
from quorate.servers.consensus.contract import NEVER
from quorate.servers.consensus.zab.configuration import parse
from quorate.servers.consensus.zab.election import NO_VOTE
from quorate.servers.consensus.zab.messages import Notification, State, Vote
from quorate.servers.consensus.zab.replica import ZabSettings
from quorate.servers.consensus.zab.timings import FINALIZE_WAIT, PROMPT_INTERVAL, RESEND_MIN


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
    before = voter.peer.election.round, voter.peer.election.vote
    voter.receive(1, prompts[0])
    assert (voter.peer.election.round, voter.peer.election.vote) == before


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


# ---- Whose votes count


FIVE = (1, 2, 3, 4, 5)
OF_FIVE = Vote(5, 7, 2)


@pytest.mark.parametrize(
    ("fourth", "fifth", "round_", "joins"),
    [
        (Notification(State.FOLLOWING, Vote(5, 6, 2), 8), State.LEADING, 9, True),
        (Notification(State.FOLLOWING, Vote(3, 7, 2), 9), State.LEADING, 9, False),
        (Notification(State.FOLLOWING, Vote(5, 7, 1), 9), State.LEADING, 9, False),
        (Notification(State.FOLLOWING, Vote(5, 7, 1), 9, version=0), State.LEADING, 9, True),
        (Notification(State.FOLLOWING, Vote(3, 7, 2), 9, version=0), State.LEADING, 9, False),
        (Notification(State.OBSERVING, OF_FIVE, 9), State.LEADING, 9, False),
        (Notification(State.FOLLOWING, OF_FIVE, 9), State.FOLLOWING, 9, False),
        (Notification(State.LOOKING, OF_FIVE, 1), State.LEADING, 1, True),
        (Notification(State.LOOKING, Vote(5, 6, 2), 1), State.LEADING, 1, False),
        (Notification(State.LOOKING, OF_FIVE, 1), State.LEADING, 9, False),
    ],
)
def test_leader_is_joined_only_with_a_quorum_of_votes_that_agree(
    fourth: Notification, fifth: int, round_: int, joins: bool
) -> None:
    solo = Solo(1, FIVE)
    solo.receive(4, fourth)
    solo.receive(5, Notification(fifth, OF_FIVE, round_))
    assert (solo.dialled, solo.peer.election.round) == (([5], round_) if joins else ([], 1))


@pytest.mark.parametrize("round_", [1, 9])
def test_next_election_does_not_count_the_votes_for_the_former_leader(round_: int) -> None:
    solo = Solo(1, FIVE)
    solo.receive(4, Notification(State.FOLLOWING, OF_FIVE, round_))
    solo.receive(5, Notification(State.LEADING, OF_FIVE, round_))
    solo.refuse_dials()
    solo.receive(3, Notification(State.FOLLOWING, OF_FIVE, round_ + 1))
    assert solo.peer.learner is None


def test_member_resumes_its_leadership_in_the_same_round() -> None:
    solo = Solo(3)
    solo.reach(1, 2)
    solo.receive(1, Notification(State.FOLLOWING, Vote(3, 0, 0), 1))
    assert solo.peer.leader is not None


def test_votes_of_an_older_round_count_neither_for_the_result_nor_as_heard() -> None:
    solo = Solo(3)
    solo.reach(1, 2)
    solo.look(2, Vote(2, 0, 0))
    solo.look(1, Vote(3, 0, 0), 2)
    solo.sent.clear()
    solo.look(2, Vote(2, 9, 9))
    assert solo.peer.election.waiting
    assert [(each.vote, each.round) for each in solo.take(2) if isinstance(each, Notification)] == [(Vote(3, 0, 0), 2)]


@pytest.mark.parametrize(
    ("second", "leaders"),
    [(Vote(3, 0, 0), [3, 3]), (Vote(2, 5, 0), [-1, 2]), (Vote(1, 0, 0), [-1, -1])],
    ids=["repeated", "better", "withdrawn"],
)
def test_finalize_wait_belongs_to_one_vote_and_its_quorum(second: Vote, leaders: list[int]) -> None:
    solo = Solo(3)
    solo.reach(1, 2)
    solo.look(1, Vote(3, 0, 0))
    solo.tick(FINALIZE_WAIT // 2)
    solo.look(1, second)
    for leader in leaders:
        solo.tick(FINALIZE_WAIT // 2)
        assert solo.role.leader == leader


@pytest.mark.parametrize("late", [False, True])
def test_only_the_first_election_waits_for_links_that_may_still_open(late: bool) -> None:
    solo = Solo(1)
    solo.peer.election.awaits_all_until = 1 if late else 100 * TICK
    solo.tick(1)
    solo.look(3, Vote(3, 0, 0))
    assert solo.peer.election.waiting != late
    solo.tick(FINALIZE_WAIT)
    solo.refuse_dials()
    solo.look(3, Vote(3, 0, 0), 2)
    assert solo.peer.learner is not None


def test_resend_interval_starts_again_with_each_vote_and_each_round() -> None:
    solo = Solo(1, FIVE)
    assert sorted(solo.sent) == [2, 3, 4, 5]
    starts: list[Callable[[], object]] = [lambda: solo.look(5, OF_FIVE), lambda: solo.peer.start(solo.now)]
    for start in starts:
        for _ in range(3):
            solo.tick(solo.peer.deadline() - solo.now)
        start()
        assert solo.peer.deadline() == solo.now + RESEND_MIN
        solo.tick(RESEND_MIN)
        assert solo.peer.deadline() == solo.now + 2 * RESEND_MIN


def test_settled_member_sends_no_vote_unasked() -> None:
    solo = Solo(1)
    solo.follow(3)
    solo.sent.clear()
    solo.reach(2, 3)
    solo.peer.election.tick(TICK)
    solo.drain()
    assert (solo.sent, solo.peer.election.deadline()) == ({}, NEVER)


def test_member_without_a_vote_gets_one_reply_while_it_is_looking_and_changes_no_vote() -> None:
    solo = Solo(1, observers=(4,))
    for state in (State.OBSERVING, State.LOOKING):
        solo.receive(4, Notification(state, Vote(2, 9, 9), 1))
    assert (len(solo.take(4)), solo.peer.election.vote) == (1, Vote(1, 0, 0))


def test_observer_corrects_no_voter() -> None:
    solo = Solo(4, observers=(4,))
    solo.sent.clear()
    solo.look(1, Vote(1, 0, 0), 0)
    assert (solo.sent, solo.peer.election.round) == ({}, 1)


def weighted(sid: int, weights: str, epoch: int = 1, incomplete: bool = False) -> Solo:
    """Return a member of participants 1 to 3 and observer 4."""
    text = "\n".join([*configuration_of((1, 2, 3), (4,)).lines(), "group.1=1:2:3", weights])
    given = ZabSettings(sid, parse(text.encode()), TICK, INIT_LIMIT, SYNC_LIMIT)
    solo = Solo(sid, accepted_epoch=epoch, current_epoch=epoch, given=given)
    if incomplete:
        solo.peer.replica.mark_incomplete()
        solo.peer.start(0)
    return solo


@pytest.mark.parametrize(
    ("sid", "weights", "incomplete", "prompted"),
    [
        (1, "", False, []),
        (4, "", False, []),
        (4, "", True, []),
        (1, "weight.1=0", False, [2, 3]),
        (1, "", True, [2, 3]),
    ],
)
def test_only_a_participant_that_casts_no_vote_prompts_the_voters(
    sid: int, weights: str, incomplete: bool, prompted: list[int]
) -> None:
    solo = weighted(sid, weights, incomplete=incomplete)
    solo.drain()
    solo.sent.clear()
    solo.tick(PROMPT_INTERVAL)
    assert [sid for sid, votes in sorted(solo.sent.items()) if len(votes) == 2] == prompted
    assert sid not in solo.sent


@pytest.mark.parametrize(
    ("epoch", "incomplete", "leads"), [(1, False, [True, True]), (0, False, [False, True]), (0, True, [False, False])]
)
def test_member_that_is_a_quorum_alone_abstains_only_if_it_may_have_lost_its_history(
    epoch: int, incomplete: bool, leads: list[bool]
) -> None:
    solo = weighted(1, "weight.1=5", epoch, incomplete)
    for pause, expected in zip((0, INIT_LIMIT * TICK), leads, strict=True):
        solo.tick(pause)
        solo.tick(FINALIZE_WAIT)
        assert any(getattr(event, "state", None) == State.LEADING for event in solo.events) == expected


def test_abstaining_member_enters_the_newest_round_and_ignores_other_abstentions() -> None:
    solo = weighted(1, "", incomplete=True)
    solo.look(2, Vote(2, -1, 9), 7)
    solo.look(3, Vote(3, -1, 9), 0)
    assert (solo.peer.election.round, solo.peer.election.vote) == (7, Vote(1, 0, 0))


@pytest.mark.parametrize(("leader", "config", "joins"), [(3, b"", True), (3, b"version=9", False), (4, b"", False)])
def test_leader_without_a_vote_is_joined_only_as_a_participant_of_the_same_configuration(
    leader: int, config: bytes, joins: bool
) -> None:
    solo, vote = weighted(1, "weight.3=0"), Vote(leader, 0, 1)
    solo.receive(2, Notification(State.FOLLOWING, vote, 1, config=config))
    solo.sent.clear()
    for _ in range(2):
        solo.receive(leader, Notification(State.LEADING, vote, 1, config=config))
    assert (solo.dialled, solo.take(leader)) == ([leader] * joins, [])
    assert [getattr(event, "leader", None) for event in solo.events] == [-1, *[leader] * joins]


def test_incomplete_member_sends_an_abstention_and_after_the_election_its_round() -> None:
    solo = weighted(1, "", incomplete=True)
    solo.drain()
    assert notified(solo, 2)[-1].vote == Vote(1, -1, 0)
    for sid, state in ((2, State.FOLLOWING), (3, State.LEADING)):
        solo.receive(sid, Notification(state, Vote(3, 0, 1), 7))
    solo.look(2, Vote(2, 0, 0), 8)
    assert [(each.state, each.round) for each in notified(solo, 2)] == [(State.FOLLOWING, 7)]


def test_member_that_is_a_quorum_alone_follows_a_better_vote_without_a_wait() -> None:
    solo = weighted(1, "weight.1=5")
    solo.look(2, Vote(2, 9, 9))
    assert solo.dialled == [2]


def test_new_round_ends_the_finalize_wait() -> None:
    solo = Solo(3)
    solo.reach(1, 2)
    solo.look(1, Vote(3, 0, 0))
    solo.peer.replica.mark_incomplete()
    solo.peer.start(0)
    solo.tick(FINALIZE_WAIT)
    assert solo.peer.election.abstains


def test_follower_is_not_moved_by_a_vote_for_a_leader_of_weight_0() -> None:
    solo = weighted(1, "weight.3=0")
    solo.follow(2)
    for sid, state in ((2, State.FOLLOWING), (3, State.LEADING)):
        solo.receive(sid, Notification(state, Vote(3, 0, 1), 9))
    assert solo.peer.election.vote.leader == 2
