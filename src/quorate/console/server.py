"""The process of ``quorate ui``: the console on its own HTTP port."""

import asyncio
import hmac
import socket
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from quorate.common.net.http.message import Pending, Request, Response
from quorate.common.net.http.origin_check import OriginCheck
from quorate.common.net.http.server import HttpServer
from quorate.common.time_units import SECOND
from quorate.console.router import Console
from quorate.console.sources import Sources
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment

IDLE_TIMEOUT: Final = 30 * SECOND
"""The time without a request after which the console closes its connections. No page takes this long to load."""
_BODY_MAX: Final = 4096
_FORM_MAX: Final = 8 << 20
"""The size limit of a form. It allows for a value of 1 MiB, although a browser encodes a line break as six bytes."""


class ConsoleServer:
    """Serves the console on a listening socket.

    Args:
        env: The environment of the process.
        listener: The socket.
        host: The name by which browsers reach it, besides addresses and ``localhost``.
        token: The token that each request must present, as ``?token=`` or as a bearer token. Empty means none. There
            is no cookie, because a browser would send it to every port of the host (see ``static/token.js``).
        connect: Returns new clients, which are not connected yet.
        exit_when_idle: Whether to end the process after ``IDLE_TIMEOUT``, because a supervisor starts it on demand.
            A process that has the result of a writer or a demo stays.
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
        self._connect: Callable[[], Sources] = lambda: replace(connect(), connect=connect)
        self._exit_when_idle = exit_when_idle
        self._console = Console(self._connect())
        self._closing: asyncio.Task[None] | None = None
        self._timer = env.loop.call_later(IDLE_TIMEOUT / SECOND, self._idle)
        max_body = _BODY_MAX if self._console.sources.writers is None else _FORM_MAX
        http = HttpServer(env, OriginCheck([host]).protect(self._route), max_body=max_body)
        self._listener = env.listen_on([listener], http.accept)

    def _route(self, request: Request) -> Response | Pending:
        if self._token and not self._is_authenticated(request):
            return self._console.route_without_token(request)
        self._timer.cancel()
        self._timer = self._env.loop.call_later(IDLE_TIMEOUT / SECOND, self._idle)
        return self._console.route(request)

    def _is_authenticated(self, request: Request) -> bool:
        scheme, _, bearer = request.headers.get("authorization", "").partition(" ")
        presented = bearer if scheme == "Bearer" else request.argument("token") or ""
        return hmac.compare_digest(presented.encode(), self._token)

    def _idle(self) -> None:
        jobs = self._console.sources.jobs
        if any(job.state != "stopped" for job in jobs.values()):
            self._timer = self._env.loop.call_later(IDLE_TIMEOUT / SECOND, self._idle)
        elif self._exit_when_idle and not jobs:
            self._env.end(0)
        else:
            self._closing = self._env.loop.create_task(self._console.sources.close())
            self._console = Console(replace(self._connect(), jobs=dict(jobs)))

    def stop(self, stopped: Callable[[], None]) -> None:
        self._timer.cancel()
        self._listener.close()
        self._closing = self._env.loop.create_task(self._console.sources.close())
        self._closing.add_done_callback(lambda _: stopped())
