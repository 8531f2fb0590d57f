"""The words of a line in Redis's configuration files.

Blanks part them. A word may end with a part in quotes, which may hold blanks: in double quotes with the escapes ``\\n \\r \\t \\b \\a \\xHH`` and a backslash before any other
character for that itself, in single quotes with ``\\'`` alone. Whatever a value holds, ``quoted`` gives one word of one line.
"""

import re

_WORD = re.compile(
    r"""\s*+(?P<plain>[^\s"']*+)(?:"(?P<double>(?:\\.|[^"\\])*+)"|'(?P<single>(?:\\'|[^'])*+)')?(?=\s|$)""", re.ASCII
)
_ESCAPE = re.compile(r"\\(?:x([0-9a-fA-F]{2})|(.))")
_MEANINGS = {"n": "\n", "r": "\r", "t": "\t", "b": "\b", "a": "\a"}
_ESCAPES = {"\n": "\\n", "\r": "\\r", "\t": "\\t", "\b": "\\b", "\a": "\\a", "\\": "\\\\", '"': '\\"'}
_PLAIN = re.compile(r"""[^\x00-\x20\x7f"'\\]+""")
_SPECIAL = re.compile(r"""[\x00-\x1f\x7f"\\]""")


def words(line: str) -> list[str]:
    """Raises ValueError if quotes do not match."""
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
    """``value`` as one word, in quotes only where it needs them."""
    if _PLAIN.fullmatch(value):
        return value
    return '"' + _SPECIAL.sub(lambda found: _ESCAPES.get(found[0], f"\\x{ord(found[0]):02x}"), value) + '"'


def _unescaped(text: str) -> str:
    if "\\" not in text:
        return text
    # a byte above 0x7f is a part of a character: all are put together as bytes
    parts = []
    at = 0
    for escape in _ESCAPE.finditer(text):
        parts.append(text[at : escape.start()].encode("utf-8", "surrogateescape"))
        number, char = escape.groups()
        parts.append(
            bytes([int(number, 16)]) if number else _MEANINGS.get(char, char).encode("utf-8", "surrogateescape")
        )
        at = escape.end()
    parts.append(text[at:].encode("utf-8", "surrogateescape"))
    return b"".join(parts).decode("utf-8", "surrogateescape")
