"""The routes of Consul's API that the registry serves."""

from collections.abc import Callable

from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.catalog.near import with_near
from quorate.consul.endpoints.catalog import CatalogEndpoints
from quorate.consul.endpoints.event import EventEndpoints
from quorate.consul.endpoints.health import HealthEndpoints
from quorate.consul.endpoints.query.prepared_queries import QueryEndpoints
from quorate.consul.http.blocking_query import ConstantQuery
from quorate.consul.http.responses import headers, json_response
from quorate.consul.http.router import Endpoint
from quorate.net.http.message import Pending, Request, Response


def endpoints(backend: CatalogBackend, query: QueryEndpoints) -> dict[str, Endpoint]:
    """Return the endpoints by path."""
    catalog = CatalogEndpoints(backend)
    health, event = HealthEndpoints(backend), EventEndpoints(backend)

    def constant(response: Response) -> Callable[[Request, str], Pending]:
        return lambda request, rest: ConstantQuery(backend.env, request, response).start()

    # There are no network coordinates.
    empty, missing = constant(json_response([], 1)), constant(Response(404, headers=headers(1)))
    return {
        "/v1/catalog/register": Endpoint("PUT", catalog.register, barrier=True),
        "/v1/catalog/deregister": Endpoint("PUT", catalog.deregister, barrier=True),
        "/v1/catalog/datacenters": Endpoint("GET", catalog.datacenters, public=True),
        "/v1/catalog/nodes": Endpoint("GET", with_near(catalog.nodes)),
        "/v1/catalog/services": Endpoint("GET", catalog.services),
        "/v1/catalog/service/": Endpoint("GET", with_near(catalog.service)),
        "/v1/catalog/connect/": Endpoint("GET", health.proxies),
        "/v1/catalog/node/": Endpoint("GET", catalog.node),
        "/v1/catalog/node-services/": Endpoint("GET", catalog.node_services),
        "/v1/health/service/": Endpoint("GET", with_near(health.service)),
        "/v1/health/connect/": Endpoint("GET", health.proxies),
        "/v1/health/checks/": Endpoint("GET", with_near(health.checks)),
        "/v1/health/node/": Endpoint("GET", health.node),
        "/v1/health/state/": Endpoint("GET", with_near(health.state)),
        "/v1/event/fire/": Endpoint("PUT", event.fire, barrier=True),
        "/v1/event/list": Endpoint("GET", event.list),
        "/v1/coordinate/datacenters": Endpoint("GET", empty, public=True),
        "/v1/coordinate/nodes": Endpoint("GET", empty),
        "/v1/coordinate/node/": Endpoint("GET", missing),
        "/v1/query": Endpoint("GET,POST", query.collection, barrier=True),
        "/v1/query/": Endpoint("GET,PUT,DELETE", query.by_id, barrier=True),
    }
