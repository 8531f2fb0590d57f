"""The service registry, as part of a member of the key-value store."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING

from quorate.common.address import split_host_port
from quorate.common.environment import Listener
from quorate.console.local_catalog import LocalCatalog
from quorate.console.query import ROOT
from quorate.console.router import Console
from quorate.console.sources import Sources
from quorate.consul.acl.resolver import AclResolver, Authorizer
from quorate.consul.api import ConsulApi
from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.http.limits import EUREKA_BODY_MAX
from quorate.consul.http.router import Endpoint
from quorate.consul.kv.backend import KvBackend
from quorate.consul.kv.settings import ConsulSettings
from quorate.consul.rpc.protocol import PREFIX as AGENTS
from quorate.eureka.endpoints import PREFIX as EUREKA
from quorate.eureka.endpoints import EurekaEndpoints
from quorate.net.backlog import Backlog
from quorate.net.http.message import Pending, Request, Response, not_found
from quorate.net.http.server import HttpServer
from quorate.node.ports.dns_listener import DnsListener
from quorate.node.ports.open_ports import OpenPort
from quorate.node.store.config import RegistryConfig, TlsConfig
from quorate.registry.registry import Registry
from quorate.registry.state.members import Reachable
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process.scripts import Script
from quorate.runtime.tls.health_checks import health_check_context
from quorate.security.tls_settings import REQUIRED

if TYPE_CHECKING:
    from quorate.registry.curator.bridge import CuratorBridge

TWO_MEMBERS = (
    "the registry has two members, and accepts no registration or heartbeat while either is down, unlike a pair of"
    " Eureka servers; run three members to survive the failure of one"
)


class RegistryPart:
    """A registry member with its Consul, Eureka, DNS and console endpoints. The constructor starts it."""

    def __init__(
        self,
        env: AsyncioEnvironment,
        store: KvBackend,
        settings: ConsulSettings,
        config: RegistryConfig,
        reachable: Reachable,
        access: AclResolver,
        backlog: Backlog,
    ) -> None:
        registry = self.registry = Registry(
            env,
            store.service,
            store.forwarder,
            config.member,
            reachable,
            secured=lambda definition, alpn: env.secured(None, health_check_context(definition, alpn)),
            self_preservation=config.eureka.self_preservation,
            script=partial(Script, env.loop) if config.script_checks else None,
        )
        self._eureka = EurekaEndpoints(env, registry, config.eureka, backlog, access)
        self._eureka_address = config.eureka.listen
        self._eureka_listener: Listener | None = None
        self.catalog = CatalogBackend(env, registry, config.address, backlog, store.datacenter, config.trusted_proxies)
        api = self.api = ConsulApi(store, settings, self.catalog, access)
        # This entry only sets the body limit. ``route`` handles Eureka's requests before Consul's router sees them.
        api.endpoints[EUREKA] = Endpoint(
            "GET,POST,PUT,DELETE", lambda request, _: self._eureka(request), EUREKA_BODY_MAX
        )
        self._console = Console(Sources(env, config.page, LocalCatalog(registry), on_node=True))
        self._console_router = access.protect(self._show_console, _sees_all)
        self._dns = (
            DnsListener(env, lambda: config.dns_settings, api.dns.look_up, *split_host_port(config.dns))
            if config.dns
            else None
        )
        self._bridge: CuratorBridge | None = None
        if config.ensemble and config.curator:
            # Only the bridge needs ZooKeeper's client.
            from quorate.registry.curator import bridge

            self._bridge = bridge.CuratorBridge(
                registry, config.ensemble, config.curator, config.credentials, config.spring
            )
        registry.start()
        env.advanced.append(registry.health.age)

    def route(self, request: Request) -> Response | Pending:
        """Handle a request that is not part of Consul's API."""
        if request.path.startswith(EUREKA):
            return self._eureka(request)
        return self.api.agents.route(request) if request.path.startswith(AGENTS) else self._console_router(request)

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
        self.registry.stop()
        if self._bridge is None:
            stopped()
        else:
            self._bridge.stop(stopped)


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
