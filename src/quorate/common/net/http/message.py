"""The HTTP request and response types that services use. ``server`` sends and receives them.

A service provides a *router*: a function from :class:`Request` to :class:`Response`. A router that cannot respond yet
returns a :class:`Pending` and completes it later. Pipelined requests on that connection wait until then.
"""

import json
from collections.abc import Callable
from datetime import date
from http import HTTPStatus
from typing import Any

_REASONS = {status.value: status.phrase for status in HTTPStatus}

_EPOCH_DAY = date(1970, 1, 1).toordinal()
_DAYS = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
_MONTHS = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")


_NO_ARGUMENTS: dict[str, str] = {}


class Request:
    """A complete request. A HEAD request appears as GET, and the connection omits the response body.

    Attributes:
        path: The percent-decoded path, without the query.
        query: The query parameters, in order.
        headers: The headers by lower-case name.
        certificate: The client's verified TLS certificate (DER), or empty.
        authorizer: The client's permissions. Only routers that check ACLs set this attribute.
        barrier: The ``kv.server.barrier.ReadBarrier`` that the request has already passed, or None.
    """

    __slots__ = ("_first", "authorizer", "barrier", "body", "certificate", "headers", "method", "path", "peer", "query")
    authorizer: Any

    def __init__(
        self,
        method: str,
        path: str,
        query: list[tuple[str, str]],
        headers: dict[str, str],
        body: bytes,
        peer: tuple[str, int],
        certificate: bytes = b"",
    ) -> None:
        self.method = method
        self.path = path
        self.query = query
        self._first = dict(reversed(query)) if query else _NO_ARGUMENTS
        self.headers = headers
        self.body = body
        self.peer = peer
        self.certificate = certificate
        self.barrier: object = None

    def with_query(self, query: list[tuple[str, str]]) -> Request:
        """Return a copy of the request with another query."""
        other = Request(self.method, self.path, query, self.headers, self.body, self.peer, self.certificate)
        other.authorizer = self.authorizer
        return other

    def argument(self, name: str) -> str | None:
        """Return the first value of the query parameter ``name``, or None."""
        return self._first.get(name)


class Response:
    """A response. The server adds the Content-Length, Date and Connection headers.

    Do not modify a response after sending it: thousands of clients may share the same object.
    """

    __slots__ = ("_date", "_head", "body", "content_type", "headers", "status")

    def __init__(
        self,
        status: int,
        body: bytes = b"",
        content_type: str = "text/plain; charset=utf-8",
        headers: tuple[tuple[str, str], ...] = (),
    ) -> None:
        self.status = status
        self.body = body
        self.content_type = content_type
        self.headers = headers
        self._date = ""
        self._head = b""

    @property
    def bodiless(self) -> bool:
        return self.status == 204 or self.status == 304

    def head(self, date: str) -> bytes:
        """Return the encoded status line and headers. The result is cached until ``date`` changes."""
        if date != self._date:
            lines = "".join([f"{name}: {value}\r\n" for name, value in self.headers])
            assert lines.count("\n") == len(self.headers), "a response header contains a line break"
            length = "" if self.bodiless else f"Content-Length: {len(self.body)}\r\n"
            if isinstance(self, StreamingResponse):
                length = "Connection: close\r\n"
            reason = _REASONS.get(self.status, "")
            head = (
                f"HTTP/1.1 {self.status} {reason}\r\nDate: {date}\r\n"
                f"Content-Type: {self.content_type}\r\n{lines}{length}"
            )
            self._date, self._head = date, head.encode("latin-1")
        return self._head


class StreamingResponse(Response):
    """A response whose body goes on until the client disconnects.

    ``start`` receives a function that sends data, and returns a function that is called at the disconnection. Data is
    dropped while the client does not keep up.
    """

    __slots__ = ("start",)

    def __init__(self, start: Callable[[Callable[[bytes], None]], Callable[[], None]]) -> None:
        super().__init__(200)
        self.start = start


class Pending:
    """A deferred response. Call ``respond`` once; ``cancelled`` is called instead if the client disconnects first."""

    __slots__ = ("_callback", "_early", "cancelled")

    def __init__(self, cancelled: Callable[[], None] | None = None) -> None:
        self.cancelled = cancelled
        self._callback: Callable[[Response], None] | None = None
        self._early: Response | None = None

    def respond(self, response: Response) -> None:
        """Send the response. Do nothing if the client has disconnected."""
        callback = self._callback
        self._callback = None
        self.cancelled = None
        if callback is None:
            self._early = response
        else:
            callback(response)

    def then(self, convert: Callable[[Response], Response]) -> Pending:
        """Return a deferred response that passes this one through ``convert``."""
        converted = Pending(self.cancel)
        self.attach(lambda response: converted.respond(convert(response)))
        return converted

    def attach(self, callback: Callable[[Response], None]) -> None:
        """Set the function that sends the response. The connection calls this."""
        if self._early is not None:
            callback(self._early)
        else:
            self._callback = callback

    def cancel(self) -> None:
        """Report that the client has disconnected. The connection calls this."""
        cancelled = self.cancelled
        self._callback = None
        self.cancelled = None
        if cancelled is not None:
            cancelled()


Router = Callable[[Request], Response | Pending]
OversizeHandler = Callable[[Request, int], Response | None]
"""Decides whether to accept an oversized body, given the request and the size so far.

Returns an error response, or None to accept.
"""


def json_response(value: object, status: int = 200) -> Response:
    """Return a JSON response. It is indented, because people read it as often as programs do."""
    body = json.dumps(value, indent=2, separators=(",", " : ")).encode()
    return Response(status, body, "application/json")


def error_response(status: int, message: str = "") -> Response:
    return Response(status, f"{message or _REASONS.get(status, str(status))}\n".encode())


def not_found() -> Response:
    return error_response(404)


def method_not_allowed(allowed: str) -> Response:
    """Return a 405 response with ``allowed`` as its Allow header."""
    response = error_response(405)
    response.headers = (("Allow", allowed),)
    return response


def http_date(wall_ms: int) -> str:
    """Format a time as an IMF-fixdate: ``Mon, 23 Nov 2026 10:42:04 GMT``."""
    days, seconds = divmod(wall_ms // 1000, 86400)
    day = date.fromordinal(_EPOCH_DAY + days)
    clock = f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}"
    return f"{_DAYS[day.weekday()]}, {day.day:02} {_MONTHS[day.month - 1]} {day.year} {clock} GMT"
