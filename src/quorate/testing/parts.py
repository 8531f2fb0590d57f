"""The services of a running cluster, for ``Cluster`` and ``quorate fault``."""

from typing import Final, TypeVar

from quorate.cluster.control_client import ClusterError, ControlClient
from quorate.testing.blocking_client import BlockingClient
from quorate.testing.kafka import Kafka
from quorate.testing.members import Service
from quorate.testing.redis import Redis, Sentinel
from quorate.testing.store import Kv, Registry
from quorate.testing.zookeeper import ZooKeeper

Part = TypeVar("Part", bound=Service)

SERVICE_TYPES: Final[dict[str, type[Service]]] = {
    "registry": Registry,
    "kv": Kv,
    "zookeeper": ZooKeeper,
    "sentinel": Sentinel,
    "redis": Redis,
    "kafka": Kafka,
}
"""The class of each service, in the order of resetting. The registry comes first, because it writes to ZooKeeper."""


class ServiceSet:
    """The services of the cluster in ``data_dir``. Raises UsageError if no ``quorate up`` is running there."""

    def __init__(self, data_dir: str) -> None:
        self.control = ControlClient(data_dir)
        self._services = list(dict.fromkeys(row["name"].partition("/")[0] for row in self.control.request("members")))
        self._client = BlockingClient()
        self._made: dict[type[Service], Service] = {}

    def _missing(self, kind: type[Service]) -> list[str]:
        return [name for name in (kind.name, *kind.needs) if name not in self._services]

    def get(self, kind: type[Part]) -> Part:
        """Return the service of this type. Raises ClusterError if the cluster does not run it."""
        if missing := self._missing(kind):
            raise ClusterError(f"this cluster has no {missing[0]}; it has {', '.join(self._services)}")
        part = self._made.get(kind)
        if part is None:
            part = self._made[kind] = kind(self.control, self._client, kind.name)
        assert isinstance(part, kind)
        return part

    def reset(self, name: str | None = None) -> None:
        """Delete the data of the service ``name``, or of all running services.

        Raises:
            ClusterError: The reset failed, or the cluster was started without ``--faults``.
        """
        self.control.request("may_reset")
        for kind in (
            [SERVICE_TYPES[name]] if name else [kind for kind in SERVICE_TYPES.values() if not self._missing(kind)]
        ):
            self.get(kind).reset()

    def close(self) -> None:
        """Close the control connection and the client. The cluster keeps running."""
        self.control.close()
        self._client.close()
