"""Sends requests to the current server, and moves them to another one when it fails.

A read is repeated as often as necessary. A write is repeated only if it certainly was not sent; otherwise its client
gets status 500, and the write may or may not have been applied.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.common.environment import Environment
from quorate.common.net.http.message import Pending, Request, Response
from quorate.common.time_units import MILLISECOND
from quorate.servers.consul.agent.server_pool import Server, ServerPool
from quorate.servers.consul.dns import protocol as dns
from quorate.servers.consul.http.parameters import blocking
from quorate.servers.consul.protocol.errors import NO_LEADER, HttpError
from quorate.servers.consul.rpc.protocol import PREFIX
from quorate.servers.consul.rpc.transport import Cancel, Failure
from quorate.servers.consul.timings import OWN_RESPONSE_TIMEOUT, RESPONSE_TIMEOUT, WRITE_GRACE

NO_SERVERS: Final = "No known Consul servers"
_ATTEMPTS_MAX: Final = 8
_REPEATABLE: Final = ("/v1/session/renew/", dns.PATH)
"""The paths that may be repeated although their method is not GET."""
_LEADER: Final = "/v1/status/leader"


class _Call:
    def __init__(self, request: Request, respond: Callable[[Response], None], repeatable: bool, grace: int) -> None:
        self.request = request
        self.respond = respond
        self.repeatable = repeatable
        self.grace = grace
        self.server: Server | None = None
        self.cancel: Cancel | None = None
        """None while the call waits for a server."""
        self.attempts = 0
        self.deadline = 0
        """The deadline for the response. While the call waits for a server, it is the time of the last failure."""
        self.wait_until = 0
        """The end of a blocking query's wait time, or 0."""


class Failover:
    """Sends a client's requests to the current server.

    If there is no current server but the pool expects one, requests wait. They fail once the pool has had no server
    for ``hold`` ns.
    """

    def __init__(self, env: Environment, pool: ServerPool, hold: int) -> None:
        self._env = env
        self._pool = pool
        self._hold = hold
        self._calls: dict[_Call, None] = {}
        pool.listeners.append(self._review)

    def __call__(self, request: Request) -> Response | Pending:
        pending = Pending()
        repeatable = request.method == "GET" or request.path.startswith(_REPEATABLE)
        call = _Call(request, pending.respond, repeatable, WRITE_GRACE)
        if request.method == "GET" and request.argument("index"):
            try:
                call.wait_until = self._env.now() + blocking(request)[1]
            except HttpError:
                call.wait_until = 0  # Forward the invalid request anyway, so that the server reports the error.
        pending.cancelled = partial(self._end, call)
        self._start(call)
        return pending

    def call(self, request: Request, respond: Callable[[Response], None], *, repeatable: bool) -> None:
        """Send a request of the agent itself. Unless it is ``repeatable``, it fails as soon as its server does."""
        self._start(_Call(request, respond, repeatable, 0))

    def _start(self, call: _Call) -> None:
        self._calls[call] = None
        self._dispatch(call)

    def _dispatch(self, call: _Call) -> None:
        pool, now = self._pool, self._env.now()
        if pool.current is None:
            if not pool.expected or now - pool.changed_at >= self._hold:
                self._fail(call, NO_SERVERS)
            return
        request, wait = call.request, max(call.wait_until - now, MILLISECOND)
        if call.wait_until and call.attempts:
            others = [pair for pair in request.query if pair[0] != "wait"]
            query = [*others, ("wait", f"{wait // MILLISECOND}ms")]
            request = Request(request.method, request.path, query, request.headers, request.body, request.peer)
        call.attempts += 1
        timeout = OWN_RESPONSE_TIMEOUT if request.path.startswith(PREFIX) else RESPONSE_TIMEOUT
        call.server, call.deadline = pool.current, now + wait + wait // 16 + timeout
        call.cancel = pool.current.send(request, partial(self._finished, call))

    def _finished(self, call: _Call, outcome: Response | Failure) -> None:
        call.cancel = None
        if isinstance(outcome, Failure):
            if (outcome.sent and not call.repeatable) or call.attempts >= _ATTEMPTS_MAX:
                self._fail(call, f"rpc error making call: {outcome.reason}")
        elif call.request.path != _LEADER or outcome.body != b'""' or call.attempts > 1 or not self._pool.healthy:
            self._end(call)
            if outcome.status == 500 and outcome.body == NO_LEADER.encode() and call.server is self._pool.current:
                # This server has lost its leader. Prefer another one now, without waiting for the next heartbeat.
                self._pool.move()
            call.respond(outcome)
            return
        # If the call failed at the current server, retry it after the next heartbeat, which shows whether another
        # server is better.
        call.deadline = self._env.now()
        if call.server is self._pool.current:
            self._pool.check()
        elif call in self._calls:
            self._dispatch(call)

    def _review(self) -> None:
        """Send the waiting calls, and withdraw the calls in flight from a server that is no longer current."""
        pool, now = self._pool, self._env.now()
        for call in list(self._calls):
            if call not in self._calls:
                continue
            if call.cancel is None:
                if call.server is not pool.current or call.server is None or pool.confirmed_at >= call.deadline:
                    self._dispatch(call)
            elif call.server is not pool.current and call.repeatable:
                call.cancel()
                # Forget the call's server, because the same server may become current again.
                call.cancel = call.server = None
                self._dispatch(call)
            elif now >= call.deadline or (call.server is not pool.current and now - pool.changed_at >= call.grace):
                call.cancel()
                self._finished(call, Failure("the server does not respond", sent=True))

    def _fail(self, call: _Call, text: str) -> None:
        self._end(call)
        call.respond(Response(500, text.encode()))

    def _end(self, call: _Call) -> None:
        self._calls.pop(call, None)
        if call.cancel is not None:
            call.cancel()
            call.cancel = None
