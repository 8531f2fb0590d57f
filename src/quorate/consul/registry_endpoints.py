"""The registry's endpoints for ``quorate.consul``."""

from quorate.consul.agent.checks import CheckFamily
from quorate.consul.agent.events import EventFamily
from quorate.consul.agent.registry_status import RegistryStatus
from quorate.consul.agent.services import AgentFamily
from quorate.consul.agent.status import status_endpoints
from quorate.consul.catalog.backend import Backend
from quorate.consul.catalog.catalog_endpoints import CatalogFamily
from quorate.consul.catalog.health_endpoints import HealthFamily
from quorate.consul.catalog.read_barrier import listed, named
from quorate.consul.http.router import Endpoint
from quorate.consul.query.prepared_queries import QueryFamily


def endpoints(backend: Backend, query: QueryFamily) -> dict[str, Endpoint]:
    agent, check, catalog = AgentFamily(backend), CheckFamily(backend), CatalogFamily(backend)
    health, event, status = HealthFamily(backend), EventFamily(backend), RegistryStatus(backend)
    return {
        "/v1/agent/service/register": Endpoint("PUT", agent.register),
        "/v1/agent/service/deregister/": Endpoint("PUT", named(backend, agent.deregister)),
        "/v1/agent/service/maintenance/": Endpoint("PUT", named(backend, agent.maintenance)),
        "/v1/agent/maintenance": Endpoint("PUT", agent.host_maintenance),
        "/v1/agent/services": Endpoint("GET", listed(backend, agent.services)),
        "/v1/agent/service/": Endpoint("GET", agent.service),
        "/v1/agent/health/service/id/": Endpoint("GET", listed(backend, agent.health_by_id)),
        "/v1/agent/health/service/name/": Endpoint("GET", listed(backend, agent.health_by_name)),
        "/v1/agent/checks": Endpoint("GET", listed(backend, check.list)),
        "/v1/agent/check/register": Endpoint("PUT", named(backend, check.register)),
        "/v1/agent/check/deregister/": Endpoint("PUT", named(backend, check.deregister)),
        "/v1/agent/check/pass/": Endpoint("PUT", named(backend, check.passing)),
        "/v1/agent/check/warn/": Endpoint("PUT", named(backend, check.warning)),
        "/v1/agent/check/fail/": Endpoint("PUT", named(backend, check.failing)),
        "/v1/agent/check/update/": Endpoint("PUT", named(backend, check.update)),
        "/v1/agent/members": Endpoint("GET", status.members),
        "/v1/agent/join/": Endpoint("PUT", status.done),
        "/v1/agent/reload": Endpoint("PUT", status.done),
        "/v1/agent/force-leave/": Endpoint("PUT", status.no_node),
        "/v1/catalog/register": Endpoint("PUT", named(backend, catalog.register)),
        "/v1/catalog/deregister": Endpoint("PUT", listed(backend, catalog.deregister)),
        "/v1/catalog/datacenters": Endpoint("GET", catalog.datacenters, public=True),
        "/v1/catalog/nodes": Endpoint("GET", catalog.nodes),
        "/v1/catalog/services": Endpoint("GET", catalog.services),
        "/v1/catalog/service/": Endpoint("GET", catalog.service),
        "/v1/catalog/connect/": Endpoint("GET", health.none),
        "/v1/catalog/node/": Endpoint("GET", catalog.node),
        "/v1/catalog/node-services/": Endpoint("GET", catalog.node_services),
        "/v1/health/service/": Endpoint("GET", health.service),
        "/v1/health/connect/": Endpoint("GET", health.none),
        "/v1/health/ingress/": Endpoint("GET", health.none),
        "/v1/health/checks/": Endpoint("GET", health.checks),
        "/v1/health/node/": Endpoint("GET", health.node),
        "/v1/health/state/": Endpoint("GET", health.state),
        "/v1/event/fire/": Endpoint("PUT", event.fire),
        "/v1/event/list": Endpoint("GET", event.list),
        "/v1/coordinate/datacenters": Endpoint("GET", status.empty, public=True),
        "/v1/coordinate/nodes": Endpoint("GET", status.empty),
        "/v1/coordinate/node/": Endpoint("GET", status.missing),
        "/v1/query": Endpoint("GET,POST", listed(backend, query.all)),
        "/v1/query/": Endpoint("GET,PUT,DELETE", listed(backend, query.one)),
        **status_endpoints(status),
    }
