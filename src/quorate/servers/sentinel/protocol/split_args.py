r"""The splitting and quoting of arguments in Redis configuration files (``sdssplitargs`` in Redis).

Whitespace separates words. A word may end with a quoted part, which can contain whitespace. Double quotes support the
escapes ``\n \r \t \b \a \xHH``, and a backslash before any other character yields that character. Single quotes
support only ``\'``. ``quoted`` turns any value into one word on one line.
"""

import re
from collections.abc import Sequence

_WORD = re.compile(
    r"""\s*+(?P<plain>[^\s"']*+)(?:"(?P<double>(?>(?:\\.|[^"\\])*))"|'(?P<single>(?>(?:\\'|[^'])*))')?(?=\s|$)""",
    re.ASCII,
)
_ESCAPE = re.compile(r"\\(?:x([0-9a-fA-F]{2})|(.))")
_ESCAPED_CHARACTERS = {"n": "\n", "r": "\r", "t": "\t", "b": "\b", "a": "\a"}
_ESCAPES = {"\n": "\\n", "\r": "\\r", "\t": "\\t", "\b": "\\b", "\a": "\\a", "\\": "\\\\", '"': '\\"'}
_PLAIN = re.compile(r"""[^\x00-\x20\x7f"'\\]+""")
_SPECIAL = re.compile(r"""[\x00-\x1f\x7f"\\]""")


def words(line: str) -> list[str]:
    """Split a line into words. Raise ValueError if its quotes are unbalanced."""
    line = line.strip(" \t\r\n\v\f")
    found: list[str] = []
    at = 0
    while at < len(line):
        word = _WORD.match(line, at)
        if word is None:
            raise ValueError("unbalanced quotes")
        plain, double, single = word.group("plain", "double", "single")
        found.append(plain + _unescaped(double or "") + (single or "").replace("\\'", "'"))
        at = word.end()
    return found


def quoted(value: str) -> str:
    """Return ``value`` as one word, quoted only if necessary."""
    if _PLAIN.fullmatch(value):
        return value
    return '"' + _SPECIAL.sub(lambda found: _ESCAPES.get(found[0], f"\\x{ord(found[0]):02x}"), value) + '"'


def joined(values: Sequence[str]) -> str:
    """Return a line that ``words`` splits into ``values``."""
    plain = all(values) and _PLAIN.fullmatch("".join(values))
    return " ".join(values if plain else map(quoted, values))


def _unescaped(text: str) -> str:
    if "\\" not in text:
        return text
    # An escaped byte above 0x7f is part of a UTF-8 character, so the parts are joined as bytes.
    parts = []
    at = 0
    for escape in _ESCAPE.finditer(text):
        parts.append(text[at : escape.start()].encode("utf-8", "surrogateescape"))
        number, char = escape.groups()
        parts.append(
            bytes([int(number, 16)])
            if number
            else _ESCAPED_CHARACTERS.get(char, char).encode("utf-8", "surrogateescape")
        )
        at = escape.end()
    parts.append(text[at:].encode("utf-8", "surrogateescape"))
    return b"".join(parts).decode("utf-8", "surrogateescape")
