"""A fast path for ordinary requests. It takes a tenth of h11's time, and no memory while a client is idle.

Anything that is not clearly well-formed and complete is left to h11: chunked bodies, partial heads and all errors.
"""

import re
from typing import Final, NamedTuple
from urllib.parse import parse_qsl, unquote_to_bytes

_SIZE_MAX: Final = 4 << 10
"""The maximum size in bytes of a request head on the fast path."""
_KNOWN_SIZE_MAX: Final = 512
_KNOWN_MAX: Final = 1024
"""The maximum number of cached heads. Clients tend to send the same head repeatedly."""
_HEAD: Final = re.compile(
    rb"(GET|PUT|POST|DELETE|HEAD) (/[!-~]*) HTTP/1\.1\r\n((?:[!#$%&'*+\-.^_`|~0-9A-Za-z]+:[ -~]*\r\n)+)\r\n"
)
_SLOW_PATH_HEADERS: Final = frozenset(("transfer-encoding", "expect", "upgrade"))
"""Headers that change how the rest of the request is read."""


class RequestHead(NamedTuple):
    """A parsed request line with its headers."""

    method: str
    path: str
    """The percent-decoded path, without the query."""
    query: list[tuple[str, str]]
    headers: dict[str, str]
    """The headers by lower-case name. No name occurs twice."""
    end: int
    """The offset at which the head ends and the body starts."""
    body: int
    """The length of the body in bytes."""


def target(raw: bytes) -> tuple[str, list[tuple[str, str]]]:
    """Split a request target into its path and query parameters. Raises ValueError."""
    raw_path, _, raw_query = raw.partition(b"?")
    path = (unquote_to_bytes(raw_path) if b"%" in raw_path else raw_path).decode()
    if not raw_query:
        return path, []
    return path, parse_qsl(raw_query.decode("ascii"), keep_blank_values=True, errors="strict", max_num_fields=100)


class HeadCache:
    """Parses request heads for one server, and caches the results."""

    __slots__ = ("_known",)

    def __init__(self) -> None:
        self._known: dict[bytes, RequestHead] = {}

    def read(self, data: bytes) -> RequestHead | None:
        """Return the head at the start of ``data`` if the body is complete too, otherwise None."""
        end = data.find(b"\r\n\r\n", 0, _SIZE_MAX) + 4
        if end < 4:
            return None
        raw = data[:end]
        head = self._known.get(raw) or _read(raw)
        if head is None or len(data) < end + head.body:
            return None
        if end <= _KNOWN_SIZE_MAX:
            if len(self._known) >= _KNOWN_MAX:
                self._known.clear()
            self._known[raw] = head
        return head


def _read(raw: bytes) -> RequestHead | None:
    found = _HEAD.fullmatch(raw)
    if found is None:
        return None
    headers: dict[str, str] = {}
    for line in found[3].decode("ascii").split("\r\n")[:-1]:
        name, _, value = line.partition(":")
        name, value = name.lower(), value.strip(" ")
        if name in headers or name in _SLOW_PATH_HEADERS or (name == "connection" and value.lower() != "keep-alive"):
            return None
        headers[name] = value
    length = headers.get("content-length", "0")
    if "host" not in headers or not length.isdigit() or len(length) > 9:
        return None
    try:
        path, query = target(found[2])
    except ValueError:
        return None
    return RequestHead(found[1].decode(), path, query, headers, len(raw), int(length))
