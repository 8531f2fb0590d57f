"""The process of ``quorate eureka``: one Eureka server on one port."""

import hmac
import logging
from collections.abc import Callable, Sequence
from html import escape
from typing import Final

from quorate import builds
from quorate.cluster.services.eureka import STATUS_PATH
from quorate.common import internal_errors
from quorate.common.environment import Environment
from quorate.common.health import Health
from quorate.common.net.backlog import Backlog
from quorate.common.net.http.message import Pending, Request, Response, json_response, not_found
from quorate.common.net.http.origin_check import OriginCheck
from quorate.common.net.http.server import HttpServer
from quorate.common.security.tls_settings import TlsSettings
from quorate.common.time_units import SECOND
from quorate.node.ports import open_ports
from quorate.runtime import loop
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process import syscalls
from quorate.runtime.tls.builder import ContextBuilder
from quorate.servers.consul.http.limits import EUREKA_BODY_MAX
from quorate.servers.eureka.config import EurekaConfig
from quorate.servers.eureka.endpoints import PREFIX
from quorate.servers.eureka.instance_info import LOCALHOST
from quorate.servers.eureka.self_registration import SelfRegistration
from quorate.servers.eureka.server import EurekaServer
from quorate.servers.eureka.settings import basic_authorization
from quorate.servers.eureka.statuses import status

log = logging.getLogger(__name__)

_ROLE: Final = "peer"
_STOP_TIMEOUT: Final = 5 * SECOND
_CONNECTIONS_MAX: Final = 8192
"""Tomcat's ``server.tomcat.max-connections``."""
_HEALTH_PATHS: Final = ("/actuator/health", "/actuator/health/liveness", "/actuator/health/readiness")
_UNAUTHORIZED: Final = Response(401, headers=(("WWW-Authenticate", 'Basic realm="Realm"'),))
_PAGE_ROWS_MAX: Final = 1000


def run(config: EurekaConfig) -> int:
    """Serve until SIGTERM or SIGINT, and return the exit status. Raises UsageError if the server cannot start."""
    return loop.run(lambda env: EurekaProcess(env, config).stop, _STOP_TIMEOUT / SECOND)


class EurekaProcess:
    """The resources of a server. The constructor starts it."""

    def __init__(self, env: AsyncioEnvironment, config: EurekaConfig) -> None:
        self._env = env
        self._config = config
        self._authorization = "" if config.login is None else basic_authorization(*config.login)
        self._tls: list[ContextBuilder] = []
        backlog = Backlog(env)
        server = self._server = EurekaServer(env, config.settings, backlog)
        port: Environment = env if config.tls is None else env.secured(self._contexts(config.tls).server(), None)
        https: Environment = env
        if any(peer.secure for peer in config.peers):
            https = env.secured(None, self._contexts(config.peer_tls).client())
        route = OriginCheck(config.host_names, short_names=True, only_browsers=True).protect(self._route)
        http = HttpServer(env, route, max_body=EUREKA_BODY_MAX, max_connections=_CONNECTIONS_MAX, backlog=backlog)
        self._listener = port.listen(config.address, config.port, http.accept)
        if not config.login:
            closed_by = "spring.security.user.password"
            open_ports.warn([open_ports.OpenPort(config.address, config.port, "register instances", closed_by)])
        env.advanced.append(server.age)
        env.cache_resets.append(self._reset)
        self._registration: SelfRegistration | None = None
        if config.own_instance is not None:
            secure = config.tls is not None
            fields = config.own_instance.fields(_own_address(config), config.port, config.context_path, secure=secure)
            registration = self._registration = SelfRegistration(env, server.peers, fields)
            server.ready_listeners.append(registration.renew)
            env.advanced.append(lambda _: registration.renew())
        server.ready_listeners.append(self._report_ready)
        server.peers.update({peer: https if peer.secure else env for peer in config.peers})
        server.start()

    def _contexts(self, settings: TlsSettings) -> ContextBuilder:
        self._tls.append(ContextBuilder(settings))
        return self._tls[-1]

    def _report_ready(self) -> None:
        for contexts in self._tls:
            contexts.watch(self._env)
        log.info("serving Eureka's API on port %d, with %d instances", self._config.port, self._count())
        self._env.report_role(_ROLE)

    def _reset(self) -> None:
        """Forget all instances except the server's own, because a test has ended."""
        for id_ in list(self._server.leases.instances):
            if self._registration is None or id_ != self._registration.id:
                self._server.leases.remove(id_)
        self._server.cache.clear()

    def _count(self) -> int:
        return len(self._server.leases.instances)

    def stop(self, stopped: Callable[[], None]) -> None:
        """Close the port, deregister the server's own instance, and call ``stopped``."""
        self._listener.close()
        if self._registration is None:
            self._close(stopped)
        else:
            self._registration.stop(lambda: self._close(stopped))

    def _close(self, stopped: Callable[[], None]) -> None:
        self._server.stop()
        for contexts in self._tls:
            contexts.close()
        stopped()

    def _route(self, request: Request) -> Response | Pending:
        if request.path == STATUS_PATH:
            return json_response(self._report())
        if not request.path.startswith(self._config.context_path):
            return not_found()
        path = request.path = request.path.removeprefix(self._config.context_path)
        if path in _HEALTH_PATHS:
            body, code = (b'{"status":"UP"}', 200) if self._server.ready else (b'{"status":"OUT_OF_SERVICE"}', 503)
            return Response(code, body, "application/json")
        sent = request.headers.get("authorization", "")
        if self._authorization and not hmac.compare_digest(sent.encode(), self._authorization.encode()):
            return _UNAUTHORIZED
        if path.startswith(PREFIX):
            return self._server.route(request)
        return self._page() if path in ("", "/") else not_found()

    def _report(self) -> dict[str, object]:
        """Return the status for ``quorate status``. It needs no password, so it names no instance and no peer."""
        errors = self._server.peers.errors()
        failed = sum(map(bool, errors.values()))
        problem = f"it cannot replicate to {failed} of its peers. Its log names them. Start them, or check the URLs"
        health = Health(
            "" if self._server.ready else "it is copying the instances of its peers. Wait for that",
            [problem] if failed else [],
            internal_errors=internal_errors.repeated(),
        )
        facts = {"role": _ROLE, "instances": self._count(), "peers": f"{len(errors) - failed}/{len(errors)}"}
        return {**facts, "health": health._asdict(), "build": builds.running()}

    def _page(self) -> Response:
        """Return the page that stands in for Eureka's dashboard."""
        instances = self._server.leases.instances
        rows = [(*id_, status(instances[id_])) for id_ in sorted(instances)[:_PAGE_ROWS_MAX]]
        peers = [(str(peer), error or "reachable") for peer, error in self._server.peers.errors().items()]
        page = (
            "<!doctype html><title>Eureka</title><h1>Eureka</h1>"
            f"<h2>Instances: {len(instances)}</h2>{_table(('Application', 'Instance', 'Status'), rows)}"
            f"<h2>Peers: {len(peers)}</h2>{_table(('URL', 'State'), peers)}"
        )
        return Response(200, page.encode(), "text/html; charset=utf-8")


def _own_address(config: EurekaConfig) -> str:
    """Return the address at which clients reach the server."""
    if config.address not in ("", "0.0.0.0", "::"):
        return config.address
    return syscalls.default_source_address() or LOCALHOST


def _table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    lines = ["".join(f"<td>{escape(cell)}" for cell in row) for row in rows]
    return f"<table cellpadding=6><tr><th>{'<th>'.join(head)}<tr>{'<tr>'.join(lines)}</table>" if rows else ""
