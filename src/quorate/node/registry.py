"""The service registry: as part of a key-value store process, or as its own process on a node without a store."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial

from quorate.common.address import split_host_port
from quorate.common.environment import Environment, Listener
from quorate.console.local_catalog import LocalCatalog
from quorate.console.query import ROOT
from quorate.console.router import Console
from quorate.console.sources import Sources
from quorate.consul.acl.resolver import ACLS_DISABLED, AclResolver, Authorizer
from quorate.consul.acl_api import managed_endpoints
from quorate.consul.acl_api.token_store import TokenStore
from quorate.consul.api import create_router
from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.dns.endpoint import DnsEndpoint
from quorate.consul.http.router import Endpoint
from quorate.consul.link.protocol import PREFIX as AGENTS
from quorate.consul.link.server_endpoints import AgentEndpoints
from quorate.consul.query.prepared_queries import QueryEndpoints
from quorate.consul.registry_endpoints import endpoints
from quorate.errors import UsageError
from quorate.eureka.bodies import BODY_MAX
from quorate.eureka.endpoints import PREFIX as EUREKA
from quorate.eureka.endpoints import EurekaEndpoints
from quorate.net.backlog import Backlog
from quorate.net.http.message import Pending, Request, Response, not_found
from quorate.net.http.server import HttpServer
from quorate.node import open_ports
from quorate.node.config import RegistryConfig, TlsConfig
from quorate.node.dns_listener import DnsListener
from quorate.node.http_server import create_http_server
from quorate.node.open_ports import OpenPort
from quorate.node.tls import NodeTls
from quorate.registry.health.witnesses import PATHS
from quorate.registry.registry import Registry
from quorate.runtime import loop
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process.scripts import Script
from quorate.runtime.tls.health_checks import health_check_context
from quorate.security.tls_settings import REQUIRED

_ROLE = "member"


class RegistryPart:
    """A registry member with its Consul, Eureka, DNS and console endpoints.

    ``private_ensemble`` is the environment that reaches an ensemble to which no other client has access, or None.
    """

    def __init__(
        self,
        env: AsyncioEnvironment,
        members_env: Environment,
        config: RegistryConfig,
        access: AclResolver,
        backlog: Backlog,
        private_ensemble: Environment | None = None,
    ) -> None:
        self.registry = Registry(
            env,
            config.ensemble,
            config.member,
            config.address,
            members_env=members_env,
            curator=config.curator,
            secured=lambda definition, alpn: env.secured(None, health_check_context(definition, alpn)),
            self_preservation=config.eureka.self_preservation,
            credentials=config.credentials,
            spring=config.spring,
            token=access.management_token,
            script=partial(Script, env.loop) if config.script_checks else None,
            ensemble_env=private_ensemble,
        )
        self._eureka = EurekaEndpoints(env, self.registry, config.eureka, backlog)
        self._eureka_address = config.eureka.listen
        self._eureka_listener: Listener | None = None
        backend = self.consul = CatalogBackend(
            env, self.registry, config.address, backlog, config.datacenter, config.trusted_proxies
        )
        queries = self.queries = QueryEndpoints(backend, access)
        self.endpoints: dict[str, Endpoint] = endpoints(backend, queries)
        self.tokens: TokenStore | None = None
        if access.enabled and self.registry.protected:
            self.tokens = TokenStore(backend, access)
            self.endpoints.update(managed_endpoints.endpoints(backend, self.tokens))
        self.agents = AgentEndpoints(backend, access)
        self.endpoints.update(self.agents.endpoints())
        self._console = Console(Sources(env, config.page, LocalCatalog(self.registry), on_node=True))
        self._console_router = access.protect(self._show_console, _sees_all)
        self._eureka_router = access.protect(self._eureka)
        self._peer_router = access.protect(
            self.registry.health.witnesses.route, lambda authorizer: not authorizer.restricted
        )
        dns = DnsEndpoint(backend, queries, access)
        self.endpoints.update(dns.endpoints())
        self._dns = (
            DnsListener(env, lambda: config.dns_settings, dns.look_up, *split_host_port(config.dns))
            if config.dns
            else None
        )
        # This entry only sets the body limit. ``route`` handles Eureka's requests before Consul's router sees them.
        self.endpoints[EUREKA] = Endpoint(
            "GET,POST,PUT,DELETE", lambda request, rest: self._eureka_router(request), BODY_MAX
        )
        self.registry.start()
        env.advancing.append(self.registry.health.unheard)
        env.advanced.append(self.registry.health.age)

    def route(self, request: Request) -> Response | Pending:
        """Handle a request that is not part of Consul's API."""
        if request.path.startswith(EUREKA):
            return self._eureka_router(request)
        if request.path.startswith(AGENTS):
            return self.agents.route(request)
        return self._peer_router(request) if request.path in PATHS else self._console_router(request)

    def _show_console(self, request: Request) -> Response | Pending:
        if request.path not in ("/", "/ui") and not request.path.startswith(ROOT):
            return not_found()
        return self._console.route(request)

    def listen_for_eureka(self, env: AsyncioEnvironment, http: HttpServer) -> None:
        """Also serve ``http`` on the port of ``registry.eureka.listen``, if there is one. Raises UsageError."""
        if self._eureka_address:
            self._eureka_listener = env.listen(*split_host_port(self._eureka_address), http.accept)

    def stop(self, stopped: Callable[[], None]) -> None:
        if self._eureka_listener is not None:
            self._eureka_listener.close()
        if self._dns is not None:
            self._dns.close()
        self._eureka.stop()
        self.registry.stop(stopped)


def open_http(
    address: tuple[str, int], tls: TlsConfig | None, access: AclResolver, registry: RegistryConfig | None
) -> Iterator[OpenPort]:
    """Yield the node's HTTP and DNS ports if they do not require authentication."""
    if access.enabled:
        return
    if tls is None or tls.client_certificates != REQUIRED:
        closed_by = 'a table [acl], or client_certificates = "required" in [tls]'
        yield OpenPort(*address, "use the HTTP API", closed_by)
        if registry is not None and registry.eureka.listen:
            yield OpenPort(*split_host_port(registry.eureka.listen), "use the HTTP API", closed_by)
    if registry is not None and registry.dns:
        yield OpenPort(*split_host_port(registry.dns), "look up services over DNS", "a table [acl]")


def _sees_all(authorizer: Authorizer) -> bool:
    return authorizer.allows_prefix("service") and authorizer.allows_prefix("node")


def run(
    config: RegistryConfig, tls: TlsConfig | None, access: AclResolver = ACLS_DISABLED, hosts: Sequence[str] = ()
) -> int:
    """Serve until SIGTERM or SIGINT, and return the exit status. Raises UsageError."""
    return loop.run(lambda env: RegistryProcess(env, config, tls, access, hosts).stop)


class RegistryProcess:
    """The resources of a registry process. The constructor starts it. ``hosts`` are its HTTP host names."""

    def __init__(
        self,
        env: AsyncioEnvironment,
        config: RegistryConfig,
        tls: TlsConfig | None,
        access: AclResolver,
        hosts: Sequence[str],
    ) -> None:
        self._tls = NodeTls(env, tls)
        backlog = Backlog(env)
        self._part = part = RegistryPart(env, self._tls.members, config, access, backlog)
        consul = create_router(env, access, config.datacenter, registry=part.endpoints)

        def route(request: Request) -> Response | Pending:
            return consul(request) if request.path.startswith("/v1/") else part.route(request)

        http = create_http_server(env, route, consul, [*hosts, split_host_port(config.address)[0]], backlog)
        try:
            self._listener: Listener = self._tls.clients.listen(*split_host_port(config.listen), http.accept)
            part.listen_for_eureka(self._tls.clients, http)
        except UsageError:
            self._tls.close()
            raise
        open_ports.warn(open_http(split_host_port(config.listen), tls, access, config))
        env.report_role(_ROLE)

    def stop(self, stopped: Callable[[], None]) -> None:
        self._listener.close()
        self._tls.close()
        self._part.stop(stopped)
