"""The process of ``quorate outbox relay``: a relay, and optionally a port for ``/metrics`` and ``/health``."""

import asyncio
import logging
from collections.abc import Callable
from functools import partial

from quorate.common import metrics
from quorate.common.extras import importing
from quorate.common.net.http.message import Pending, Request, Response, json_response, method_not_allowed, not_found
from quorate.common.net.http.origin_check import OriginCheck
from quorate.common.net.http.server import HttpServer
from quorate.node.ports import open_ports
from quorate.outbox import Backlog, Relay
from quorate.runtime import loop
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment

log = logging.getLogger(__name__)


def run(relay: Relay, backlog: Backlog, max_age: float, http: tuple[str, int] | None) -> int:
    """Run until SIGTERM or SIGINT, and return the exit status. Raises UsageError."""
    if http is not None:
        with importing("http", "--http"):
            import h11  # noqa: F401

    def start(env: AsyncioEnvironment) -> loop.Stopper:
        if http is not None:
            host, port = http
            route = OriginCheck([host], only_browsers=True).protect(_Monitoring(env, relay, backlog, max_age).route)
            env.listen(host, port, HttpServer(env, route).accept)
            open_ports.warn([open_ports.OpenPort(host, port, "read metrics and health", "--http on 127.0.0.1")])
        relay.start()
        log.info("the relay has started")
        return stop

    def stop(stopped: Callable[[], None]) -> None:
        relay.stop()
        stopped()

    return loop.run(start)


class _Monitoring:
    def __init__(self, env: AsyncioEnvironment, relay: Relay, backlog: Backlog, max_age: float) -> None:
        self._loop, self._relay, self._backlog, self._max_age = env.loop, relay, backlog, max_age
        self._queries: dict[str, asyncio.Future[Response]] = {}
        """The latest database query for each HTTP path.

        Concurrent requests share that query, so they cannot exhaust the database's connections.
        """

    def route(self, request: Request) -> Response | Pending:
        handler = {"/metrics": self._metrics, "/health": self._health}.get(request.path)
        if handler is None:
            return not_found()
        if request.method != "GET":
            return method_not_allowed("GET, HEAD")
        if request.path not in self._queries or self._queries[request.path].done():
            self._queries[request.path] = self._loop.run_in_executor(None, handler)
        query, pending = self._queries[request.path], Pending()

        def respond(_: object) -> None:
            pending.respond(query.result())

        query.add_done_callback(respond)
        pending.cancelled = partial(query.remove_done_callback, respond)  # type: ignore[assignment]
        return pending

    def _metrics(self) -> Response:
        return Response(200, metrics.encode(self._backlog.families()), metrics.CONTENT_TYPE)

    def _health(self) -> Response:
        problem = self._backlog.problem(self._max_age)
        body = {"healthy": not problem, "error": problem or None, "relay_error": self._relay.error or None}
        return json_response(body, 503 if problem else 200)
