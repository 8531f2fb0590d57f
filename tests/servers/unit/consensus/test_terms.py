"""The comparison of two logs by their terms."""

import pytest

from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.terms import TERMS_MAX, Position, Term, TermHistory, Terms, appended

FIRST = Term(1, 0xA, 1, 0, (1, 2, 3))
SECOND = Term(11, 0xB, 2, 0, (2, 3))
INTACT = TermHistory((FIRST, SECOND), 20)


@pytest.mark.parametrize(
    ("other", "fork"),
    [
        (TermHistory(), 0),
        (TermHistory((FIRST,), 10), 0),
        (TermHistory((FIRST, SECOND, Term(25, 0xC, 3, 0, ())), 30), 0),
        (TermHistory((FIRST, Term(6, 0xC, 3, 0, ())), 5), 0),
        (TermHistory((FIRST, Term(6, 0xC, 3, 0, ())), 6), 6),
        (TermHistory((FIRST,), 11), 11),
        (TermHistory((FIRST, SECOND, Term(20, 0xC, 3, 0, ())), 99), 20),
        (TermHistory((Term(1, 0xC, 7, 0, ()),), 99), 1),
        (TermHistory((FIRST, Term(6, 0xC, 2, 0, ())), 5), 6),
    ],
    ids=["empty", "behind", "ahead", "uncommitted", "old copy", "old term", "last entry", "new log", "reused epoch"],
)
def test_fork_is_the_first_entry_that_cannot_be_merged(other: TermHistory, fork: int) -> None:
    assert INTACT.fork(other) == other.fork(INTACT) == fork


def test_history_has_heard_the_voters_of_its_own_branch_only() -> None:
    forked = TermHistory((FIRST, Term(6, 0xC, 3, 0, (1, 2))), 9)
    assert (forked.has_heard(3, 6), INTACT.has_heard(1, 6), INTACT.has_heard(1, 11)) == (False, True, False)


def test_position_is_contradicted_by_another_origin_or_term() -> None:
    assert INTACT.position(15) == Position(0xA, 0xB, 15)
    positions = [Position(), Position(0xA, 0xB, 15), Position(0xA, 0xC, 21), Position(0xA, 0xA, 11), Position(1, 1, 99)]
    assert [INTACT.contradicts(position) for position in positions] == [False, False, False, True, True]


def test_long_history_keeps_its_origin_and_matches_a_member_that_was_away() -> None:
    terms: Terms = ()
    for number in range(1, TERMS_MAX + 50):
        terms = appended(terms, Term(number, number, number, 0, (number % 3,)))
        if number == 20:
            away = TermHistory(terms, number)
    history = TermHistory.unpack(TermHistory(terms, 2000).pack())
    assert (len(history.terms), history.fork(away), history.fork(INTACT)) == (TERMS_MAX, 0, 1)


@pytest.mark.parametrize("data", [b"", INTACT.pack()[:-1], TermHistory((SECOND, FIRST)).pack()])
def test_malformed_history_is_rejected(data: bytes) -> None:
    with pytest.raises(RemoteProtocolError):
        TermHistory.unpack(data)


def test_history_with_too_many_terms_is_rejected() -> None:
    data = TermHistory(tuple(Term(first, 1, 1, 0, ()) for first in range(TERMS_MAX + 1))).pack()
    with pytest.raises(RemoteProtocolError, match="invalid term 1025"):
        TermHistory.unpack(data)


def test_history_without_terms_or_entries_has_no_position_and_contradicts_none() -> None:
    assert TermHistory((), 5).position(5) == INTACT.position(0) == Position()
    assert not any(history.contradicts(Position(1, 1, 1)) for history in (TermHistory((), 5), TermHistory((FIRST,))))
