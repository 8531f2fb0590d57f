"""Decodes captured parameters and rows, by the section "Binary Protocol Resultset" of MySQL's protocol."""

import re
import struct
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from io import BytesIO
from typing import Final

from quorate.explore.services.postgres.values import NULL
from quorate.faults.capture import Execution
from quorate.faults.protocols import mysql_wire as wire

_NUMBERS: Final = {1: "b", 2: "h", 3: "i", 4: "f", 5: "d", 8: "q", 9: "i", 13: "h"}
"""The formats for ``struct``, by the type's number."""
_NULL, _TIMESTAMP, _DATE, _TIME, _DATETIME, _STRING = 6, 7, 10, 11, 12, 254
_UNSIGNED_COLUMN, _UNSIGNED_PARAMETER = 0x20, 0x80
_TEXT_NULL: Final = b"\xfb"
_ESCAPES: Final = {"0": "\0", "b": "\b", "n": "\n", "r": "\r", "t": "\t", "Z": "\x1a", "%": r"\%", "_": r"\_"}
_Type = tuple[int, bool]
"""The number of a type, and whether it is unsigned."""


def unquoted(literal: str) -> str:
    """Return the value of a string literal, or "?" if its end is missing."""
    quote = literal[0]
    if not literal.endswith(quote, 1):
        return "?"
    return re.sub(rf"(?s)\\(.)|{quote}{quote}", lambda found: _ESCAPES.get(found[1], found[1] or quote), literal[1:-1])


def parameters(execution: Execution) -> list[str | bytes]:
    """Return the values for the placeholders, in their order."""
    described = execution.statement.parameter_types
    types = [(kind, bool(flags & _UNSIGNED_PARAMETER)) for kind, flags in struct.iter_unpack("BB", described)]
    stream = BytesIO(execution.bind[wire.NULL_BITMAP :])
    nulls = wire.integer(stream.read((len(types) + 7) // 8))
    if stream.read(1) == b"\1":
        stream.read(len(described))
    return _complete(_binary_values(stream, types, nulls))


def rows(execution: Execution) -> list[list[tuple[str, str | bytes]]]:
    """Return the first rows of the result, with the name of each column."""
    names, types = [], []
    for packet in wire.packets(execution.statement.columns):
        stream = BytesIO(packet[wire.HEAD :])
        *_, name, _, details = (_string(stream) for _ in range(7))
        names.append(name.decode(errors="replace"))
        types.append((details[6], bool(details[7] & _UNSIGNED_COLUMN)))
    values = [_binary_row(row, types) if execution.bind else _text_row(row) for row in execution.rows]
    return [list(zip(names, _complete(row), strict=False)) for row in values]


def _complete(values: Iterable[str | bytes]) -> list[str | bytes]:
    """Return only the values that were captured completely, because a truncated secret could not be masked."""
    complete: list[str | bytes] = []
    with suppress(IndexError, struct.error):
        complete.extend(values)
    return complete


def _text_row(row: bytes) -> Iterator[str | bytes]:
    stream = BytesIO(row)
    while stream.tell() < len(row):
        if row.startswith(_TEXT_NULL, stream.tell()):
            stream.read(1)
            yield NULL
        else:
            yield _value(stream, _STRING)


def _binary_row(row: bytes, types: Sequence[_Type]) -> Iterator[str | bytes]:
    stream = BytesIO(row[1:])
    nulls = wire.integer(stream.read((len(types) + 9) // 8)) >> 2  # The first two bits are reserved.
    return _binary_values(stream, types, nulls)


def _binary_values(stream: BytesIO, types: Sequence[_Type], nulls: int) -> Iterator[str | bytes]:
    for index, (kind, is_unsigned) in enumerate(types):
        yield NULL if nulls >> index & 1 or kind == _NULL else _value(stream, kind, is_unsigned=is_unsigned)


def _string(stream: BytesIO) -> bytes:
    length = wire.read_length(stream)
    if length > len(stream.getvalue()) - stream.tell():
        raise IndexError("the end of the value was not captured")
    return stream.read(length)


def _value(stream: BytesIO, kind: int, *, is_unsigned: bool = False) -> str | bytes:
    if code := _NUMBERS.get(kind):
        layout = struct.Struct("<" + (code.upper() if is_unsigned and code not in "fd" else code))
        (number,) = layout.unpack(stream.read(layout.size))
        return f"{number:.7g}" if code == "f" else str(number).removesuffix(".0")
    data = _string(stream)
    if kind in (_TIMESTAMP, _DATE, _DATETIME):
        year, month, day, *time = struct.unpack("<H5BI", data.ljust(11, b"\0"))
        return f"{year:04}-{month:02}-{day:02}" + ("" if kind == _DATE else f" {_time(*time)}")
    if kind == _TIME:
        is_negative, days, hours, *rest = struct.unpack("<BI3BI", data.ljust(12, b"\0"))
        return ("-" if is_negative else "") + _time(24 * days + hours, *rest)
    try:
        return data if b"\0" in data else data.decode()
    except UnicodeDecodeError:
        return data


def _time(hours: int, minutes: int, seconds: int, microseconds: int) -> str:
    return f"{hours:02}:{minutes:02}:{seconds:02}" + (f".{microseconds:06}" if microseconds else "")
