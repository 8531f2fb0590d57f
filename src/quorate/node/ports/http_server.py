"""The HTTP server of an agent."""

from collections.abc import Callable, Sequence
from typing import Protocol

from quorate.common.environment import Environment
from quorate.common.net.backlog import Backlog
from quorate.common.net.http.message import Pending, Request, Response
from quorate.common.net.http.origin_check import OriginCheck
from quorate.common.net.http.server import HttpServer
from quorate.common.time_units import SECOND

_IDLE_TIMEOUT = 150 * SECOND
"""The time after which an idle connection is closed.

It exceeds the 90 s of Consul's Go client, which loses a PUT if the server closes an idle connection first.
"""
_CONNECTIONS_MAX = 20_000
"""Each blocking query has its own connection, and there may be 10,000 of them."""
_HOSTS_SETTING = "QUORATE_HTTP_HOSTS in the agent's environment"


class BodyLimits(Protocol):
    """The limits for request bodies, as ``consul.http.router.Router`` describes them."""

    max_body: int

    def larger(self, request: Request, size: int) -> Response | None: ...


def create_http_server(
    env: Environment,
    route: Callable[[Request], Response | Pending],
    consul: BodyLimits,
    hosts: Sequence[str] | None,
    backlog: Backlog,
) -> HttpServer:
    """Return a server that passes requests to ``route``, with the body limits of Consul's endpoints.

    ``hosts`` are the host names by which browsers may reach the agent. It is None for a unix socket, which no browser
    can reach.
    """
    if hosts is not None:
        route = OriginCheck(hosts, _HOSTS_SETTING, short_names=True, only_browsers=True).protect(route)
    return HttpServer(
        env,
        route,
        max_body=consul.max_body,
        on_oversize=consul.larger,
        idle=_IDLE_TIMEOUT,
        max_connections=_CONNECTIONS_MAX,
        backlog=backlog,
    )


def default_policy_header(allow: bool) -> bytes:
    """Return the header line that Consul adds to every response, for ``HttpServer.headers``."""
    return b"X-Consul-Default-ACL-Policy: %b\r\n" % (b"allow" if allow else b"deny")
