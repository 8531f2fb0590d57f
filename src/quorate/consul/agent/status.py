"""``/v1/status`` and ``/v1/agent/self``, which both the key-value store and the registry serve."""

from typing import Any, Protocol

from quorate.consul.http.responses import json_response
from quorate.consul.http.router import Endpoint
from quorate.net.http.message import Request

AGENT_SELF = "/v1/agent/self"


class ClusterStatus(Protocol):
    """The status of the cluster behind the API."""

    def leader(self) -> str:
        """Return the leader's address, or an empty string if there is no leader."""

    def peers(self) -> list[str]:
        """Return the addresses of the members."""

    def describe_agent(self, request: Request) -> dict[str, Any]:
        """Return the body of ``/v1/agent/self``. Raises HttpError if the client may not read the agent."""


def status_endpoints(status: ClusterStatus) -> dict[str, Endpoint]:
    """Return the status endpoints by path."""
    return {
        "/v1/status/leader": Endpoint("GET", lambda request, rest: json_response(status.leader()), public=True),
        "/v1/status/peers": Endpoint("GET", lambda request, rest: json_response(status.peers()), public=True),
        AGENT_SELF: Endpoint("GET", lambda request, rest: json_response(status.describe_agent(request))),
    }
