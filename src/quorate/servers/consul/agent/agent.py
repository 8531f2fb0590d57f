"""An agent without I/O: its state, its checks, its link to the servers, and the router of its HTTP API."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from quorate.common.environment import Environment
from quorate.common.names import Resolve, no_dns
from quorate.common.net.http import message
from quorate.common.net.http.message import OversizeHandler, Pending, Request, Response
from quorate.servers.consul.acl.rights import PER_RESOURCE, Right
from quorate.servers.consul.agent.agent_link import AgentLink
from quorate.servers.consul.agent.aliases import AliasChecks
from quorate.servers.consul.agent.cached_reads import CachedReads, is_cached_read
from quorate.servers.consul.agent.debug_config import debug_config
from quorate.servers.consul.agent.definitions import Definitions
from quorate.servers.consul.agent.endpoints.routes import agent_endpoints
from quorate.servers.consul.agent.health import LocalHealth
from quorate.servers.consul.agent.journal import Journal
from quorate.servers.consul.agent.state import LocalState
from quorate.servers.consul.agent.tokens import AgentTokens
from quorate.servers.consul.config.model import AgentConfig, Limits
from quorate.servers.consul.http.limits import (
    CLIENT_SNAPSHOT_MAX,
    CONSOLE_PATH,
    EUREKA_BODY_MAX,
    EUREKA_PATH,
    SNAPSHOT_PATH,
)
from quorate.servers.consul.http.responses import VERSION, json_response
from quorate.servers.consul.http.router import Endpoint, Router
from quorate.servers.consul.protocol.errors import OPTIONS_URL
from quorate.servers.consul.rpc.protocol import TOKEN_HEADER
from quorate.servers.registry.health.checks import RunScript, Secured

_LOCAL: Final = "/v1/agent/"


class LocalAgent:
    """Serves ``/v1/agent`` itself, and passes every other request to the servers.

    Args:
        config: The settings, with ``node_id`` resolved.
        definitions: The services and checks of the configuration files.
        journal: The stored registrations.
        secured: Provides the TLS connections of checks.
        script: Runs script checks.
        endpoints: Further local endpoints, which need the process.
        servers_env: Opens the connections to the servers, with TLS if it is configured.
        end: Ends the process with an exit status.
        resolve: Looks up the names in join addresses.

    Raises:
        ConfigError: A check's definition names an unknown service.
    """

    def __init__(
        self,
        env: Environment,
        config: AgentConfig,
        definitions: Definitions,
        journal: Journal,
        secured: Secured,
        script: RunScript | None,
        endpoints: Mapping[str, Endpoint],
        servers_env: Environment,
        end: Callable[[int], None],
        *,
        resolve: Resolve = no_dns,
    ) -> None:
        self._tokens = AgentTokens(config, journal, self._tokens_changed)
        self.config = config = self._tokens.config
        self.state = LocalState(env, config, journal)
        self._health = LocalHealth(env, self.state, secured, script, config.check_output_max_size)
        saved = journal.take("link/")
        self._known_servers, secret = saved.get("servers"), saved.get("secret") or env.secret(16).hex()
        self.link = AgentLink(
            servers_env, config, self.state, secret, partial(journal.put, "link/servers"), end, resolve
        )
        self.state.sync = self.link.flush
        self._aliases = AliasChecks(env, self.state, self.link.forward)
        self.state.restore(*definitions)
        journal.put("link/secret", secret)
        journal.commit(lambda error: None)
        own = {
            **agent_endpoints(env, self.state, config.check_output_max_size),
            "/v1/agent/self": Endpoint("GET", self._describe, Right("agent", config.node_name)),
            "/v1/agent/token/": Endpoint("PUT", self._tokens.update, PER_RESOURCE),
        }
        self.router = Router({**own, **self.link.endpoints(), **endpoints}, self.link.access, config.datacenter)
        self._authorized = self.link.access.guard(self.router)
        self.cache = CachedReads(env, self.link.access, self.link.pool, self.link.forward)
        self._cached = self.link.access.guard(self.cache)
        self._body_limits = _body_limits(config.limits, self.link.forward)
        self.max_body = min(self.router.max_body, self._body_limits.max_body)
        self.server_larger: OversizeHandler | None = None
        """On a server, the handler for oversized bodies. It checks the token before it accepts a large snapshot."""
        self.server_stats: Callable[[], dict[str, str]] = dict
        """Returns a server's additions to ``Stats.consul`` in ``/v1/agent/self``."""

    def start(self, server: message.Router | None = None) -> None:
        """Join the cluster. A server's agent passes ``server``, the router of the agent port in its process."""
        if server is None:
            self.link.start(self._known_servers)
        else:
            self.link.start_local(server)

    def route(self, request: Request) -> Response | Pending:
        """Handle any request to the agent's HTTP API."""
        if request.path in ("/", "/ui"):
            return Response(301, headers=(("Location", CONSOLE_PATH),))
        if is_cached_read(request):
            return self._cached(request)
        return self._authorized(request) if request.path.startswith(_LOCAL) else self.link.forward(request)

    def forward_dns(self, request: Request) -> Response | Pending:
        """Send a request of the DNS frontend to a server, with the DNS token if there is one."""
        if self.config.acl.dns_token:
            request.headers[TOKEN_HEADER] = self.config.acl.dns_token
        return self.link.forward(request)

    def larger(self, request: Request, size: int) -> Response | None:
        """Return the 413 response if a body above ``max_body`` is too large for its endpoint, or None."""
        is_restore = request.path == SNAPSHOT_PATH and self.server_larger is not None
        return ((is_restore and self.server_larger) or self._body_limits.larger)(request, size)

    def reload(self, config: AgentConfig, definitions: Definitions) -> None:
        """Apply new settings and definitions. Raises ConfigError, and then nothing has changed."""
        self.state.reload(config, *definitions)
        self._tokens.reload(config)
        self._tokens_changed()

    def age(self, duration: int) -> None:
        """Make the checks and the cache ``duration`` nanoseconds older, because a test has advanced the clock."""
        self._health.age(duration)
        self.state.age(duration)
        self.cache.age(duration)

    def _tokens_changed(self) -> None:
        self.config = self._tokens.config
        self.state.file_token = self.config.acl.config_file_service_registration_token
        self.link.reload(self.config)

    def stop(self, leave: bool, stopped: Callable[[], None]) -> None:
        """Stop the checks. With ``leave``, the node is first removed from the catalog."""
        self._health.stop()
        self._aliases.stop()
        self.state.stop()
        if leave:
            self.link.leave(stopped)
        else:
            self.link.stop()
            stopped()

    def _describe(self, request: Request, rest: str) -> Response:
        """Handle ``GET /v1/agent/self``."""
        config = self.config
        services, checks = self.state.counts()
        return json_response(
            {
                "Config": {
                    "Datacenter": config.datacenter,
                    "NodeName": config.node_name,
                    "NodeID": config.node_id,
                    "Revision": "",
                    "Server": config.server,
                    "Version": VERSION,
                },
                "DebugConfig": debug_config(config),
                "Coord": None,
                "Member": self.link.describe_member(),
                "Stats": {
                    "agent": {"checks": str(checks), "services": str(services)},
                    "build": {"prerelease": "", "revision": "", "version": VERSION},
                    "consul": {
                        "acl": "enabled" if self.link.access.enabled else "disabled",
                        "server": str(config.server).lower(),
                        **(self.server_stats() if config.server else {"known_servers": str(len(self.link.pool.known))}),
                    },
                },
                "Meta": self.state.node().meta,
                "xDS": {"SupportedProxies": {}},
            }
        )


def _body_limits(limits: Limits, forward: message.Router) -> Router:
    """Return the routes that have their own body size limits.

    As in Consul, the limits are enforced by the agent that receives the client's request.
    """
    value_max, txn_max = limits.kv_max_value_size, max(limits.txn_max_req_len, limits.kv_max_value_size)
    routes = (("/v1/kv/", value_max, "kv_max_value_size"), ("/v1/txn", txn_max, "txn_max_req_len"))
    snapshot = Endpoint("PUT", lambda request, rest: forward(request), PER_RESOURCE, CLIENT_SNAPSHOT_MAX)
    others = {path: snapshot._replace(body_max=limit, setting=f"{OPTIONS_URL}#{name}") for path, limit, name in routes}
    return Router({**others, SNAPSHOT_PATH: snapshot, EUREKA_PATH: snapshot._replace(body_max=EUREKA_BODY_MAX)})
