"""Runs the programs and sends the HTTP requests that handle an agent's watches."""

import logging
import os
from collections.abc import Callable, Iterable
from typing import Final

from quorate.common.net.http.message import Router
from quorate.common.time_units import SECOND
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process.scripts import Script
from quorate.runtime.tls.health_checks import health_check_context
from quorate.servers.consul.agent.watches import Watches
from quorate.servers.consul.config.model import HttpHandler, WatchConfig
from quorate.servers.registry.health.http import HttpCheck
from quorate.servers.registry.state.records import PASSING

log = logging.getLogger(__name__)

_OUTPUT_MAX: Final = 4096


class WatchHandlers:
    """An agent's watches with their handlers. ``route`` is the agent's HTTP API."""

    def __init__(self, env: AsyncioEnvironment, route: Router) -> None:
        self._env = env
        self._watches = Watches(env, route, self._invoke)
        self._running: set[Script | HttpCheck] = set()

    def configure(self, configs: Iterable[WatchConfig]) -> None:
        """Replace the watches. Handlers that are running go on until they end."""
        self._watches.configure(configs)

    def stop(self) -> None:
        """Stop the watches, and kill the handlers that are running."""
        self._watches.configure(())
        while self._running:
            self._running.pop().cancel()

    def _invoke(self, config: WatchConfig, index: str, data: bytes, done: Callable[[], None]) -> None:
        def ended(succeeded: bool, output: str) -> None:
            self._running.discard(run)
            level, outcome = (logging.DEBUG, "ran") if succeeded else (logging.ERROR, "failed")
            log.log(level, "%s: the watch's handler %s: %r", config.source, outcome, output)
            done()

        def exited(status: int | None, output: bytes, size: int) -> None:
            ended(status == 0, f"exit status {status}: {output.decode(errors='replace')}")

        def responded(status: str, output: str) -> None:
            # Strip the URL from the start of the output, because a webhook's URL is often a secret.
            ended(status == PASSING, output.split(": ", 1)[-1])

        run: Script | HttpCheck
        if isinstance(config.handler, HttpHandler):
            run = self._request(config.handler, index, data, responded)
            self._running.add(run)
            run.start()
        else:
            variables = {**os.environ, "CONSUL_INDEX": index}
            run = Script(self._env.loop, config.handler, None, _OUTPUT_MAX, exited, data, variables)
            self._running.add(run)

    def _request(self, handler: HttpHandler, index: str, data: bytes, done: Callable[[str, str], None]) -> HttpCheck:
        def secured() -> AsyncioEnvironment:
            return self._env.secured(None, health_check_context({"skip_verify": handler.tls_skip_verify}, ""))

        # Replace the user agent, because services often ignore requests that look like health checks.
        own = {"Content-Type": ["application/json"], "X-Consul-Index": [index], "User-Agent": ["Consul Watch"]}
        overridden = {name.lower() for name in handler.header}
        headers = {**{name: value for name, value in own.items() if name.lower() not in overridden}, **handler.header}
        definition = {"method": handler.method, "header": headers, "body": data.decode()}
        return HttpCheck(self._env, secured, handler.url, definition, int(handler.timeout * SECOND), _OUTPUT_MAX, done)
