"""Builds Consul's whole HTTP API from the endpoints of the services that a node runs."""

import json
from collections.abc import Mapping

from quorate.common.environment import Environment
from quorate.consul.acl.resolver import AclResolver
from quorate.consul.acl_api import static_endpoints
from quorate.consul.agent.status import AGENT_SELF
from quorate.consul.http.responses import DEFAULT_DATACENTER, json_response
from quorate.consul.http.router import Endpoint, Router
from quorate.consul.txn.endpoint import PATH as TXN
from quorate.net.http.message import Request, Response


def create_router(
    env: Environment,
    access: AclResolver,
    datacenter: str = DEFAULT_DATACENTER,
    *,
    store: Mapping[str, Endpoint] | None = None,
    registry: Mapping[str, Endpoint] | None = None,
) -> Router:
    """Return the router for a node that runs the key-value store, the registry or both.

    Where both serve a path, the registry's endpoint is used, except that ``/v1/agent/self`` combines the two.
    The store's ``/v1/txn`` serves both.

    Args:
        env: The clock of blocking queries.
        access: Resolves the clients' tokens.
        datacenter: The only name that ``?dc=`` may have.
        store: The endpoints from ``store_endpoints``.
        registry: The endpoints from ``registry_endpoints``, and those from ``managed_endpoints`` if tokens can be
            created over HTTP.
    """
    endpoints = {**static_endpoints.endpoints(env, access), **(store or {}), **(registry or {})}
    if store and registry:
        endpoints[TXN] = store[TXN]
        endpoints[AGENT_SELF] = _combine_agent_self(store[AGENT_SELF], registry[AGENT_SELF])
    return Router(endpoints, access, datacenter)


def _combine_agent_self(store: Endpoint, registry: Endpoint) -> Endpoint:
    """Return the registry's ``/v1/agent/self`` with the store's settings added."""

    def agent_self(request: Request, rest: str) -> Response:
        responses = [store.handler(request, rest), registry.handler(request, rest)]
        settings, agent = (json.loads(response.body) for response in responses if isinstance(response, Response))
        config = {**settings["Config"], **agent["Config"]}
        return json_response({**agent, "Config": config, "DebugConfig": settings["DebugConfig"]})

    return Endpoint("GET", agent_self)
