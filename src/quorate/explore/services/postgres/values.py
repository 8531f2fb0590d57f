"""Decodes captured parameters and rows, by the manual's "Message Formats" and the types' ``send`` functions."""

import struct
import uuid
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from decimal import Decimal
from io import BytesIO
from typing import Final

from quorate.faults.capture import Execution

NULL: Final = "NULL"
_EPOCH: Final = datetime.fromisoformat("2000-01-01")
_BOOL, _BYTEA = 16, 17


def parameters(execution: Execution) -> list[str | bytes]:
    """Return the values for ``$1``, ``$2`` and so on."""
    formats, values, _ = _bind(execution)
    return _decoded(values, _integers(BytesIO(execution.statement.parameter_types), 4), formats)


def rows(execution: Execution) -> list[list[tuple[str, str | bytes]]]:
    """Return the first rows of the result, with the name of each column."""
    names, types = [], []
    rest = execution.statement.columns[2:]
    while rest:
        name, _, rest = rest.partition(b"\0")
        names.append(name.decode(errors="replace"))
        types.append(int.from_bytes(rest[6:10]))
        rest = rest[18:]
    _, _, formats = _bind(execution)
    if formats is None or not names:
        return []
    return [list(zip(names, _decoded(_values(BytesIO(row)), types, formats), strict=False)) for row in execution.rows]


def _bind(execution: Execution) -> tuple[list[int], list[bytes | None], list[int] | None]:
    """Return the formats of the parameters, their values, and the formats of the columns unless they were cut off."""
    if not execution.bind:
        return [], [], []
    body = execution.bind.split(b"\0", 2)[-1]
    stream = BytesIO(body)
    return _integers(stream, 2), _values(stream), _integers(stream, 2) if stream.tell() < len(body) else None


def _integers(stream: BytesIO, size: int) -> list[int]:
    return [int.from_bytes(stream.read(size)) for _ in range(int.from_bytes(stream.read(2)))]


def _values(stream: BytesIO, count: int | None = None) -> list[bytes | None]:
    """Return only the values that were captured completely, because a truncated secret could not be masked."""
    values: list[bytes | None] = []
    for _ in range(int.from_bytes(stream.read(2)) if count is None else count):
        head = stream.read(4)
        length = _integer(head)
        value = stream.read(max(length, 0))
        if len(head) < 4 or len(value) < length:
            break
        values.append(None if length < 0 else value)
    return values


def _decoded(values: Sequence[bytes | None], types: Sequence[int], formats: Sequence[int]) -> list[str | bytes]:
    decoded = []
    for index, value in enumerate(values):
        is_binary = bool(formats and formats[min(index, len(formats) - 1)])
        decoded.append(_value(value, types[index] if index < len(types) else 0, is_binary=is_binary))
    return decoded


def _value(data: bytes | None, oid: int, *, is_binary: bool) -> str | bytes:
    if data is None:
        return NULL
    if oid == _BOOL:
        return "true" if data[:1] in b"\1tT1" else "false"
    with suppress(ValueError, ArithmeticError, struct.error):
        if is_binary and oid in _BINARY:
            return str(_BINARY[oid](data))
        if oid == _BYTEA:
            return data if is_binary else bytes.fromhex(data[2:].decode())
        if b"\0" not in data:
            return data.decode()
    return f"<{len(data)} bytes>"


def _integer(data: bytes) -> int:
    return int.from_bytes(data, signed=True)


def _numeric(data: bytes) -> str:
    count, weight, sign, scale = struct.unpack_from(">hhHh", data)
    if sign not in (0, 0x4000):
        raise ValueError("not a finite number")
    digits = "".join(f"{digit:04}" for digit in struct.unpack_from(f">{count}h", data, 8))
    number = Decimal(f"{'-' if sign else ''}0{digits}e{4 * (weight + 1 - count)}")
    return f"{number:.{scale}f}"


def _array(data: bytes) -> str:
    dimensions, _, oid, count = struct.unpack_from(">iiii", data + bytes(4))
    if dimensions > 1:
        raise ValueError("more than one dimension")
    return "{" + ",".join(str(_value(item, oid, is_binary=True)) for item in _values(BytesIO(data[20:]), count)) + "}"


_BINARY: Final[dict[int, Callable[[bytes], object]]] = {
    **dict.fromkeys((20, 21, 23, 26), _integer),
    **dict.fromkeys((1000, 1005, 1007, 1009, 1015, 1016, 2951), _array),
    700: lambda data: f"{struct.unpack('>f', data)[0]:.7g}",
    701: lambda data: struct.unpack(">d", data)[0],
    1082: lambda data: _EPOCH.date() + timedelta(days=_integer(data)),
    1114: lambda data: _EPOCH + timedelta(microseconds=_integer(data)),
    1184: lambda data: f"{_EPOCH + timedelta(microseconds=_integer(data))}+00",
    1700: _numeric,
    2950: lambda data: uuid.UUID(bytes=data),
    3802: lambda data: data[1:].decode(),  # jsonb begins with a version.
}
"""The decoders of the binary formats, by the OID in ``pg_type``."""
