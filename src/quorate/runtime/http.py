"""A small HTTP/1.1 server: one handler per connection, on h11's sans-I/O parser (RFC 9112). Most requests need no parser: see ``heads``.

A service gives a *router*, a call from :class:`Request` to :class:`Response`. One that cannot answer yet returns a
:class:`Pending` and answers it later; the connection waits, and requests pipelined behind it wait too.

Everything a client can make us keep is bounded: the header section, the body, what it sends ahead while an answer is
pending, and the answers it does not read. A connection on which no whole request arrives in the idle time, or that
leaves its answers unread that long, is dropped. A ``backlog`` hears of what clients leave unread.

All connections share one budget for requests that are not handled yet. When it is used up, the oldest of them is refused. To stop
reading instead would let a few clients that never finish keep all others waiting.

A body that is too large is refused before it is read. The rest of it is then read and dropped until the client hangs up: a client that is still
sending would lose the answer if the connection were closed under it (RFC 9112, 9.6).
"""

import json
import logging
from collections.abc import Callable
from datetime import date
from http import HTTPStatus
from typing import TYPE_CHECKING, Any

from quorate.runtime.admission import Shares
from quorate.runtime.arrivals import Arrivals
from quorate.runtime.backlog import Backlog
from quorate.runtime.environment import MILLISECOND, Connection, Environment, Timer
from quorate.runtime.heads import Heads, target

if TYPE_CHECKING:
    import h11

log = logging.getLogger(__name__)

MAX_HEADER_BYTES = 16 << 10
MAX_BODY_BYTES = 1 << 20
MAX_UNHANDLED_BYTES = 64 << 20
"""Of all connections of a server together: unfinished bodies, and requests that wait for their turn."""
_UNCOUNTED_BYTES = 4 << 10
"""A connection may hold so much outside that budget: a heartbeat is never refused because of large requests."""
_CHUNKS = 64
"""Chunks of a body between two looks at the clock."""
IDLE_MS = 30_000
"""Milliseconds from the end of one answer to the end of the next request; and for a client to take some more of an answer."""
LARGE = 32 << 10
"""A body of so many bytes is written without another copy."""

# 413 as RFC 9110 has it; Python before 3.13 has the older phrase
_REASONS = {status.value: status.phrase for status in HTTPStatus} | {413: "Content Too Large"}

_EPOCH_DAY = date(1970, 1, 1).toordinal()
_DAYS = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
_MONTHS = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")


_NO_ARGUMENTS: dict[str, str] = {}


class Request:
    """One whole request. A HEAD request arrives as GET; its answer's body is left out on the wire.

    ``path`` is percent-decoded and has no query; ``query`` holds the pairs in their order, ``headers`` lower-case names.
    ``rights``: what its client may do, for routers that know of such. They set it, or it is not there.
    """

    __slots__ = ("_first", "body", "headers", "method", "path", "peer", "query", "rights")
    rights: Any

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

    def asking(self, query: list[tuple[str, str]]) -> "Request":
        """The same request with another query."""
        other = Request(self.method, self.path, query, self.headers, self.body, self.peer)
        other.rights = self.rights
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

    __slots__ = ("_answer", "_early", "cancelled")

    def __init__(self, cancelled: Callable[[], None] | None = None) -> None:
        self.cancelled = cancelled
        self._answer: Callable[[Response], None] | None = None
        self._early: Response | None = None

    def respond(self, response: Response) -> None:
        """Send the answer. Nothing happens if the client is gone."""
        answer = self._answer
        self._answer = None
        self.cancelled = None
        if answer is None:
            self._early = response
        else:
            answer(response)

    def attach(self, answer: Callable[[Response], None]) -> None:
        """For the connection: where the answer goes."""
        if self._early is not None:
            answer(self._early)
        else:
            self._answer = answer

    def cancel(self) -> None:
        """For the connection: the client is gone."""
        cancelled = self.cancelled
        self._answer = None
        self.cancelled = None
        if cancelled is not None:
            cancelled()


Router = Callable[[Request], Response | Pending]
Larger = Callable[[Request, int], Response | None]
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


class HttpServer:
    """What to answer, and within which bounds; ``accept`` makes the handler of a new connection.

    A body of more than ``max_body`` bytes is refused, unless ``larger`` takes it. Of ``max_connections``, each address leaves some to others.

    ``environment.listen(host, port, HttpServer(environment, router).accept)`` starts serving.
    """

    __slots__ = (
        "_date",
        "_second",
        "_unhandled",
        "_unhandled_bytes",
        "arrivals",
        "backlog",
        "connections",
        "environment",
        "heads",
        "idle",
        "larger",
        "max_body",
        "max_connections",
        "router",
        "shares",
    )

    def __init__(
        self,
        environment: Environment,
        router: Router,
        *,
        max_body: int = MAX_BODY_BYTES,
        larger: Larger | None = None,
        idle_ms: int = IDLE_MS,
        max_connections: int = 256,
        backlog: Backlog | None = None,
    ) -> None:
        self.environment = environment
        self.router = router
        self.max_body = max_body
        self.larger = larger
        self.idle = idle_ms * MILLISECOND
        self.max_connections = max_connections
        self.connections = 0
        self.shares = Shares()
        self.backlog = backlog or Backlog(environment)
        self.arrivals = Arrivals(environment)
        self.heads = Heads()
        self._unhandled: dict[HttpConnection, int] = {}
        """Bytes by connection, the oldest first."""
        self._unhandled_bytes = 0
        self._second = -1
        self._date = ""

    def date(self) -> str:
        """As the header has it."""
        wall_ms = self.environment.wall_ms()
        if wall_ms // 1000 != self._second:
            self._second, self._date = wall_ms // 1000, http_date(wall_ms)
        return self._date

    def accept(self) -> "HttpConnection":
        return HttpConnection(self)

    def holds(self, connection: "HttpConnection", size: int) -> None:
        """The connection now has so many bytes that are not handled. This may evict it, or others."""
        unhandled = self._unhandled
        if not size:
            self._unhandled_bytes -= unhandled.pop(connection, 0)
            return
        self._unhandled_bytes += size - unhandled.get(connection, 0)
        unhandled[connection] = size
        while self._unhandled_bytes > MAX_UNHANDLED_BYTES:
            next(iter(unhandled)).evict()


class _Refused(Exception):
    """The request gets this answer, and the connection is closed. ``sending``: its client still sends the body."""

    def __init__(self, response: Response, *, sending: bool = False) -> None:
        super().__init__(response.status)
        self.response = response
        self.sending = sending


class HttpConnection:
    """One connection (an ``environment.Handler``)."""

    __slots__ = (
        "_ahead",
        "_body",
        "_chunks",
        "_connection",
        "_counted",
        "_deadline",
        "_host",
        "_late",
        "_over",
        "_parser",
        "_pending",
        "_request",
        "_running",
        "_sending",
        "_server",
        "_stalled",
        "_timer",
        "_turn",
        "_without_body",
    )

    def __init__(self, server: HttpServer) -> None:
        self._server = server
        self._connection: Connection | None = None
        self._over = False
        """Nothing is read any more."""
        self._parser: h11.Connection | None = None
        """While there is something that needs it."""
        self._timer: Timer | None = None
        self._deadline = 0
        """Nanoseconds on the environment's clock; 0 while the client is waiting for us."""
        self._request: h11.Request | None = None
        """The one that is read or answered, if it came through the parser."""
        self._without_body = False
        """The request was HEAD."""
        self._body = bytearray()
        self._chunks = 0
        self._counted = False
        """It uses some of the server's budget."""
        self._pending: Pending | None = None
        self._ahead = False
        """The client has sent more than could be handled yet, and is not read until that is done."""
        self._stalled = False
        """The client does not read: no further request is handled until it does."""
        self._late: list[bytes] = []
        """What has arrived while many others' requests did, or with too many of its own: it is handled in one of the next turns of the loop."""
        self._turn = False
        """The same of what the parser has."""
        self._running = False
        self._host = ""
        """The client's, if the connection counts."""
        self._sending = 0
        """Bytes that waited for a client that does not read, when its time began."""

    # ---- the environment's events

    def connected(self, connection: Connection) -> None:
        server = self._server
        self._connection = connection
        host = connection.peer[0]
        if not server.shares.enter(host, server.max_connections - server.connections):
            self._send_only(error_response(503, "too many connections"))
            return
        server.connections += 1
        self._host = host
        self._await_client()

    def received(self, data: bytes) -> None:
        if self._late:
            self._late.append(data)
            self._stop_reading()
            self._count()
        elif self._server.arrivals.full():
            self._postpone(data)
        else:
            self._take(data)

    def _postpone(self, data: bytes) -> None:
        if self._over:
            return
        self._late.append(data)
        self._server.arrivals.wait(self._handle_late)
        if len(data) > _UNCOUNTED_BYTES:
            self._count()

    def _handle_late(self) -> None:
        late, self._late = self._late, []
        self._take(b"".join(late))
        if self._counted:
            self._count()
        self._go_on_reading()

    def _stop_reading(self) -> None:
        self._ahead = True
        if self._connection is not None:
            self._connection.pause_reading()

    def _go_on_reading(self) -> None:
        """Unless some of what has come can still be handled: what a client sends ahead stays in the network's buffers."""
        if not self._ahead or self._stalled or self._late or self._turn:
            return
        if self._pending is None or self._parser is None or not self._parser.trailing_data[0]:
            self._ahead = False
            if self._connection is not None:
                self._connection.resume_reading()

    def _take(self, data: bytes) -> None:
        if self._over:
            return
        if self._parser is None:
            if self._pending is None and not self._stalled:
                data = self._run_plain(data)
                if not data:
                    return
            # imported with the first that needs it: it takes a tenth of the time a server has to start
            import h11

            self._parser = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEADER_BYTES)
        self._parser.receive_data(data)
        if self._pending is not None or self._turn:
            self._stop_reading()
            self._count()
        self._run()

    def writing_paused(self) -> None:
        self._stalled = True
        if self._connection is not None:
            self._server.backlog.unread(self, self._connection.queued())
            self._connection.pause_reading()
        self._await_client()

    def writing_resumed(self) -> None:
        self._stalled = False
        self._server.backlog.unread(self, 0)
        if self._connection is not None and not self._ahead:
            self._connection.resume_reading()
        if self._pending is not None:
            self._deadline = 0
            return
        self._await_client()
        self._run()
        self._go_on_reading()

    def closed(self, reason: str) -> None:
        self._over = True
        self._forget_input()
        if self._host:
            self._server.connections -= 1
            self._server.shares.leave(self._host)
            self._host = ""
        self._connection = None
        if self._stalled:
            self._server.backlog.unread(self, 0)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        pending, self._pending = self._pending, None
        if pending is not None:
            pending.cancel()

    def queued(self) -> int:
        return 0 if self._connection is None else self._connection.queued()

    def drop(self, why: str) -> None:
        if self._connection is not None:
            log.warning("client %s:%d is dropped: %s", *self._connection.peer, why)
            self._over = True
            self._connection.abort()

    # ---- the budget

    def _count(self) -> None:
        size = len(self._body) + sum(map(len, self._late))
        if self._parser is not None:
            size += len(self._parser.trailing_data[0])
        if self._counted or size > _UNCOUNTED_BYTES:
            self._counted = size > _UNCOUNTED_BYTES
            self._server.holds(self, size if self._counted else 0)

    def _forget_input(self) -> None:
        self._parser = None
        self._body = bytearray()
        self._late.clear()
        if self._counted:
            self._count()

    def evict(self) -> None:
        """For the server: give up all input that is not handled."""
        self._forget_input()
        if self._over:
            return
        why = f"too many unfinished requests at this server, expected at most {MAX_UNHANDLED_BYTES} bytes in all"
        if self._pending is not None or self._running:
            # the client would take a refusal for the answer to its earlier request, which may still succeed
            self.drop(why)
        else:
            self._send_only(error_response(503, why), sending=True)
            self._go_on_reading()

    # ---- time

    def _await_client(self) -> None:
        """From now on the client has the idle time to do its part."""
        environment = self._server.environment
        self._deadline = environment.now() + self._server.idle
        self._sending = 0 if self._connection is None else self._connection.queued()
        if self._timer is None:
            self._timer = environment.call_at(self._deadline, self._timed_out)

    def _timed_out(self) -> None:
        self._timer = None
        connection = self._connection
        if connection is None or not self._deadline:
            return
        environment = self._server.environment
        if environment.now() < self._deadline:
            # the deadline has moved since the timer was set: one timer serves many requests
            self._timer = environment.call_at(self._deadline, self._timed_out)
            return
        if 0 < connection.queued() < self._sending:
            # it reads, but slowly
            self._await_client()
            return
        self._over = True
        connection.abort()

    # ---- requests

    def _run_plain(self, data: bytes) -> bytes:
        """Handle requests that need no parser; the rest of the data."""
        server = self._server
        self._running = True
        try:
            while data and self._pending is None and not self._stalled and not self._over:
                head = server.heads.read(data)
                if head is None or head.body > server.max_body:
                    return data
                connection = self._connection
                assert connection is not None, "data comes only while connected"
                end = head.end + head.body
                self._without_body = head.method == "HEAD"
                method = "GET" if self._without_body else head.method
                body = data[head.end : end] if head.body else b""
                data = data[end:]
                self._handle(Request(method, head.path, head.query, head.headers, body, connection.peer))
                if data and server.arrivals.full():
                    self._postpone(data)
                    return b""
        finally:
            self._running = False
        return b"" if self._over else data

    def _run(self) -> None:
        """Handle what has arrived, one request after the other."""
        if self._running or self._parser is None or self._turn:
            return
        import h11

        self._running = True
        try:
            while not self._over and self._pending is None and not self._stalled and not self._turn:
                if not self._step(self._parser):
                    break
        except h11.RemoteProtocolError as error:
            self._send_only(error_response(error.error_status_hint, str(error)))
        except _Refused as refused:
            self._send_only(refused.response, sending=refused.sending)
        finally:
            self._running = False
        self._drop_parser()
        self._count()

    def _give_way(self) -> None:
        """If the slice of time is over, the parser goes on in a later turn."""
        if self._server.arrivals.full():
            self._turn = True
            self._server.arrivals.wait(self._take_turn)

    def _take_turn(self) -> None:
        self._turn = False
        self._run()
        self._go_on_reading()

    def _drop_parser(self) -> None:
        """If nothing needs it any more."""
        import h11

        parser = self._parser
        if self._over:
            self._forget_input()
        elif parser is not None and parser.their_state is h11.IDLE and not parser.trailing_data[0]:
            self._parser = None

    def _step(self, parser: "h11.Connection") -> bool:
        """Take one event; False if there is none to take."""
        import h11

        event = parser.next_event()
        if event is h11.NEED_DATA:
            if parser.they_are_waiting_for_100_continue and self._connection is not None:
                go_on = parser.send(h11.InformationalResponse(status_code=100, headers=[]))
                self._connection.write(go_on or b"")
            return False
        if isinstance(event, h11.Request):
            self._request = event
            self._without_body = event.method == b"HEAD"
            self._chunks = 0
            self._check(event)
        elif isinstance(event, h11.Data):
            size = len(self._body) + len(event.data)
            if size > self._server.max_body:
                self._check_larger(size)
            self._body += event.data
            self._chunks += 1
            if not self._chunks % _CHUNKS:
                self._give_way()
        elif isinstance(event, h11.EndOfMessage):
            assert self._request is not None, "a body ends only after its request began"
            assert self._connection is not None, "events come only while connected"
            request = _decode(self._request, bytes(self._body), self._connection.peer)
            self._body = bytearray()
            self._handle(request)
            self._give_way()
        elif isinstance(event, h11.ConnectionClosed):
            self._close()
            return False
        else:
            return False
        return True

    def _check(self, request: "h11.Request") -> None:
        """Refuse another protocol version, and a body that is announced too long before any of it is sent."""
        if not request.http_version.startswith(b"1."):
            raise _Refused(error_response(505))
        for name, value in request.headers:
            if name == b"content-length":
                # a number of that many digits is not worth converting
                size = int(value) if len(value) <= 18 else 10**18
                if size > self._server.max_body:
                    self._check_larger(size)

    def _check_larger(self, size: int) -> None:
        """Refuse a body of so many bytes, unless the server takes it."""
        assert self._request is not None, "a body belongs to a request"
        assert self._connection is not None, "events come only while connected"
        assert self._parser is not None, "requests come from the parser"
        refusal: Response | None = error_response(
            413, f"request body too large: expected at most {self._server.max_body} bytes"
        )
        if self._server.larger is not None:
            refusal = self._server.larger(_decode(self._request, b"", self._connection.peer), size)
        if refusal is not None:
            raise _Refused(refusal, sending=not self._parser.they_are_waiting_for_100_continue)

    def _handle(self, request: Request) -> None:
        self._deadline = 0
        try:
            answer = self._server.router(request)
        except Exception:
            # our bug: the client is told, and whoever runs the loop gets the error
            self._send_only(error_response(500))
            raise
        if isinstance(answer, Response):
            self._answer(answer)
            return
        self._pending = answer
        answer.attach(self._answer_later)

    def _answer_later(self, response: Response) -> None:
        self._pending = None
        connection = self._connection
        if connection is None or self._over:
            return
        self._answer(response)
        self._run()
        self._go_on_reading()

    def _answer(self, response: Response) -> None:
        """Send ``response`` and be ready for the next request, if there may be one."""
        parser = None if self._request is None else self._parser
        self._write(response)
        if parser is not None:
            import h11

            if parser.our_state is h11.MUST_CLOSE:
                self._close()
                return
            parser.start_next_cycle()
        self._await_client()

    def _write(self, response: Response) -> None:
        size = len(response.body)
        body = b"" if response.bodiless or self._without_body else response.body
        head = response.head(self._server.date())
        if self._request is not None and self._parser is not None:
            head += self._tell_parser(response, body)
            self._request = None
        connection = self._connection
        if connection is None:
            return
        if size < LARGE:
            connection.write(b"%b\r\n%b" % (head, body))
            return
        connection.write(head + b"\r\n")
        if body:
            connection.write(body)
        if self._stalled:
            # all of it stays in memory until the last of it is taken
            self._server.backlog.unread(self, size)

    def _tell_parser(self, response: Response, body: bytes) -> bytes:
        """The parser follows what is sent, and knows whether the connection ends with it: the header that says so."""
        import h11

        parser = self._parser
        assert parser is not None, "the request came through it"
        size = [] if response.bodiless else [("Content-Length", str(len(response.body)))]
        parser.send(h11.Response(status_code=response.status, headers=[*response.headers, *size]))
        if body:
            parser.send(h11.Data(data=body))
        parser.send(h11.EndOfMessage())
        told = any(name.lower() == "connection" for name, _ in response.headers)
        return b"Connection: close\r\n" if parser.our_state is h11.MUST_CLOSE and not told else b""

    def _send_only(self, response: Response, *, sending: bool = False) -> None:
        """Answer, if an answer is still possible, and close; if the client still sends, once it has hung up."""
        import h11

        parser = self._parser
        if parser is None or parser.our_state in (h11.IDLE, h11.SEND_RESPONSE):
            response.headers = (*response.headers, ("Connection", "close"))
            self._write(response)
        if sending:
            # what comes from now on is dropped
            self._over = True
            self._await_client()
        else:
            self._close()

    def _close(self) -> None:
        """Hang up once everything is sent; a client that does not take it has the idle time to do so."""
        self._over = True
        if self._connection is not None:
            self._await_client()
            self._connection.close()


def _decode(request: "h11.Request", body: bytes, peer: tuple[str, int]) -> Request:
    """Raises _Refused for a target that is not a path or not UTF-8."""
    method = request.method.decode("ascii")
    if not request.target.startswith(b"/"):
        raise _Refused(error_response(400, "invalid request target: expected a path that begins with /"))
    headers: dict[str, str] = {}
    try:
        path, query = target(request.target)
    except ValueError:
        expected = "percent-encoded UTF-8 with at most 100 parameters"
        raise _Refused(error_response(400, f"invalid request target: expected {expected}")) from None
    for name, value in request.headers:
        key, text = name.decode("ascii"), value.decode("latin-1")
        headers[key] = f"{headers[key]}, {text}" if key in headers else text
    return Request("GET" if method == "HEAD" else method, path, query, headers, body, peer)
