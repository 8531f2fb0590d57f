"""The routes of Consul's API that the registry serves."""

from collections.abc import Callable

from quorate.common.net.http.message import Pending, Request, Response
from quorate.servers.consul.acl.rights import PER_RESOURCE, PUBLIC
from quorate.servers.consul.catalog.backend import CatalogBackend
from quorate.servers.consul.endpoints.catalog import CatalogEndpoints
from quorate.servers.consul.endpoints.event import EventEndpoints
from quorate.servers.consul.endpoints.health import HealthEndpoints
from quorate.servers.consul.endpoints.query.prepared_queries import QueryEndpoints
from quorate.servers.consul.http.blocking_query import ConstantQuery
from quorate.servers.consul.http.responses import headers, json_response
from quorate.servers.consul.http.router import Endpoint


def endpoints(backend: CatalogBackend, query: QueryEndpoints) -> dict[str, Endpoint]:
    """Return the endpoints by path."""
    catalog = CatalogEndpoints(backend)
    health, event = HealthEndpoints(backend), EventEndpoints(backend)

    def constant(response: Response) -> Callable[[Request, str], Pending]:
        return lambda request, rest: ConstantQuery(backend.env, request, response).start()

    # There are no network coordinates.
    empty, missing = constant(json_response([], 1)), constant(Response(404, headers=headers(1)))
    return {
        "/v1/catalog/register": Endpoint("PUT", catalog.register, PER_RESOURCE, barrier=True),
        "/v1/catalog/deregister": Endpoint("PUT", catalog.deregister, PER_RESOURCE, barrier=True),
        "/v1/catalog/datacenters": Endpoint("GET", catalog.datacenters, PUBLIC),
        "/v1/catalog/nodes": Endpoint("GET", catalog.nodes, PER_RESOURCE),
        "/v1/catalog/services": Endpoint("GET", catalog.services, PER_RESOURCE),
        "/v1/catalog/service/": Endpoint("GET", catalog.service, PER_RESOURCE),
        "/v1/catalog/connect/": Endpoint("GET", health.proxies, PER_RESOURCE),
        "/v1/catalog/node/": Endpoint("GET", catalog.node, PER_RESOURCE),
        "/v1/catalog/node-services/": Endpoint("GET", catalog.node_services, PER_RESOURCE),
        "/v1/health/service/": Endpoint("GET", health.service, PER_RESOURCE),
        "/v1/health/connect/": Endpoint("GET", health.proxies, PER_RESOURCE),
        "/v1/health/checks/": Endpoint("GET", health.checks, PER_RESOURCE),
        "/v1/health/node/": Endpoint("GET", health.node, PER_RESOURCE),
        "/v1/health/state/": Endpoint("GET", health.state, PER_RESOURCE),
        "/v1/event/fire/": Endpoint("PUT", event.fire, PER_RESOURCE, barrier=True),
        "/v1/event/list": Endpoint("GET", event.list, PER_RESOURCE),
        "/v1/coordinate/datacenters": Endpoint("GET", empty, PUBLIC),
        "/v1/coordinate/nodes": Endpoint("GET", empty, PER_RESOURCE),
        "/v1/coordinate/node/": Endpoint("GET", missing, PER_RESOURCE),
        "/v1/query": Endpoint("GET,POST", query.collection, PER_RESOURCE, barrier=True),
        "/v1/query/": Endpoint("GET,PUT,DELETE", query.by_id, PER_RESOURCE, barrier=True),
    }
