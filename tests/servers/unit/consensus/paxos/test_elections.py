"""Phase 1: the quorum of a candidate, the log that it adopts, and what it sends to each follower."""

from typing import Any

import pytest
from tests.servers.unit.consensus.paxos.harness import (
    NEW,
    NEWER,
    NOOP,
    OLD,
    Solo,
    commands,
    configuration,
    only,
)

from quorate.servers.consensus.paxos.messages import (
    Accept,
    Accepted,
    AcceptSync,
    Behind,
    Entries,
    Lagging,
    LeaderChange,
    Message,
    Nack,
    Prepare,
    ProbeReply,
    Promise,
    ReadFailed,
    StorePromise,
    ballot_of,
)


def candidate(size: int = 3, letters: str = "", **state: Any) -> tuple[Solo, int]:
    """Return a candidate with these commands, whose own promise is durable, and its ballot."""
    solo = Solo(size, entries=commands(letters), promised=NEWER, **state)
    ballot = solo.campaign()
    solo.persist()
    solo.sent.clear()
    return solo, ballot


def established(solo: Solo) -> bool:
    return solo.peer.leader is not None and solo.peer.leader.established


def empty(ballot: int) -> Promise:
    return Promise(ballot, 0, 0, 0, 1, ())


def test_ballot_is_new_and_is_used_only_when_it_is_durable() -> None:
    solo = Solo(promised=NEWER, accepted=OLD, entries=commands("ab"), decided=1)
    ballot = solo.campaign()
    solo.receive(2, empty(ballot))
    assert (only(Prepare, solo.take(3)), established(solo)) == ([], False)
    assert solo.persist(1) == [StorePromise(ballot_of(4, 1), 1)]
    assert (solo.take(3), established(solo)) == ([Prepare(ballot, OLD, 2, 1)], True)


def test_restarted_member_does_not_reuse_its_own_ballot() -> None:
    assert Solo(promised=ballot_of(4, 1)).campaign() == ballot_of(5, 1)


@pytest.mark.parametrize("late", [(), (ProbeReply(1, False, 0),), (Nack(1, 0),)], ids=["none", "ProbeReply", "Nack"])
def test_leader_without_a_quorum_steps_down_and_never_reuses_its_ballot(late: tuple[Message, ...]) -> None:
    solo = Solo()
    ballot = solo.lead(2)
    for _ in range(6):
        solo.tick(solo.peer.settings.heartbeat)
    assert (solo.peer.leader, solo.events) == (None, [LeaderChange(0, ballot, False)])
    solo.receive(3, *late)
    assert solo.campaign() > ballot


@pytest.mark.parametrize(("size", "accept_quorum", "needed"), [(3, 0, 2), (4, 0, 3), (5, 0, 3), (5, 2, 4), (4, 1, 4)])
def test_phase_1_ends_with_exactly_a_quorum(size: int, accept_quorum: int, needed: int) -> None:
    solo, ballot = candidate(size, accept_quorum=accept_quorum)
    for sid in range(2, needed + 1):
        assert not established(solo)
        solo.receive(sid, empty(ballot))
    assert established(solo)


def test_promise_of_another_ballot_or_of_a_non_member_does_not_count() -> None:
    solo, ballot = candidate()
    solo.receive(2, empty(ballot_of(1, 1)), empty(ballot_of(9, 1)))
    solo.receive(4, empty(ballot))
    assert not established(solo)


@pytest.mark.parametrize(
    ("promises", "adopted"),
    [
        ([(OLD, 4, 2, "xyz"), (0, 0, 1, "")], "ab"),
        ([(NEW, 3, 3, "c"), (NEW, 4, 3, "cd")], "abcd"),
        ([(NEW, 4, 3, "cd"), (NEW, 3, 3, "c")], "abcd"),
        ([(NEW, 4, 3, "cd"), (NEWER, 2, 2, "e")], "ae"),
        ([(NEWER, 1, 2, ""), (NEW, 4, 3, "cd")], "a"),
    ],
)
def test_candidate_adopts_the_longest_log_of_the_greatest_ballot(
    promises: list[tuple[int, int, int, str]], adopted: str
) -> None:
    solo, ballot = candidate(5, "ab", accepted=NEW, decided=1)
    for sid, (accepted, last, first, letters) in enumerate(promises, 2):
        solo.receive(sid, Promise(ballot, accepted, last, 0, first, commands(letters)))
    assert solo.log.after(0) == (*commands(adopted), NOOP)


@pytest.mark.parametrize(("accepted", "first"), [(NEWER, 3), (NEW, 4)])
def test_candidate_gives_up_if_the_best_log_does_not_continue_its_own(accepted: int, first: int) -> None:
    solo, ballot = candidate(3, "ab", accepted=NEW, decided=1)
    solo.receive(2, Promise(ballot, accepted, first, first - 1, first, commands("x")))
    assert (solo.peer.leader, solo.log.after(0), only(Lagging, solo.events)) == (None, commands("ab"), [Lagging(2)])


def test_promise_that_contradicts_a_chosen_entry_does_not_count() -> None:
    solo, ballot = candidate(3, "ab", accepted=OLD, decided=2)
    solo.receive(2, Promise(ballot, NEW, 2, 0, 2, commands("x")))
    assert not established(solo)
    solo.receive(3, empty(ballot))
    assert solo.log.after(0) == (*commands("ab"), NOOP)


@pytest.mark.parametrize("before", [(), (configuration(1, 2),)], ids=["one change", "two changes"])
def test_quorum_is_that_of_the_last_configuration_in_the_adopted_log(before: Entries) -> None:
    solo, ballot = candidate()
    entries = (*before, configuration(1, 2, 3, 4), *commands("ab"))
    solo.receive(2, Promise(ballot, NEW, len(entries), 0, 1, entries))
    assert (established(solo), solo.take(4)) == (False, [Prepare(ballot, 0, 0, 0)])
    solo.receive(4, empty(ballot))
    assert established(solo)


@pytest.mark.parametrize(("first", "sids"), [(2, (1, 2, 3, 4)), (3, (1, 2, 3))], ids=["replaced", "kept"])
def test_own_configuration_counts_only_if_the_adopted_log_keeps_it(first: int, sids: tuple[int, ...]) -> None:
    solo = Solo(4, accepted=OLD, entries=(*commands("a"), configuration(1, 2, 3)), decided=first - 1)
    ballot = solo.campaign()
    solo.persist()
    solo.receive(2, Promise(ballot, ballot_of(1, 3), first, 0, first, commands("b")))
    assert established(solo) is (len(sids) == 3), "two of four are no quorum"
    solo.receive(3, empty(ballot))
    assert solo.log.sids == sids


def test_candidate_gives_up_if_the_adopted_log_removes_it() -> None:
    solo, ballot = candidate()
    solo.receive(2, Promise(ballot, NEW, 1, 0, 1, (configuration(2, 3),)))
    assert (solo.peer.leader, solo.log.last) == (None, 0)


@pytest.mark.parametrize(
    ("accepted", "last", "decided", "first"),
    [(OLD, 3, 1, 2), (NEW, 2, 1, 3), (NEW, 9, 1, 4), (NEWER, 3, 0, 1), (NEW, 4, 4, 5)],
    ids=["older ballot", "prefix", "longer", "newer ballot", "decided beyond the adopted log"],
)
def test_follower_keeps_only_entries_that_are_known_to_equal_the_leaders(
    accepted: int, last: int, decided: int, first: int
) -> None:
    solo, ballot = candidate(3, "ab", accepted=NEW)
    solo.receive(2, Promise(ballot, NEW, 3, 0, 3, commands("c")))
    solo.receive(3, Promise(ballot, accepted, last, decided, last + 1, ()))
    assert solo.take(3) == [AcceptSync(ballot, first, (*commands("abc"), NOOP)[first - 1 :], 0)]


def test_follower_of_the_candidates_former_ballot_keeps_only_its_decided_entries() -> None:
    solo, ballot = candidate(3, "xy", accepted=OLD)
    solo.receive(2, Promise(ballot, NEW, 2, 0, 1, commands("ab")))
    solo.receive(3, Promise(ballot, OLD, 2, 0, 3, ()))
    assert solo.take(3) == [AcceptSync(ballot, 1, (*commands("ab"), NOOP), 0)]


def test_first_message_has_the_whole_adopted_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """A follower with only a part of it would have the greatest ballot, and lack chosen entries."""
    monkeypatch.setattr("quorate.servers.consensus.paxos.leader._SYNC_BYTES", 1)
    solo = Solo(accepted=OLD, entries=commands("ab"))
    ballot = solo.lead(2)
    solo.propose("cde")
    solo.persist()
    solo.receive(2, Accepted(ballot, 5))
    solo.receive(3, Promise(ballot, OLD, 0, 0, 1, ()))
    assert solo.take(3) == [
        AcceptSync(ballot, 1, (*commands("ab"), NOOP, *commands("c")), 4),
        Accept(ballot, 5, commands("d"), 5),
        Accept(ballot, 6, commands("e"), 5),
    ]


def test_reconnected_follower_gets_the_entries_after_its_own() -> None:
    solo = Solo()
    ballot = solo.lead(2)
    solo.propose("ab")
    solo.reconnect(2)
    solo.receive(2, Promise(ballot, ballot, 2, 1, 3, ()))
    assert solo.take(2) == [Prepare(ballot, ballot, 3, 1), AcceptSync(ballot, 3, commands("b"), 1)]


def test_follower_that_lacks_a_trimmed_entry_gets_no_entries() -> None:
    solo = Solo(accepted=OLD, base=2)
    ballot = solo.campaign()
    solo.persist()
    solo.sent.clear()
    solo.receive(2, Promise(ballot, OLD, 2, 2, 3, ()))
    solo.receive(3, Promise(ballot, OLD, 1, 1, 2, ()))
    solo.persist()
    solo.receive(2, Accepted(ballot, 3))
    solo.propose("a")
    assert solo.take(3) == [Behind(ballot, 2)]


@pytest.mark.parametrize("promised", [False, True], ids=["candidate", "leader"])
def test_proposer_stops_when_it_promises_a_greater_ballot(promised: bool) -> None:
    solo, ballot = candidate()
    if promised:
        solo.receive(2, empty(ballot))
        solo.persist()
        solo.receive(2, Accepted(ballot, 1))
    greater = ballot_of(9, 3)
    solo.receive(3, Prepare(greater, 0, 0, 0))
    solo.persist()
    solo.receive(2, empty(ballot))
    assert (solo.peer.leader, solo.peer.acceptor.promised) == (None, greater)
    assert solo.events[-1] == LeaderChange(3, greater, False)


def test_leader_that_is_rejected_repeats_phase_1_with_a_greater_ballot() -> None:
    solo = Solo()
    ballot = solo.lead(2)
    solo.read("key")
    solo.receive(3, Nack(ballot, ballot_of(7, 3)))
    assert solo.events == [ReadFailed("key"), LeaderChange(0, ballot, False)]
    assert (solo.peer.leading, solo.persist()) == (False, [StorePromise(ballot_of(8, 1), 3)])
