"""The service registry on a server's store, with Consul's API, the console, and the bridges to Eureka and Curator."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from quorate.common.address import split_host_port
from quorate.common.net.backlog import Backlog
from quorate.common.net.http.message import Pending, Request, Response, not_found
from quorate.common.time_units import SECOND
from quorate.console.query import ROOT
from quorate.console.router import Console
from quorate.console.sources import Sources
from quorate.node.consul.local_catalog import LocalCatalog
from quorate.node.store.process import StoreComponent
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.servers.consensus.paxos.members import PaxosMember
from quorate.servers.consul.acl.resolver import AclResolver, Authorizer
from quorate.servers.consul.acl.rights import PER_RESOURCE
from quorate.servers.consul.api import ConsulApi
from quorate.servers.consul.catalog.backend import CatalogBackend
from quorate.servers.consul.config import AgentConfig
from quorate.servers.consul.http.limits import EUREKA_BODY_MAX
from quorate.servers.consul.http.router import Endpoint
from quorate.servers.consul.kv.backend import KvBackend
from quorate.servers.consul.kv.settings import ConsulSettings
from quorate.servers.eureka.bridge import CatalogBridge
from quorate.servers.eureka.endpoints import PREFIX as EUREKA
from quorate.servers.eureka.server import EurekaServer
from quorate.servers.kv.server.forwarder import Forwarder
from quorate.servers.registry.registry import Registry

if TYPE_CHECKING:
    from quorate.servers.registry.curator.bridge import CuratorBridge

_CURATOR_PATH: Final = "/services"


class RegistryComponent:
    """A server's registry, with its endpoints. The constructor starts it.

    Args:
        env: The process's environment.
        store: This server's member of the store. The registry is kept in the store's log.
        config: The agent's settings.
        describe_member: Returns the node name and the agent port's address of a store member, or None if unknown.
        access: Resolves the tokens of HTTP clients.
        backlog: The queue in which large responses are built.
        eureka: The Eureka server in this process.
    """

    def __init__(
        self,
        env: AsyncioEnvironment,
        store: StoreComponent,
        config: AgentConfig,
        describe_member: Callable[[PaxosMember], tuple[str, str] | None],
        access: AclResolver,
        backlog: Backlog,
        eureka: EurekaServer,
    ) -> None:
        host = store.host
        assert host is not None

        def reachable() -> dict[str, str]:
            linked = [one for one in store.members() if one.sid == host.settings.sid or host.linked(one.sid)]
            return dict(filter(None, map(describe_member, linked)))

        def client_addresses() -> dict[int, str]:
            return {one.sid: one.addresses["client"] for one in store.members() if "client" in one.addresses}

        self.forwarder = Forwarder(store.members_env, store.kv_server.service, client_addresses)
        keys = KvBackend(env, store.kv_server, self.forwarder, config.datacenter)
        registry = self.registry = Registry(env, keys.service, keys.forwarder, config.node_name, reachable)
        self._eureka_bridge = CatalogBridge(eureka, registry)
        self.catalog = CatalogBackend(env, registry, backlog, config.datacenter)
        ttl_min, limits = int(config.session_ttl_min * SECOND), config.limits
        settings = ConsulSettings(ttl_min, limits.kv_max_value_size, limits.txn_max_req_len)
        api = self.api = ConsulApi(keys, settings, self.catalog, access)
        # This entry only sets the body limit. Eureka's requests never reach Consul's router.
        api.endpoints[EUREKA] = Endpoint(
            "GET,POST,PUT,DELETE", lambda request, _: eureka.route(request), PER_RESOURCE, EUREKA_BODY_MAX
        )
        self._console = access.protect(Console(Sources(env, {}, LocalCatalog(registry), on_node=True)).route, _sees_all)
        self._bridge: CuratorBridge | None = None
        if (zookeeper := config.zookeeper).ensemble and zookeeper.curator_path != "off":
            # Only the bridge needs ZooKeeper's client.
            from quorate.servers.registry.curator import bridge

            servers = [split_host_port(server.strip()) for server in zookeeper.ensemble.split(",")]
            path = zookeeper.curator_path or _CURATOR_PATH
            self._bridge = bridge.CuratorBridge(registry, servers, path, zookeeper.credentials, zookeeper.spring)
        registry.start()
        env.advanced.append(registry.health.age)

    def route(self, request: Request) -> Response | Pending:
        """Handle a request that an agent has forwarded for its client."""
        if request.path.startswith("/v1/"):
            return self.api.router(request)
        return self._console(request) if request.path.startswith(ROOT) else not_found()

    def stop(self, stopped: Callable[[], None]) -> None:
        self.forwarder.close()
        self.registry.stop()
        self._eureka_bridge.stop()
        if self._bridge is None:
            stopped()
        else:
            self._bridge.stop(stopped)


def _sees_all(authorizer: Authorizer) -> bool:
    return authorizer.allows_prefix("service") and authorizer.allows_prefix("node")
