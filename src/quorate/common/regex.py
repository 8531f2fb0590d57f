"""Regular expressions from clients, matched by RE2 in linear time and bounded memory.

Python's ``re`` backtracks, so a hostile pattern could block a server for hours. RE2 also has the syntax that Consul
(Go's ``regexp``) and Kafka (RE2/J) accept. The library is imported on first use, because most nodes never need it.

On platforms without a wheel of google-re2, such as Linux with musl, Quorate is installed without the library and
refuses every pattern.
"""

from collections.abc import Callable
from functools import cache
from typing import Any, Final

MEMORY_MAX: Final = 256 << 10
"""The limit for one compiled expression, in bytes. The library caches the last 128 expressions."""


class RegexError(ValueError):
    """RE2 rejected a pattern. The text is RE2's reason."""


class RegexLimitError(RegexError):
    """A pattern exceeds a limit of this server. The text lacks a subject: "has 40 groups, expected at most 32"."""


class Regex:
    """A compiled regular expression.

    The time for a match is proportional to ``text length * compiled instructions * captured groups``.

    Args:
        pattern: The expression, in RE2 syntax.
        max_length: The maximum length of the pattern, in characters.
        max_groups: The maximum number of capturing groups. With 0, parentheses only group and capture nothing.
        max_instructions: The maximum size of the compiled program. With 0, only ``MEMORY_MAX`` limits it.

    Raises:
        RegexError: The pattern is invalid or too large, or google-re2 is not installed.
    """

    _search: Callable[[bytes], Any]
    _fullmatch: Callable[[bytes], Any]
    instructions: int
    """The size of the compiled program."""

    def __init__(self, pattern: str, *, max_length: int, max_groups: int = 0, max_instructions: int = 0) -> None:
        _check_limit(len(pattern), max_length, "characters")
        re2 = _re2()
        if re2 is None:
            raise RegexLimitError("needs the package google-re2, which is not installed on the server")
        options = re2.Options()
        options.log_errors = False
        options.never_capture = not max_groups
        options.max_mem = MEMORY_MAX
        try:
            compiled = re2.compile(_encode(pattern), options)
        except re2.error as error:
            raise RegexError(error.args[0].decode(errors="replace")) from None
        if max_groups:
            _check_limit(compiled.groups, max_groups, "groups")
        self._search, self._fullmatch, self.instructions = compiled.search, compiled.fullmatch, compiled.programsize
        if max_instructions:
            _check_limit(self.instructions, max_instructions, "instructions when compiled")

    def search(self, text: str) -> bool:
        """Return whether any part of ``text`` matches."""
        return bool(self._search(_encode(text)))

    def fullmatch(self, text: str) -> bool:
        """Return whether all of ``text`` matches."""
        return bool(self._fullmatch(_encode(text)))

    def submatches(self, text: str) -> list[str]:
        """Return the first match followed by its groups, or an empty list. An unmatched group is an empty string.

        ``max_groups`` must be above 0.
        """
        match = self._search(_encode(text))
        return [] if match is None else [(part or b"").decode(errors="replace") for part in (match[0], *match.groups())]


@cache
def _re2() -> Any:
    """Return the module of google-re2, or None."""
    try:
        import re2
    except ImportError:
        return None
    # Reject the package pyre2, which has the same module name but falls back to Python's engine.
    return re2 if hasattr(re2, "Options") else None


def _encode(text: str) -> bytes:
    # JSON can carry a lone surrogate, which UTF-8 cannot encode.
    return text.encode(errors="replace")


def _check_limit(count: int, limit: int, unit: str) -> None:
    if count > limit:
        raise RegexLimitError(f"has {count} {unit}, expected at most {limit}")
