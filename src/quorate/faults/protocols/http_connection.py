"""The part of an adapter that all HTTP services share. The framing is that of RFC 9112, section 6."""

import re
from abc import abstractmethod
from collections import deque
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, NamedTuple

from quorate.common.net.http.message import error_response
from quorate.faults import NO_OP_PATH
from quorate.faults.adapter import Adapter
from quorate.faults.request import Request, RequestOutcome

ERRORS: Final = ("400", "401", "403", "404", "408", "409", "413", "429", "500", "502", "503", "504")

_HEAD_MAX: Final = 64 << 10
_BLANK_LINE: Final = re.compile(rb"\n\r?\n")
_HEADER: Final = re.compile(rb"\n([\w-]+):[ \t]*([^\r\n]*)")
_FINAL_STATUS: Final = re.compile(rb"HTTP/1\.[01] [2-5]")
_CHUNK: Final = re.compile(rb"([0-9A-Fa-f]{1,15})[^\n]*\n")


class Head(NamedTuple):
    """The first line and the headers of a message. The names of headers are in lower case."""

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


def _head(data: bytes | bytearray) -> Head | None:
    """Return the head at the start of ``data``, or None if it is incomplete. Raises ValueError."""
    end = _BLANK_LINE.search(data, 0, _HEAD_MAX)
    if not data[:1].isupper() or (end is None and len(data) >= _HEAD_MAX):
        raise ValueError("not the head of an HTTP message")
    if end is None:
        return None
    return _parse_head(bytes(data[: end.end()]))


@lru_cache(maxsize=64)
def _parse_head(raw: bytes) -> Head:
    """Parse a head. The result is cached, so callers must not modify it.

    The cache helps because each request's head is parsed twice, and clients often send the same head again.
    """
    headers = {name.lower(): value.rstrip() for name, value in _HEADER.findall(raw)}
    return Head(raw[: raw.index(b"\n")].split(None, 2), headers, len(raw))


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


@dataclass(slots=True, kw_only=True)
class HttpRequest(Request):
    """A request with its head."""

    head: Head


class HttpConnection(Adapter[HttpRequest]):
    """The base class of adapters for HTTP/1.1.

    A request is always one message. A response without a length is split into its head and its chunks.
    """

    def __init__(self) -> None:
        self._chunks: list[slice] = []
        """The chunks of the current request that have arrived."""
        self._chunks_end = 0
        self._continued = False
        """True once ``100 Continue`` has been sent for the current request."""
        self._head_only: deque[bool] = deque()
        """For each request that awaits its response, whether its method is HEAD."""
        self._chunked_response = False

    def read_head(self, data: bytes | bytearray) -> Head | None:
        """Return the head at the start of ``data``, or None if it is incomplete. Raises ValueError."""
        return _head(data)

    @abstractmethod
    def describe(self, head: Head, body: bytes) -> HttpRequest:
        """Return what a request means to this service. Raises ValueError."""

    def request_size(self, buffer: bytearray) -> int:
        if (head := self.read_head(buffer)) is None:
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
        head = None if self._continued else self.read_head(buffer)
        if head is None or head.headers.get(b"expect", b"").lower() != b"100-continue":
            return b""
        self._continued = True
        return b"HTTP/1.1 100 Continue\r\n\r\n"

    def parse(self, message: bytes) -> HttpRequest:
        head, chunks = self.read_head(message), self._chunks
        assert head is not None
        self._chunks, self._chunks_end, self._continued = [], 0, False
        self._head_only.append(head.words[0] == b"HEAD")
        body = b"".join(message[chunk] for chunk in chunks) if chunks else message[head.size :]
        try:
            return self.describe(head, body)
        except ValueError:
            return HttpRequest("", {}, head=head)

    def response_size(self, buffer: bytearray) -> int:
        if self.unfinished:
            if not self._chunked_response:
                return len(buffer)  # The body ends with the connection.
            if (chunk := _chunk(buffer, 0)) is None:
                return 0
            self.unfinished = chunk[0].start < chunk[0].stop
            return chunk[1]
        if (head := self.read_head(buffer)) is None:
            return 0
        status = int(head.words[1])
        if status < 200 or (self._head_only and self._head_only.popleft()) or status in (204, 304):
            return head.size
        self._chunked_response = head.chunked
        self.unfinished = head.chunked or b"content-length" not in head.headers
        return head.size + (0 if self.unfinished else head.length)

    def ends_request(self, buffer: bytearray) -> bool:
        return bool(_FINAL_STATUS.match(buffer))

    def response_id(self, message: bytes) -> bytes | None:
        return None if message[9:10] == b"1" else b""

    def outcome(self, request: HttpRequest, response: bytes) -> RequestOutcome:
        status = response[9:12].decode()
        return (
            RequestOutcome(status, shape=status)
            if int(status) >= 400
            else RequestOutcome(effect=request.write, shape=status)
        )

    def no_op(self, request: HttpRequest) -> bytes:
        """Return a request for a page that does not exist, with the keep-alive behaviour of the original request."""
        (method, _, version), headers, _ = request.head
        lines = [b"%b %b %b" % (method if method == b"HEAD" else b"GET", NO_OP_PATH, version.strip())]
        lines += [b"%b: %b" % (name, headers[name]) for name in (b"host", b"connection") if name in headers]
        return b"\r\n".join([*lines, b"", b""])

    def error(self, request: HttpRequest, name: str, response: bytes) -> bytes:
        real, error = _head(response), error_response(int(name))
        assert real is not None
        if connection := real.headers.get(b"connection"):
            error.headers = (("Connection", connection.decode("latin-1")),)
        head = error.head(real.headers.get(b"date", b"-").decode("latin-1"))
        return head + b"\r\n" + (b"" if request.head.words[0] == b"HEAD" else error.body)
