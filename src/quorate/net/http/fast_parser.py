"""Requests as most clients send them, read without a parser: a tenth of h11's time, and no memory while a client waits.

What is not surely well-formed and complete is none of these, and is left to h11: bodies in chunks, heads in pieces, errors of every kind.
"""

import re
from typing import Final, NamedTuple
from urllib.parse import parse_qsl, unquote_to_bytes

_SIZE_MAX: Final = 4 << 10
"""Bytes of a head that is read here."""
_KNOWN_SIZE_MAX: Final = 512
_KNOWN_MAX: Final = 1024
"""Heads that are remembered: a client sends the same one again and again."""
_HEAD: Final = re.compile(
    rb"(GET|PUT|POST|DELETE|HEAD) (/[!-~]*) HTTP/1\.1\r\n((?:[!#$%&'*+\-.^_`|~0-9A-Za-z]+:[ -~]*\r\n)+)\r\n"
)
_ELSEWHERE: Final = frozenset(("transfer-encoding", "expect", "upgrade"))
"""Headers that change how the rest is to be read."""


class RequestHead(NamedTuple):
    method: str
    path: str
    """Percent-decoded, without the query."""
    query: list[tuple[str, str]]
    headers: dict[str, str]
    """By lower-case names. Each with a name of its own."""
    end: int
    """Where it ends, and the body begins."""
    body: int
    """Bytes."""


def target(raw: bytes) -> tuple[str, list[tuple[str, str]]]:
    """The path and the query of a request's target. Raises ValueError."""
    raw_path, _, raw_query = raw.partition(b"?")
    path = (unquote_to_bytes(raw_path) if b"%" in raw_path else raw_path).decode()
    if not raw_query:
        return path, []
    return path, parse_qsl(raw_query.decode("ascii"), keep_blank_values=True, errors="strict", max_num_fields=100)


class HeadCache:
    """Those of one server's clients."""

    __slots__ = ("_known",)

    def __init__(self) -> None:
        self._known: dict[bytes, RequestHead] = {}

    def read(self, data: bytes) -> RequestHead | None:
        """The head at the beginning of ``data`` if its body is there, too; else None."""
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
        if name in headers or name in _ELSEWHERE or (name == "connection" and value.lower() != "keep-alive"):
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
