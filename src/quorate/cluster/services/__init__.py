"""The service table: everything that ``quorate up`` and ``quorate status`` need to know about each service.

A service that is added here is started, supervised and probed like the others. Each one has its own module, which
imports no server code, so that a cluster starts quickly.

A member reports its role through systemd's sd_notify protocol, and only while its own health report shows no problem.
The supervisor therefore needs no probes or credentials, and the same members work in units with ``Type=notify``. A
ZooKeeper member announces its mode regardless of its health. Redis servers report nothing, so they are polled.
tests/tools/integration/cli/greeter.py is a small example of a service.
"""

from quorate.cluster.services import consul, eureka, http, kafka, kv, mysql, postgres, redis, sentinel, zookeeper
from quorate.cluster.services.table import HOST, ClusterOptions, MemberLayout, Service, StatusProbe

SERVICES: dict[str, Service] = {
    module.SERVICE.name: module.SERVICE
    for module in (zookeeper, kv, consul, sentinel, redis, kafka, postgres, mysql, eureka, http)
}
"""The services by name, in the order in which they are started and shown."""
ALIASES = {"registry": "consul", "eureka": "consul", "mariadb": "mysql"}
"""The other names of services."""

__all__ = [
    "ALIASES",
    "HOST",
    "SERVICES",
    "ClusterOptions",
    "MemberLayout",
    "Service",
    "StatusProbe",
    "default_services",
]


def default_services() -> list[str]:
    """Return the names of the services that ``quorate up`` starts by default."""
    return [name for name, service in SERVICES.items() if not service.optional]
