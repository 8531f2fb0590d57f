"""Changes of role, the dials of the leader, and the state for the model checker."""

import pytest
from tests.servers.unit.consensus.zab.harness import INIT_LIMIT, SYNC_LIMIT, TICK, Solo, configuration_of

from quorate.errors import LocalProtocolError
from quorate.servers.consensus.zab.messages import (
    LeaderInfo,
    Notification,
    State,
    Vote,
)
from quorate.servers.consensus.zab.peer import Peer
from quorate.servers.consensus.zab.replica import (
    ZabSettings,
)
from quorate.servers.consensus.zab.timings import REDIAL_MIN, RESEND_MIN

LEADER = Vote(3, 5, 0)


def dialling(solo: Solo) -> Solo:
    """Elect member 3."""
    solo.reach(3)
    solo.look(3, LEADER, solo.peer.election.round)
    assert solo.peer.dialling
    return solo


def test_times_count_from_the_start_and_from_the_event_that_ends_the_election() -> None:
    given = ZabSettings(1, configuration_of((1, 2, 3), ()), TICK, INIT_LIMIT, SYNC_LIMIT, connect_limit=2)
    peer = Peer(given, 0, [], 0, 0, 1)
    peer.start(50)
    assert peer.deadline() == 50 + RESEND_MIN
    peer.reachable(50, frozenset({2, 3}))
    peer.receive(3, Notification(State.LOOKING, LEADER, 1))
    peer.reachable(70, frozenset({3}))
    assert peer.deadline() == 70 + 2 * TICK


def test_leader_is_dialled_once_at_a_time() -> None:
    solo = dialling(Solo(1))
    solo.tick(TICK)
    solo.peer.connected(solo.now, -1)
    solo.peer.connected(solo.now, -2)
    solo.peer.dial_failed(solo.now)
    solo.tick(TICK)
    assert (solo.dialled, solo.disconnects, solo.peer.dialling) == ([3], [-2], False)


def test_member_that_closes_the_link_before_leaderinfo_is_dialled_again_after_a_pause() -> None:
    solo = dialling(Solo(1))
    solo.tick(TICK)
    solo.peer.connected(solo.now, -1)
    solo.disconnect(-1)
    solo.receive(-1, LeaderInfo(1))
    assert (solo.peer.deadline(), solo.take(-1)) == (TICK + REDIAL_MIN, [])
    solo.tick(REDIAL_MIN)
    assert solo.dialled == [3, 3]


def test_each_leader_gets_the_same_dials_and_the_last_failure_starts_the_election() -> None:
    solo = Solo(1)
    first, second = [dialling(solo).refuse_dials() for _ in range(2)]
    assert (first, len(solo.dialled)) == (second, 24)
    dialling(solo).reach()
    solo.peer.dial_failed(solo.now)
    solo.tick(REDIAL_MIN)
    solo.peer.dial_failed(solo.now)
    assert solo.peer.reason == "the leader cannot be reached"


def test_dial_is_cancelled_with_its_role() -> None:
    solo = Solo(1)
    solo.reach(3)
    for round_ in (1, 2):
        solo.peer.receive(3, Notification(State.LOOKING, LEADER, round_))
    solo.receive(-1, LeaderInfo(1))
    assert (solo.dialled, solo.peer.dialling, solo.writes) == ([], False, [])


@pytest.mark.parametrize(
    ("sender", "state", "discovered"), [(2, State.LOOKING, False), (3, State.LEADING, False), (3, State.LOOKING, True)]
)
def test_newer_round_ends_only_the_wait_for_a_leader_that_is_looking(sender: int, state: int, discovered: bool) -> None:
    solo = Solo(1)
    solo.follow(3)
    if discovered:
        solo.receive(-1, LeaderInfo(1))
    solo.receive(sender, Notification(state, LEADER, 9))
    assert solo.peer.reason == "started"


@pytest.mark.parametrize(("sid", "accepted"), [(4, 0), (1, 9)], ids=["observer of a valid epoch", "voter"])
def test_only_an_observer_that_has_rejected_an_epoch_delays_its_next_dial(sid: int, accepted: int) -> None:
    solo = Solo(sid, observers=(4,), accepted_epoch=accepted)
    solo.follow(3)
    solo.receive(-1, LeaderInfo(1))
    solo.disconnect(-1)
    solo.follow(3, -2)
    assert solo.dialled == [3, 3]


def test_member_awaits_a_quorum_until_an_epoch_is_proposed() -> None:
    leader, follower = Solo(3), Solo(1)
    found = [(follower.peer.awaits_quorum, follower.peer.following)]
    leader.lead()
    follower.follow(3)
    found.append((follower.peer.awaits_quorum and leader.peer.awaits_quorum, follower.peer.following))
    leader.inform(-1, 1)
    follower.receive(-1, LeaderInfo(1))
    found.append((follower.peer.awaits_quorum or leader.peer.awaits_quorum, follower.peer.following))
    assert found == [(True, False), (True, False), (False, False)]
    assert follower.peer.election.vote.epoch != 1, "a vote reports only an established epoch"


def test_member_that_does_not_lead_makes_no_reconfig() -> None:
    solo = Solo(1)
    solo.peer.moved(0, 0)
    with pytest.raises(LocalProtocolError, match="not the leader"):
        solo.peer.reconfigure(b"", None, configuration_of((1,), ()))
