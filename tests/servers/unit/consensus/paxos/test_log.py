"""The in-memory log: chosen entries stay, and the members follow the entries."""

import pytest
from tests.servers.unit.consensus.paxos.harness import (
    commands,
    configuration,
    members,
)

from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.paxos.log import Log
from quorate.servers.consensus.paxos.messages import Kind, PaxosEntry
from quorate.servers.consensus.terms import Term


def log_with_changes() -> Log:
    """Return a log from index 3 on, in which entry 4 adds member 4 and entry 6 removes member 1."""
    entries = (*commands("c"), configuration(1, 2, 3, 4), *commands("e"), configuration(2, 3, 4))
    return Log(entries, base=2, base_members=members(1, 2, 3))


def test_each_configuration_applies_from_its_own_entry_on() -> None:
    log = log_with_changes()
    assert [len(log.members_of(index)) for index in range(2, 7)] == [3, 3, 4, 4, 3]
    assert (log.sids, log.members_at, log.decided) == ((2, 3, 4), 6, 2)


@pytest.mark.parametrize(
    ("first", "sids", "at"), [(3, (1, 2, 3), 2), (4, (1, 2, 3), 2), (6, (1, 2, 3, 4), 4), (7, (2, 3, 4), 6)]
)
def test_replaced_entries_take_their_configurations_with_them(first: int, sids: tuple[int, ...], at: int) -> None:
    log = log_with_changes()
    log.replace(first, commands("x"))
    assert (log.sids, log.members_at, log.last) == (sids, at, first)


@pytest.mark.parametrize(("first", "letters"), [(2, "xc"), (2, "bx"), (3, "x"), (2, "b"), (3, "")])
def test_chosen_entry_cannot_be_replaced_or_dropped(first: int, letters: str) -> None:
    log = Log(commands("bcd"), 3, base=1)
    with pytest.raises(RemoteProtocolError, match="contradict"):
        log.replace(first, commands(letters))
    log.replace(2, commands("bcx"))
    assert log.after(1) == commands("bcx")


def test_only_chosen_entries_after_the_base_can_be_contradicted() -> None:
    log = Log(commands("cd"), 3, base=2)
    assert not log.contradicts(1, commands("xxcx"))
    assert log.contradicts(1, commands("abxd"))
    assert not log.contradicts(5, commands("xyz"))


def test_trim_keeps_later_entries_and_the_members_at_the_new_base() -> None:
    log = log_with_changes()
    log.decided = 5
    log.trim(5)
    log.trim(3)
    assert (log.base, log.after(5), log.sids) == (5, (configuration(2, 3, 4),), (2, 3, 4))
    log.replace(6, ())
    assert log.sids == (1, 2, 3, 4)


@pytest.mark.parametrize(("base", "sids", "last"), [(5, (2, 3, 4), 6), (6, (7, 8), 6), (9, (7, 8), 9)])
def test_installed_snapshot_replaces_the_configurations_that_it_covers(
    base: int, sids: tuple[int, ...], last: int
) -> None:
    log = log_with_changes()
    log.install(base, members(7, 8))
    assert (log.sids, log.members_of(base), log.last, log.decided) == (sids, members(7, 8), last, base)


def test_terms_follow_the_entries_through_a_replacement_and_a_snapshot() -> None:
    first, lost, second, third = [Term(index, id_, 1, 0, ()) for index, id_ in ((1, 10), (2, 11), (2, 12), (3, 13))]
    log = Log([PaxosEntry(Kind.NOOP, term.pack()) for term in (first, lost)])
    log.replace(2, [PaxosEntry(Kind.NOOP, term.pack()) for term in (second, third)])
    assert list(log.terms) == [first, second, third]
    log.install(2, (), (first,))
    assert list(log.terms) == [first, third]
