"""Applies the rules to the requests of a connection, and logs them.

An interceptor sits between a client's connection and its handler, which is a server or a forwarder to one. To keep
pipelined responses in order, it replaces a request that must not be executed with a no-op, and injects the fault at the
no-op's response.
"""

import os
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, cast

from quorate.common.disk import File
from quorate.common.environment import Connection, Handler
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.faults import HELPER
from quorate.faults.adapter import MALFORMED, Adapter, Request
from quorate.faults.clients import Clients, Sender
from quorate.faults.request_log import NO_RESPONSE, LogWriter
from quorate.faults.rules import RequestRules, Rule, confirm, crash, refund
from quorate.runtime.net.asyncio_environment import Interception
from quorate.runtime.net.stream import WRITE_HIGH_WATER, Stream, relay_eof

_MESSAGE_MAX: Final = 16 << 20
"""No rule applies to a larger request, which may also be something else, such as a four-letter word."""
_WINDOW_TICK: Final = 20 * MILLISECOND
_WINDOW_QUIET_TICKS: Final = 3
"""After a lost response, the connection is closed once it has been idle for so many ticks, and no write is pending."""
_WINDOW_TICKS_MAX: Final = 100
"""The limit for a client that keeps sending, or a write that blocks."""
_LEAVE_TIMEOUT: Final = 60 * SECOND
"""The time for which the server's side of a killed client's connection may stay open, to end its sessions."""


class Injector:
    """The rules, the log and the clients of a process. It follows the supervisor's announcements."""

    def __init__(self, hook: Interception) -> None:
        self._hook = hook
        self.loop = hook.loop
        self.rules = RequestRules()
        self.clients = Clients(os.path.dirname(hook.state["log"]))
        self.log = LogWriter(hook.state["log"])
        hook.changed = self._update
        self._update(hook.state)

    def _update(self, state: Mapping[str, Any]) -> None:
        self.rules.update([Rule(*fields) for fields in state["rules"]])

    def intercept(self, ports: Iterable[int], adapter: Callable[[], Adapter]) -> None:
        """Give each connection that is accepted on one of the ports an interceptor, with a new adapter."""
        for port in ports:
            self._hook.wrappers[port] = lambda handler: Interceptor(self, adapter(), handler)


@dataclass(slots=True)
class _Exchange:
    """A request that awaits its response."""

    request: Request
    number: int
    """Its number in the log, or 0."""
    rule: Rule | None = None
    """The rule that acts at the response."""
    fault: str = ""
    """The action that has hit it."""
    then: Callable[[], None] | None = None
    """Called after the response to one of the interceptor's own requests."""


class _Messages:
    """Cuts one direction of a connection into messages."""

    def __init__(self, size_of: Callable[[bytearray], int], adapter: Adapter) -> None:
        self._size_of, self._adapter = size_of, adapter
        self._size = 0
        self.buffer = bytearray()
        self.rest = 0
        """The bytes that are still to come of a message whose start has been taken."""

    def take(self, *, incomplete: bool = False) -> tuple[bytes, bool]:
        """Remove the next message, and return it with True. Bytes that cannot be inspected come with False.

        The result is empty if more bytes are needed. With ``incomplete``, the start of a message is enough.
        """
        buffer = self.buffer
        if buffer and not (self._size or self.rest or self._adapter.opaque):
            try:
                self._size = self._size_of(buffer)
            except MALFORMED:
                self._adapter.opaque = True
            self._adapter.opaque |= not self._size and len(buffer) > _MESSAGE_MAX
        starts = not (self.rest or self._adapter.opaque)
        if starts:
            if not self._size or (len(buffer) < self._size <= _MESSAGE_MAX and not incomplete):
                return b"", False
            self.rest, self._size = self._size, 0
        data = bytes(memoryview(buffer)[: self.rest or None])
        del buffer[: len(data)]
        self.rest = max(self.rest - len(data), 0)
        return data, starts


class Interceptor:
    """Sits between a connection and its handler, and implements both interfaces."""

    def __init__(self, injector: Injector, adapter: Adapter, handler: Handler) -> None:
        self.adapter = adapter
        self._sender: Sender | None = None
        self._injector, self._log, self._handler = injector, injector.log, handler
        self._connection: Connection
        self._open = False
        self._leaving = False
        """True while the handler outlives the connection of a killed client."""
        self._requests = _Messages(adapter.request_size, adapter)
        self._responses = _Messages(adapter.response_size, adapter)
        self._pending: dict[bytes, deque[_Exchange]] = {}
        self._passed = 0
        """The buffered bytes that the handler already has. Without rules, it need not wait for a whole request."""
        self._waiting = False
        """True while further requests wait for a rule."""
        self._pauses: set[str] = set()
        """The reasons for which nothing is read."""
        self._discarding = False
        """True if the current response is not sent."""
        self._muted = False
        """True if the client gets nothing more, because the connection is about to be closed."""
        self._idle_ticks = 0
        self._late: list[Callable[[], None]] | None = None
        """The output that ``delay_response`` holds."""
        self._late_bytes = 0
        self._congested = False
        """True while the connection itself has paused writing."""

    # ---- Requests

    def received(self, data: bytes) -> None:
        if self.adapter.opaque and not (self._waiting or self._requests.buffer):
            self._handler.received(data)
            return
        self._idle_ticks = 0
        self._requests.buffer += data
        if self._waiting and len(self._requests.buffer) > _MESSAGE_MAX:
            self._pause("rule")
        self._forward(b"")

    def _forward(self, first: bytes) -> None:
        """Give the handler ``first``, and then the buffered requests until one has to wait."""
        pieces, requests = [first] if first else [], self._requests
        while requests.buffer and not self._waiting:
            data, starts = requests.take()
            if not data:
                if not self._injector.rules.active:
                    pieces.append(bytes(memoryview(requests.buffer)[self._passed :]))
                    self._passed = len(requests.buffer)
                elif not self._passed:
                    self._send_all([self.adapter.interim(requests.buffer)])
                break
            passed, self._passed = self._passed, max(self._passed - len(data), 0)
            if starts:
                data = self._inspect(data, untouchable=bool(passed or requests.rest or self._muted))
            pieces.append(data[passed:])
        self._log.flush()
        if data := b"".join(pieces):
            self._handler.received(data)

    def _inspect(self, message: bytes, *, untouchable: bool) -> bytes:
        """Log a request and apply the rules to it. Return what the handler gets now."""
        request = None
        with suppress(*MALFORMED):
            request = self.adapter.parse(message)
        if request is None:
            return message
        exchange, rule = _Exchange(request, 0), None
        if request.operation:
            request.own |= request.client == HELPER
            if not request.own:
                sender = self._sender = self._sender or Sender(self._injector.clients, self.adapter, self._connection)
                sender.note(request)
                exchange.number = self._log.arrived(
                    self.adapter.service, sender.pid, request.client, request.operation, request.names, request.write
                )
            if self._injector.rules.active and not untouchable:
                rule = self._injector.rules.fire(self.adapter.service, request, partial(self._can_hit, request))
        if rule is not None:
            message = self._apply(rule, exchange, message)
        if request.has_response or exchange.rule is not None:
            self._pending.setdefault(request.id, deque()).append(exchange)
        else:
            self._log.update(exchange.number, "", exchange.fault)
        return message

    def _can_hit(self, request: Request, rule: Rule) -> bool:
        if rule.action in ("kill_client", "expire"):
            if request.own or self._sender is None:
                return False
            return bool(self._sender.expirable(request)) if rule.action == "expire" else self._sender.may_kill(rule)
        if rule.action == "delay_response":
            return request.has_response
        return not rule.error or self.adapter.can_fail(request, rule.error)

    def _apply(self, rule: Rule, exchange: _Exchange, message: bytes) -> bytes:
        """Do what a rule does before its request is executed. Return what the handler gets now."""
        request = exchange.request
        # A fault after the commit may yet be refunded, and the next request must then be able to get it.
        self._waiting = not rule.error
        if rule.after_commit:
            exchange.rule = rule
            if request.has_response:
                return message
            if rule.action in ("drop_response", "error") and confirm(rule):
                self._note(exchange, rule)
            return message + self.adapter.no_op(request)
        self._note(exchange, rule)
        if rule.action == "crash":
            crash()
        if rule.action in ("error", "drop_request"):
            exchange.rule = rule
            return self.adapter.no_op(request)
        self._pause("rule")
        proceed = partial(self._proceed, message)
        if rule.action == "expire":
            assert self._sender is not None
            then = self.close if self.adapter.closes_with_session else proceed
            return self._end_sessions(self._sender.expire(request), then)
        if rule.action == "delay":
            self._injector.rules.delay(rule, proceed)
        else:
            self._disconnect(rule, request)
        return b""

    def _end_sessions(self, sessions: list[tuple[str, Request]], then: Callable[[], None]) -> bytes:
        """Return the requests that end the sessions. ``then`` is called after their responses, which are discarded."""
        messages = []
        for session, request in sessions:
            message, id_ = self.adapter.end_session(session, request)
            exchange = _Exchange(Request("", {}, id_, has_response=False), 0)
            self._pending.setdefault(id_, deque()).append(exchange)
            messages.append(message)
        exchange.then = then
        return b"".join(messages)

    def _note(self, exchange: _Exchange, rule: Rule) -> None:
        exchange.fault = rule.action
        self._log.update(exchange.number, NO_RESPONSE, rule.action)
        self._log.flush()

    def _proceed(self, first: bytes = b"") -> None:
        """Let the requests that waited for a rule go on."""
        if self._open:
            self._waiting = False
            self._resume("rule")
            try:
                self._forward(first)
            except Exception as error:
                cast(Stream, self._connection).failed(error)

    # ---- Responses

    def write(self, data: bytes) -> None:
        if self.adapter.opaque and not (self._discarding or self._responses.buffer):
            self._send(partial(self._connection.write, data), len(data))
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
            data, starts = self._responses.take(incomplete=incomplete)
            if not data:
                break
            if starts and not continues and (exchange := self._exchange_of(data)):
                self._settle(exchange, data, pieces)
            if not self._discarding:
                pieces.append(data)
        self._send_all(pieces)

    def _exchange_of(self, response: bytes) -> _Exchange | None:
        id_ = self.adapter.response_id(response)
        if id_ is None or id_ not in self._pending:
            return None
        exchanges = self._pending[id_]
        if len(exchanges) == 1:
            del self._pending[id_]
        return exchanges.popleft()

    def _settle(self, exchange: _Exchange, response: bytes, pieces: list[bytes]) -> None:
        """Log a response, and do what a rule does at it. ``pieces`` is the output before it."""
        request, rule, outcome = exchange.request, exchange.rule, ""
        if request.has_response and (rule is None or rule.after_commit):
            with suppress(*MALFORMED):
                outcome = self.adapter.outcome(request, response)
            if self._sender is not None and request.sessions and not exchange.fault:
                self._sender.note(request)
        if exchange.then is not None:
            self._injector.loop.call_soon(exchange.then)
        self._discarding = not request.has_response  # The client must not get the response to the no-op.
        if rule is not None and not exchange.fault:
            hit = False
            if outcome and request.write:
                refund(rule, "the server rejected the request")
            elif self._muted:
                refund(rule, "the response was lost anyway")
            elif hit := confirm(rule):
                self._note(exchange, rule)
            if not rule.error and (not hit or rule.action == "delay_response"):
                self._injector.loop.call_soon(self._proceed)
        if rule is not None and exchange.fault:
            self._send_all(pieces)
            if rule.action == "delay_response":
                if self._late is None:
                    self._late = []
                    self._injector.rules.delay(rule, self._release)
            elif error := rule.error and self.adapter.error(request, rule.error, response):
                self._discarding, outcome = True, rule.error
                pieces.append(error)
            else:
                self._disconnect(rule, request)
        if self._late is not None and not self._muted:
            self._late.append(partial(self._log.update, exchange.number, outcome, exchange.fault))
        elif not self._muted:
            self._log.update(exchange.number, outcome, exchange.fault)

    def _disconnect(self, rule: Rule, request: Request) -> None:
        """End the connection in the rule's way, instead of responding."""
        self._muted = True
        if rule.action == "crash":
            crash()
        elif rule.action == "kill_client":
            assert self._sender is not None
            self._sender.kill(rule)
            self._connection.abort()
        elif rule.action == "drop_response":
            self._injector.loop.call_soon(self._proceed)
            self._drain_window(_WINDOW_TICKS_MAX)
        else:
            self._waiting = True
            self.close()

    def _drain_window(self, ticks_left: int) -> None:
        """Close the connection once the requests that the client sends without a response have been executed.

        Closing it at once would leave it to chance how many of them the server has read.
        """
        writing = any(each.request.write for exchanges in self._pending.values() for each in exchanges)
        self._idle_ticks = 0 if writing else self._idle_ticks + 1
        if self._idle_ticks > _WINDOW_QUIET_TICKS or not ticks_left:
            self.close()
        elif self._open:
            self._injector.loop.call_later(_WINDOW_TICK / SECOND, self._drain_window, ticks_left - 1)

    def _send_all(self, pieces: list[bytes]) -> None:
        if data := b"".join(pieces):
            pieces.clear()
            self._send(partial(self._connection.write, data), len(data))

    def _send(self, action: Callable[[], None], size: int) -> None:
        self._log.flush()
        if self._muted:
            return
        if self._late is None:
            action()
        else:
            self._late.append(action)
            self._late_bytes += size
            if self._late_bytes > WRITE_HIGH_WATER:
                self._handler.writing_paused()

    def _release(self) -> None:
        paused = self._late_bytes > WRITE_HIGH_WATER
        late, self._late, self._late_bytes = self._late or [], None, 0
        for action in late:
            action()
            self._log.flush()
        if paused and self._open and not self._congested:
            self._handler.writing_resumed()

    # ---- The rest of the Handler interface

    def connected(self, connection: Connection) -> None:
        self._connection, self._open = connection, True
        self._handler.connected(self)

    def writing_paused(self) -> None:
        self._congested = True
        self._handler.writing_paused()

    def writing_resumed(self) -> None:
        self._congested = False
        self._handler.writing_resumed()

    def relay_eof(self) -> bool:
        """Decline while a rule is at work, or a rule has killed the client. Both need ``closed`` at once."""
        killed = self._sender is not None and self._sender.abandoned()
        return not (killed or self._waiting or self._muted) and self._late is None and relay_eof(self._handler)

    def closed(self, reason: str) -> None:
        self._open, self._muted, self._late = False, True, None
        for exchanges in self._pending.values():
            for exchange in exchanges:
                if exchange.rule is not None and not exchange.fault:
                    refund(exchange.rule, "the connection was closed first")
        self._pending.clear()
        # No request can follow one of which the handler has only a part.
        sessions = [] if self._sender is None or self._passed or self._requests.rest else self._sender.abandoned()
        if not sessions:
            self._handler.closed(reason)
            return
        self._leaving = True
        self._injector.loop.call_later(_LEAVE_TIMEOUT / SECOND, self._left)
        self._handler.received(self._end_sessions(sessions, self._left))

    def _left(self) -> None:
        if self._leaving:
            self._leaving = False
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
        elif self._open:
            self._connection.close()
        else:
            self._injector.loop.call_soon(self._left)

    def abort(self) -> None:
        if self._leaving:
            self._injector.loop.call_soon(self._left)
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
