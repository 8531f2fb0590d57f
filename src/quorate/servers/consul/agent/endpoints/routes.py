"""The routes of ``/v1/agent`` for an agent's services and checks."""

from quorate.common.environment import Environment
from quorate.servers.consul.acl.resolver import ZERO_TIME
from quorate.servers.consul.acl.rights import PER_RESOURCE, PUBLIC
from quorate.servers.consul.agent.endpoints.checks import CheckEndpoints
from quorate.servers.consul.agent.endpoints.services import ServiceEndpoints
from quorate.servers.consul.agent.state import LocalState
from quorate.servers.consul.http.responses import VERSION, json_response
from quorate.servers.consul.http.router import Endpoint


def agent_endpoints(env: Environment, state: LocalState, output_max: int) -> dict[str, Endpoint]:
    """Return the endpoints by path. ``output_max`` limits the stored output of a heartbeat, in bytes."""
    service, check = ServiceEndpoints(env, state), CheckEndpoints(state, output_max)
    version = json_response({"SHA": "", "BuildDate": ZERO_TIME, "HumanVersion": VERSION, "FIPS": ""})
    return {
        "/v1/agent/version": Endpoint("GET", lambda request, rest: version, PUBLIC),
        "/v1/agent/service/register": Endpoint("PUT", service.register, PER_RESOURCE),
        "/v1/agent/service/deregister/": Endpoint("PUT", service.deregister, PER_RESOURCE),
        "/v1/agent/service/maintenance/": Endpoint("PUT", service.maintenance, PER_RESOURCE),
        "/v1/agent/maintenance": Endpoint("PUT", service.node_maintenance, PER_RESOURCE),
        "/v1/agent/services": Endpoint("GET", service.services, PER_RESOURCE),
        "/v1/agent/service/": Endpoint("GET", service.service, PER_RESOURCE),
        "/v1/agent/health/service/id/": Endpoint("GET", service.health_by_id, PER_RESOURCE),
        "/v1/agent/health/service/name/": Endpoint("GET", service.health_by_name, PER_RESOURCE),
        "/v1/agent/checks": Endpoint("GET", check.list, PER_RESOURCE),
        "/v1/agent/check/register": Endpoint("PUT", check.register, PER_RESOURCE),
        "/v1/agent/check/deregister/": Endpoint("PUT", check.deregister, PER_RESOURCE),
        "/v1/agent/check/pass/": Endpoint("PUT", check.passing, PER_RESOURCE),
        "/v1/agent/check/warn/": Endpoint("PUT", check.warning, PER_RESOURCE),
        "/v1/agent/check/fail/": Endpoint("PUT", check.failing, PER_RESOURCE),
        "/v1/agent/check/update/": Endpoint("PUT", check.update, PER_RESOURCE),
    }
