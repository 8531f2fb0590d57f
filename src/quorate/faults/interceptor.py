"""Passes each request of a connection to a policy, and injects the faults that the policy returns.

An interceptor sits between a client's connection and its handler, which is either a server or a ``Forwarder``.

A client may send several requests without waiting, and expects the responses in order. So the interceptor does not
respond to a refused request immediately. It sends the server a no-op instead, and injects the fault when the response
to that no-op arrives.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from typing import Final, cast

from quorate.common.disk import File
from quorate.common.environment import Connection, Handler
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.faults import HELPER
from quorate.faults.adapter import MALFORMED, AnyAdapter
from quorate.faults.capture import CAPTURE_MAX
from quorate.faults.clients import ProcessSessions, Sender, Sessions
from quorate.faults.framing import MESSAGE_MAX, InputBudget, Messages
from quorate.faults.policy import Exchange, FaultPolicy
from quorate.faults.request import SUCCESS, Request, RequestOutcome
from quorate.runtime.net.stream import WRITE_HIGH_WATER, Stream, relay_eof

_WINDOW_TICK: Final = 20 * MILLISECOND
_WINDOW_QUIET_TICKS: Final = 3
"""After a lost response, the connection is closed once it has been idle for this many ticks with no write pending."""
_WINDOW_TICKS_MAX: Final = 100
"""The most ticks to wait before closing, in case the client keeps sending or a write blocks."""
_LEAVE_TIMEOUT: Final = 60 * SECOND
"""How long the connection to the server may stay open after a client is killed, so that its sessions can be ended."""


class State(Enum):
    """The state of a connection. Only ``WAITING`` leads back to an earlier one."""

    CONNECTING = auto()
    """The connection has been accepted, but its TLS handshake may still fail."""
    OPEN = auto()
    """Requests and responses pass."""
    WAITING = auto()
    """Further requests wait for ``proceed``. Responses pass."""
    DRAINING = auto()
    """A response was lost. The requests in flight are still executed, but the client gets nothing more."""
    CLOSING = auto()
    """A fault is ending the connection. Nothing passes."""
    LEAVING = auto()
    """The client was killed. The handler stays until the client's sessions have been ended."""
    CLOSED = auto()
    """The client and the handler are both gone."""


_FORWARDING: Final = (State.OPEN, State.DRAINING)
_RESPONDING: Final = (State.OPEN, State.WAITING)
_DISCONNECTED: Final = (State.CONNECTING, State.LEAVING, State.CLOSED)


class Interceptor:
    """Acts as the ``Handler`` of the client's connection, and as the ``Connection`` of the real handler."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        policy: FaultPolicy,
        adapter: AnyAdapter,
        handler: Handler,
        sessions: ProcessSessions,
        budget: InputBudget,
    ) -> None:
        self.loop, self.adapter = loop, adapter
        adapter.keeps_values = policy.keeps_values
        self._policy, self._handler, self._sessions = policy, handler, sessions
        self._budget = budget
        self._connection: Connection
        self._sender: Sender
        self._state = State.CONNECTING
        self._requests = Messages(adapter.request_size, adapter)
        self._responses = Messages(adapter.response_size, adapter)
        self._pending: dict[bytes, deque[Exchange]] = {}
        self._passed = 0
        """The number of buffered bytes that were already forwarded.

        Partial requests pass while no fault is possible.
        """
        self._pauses: set[str] = set()
        """The reasons why reading is paused. Reading resumes when none is left."""
        self._discarding = False
        """True if the current response is not sent."""
        self._idle_ticks = 0
        self._late: list[Callable[[], None]] | None = None
        """The writes to the client that a fault is delaying, or None if the output is not being held."""
        self._late_bytes = 0
        self._congested = False
        """True while the connection itself has paused writing."""

    # ---- Requests

    def received(self, data: bytes) -> None:
        forwarding = self._state in _FORWARDING
        if self.adapter.opaque and forwarding and not self._requests.buffer:
            self._handler.received(data)
            return
        self._idle_ticks = 0
        self._requests.buffer += data
        if not forwarding and len(self._requests.buffer) > MESSAGE_MAX:
            self.stop_reading()
        self._forward(b"")

    def _forward(self, first: bytes) -> None:
        """Pass the bytes in ``first`` to the handler, and then the buffered requests until one has to wait."""
        pieces, requests = [first] if first else [], self._requests
        self._budget.release(self)
        while requests.buffer and self._state in _FORWARDING:
            data, starts = requests.take()
            if not data and not self._budget.reserve(self, len(requests.buffer)):
                data, starts = requests.take_start()
            if not data:
                if self._passed or not self._policy.armed:
                    pieces.append(bytes(memoryview(requests.buffer)[self._passed :]))
                    self._passed = len(requests.buffer)
                else:
                    self._send_all([self.adapter.interim(requests.buffer)])
                break
            if passed := self._passed:
                self._passed = max(passed - len(data), 0)
            if starts:
                data = self._inspect(data, can_fault=self._state is State.OPEN and not (passed or requests.rest))
            pieces.append(data[passed:] if passed else data)
        self._policy.flush()
        if data := b"".join(pieces):
            self._handler.received(data)

    def _inspect(self, message: bytes, *, can_fault: bool) -> bytes:
        """Show a request to the policy, and apply its fault. Return what the handler gets now."""
        try:
            if can_fault and self._policy.armed and (question := self.adapter.question(message)):
                self._postpone(message)
                return question
            request: Request | None = self.adapter.parse(message)
        except MALFORMED:
            return message
        if request is None:
            return message
        if self.adapter.keeps_values:
            request.capture = self.adapter.capture(request, message)
        exchange = Exchange(self.adapter.service, request, self._sender, can_fault)
        if request.operation:
            request.own |= request.client == HELPER
            if request.sessions and not request.own:
                self._sender.note(request)
            fault = self._policy.arrived(exchange)
            if fault is not None and can_fault:
                message = fault.before(self, exchange, message)
            elif can_fault:
                message = self.adapter.substitute(message)
        if request.has_response or exchange.marked:
            self._pending.setdefault(request.id, deque()).append(exchange)
        elif request.operation:
            exchange.can_fault = False
            self._policy.responded(exchange, SUCCESS[request.write])
            self._policy.delivered(exchange, "")
        return message

    def _forget_body(self) -> None:
        """Stop buffering an incomplete request, because the server has already responded, usually with a refusal."""
        self._budget.release(self)
        data, starts = self._requests.take_start()
        self._passed = 0
        if starts:
            self._inspect(data, can_fault=False)

    def _postpone(self, message: bytes) -> None:
        """Put a request back into the buffer until the server has responded to ``Adapter.question``."""
        self._requests.put_back(message)
        self.wait()
        self.stop_reading()
        self._expect_own(b"").then = self.proceed

    def _expect_own(self, id_: bytes) -> Exchange:
        """Await the response to one of the interceptor's own requests. That response will be discarded."""
        exchange = Exchange(self.adapter.service, Request("", {}, id_, has_response=False), self._sender)
        self._pending.setdefault(id_, deque()).append(exchange)
        return exchange

    # ---- Responses

    def write(self, data: bytes) -> None:
        if self.adapter.opaque and not (self._discarding or self._responses.buffer):
            self._send_all([data])
        else:
            self._responses.buffer += data
            self._respond(incomplete=False)

    def send_file(self, file: File, offset: int, length: int) -> None:
        self._respond(incomplete=True)
        self._responses.rest = max(self._responses.rest - length, 0)
        if not self._discarding:
            self._send(partial(self._connection.send_file, file, offset, length), length)

    def _respond(self, *, incomplete: bool) -> None:
        pieces: list[bytes] = []
        self._idle_ticks = 0
        while self._responses.buffer:
            continues = self.adapter.unfinished
            if not (continues or self._responses.rest):
                self._discarding = False
                server_has_start = 0 < self._passed == len(self._requests.buffer)
                if server_has_start and not self._pending and self.adapter.ends_request(self._responses.buffer):
                    self._forget_body()
            data, starts = self._responses.take(incomplete=incomplete)
            if not data:
                break
            if starts and not continues and (exchange := self._exchange_of(data)):
                self._settle(exchange, data, pieces)
                if self._discarding:
                    pieces.append(self.adapter.unsolicited(data))
            if not self._discarding:
                pieces.append(data)
        self._send_all(pieces)

    def _exchange_of(self, response: bytes) -> Exchange | None:
        id_ = self.adapter.response_id(response)
        if id_ is None or id_ not in self._pending:
            return None
        exchanges = self._pending[id_]
        if len(exchanges) == 1:
            del self._pending[id_]
        return exchanges.popleft()

    def _settle(self, exchange: Exchange, response: bytes, pieces: list[bytes]) -> None:
        """Pass a response to the policy, and inject its fault. ``pieces`` holds earlier output that is not yet sent."""
        request = exchange.request
        self._discarding = not request.has_response  # The client must not get the response to the no-op.
        if exchange.then is not None:
            self.loop.call_soon(exchange.then)
        if not request.operation:
            return
        exchange.can_fault = self._state in _RESPONDING
        error, fault = "", exchange.stopped_by
        if fault is None:
            outcome = self._outcome(exchange, response)
            error, fault = outcome.error, self._policy.responded(exchange, outcome)
        else:
            self._policy.abandoned(exchange)
        if fault is not None and exchange.can_fault:
            self._send_all(pieces)
            fault.after(self, exchange, response)
        was_replaced = self._discarding and request.has_response
        if not was_replaced:
            self._note_delivery(exchange, error)

    def _outcome(self, exchange: Exchange, response: bytes) -> RequestOutcome:
        request = exchange.request
        if not request.has_response:
            return SUCCESS[request.write]
        if request.capture and request.capture.sent:
            request.capture.received = response[:CAPTURE_MAX]
        sessions = request.sessions
        try:
            outcome = self.adapter.outcome(request, response)
        except MALFORMED:
            return SUCCESS[request.write]
        if request.sessions != sessions and not request.own:
            self._sender.note(request)
        return outcome

    def _note_delivery(self, exchange: Exchange, error: str) -> None:
        if self._state not in _RESPONDING:
            return
        if self._late is None:
            self._policy.delivered(exchange, error)
        else:
            self._late.append(partial(self._policy.delivered, exchange, error))

    def _send_all(self, pieces: list[bytes]) -> None:
        if not (data := b"".join(pieces)):
            return
        pieces.clear()
        if self._late is None and self._state in _RESPONDING:
            self._policy.flush()
            self._connection.write(data)
        else:
            self._send(partial(self._connection.write, data), len(data))

    def _send(self, action: Callable[[], None], size: int) -> None:
        self._policy.flush()
        if self._state not in _RESPONDING:
            return
        if self._late is None:
            action()
        else:
            self._late.append(action)
            self._late_bytes += size
            if self._late_bytes > WRITE_HIGH_WATER:
                self._handler.writing_paused()

    # ---- The steps of faults

    def wait(self) -> None:
        """Pass no more requests to the handler until ``proceed`` is called."""
        self._state = State.WAITING

    def stop_reading(self) -> None:
        """Read nothing until ``proceed``, not even the end of the connection."""
        self._pause("fault")

    def proceed(self, first: bytes = b"") -> None:
        """Pass the bytes in ``first`` to the handler, and then the requests that have waited."""
        if self._state is State.WAITING:
            self._state = State.OPEN
        if self._state in _FORWARDING:
            self._resume("fault")
            try:
                self._forward(first)
            except Exception as error:
                cast(Stream, self._connection).failed(error)

    def mark(self, exchange: Exchange) -> bytes:
        """Return a no-op for the request. Its response arrives where the request's own response would have."""
        exchange.marked = True
        return self.adapter.no_op(exchange.request)

    def end_sessions(self, sessions: Sessions, then: Callable[[], None]) -> bytes:
        """Return the requests that end the sessions. ``then`` is called after their responses, which are discarded."""
        messages = []
        for session, request in sessions.items():
            message, id_ = self.adapter.end_session(session, request)
            last = self._expect_own(id_)
            messages.append(message)
        last.then = then
        return b"".join(messages)

    def replace_response(self, exchange: Exchange, error: str, response: bytes) -> None:
        """Send a response with the named error instead of the current one."""
        self._discarding = True
        self._note_delivery(exchange, error)
        self._send_all([response])

    def hold_output(self) -> bool:
        """Hold this and all later responses until ``release_output``. Return False if the output is already held."""
        if self._late is not None:
            return False
        self._late = []
        return True

    def release_output(self) -> None:
        paused = self._late_bytes > WRITE_HIGH_WATER
        late, self._late, self._late_bytes = self._late or [], None, 0
        for action in late:
            action()
            self._policy.flush()
        if paused and self._state not in _DISCONNECTED and not self._congested:
            self._handler.writing_resumed()

    def silence(self) -> None:
        """Let nothing more pass in either direction."""
        self._state = State.CLOSING

    def drain(self) -> None:
        """Stop sending responses, and close the connection once the client's pipelined requests have been executed.

        If the connection closed immediately, the number of executed requests would depend on timing.
        """
        self._state, self._sender.is_about_to_close = State.DRAINING, True
        self._drain_window(_WINDOW_TICKS_MAX)

    def _drain_window(self, ticks_left: int) -> None:
        if self._state is not State.DRAINING:
            self._sender.is_about_to_close = False
            return
        writing = any(each.request.write for exchanges in self._pending.values() for each in exchanges)
        self._idle_ticks = 0 if writing else self._idle_ticks + 1
        if self._idle_ticks > _WINDOW_QUIET_TICKS or not ticks_left:
            self._sender.is_about_to_close = False
            self.close()
        else:
            self.loop.call_later(_WINDOW_TICK / SECOND, self._drain_window, ticks_left - 1)

    # ---- The rest of the Handler interface

    def connected(self, connection: Connection) -> None:
        self._connection, self._state = connection, State.OPEN
        self._sender = Sender(self.adapter, connection, self._sessions, self._policy.only_client)
        self._handler.connected(self)

    def writing_paused(self) -> None:
        self._congested = True
        self._handler.writing_paused()

    def writing_resumed(self) -> None:
        self._congested = False
        self._handler.writing_resumed()

    def relay_eof(self) -> bool:
        """Pass the client's half-close on to the handler, and return whether it was passed on.

        This is refused during a fault and after the client was killed, because ``closed`` must then run immediately.
        """
        undisturbed = self._state is State.OPEN and self._late is None
        return undisturbed and not self._has_orphaned_sessions() and relay_eof(self._handler)

    def _has_orphaned_sessions(self) -> bool:
        return bool(self._sender.attached_sessions) and self._policy.was_killed(self._sender)

    def closed(self, reason: str) -> None:
        was_connected = self._state is not State.CONNECTING
        self._state, self._late = State.CLOSED, None
        for exchanges in self._pending.values():
            for exchange in exchanges:
                if exchange.request.operation:
                    self._policy.abandoned(exchange)
        self._pending.clear()
        self._requests.buffer.clear()
        self._budget.release(self)
        # Ending the sessions takes extra requests. These cannot be sent while the handler is waiting for the rest of a
        # partial request.
        can_send = was_connected and not (self._passed or self._requests.rest)
        if not (can_send and self._has_orphaned_sessions()):
            self._handler.closed(reason)
            return
        self._state = State.LEAVING
        self.loop.call_later(_LEAVE_TIMEOUT / SECOND, self._left)
        self._handler.received(self.end_sessions(self._sender.attached_sessions, self._left))

    def _left(self) -> None:
        if self._state is State.LEAVING:
            self._state = State.CLOSED
            self._handler.closed("the client was killed")

    # ---- The rest of the Connection interface

    @property
    def peer(self) -> tuple[str, int]:
        return self._connection.peer

    @property
    def local(self) -> tuple[str, int]:
        return self._connection.local

    @property
    def certificate(self) -> bytes:
        return self._connection.certificate

    def close(self) -> None:
        self._send_all([bytes(self._responses.buffer)])
        self._responses.buffer.clear()
        if self._late is not None:
            self._late.append(self._connection.close)
        elif self._state not in _DISCONNECTED:
            self._connection.close()
        else:
            self.loop.call_soon(self._left)

    def abort(self) -> None:
        if self._state is State.LEAVING:
            self.loop.call_soon(self._left)
        elif self._state not in _DISCONNECTED:
            self._connection.abort()

    def _pause(self, reason: str) -> None:
        self._pauses.add(reason)
        self._connection.pause_reading()

    def _resume(self, reason: str) -> None:
        self._pauses.discard(reason)
        if not self._pauses:
            self._connection.resume_reading()

    def pause_reading(self) -> None:
        self._pause("handler")

    def resume_reading(self) -> None:
        self._resume("handler")

    def queued(self) -> int:
        return self._late_bytes + self._connection.queued()
