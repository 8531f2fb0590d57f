"""Glob patterns match as in Redis, and no pattern is slow."""

import pytest

from quorate.servers.sentinel.protocol.glob import GlobPattern

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("pattern", "yes", "no"),
    [
        ("*", ["", "a", "a\nb"], []),
        ("", [""], ["a"]),
        ("a*", ["a", "ab"], ["", "ba"]),
        ("*a", ["a", "ba"], ["ab"]),
        ("a*a", ["aa", "aba"], ["a", "ab"]),
        ("*ab*ab*", ["abab", "xabxabx"], ["aba", "xab"]),
        ("a**b", ["ab", "axb"], ["a"]),
        ("?", ["a", "\n"], ["", "ab"]),
        ("[-+]sdown", ["+sdown", "-sdown"], ["sdown"]),
        # The bracket is the end of a range, so the character class continues.
        ("[+-]sdown", ["A", "s"], ["+sdown", "-sdown", "a"]),
        ("[a-c]", ["a", "b", "c"], ["d", "-"]),
        ("[c-a]", ["b"], ["d"]),
        ("[^a-c]", ["d"], ["a"]),
        (r"[\]]", ["]"], ["\\"]),
        ("[ab", ["a", "b"], ["["]),
        ("[]", [], ["", "a"]),
        (r"\*", ["*"], ["a", "\\*"]),
        ("a.c", ["a.c"], ["abc"]),
        ("a\\", ["a\\"], ["a"]),
    ],
)
def test_matching(pattern: str, yes: list[str], no: list[str]) -> None:
    made = GlobPattern(pattern.encode())
    assert [text for text in yes + no if made.matches(text.encode())] == yes


def test_case_can_be_ignored() -> None:
    assert GlobPattern(b"Sent*", ignore_case=True).matches(b"sENTINEL")
    assert not GlobPattern(b"Sent*").matches(b"sENTINEL")


def test_many_stars_do_not_cause_backtracking() -> None:
    assert not GlobPattern(b"a*" * 1000 + b"b").matches(b"a" * 20_000)
