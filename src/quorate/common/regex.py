"""Regular expressions from clients, matched by RE2 in linear time and bounded memory.

Python's ``re`` backtracks, so a hostile pattern could block a server for hours. RE2 also has the syntax that Consul
(Go's ``regexp``) and Kafka (RE2/J) accept. The library is imported on first use, because most nodes never need it.
"""

from typing import Final

MEMORY_MAX: Final = 256 << 10
"""The limit for one compiled expression, in bytes. The library caches the last 128 expressions."""


class RegexError(ValueError):
    """RE2 rejected a pattern. The text is RE2's reason."""


class RegexLimitError(RegexError):
    """A pattern exceeds a limit of the caller. The text lacks a subject: "has 40 groups, expected at most 32"."""


class Regex:
    """A compiled regular expression.

    A match takes time in proportion to the length of the text, times the instructions, times the captured groups.

    Args:
        pattern: The expression, in RE2 syntax.
        max_length: The maximum length of the pattern, in characters.
        max_groups: The maximum number of capturing groups. With 0, parentheses only group and capture nothing.
        max_instructions: The maximum size of the compiled program. With 0, only ``MEMORY_MAX`` limits it.

    Raises:
        RegexError: The pattern is invalid or too large.
    """

    __slots__ = ("_compiled",)

    def __init__(self, pattern: str, *, max_length: int, max_groups: int = 0, max_instructions: int = 0) -> None:
        _check_limit(len(pattern), max_length, "characters")
        import re2

        options = re2.Options()
        options.log_errors = False
        options.never_capture = not max_groups
        options.max_mem = MEMORY_MAX
        try:
            self._compiled = re2.compile(_encode(pattern), options)
        except re2.error as error:
            raise RegexError(error.args[0].decode(errors="replace")) from None
        if max_groups:
            _check_limit(self._compiled.groups, max_groups, "groups")
        if max_instructions:
            _check_limit(self.instructions, max_instructions, "instructions when compiled")

    @property
    def instructions(self) -> int:
        """The size of the compiled program."""
        return int(self._compiled.programsize)

    def search(self, text: str) -> bool:
        """Return whether any part of ``text`` matches."""
        return self._compiled.search(_encode(text)) is not None

    def fullmatch(self, text: str) -> bool:
        """Return whether all of ``text`` matches."""
        return self._compiled.fullmatch(_encode(text)) is not None

    def submatches(self, text: str) -> list[str]:
        """Return the first match followed by its groups, or an empty list. An unmatched group is an empty string."""
        match = self._compiled.search(_encode(text))
        return [] if match is None else [(part or b"").decode(errors="replace") for part in (match[0], *match.groups())]


def _encode(text: str) -> bytes:
    # JSON can carry a lone surrogate, which UTF-8 cannot encode.
    return text.encode(errors="replace")


def _check_limit(count: int, limit: int, unit: str) -> None:
    if count > limit:
        raise RegexLimitError(f"has {count} {unit}, expected at most {limit}")
