"""The first thing that a client asks: which versions there are."""

import struct
from typing import Any

from tests.compat.kafka.cases.harness import Case, Place

API_VERSIONS = 18


def _frame(key: int, version: int, body: bytes = b"", flexible: bool = True) -> bytes:
    return struct.pack(">hhih", key, version, 7, 1) + b"c" + (b"\0" if flexible else b"") + body


def by_hand(frame: bytes) -> Any:
    """The bytes of the answer, after which the connection must still be usable, or "closed"."""

    def ask(place: Place) -> Any:
        wire = place.wire()
        try:
            wire.send_frame(frame)
            answer = wire.frame()
        except ConnectionError:
            place.forget()
            return "closed"
        return [answer, place.request("Metadata", 9, topics=[])]

    return ask


def named(software: bytes, version: bytes) -> Any:
    """ApiVersions 3, with what the client says of itself."""
    compact = b"".join(bytes([len(text) + 1]) + text for text in (software, version))
    return by_hand(_frame(API_VERSIONS, 3, compact + b"\0"))


CASES = [
    Case("versions: one that does not exist", (), by_hand(_frame(API_VERSIONS, 99))),
    Case("versions: a flexible header that is none", (), by_hand(_frame(API_VERSIONS, 99, flexible=False))),
    Case("versions: no name of the software", (), named(b"", b"")),
    Case("versions: a name with a blank", (), named(b"my client!", b"1")),
    Case("versions: a name that begins with a dash", (), named(b"-a", b"1")),
    Case("an unknown request", (), by_hand(_frame(999, 0))),
    Case("a version that does not exist", (), by_hand(_frame(3, 99))),
    Case("a request that ends too early", (), by_hand(_frame(3, 9, b"\x05"))),
]
