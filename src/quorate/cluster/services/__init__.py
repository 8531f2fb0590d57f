"""The service table: everything that ``quorate up`` and ``quorate status`` need to know about each service.

A service that is added here is started, supervised and probed like the others. Each one has its own module, which
imports no server code, so that a cluster starts quickly.
"""

from quorate.cluster.services import kafka, kv, redis, sentinel, zookeeper
from quorate.cluster.services.table import HOST, ClusterOptions, MemberLayout, Service, StatusProbe

SERVICES: dict[str, Service] = {
    row.name: row for row in (zookeeper.SERVICE, kv.SERVICE, sentinel.SERVICE, redis.SERVICE, kafka.SERVICE)
}
"""The services by name, in the order in which they are started and shown."""
ALIASES = {"registry": "kv", "consul": "kv", "eureka": "kv"}
"""The other names of services. The store's members also run the registry, which keeps its data in ZooKeeper."""

__all__ = ["ALIASES", "HOST", "SERVICES", "ClusterOptions", "MemberLayout", "Service", "StatusProbe"]
