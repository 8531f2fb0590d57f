"""One connection of an ``server``: when it reads, handles and answers. ``fast_parser`` reads most requests, and ``parser`` the others.

A body that is too large is refused before it is read. The rest of it is then read and dropped until the client hangs up: a client that is still
sending would lose the answer if the connection were closed under it (RFC 9112, 9.6).
"""

import logging
from functools import partial
from typing import TYPE_CHECKING

from quorate.common.environment import Connection, Timer
from quorate.net.http.message import Pending, Request, Response, error_response
from quorate.net.http.server_state import ServerState

if TYPE_CHECKING:
    from quorate.net.http.parser import RequestParser

log = logging.getLogger(__name__)

_UNCOUNTED_BYTES = 4 << 10
"""A connection may hold so much outside that budget: a heartbeat is never refused because of large requests."""
LARGE = 32 << 10
"""A body of so many bytes is written without another copy."""


class HttpConnection:
    """One connection (an ``common.environment.Handler``)."""

    __slots__ = (
        "_ahead",
        "_connection",
        "_counted",
        "_deadline",
        "_deferred",
        "_finished",
        "_host",
        "_parser",
        "_pending",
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
        """Nothing is read any more."""
        self._parser: RequestParser | None = None
        """While there is something that needs it."""
        self._timer: Timer | None = None
        self._deadline = 0
        """Nanoseconds on the environment's clock; 0 while the client is waiting for us."""
        self._without_body = False
        """The request that is not answered yet is HEAD."""
        self._counted = False
        """It uses some of the server's budget."""
        self._pending: Pending | None = None
        self._ahead = False
        """The client has sent more than could be handled yet, and is not read until that is done."""
        self._stalled = False
        """The client does not read: no further request is handled until it does."""
        self._deferred: list[bytes] = []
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
            self._take(data)

    def _postpone(self, data: bytes) -> None:
        if self._finished:
            return
        self._deferred.append(data)
        self._server.slicer.wait(self._handle_deferred)
        if len(data) > _UNCOUNTED_BYTES:
            self._count()

    def _handle_deferred(self) -> None:
        deferred, self._deferred = self._deferred, []
        self._take(b"".join(deferred))
        if self._counted:
            self._count()
        self._resume_reading()

    def _stop_reading(self) -> None:
        self._ahead = True
        if self._connection is not None:
            self._connection.pause_reading()

    def _resume_reading(self) -> None:
        """Unless some of what has come can still be handled: what a client sends ahead stays in the network's buffers."""
        if not self._ahead or self._stalled or self._deferred or self._turn:
            return
        if self._pending is None or self._parser is None or not self._parser.held:
            self._ahead = False
            if self._connection is not None:
                self._connection.resume_reading()

    def _take(self, data: bytes) -> None:
        if self._finished:
            return
        if self._parser is None:
            if self._pending is None and not self._stalled:
                data = self._run_fast_path(data)
                if not data:
                    return
            # imported with the first that needs it: it takes a tenth of the time a server has to start
            from quorate.net.http.parser import RequestParser

            assert self._connection is not None, "data comes only while connected"
            self._parser = RequestParser(self._connection.peer, self._server.max_body, self._server.larger)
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
        if self._connection is not None and not self._ahead:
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

    # ---- the budget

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
        """For the server: give up all input that is not handled."""
        self._forget_input()
        if self._finished:
            return
        why = f"too many unfinished requests at this server, expected at most {budget} bytes in all"
        if self._pending is not None or self._running:
            # the client would take a refusal for the answer to its earlier request, which may still succeed
            self.drop(why)
        else:
            self._respond_and_close(error_response(503, why), sending=True)
            self._resume_reading()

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
        self._finished = True
        connection.abort()

    # ---- requests

    def _run_fast_path(self, data: bytes) -> bytes:
        """Handle requests that need no parser; the rest of the data."""
        server = self._server
        self._running = True
        try:
            while data and self._pending is None and not self._stalled and not self._finished:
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
                if data and server.slicer.full():
                    self._postpone(data)
                    return b""
        finally:
            self._running = False
        return b"" if self._finished else data

    def _run(self) -> None:
        """Handle what has arrived, one request after the other."""
        parser, connection = self._parser, self._connection
        if self._running or parser is None or connection is None or self._turn:
            return
        from quorate.net.http.parser import InvalidRequestError, Pause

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
        """If the slice of time is over, the parser goes on in a later turn."""
        if self._server.slicer.full():
            self._turn = True
            self._server.slicer.wait(self._take_turn)

    def _take_turn(self) -> None:
        self._turn = False
        self._run()
        self._resume_reading()

    def _handle(self, request: Request) -> None:
        self._deadline = 0
        try:
            result = self._server.router(request)
        except Exception as error:
            # our bug: the loop gets it in a turn of its own, for our caller may be applying a write or answering other clients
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
        """Send ``response`` and be ready for the next request, if there may be one."""
        self._write(response)
        # the next request may be refused before its method is read
        self._without_body = False
        if self._parser is None or self._parser.start_next_cycle():
            self._await_client()
        else:
            self._close()

    def _write(self, response: Response) -> None:
        size = len(response.body)
        body = b"" if response.bodiless or self._without_body else response.body
        head = response.head(self._server.date())
        if self._parser is not None:
            head += self._parser.response_sent(response, body)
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

    def _respond_and_close(self, response: Response, *, sending: bool = False) -> None:
        """Answer, if an answer is still possible, and close; if the client still sends, once it has hung up."""
        if self._parser is None or self._parser.may_respond:
            response.headers = (*response.headers, ("Connection", "close"))
            self._write(response)
        if sending:
            # what comes from now on is dropped
            self._finished = True
            self._await_client()
        else:
            self._close()

    def _close(self) -> None:
        """Hang up once everything is sent; a client that does not take it has the idle time to do so."""
        self._finished = True
        if self._connection is not None:
            self._await_client()
            self._connection.close()


def _raise(error: Exception) -> None:
    raise error
