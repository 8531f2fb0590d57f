"""The packets of MySQL's protocol that a proxy reads or makes. The source is MySQL's "Client/Server Protocol"."""

import re
from collections.abc import Iterator
from io import BytesIO
from typing import Final

from quorate.faults.forwarder import Rewriter

HEAD: Final = 4
"""The size of a packet's length and sequence number."""
BODY_MAX: Final = 0xFFFFFF
"""A body of this length continues in the next packet."""
QUIT, QUERY, FIELD_LIST, PING, CHANGE_USER, RESET_CONNECTION = 1, 3, 4, 14, 17, 31
PREPARE, EXECUTE, SEND_LONG_DATA, CLOSE, RESET, FETCH = 22, 23, 24, 25, 26, 28
BINLOG_DUMPS: Final = (18, 30)
OK, LOCAL_INFILE, EOF, ERROR = 0, 0xFB, 0xFE, 0xFF
IN_TRANSACTION, AUTOCOMMIT, MORE_RESULTS, CURSOR_EXISTS = 1, 2, 8, 0x40
NULL_BITMAP: Final = 9
"""The offset of the parameters in the arguments of COM_STMT_EXECUTE."""
EOF_LIMIT: Final = 9
"""An EOF packet is shorter than this. The length distinguishes it from a row that starts with the same byte."""

_COMPRESS, _SSL, _DEPRECATE_EOF = 1 << 5, 1 << 11, 1 << 24
_OPTIONAL_METADATA, _ZSTD, _QUERY_ATTRIBUTES = 1 << 25, 1 << 26, 1 << 27
_DECLINED: Final = _COMPRESS | _SSL | _DEPRECATE_EOF | _OPTIONAL_METADATA | _ZSTD | _QUERY_ATTRIBUTES
_LOGIN_START: Final = HEAD + 32
_PROTOCOL_VERSION: Final = b"\x0a"
_MATCHED: Final = re.compile(rb"Rows matched: (\d+)")


def packet(body: bytes, sequence: int = 0) -> bytes:
    return len(body).to_bytes(3, "little") + bytes([sequence]) + body


def query(text: str) -> bytes:
    return packet(bytes([QUERY]) + text.encode())


def error_packet(number: int, state: str, text: str, sequence: int) -> bytes:
    return packet(bytes([ERROR]) + number.to_bytes(2, "little") + f"#{state}{text}".encode(), sequence)


def integer(data: bytes | bytearray) -> int:
    return int.from_bytes(data, "little")


def end_of(data: bytes | bytearray, at: int) -> int:
    """Return the end of the packet that starts at an offset."""
    return at + HEAD + integer(data[at : at + 3])


def packets(data: bytes) -> Iterator[bytes]:
    """Yield each packet with its head."""
    at = 0
    while at < len(data):
        start, at = at, end_of(data, at)
        yield data[start:at]


def read_length(stream: BytesIO) -> int:
    """Read a length-encoded integer. Raises IndexError at the end of the stream."""
    first = stream.read(1)[0]
    size = {0xFC: 2, 0xFD: 3, 0xFE: 8}.get(first)
    return integer(stream.read(size)) if size else first


def status_offset(body: bytes) -> int:
    """Return the offset of the status flags in an OK or EOF packet."""
    if body[0] == EOF:
        return 3
    stream = BytesIO(body)
    for _ in ("header", "affected rows", "last insert id"):
        read_length(stream)
    return stream.tell()


def status(body: bytes) -> int:
    at = status_offset(body)
    return integer(body[at : at + 2])


def row_count(body: bytes) -> int:
    """Return the row count of an OK packet.

    For an UPDATE, this counts matched rows, regardless of CLIENT_FOUND_ROWS.
    """
    matched = _MATCHED.search(body)
    return int(matched[1]) if matched else read_length(BytesIO(body[1:]))


def as_autocommitted(responses: bytes, warning_packets: int) -> bytes:
    """Turn the responses to BEGIN, a statement, SHOW WARNINGS and COMMIT into the response to that statement alone."""
    _, *results, commit = packets(responses)
    *rows, last = results[:-warning_packets]
    if commit[HEAD] == ERROR:
        return commit
    end = bytearray(last)
    if last[HEAD] != ERROR:
        end[HEAD + status_offset(last[HEAD:])] &= ~IN_TRANSACTION
    return b"".join(rows) + end


def program_name(login: bytes) -> str:
    """Return the ``program_name`` connection attribute of a HandshakeResponse, or "" if it is missing."""
    value = login.partition(b"\x0cprogram_name")[2]
    return value[1 : 1 + value[0]].decode(errors="replace") if value else ""


def _decline(data: bytearray, at: int, flags: int) -> None:
    data[at : at + 2] = (integer(data[at : at + 2]) & ~flags).to_bytes(2, "little")


class HandshakeRewriter(Rewriter):
    """Removes encryption, compression and the optional packet formats from the capabilities of both sides.

    A client that requires encryption then fails with its own message.
    """

    def __init__(self) -> None:
        self._greeting: bytearray | None = bytearray()
        self._login: bytearray | None = bytearray()

    def response(self, data: bytes) -> bytes:
        if (greeting := self._greeting) is None:
            return data
        greeting += data
        if len(greeting) < end_of(greeting, 0):
            return b""
        self._greeting = None
        at = greeting.find(0, HEAD) + 14  # The version, the connection's id and a part of the salt come first.
        if greeting.startswith(_PROTOCOL_VERSION, HEAD) and at + 18 <= len(greeting):
            _decline(greeting, at, _DECLINED)
            _decline(greeting, at + 5, _DECLINED >> 16)
            greeting[at + 14 : at + 18] = bytes(4)  # Clear MariaDB's own capabilities.
        return bytes(greeting)

    def request(self, data: bytes) -> bytes:
        if (login := self._login) is None:
            return data
        login += data
        if len(login) < _LOGIN_START:
            return b""
        self._login = None
        _decline(login, HEAD, _DECLINED)
        _decline(login, HEAD + 2, _DECLINED >> 16)
        login[_LOGIN_START - 4 : _LOGIN_START] = bytes(4)
        return bytes(login)
