"""Regular expressions from clients, matched by RE2 in linear time and bounded memory.

Python's ``re`` backtracks, so a hostile pattern could block a server for hours. RE2 also has the syntax that Consul
(Go's ``regexp``) and Kafka (RE2/J) accept. The library is imported on first use, because most nodes never need it.

RE2 is the extra ``regex``, because it has no wheels for musl or macOS 14. Without it, ``regex_fallback`` matches the
common syntax, also in linear time.
"""

from collections.abc import Callable
from functools import cache
from typing import Any, Final

from quorate.common.extras import install_command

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

    __slots__ = ("_fullmatch", "_search", "instructions")
    _search: Callable[[bytes], Any]
    _fullmatch: Callable[[bytes], Any]
    instructions: int
    """The size of the compiled program."""

    def __init__(self, pattern: str, *, max_length: int, max_groups: int = 0, max_instructions: int = 0) -> None:
        _check_limit(len(pattern), max_length, "characters")
        if _re2() is not None:
            self._compile(_encode(pattern), max_groups)
        elif max_groups:
            raise _needs_re2("has to capture groups")
        else:
            self._compile_fallback(_encode(pattern).decode())
        if max_instructions:
            _check_limit(self.instructions, max_instructions, "instructions when compiled")

    def _compile(self, pattern: bytes, max_groups: int) -> None:
        re2 = _re2()
        options = re2.Options()
        options.log_errors = False
        options.never_capture = not max_groups
        options.max_mem = MEMORY_MAX
        try:
            compiled = re2.compile(pattern, options)
        except re2.error as error:
            raise RegexError(error.args[0].decode(errors="replace")) from None
        if max_groups:
            _check_limit(compiled.groups, max_groups, "groups")
        self._search, self._fullmatch, self.instructions = compiled.search, compiled.fullmatch, compiled.programsize

    def _compile_fallback(self, pattern: str) -> None:
        from quorate.common.regex_fallback import UnsupportedPatternError, searcher, translate

        try:
            translated, self.instructions = translate(pattern)
            self._search, self._fullmatch = searcher(translated), searcher(rf"\A(?:{translated})\z")
        except UnsupportedPatternError as error:
            raise _needs_re2(str(error)) from None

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
    # The package pyre2 has the same module name, and falls back to Python's engine.
    return re2 if hasattr(re2, "Options") else None


def _needs_re2(reason: str) -> RegexLimitError:
    # Clients read this message, so it omits the interpreter's path.
    command = install_command("regex", "python")
    return RegexLimitError(f"{reason}, and the server lacks the extra 'regex' for all of RE2 ({command})")


def _encode(text: str) -> bytes:
    # JSON can carry a lone surrogate, which UTF-8 cannot encode.
    return text.encode(errors="replace")


def _check_limit(count: int, limit: int, unit: str) -> None:
    if count > limit:
        raise RegexLimitError(f"has {count} {unit}, expected at most {limit}")
