"""The routes of ``/v1/agent`` for an agent's services and checks."""

from collections.abc import Callable

from quorate.common.environment import Environment
from quorate.consul.acl.resolver import ZERO_TIME
from quorate.consul.endpoints.agent.checks import CheckEndpoints
from quorate.consul.endpoints.agent.services import ServiceEndpoints
from quorate.consul.endpoints.agent.state import AgentState
from quorate.consul.http.responses import VERSION, json_response
from quorate.consul.http.router import Endpoint
from quorate.net.http.message import Pending, Request, Response
from quorate.registry.health.checks import OUTPUT_MAX

Handler = Callable[[Request, str], Response | Pending]
Wrapper = Callable[[Handler], Handler]


def _unchanged(handler: Handler) -> Handler:
    return handler


def agent_endpoints(
    env: Environment,
    state: AgentState,
    write: Wrapper = _unchanged,
    output_max: int = OUTPUT_MAX,
) -> dict[str, Endpoint]:
    """Return the endpoints by path.

    Args:
        env: The clock for blocking queries.
        state: The services and checks.
        write: Wraps the handlers that change it. They raise ``NotFoundError`` if the service or check is missing.
        output_max: The most bytes of a heartbeat's output that are kept.
    """
    service, check = ServiceEndpoints(env, state), CheckEndpoints(state, output_max)
    version = json_response({"SHA": "", "BuildDate": ZERO_TIME, "HumanVersion": VERSION, "FIPS": ""})
    return {
        "/v1/agent/version": Endpoint("GET", lambda request, rest: version, public=True),
        "/v1/agent/service/register": Endpoint("PUT", write(service.register)),
        "/v1/agent/service/deregister/": Endpoint("PUT", write(service.deregister)),
        "/v1/agent/service/maintenance/": Endpoint("PUT", write(service.maintenance)),
        "/v1/agent/maintenance": Endpoint("PUT", write(service.node_maintenance)),
        "/v1/agent/services": Endpoint("GET", service.services),
        "/v1/agent/service/": Endpoint("GET", service.service),
        "/v1/agent/health/service/id/": Endpoint("GET", service.health_by_id),
        "/v1/agent/health/service/name/": Endpoint("GET", service.health_by_name),
        "/v1/agent/checks": Endpoint("GET", check.list),
        "/v1/agent/check/register": Endpoint("PUT", write(check.register)),
        "/v1/agent/check/deregister/": Endpoint("PUT", write(check.deregister)),
        "/v1/agent/check/pass/": Endpoint("PUT", write(check.passing)),
        "/v1/agent/check/warn/": Endpoint("PUT", write(check.warning)),
        "/v1/agent/check/fail/": Endpoint("PUT", write(check.failing)),
        "/v1/agent/check/update/": Endpoint("PUT", write(check.update)),
    }
