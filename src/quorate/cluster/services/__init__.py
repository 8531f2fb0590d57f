"""The service table: all that ``quorate up``, its data folder, its supervisor and ``quorate status`` know of a service.

A service that is added here is started, watched, shown and asked after like the others. Each row has a module of its own. It loads nothing of a server,
for the time that a platform needs to start counts.
"""

from quorate.cluster.services import kafka, kv, redis, sentinel, zookeeper
from quorate.cluster.services.table import HOST, MemberLayout, Service, StatusProbe

SERVICES: dict[str, Service] = {
    row.name: row for row in (zookeeper.SERVICE, kv.SERVICE, sentinel.SERVICE, redis.SERVICE, kafka.SERVICE)
}
"""By name, in the order in which they are started and shown."""

__all__ = ["HOST", "SERVICES", "MemberLayout", "Service", "StatusProbe"]
