"""The services of a running cluster, for ``Cluster``, ``quorate run`` and ``quorate fault``."""

from collections.abc import Mapping, Sequence
from typing import Final, TypeVar

from quorate.cluster import messages
from quorate.cluster.control_client import ClusterError, ControlClient
from quorate.testing.blocking_client import BlockingClient
from quorate.testing.consul import EurekaService, RegistryService
from quorate.testing.http import HttpService
from quorate.testing.kafka import KafkaService
from quorate.testing.members import Service
from quorate.testing.mysql import MySqlService
from quorate.testing.postgres import PostgresService
from quorate.testing.redis import RedisService, SentinelService
from quorate.testing.specs import Spec
from quorate.testing.store import KvService
from quorate.testing.zookeeper import ZooKeeperService

Part = TypeVar("Part", bound=Service)

SERVICE_TYPES: Final[dict[str, type[Service]]] = {
    "registry": RegistryService,
    EurekaService.name: EurekaService,
    "kv": KvService,
    "zookeeper": ZooKeeperService,
    "sentinel": SentinelService,
    "redis": RedisService,
    "kafka": KafkaService,
    "mysql": MySqlService,
    "postgres": PostgresService,  # PostgreSQL comes after MySQL, so its DATABASE_URL wins if both run.
    "http": HttpService,
}
"""The class of each service, in the order of resetting. The registry comes first, because it writes to ZooKeeper."""


class ServiceSet:
    """The services of the cluster in ``data_dir``. Raises UsageError if no ``quorate up`` is running there.

    ``specs`` are the specifications from which it was started, by service, if they are known.
    """

    def __init__(self, data_dir: str, specs: Mapping[str, Spec] | None = None) -> None:
        self.control = ControlClient(data_dir)
        self.client = BlockingClient()
        self.specs = specs or {}
        description = self.control.describe()
        self.credentials: Mapping[str, Mapping[str, str]] = description.credentials
        self.upstream: Mapping[str, Sequence[str]] = description.upstream
        """The addresses of the servers behind a proxy, by service. The one member of such a service is its proxy."""
        self.master_name: str = description.master_name
        self.names = list(dict.fromkeys(row.service for row in self.control.members()))
        self._made: dict[type[Service], Service] = {}

    def _missing(self, kind: type[Service]) -> list[str]:
        return [name for name in (kind.name, *kind.needs) if name not in self.names]

    def get(self, kind: type[Part]) -> Part:
        """Return the service of this type. Raises ClusterError if the cluster does not run it."""
        if missing := self._missing(kind):
            raise ClusterError(f"this cluster has no {missing[0]}; it has {', '.join(self.names)}")
        service = self._made.get(kind)
        if service is None:
            service = self._made[kind] = kind(self)
        assert isinstance(service, kind)
        return service

    def all(self) -> list[Service]:
        """Return all running services that clients can reach."""
        running = [self.get(kind) for kind in SERVICE_TYPES.values() if not self._missing(kind)]
        return [service for service in running if service.addresses]

    def reset(self, name: str | None = None) -> None:
        """Delete the data of the service ``name``, or of all running services that are not upstream.

        A service is *upstream* if Quorate only runs a proxy in front of its existing servers.

        Raises:
            QuorateError: The reset failed, the service is upstream, or the cluster was started without ``--faults``.
        """
        self.control.send(messages.MayReset(SERVICE_TYPES[name].name if name else ""))
        for service in [self.get(SERVICE_TYPES[name])] if name else self.all():
            if service.name not in self.upstream:
                service.reset()

    def close(self) -> None:
        """Close the control connection and the client. The cluster keeps running."""
        self.control.close()
        self.client.close()
