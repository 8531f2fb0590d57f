"""The acceptor's promises, votes and leases, and the entries that a follower takes for chosen."""

import pytest
from tests.servers.unit.consensus.paxos.harness import (
    LEASE,
    NEW,
    NEWER,
    OLD,
    Solo,
    commands,
    members,
    only,
)

from quorate.errors import LocalProtocolError, RemoteProtocolError
from quorate.servers.consensus.paxos.messages import (
    Accept,
    Accepted,
    AcceptSync,
    AdoptLog,
    AppendLog,
    Chosen,
    Heartbeat,
    LeaderChange,
    Message,
    Nack,
    Prepare,
    Probe,
    ProbeReply,
    Promise,
    ReadFailed,
    ReadReady,
    ReadReply,
    ReadRequest,
    StorePromise,
    proposer_of,
)


def follower(letters: str = "ab", decided: int = 0, ballot: int = OLD, lease: int = 0) -> Solo:
    """Return a member that follows the leader of ``ballot``, and has accepted these commands."""
    solo = Solo(lease=lease)
    solo.receive(proposer_of(ballot), Prepare(ballot, 0, 0, 0), AcceptSync(ballot, 1, commands(letters), decided))
    solo.persist()
    solo.sent.clear()
    solo.events.clear()
    return solo


# ---- Promises


def test_promise_is_sent_when_it_is_durable_also_for_a_repeated_prepare() -> None:
    solo = Solo()
    solo.receive(2, Prepare(OLD, 0, 0, 0), Prepare(OLD, 0, 0, 0))
    assert solo.take(2) == []
    assert solo.persist() == [StorePromise(OLD, 1)]
    assert solo.take(2) == [Promise(OLD, 0, 0, 0, 1, ())] * 2


@pytest.mark.parametrize(
    "message",
    [
        Prepare(OLD, 0, 0, 0),
        AcceptSync(OLD, 3, commands("x"), 3),
        Accept(OLD, 3, commands("x"), 3),
        Heartbeat(OLD, 1, 2),
    ],
    ids=lambda message: type(message).__name__,
)
def test_ballot_below_the_promise_is_rejected(message: Message) -> None:
    solo = follower()
    solo.receive(3, Prepare(NEW, OLD, 2, 0))
    solo.persist()
    solo.receive(2, message)
    assert (solo.persist(), solo.take(2)) == ([], [Nack(OLD, NEW)])
    assert (solo.log.after(0), solo.log.decided, solo.peer.following) == (commands("ab"), 0, NEW)


@pytest.mark.parametrize(
    ("accepted", "last", "decided", "first", "letters"),
    [
        (OLD, 9, 2, 3, "cd"),
        (OLD, 2, 2, 3, "cd"),
        (OLD, 3, 1, 2, "bcd"),
        (OLD, 9, 9, 5, ""),
        (OLD, 0, 0, 2, "bcd"),
        (NEW, 2, 0, 3, "cd"),
        (NEW, 9, 0, 5, ""),
        (NEWER, 2, 0, 5, ""),
    ],
)
def test_promise_carries_the_entries_that_the_proposer_may_lack(
    accepted: int, last: int, decided: int, first: int, letters: str
) -> None:
    """A snapshot covers entry 1. Of a log from an older ballot, only the decided entries are known to be equal."""
    solo = Solo(accepted=NEW, promised=NEWER, base=1, entries=commands("bcd"), decided=2)
    solo.receive(2, Prepare(NEWER, accepted, last, decided))
    assert solo.take(2) == [Promise(NEWER, NEW, 4, 2, first, commands(letters))]


# ---- Accepted entries


def test_entries_are_acknowledged_when_they_are_durable() -> None:
    solo = follower("axy", 1)
    solo.receive(3, Prepare(NEW, NEW, 0, 0))
    solo.persist()
    solo.take(3)
    solo.receive(3, AcceptSync(NEW, 2, commands("b"), 0), Accept(NEW, 3, commands("cd"), 0))
    assert solo.take(3) == []
    assert (solo.persist(1), solo.take(3)) == ([AdoptLog(NEW, 2, commands("b"), 4)], [Accepted(NEW, 2)])
    assert (solo.persist(1), solo.take(3)) == ([AppendLog(commands("cd"), 5)], [Accepted(NEW, 4)])
    assert (solo.log.after(0), solo.peer.acceptor.accepted) == (commands("abcd"), NEW)


@pytest.mark.parametrize(
    ("message", "error"),
    [
        (AcceptSync(NEWER, 3, commands("c"), 0), "never promised"),
        (AcceptSync(OLD, 1, commands("a"), 0), "ends before entry 2"),
        (AcceptSync(OLD, 4, commands("d"), 0), "gap"),
        (Accept(OLD, 2, commands("x"), 0), "do not follow 2"),
        (Accept(OLD, 4, commands("x"), 0), "do not follow 2"),
        (Heartbeat(OLD, 1, 3), "only 2 were sent"),
    ],
)
def test_message_that_does_not_fit_the_log_is_a_protocol_error(message: Message, error: str) -> None:
    solo = follower()
    with pytest.raises(RemoteProtocolError, match=error):
        solo.receive(2, message)
    assert (solo.log.after(0), solo.log.decided) == (commands("ab"), 0)


@pytest.mark.parametrize(("first", "sent", "new"), [(1, "ab", ""), (1, "abc", "c"), (2, "bc", "c"), (3, "c", "c")])
def test_repeated_sync_rewrites_no_entry_of_the_same_ballot(first: int, sent: str, new: str) -> None:
    solo = follower()
    solo.receive(2, AcceptSync(OLD, first, commands(sent), 0))
    assert solo.persist() == [AdoptLog(OLD, 3, commands(new), 3)]


@pytest.mark.parametrize(("first", "sent"), [(1, "abcd"), (2, "bcd"), (3, "cd")])
def test_sync_skips_the_entries_that_a_snapshot_covers(first: int, sent: str) -> None:
    solo = Solo(accepted=OLD, promised=NEW, base=2, entries=commands("x"))
    solo.receive(3, AcceptSync(NEW, first, commands(sent), 0))
    assert solo.persist() == [AdoptLog(NEW, 3, commands("cd"), 1)]


# ---- Chosen entries


def test_each_chosen_entry_is_reported_once_and_in_order() -> None:
    solo = follower("")
    solo.receive(2, AcceptSync(OLD, 1, commands("abcd"), 1), Accept(OLD, 5, (), 3), Heartbeat(OLD, 1, 2))
    solo.receive(2, Heartbeat(OLD, 2, 4), Accept(OLD, 5, (), 9))
    assert solo.events == [Chosen(1, commands("a")), Chosen(2, commands("bc")), Chosen(4, commands("d"))]
    assert solo.log.decided == 4


def test_log_of_an_older_ballot_is_not_extended_or_chosen_before_the_sync() -> None:
    solo = follower("xy")
    solo.receive(3, Prepare(NEW, 0, 0, 0), Heartbeat(NEW, 1, 2), Accept(NEW, 3, commands("c"), 3))
    assert (solo.log.after(0), solo.log.decided) == (commands("xy"), 0)


@pytest.mark.parametrize("interruption", ["reconnect", "snapshot"])
def test_follower_needs_another_sync_after_an_interruption(interruption: str) -> None:
    solo = follower()
    solo.reconnect(3)
    solo.receive(2, Heartbeat(OLD, 1, 0), Accept(OLD, 3, commands("c"), 0))
    if interruption == "reconnect":
        solo.reconnect(2)
    else:
        solo.peer.installed(1, members(1, 2, 3))
    solo.receive(2, Heartbeat(OLD, 2, 9), Accept(OLD, 9, commands("x"), 9))
    assert (solo.log.after(1), only(Chosen, solo.events)) == (commands("bc"), [])


def test_heartbeat_of_a_ballot_that_was_never_promised_is_not_confirmed() -> None:
    solo = follower()
    solo.receive(3, Heartbeat(NEW, 1, 0))
    assert solo.take(3) == [Nack(NEW, OLD)]


# ---- Leases


def promises(solo: Solo, ballot: int, released: int = 0) -> bool:
    solo.receive(proposer_of(ballot), Prepare(ballot, 0, 0, 0, released))
    return solo.peer.acceptor.promised == ballot


@pytest.mark.parametrize(("holder", "rival"), [(OLD, NEW), (NEW, NEWER)])
def test_heartbeat_binds_the_acceptor_for_one_lease(holder: int, rival: int) -> None:
    solo = follower(ballot=holder, lease=LEASE)
    solo.receive(proposer_of(holder), Heartbeat(holder, 1, 0))
    solo.tick(LEASE - 1)
    assert not promises(solo, rival)
    solo.tick(1)
    assert promises(solo, rival)


def test_lease_does_not_bind_against_its_holder() -> None:
    solo = follower(lease=LEASE)
    solo.receive(2, Heartbeat(OLD, 1, 0))
    assert promises(solo, NEWER)


def test_lease_ends_early_only_if_its_own_ballot_is_released() -> None:
    solo = follower(ballot=NEW, lease=LEASE)
    solo.receive(3, Heartbeat(NEW, 1, 0))
    assert not promises(solo, NEWER, released=OLD)
    assert not promises(solo, NEWER, released=NEW + 1)
    assert promises(solo, NEWER, released=NEW)


def test_restarted_acceptor_promises_nothing_for_one_lease() -> None:
    solo = Solo(lease=LEASE, promised=OLD)
    solo.tick(LEASE - 1)
    assert not promises(solo, NEW)
    solo.tick(1)
    assert promises(solo, NEW)


def test_bound_acceptor_does_not_promise_its_own_ballot() -> None:
    solo = follower(lease=LEASE)
    solo.peer.settings.eager = True
    solo.receive(2, Heartbeat(OLD, 1, 0))
    solo.peer.disconnected(2)
    solo.tick(1)
    (probe,) = only(Probe, solo.take(3))
    solo.receive(3, ProbeReply(probe.ballot, True, OLD))
    assert solo.peer.acceptor.promised == OLD


# ---- Reads on a follower


def test_follower_reads_at_the_index_that_its_leader_names_for_that_read() -> None:
    solo = follower()
    for key in ("first", "second", "third"):
        solo.read(key)
    first, second, third = (request.number for request in only(ReadRequest, solo.take(2)))
    solo.receive(3, ReadReply(first, 0))
    solo.receive(2, ReadReply(first, 7), ReadReply(first, 7), ReadReply(second, -1))
    assert solo.events == [ReadReady("first", 7), ReadFailed("second")]
    solo.receive(3, Prepare(NEW, 0, 0, 0), ReadReply(third, 0))
    assert solo.events[2:] == [ReadFailed("third"), LeaderChange(3, NEW, False)]


def test_member_that_does_not_lead_confirms_no_read_and_takes_no_command() -> None:
    solo = Solo()
    solo.read("key")
    solo.receive(2, ReadRequest(5))
    assert (solo.events, solo.sent) == ([ReadFailed("key")], {2: [ReadReply(5, -1)]})
    with pytest.raises(LocalProtocolError):
        solo.propose("a")


def test_the_catch_up_target_comes_with_the_first_message_without_entries() -> None:
    solo, leader = follower("ab", decided=2), proposer_of(OLD)
    solo.receive(leader, Accept(OLD, 3, commands("c"), 3))  # More of the chosen entries may follow.
    assert solo.peer.acceptor.catch_up_to == 0
    solo.receive(leader, Accept(OLD, 4, commands("d"), 3), Accept(OLD, 5, (), 4))
    assert solo.peer.acceptor.catch_up_to == 4
