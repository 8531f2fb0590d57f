"""Patterns have all of RE2's syntax, and are refused with a clear error where google-re2 is not installed."""

import sys
from types import ModuleType

import pytest

from quorate.common import regex
from quorate.common.regex import Regex, RegexLimitError


@pytest.mark.parametrize(
    ("pattern", "text"),
    [
        (r"(^orders\..*)|(^pay-\d+)", "pay-12"),
        (r"(?i)^WEB-[a-z0-9._-]{1,63}$", "web-a.1"),
        (r"\bprod\b|(?:eu|us)-\w+?", "eu-west_1"),
        (r"\pL+", "é中"),
    ],
)
def test_fullmatch_needs_the_whole_text(pattern: str, text: str) -> None:
    compiled = Regex(pattern, max_length=100)
    assert compiled.fullmatch(text)
    assert not compiled.fullmatch(f"{text}!")


@pytest.mark.parametrize("module", [None, ModuleType("re2")], ids=["missing", "pyre2"])
def test_patterns_are_refused_without_google_re2(module: ModuleType | None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "re2", module)
    monkeypatch.setattr(regex, "_re2", regex._re2.__wrapped__)
    with pytest.raises(RegexLimitError, match="needs the package google-re2, which is not installed on the server"):
        Regex("a", max_length=100)
