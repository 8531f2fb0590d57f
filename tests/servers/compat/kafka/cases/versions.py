"""ApiVersions requests, which a client sends first, and malformed requests."""

import struct
from typing import Any

from tests.servers.compat.kafka.cases.harness import Case, Harness

API_VERSIONS = 18


def _frame(key: int, version: int, body: bytes = b"", flexible: bool = True) -> bytes:
    return struct.pack(">hhih", key, version, 7, 1) + b"c" + (b"\0" if flexible else b"") + body


def raw_request(frame: bytes) -> Any:
    """Return a case that yields the raw response or "closed". After a response, the connection must still work."""

    def run(harness: Harness) -> Any:
        wire = harness.wire()
        try:
            wire.send_frame(frame)
            response = wire.frame()
        except ConnectionError:
            harness.discard()
            return "closed"
        return [response, harness.request("Metadata", 9, topics=[])]

    return run


def api_versions(software: bytes, version: bytes) -> Any:
    """Return an ApiVersions v3 request with the client's software name and version."""
    compact = b"".join(bytes([len(text) + 1]) + text for text in (software, version))
    return raw_request(_frame(API_VERSIONS, 3, compact + b"\0"))


CASES = [
    Case("versions: unsupported version", (), raw_request(_frame(API_VERSIONS, 99))),
    Case("versions: non-flexible header", (), raw_request(_frame(API_VERSIONS, 99, flexible=False))),
    Case("versions: empty software name", (), api_versions(b"", b"")),
    Case("versions: a name with a space", (), api_versions(b"my client!", b"1")),
    Case("versions: a name that begins with a dash", (), api_versions(b"-a", b"1")),
    Case("an unknown request", (), raw_request(_frame(999, 0))),
    Case("a version that does not exist", (), raw_request(_frame(3, 99))),
    Case("a truncated request", (), raw_request(_frame(3, 9, b"\x05"))),
]
