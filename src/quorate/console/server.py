"""The process of ``quorate ui``: the console on its own HTTP port."""

import asyncio
import hmac
import socket
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from quorate.common.time_units import SECOND
from quorate.console.query import ROOT
from quorate.console.router import Console
from quorate.console.sources import Sources
from quorate.net.http.message import Pending, Request, Response, error_response
from quorate.net.http.origin_check import OriginCheck
from quorate.net.http.server import HttpServer
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment

IDLE_TIMEOUT: Final = 30 * SECOND
"""The time without a request after which the console closes its connections. No page takes this long to load."""
_BODY_MAX: Final = 4096
_FORM_MAX: Final = 8 << 20
"""The size of a form with a value of 1 MiB, in which a browser encodes a line break as six bytes."""


class ConsoleServer:
    """Serves the console on a listening socket.

    Args:
        env: The environment of the process.
        listener: The socket.
        host: The name by which browsers reach it, besides addresses and ``localhost``.
        token: The token that browsers must present once as ``?token=``, and then as a cookie. Empty means none.
        connect: Returns new clients, which are not connected yet.
        exit_when_idle: Whether to end the process after ``IDLE_TIMEOUT``, because a supervisor starts it on demand.
    """

    def __init__(
        self,
        env: AsyncioEnvironment,
        listener: socket.socket,
        host: str,
        token: str,
        connect: Callable[[], Sources],
        exit_when_idle: bool,
    ) -> None:
        self._env = env
        self._token = token.encode()
        # Browsers share cookies between the ports of a host, so each console needs its own name.
        self._cookie = f"quorate-console-{listener.getsockname()[1]}"
        self._connect: Callable[[], Sources] = lambda: replace(connect(), connect=connect)
        self._exit_when_idle = exit_when_idle
        self._console = Console(self._connect())
        self._closing: asyncio.Task[None] | None = None
        self._timer = env.loop.call_later(IDLE_TIMEOUT / SECOND, self._idle)
        max_body = _BODY_MAX if self._console.sources.writers is None else _FORM_MAX
        http = HttpServer(env, OriginCheck([host]).protect(self._route), max_body=max_body)
        self._listener = env.listen_on([listener], http.accept)

    def _route(self, request: Request) -> Response | Pending:
        if self._token and (response := self._authenticate(request)) is not None:
            return response
        self._timer.cancel()
        self._timer = self._env.loop.call_later(IDLE_TIMEOUT / SECOND, self._idle)
        return self._console.route(request)

    def _authenticate(self, request: Request) -> Response | None:
        """Return None if the request is authenticated, and otherwise the response that sets the cookie or denies it."""
        if hmac.compare_digest(request.headers.get("authorization", "").encode(), b"Bearer " + self._token):
            return None
        if hmac.compare_digest((request.argument("token") or "").encode(), self._token):
            cookie = f"{self._cookie}={self._token.hex()}; Path={ROOT}; HttpOnly; SameSite=Lax"
            return Response(303, headers=(("Location", ROOT), ("Set-Cookie", cookie)))
        for pair in request.headers.get("cookie", "").split(";"):
            if hmac.compare_digest(pair.strip().encode(), f"{self._cookie}={self._token.hex()}".encode()):
                return None
        return error_response(403, "this console requires a token: open the URL that was printed when it started")

    def _idle(self) -> None:
        if any(job.state != "stopped" for job in self._console.sources.jobs.values()):
            self._timer = self._env.loop.call_later(IDLE_TIMEOUT / SECOND, self._idle)
        elif self._exit_when_idle:
            self._env.end(0)
        else:
            self._closing = self._env.loop.create_task(self._console.sources.close())
            self._console = Console(self._connect())

    def stop(self, stopped: Callable[[], None]) -> None:
        self._timer.cancel()
        self._listener.close()
        self._closing = self._env.loop.create_task(self._console.sources.close())
        self._closing.add_done_callback(lambda _: stopped())
