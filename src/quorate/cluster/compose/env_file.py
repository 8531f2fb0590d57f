"""Reads ``.env`` and the files of ``env_file``, with the results that Docker Compose has.

Source: the Compose Specification ("Env_file format"), and the output of ``docker-compose config`` where it is silent.
"""

import re
from collections import ChainMap
from collections.abc import Mapping
from typing import Final

from quorate.cluster.compose.text import Interpolation, Origin, Text
from quorate.common import user_files

_SKIPPED: Final = re.compile(r"(?>(?:\s|#.*)*)")
_BLANKS: Final = r"[ \t\v\f\r\x85\xa0]*+"
_NAME: Final = re.compile(rf"(?:export[ \t]+)?([\w.\[\]-]*+)[^\S\n]*+(?:([=:]){_BLANKS}|\n|\Z)")
_VALUE: Final = re.compile(r"""(?s)(["'])((?>(?:\\.|(?!\1)[^\\])*))\1|(?!["'])([^\n]*)""")
_ESCAPE: Final = re.compile(r"(?s)\\(?:0([0-3][0-7]{2})|0(\d{0,3})|(.))")
_ESCAPED: Final = dict(zip('abfnrtv"\\', '\a\b\f\n\r\t\v"\\', strict=True)) | {"$": "$$"}
_UNDECODED: Final = re.compile("[\udc80-\udcff]")


def parse(data: bytes, file: str, variables: Mapping[str, str], earlier: Mapping[str, str]) -> dict[str, str]:
    """Return the assignments of an env file. Raises ConfigError.

    References are looked up in ``variables``, then in the lines above, and then in ``earlier``, which has the
    assignments of the files before this one. Comments may be in any encoding.
    """
    content = user_files.decode(data, file, any_bytes=True)
    found: dict[str, str] = {}
    known = ChainMap(dict(variables), found, dict(earlier))
    start, end, line = 0, 0, 1
    while (skipped := _SKIPPED.match(content, end)) and skipped.end() < len(content):
        line += content.count("\n", start, skipped.end())
        start, origin = skipped.end(), Origin(file, line)
        name = _NAME.match(content, start)
        if not name:
            _require_utf8(content[start:].partition("\n")[0], origin)
            raise origin.error("expected NAME=VALUE, with only letters, digits and _.- in the name")
        end = name.end()
        if name[2]:
            value = _VALUE.match(content, end)
            if not value:
                raise origin.error(f"the value of {name[1]} has no closing quote")
            found[name[1]], end = _value(value, origin, known), value.end()
        elif name[1] in known:
            found[name[1]] = Text(known[name[1]], origin)
    return found


def parse_raw(data: bytes, file: str, variables: Mapping[str, str]) -> dict[str, str]:
    """Return the assignments of a file with ``format: raw``, which has no quotes or references. Raises ConfigError."""
    found: dict[str, str] = {}
    for number, line in enumerate(user_files.decode(data, file, any_bytes=True).split("\n"), 1):
        origin = Origin(file, number)
        name, equals, value = line.removesuffix("\r").lstrip().partition("=")
        if name.startswith("#") or not (name or equals):
            continue
        _require_utf8(line, origin)
        if not re.fullmatch(r"[^ \t]+", name):
            raise origin.error("expected NAME=VALUE, without spaces in the name")
        if equals or name in variables:
            found[name] = Text(value if equals else variables[name], origin)
    return found


def _value(written: re.Match[str], origin: Origin, variables: Mapping[str, str]) -> Text:
    quote, quoted, plain = written.groups()
    text = quoted if quote else plain.partition(" #")[0].rstrip()
    _require_utf8(text, origin)
    if quote == "'":
        return Text(re.sub(r"(?s)\\.", lambda pair: "'" if pair[0] == r"\'" else pair[0], text), origin)
    interpolation = Interpolation(variables)
    value: Text = interpolation.apply(Text(_ESCAPE.sub(_unescaped, text) if quote else text, origin))
    if interpolation.errors:
        raise interpolation.errors[0]
    return value


def _unescaped(escape: re.Match[str]) -> str:
    octal, digits, character = escape.groups()
    if character:
        return _ESCAPED.get(character, escape[0])
    return chr(int(octal, 8)) if octal else f"\\{digits}"


def _require_utf8(text: str, origin: Origin) -> None:
    if _UNDECODED.search(text):
        raise origin.error(user_files.NOT_UTF8)
