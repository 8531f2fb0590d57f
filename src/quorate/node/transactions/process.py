"""The recovery daemon of ``quorate txn serve``. It resolves in-doubt transactions even if no coordinator is running.

It sweeps periodically, and serves ``/metrics`` for Prometheus and ``/health``. It ignores the sweeps of other
processes, so that its numbers are never older than one sweep interval. Several daemons may run, because a sweep that
finds nothing to do changes nothing.
"""

import asyncio
import gc
import logging
import time
from collections.abc import Callable
from contextlib import suppress

from quorate.common import internal_errors
from quorate.common.environment import Listener
from quorate.common.extras import importing
from quorate.common.metrics import CONTENT_TYPE
from quorate.common.net.http.message import Request, Response, json_response, method_not_allowed, not_found
from quorate.common.net.http.origin_check import OriginCheck
from quorate.common.net.http.server import HttpServer
from quorate.errors import QuorateError
from quorate.node.ports import open_ports
from quorate.runtime import loop
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.transactions.aio import Coordinator
from quorate.transactions.config import Config

log = logging.getLogger(__name__)
METRICS, HEALTH = "/metrics", "/health"
LATE_ROUNDS = 3
"""The process is unhealthy after this many rounds without a successful sweep."""


def run(config: Config, http: tuple[str, int] | None) -> int:
    """Run until SIGTERM or SIGINT, and return the exit status. Raises UsageError or StorageError."""
    if http is not None:
        with importing("metrics", "the HTTP port of the recovery daemon"):
            import h11  # noqa: F401
            import prometheus_client  # noqa: F401
    return loop.run(lambda env: RecoveryDaemon(env, config, http).stop)


class RecoveryDaemon:
    """The sweep loop and its HTTP port. The constructor starts it. With ``http=None``, no port is opened."""

    def __init__(self, env: AsyncioEnvironment, config: Config, http: tuple[str, int] | None) -> None:
        self._env = env
        self._sweep_interval = config.sweep_every
        self._began = time.monotonic()
        self._succeeded: float | None = None
        """The time of the last successful sweep, on the monotonic clock."""
        self._error: str | None = None
        self._coordinator = Coordinator(**config.options({"sweep_every": None}))
        self._listener: Listener | None = None
        if http is not None:
            host, port = http
            self._listener = env.listen(
                host, port, HttpServer(env, OriginCheck([host], only_browsers=True).protect(self._route)).accept
            )
            open_ports.warn([open_ports.OpenPort(host, port, "read metrics and health", "--http on 127.0.0.1")])
        names = ", ".join(self._coordinator.engine.participants)
        log.info("recovering transactions of %s every %g s, at %s", config.space, self._sweep_interval, names)
        self._task = env.loop.create_task(self._sweep_always())

    def stop(self, stopped: Callable[[], None]) -> None:
        if self._listener is not None:
            self._listener.close()
        self._env.loop.create_task(self._stop(stopped)).add_done_callback(_seen)

    async def _stop(self, stopped: Callable[[], None]) -> None:
        self._task.cancel()
        with suppress(asyncio.CancelledError):
            await self._task
        try:
            await self._coordinator.close()
        finally:
            stopped()

    async def _sweep_always(self) -> None:
        while True:
            try:
                await self._coordinator.sweep()
            except QuorateError as error:
                self._error = str(error)
                log.warning("the recovery sweep failed: %s", error)
            except Exception as error:
                # This is a bug. The next round may succeed, and /health reports the error.
                self._error = f"{type(error).__name__}: {error}"
                log.exception("the recovery sweep failed")
            else:
                self._error = None
                self._succeeded = time.monotonic()
            # Collect garbage explicitly. A failed connection leaves too few objects to trigger a collection, but its
            # TLS context holds a megabyte.
            gc.collect()
            await asyncio.sleep(self._sweep_interval)

    # ---- HTTP

    def _route(self, request: Request) -> Response:
        if request.path not in (METRICS, HEALTH):
            return not_found()
        if request.method != "GET":
            return method_not_allowed("GET, HEAD")
        if request.path == METRICS:
            return Response(200, self._coordinator.metrics.exposition() + internal_errors.exposition(), CONTENT_TYPE)
        return self._health()

    def _health(self) -> Response:
        present = time.monotonic()
        silent = present - (self._began if self._succeeded is None else self._succeeded)
        healthy = self._succeeded is not None and silent <= LATE_ROUNDS * self._sweep_interval
        report = self._coordinator.metrics.report
        return json_response(
            {
                "healthy": healthy,
                "seconds_since_success": None if self._succeeded is None else round(silent, 3),
                "error": self._error,
                "in_doubt": None if report is None else len(report.in_doubt),
                "unresolved": None if report is None else len(report.unresolved),
                "unreachable": None if report is None else report.unreachable,
            },
            200 if healthy else 503,
        )


def _seen(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and task.exception() is not None:
        log.error("shutdown failed", exc_info=task.exception())
