"""The parser for client requests: arrays of bulk strings, and inline commands (lines of words).

The error texts are those that Redis sends before it closes the connection.
"""

from quorate.servers.sentinel.protocol.resp import INLINE_MAX, ProtocolError, parse_integer
from quorate.servers.sentinel.protocol.split_args import words

BULK_MAX = 512 << 20
"""The size limit of an argument: the default of Redis's ``proto-max-bulk-len``."""
BYTES_MAX = 1 << 30
"""The size limit of a request: the default of Redis's ``client-query-buffer-limit``."""
ARGUMENTS_MAX = 1 << 20
UNAUTHENTICATED_ARGUMENTS = 10
UNAUTHENTICATED_BULK = 16 * 1024


def _words(line: bytes) -> list[bytes]:
    try:
        found = words(line.decode("utf-8", "surrogateescape"))
    except ValueError:
        raise ProtocolError("unbalanced quotes in request") from None
    return [word.encode("utf-8", "surrogateescape") for word in found]


class RequestParser:
    """The incremental request parser of one connection."""

    def __init__(self) -> None:
        self.trusted = True
        """False while the client still has to authenticate. Only short requests are allowed then."""
        self._buffer = b""
        self._at = 0
        """The position of the first unparsed byte in the buffer."""
        self._missing = 0
        """The number of bytes that the buffer lacks for the current argument."""
        self._rest = bytearray()
        """Those that have arrived. They join the buffer together, so that a long argument is not copied many times."""
        self._arguments: list[bytes] = []
        self._left = 0
        """The number of arguments that the current request still lacks."""
        self._size = 0
        """The size in bytes of the current request's arguments so far."""

    @property
    def buffered_bytes(self) -> int:
        """The number of received bytes that ``take`` has not returned yet."""
        return len(self._buffer) - self._at + len(self._rest) + self._size

    def add(self, data: bytes) -> None:
        """Append received bytes for ``take``."""
        if self._missing:
            self._rest += data
            if len(self._rest) < self._missing:
                return
            data, self._rest, self._missing = bytes(self._rest), bytearray(), 0
        self._buffer = self._buffer[self._at :] + data if self._buffer else data
        self._at = 0

    def take(self) -> list[bytes] | None:
        """Return the next complete request, or None. Empty requests are skipped. Raises ProtocolError."""
        buffer = self._buffer
        while self._at < len(buffer):
            at = self._at
            if self._left:
                following = self._argument(at)
                if following >= 0 and not self._left:
                    self._at = following
                    request, self._arguments = self._arguments, []
                    self._size = 0
                    return request
            elif buffer[at] == 0x2A:  # *
                following = self._head(at)
            else:
                end = buffer.find(b"\n", at)
                if end < 0:
                    if len(buffer) - at > INLINE_MAX:
                        raise ProtocolError("too big inline request")
                    break
                found = _words(buffer[at:end])
                following = self._at = end + 1
                if found:
                    return found
            if following < 0:
                break
            self._at = following
        self._buffer = buffer[self._at :]
        self._at = 0
        return None

    def _line(self, at: int, what: str) -> int:
        """Return the end of the line that starts at ``at``, or -1 if it is incomplete."""
        end = self._buffer.find(b"\r", at)
        if end < 0 and len(self._buffer) - at > INLINE_MAX:
            raise ProtocolError(f"too big {what} count string")
        return end if end + 1 < len(self._buffer) else -1

    def _head(self, at: int) -> int:
        end = self._line(at, "mbulk")
        if end < 0:
            return -1
        count = parse_integer(self._buffer[at + 1 : end])
        if count is None or count > ARGUMENTS_MAX:
            raise ProtocolError("invalid multibulk length")
        if count > UNAUTHENTICATED_ARGUMENTS and not self.trusted:
            raise ProtocolError("unauthenticated multibulk length")
        self._left = max(count, 0)
        return end + 2

    def _argument(self, at: int) -> int:
        end = self._line(at, "bulk")
        if end < 0:
            return -1
        buffer = self._buffer
        if buffer[at] != 0x24:  # $
            raise ProtocolError(f"expected '$', got '{chr(buffer[at])}'")
        length = parse_integer(buffer[at + 1 : end])
        if length is None or not 0 <= length <= BULK_MAX or self._size + length > BYTES_MAX:
            raise ProtocolError("invalid bulk length")
        if length > UNAUTHENTICATED_BULK and not self.trusted:
            raise ProtocolError("unauthenticated bulk length")
        following = end + 4 + length
        if len(buffer) < following:
            self._missing = following - len(buffer)
            return -1
        self._arguments.append(buffer[end + 2 : following - 2])
        self._size += length + 16
        self._left -= 1
        return following
