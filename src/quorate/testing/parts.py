"""The services of a running platform as tests see them, for ``Cluster`` and for ``quorate fault``."""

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
"""One for each row of the service table, and the registry. They are emptied in this order: the registry writes to the ensemble."""


class ServiceSet:
    """Raises UsageError if no ``quorate up`` runs with that data folder."""

    def __init__(self, data_dir: str) -> None:
        self.control = ControlClient(data_dir)
        self._services = list(dict.fromkeys(row["name"].partition("/")[0] for row in self.control.request("members")))
        self._client = BlockingClient()
        self._made: dict[type[Service], Service] = {}

    def _missing(self, kind: type[Service]) -> list[str]:
        return [name for name in (kind.name, *kind.needs) if name not in self._services]

    def get(self, kind: type[Part]) -> Part:
        """Raises ClusterError if the platform does not run it."""
        if missing := self._missing(kind):
            raise ClusterError(f"this cluster has no {missing[0]}; it has {', '.join(self._services)}")
        part = self._made.get(kind)
        if part is None:
            part = self._made[kind] = kind(self.control, self._client, kind.name)
        assert isinstance(part, kind)
        return part

    def reset(self, name: str | None = None) -> None:
        """Empty one of ``SERVICE_TYPES``, or all that run. Raises ClusterError, also if the platform was started without ``--faults``."""
        self.control.request("may_reset")
        for kind in (
            [SERVICE_TYPES[name]] if name else [kind for kind in SERVICE_TYPES.values() if not self._missing(kind)]
        ):
            self.get(kind).reset()

    def close(self) -> None:
        self.control.close()
        self._client.close()
