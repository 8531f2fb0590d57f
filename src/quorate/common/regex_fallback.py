r"""The common part of RE2's syntax on Rust's regex crate, for installations without google-re2.

The crate also runs in linear time, and pydantic-core ships it in wheels for all platforms. Its syntax differs from
RE2's in details: ``\d`` includes all scripts, ``\<`` is a word boundary, and ``&&`` intersects classes. So a pattern is
translated token by token, and one with any other token is refused. The library has no usable size limit, so the
translation also counts the size of the program.
"""

import re
from collections.abc import Callable
from typing import Final

INSTRUCTIONS_MAX: Final = 1000
"""The limit for one expression. It implies RE2's limit on nested repetitions."""

_PERL_CLASSES: Final = {"d": "0-9", "s": r"\t\n\f\r ", "w": "0-9A-Za-z_"}
_ASSERTIONS: Final = {"^": "^", "$": "$", r"\A": r"\A", r"\z": r"\z", r"\b": r"(?-u:\b)"}
_MULTIBYTE: Final = 8
"""The instructions that a class needs to match any character of UTF-8."""
_ESCAPED: Final = r"\\[ -/:-@\[-`{-~]"
_MEMBER: Final = rf"(?:{_ESCAPED}|[^\\\[\]])"
_CLASS_ITEM: Final = re.compile(rf"\\(?P<perl>[dsw])|(?P<low>{_MEMBER})(?:-(?P<high>{_MEMBER}))?")
_TOKEN: Final = re.compile(
    rf"""(?P<open>\((?:\?i?:)?) | (?P<close>\)) | (?P<bar>\|) | (?P<assertion>[$^]|\\[Azb])
    | (?: [*+?] | \{{(?P<least>0|[1-9][0-9]{{0,3}})(?:,(?P<most>0|[1-9][0-9]{{0,3}})?)?\}} ) (?P<repeat>\??)
    | \[(?P<negated>\^|(?!\^))(?P<set>(?:\\[dsw]|{_MEMBER})+)\] | \\(?P<perl>[dswDSW]) | (?P<dot>\.)
    | (?P<literal>{_ESCAPED}|[^\\\[{{])""",
    re.VERBOSE,
)


class UnsupportedPatternError(ValueError):
    """The pattern is invalid, too large, or uses syntax that only RE2 has."""


def _literal(token: str) -> str:
    return f"\\x{{{ord(token[-1]):x}}}"


def _atom(token: re.Match[str]) -> tuple[str, int]:
    """Translate a token that matches one character, and return it with its size."""
    if token["literal"]:
        return _literal(token[0]), len(token[0][-1].encode())
    if token["dot"]:
        return ".", _MULTIBYTE
    if name := token["perl"]:
        members = _PERL_CLASSES[name.lower()]
        return (f"[{members}]", 4) if name.islower() else (f"[^{members}]", 4 + _MULTIBYTE)
    items = [
        _PERL_CLASSES[perl] if perl else f"{_literal(low)}-{_literal(high or low)}"
        for perl, low, high in _CLASS_ITEM.findall(token["set"])
    ]
    size = len(items) * (1 if token["set"].isascii() else _MULTIBYTE) + (_MULTIBYTE if token["negated"] else 0)
    return f"[{token['negated']}{''.join(items)}]", size


def _has_wide_range(members: str) -> bool:
    return not all(high.isascii() for _, _, high in _CLASS_ITEM.findall(members))


def translate(pattern: str) -> tuple[str, int]:
    """Return ``pattern`` in the crate's syntax, and its approximate size in instructions.

    Raises:
        UnsupportedPatternError: The pattern cannot be translated.
    """
    position = len("(?i)") if pattern.startswith("(?i)") else 0
    parts = [pattern[:position]]
    size = 0
    groups: list[int] = []  # the size at the start of each open group
    operand = 0  # the size of what a repetition would repeat
    while position < len(pattern):
        token = _TOKEN.match(pattern, position)
        if token is None or (token["repeat"] is not None and not operand) or (token["close"] and not groups):
            raise UnsupportedPatternError(f"cannot be parsed at character {position + 1}")
        text = token[0]
        if token["repeat"] is not None:
            size += operand * (max(int(token["most"] or token["least"] or 1), 1) - 1) + 1
            operand = 0
        elif token["close"]:
            size += 1
            operand = size - groups.pop()
        elif token["open"]:
            groups.append(size)
            text, operand = "(?:" if text == "(" else text, 0
        elif token["bar"] or token["assertion"]:
            text, operand = _ASSERTIONS.get(text, text), 0
            size += 1
        else:
            if token["set"] and "(?i" in pattern and _has_wide_range(token["set"]):
                # The crate folds each character of a range, which takes milliseconds.
                raise UnsupportedPatternError("ignores case in a range beyond ASCII")
            text, operand = _atom(token)
            size += operand
        if size > INSTRUCTIONS_MAX:
            raise UnsupportedPatternError(f"has more than {INSTRUCTIONS_MAX} instructions")
        parts.append(text)
        position = token.end()
    if groups:
        raise UnsupportedPatternError("lacks a closing parenthesis")
    return "".join(parts), size


def searcher(translated: str) -> Callable[[bytes], bool]:
    """Return a function that tells whether any part of a UTF-8 text matches. Raises UnsupportedPatternError."""
    from pydantic_core import SchemaError, SchemaValidator

    try:
        return SchemaValidator({"type": "str", "pattern": translated, "regex_engine": "rust-regex"}).isinstance_python
    except SchemaError as error:
        raise UnsupportedPatternError(f"cannot be compiled ({str(error).rpartition('error: ')[2]})") from None
