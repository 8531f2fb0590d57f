"""The routes of Consul's API that the registry serves."""

from functools import partial

from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.catalog.near import with_near
from quorate.consul.endpoints.agent.catalog_state import CatalogState
from quorate.consul.endpoints.agent.registry_status import RegistryStatus
from quorate.consul.endpoints.agent.routes import agent_endpoints
from quorate.consul.endpoints.catalog import CatalogEndpoints
from quorate.consul.endpoints.event import EventEndpoints
from quorate.consul.endpoints.health import HealthEndpoints
from quorate.consul.endpoints.query.prepared_queries import QueryEndpoints
from quorate.consul.http.router import Endpoint


def endpoints(backend: CatalogBackend, query: QueryEndpoints) -> dict[str, Endpoint]:
    """Return the endpoints by path."""
    catalog = CatalogEndpoints(backend)
    health, event, status = HealthEndpoints(backend), EventEndpoints(backend), RegistryStatus(backend)
    agent = agent_endpoints(backend.env, partial(CatalogState, backend))
    return {
        **{path: endpoint._replace(barrier=True) for path, endpoint in agent.items()},
        "/v1/agent/join/": Endpoint("PUT", status.no_op),
        "/v1/agent/reload": Endpoint("PUT", status.no_op),
        "/v1/catalog/register": Endpoint("PUT", catalog.register, barrier=True),
        "/v1/catalog/deregister": Endpoint("PUT", catalog.deregister, barrier=True),
        "/v1/catalog/datacenters": Endpoint("GET", catalog.datacenters, public=True),
        "/v1/catalog/nodes": Endpoint("GET", with_near(backend, catalog.nodes)),
        "/v1/catalog/services": Endpoint("GET", catalog.services),
        "/v1/catalog/service/": Endpoint("GET", with_near(backend, catalog.service)),
        "/v1/catalog/connect/": Endpoint("GET", health.proxies),
        "/v1/catalog/node/": Endpoint("GET", catalog.node),
        "/v1/catalog/node-services/": Endpoint("GET", catalog.node_services),
        "/v1/health/service/": Endpoint("GET", with_near(backend, health.service)),
        "/v1/health/connect/": Endpoint("GET", health.proxies),
        "/v1/health/checks/": Endpoint("GET", with_near(backend, health.checks)),
        "/v1/health/node/": Endpoint("GET", health.node),
        "/v1/health/state/": Endpoint("GET", with_near(backend, health.state)),
        "/v1/event/fire/": Endpoint("PUT", event.fire, barrier=True),
        "/v1/event/list": Endpoint("GET", event.list),
        "/v1/coordinate/datacenters": Endpoint("GET", status.empty, public=True),
        "/v1/coordinate/nodes": Endpoint("GET", status.empty),
        "/v1/coordinate/node/": Endpoint("GET", status.not_found),
        "/v1/query": Endpoint("GET,POST", query.collection, barrier=True),
        "/v1/query/": Endpoint("GET,PUT,DELETE", query.by_id, barrier=True),
    }
