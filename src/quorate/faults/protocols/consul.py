"""The requests of Consul's and Eureka's HTTP APIs, as rules see them. The framing is that of RFC 9112, section 6."""

import re
from collections import deque
from typing import Final, NamedTuple
from urllib.parse import quote, urlencode

from quorate.consul.errors import HttpError
from quorate.consul.http.go_json import Fields, decode, of_kind
from quorate.faults.adapter import Adapter, Request
from quorate.net.http.fast_parser import target
from quorate.net.http.message import error_response

OPERATIONS: Final = {method: method for method in ("GET", "PUT", "POST", "DELETE")}
ERRORS: Final = ("400", "401", "403", "404", "408", "409", "413", "429", "500", "502", "503", "504")
SELECTORS: Final = ("path", "key", "query", "client")
RETRIABLE: Final = dict.fromkeys(OPERATIONS, "500")
"""Consul responds with this status while it has no leader."""
PERMANENT: Final = dict.fromkeys(OPERATIONS, "403")
EXPIRABLE: Final = tuple(OPERATIONS)

_KEYS: Final = "/v1/kv/"
_RENEW: Final = "/v1/session/renew/"
_DESTROY: Final = "/v1/session/destroy/"
_SECRET_IN_PATH: Final = re.compile(r"^(/v1/acl/(?:clone|destroy|info)/).+")
"""The legacy ACL API names a token by its secret."""
_HEAD_MAX: Final = 64 << 10
_COPIED_HEADERS: Final = (b"host", b"authorization", b"x-consul-token")
_BLANK_LINE: Final = re.compile(rb"\n\r?\n")
_HEADER: Final = re.compile(rb"\n([\w-]+):[ \t]*([^\r\n]*)")
_CHUNK: Final = re.compile(rb"([0-9A-Fa-f]{1,15})[^\n]*\n")


class _Head(NamedTuple):
    words: list[bytes]
    """The three parts of the first line."""
    headers: dict[bytes, bytes]
    size: int

    @property
    def chunked(self) -> bool:
        return b"transfer-encoding" in self.headers

    @property
    def length(self) -> int:
        return max(int(self.headers.get(b"content-length", b"0")), 0)


def _head(data: bytes | bytearray) -> _Head | None:
    """Return the head at the start of ``data``, or None if it is incomplete. Raises ValueError."""
    end = _BLANK_LINE.search(data, 0, _HEAD_MAX)
    if not data[:1].isupper() or (end is None and len(data) >= _HEAD_MAX):
        raise ValueError("not the head of an HTTP message")
    if end is None:
        return None
    raw = bytes(data[: end.end()])
    headers = {name.lower(): value.rstrip() for name, value in _HEADER.findall(raw)}
    return _Head(raw[: raw.index(b"\n")].split(None, 2), headers, len(raw))


def _chunk(data: bytes | bytearray, at: int) -> tuple[slice, int] | None:
    """Return the content and the end of the chunk at ``at``, or None if it is incomplete. Raises ValueError."""
    line = _CHUNK.match(data, at)
    if line is None:
        if data.find(b"\n", at) >= 0:
            raise ValueError("not the size of a chunk")
        return None
    content = slice(line.end(), line.end() + int(line[1], 16))
    if content.start < content.stop:
        return (content, content.stop + 2) if content.stop + 2 <= len(data) else None
    trailers = _BLANK_LINE.search(data, line.end() - 1)
    return None if trailers is None else (content, trailers.end())


class ConsulAdapter(Adapter):
    """An HTTP/1.1 connection. A request is one message. A response without a length is its head and its chunks."""

    service = "consul"
    detached_sessions = True

    def __init__(self) -> None:
        self._chunks: list[slice] = []
        """The chunks of the current request that have arrived."""
        self._chunks_end = 0
        self._continued = False
        """True once ``100 Continue`` has been sent for the current request."""
        self._head_only: deque[bool] = deque()
        """For each request that awaits its response, whether its method is HEAD."""
        self._chunked_response = False

    def request_size(self, buffer: bytearray) -> int:
        if (head := _head(buffer)) is None:
            return 0
        if not head.chunked:
            return head.size + head.length
        while chunk := _chunk(buffer, self._chunks_end or head.size):
            content, self._chunks_end = chunk
            if content.start == content.stop:
                return self._chunks_end
            self._chunks.append(content)
        return 0

    def interim(self, buffer: bytearray) -> bytes:
        head = None if self._continued else _head(buffer)
        if head is None or head.headers.get(b"expect", b"").lower() != b"100-continue":
            return b""
        self._continued = True
        return b"HTTP/1.1 100 Continue\r\n\r\n"

    def parse(self, message: bytes) -> Request:
        head, chunks = _head(message), self._chunks
        assert head is not None
        self._chunks, self._chunks_end, self._continued = [], 0, False
        self._head_only.append(head.words[0] == b"HEAD")
        try:
            method, raw_target, _ = head.words
            path, query = target(raw_target)
        except ValueError:
            return Request("", {})
        operation = OPERATIONS.get("GET" if method == b"HEAD" else method.decode("latin-1"), "")
        keys = [path.removeprefix(_KEYS)] if path.startswith(_KEYS) else []
        sessions = [value for name, value in query if keys and name in ("acquire", "release")]
        if path.startswith((_RENEW, _DESTROY)):
            sessions = [path.rpartition("/")[2]]
        elif path == "/v1/txn":
            keys, sessions = _transaction(b"".join(message[chunk] for chunk in chunks) or message[head.size :])
        return Request(
            operation if path.startswith(("/v1/", "/eureka/")) else "",
            {"path": [_SECRET_IN_PATH.sub(r"\1<hidden>", path)], "key": keys, "query": [name for name, _ in query]},
            write=operation != "GET",
            client=head.headers.get(b"user-agent", b"").decode("latin-1"),
            sessions=[session for session in dict.fromkeys(sessions) if session],
            ends_sessions=path.startswith(_DESTROY),
            detail=head,
        )

    def response_size(self, buffer: bytearray) -> int:
        if self.unfinished:
            if not self._chunked_response:
                return len(buffer)  # The body ends with the connection.
            if (chunk := _chunk(buffer, 0)) is None:
                return 0
            self.unfinished = chunk[0].start < chunk[0].stop
            return chunk[1]
        if (head := _head(buffer)) is None:
            return 0
        status = int(head.words[1])
        if status < 200 or (self._head_only and self._head_only.popleft()) or status in (204, 304):
            return head.size
        self._chunked_response = head.chunked
        self.unfinished = head.chunked or b"content-length" not in head.headers
        return head.size + (0 if self.unfinished else head.length)

    def response_id(self, message: bytes) -> bytes | None:
        return None if message[9:10] == b"1" else b""

    def outcome(self, request: Request, response: bytes) -> str:
        return response[9:12].decode() if int(response[9:12]) >= 400 else ""

    def no_op(self, request: Request) -> bytes:
        """Return a request for a missing page, after which the connection stays open if it would have."""
        (method, _, version), headers, _ = request.detail
        lines = [b"%b /no-op %b" % (method if method == b"HEAD" else b"GET", version.strip())]
        lines += [b"%b: %b" % (name, headers[name]) for name in (b"host", b"connection") if name in headers]
        return b"\r\n".join([*lines, b"", b""])

    def end_session(self, session: str, request: Request) -> tuple[bytes, bytes]:
        """Consul treats a destroyed session like an expired one, including the lock delay."""
        (_, raw_target, _), headers, _ = request.detail
        query = urlencode([pair for pair in target(raw_target)[1] if pair[0] in ("dc", "token")])
        lines = [f"PUT {_DESTROY}{quote(session, safe='')}?{query} HTTP/1.1".encode(), b"content-length: 0"]
        headers = {b"host": b"localhost", **headers}
        lines += [b"%b: %b" % pair for pair in headers.items() if pair[0] in _COPIED_HEADERS]
        self._head_only.insert(-1, False)
        return b"\r\n".join([*lines, b"", b""]), b""

    def error(self, request: Request, name: str, response: bytes) -> bytes:
        real, error = _head(response), error_response(int(name))
        assert real is not None
        if connection := real.headers.get(b"connection"):
            error.headers = (("Connection", connection.decode("latin-1")),)
        head = error.head(real.headers.get(b"date", b"-").decode("latin-1"))
        return head + b"\r\n" + (b"" if request.detail.words[0] == b"HEAD" else error.body)


def _transaction(body: bytes) -> tuple[list[str], list[str]]:
    """Return the keys and the sessions of a transaction's operations. A malformed transaction has none."""
    try:
        operations = [Fields(of_kind(one, "", dict), "").object("KV") for one in decode(body, "", list)]
        found = [one for one in operations if one is not None]
        return [one.text("Key") for one in found], [one.text("Session") for one in found]
    except HttpError:
        return [], []
