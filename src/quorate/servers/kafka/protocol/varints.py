"""Variable-length integers and strings.

A varint has seven bits in each byte, least significant first. Compact lengths and tags are unsigned, and record fields
are zigzag-encoded. A string is prefixed with its length as an int16, with -1 for null. In flexible versions, the prefix
is an unsigned varint of the length plus one, with 0 for null.
"""

from struct import Struct

from quorate.errors import RemoteProtocolError

Data = bytes | bytearray | memoryview
STRING_MAX = 32_767
"""The maximum length of a string in bytes. Kafka applies this limit in flexible versions too."""


def check_limit(limit: int, count: int, what: str) -> None:
    """Raise RemoteProtocolError if a decoded length or count exceeds its limit."""
    if count > limit:
        raise RemoteProtocolError(f"{count} {what}, expected at most {limit}")


def read_uvarint(data: Data, at: int) -> tuple[int, int]:
    """Return an unsigned 32-bit varint and its end. Raises RemoteProtocolError if it is truncated or over 5 bytes."""
    if at < len(data) and data[at] < 128:
        return data[at], at + 1
    return _read_long(data, at, 5)


def read_varint(data: Data, at: int) -> tuple[int, int]:
    """Return a signed varint of up to 64 bits and its end. Raises RemoteProtocolError."""
    if at < len(data) and data[at] < 128:
        return data[at] >> 1 ^ -(data[at] & 1), at + 1
    value, at = _read_long(data, at, 10)
    return value >> 1 ^ -(value & 1), at


def read_varint32(data: Data, at: int) -> tuple[int, int]:
    """Return a signed 32-bit varint, as Java's ``readVarint`` accepts it, and its end. Raises RemoteProtocolError."""
    value, at = read_uvarint(data, at)
    if value >> 32:
        raise RemoteProtocolError(f"variable-length integer that ends at byte {at} has more than 32 bits")
    return value >> 1 ^ -(value & 1), at


def _read_long(data: Data, at: int, longest: int) -> tuple[int, int]:
    try:
        value = data[at] & 127
        for shift in range(7, 7 * longest, 7):
            at += 1
            byte = data[at]
            if byte < 128:
                return value | byte << shift, at + 1
            value |= (byte & 127) << shift
    except IndexError:
        pass
    raise RemoteProtocolError(f"variable-length integer that ends at byte {at} is truncated or too long")


_ONE_BYTE = tuple(bytes((value,)) for value in range(128))


def pack_uvarint(value: int) -> bytes:
    if 0 <= value < 128:
        return _ONE_BYTE[value]
    if value < 1 << 14:
        return bytes((value & 127 | 128, value >> 7))
    out = bytearray()
    while value > 127:
        out.append(value & 127 | 128)
        value >>= 7
    out.append(value)
    return bytes(out)


def pack_varint(value: int) -> bytes:
    if 0 <= value < 64:
        return _ONE_BYTE[value << 1]
    return pack_uvarint(value << 1 if value >= 0 else (-value << 1) - 1)


_I16 = Struct(">h")


def pack_string(text: str | None) -> bytes:
    if text is None:
        return b"\xff\xff"
    raw = text.encode()
    return _I16.pack(len(raw)) + raw


def pack_compact(text: str | None) -> bytes:
    if text is None:
        return b"\0"
    raw = text.encode()
    return pack_uvarint(len(raw) + 1) + raw
