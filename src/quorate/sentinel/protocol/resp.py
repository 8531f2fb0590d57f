"""RESP2 and RESP3, the protocol of Redis: values to bytes and back. ``requests`` has the way from bytes to requests.

A value is a plain Python value, and its type says how it is sent:

| Python | RESP |
| --- | --- |
| str | simple string; line ends in it become spaces |
| ReplyError | error; the text starts with its code: ``ReplyError("ERR no such master")`` |
| bytes | bulk string |
| Verbatim | verbatim string; a bulk string in RESP2 |
| int | integer |
| bool, float | boolean, double; in RESP2 an integer 0 or 1, a bulk string |
| None | null; in RESP2 a null bulk string |
| NULL_ARRAY | null; in RESP2 a null array |
| list | array |
| dict | map; in RESP2 an array of keys and values in turn |
| Members | set; an array in RESP2 |
| Push | push; an array in RESP2 |

The reader keeps what is incomplete and takes any division of the stream into pieces. Lengths, counts and depth are checked before memory
is taken. ProtocolError ends the connection.

Sources: the RESP specification on redis.io, and the answers of redis-server 7.0.15 to malformed input.
"""

from typing import Final

from quorate.errors import RemoteProtocolError

INLINE_MAX = 64 * 1024
"""Bytes in a line: an inline command, or the number in front of an array or a bulk string."""
REPLY_BYTES_MAX = 16 << 20
"""Bytes in one reply. The longest ones are INFO of a master with thousands of replicas."""
ITEMS_MAX = 1 << 20
"""Values in one reply, at all depths together."""
DEPTH_MAX = 32
"""Arrays in arrays."""


class ProtocolError(RemoteProtocolError):
    """The peer sent bytes that are not RESP, or more than the limits allow. ``requests``: the complete requests that came before them."""

    def __init__(self, message: str, requests: "list[list[bytes]] | None" = None) -> None:
        super().__init__(message)
        self.requests = requests or []


class ReplyError(str):
    """An error reply; its first word is the code."""

    __slots__ = ()

    @property
    def code(self) -> str:
        return self.partition(" ")[0]


class Verbatim(bytes):
    """Text for people, such as INFO."""

    __slots__ = ()


class RespSet(list["Value"]):
    """A set; a list here, because its order is kept on the wire."""

    __slots__ = ()


class Push(list["Value"]):
    """Something the server says unasked: a published message."""

    __slots__ = ()


class NullArray:
    """The type of NULL_ARRAY."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "NULL_ARRAY"

    def __bool__(self) -> bool:
        return False


NULL_ARRAY: Final = NullArray()

Value = str | bytes | int | float | None | NullArray | list["Value"] | dict["Value", "Value"]
"""What can be sent and received. ReplyError, Verbatim, Members and Push are among them as subclasses."""


# ---- writing


def encode(value: Value, protocol: int = 2) -> bytes:
    """The bytes of ``value`` for a connection that speaks RESP ``protocol`` (2 or 3)."""
    pieces: list[bytes] = []
    _encode(value, protocol, pieces)
    return b"".join(pieces)


def command(*arguments: str | bytes | int) -> bytes:
    """A request as clients send it: an array of bulk strings."""
    pieces = [b"*%d\r\n" % len(arguments)]
    for argument in arguments:
        data = argument if isinstance(argument, bytes) else str(argument).encode("utf-8", "surrogateescape")
        pieces.append(b"$%d\r\n%b\r\n" % (len(data), data))
    return b"".join(pieces)


def _encode(value: Value, protocol: int, pieces: list[bytes]) -> None:
    if isinstance(value, bytes):
        if protocol > 2 and isinstance(value, Verbatim):
            pieces.append(b"=%d\r\ntxt:%b\r\n" % (len(value) + 4, value))
        else:
            pieces.append(b"$%d\r\n%b\r\n" % (len(value), value))
    elif isinstance(value, str):
        line = value.replace("\r", " ").replace("\n", " ").encode("utf-8", "surrogateescape")
        pieces.append((b"-%b\r\n" if isinstance(value, ReplyError) else b"+%b\r\n") % line)
    elif isinstance(value, bool):
        pieces.append((b"#t\r\n" if value else b"#f\r\n") if protocol > 2 else b":%d\r\n" % value)
    elif isinstance(value, int):
        pieces.append(b":%d\r\n" % value)
    elif value is None:
        pieces.append(b"_\r\n" if protocol > 2 else b"$-1\r\n")
    elif isinstance(value, list):
        mark = b"*"
        if protocol > 2:
            mark = b">" if isinstance(value, Push) else b"~" if isinstance(value, RespSet) else b"*"
        pieces.append(b"%b%d\r\n" % (mark, len(value)))
        for item in value:
            _encode(item, protocol, pieces)
    elif isinstance(value, dict):
        pieces.append(b"%%%d\r\n" % len(value) if protocol > 2 else b"*%d\r\n" % (2 * len(value)))
        for key, item in value.items():
            _encode(key, protocol, pieces)
            _encode(item, protocol, pieces)
    elif isinstance(value, float):
        text = b"%.17g" % value
        pieces.append(b",%b\r\n" % text if protocol > 2 else b"$%d\r\n%b\r\n" % (len(text), text))
    else:
        pieces.append(b"_\r\n" if protocol > 2 else b"*-1\r\n")


# ---- reading


def parse_integer(text: bytes) -> int | None:
    """A decimal number of 64 bits as Redis reads it: no plus sign, no spaces, no zeros in front."""
    digits = text[1:] if text[:1] == b"-" else text
    if not digits.isdigit() or (digits[:1] == b"0" and text != b"0") or len(digits) > 19:
        return None
    number = int(text)
    return number if -(1 << 63) <= number < 1 << 63 else None


class _OpenAggregate:
    """An array, map, set or push of which values are still to come."""

    __slots__ = ("items", "kind", "left")

    def __init__(self, kind: int, left: int) -> None:
        self.kind = kind
        self.left = left
        self.items: list[Value] = []


_AGGREGATES = frozenset(b"*%~>|")
_BULKS = frozenset(b"$=!")


class ReplyParser:
    """Reads what a server sends."""

    __slots__ = ("_buffer", "_count", "_max", "_open", "_size")

    def __init__(self, bytes_max: int = REPLY_BYTES_MAX) -> None:
        self._max = bytes_max
        self._buffer = bytearray()
        self._open: list[_OpenAggregate] = []
        """The outermost one first."""
        self._size = 0
        """Bytes of the unfinished reply that are no longer in the buffer."""
        self._count = 0

    def feed(self, data: bytes) -> list[Value]:
        """The replies that ``data`` completes, in order."""
        buffer = self._buffer
        buffer += data
        replies: list[Value] = []
        at = 0
        while at < len(buffer):
            end = buffer.find(b"\r\n", at)
            if end < 0:
                if len(buffer) - at > INLINE_MAX:
                    raise ProtocolError(f"a line of a reply has more than {INLINE_MAX} bytes")
                break
            kind = buffer[at]
            line = bytes(buffer[at + 1 : end])
            following = end + 2
            if kind in _BULKS:
                length = self._length(kind, line, self._max)
                if length >= 0:
                    if len(buffer) < following + length + 2:
                        break
                    value: Value = _bulk(kind, bytes(buffer[following : following + length]))
                    following += length + 2
                    if buffer[following - 2 : following] != b"\r\n":
                        raise ProtocolError(f"a bulk string of {length} bytes does not end there")
                else:
                    value = None
            elif kind in _AGGREGATES:
                length = self._length(kind, line, ITEMS_MAX)
                if length > 0 or kind == 0x7C:
                    if len(self._open) >= DEPTH_MAX:
                        raise ProtocolError(f"a reply has more than {DEPTH_MAX} levels")
                    self._open.append(_OpenAggregate(kind, length * 2 if kind in b"%|" else length))
                    self._account(following - at)
                    at = following
                    continue
                value = NULL_ARRAY if length < 0 else _aggregate(kind, [])
            else:
                value = _scalar(kind, line)
            self._account(following - at)
            at = following
            if self._add(value, replies):
                self._size = self._count = 0
        del buffer[:at]
        return replies

    def _account(self, size: int) -> None:
        self._size += size
        self._count += 1
        if self._size > self._max or self._count > ITEMS_MAX:
            raise ProtocolError(f"a reply has more than {self._max} bytes or {ITEMS_MAX} values")

    def _length(self, kind: int, line: bytes, maximum: int) -> int:
        length = parse_integer(line)
        if length is None or not -1 <= length <= maximum:
            raise ProtocolError(f"invalid length {line[:32]!r} after {chr(kind)!r} in a reply, expected 0 to {maximum}")
        return length

    def _add(self, value: Value, replies: list[Value]) -> bool:
        """Put a finished value where it belongs; says whether that finished a reply."""
        while self._open:
            inner = self._open[-1]
            inner.items.append(value)
            inner.left -= 1
            if inner.left > 0:
                return False
            self._open.pop()
            if inner.kind == 0x7C:
                return False  # attributes tell about the value that follows them; no command here needs them
            value = _aggregate(inner.kind, inner.items)
        replies.append(value)
        return True


def _bulk(kind: int, data: bytes) -> Value:
    if kind == 0x24:  # $
        return data
    if kind == 0x3D:  # =
        return Verbatim(data[4:])
    return ReplyError(data.decode("utf-8", "surrogateescape"))


def _aggregate(kind: int, items: list[Value]) -> Value:
    if kind == 0x2A:  # *
        return items
    if kind == 0x3E:  # >
        return Push(items)
    if kind == 0x7E:  # ~
        return RespSet(items)
    try:
        return dict(zip(items[::2], items[1::2], strict=True))
    except TypeError:
        raise ProtocolError("a map in a reply has a key that is an array or a map") from None


def _scalar(kind: int, line: bytes) -> Value:
    if kind == 0x2B:  # +
        return line.decode("utf-8", "surrogateescape")
    if kind == 0x2D:  # -
        return ReplyError(line.decode("utf-8", "surrogateescape"))
    if kind == 0x3A:  # :
        number = parse_integer(line)
        if number is not None:
            return number
    elif kind == 0x5F and not line:  # _
        return None
    elif kind == 0x23 and line in (b"t", b"f"):  # #
        return line == b"t"
    elif kind == 0x2C:  # ,
        try:
            return float(line)
        except ValueError:
            pass
    elif kind == 0x28 and len(line) <= 1000:  # (
        try:
            return int(line)
        except ValueError:
            pass
    raise ProtocolError(f"{(bytes((kind,)) + line)[:32]!r} is no reply of RESP")
