"""The encoder and reply parser for RESP2 and RESP3, the Redis protocol. ``requests`` has the request parser.

A value is a plain Python value, and its type determines its encoding:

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
| dict | map; in RESP2 an array of alternating keys and values |
| RespSet | set; an array in RESP2 |
| Push | push; an array in RESP2 |

The parser buffers incomplete input, so the stream may be split anywhere. It checks lengths, counts and depth before it
allocates memory. A ProtocolError ends the connection.

Sources: the RESP specification on redis.io, and the replies of redis-server 7.0.15 to malformed input.
"""

from collections.abc import Callable
from typing import Final

from quorate.errors import QuorateError, RemoteProtocolError

INLINE_MAX = 64 * 1024
"""The size limit of a line in bytes: an inline command, or the header of an array or bulk string."""
REPLY_BYTES_MAX = 16 << 20
"""The size limit of a reply in bytes. The longest replies are the INFO of a master with thousands of replicas."""
ITEMS_MAX = 1 << 20
"""The limit on the number of values in a reply, at all depths together."""
DEPTH_MAX = 32
"""The limit on the nesting of aggregates."""

_SHORT: Final = 1024
"""Most counts and lengths are below this. Looking them up is faster than parsing or formatting them."""
_SHORT_INTEGERS: Final = {b"%d" % number: number for number in range(_SHORT)}
_SHORT_BULK_HEADERS: Final = [b"$%d\r\n" % length for length in range(_SHORT)]


class ProtocolError(RemoteProtocolError):
    """The peer sent invalid RESP or exceeded a limit."""


class ReplyError(str):
    """An error reply. Its first word is the error code."""

    @property
    def code(self) -> str:
        return self.partition(" ")[0]


class CommandError(QuorateError):
    """A client's command is rejected. The dispatcher sends ``reply``, whose text must start with an error code."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.reply = ReplyError(text)


Completion = Callable[[ReplyError | None], None]
"""The callback of a command that may finish later. It receives None on success, or else the error reply."""


class Verbatim(bytes):
    """A verbatim string: human-readable text, such as that of CLIENT LIST."""


class RespSet(list["Value"]):
    """A RESP set. It is a list here, because its order is preserved on the wire."""


class Push(list["Value"]):
    """An out-of-band message from the server, such as a published message."""


class NullArray:
    """The type of NULL_ARRAY."""

    def __repr__(self) -> str:
        return "NULL_ARRAY"

    def __bool__(self) -> bool:
        return False


NULL_ARRAY: Final = NullArray()

Value = str | bytes | int | float | None | NullArray | list["Value"] | dict["Value", "Value"]
"""Any value that can be sent or received. ReplyError, Verbatim, RespSet and Push are included as subclasses."""


# ---- Encoding


def encode(value: Value, protocol: int = 2) -> bytes:
    """Encode ``value`` for the RESP version ``protocol`` (2 or 3)."""
    pieces: list[bytes] = []
    _encode(value, protocol, pieces)
    return b"".join(pieces)


def command(*arguments: str | bytes | int) -> bytes:
    """Encode a request as an array of bulk strings."""
    pieces = [b"*%d\r\n" % len(arguments)]
    for argument in arguments:
        data = argument if isinstance(argument, bytes) else str(argument).encode("utf-8", "surrogateescape")
        _encode_bulk(data, pieces)
    return b"".join(pieces)


def _encode_bulk(data: bytes, pieces: list[bytes]) -> None:
    length = len(data)
    pieces.append(_SHORT_BULK_HEADERS[length] if length < _SHORT else b"$%d\r\n" % length)
    pieces.append(data)
    pieces.append(b"\r\n")


def _encode(value: Value, protocol: int, pieces: list[bytes]) -> None:
    if isinstance(value, bytes):
        if protocol > 2 and isinstance(value, Verbatim):
            pieces.append(b"=%d\r\ntxt:%b\r\n" % (len(value) + 4, value))
        else:
            _encode_bulk(value, pieces)
    elif isinstance(value, str):
        line = value.replace("\r", " ").replace("\n", " ").encode("utf-8", "surrogateescape")
        pieces.append(b"-%b\r\n" % line if isinstance(value, ReplyError) else b"+%b\r\n" % line)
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


# ---- Parsing


def to_text(word: bytes) -> str:
    """Decode an argument or a bulk string. ``to_bulk`` restores any bytes that are not UTF-8."""
    return word.decode("utf-8", "surrogateescape")


def to_bulk(value: object) -> bytes:
    """Return the bulk string of a text or a number."""
    return str(value).encode("utf-8", "surrogateescape")


def parse_integer(text: bytes) -> int | None:
    """Parse a 64-bit integer as Redis does: no plus sign, spaces or leading zeros. Return None if it is invalid."""
    number = _SHORT_INTEGERS.get(text)
    if number is not None:
        return number
    digits = text[1:] if text[:1] == b"-" else text
    if not digits.isdigit() or (digits[:1] == b"0" and text != b"0") or len(digits) > 19:
        return None
    number = int(text)
    return number if -(1 << 63) <= number < 1 << 63 else None


class _OpenAggregate:
    """An array, map, set or push whose values have not all arrived."""

    def __init__(self, kind: int, left: int) -> None:
        self.kind = kind
        self.left = left
        self.items: list[Value] = []


_AGGREGATES = frozenset(b"*%~>|")
_BULKS = frozenset(b"$=!")


class ReplyParser:
    """The incremental parser for a server's replies."""

    def __init__(self, bytes_max: int = REPLY_BYTES_MAX) -> None:
        self._max = bytes_max
        self._buffer = bytearray()
        """The incomplete line or bulk string."""
        self._needed = 0
        """The size in bytes that the buffer must reach before its bulk string is complete, or 0."""
        self._open: list[_OpenAggregate] = []
        """The incomplete aggregates, outermost first."""
        self._size = 0
        """The number of bytes of the current reply that have already left the buffer."""
        self._count = 0

    def feed(self, data: bytes) -> list[Value]:
        """Return the replies that ``data`` completes, in order."""
        buffer = data
        if self._buffer:
            self._buffer += data
            if len(self._buffer) < self._needed:
                return []
            buffer = bytes(self._buffer)
            self._buffer.clear()
            self._needed = 0
        replies: list[Value] = []
        at = 0
        while at < len(buffer):
            end = buffer.find(b"\r\n", at)
            if end < 0:
                if len(buffer) - at > INLINE_MAX:
                    raise ProtocolError(f"a line of a reply has more than {INLINE_MAX} bytes")
                break
            kind = buffer[at]
            line = buffer[at + 1 : end]
            following = end + 2
            if kind in _BULKS:
                length = self._length(kind, line, self._max)
                if length >= 0:
                    if len(buffer) < following + length + 2:
                        self._needed = following + length + 2 - at
                        break
                    value: Value = _bulk(kind, buffer[following : following + length])
                    following += length + 2
                    if buffer[following - 2 : following] != b"\r\n":
                        raise ProtocolError(f"expected CRLF after a bulk string of {length} bytes")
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
        if at < len(buffer):
            self._buffer += buffer[at:]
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
        """Add a complete value to the innermost aggregate. Return whether this completes a reply."""
        while self._open:
            inner = self._open[-1]
            inner.items.append(value)
            inner.left -= 1
            if inner.left > 0:
                return False
            self._open.pop()
            if inner.kind == 0x7C:
                return False  # Attributes describe the next value. No command here needs them.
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
    raise ProtocolError(f"{(bytes((kind,)) + line)[:32]!r} is not a valid RESP reply")
