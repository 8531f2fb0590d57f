"""One Eureka server: its leases, its peers and its REST API. It needs no other server to serve."""

from collections.abc import Callable
from functools import partial

from quorate.common.environment import Environment, Timer
from quorate.common.net.backlog import Backlog
from quorate.common.net.http.message import Pending, Request, Response, Router
from quorate.servers.consul.acl.resolver import ACLS_DISABLED, AclResolver
from quorate.servers.eureka.applications import Applications
from quorate.servers.eureka.endpoints import EurekaEndpoints
from quorate.servers.eureka.leases import Leases
from quorate.servers.eureka.peers import REPLICATED, Peers
from quorate.servers.eureka.response_cache import ResponseCache
from quorate.servers.eureka.settings import EurekaSettings
from quorate.servers.eureka.timings import PEER_TIMEOUT, START_POLL_INTERVAL


class EurekaServer:
    """A server. Give it its peers with ``peers.update``, and then call ``start``.

    Args:
        env: The clock.
        settings: The server's settings.
        backlog: The queue in which large responses are built.
        access: Resolves the tokens of the clients.

    Attributes:
        ready: Whether the server has stopped waiting for what it knew before a restart.
        ready_listeners: Called when ``ready`` becomes true.
        route_trusted: Like ``route``, for a port that authenticates the peers by itself.
    """

    def __init__(
        self, env: Environment, settings: EurekaSettings, backlog: Backlog, access: AclResolver = ACLS_DISABLED
    ) -> None:
        self._env = env
        self.applications = Applications(env, backlog)
        self.leases = Leases(env, settings, self.applications.renewed)
        self.peers = Peers(env, self.leases)
        self.leases.listeners.append(self.applications.set_own)
        self.cache = ResponseCache(settings.cache_interval)
        self.endpoints = EurekaEndpoints(env, self.peers, self.applications, self.cache)
        self._authorized = access.protect(self.endpoints.route)
        self.route_trusted: Router = ACLS_DISABLED.protect(self.endpoints.route)
        self.ready = False
        self.ready_listeners: list[Callable[[], None]] = []
        self._held: dict[Pending, Request] = {}
        self._timer: Timer | None = None

    def start(self, is_loaded: Callable[[], bool] = lambda: True) -> None:
        """Become ready once a peer's instances are copied and ``is_loaded`` is true, or else after ``PEER_TIMEOUT``.

        The clients' requests are held until then, because a client replaces its own list with the one that it fetches.
        """
        self._poll(is_loaded, self._env.now() + PEER_TIMEOUT)

    def _poll(self, is_loaded: Callable[[], bool], deadline: int) -> None:
        now = self._env.now()
        if now < deadline and (self.peers.copying or not is_loaded()):
            self._timer = self._env.call_at(now + START_POLL_INTERVAL, partial(self._poll, is_loaded, deadline))
            return
        self.ready = True
        for listener in self.ready_listeners:
            listener()
        for pending in list(self._held):
            self._env.call_soon(partial(self._release, pending))

    def _release(self, pending: Pending) -> None:
        if (request := self._held.pop(pending, None)) is None:
            return
        result = self._authorized(request)
        if isinstance(result, Pending):
            result.attach(pending.respond)
        else:
            pending.respond(result)

    def route(self, request: Request) -> Response | Pending:
        """Serve a request whose path starts with ``/eureka/``."""
        if self.ready or REPLICATED in request.headers:
            return self._authorized(request)

        def cancelled() -> None:
            self._held.pop(pending, None)

        pending = Pending(cancelled)
        self._held[pending] = request
        return pending

    def age(self, duration: int) -> None:
        """Make the leases and the cache ``duration`` nanoseconds older, because a test has advanced the clock."""
        self.leases.age(duration)
        self.cache.age(duration)

    def stop(self) -> None:
        """Stop all timers and requests."""
        if self._timer is not None:
            self._timer.cancel()
        self.peers.update({})
        self.leases.stop()
