"""When a member starts an election, whom it waits for, and what it forgets with a connection or a leader."""

from collections.abc import Callable

import pytest
from tests.servers.unit.consensus.paxos.harness import (
    LEASE,
    NEW,
    NEWER,
    OLD,
    Solo,
    commands,
    configuration,
    members,
    only,
)

from quorate.common.time_units import MILLISECOND
from quorate.errors import LocalProtocolError, UsageError
from quorate.servers.consensus.paxos.messages import (
    Accept,
    Accepted,
    AcceptSync,
    Behind,
    Heartbeat,
    HeartbeatReply,
    Lagging,
    Lead,
    LeaderChange,
    Message,
    Nack,
    Prepare,
    Probe,
    ProbeReply,
    Promise,
    ReadFailed,
    ReadReady,
    ReadRequest,
    ballot_of,
)
from quorate.servers.consensus.paxos.settings import PaxosSettings, default_heartbeat

TIMEOUT, TURN = 300, 50
"""The election timeout, the heartbeat interval, and the time for which a restarted member waits, in milliseconds."""


def follower(eager: bool = False) -> Solo:
    solo = Solo(eager=eager)
    solo.receive(2, Prepare(OLD, 0, 0, 0), AcceptSync(OLD, 1, commands("a"), 1))
    solo.persist()
    solo.sent.clear()
    solo.events.clear()
    return solo


def until(solo: Solo, condition: Callable[[], object]) -> int:
    """Pass deadlines until the condition holds, and return the milliseconds."""
    start = solo.now
    for _ in range(100):
        if condition():
            return (solo.now - start) // MILLISECOND
        solo.tick(solo.peer.deadline() - solo.now)
    raise AssertionError("the condition never holds")


def probe(solo: Solo) -> int:
    """Wait for the next probe, and return its ballot."""
    solo.sent.clear()
    until(solo, lambda: only(Probe, solo.sent.get(2, [])))
    return only(Probe, solo.take(2))[0].ballot


def grants(solo: Solo, ballot: int = NEWER + 1) -> bool:
    solo.receive(3, Probe(ballot))
    return only(ProbeReply, solo.take(3))[0].granted


def confirm(solo: Solo, ballot: int, milliseconds: int) -> None:
    """Advance the clock, while member 2 confirms the heartbeats."""
    for _ in range(milliseconds // TURN):
        solo.wait(TURN)
        solo.receive(2, *[HeartbeatReply(ballot, beat.number) for beat in only(Heartbeat, solo.take(2))])


# ---- Probes


@pytest.mark.parametrize(
    "message",
    [Heartbeat(OLD, 1, 1), Accept(OLD, 2, (), 1), AcceptSync(OLD, 2, (), 1)],
    ids=lambda each: type(each).__name__,
)
def test_follower_neither_probes_nor_grants_while_it_hears_its_leader(message: Message) -> None:
    solo = follower()
    for _ in range(5):
        solo.wait(TIMEOUT - 1)
        assert not grants(solo)
        solo.receive(2, message)
    assert (only(Probe, solo.take(2)), solo.events) == ([], [])
    solo.wait(TIMEOUT)
    assert (grants(solo), grants(solo, ballot_of(0, 3))) == (True, False)


def test_follower_confirms_a_heartbeat_and_learns_without_a_write() -> None:
    solo = follower()
    solo.receive(2, Heartbeat(OLD, 7, 1), Accept(OLD, 2, (), 1))
    assert (solo.take(2), solo.writes) == ([HeartbeatReply(OLD, 7)], [])


def test_leader_grants_no_probe() -> None:
    solo = Solo()
    solo.lead(2)
    assert not grants(solo)


def test_follower_of_a_silent_leader_forgets_it_and_fails_its_reads() -> None:
    solo = follower()
    solo.read("key")
    assert TIMEOUT <= until(solo, lambda: solo.events) < 2 * TIMEOUT
    assert sorted(solo.sent) == [2, 3]
    solo.wait(4 * TIMEOUT)
    solo.read("later")
    assert solo.events == [ReadFailed("key"), LeaderChange(0, OLD, False), ReadFailed("later")]


def test_only_grants_of_the_current_probe_from_connected_members_count() -> None:
    solo = Solo(5)
    first = probe(solo)
    solo.receive(2, ProbeReply(first, True, 0))
    solo.receive(3, ProbeReply(first, False, NEW))
    second = probe(solo)
    assert second == ballot_of(3, 1)
    solo.receive(3, ProbeReply(first, True, 0))
    solo.receive(4, ProbeReply(second, True, 0))
    solo.reconnect(4)
    solo.receive(5, ProbeReply(second, True, 0))
    assert not solo.writes
    solo.receive(2, ProbeReply(second, True, 0))
    assert solo.peer.acceptor.promised == second


def test_late_grant_does_not_depose_the_leader_that_the_member_has_found() -> None:
    solo = follower()
    ballot = probe(solo)
    solo.receive(2, Heartbeat(OLD, 1, 1))
    solo.receive(3, ProbeReply(ballot, True, OLD), ProbeReply(0, True, OLD))
    assert solo.peer.acceptor.promised == OLD


def test_removed_member_does_not_probe() -> None:
    solo = Solo(accepted=OLD, entries=[configuration(2, 3)], eager=True)
    solo.wait(10 * TIMEOUT)
    assert solo.sent == {}


# ---- Elections that connections start


@pytest.mark.parametrize(
    ("eager", "eager_first", "accepted", "connected", "at_once"),
    [
        (True, False, OLD, (2,), True),
        (False, True, 0, (2,), True),
        (False, True, OLD, (2,), False),
        (False, False, 0, (2,), False),
        (True, False, 0, (4,), False),
    ],
)
def test_eager_member_probes_as_soon_as_it_reaches_a_quorum(
    eager: bool, eager_first: bool, accepted: int, connected: tuple[int, ...], at_once: bool
) -> None:
    solo = Solo(eager=eager, eager_first=eager_first, accepted=accepted, connected=connected)
    solo.tick(0)
    assert bool(solo.sent) == at_once


@pytest.mark.parametrize("eager", [False, True])
def test_only_member_of_an_eager_group_leads_at_once_and_never_steps_down(eager: bool) -> None:
    solo = Solo(1, eager=eager, connected=())
    assert (until(solo, lambda: solo.writes) == 0) == eager
    solo.persist()
    solo.persist()
    solo.read("key")
    assert solo.events[-1] == ReadReady("key", 1)
    solo.tick(10 * TIMEOUT * MILLISECOND)
    solo.tick(10 * TIMEOUT * MILLISECOND)
    assert solo.peer.leading


@pytest.mark.parametrize("eager", [False, True])
def test_lost_connection_to_the_leader_fails_reads_and_makes_an_eager_member_probe(eager: bool) -> None:
    solo = follower(eager)
    solo.read("key")
    solo.reconnect(3)
    solo.tick(0)
    assert not solo.events
    solo.peer.disconnected(2)
    solo.read("later")
    assert solo.events == [ReadFailed("key"), ReadFailed("later")]
    solo.tick(0)
    assert bool(only(Probe, solo.take(3))) == eager


@pytest.mark.parametrize(("ours", "theirs", "promises"), [("", 0, False), ("a", 0, True), ("", 1, True)])
def test_joiner_promises_nothing_that_could_begin_a_cluster(ours: str, theirs: int, promises: bool) -> None:
    solo = Solo(entries=commands(ours))
    solo.peer.join()
    solo.receive(2, Prepare(NEWER, 0, theirs, 0))
    assert (solo.peer.acceptor.promised == NEWER) == promises


# ---- A machine that is short of CPU


@pytest.mark.parametrize("leads", [False, True])
@pytest.mark.parametrize("pauses", [1, 2])
def test_paused_member_gets_one_turn_to_read_its_messages(leads: bool, pauses: int) -> None:
    solo = Solo() if leads else follower()
    if leads:
        solo.lead(2)
    solo.tick(10 * TIMEOUT * MILLISECOND)
    assert not solo.events
    if pauses == 2:
        solo.tick(10 * TIMEOUT * MILLISECOND)
    else:
        solo.wait(TURN)
    assert [event.leader for event in only(LeaderChange, solo.events)] == [0]


def test_paused_member_without_a_leader_probes_at_once() -> None:
    solo = Solo()
    solo.tick(10 * TIMEOUT * MILLISECOND)
    assert only(Probe, solo.take(2))


def current_timeout(solo: Solo) -> int:
    """Return after how many election timeouts of silence the member grants a probe."""
    solo.receive(2, Heartbeat(OLD, 1, 1), Heartbeat(OLD, 2, 1))
    for count in range(1, 20):
        solo.now += TIMEOUT * MILLISECOND // 2
        solo.peer.tick(solo.now)
        if grants(solo):
            return count // 2
    raise AssertionError("the member grants no probe")


def test_timeout_doubles_after_a_false_alarm_and_halves_after_a_stable_period() -> None:
    solo = follower()

    def hear_leader(milliseconds: int) -> None:
        for _ in range(milliseconds // 200):
            solo.receive(2, Heartbeat(OLD, 1, 1))
            solo.wait(200)

    hear_leader(70 * TIMEOUT)
    timeouts = [current_timeout(solo)]
    for _ in range(4):
        probe(solo)
        timeouts.append(current_timeout(solo))
    hear_leader(34 * 8 * TIMEOUT)
    assert [*timeouts, current_timeout(solo)] == [1, 2, 4, 8, 8, 4]


def test_reconnect_of_a_suspected_leader_is_no_false_alarm() -> None:
    solo = follower()
    probe(solo)
    solo.reconnect(2)
    assert current_timeout(solo) == 1


@pytest.mark.parametrize(("connected", "timeout"), [((2, 3), 2 * TIMEOUT), ((2,), TIMEOUT)])
def test_deposed_leader_suspects_only_its_connected_members(connected: tuple[int, ...], timeout: int) -> None:
    solo = Solo(connected=connected)
    solo.lead(2)
    until(solo, lambda: not solo.peer.leading)
    assert solo.peer.deadline() - solo.now >= TIMEOUT * MILLISECOND
    solo.peer.connected(3)
    solo.receive(3, Prepare(NEW, 0, 0, 0))
    solo.wait(timeout - 1)
    assert not grants(solo)
    solo.wait(1)
    assert grants(solo)


def test_new_timing_applies_from_the_next_deadline() -> None:
    solo = Solo()
    solo.lead(2)
    solo.peer.retime(10 * MILLISECOND, 100 * MILLISECOND)
    assert 100 <= until(solo, lambda: not solo.peer.leading) < 110
    assert len(only(Heartbeat, solo.take(2))) >= 5


# ---- Phase 1 and connections


def test_candidate_repeats_its_prepare_once_for_a_member_that_cannot_promise_yet() -> None:
    solo = Solo(lease=LEASE)
    ballot = solo.campaign()
    solo.persist()
    assert sorted(solo.sent) == [2, 3]
    for sid in (2, 3):
        solo.receive(sid, Nack(ballot, 0))
    solo.peer.disconnected(3)
    solo.sent.clear()
    solo.wait(2 * TURN)
    assert solo.sent == {2: [Prepare(ballot, 0, 0, 0)]}
    solo.receive(3, Prepare(NEW, 0, 0, 0))
    assert solo.peer.acceptor.promised == NEW, "a candidate holds no lease"


def test_promise_of_a_lost_connection_does_not_count() -> None:
    solo = Solo(5)
    ballot = solo.campaign()
    solo.persist()
    solo.receive(2, Promise(ballot, 0, 0, 0, 1, ()))
    solo.peer.disconnected(2)
    solo.receive(3, Promise(ballot, 0, 0, 0, 1, ()))
    assert not solo.writes


def test_slow_phase_1_does_not_shorten_the_time_for_the_first_heartbeat() -> None:
    solo = Solo()
    ballot = solo.campaign()
    solo.persist()
    solo.wait(TIMEOUT - TURN)
    solo.receive(2, Promise(ballot, 0, 0, 0, 1, ()))
    assert until(solo, lambda: solo.peer.leader is None) >= TIMEOUT


def test_disconnected_follower_gets_nothing_and_its_late_replies_are_ignored() -> None:
    solo = Solo()
    ballot = solo.lead(2, 3)
    solo.receive(3, ReadRequest(1))
    solo.peer.disconnected(3)
    solo.sent.clear()
    solo.propose("a")
    solo.persist()
    solo.receive(3, Accepted(ballot, 2), HeartbeatReply(ballot, 1))
    solo.receive(2, HeartbeatReply(ballot, 1))
    assert (sorted(solo.sent), solo.log.decided) == ([2], 1)


def test_leader_prepares_members_and_learners_that_connect_but_no_non_member() -> None:
    solo = Solo(connected=(2,))
    solo.lead(2)
    for sid in (4, 5):
        solo.peer.add_learner(sid)
    solo.peer.remove_learner(5)
    solo.drain()
    assert not solo.sent
    for sid in (3, 4, 5):
        solo.reconnect(sid)
    assert sorted(solo.sent) == [3, 4]


def test_learners_end_with_the_leadership() -> None:
    solo = Solo()
    solo.lead(2)
    solo.peer.add_learner(4)
    until(solo, lambda: not solo.peer.leading)
    solo.sent.clear()
    solo.campaign()
    solo.persist()
    assert 4 not in solo.sent


def test_leader_prepares_a_new_member_and_a_removed_one_that_reconnects() -> None:
    solo = Solo()
    ballot = solo.lead(2)
    solo.peer.change_members(members(1, 2))
    solo.persist()
    solo.receive(2, Accepted(ballot, 2))
    solo.reconnect(3)
    solo.peer.change_members(members(1, 2, 4))
    solo.drain()
    assert [sid for sid in (2, 3, 4) if only(Prepare, solo.take(sid))] == [3, 4]


def test_repeated_promise_and_older_acknowledgement_change_nothing() -> None:
    solo = Solo(5)
    ballot = solo.lead(2, 3)
    solo.propose("a")
    solo.persist()
    solo.sent.clear()
    solo.receive(2, Accepted(ballot, 2), Accepted(ballot, 1), Accepted(ballot - (1 << 16), 9))
    solo.receive(2, Promise(ballot, 0, 0, 0, 1, ()))
    assert not solo.sent
    solo.receive(3, Accepted(ballot, 2))
    assert solo.sent == {sid: [Accept(ballot, 3, (), 2)] for sid in (2, 3)}


@pytest.mark.parametrize("synced", [False, True])
def test_follower_that_asks_for_a_new_prepare_gets_the_log_again(synced: bool) -> None:
    solo = Solo()
    ballot = solo.lead(2, 3) if synced else solo.lead(2)
    solo.receive(3, Nack(ballot, ballot))
    solo.wait(TURN)
    solo.receive(3, Promise(ballot, ballot, 1, 1, 2, ()))
    assert [type(message) for message in solo.take(3)] == [Prepare, AcceptSync]


# ---- Rejections and transfers


def test_rejection_of_an_earlier_ballot_does_not_disturb_the_leader() -> None:
    solo = Solo(accepted=OLD)
    solo.lead(2)
    solo.receive(3, Nack(ballot_of(1, 1), NEWER))
    assert solo.peer.leading


@pytest.mark.parametrize("role", ["candidate", "transferring", "unconfirmed"])
def test_rejected_proposer_without_a_working_quorum_gives_way(role: str) -> None:
    solo = Solo()
    ballot = solo.establish(2) if role == "candidate" else solo.lead(2)
    if role == "transferring":
        solo.peer.hand_over(2)
    elif role == "unconfirmed":
        solo.tick(10 * TIMEOUT * MILLISECOND)
    solo.receive(3, Nack(ballot, NEW))
    solo.receive(2, Accepted(ballot, 1), HeartbeatReply(ballot, 1))
    assert (solo.peer.leader, solo.peer.leading, solo.peer.acceptor.promised) == (None, False, ballot)


def test_read_fails_once_when_the_leader_repeats_phase_1() -> None:
    solo = Solo()
    ballot = solo.lead(2)
    solo.read("key")
    solo.drain()
    assert len(only(Heartbeat, solo.take(2))) == 1
    solo.receive(3, Nack(ballot, NEW))
    assert only(ReadFailed, solo.events) == [ReadFailed("key")]


def test_read_under_a_lease_needs_no_heartbeat() -> None:
    solo = Solo(lease=LEASE)
    confirm(solo, solo.lead(2), TURN)
    solo.read("key")
    assert (solo.events, solo.take(2)) == ([ReadReady("key", 1)], [])


def test_transfer_is_cancelled_after_an_election_timeout() -> None:
    solo = Solo()
    ballot = solo.lead(2)
    solo.peer.hand_over(3)
    with pytest.raises(LocalProtocolError):
        solo.peer.hand_over(2)
    confirm(solo, ballot, TIMEOUT - TURN)
    assert solo.events == [LeaderChange(1, ballot, False)]
    confirm(solo, ballot, 2 * TURN)
    assert solo.events[1:] == [LeaderChange(1, ballot, True)]


def test_successor_fails_the_reads_that_it_has_forwarded() -> None:
    solo = follower()
    solo.read("key")
    solo.receive(2, Lead(OLD))
    assert solo.events == [ReadFailed("key")]
    solo.receive(3, Nack(ballot_of(2, 1), NEW))
    solo.read("later")
    assert solo.events[-1] == ReadFailed("later")


# ---- Snapshots


@pytest.mark.parametrize(("ballot", "base", "lags"), [(OLD, 2, True), (OLD, 1, False), (NEWER, 2, False)])
def test_member_downloads_only_a_newer_snapshot_of_its_leader(ballot: int, base: int, lags: bool) -> None:
    solo = follower()
    solo.receive(2, Behind(ballot, base))
    assert solo.events == [Lagging(2)] * lags


def test_member_asks_only_a_connected_leader_for_the_entries_after_a_download() -> None:
    solo = follower()
    solo.peer.resync()
    solo.drain()
    solo.peer.disconnected(2)
    solo.peer.resync()
    solo.drain()
    assert solo.sent == {2: [Nack(OLD, OLD)]}


# ---- Settings and the model checker


@pytest.mark.parametrize(
    ("accept_quorum", "lease", "problem"), [(4, 0, "a phase-2 quorum of 4"), (-1, 0, "of -1"), (3, 11, "a lease of 11")]
)
def test_unsafe_settings_are_refused(accept_quorum: int, lease: int, problem: str) -> None:
    with pytest.raises(UsageError, match=problem):
        PaxosSettings(1, (1, 2, 3), accept_quorum=accept_quorum, lease=lease, election_timeout=10)


def test_heartbeats_are_rare_only_with_a_long_timeout_and_no_lease() -> None:
    beats = [default_heartbeat(timeout * MILLISECOND, lease) for timeout, lease in ((500, 0), (499, 0), (500, 1))]
    assert beats == [125 * MILLISECOND, 50 * MILLISECOND, 50 * MILLISECOND]


def test_remaining_quorum_ends_phase_1_when_a_promise_contradicts_a_chosen_entry() -> None:
    solo = Solo(accepted=OLD, entries=commands("a"), decided=1)
    ballot = solo.campaign()
    solo.receive(2, Promise(ballot, OLD + 1, 1, 0, 1, commands("x")))
    solo.receive(3, Promise(ballot, OLD, 1, 1, 2, ()))
    solo.persist()
    assert only(AcceptSync, solo.take(3))


def test_candidate_that_the_best_log_removes_downloads_nothing() -> None:
    solo = Solo()
    ballot = solo.campaign()
    solo.persist()
    solo.receive(2, Promise(ballot, 2, 1, 0, 1, (configuration(2, 3),)))
    assert solo.events == [LeaderChange(0, ballot, False)]


def test_successor_is_told_once_to_take_over() -> None:
    solo = Solo()
    ballot = solo.establish(2, 3)
    solo.receive(2, Accepted(ballot, 1))
    solo.peer.hand_over(2)
    solo.receive(3, Accepted(ballot, 1))
    assert only(Lead, solo.take(2)) == [Lead(ballot)]
