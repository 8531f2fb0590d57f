"""Without google-re2, a regular expression matches as in RE2, or is refused with the command that installs RE2."""

import random
from collections.abc import Callable

import pytest

from quorate.common import regex
from quorate.common.regex import Regex, RegexError, RegexLimitError

TOKENS = (
    *"abkK1_-.^$|()*+?[]{}&~ #<é\n\\",
    *("(", ")", "(?:", "(?i:", "(?i)", "[^", "[a-k]", "[^a]", "[a-]", "[--a]", r"[\d-a]", r"[^\w]", "[a&&b]", "[a~~b]"),
    *("{2}", "{0}", "{1,}", "{0,2}", "{2,1}", "{,2}", "{01}", "[[:alpha:]]"),
    *(f"\\{letter}" for letter in "dDsSwWbBAz.<>-]1pQ"),
)
# With an Arabic digit, the Kelvin sign, a vertical tab and a lone surrogate.
LETTERS = "aaabbkK1_-. &<é\n\u0663\u212a\v\ud800"

Compile = Callable[..., Regex]


@pytest.fixture
def fallback(monkeypatch: pytest.MonkeyPatch) -> Compile:
    def compile_without_re2(pattern: str, max_groups: int = 0) -> Regex:
        with monkeypatch.context() as patch:
            patch.setattr(regex, "_re2", lambda: None)
            return Regex(pattern, max_length=10_000, max_groups=max_groups)

    return compile_without_re2


def test_the_fallback_agrees_with_re2(fallback: Compile) -> None:
    assert regex._re2() is not None
    rng = random.Random(1)
    accepted = 0
    for _ in range(4000):
        pattern = "".join(rng.choices(TOKENS, k=rng.randrange(6)))
        try:
            ours = fallback(pattern)
        except RegexError:
            continue
        accepted += 1
        reference = Regex(pattern, max_length=10_000)
        for _ in range(12):
            text = "".join(rng.choices(LETTERS, k=rng.randrange(4)))
            found = [(each.search(text), each.fullmatch(text)) for each in (ours, reference)]
            assert found[0] == found[1], (pattern, text)
    assert accepted > 1000


@pytest.mark.parametrize(
    ("pattern", "text"),
    [
        (r"(^orders\..*)|(^pay-\d+)", "pay-12"),
        (r"(?i)^WEB-[a-z0-9._-]{1,63}$", "web-a.1"),
        (r"\bprod\b|(?:eu|us)-\w+?", "eu-west_1"),
    ],
)
def test_the_fallback_accepts_common_patterns(fallback: Compile, pattern: str, text: str) -> None:
    assert fallback(pattern).fullmatch(text)
    assert not fallback(pattern).fullmatch(f"{text}!")


@pytest.mark.parametrize("pattern", [r"\pL", "a)(b", "(a", "[b-a]", "a{1001}", "((){40}){40}", "(" * 400 + ")" * 400])
def test_the_fallback_names_the_extra_for_other_patterns(fallback: Compile, pattern: str) -> None:
    with pytest.raises(RegexLimitError, match=r"\(python -m pip install --prefer-binary 'google-re2"):
        fallback(pattern)


def test_the_fallback_does_not_fold_wide_ranges(fallback: Compile) -> None:
    assert fallback("[à-ÿ]").search("é")
    assert fallback("(?i)[a-zé]").search("É")
    with pytest.raises(RegexLimitError, match="ignores case in a range beyond ASCII"):
        fallback("(?i)[à-ÿ]")


def test_capturing_needs_the_extra(fallback: Compile) -> None:
    with pytest.raises(RegexLimitError, match="has to capture groups, and the server lacks the extra 'regex'"):
        fallback("(a)", max_groups=1)


def test_the_fallback_does_not_backtrack(fallback: Compile) -> None:
    assert not fallback("(a*)*(a|a)*(a*)*b$").search("a" * 10_000 + "c")
