"""One HTTP server connection: reading, dispatching and responding.

``fast_parser`` parses most requests, and ``parser`` the rest.

A body that is too large is rejected before it is read. After the rejection, the server discards all input until the
client disconnects or the idle timeout expires. If the server closed at once, a client that is still sending would lose
the response (RFC 9112, 9.6).
"""

import logging
from functools import partial
from typing import TYPE_CHECKING

from quorate.common.environment import Connection, Timer
from quorate.common.net.http.message import Pending, Request, Response, StreamingResponse, error_response
from quorate.common.net.http.server_state import ServerState

if TYPE_CHECKING:
    from quorate.common.net.http.parser import RequestParser

log = logging.getLogger(__name__)

_UNCOUNTED_BYTES = 4 << 10
"""The bytes of input that a connection may buffer without counting against the server's budget.

This keeps large requests from ever blocking a heartbeat.
"""
ZERO_COPY_MIN_BYTES = 32 << 10
"""A response body of at least this size is written without being copied."""


class HttpConnection:
    """The ``common.environment.Handler`` of one HTTP connection."""

    __slots__ = (
        "_connection",
        "_counted",
        "_deadline",
        "_deferred",
        "_finished",
        "_host",
        "_parser",
        "_pending",
        "_reading_paused",
        "_running",
        "_sending",
        "_server",
        "_stalled",
        "_timer",
        "_turn",
        "_without_body",
    )

    def __init__(self, server: ServerState) -> None:
        self._server = server
        self._connection: Connection | None = None
        self._finished = False
        """True once no more input is processed."""
        self._parser: RequestParser | None = None
        """The h11 parser, which exists only while a request needs it."""
        self._timer: Timer | None = None
        self._deadline = 0
        """The idle deadline in nanoseconds, or 0 while the client is waiting for a response."""
        self._without_body = False
        """True if the current request is a HEAD request."""
        self._counted = False
        """True if the connection uses some of the server's input budget."""
        self._pending: Pending | None = None
        self._reading_paused = False
        """True if reading is paused because the client has sent more than can be handled yet."""
        self._stalled = False
        """True while the client does not read its responses. No further request is handled meanwhile."""
        self._deferred: list[bytes] = []
        """Input that arrived after the time slice was used up. It is handled in a later event loop iteration."""
        self._turn = False
        """True if the parser's buffered input is deferred in the same way."""
        self._running = False
        self._host = ""
        """The client's IP address, if the connection counts against the limits."""
        self._sending = 0
        """The number of unsent bytes when the idle timer was last started."""

    # ---- Handler events

    def connected(self, connection: Connection) -> None:
        server = self._server
        self._connection = connection
        host = connection.peer[0]
        if not server.limiter.enter(host, server.max_connections - server.connections):
            self._respond_and_close(error_response(503, "too many connections"))
            return
        server.connections += 1
        self._host = host
        self._await_client()

    def received(self, data: bytes) -> None:
        if self._deferred:
            self._deferred.append(data)
            self._stop_reading()
            self._count()
        elif self._server.slicer.full():
            self._postpone(data)
        else:
            self._process(data)

    def _postpone(self, data: bytes) -> None:
        if self._finished:
            return
        self._deferred.append(data)
        self._server.slicer.wait(self._handle_deferred)
        if len(data) > _UNCOUNTED_BYTES:
            self._count()

    def _handle_deferred(self) -> None:
        deferred, self._deferred = self._deferred, []
        self._process(b"".join(deferred))
        if self._counted:
            self._count()
        self._resume_reading()

    def _stop_reading(self) -> None:
        self._reading_paused = True
        if self._connection is not None:
            self._connection.pause_reading()

    def _resume_reading(self) -> None:
        """Resume reading unless buffered input is still waiting. Pipelined requests stay in the kernel's buffers."""
        if not self._reading_paused or self._stalled or self._deferred or self._turn:
            return
        if self._pending is None or self._parser is None or not self._parser.held:
            self._reading_paused = False
            if self._connection is not None:
                self._connection.resume_reading()

    def _process(self, data: bytes) -> None:
        if self._finished:
            return
        if self._parser is None:
            if self._pending is None and not self._stalled:
                data = self._run_fast_path(data)
                if not data:
                    return
            # Imported on first use, because h11 takes a tenth of a server's start-up time.
            from quorate.common.net.http.parser import RequestParser

            assert self._connection is not None, "received data without a connection"
            self._parser = RequestParser(self._connection, self._server.max_body, self._server.on_oversize)
        self._parser.feed(data)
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
        if self._connection is not None and not self._reading_paused:
            self._connection.resume_reading()
        if self._pending is not None:
            self._deadline = 0
            return
        self._await_client()
        self._run()
        self._resume_reading()

    def closed(self, reason: str) -> None:
        self._finished = True
        self._forget_input()
        if self._host:
            self._server.connections -= 1
            self._server.limiter.leave(self._host)
            self._host = ""
        self._connection = None
        if self._stalled:
            self._server.backlog.unread(self, 0)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        pending = self._end_pending()
        if pending is not None:
            pending.cancel()

    def queued(self) -> int:
        return 0 if self._connection is None else self._connection.queued()

    def drop(self, why: str) -> None:
        if self._connection is not None:
            log.warning("client %s:%d is dropped: %s", *self._connection.peer, why)
            self._finished = True
            self._connection.abort()

    # ---- Input budget

    def _count(self) -> None:
        size = sum(map(len, self._deferred))
        if self._parser is not None:
            size += self._parser.held
        if self._counted or size > _UNCOUNTED_BYTES:
            self._counted = size > _UNCOUNTED_BYTES
            self._server.holds(self, size if self._counted else 0)

    def _forget_input(self) -> None:
        self._parser = None
        self._deferred.clear()
        if self._counted:
            self._count()

    def evict(self, budget: int) -> None:
        """Discard all unhandled input, because the server's budget is used up."""
        self._forget_input()
        if self._finished:
            return
        why = f"too many unfinished requests at this server, expected at most {budget} bytes in total"
        if self._pending is not None or self._running:
            # Close without a response. The client would mistake an error for the response to its earlier request, which
            # may still succeed.
            self.drop(why)
        else:
            self._respond_and_close(error_response(503, why), sending=True)
            self._resume_reading()

    # ---- Idle timeout

    def _await_client(self) -> None:
        """Restart the idle timer."""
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
            # The deadline has moved since the timer was set; one timer serves many requests.
            self._timer = environment.call_at(self._deadline, self._timed_out)
            return
        if 0 < connection.queued() < self._sending:
            # The client is reading, although slowly.
            self._await_client()
            return
        self._finished = True
        connection.abort()

    # ---- Requests

    def _run_fast_path(self, data: bytes) -> bytes:
        """Handle the requests that ``fast_parser`` can parse, and return the remaining data."""
        server = self._server
        self._running = True
        try:
            while data and self._pending is None and not self._stalled and not self._finished:
                head = server.heads.read(data)
                if head is None or head.body > server.max_body:
                    return data
                connection = self._connection
                assert connection is not None, "received data without a connection"
                end = head.end + head.body
                self._without_body = head.method == "HEAD"
                method = "GET" if self._without_body else head.method
                body = data[head.end : end] if head.body else b""
                data = data[end:]
                self._handle(
                    Request(method, head.path, head.query, head.headers, body, connection.peer, connection.certificate)
                )
                if data and server.slicer.full():
                    self._postpone(data)
                    return b""
        finally:
            self._running = False
        return b"" if self._finished else data

    def _run(self) -> None:
        """Handle the requests in the parser's buffer, in order."""
        parser, connection = self._parser, self._connection
        if self._running or parser is None or connection is None or self._turn:
            return
        from quorate.common.net.http.parser import InvalidRequestError, Pause

        self._running = True
        try:
            while not self._finished and self._pending is None and not self._stalled and not self._turn:
                found = parser.read()
                self._without_body = parser.head_only
                if found is Pause.MORE:
                    if continue_response := parser.continue_response():
                        connection.write(continue_response)
                    break
                if isinstance(found, Request):
                    self._handle(found)
                self._yield_turn()
        except InvalidRequestError as error:
            self._without_body = parser.head_only
            self._respond_and_close(error.response, sending=error.sending)
        finally:
            self._running = False
        if self._finished:
            self._forget_input()
        elif parser.idle:
            self._parser = None
        self._count()

    def _yield_turn(self) -> None:
        """Defer further parsing to a later event loop iteration if the time slice is used up."""
        if self._server.slicer.full():
            self._turn = True
            self._server.slicer.wait(self._resume_parsing)

    def _resume_parsing(self) -> None:
        self._turn = False
        self._run()
        self._resume_reading()

    def _handle(self, request: Request) -> None:
        self._deadline = 0
        try:
            result = self._server.router(request)
        except Exception as error:
            # This is a bug. Raise it in a separate callback, because the caller may be applying a write or responding
            # to other clients.
            self._server.environment.call_soon(partial(_raise, error))
            self._respond_and_close(error_response(500))
            return
        if isinstance(result, Response):
            self._respond(result)
            return
        self._pending = result
        if request.argument("index") is None:
            self._server.waiting[result] = None
        result.attach(self._respond_later)

    def _end_pending(self) -> Pending | None:
        pending, self._pending = self._pending, None
        if pending is not None:
            self._server.waiting.pop(pending, None)
        return pending

    def _respond_later(self, response: Response) -> None:
        self._end_pending()
        connection = self._connection
        if connection is None or self._finished:
            return
        self._respond(response)
        self._run()
        self._resume_reading()

    def _respond(self, response: Response) -> None:
        """Send ``response``, then wait for the next request or close the connection."""
        if isinstance(response, StreamingResponse):
            self._stream(response)
            return
        self._write(response)
        # Reset the HEAD flag here, because the next request may be rejected before its method is known.
        self._without_body = False
        if self._parser is None or self._parser.start_next_cycle():
            self._await_client()
        else:
            self._close()

    def _stream(self, response: StreamingResponse) -> None:
        connection = self._connection
        if connection is None:
            return
        connection.write(response.head(self._server.date()) + b"\r\n")
        if self._without_body:
            self._close()
            return

        def send(data: bytes) -> None:
            if not self._stalled:
                connection.write(data)

        self._finished = True
        self._pending = Pending(response.start(send))
        self._forget_input()
        self._resume_reading()

    def _write(self, response: Response) -> None:
        size = len(response.body)
        body = b"" if response.bodiless or self._without_body else response.body
        head = response.head(self._server.date()) + self._server.headers
        if self._parser is not None:
            head += self._parser.response_sent(response, body)
        connection = self._connection
        if connection is None:
            return
        if size < ZERO_COPY_MIN_BYTES:
            connection.write(b"%b\r\n%b" % (head, body))
            return
        connection.write(head + b"\r\n")
        if body:
            connection.write(body)
        if self._stalled:
            # The whole body stays in memory until its last byte is sent.
            self._server.backlog.unread(self, size)

    def _respond_and_close(self, response: Response, *, sending: bool = False) -> None:
        """Send ``response`` if that is still possible, and close. If the client is ``sending``, let it close first."""
        if self._parser is None or self._parser.may_respond:
            response.headers = (*response.headers, ("Connection", "close"))
            self._write(response)
        if sending:
            # All further input is discarded.
            self._finished = True
            self._await_client()
        else:
            self._close()

    def _close(self) -> None:
        """Close after sending all output. The idle timeout applies to a client that does not read it."""
        self._finished = True
        if self._connection is not None:
            self._await_client()
            self._connection.close()


def _raise(error: Exception) -> None:
    raise error
