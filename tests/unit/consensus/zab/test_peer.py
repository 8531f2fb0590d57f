"""Changes of role, the dials of the leader, and the state for the model checker."""

from collections.abc import Callable, Hashable
from functools import partial

import pytest
from tests.unit.consensus.zab.harness import INIT_LIMIT, SYNC_LIMIT, TICK, Solo, configuration_of, entry, zxid

from quorate.consensus.zab.messages import (
    AckEpoch,
    Acks,
    Commits,
    LeaderInfo,
    NewLeader,
    Notification,
    Proposals,
    Snap,
    State,
    UpToDate,
    Vote,
    first_zxid,
)
from quorate.consensus.zab.peer import Peer
from quorate.consensus.zab.replica import (
    Append,
    InstallSnapshot,
    StoreAcceptedEpoch,
    StoreConfiguration,
    StoreCurrentEpoch,
    Truncate,
    WriteRequest,
    ZabSettings,
    write_state,
)
from quorate.consensus.zab.timings import REDIAL_MIN, RESEND_MIN
from quorate.errors import LocalProtocolError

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


# ---- The model checker

Step = Callable[[Solo], object]
LEADING: list[Step] = [
    Solo.lead,
    lambda solo: solo.look(2, Vote(2, 0, 0)),
    lambda solo: solo.inform(-1, 1),
    Solo.persist,
    lambda solo: solo.receive(-1, AckEpoch(0, 0)),
    Solo.persist,
    lambda solo: solo.receive(-1, Acks(first_zxid(1), first_zxid(1))),
    lambda solo: solo.peer.propose(b"a"),
    Solo.drain,
    Solo.persist,
    lambda solo: solo.tick(1),
]
PROPOSING: list[Step] = [Solo.lead, lambda solo: solo.inform(-1, 1), lambda solo: solo.inform(-2, 2)]
FOLLOWING: list[Step] = [
    dialling,
    lambda solo: solo.peer.dial_failed(solo.now),
    lambda solo: solo.tick(REDIAL_MIN),
    lambda solo: solo.peer.connected(solo.now, -1),
    lambda solo: solo.receive(-1, LeaderInfo(1)),
    Solo.persist,
    lambda solo: solo.receive(-1, Snap(0, "state")),
    lambda solo: solo.receive(-1, Proposals([entry(1, 1)])),
    lambda solo: solo.receive(-1, Commits(zxid(1, 1), zxid(1, 1))),
    lambda solo: solo.receive(-1, NewLeader(first_zxid(1))),
    Solo.persist,
    lambda solo: solo.receive(-1, UpToDate()),
]


def state_after(sid: int, *steps: Step, voters: tuple[int, ...] = (1, 2, 3)) -> Hashable:
    solo = Solo(sid, voters)
    for step in steps:
        step(solo)
    return solo.peer.state()


@pytest.mark.parametrize(("sid", "steps"), [(3, LEADING), (1, FOLLOWING)], ids=["leader", "follower"])
def test_state_tells_every_step_apart_and_is_the_same_for_the_same_steps(sid: int, steps: list[Step]) -> None:
    assert (
        len({state_after(sid, *steps[:count]) for count in range(len(steps) + 1) for _ in range(2)}) == len(steps) + 1
    )


@pytest.mark.parametrize(
    ("sid", "before", "choice"),
    [
        (3, LEADING[:1], lambda solo, value: solo.inform(-1, 1, accepted_epoch=value)),
        (3, PROPOSING, lambda solo, value: solo.receive(-1, AckEpoch(0, -value))),
        (3, PROPOSING, lambda solo, value: solo.inform(-4, 4, accepted_epoch=value)),
        (3, LEADING[:1], lambda solo, value: solo.inform(-1, 1, version=value)),
        (1, [lambda solo: solo.follow(3), *FOLLOWING[4:6]], lambda solo, value: solo.receive(-1, Snap(0, value))),
    ],
    ids=["accepted epoch", "ackepoch", "spent voter", "configuration", "snapshot"],
)
def test_state_has_what_decides_the_next_steps(
    sid: int, before: list[Step], choice: Callable[[Solo, int], object]
) -> None:
    def choose(value: int, solo: Solo) -> None:
        choice(solo, value)

    zero, one = [state_after(sid, *before, partial(choose, value), voters=(1, 2, 3, 4, 5)) for value in (0, 1)]
    assert zero != one


def test_state_omits_what_no_longer_matters() -> None:
    assert state_after(3, *LEADING) == state_after(3, LEADING[0], *LEADING[2:])
    assert state_after(1, *FOLLOWING) == state_after(1, FOLLOWING[0], *FOLLOWING[3:])


def test_state_of_a_write_has_its_kind_and_the_distance_of_its_token() -> None:
    outbox = Solo(1).peer.outbox
    writes: list[WriteRequest] = [
        Append([], 1),
        Append([], 2),
        Truncate(0, 1),
        InstallSnapshot(0, None, [], 1),
        StoreConfiguration(configuration_of((1,), ()), None, 1),
        StoreAcceptedEpoch(0, 1),
        StoreCurrentEpoch(0, 1),
    ]
    assert len({write_state(write, outbox) for write in writes}) == len(writes)
