"""A parser for Java properties files, such as zoo.cfg and server.properties (java.util.Properties.load).

It yields the same keys and values as Java: ``#`` and ``!`` start comments; ``=``, ``:`` or whitespace separate;
backslashes continue lines and escape characters. There is one difference: a file that is valid UTF-8 is read as UTF-8,
whereas Java reads Latin-1 and turns ``é`` into two letters. Any other file is read as Latin-1.
"""

import re
from typing import NamedTuple

from quorate.common import user_files
from quorate.errors import ConfigError

MAX_FILE_BYTES = 1 << 20
"""The maximum size of a configuration file. A larger file was probably named by mistake."""

_BLANKS = " \t\f"
_ESCAPES = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}


class Property(NamedTuple):
    """One setting, with key and value trimmed as Apache does. ``line`` is the key's line number, starting at 1."""

    key: str
    value: str
    line: int


def read(path: str) -> str:
    """Read and decode a properties file, or a file that holds one value. Raises ConfigError."""
    return decode(user_files.read_bytes(path, MAX_FILE_BYTES), path)


def decode(data: bytes, file: str) -> str:
    """Decode a properties file. Raises ConfigError if it is too large or binary."""
    if len(data) > MAX_FILE_BYTES:
        raise ConfigError(f"the file is larger than {MAX_FILE_BYTES} bytes, expected a configuration file", file)
    if b"\0" in data:
        raise ConfigError("the file holds binary data, not a configuration", file)
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError:
        return data.decode("latin-1")


def parse(text: str, file: str) -> list[Property]:
    """Return the settings in file order, including repeated keys. Raises ConfigError."""
    found = []
    lines = text.replace("\r\n", "\n").replace("\r", "\n").split("\n")
    index = 0
    while index < len(lines):
        start = index
        line = lines[index].lstrip(_BLANKS)
        index += 1
        if not line or line[0] in "#!":
            continue
        while _continues(line):
            line = line[:-1]
            if index == len(lines):
                break
            line += lines[index].lstrip(_BLANKS)
            index += 1
        key, value = _split(line)
        key, value = _unescape(key, file, start + 1), _unescape(value, file, start + 1)
        found.append(Property(key.strip(), value.strip(), start + 1))
    return found


def parse_int(text: str) -> int | None:
    """Parse a number as Java's ``Long.parseLong`` does. Return None if that would fail."""
    digits = text[1:] if text[:1] in ("+", "-") else text
    if not (digits.isascii() and digits.isdigit() and len(digits) <= 64):
        return None
    number = int(text)
    return number if -(1 << 63) <= number < 1 << 63 else None


def escape(value: str) -> str:
    """Escape ``value`` so that both Java and this module read it back unchanged."""
    out = []
    for char in value:
        if char == "\\":
            out.append("\\\\")
        elif " " <= char <= "~":
            out.append(char)
        else:
            encoded = char.encode("utf-16-be", "surrogatepass")
            out += [f"\\u{encoded[at : at + 2].hex()}" for at in range(0, len(encoded), 2)]
    return "".join(out)


def unescape(value: str, source: str) -> str:
    """Return what Java reads if ``value`` is written into a properties file. Raises ConfigError.

    Container images write their environment variables into such a file without escaping them. A line break without a
    backslash stays part of the value.
    """
    joined = re.sub(r"(\\\\)|\\\r?\n[ \t\f]*", lambda match: match[1] or "", value)
    return _unescape(joined, source, None).strip()


def _continues(line: str) -> bool:
    return (len(line) - len(line.rstrip("\\"))) % 2 == 1


def _split(line: str) -> tuple[str, str]:
    at = 0
    while at < len(line) and line[at] not in "=:" and line[at] not in _BLANKS:
        at += 2 if line[at] == "\\" else 1
    at = min(at, len(line))
    rest = line[at:].lstrip(_BLANKS)
    if rest and rest[0] in "=:":
        rest = rest[1:].lstrip(_BLANKS)
    return line[:at], rest


def _unescape(text: str, file: str, line: int | None) -> str:
    if "\\" not in text:
        return text
    out = []
    at = 0
    while at < len(text):
        char = text[at]
        at += 1
        if char != "\\" or at == len(text):
            out.append(char)
            continue
        char = text[at]
        at += 1
        if char == "u":
            digits = text[at : at + 4]
            if len(digits) < 4 or not all(digit in "0123456789abcdefABCDEF" for digit in digits):
                raise ConfigError(f"\\u is followed by {digits!r}, expected four hexadecimal digits", file, line)
            out.append(chr(int(digits, 16)))
            at += 4
        else:
            out.append(_ESCAPES.get(char, char))
    # Java strings are UTF-16, so two \u escapes may form one character.
    return "".join(out).encode("utf-16-le", "surrogatepass").decode("utf-16-le", "replace")
