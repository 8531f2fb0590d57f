"""HTTP as a service sees it: requests and their answers. ``server`` serves them.

A service gives a *router*, a call from :class:`Request` to :class:`Response`. One that cannot answer yet returns a
:class:`Pending` and answers it later; the connection waits, and requests pipelined behind it wait too.
"""

import json
from collections.abc import Callable
from datetime import date
from http import HTTPStatus
from typing import Any

# 413 as RFC 9110 has it; Python before 3.13 has the older phrase
_REASONS = {status.value: status.phrase for status in HTTPStatus} | {413: "Content Too Large"}

_EPOCH_DAY = date(1970, 1, 1).toordinal()
_DAYS = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
_MONTHS = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")


_NO_ARGUMENTS: dict[str, str] = {}


class Request:
    """One whole request. A HEAD request arrives as GET; its answer's body is left out on the wire.

    ``path`` is percent-decoded and has no query; ``query`` holds the pairs in their order, ``headers`` lower-case names.
    ``authorizer``: what its client may do, for routers that know of such. They set it, or it is not there.
    """

    __slots__ = ("_first", "authorizer", "body", "headers", "method", "path", "peer", "query")
    authorizer: Any

    def __init__(
        self,
        method: str,
        path: str,
        query: list[tuple[str, str]],
        headers: dict[str, str],
        body: bytes,
        peer: tuple[str, int],
    ) -> None:
        self.method = method
        self.path = path
        self.query = query
        self._first = dict(reversed(query)) if query else _NO_ARGUMENTS
        self.headers = headers
        self.body = body
        self.peer = peer

    def with_query(self, query: list[tuple[str, str]]) -> "Request":
        """The same request with another query."""
        other = Request(self.method, self.path, query, self.headers, self.body, self.peer)
        other.authorizer = self.authorizer
        return other

    def argument(self, name: str) -> str | None:
        """The first value of ``name`` in the query, None if it is not there."""
        return self._first.get(name)


class Response:
    """An answer; length, date and connection headers are added on the wire. It stays as it is once it was sent: thousands of clients may get the same one."""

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
        """The status line and the headers. Made once for all who get it within a second."""
        if date != self._date:
            lines = "".join([f"{name}: {value}\r\n" for name, value in self.headers])
            assert lines.count("\n") == len(self.headers), "a header of ours has several lines"
            length = "" if self.bodiless else f"Content-Length: {len(self.body)}\r\n"
            reason = _REASONS.get(self.status, "")
            head = f"HTTP/1.1 {self.status} {reason}\r\nDate: {date}\r\nContent-Type: {self.content_type}\r\n{lines}{length}"
            self._date, self._head = date, head.encode("latin-1")
        return self._head


class Pending:
    """An answer that comes later: ``respond`` once. ``cancelled`` is called instead if the client goes away first."""

    __slots__ = ("_callback", "_early", "cancelled")

    def __init__(self, cancelled: Callable[[], None] | None = None) -> None:
        self.cancelled = cancelled
        self._callback: Callable[[Response], None] | None = None
        self._early: Response | None = None

    def respond(self, response: Response) -> None:
        """Send the answer. Nothing happens if the client is gone."""
        callback = self._callback
        self._callback = None
        self.cancelled = None
        if callback is None:
            self._early = response
        else:
            callback(response)

    def attach(self, callback: Callable[[Response], None]) -> None:
        """For the connection: where the answer goes."""
        if self._early is not None:
            callback(self._early)
        else:
            self._callback = callback

    def cancel(self) -> None:
        """For the connection: the client is gone."""
        cancelled = self.cancelled
        self._callback = None
        self.cancelled = None
        if cancelled is not None:
            cancelled()


Router = Callable[[Request], Response | Pending]
OversizeHandler = Callable[[Request, int], Response | None]
"""Called with a request without its body, and the body's size so far. Gives the answer that refuses it, or None to accept it."""


def json_response(value: object, status: int = 200) -> Response:
    """Indented, as people read these answers as often as programs do."""
    body = json.dumps(value, indent=2, separators=(",", " : ")).encode()
    return Response(status, body, "application/json")


def error_response(status: int, message: str = "") -> Response:
    return Response(status, f"{message or _REASONS.get(status, str(status))}\n".encode())


def not_found() -> Response:
    return error_response(404)


def method_not_allowed(allowed: str) -> Response:
    """``allowed`` lists the methods that are."""
    response = error_response(405)
    response.headers = (("Allow", allowed),)
    return response


def http_date(wall_ms: int) -> str:
    """An IMF-fixdate: ``Mon, 23 Nov 2026 10:42:04 GMT``."""
    days, seconds = divmod(wall_ms // 1000, 86400)
    day = date.fromordinal(_EPOCH_DAY + days)
    clock = f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}"
    return f"{_DAYS[day.weekday()]}, {day.day:02} {_MONTHS[day.month - 1]} {day.year} {clock} GMT"
