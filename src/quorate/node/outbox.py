"""The process of ``quorate outbox relay``: a relay, and optionally a port for ``/metrics`` and ``/health``."""

import asyncio
import logging
from collections.abc import Callable
from functools import partial

from quorate.common import metrics
from quorate.net.http.message import Pending, Request, Response, json_response, method_not_allowed, not_found
from quorate.net.http.origin_check import OriginCheck
from quorate.net.http.server import HttpServer
from quorate.node.ports import open_ports
from quorate.outbox import Backlog, Relay
from quorate.runtime import loop
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment

log = logging.getLogger(__name__)


def run(relay: Relay, backlog: Backlog, http: tuple[str, int] | None) -> int:
    """Run until SIGTERM or SIGINT, and return the exit status. Raises UsageError."""

    def start(env: AsyncioEnvironment) -> loop.Stopper:
        if http is not None:
            host, port = http
            route = OriginCheck([host]).protect_monitoring(host, _Monitoring(env, relay, backlog).route)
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
    def __init__(self, env: AsyncioEnvironment, relay: Relay, backlog: Backlog) -> None:
        self._loop, self._relay, self._backlog = env.loop, relay, backlog
        self._scrape: asyncio.Future[list[metrics.Family]] | None = None
        """The latest query. Concurrent requests share it, so that they cannot exhaust the database's connections."""

    def route(self, request: Request) -> Response | Pending:
        if request.path not in ("/metrics", "/health"):
            return not_found()
        if request.method != "GET":
            return method_not_allowed("GET, HEAD")
        if request.path == "/health":
            error = self._relay.error
            return json_response({"healthy": not error, "error": error or None}, 503 if error else 200)
        if self._scrape is None or self._scrape.done():
            self._scrape = self._loop.run_in_executor(None, self._backlog.families)
        scrape, pending = self._scrape, Pending()

        def respond(_: object) -> None:
            pending.respond(Response(200, metrics.encode(scrape.result()), metrics.CONTENT_TYPE))

        scrape.add_done_callback(respond)
        pending.cancelled = partial(scrape.remove_done_callback, respond)  # type: ignore[assignment]
        return pending
