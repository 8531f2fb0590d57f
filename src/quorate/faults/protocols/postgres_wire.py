"""The messages of PostgreSQL's protocol 3 that a proxy reads or makes (the manual's "Message Formats")."""

from collections.abc import Iterator
from typing import Final

from quorate.faults.forwarder import Rewriter

HEAD: Final = 5
"""The size of a message's type and length."""
QUERY, PARSE, BIND, EXECUTE, CLOSE, SYNC, FLUSH, FUNCTION_CALL = b"QPBECSHF"
DESCRIBE: Final = ord("D")
READY, COMPLETE, EMPTY, SUSPENDED, ERROR, ROW, COPY_IN, COPY_DATA = b"ZCIsEDGd"
PARAMETER_DESCRIPTION, ROW_DESCRIPTION, NO_DATA, FUNCTION_RESULT = b"tTnV"
IDLE: Final = ord("I")
ENCRYPTION_REQUESTS: Final = (b"\0\0\0\x08\x04\xd2\x16\x2f", b"\0\0\0\x08\x04\xd2\x16\x30")
"""SSLRequest and GSSENCRequest. Their response is a single byte."""
_OWN_NAME: Final = b"quorate proxy\0"


def message(kind: int, body: bytes = b"") -> bytes:
    return bytes([kind]) + (4 + len(body)).to_bytes(4) + body


def end_of(data: bytes | bytearray, at: int) -> int:
    """Return the end of the message that starts at an offset. Raises ValueError."""
    length = int.from_bytes(data[at + 1 : at + HEAD])
    if length < 4:
        raise ValueError(f"a message has the length {length}, expected at least 4")
    return at + 1 + length


def messages(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the type and the body of each message. The last body may be incomplete."""
    at = 0
    while at + HEAD <= len(data):
        end = end_of(data, at)
        yield data[at], data[at + HEAD : end]
        at = end


def own_request(*statements: str) -> bytes:
    """Return a request that runs the proxy's own statements.

    It uses a named prepared statement, because a simple Query would destroy the client's unnamed one.
    """
    close = message(CLOSE, b"P" + _OWN_NAME) + message(CLOSE, b"S" + _OWN_NAME)
    pieces = [close]
    for statement in statements:
        pieces.append(message(PARSE, _OWN_NAME + statement.encode() + bytes(3)))
        pieces.append(message(BIND, _OWN_NAME + _OWN_NAME + bytes(6)))
        pieces += [message(EXECUTE, _OWN_NAME + bytes(4)), close]
    return b"".join([*pieces, message(SYNC)])


def execution(statement: bytes) -> bytes:
    """Return the messages of the extended protocol that run a statement as a Query does, but do not commit it."""
    parse, bind = message(PARSE, b"\0" + statement + bytes(3)), message(BIND, bytes(8))
    return parse + bind + message(DESCRIBE, b"P\0") + message(EXECUTE, bytes(5))


def error_response(code: str, text: str) -> bytes:
    return message(ERROR, f"SERROR\0VERROR\0C{code}\0M{text}\0\0".encode())


def error_code(body: bytes) -> str:
    """Return the SQLSTATE of an ErrorResponse."""
    return next((field[1:].decode("latin-1") for field in body.split(b"\0") if field.startswith(b"C")), "XX000")


class PlaintextRewriter(Rewriter):
    """Declines encryption on behalf of the server. A client that requires encryption then reports its own error."""

    def __init__(self) -> None:
        self._start: bytes | None = b""
        """The first bytes, or None once the negotiation is over."""
        self._reply = b""

    def request(self, data: bytes) -> bytes:
        if self._start is None:
            return data
        self._start += data
        while self._start.startswith(ENCRYPTION_REQUESTS):
            self._start = self._start[8:]
            self._reply += b"N"
        if len(self._start) < 8:
            return b""
        data, self._start = self._start, None
        return data

    def reply(self) -> bytes:
        reply, self._reply = self._reply, b""
        return reply
