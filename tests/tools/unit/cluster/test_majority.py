"""Which response wins, and which members are asked for it."""

import asyncio
from collections.abc import Mapping, Sequence

import pytest

from quorate.cluster.inspection import majority as module
from quorate.cluster.inspection.errors import AccessDeniedError, UnreachableError
from quorate.cluster.inspection.majority import Majority, Vote, is_unconfirmed, noting_results

OLD, NEW = Vote("old", (1,)), Vote("new", (2,))
DOWN = UnreachableError("connection refused")
HANGS = None

Members = Mapping[str, Vote | Exception | None]


def ask(majority: Majority, members: Members, given: Sequence[str] = (), question: str = "") -> tuple[object, str]:
    """Return the winning facts, and the names of the members that were asked."""
    asked = ""

    async def request(name: str) -> Vote:
        nonlocal asked
        asked += name
        outcome = members[name]
        if isinstance(outcome, Exception):
            raise outcome
        return outcome or await asyncio.get_running_loop().create_future()

    _, vote = asyncio.run(majority.ask(given or members, request, lambda vote: vote, question))
    return vote.facts, asked


@pytest.mark.parametrize(
    ("outcomes", "facts", "asked", "confirmed"),
    [
        ([OLD], "old", "a", True),
        ([NEW, NEW, OLD], "new", "ab", True),
        ([NEW, OLD, OLD], "old", "abc", True),
        ([OLD, OLD, NEW, NEW, NEW], "new", "abcde", True),
        ([DOWN, HANGS, NEW, NEW, NEW], "new", "abcde", True),
        ([OLD, NEW, DOWN], "new", "abc", False),
        ([OLD, HANGS, HANGS], "old", "abc", False),
        ([Vote(number, (number,)) for number in range(20)], 6, "abcdefg", False),
    ],
)
def test_the_most_votes_win(
    outcomes: list[Vote | Exception | None], facts: object, asked: str, confirmed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    for delay in ("_NEXT_MEMBER_DELAY", "_LAST_MEMBER_DELAY"):
        monkeypatch.setattr(module, delay, getattr(module, delay) // 10)
    members = {chr(ord("a") + at): outcome for at, outcome in enumerate(outcomes)}
    with noting_results():
        assert (*ask(Majority(), members), not is_unconfirmed()) == (facts, asked, confirmed)


def test_only_a_new_answer_to_the_same_question_ends_a_doubt() -> None:
    majority = Majority()
    with noting_results():
        ask(majority, {"a": OLD, "b": NEW}, question="masters")
        ask(majority, {"a": NEW, "b": NEW}, question="health")
        assert is_unconfirmed()
        ask(majority, {"a": NEW, "b": NEW}, question="masters")
        assert not is_unconfirmed()


def test_members_that_know_only_each_other_do_not_confirm_themselves() -> None:
    old, new = Vote("old", members="ab"), Vote("new", members="cde")
    assert ask(Majority(), {"a": old, "b": old, "c": new, "d": new, "e": new}) == ("new", "abcde")


def test_the_winners_are_asked_first_next_time() -> None:
    majority, members = Majority(), {"a": OLD, "b": NEW, "c": NEW}
    assert [ask(majority, members) for _ in range(2)] == [("new", "abc"), ("new", "bc")]


def test_a_member_with_two_addresses_has_one_vote() -> None:
    old, new = Vote("old", members="abc"), Vote("new", members="bc")
    assert ask(Majority(), {"A": old, "a": old, "b": new, "c": new}, given="Aa") == ("new", "Aabc")


def test_a_refusal_is_reported_before_a_member_that_is_down() -> None:
    with pytest.raises(AccessDeniedError):
        ask(Majority(), {"a": DOWN, "b": AccessDeniedError("wrong password")})
