"""Lists a server as an instance of its own application, as Spring Cloud's does with ``register-with-eureka``.

Gateways route to the server by that name, and its heartbeats count for self-preservation. Spring Cloud's server is the
client of one of its service URLs, which replicates to the others. This one uses its own leases, with the same result.

A server does not list itself if ``eureka.client.register-with-eureka`` is false, or if it has no service URL and its
port is not 8761. In place of a compose file's image, it lists itself only if a setting asks for that.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

from quorate.common.address import join_host_port
from quorate.common.environment import Environment, Timer
from quorate.common.time_units import SECOND
from quorate.servers.eureka.instance_info import DATA_CENTER_CLASS, app_name
from quorate.servers.eureka.operations import OK
from quorate.servers.eureka.peers import Peers
from quorate.servers.eureka.timings import BATCH_DELAY, DEREGISTRATION_TIMEOUT

_UNNAMED: Final = "unknown"
_HTTPS_PORT: Final = 443


class OwnInstance(NamedTuple):
    """The properties of the server's own instance. An empty string stands for Spring Cloud's default."""

    name: str
    """``spring.application.name``."""
    app: str
    id: str
    host_name: str
    address: str
    prefers_address: bool
    renewal_interval_s: int
    lease_duration_s: int

    def fields(self, address: str, port: int, context_path: str, *, secure: bool) -> dict[str, Any]:
        """Return the ``InstanceInfo`` of a server that clients can reach at the IP address ``address``."""
        listed_address = self.address or address
        host = listed_address if self.prefers_address else self.host_name or address
        url = f"{'https' if secure else 'http'}://{join_host_port(host, port)}"
        return {
            "instanceId": self.id or ":".join(filter(None, (address, self.name, str(port)))),
            "app": app_name(self.app or self.name or _UNNAMED),
            "hostName": host,
            "ipAddr": listed_address,
            "port": {"$": port, "@enabled": "true"},
            "securePort": {"$": port if secure else _HTTPS_PORT, "@enabled": str(secure).lower()},
            "dataCenterInfo": {"@class": DATA_CENTER_CLASS, "name": "MyOwn"},
            "leaseInfo": {"renewalIntervalInSecs": self.renewal_interval_s, "durationInSecs": self.lease_duration_s},
            "metadata": {"management.port": str(port)},
            "homePageUrl": f"{url}/",
            "statusPageUrl": f"{url}{context_path}/actuator/info",
            "healthCheckUrl": f"{url}{context_path}/actuator/health",
            "vipAddress": self.name or _UNNAMED,
            "secureVipAddress": self.name or _UNNAMED,
        }


class SelfRegistration:
    """Keeps the instance with these ``fields`` registered, from the first call of ``renew`` until ``stop``."""

    def __init__(self, env: Environment, peers: Peers, fields: dict[str, Any]) -> None:
        self._env = env
        self._peers = peers
        self._fields = {**fields, "lastDirtyTimestamp": env.wall_ms()}
        self._timer: Timer | None = None
        self.id = fields["app"], fields["instanceId"]

    def renew(self) -> None:
        """Send a heartbeat, or register if the instance is unknown or outdated. Repeat that at each interval."""
        fields, operations = self._fields, self._peers.operations
        if self._timer is not None:
            self._timer.cancel()
        interval = fields["leaseInfo"]["renewalIntervalInSecs"] * SECOND
        self._timer = self._env.call_at(self._env.now() + interval, self.renew)
        if operations.renew(self.id, fields["lastDirtyTimestamp"], replicated=False) != OK:
            operations.register(fields["app"], fields, replicated=False)

    def stop(self, stopped: Callable[[], None]) -> None:
        """Deregister, and call ``stopped`` once the reachable peers know. Self-preservation might keep it forever."""
        if self._timer is not None:
            self._timer.cancel()
        self._peers.operations.cancel(self.id, replicated=False)
        self._wait_for_peers(self._env.now() + DEREGISTRATION_TIMEOUT, stopped)

    def _wait_for_peers(self, deadline: int, stopped: Callable[[], None]) -> None:
        now = self._env.now()
        if self._peers.replicating and now < deadline:
            self._env.call_at(now + BATCH_DELAY, partial(self._wait_for_peers, deadline, stopped))
        else:
            stopped()
