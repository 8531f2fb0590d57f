"""What Docker Compose makes of a value without quotes, and of a command that is one string.

Compose reads ``0123`` or ``1.10`` as a number, and then prints that number again. So a container gets ``83`` or
``1.1``, also as its password. Source: the output of ``docker-compose config``.
"""

import math
import re
from contextlib import suppress
from datetime import datetime
from decimal import Decimal
from typing import Final

_INTEGER: Final = re.compile(r"(?ai)[-+]?(?:0x[0-9a-f]{1,64}|0b[01]{1,64}|0o[0-7]{1,64}|(0[0-7]{0,64})|[1-9]\d{0,19})")
_FLOAT: Final = re.compile(r"(?a)[-+]?(?:\.\d+|\d+(?:\.\d*)?)(?:[eE][-+]?\d+)?")
_TIME: Final = re.compile(
    r"(?a)(\d{4})-(\d\d?)-(\d\d?)(?:([Tt ])(\d\d?):(\d\d?):(\d\d?)(\.\d{1,9})?(Z|[-+]\d\d:\d\d)?)?"
)
_PIECE: Final = re.compile(
    r"""(?s)(?P<escaped>\\.)|'(?P<single>[^']*)'|"(?P<double>(?>(?:\\.|[^"\\])*))"|(?P<blank>[ \t\r\n]+)"""
    r"""|(?P<end>[;&|<>])|(?P<plain>`[^`]*`|\$\([^)]*\)|[^\\'"])|(?P<unclosed>.)"""
)
_ESCAPE: Final = re.compile(r"(?s)\\(.)")


def printed(plain: str) -> str:
    """Return the text that a container gets for a value without quotes."""
    if plain in ("True", "TRUE", "False", "FALSE"):
        return plain.lower()
    if time := _TIME.fullmatch(plain):
        return _time(time)
    digits = plain if plain.startswith("_") else plain.replace("_", "")
    if (integer := _INTEGER.fullmatch(digits)) and digits != "-0":
        number = int(digits, 8 if integer[1] else 0)
        if -(1 << 63) <= number < 1 << 64:
            return str(number)
    if _FLOAT.fullmatch(digits) and math.isfinite(float(digits)):
        shortest = Decimal(repr(float(digits))).normalize()
        mantissa, _, exponent = f"{shortest:e}".partition("e")
        return f"{shortest:f}" if -4 <= int(exponent) < 6 else f"{mantissa}e{int(exponent):+03}"
    return plain


def _time(written: re.Match[str]) -> str:
    year, month, day, separator, hour, minute, second, fraction, zone = written.groups("")
    if (separator in ("T", "t")) == bool(zone):
        with suppress(ValueError):
            moment = datetime(int(year), int(month), int(day), int(hour or 0), int(minute or 0), int(second or 0))
            offset = zone.replace(":", "").strip("Z") or "+0000"
            return f"{moment}{fraction.rstrip('0').rstrip('.')} {offset} {'UTC' if offset == '+0000' else offset}"
    return written[0]


def words(command: str) -> list[str]:
    """Split a command. No shell runs it, and Compose drops everything from the first operator. Raises ValueError."""
    found: list[list[str]] = [[]]
    for piece in _PIECE.finditer(command):
        kind = str(piece.lastgroup)
        if kind == "unclosed":
            raise ValueError("no closing quote")
        if kind == "end":
            if piece[0] == ">" and "".join(found[-1])[:1].isdigit():  # It is a descriptor, as in 2>&1.
                found.pop()
            break
        if kind == "blank":
            found.append([])
        else:
            found[-1].append(_ESCAPE.sub(_unescaped, piece[kind]) if kind in ("escaped", "double") else piece[kind])
    return ["".join(pieces) for pieces in found if pieces]


def _unescaped(escape: re.Match[str]) -> str:
    return {"n": "\n", "t": "\t"}.get(escape[1], escape[1])
