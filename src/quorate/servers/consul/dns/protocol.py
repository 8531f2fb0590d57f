"""The lookups that a DNS port sends to the catalog, and their encoding over HTTP. Nothing here needs dnspython.

The body of a request to ``PATH`` is a series of frames, each with a two-byte length as in DNS over TCP: the agent's
settings as JSON, the query, and the recursors' responses. The response has the frames of a ``LookupResult``.
"""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

PATH: Final = "/v1/internal/dns"
BODY_MAX: Final = 256 << 10
MESSAGE_SIZE_MAX: Final = 65_535
HEADER_SIZE: Final = 12
TARGETS_MAX: Final = 8
"""The maximum number of host names that the recursors resolve for one response."""
NOERROR, SERVFAIL, NXDOMAIN, REFUSED = 0, 2, 3, 5
QR: Final = 0x80
"""The flag of a response, in the third byte of the header."""
RA: Final = 0x80
"""The flag "recursion available", in the fourth byte."""
_LABEL_MAX, _NAME_MAX = 63, 255


class Lookup(NamedTuple):
    """A query in wire format."""

    query: bytes
    tcp: bool
    resolved: Sequence[bytes] = ()
    """The recursors' responses to ``LookupResult.recursor_queries``."""
    agent: str = ""
    """The node of the agent that received the query, or empty."""


class LookupResult(NamedTuple):
    """A response in wire format. It has the code REFUSED if the name is not the catalog's."""

    response: bytes
    recursor_queries: Sequence[bytes] = ()
    """Queries for the host names in the response. With their responses, a second lookup adds the addresses."""


def pack_frames(frames: Iterable[bytes]) -> bytes:
    """Encode frames of at most ``MESSAGE_SIZE_MAX`` bytes each."""
    return b"".join(len(frame).to_bytes(2) + frame for frame in frames)


def unpack_frames(data: bytes, least: int) -> list[bytes]:
    """Decode at least ``least`` frames, and at most ``TARGETS_MAX`` more. Raises ValueError."""
    frames: list[bytes] = []
    at = 0
    while at < len(data) and len(frames) < least + TARGETS_MAX:
        start, at = at + 2, at + 2 + int.from_bytes(data[at : at + 2])
        frames.append(data[start:at])
    if at != len(data) or len(frames) < least:
        raise ValueError(f"expected {least} to {least + TARGETS_MAX} complete frames")
    return frames


def first_question(message: bytes) -> tuple[list[bytes], bytes] | None:
    """Return the lower-case labels and the bytes of a message's first question, or None if it has no valid one."""
    labels, at = [], HEADER_SIZE
    while at < min(len(message), HEADER_SIZE + _NAME_MAX) and 0 < message[at] <= _LABEL_MAX:
        start, at = at + 1, at + 1 + message[at]
        labels.append(message[start:at].lower())
    end = at + 5
    if end > len(message) or message[at] or message[4:6] == b"\0\0":
        return None
    return labels, message[HEADER_SIZE:end]


def code_of(response: bytes) -> int:
    """Return the response code of a message with a complete header."""
    return response[3] & 0x0F


def failure(query: bytes, question: bytes, code: int) -> bytes:
    """Return a response without records. It repeats the query's ID, opcode, RD flag and question."""
    return query[:2] + bytes((QR | query[2] & 0x79, code, 0, 1)) + bytes(6) + question
