"""Stored bytes as people read them: JSON as JSON, text as text, and anything else in hexadecimal."""

import codecs
import json
import re
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

_TOKEN: Final = re.compile(r'"(?>(?:[^"\\]|\\.)*)"?|[{\[]\s*[}\]]|[{}\[\],:]|[^\s{}\[\],:"]+')
_BINARY: Final = re.compile(r"[\x00-\x08\x0e-\x1a\x1c-\x1f]")
_INVISIBLE: Final = re.compile(
    r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]"
)
_JSON_MAX: Final = 1 << 20
"""A longer value is not parsed, and is shown as text."""
_TOKENS_MAX: Final = 8000
_DEPTH_MAX: Final = 16
_HEX_MAX: Final = 4096
_PREVIEW_MAX: Final = 200
_NOT_ASCII: Final = re.compile(r"[^\x00-\x7f]+")

Token = tuple[str, str]
"""A kind (key, string, number, literal, or "" for none) and a text."""


class Display(NamedTuple):
    """A value to show. ``format`` is null, empty, JSON, text or binary. ``cut`` is true if the end is missing."""

    format: str
    tokens: list[Token]
    cut: bool = False


def visible(text: str) -> str:
    """Escape control characters, surrogates, and the characters that could reorder or hide text."""
    return _INVISIBLE.sub(lambda found: ascii(found[0])[1:-1], text)


def display_of(data: bytes | None, limit: int, *, one_line: bool = False) -> Display:
    """Format the first ``limit`` bytes of a value. JSON keeps its numbers and repeated keys as they were written."""
    if not data:
        return Display("null" if data is None else "empty", [])
    cut = len(data) > limit
    try:
        text = codecs.getincrementaldecoder("utf-8")().decode(data[:limit], final=not cut)
    except UnicodeDecodeError:
        text = "\0"
    if _BINARY.search(text):
        start = data[: min(limit, _HEX_MAX)]
        return Display("binary", [("", start.hex(" ") if one_line else _hex_dump(start))], len(start) < len(data))
    if not _is_json(data):
        return Display("text", [("", text)], cut)
    words = _TOKEN.findall(text)
    return Display("JSON", list(_json_tokens(words[:_TOKENS_MAX], one_line)), cut or len(words) > _TOKENS_MAX)


def preview_of(data: bytes | None) -> Display:
    """Format the start of a value for one line of a table."""
    return display_of(data, _PREVIEW_MAX, one_line=True)


def finder(text: str) -> Callable[[bytes], bool]:
    """Return a test of whether a value contains ``text``, whatever the case of ASCII letters.

    A value may have the text with JSON's escapes. If the text is a piece of JSON, its white space need not match,
    because a page shows JSON with its own.
    """
    spellings = {text.encode(errors="surrogateescape").lower(), _NOT_ASCII.sub(_escaped, text).encode().lower()}
    is_json = any(mark in text for mark in '"{[')
    compact = {b"".join(each.split()) for each in spellings} if is_json else set()

    def finds(data: bytes) -> bool:
        data = data.lower()
        if any(each in data for each in spellings):
            return True
        return any(each in b"".join(data.split()) for each in compact)

    return finds if text else lambda data: True


def _escaped(found: re.Match[str]) -> str:
    return json.dumps(found[0])[1:-1]


def _is_json(data: bytes) -> bool:
    if len(data) > _JSON_MAX or data.lstrip()[:1] not in (b"{", b"["):
        return False
    try:
        json.loads(data.decode(), parse_int=str)
    except ValueError, RecursionError:
        return False
    return True


def _json_tokens(words: list[str], one_line: bool) -> Iterator[Token]:
    def line_break(inline: str = "") -> str:
        return inline if one_line else "\n" + "  " * min(depth, _DEPTH_MAX)

    depth = 0
    for word, following in zip(words, [*words[1:], ""], strict=False):
        if word in ("{", "["):
            depth += 1
            yield "", word + line_break()
        elif word in ("}", "]"):
            depth -= 1
            yield "", line_break() + word
        elif word in (",", ":"):
            yield "", word + (line_break(" ") if word == "," else " ")
        elif word[0] in "{[":
            yield "", word[0] + word[-1]
        elif word[0] == '"':
            yield "key" if following == ":" else "string", word
        else:
            yield "literal" if word[0].isalpha() else "number", word


def _hex_dump(data: bytes) -> str:
    def line(at: int) -> str:
        row = data[at : at + 16]
        return f"{at:04x}  {row.hex(' '):47}  " + "".join(chr(byte) if 32 <= byte < 127 else "." for byte in row)

    return "\n".join(map(line, range(0, len(data), 16)))
