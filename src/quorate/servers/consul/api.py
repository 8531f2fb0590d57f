"""Builds the Consul HTTP API of a server. The simulations use this too."""

from functools import cached_property

from quorate.servers.consul.acl.resolver import ACLS_DISABLED, AclResolver
from quorate.servers.consul.catalog.backend import CatalogBackend
from quorate.servers.consul.dns.endpoint import DnsEndpoint
from quorate.servers.consul.endpoints import registry_routes, store_routes
from quorate.servers.consul.endpoints.acl import managed, static
from quorate.servers.consul.endpoints.acl.token_store import TokenStore
from quorate.servers.consul.endpoints.members import AgentEndpoints
from quorate.servers.consul.endpoints.query.prepared_queries import QueryEndpoints
from quorate.servers.consul.endpoints.snapshot.endpoint import SnapshotEndpoint
from quorate.servers.consul.http.router import Router
from quorate.servers.consul.kv.backend import KvBackend
from quorate.servers.consul.kv.settings import ConsulSettings


class ConsulApi:
    """The endpoints of the key-value store and of the registry.

    Attributes:
        endpoints: By path. The owner may add to them before it first uses ``router``.
        tokens: None without ACLs.
    """

    def __init__(
        self,
        store: KvBackend,
        settings: ConsulSettings,
        catalog: CatalogBackend,
        access: AclResolver = ACLS_DISABLED,
    ) -> None:
        self._store = store
        self._access = access
        self.tokens: TokenStore | None = None
        self.endpoints = static.endpoints(store.env, access) | store_routes.endpoints(store, settings, catalog)
        queries = QueryEndpoints(catalog, access)
        self.agents = AgentEndpoints(catalog, access)
        self.endpoints |= registry_routes.endpoints(catalog, queries) | SnapshotEndpoint(store, catalog).endpoints
        self.endpoints |= self.agents.endpoints() | DnsEndpoint(catalog, queries).endpoints()
        if access.enabled:
            self.tokens = TokenStore(catalog, access)
            self.endpoints |= managed.endpoints(catalog, self.tokens)

    @cached_property
    def router(self) -> Router:
        """Serves ``endpoints``."""
        return Router(self.endpoints, self._access, self._store.datacenter, self._store.service.barrier)
