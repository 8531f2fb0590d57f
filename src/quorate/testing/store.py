"""The key-value store and the registry of a test cluster. Both are managed through Consul's API."""

import json
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from typing import Any, Final
from urllib.parse import quote

from quorate.cluster.control_client import ClusterError
from quorate.testing.members import Service

_TIMEOUT_S: Final = 20.0
_CONCURRENCY: Final = 32
"""The number of concurrent deregistrations, which share the ensemble's syncs."""


class _Consul(Service):
    name = "kv"

    @property
    def consul(self) -> str:
        """The addresses of Consul's API, as ``host:port,host:port,…``. A client may use any of them."""
        return ",".join(f"127.0.0.1:{member.ports['http']}" for member in self.members)

    def advance(self, seconds: float) -> None:
        """Advance the clock, expiring the store's leases and Consul's sessions whose TTL has passed.

        The registry's TTL checks turn critical too, as soon as its members have consulted each other.
        """
        super().advance(seconds)
        # This write is ordered after the expiries in the log.
        self._request("DELETE", "/v1/kv/quorate/advance")

    def _request(self, method: str, path: str, body: Any = None, port: int = 0) -> Any:
        """Send a request to ``port``, or to the leader, which need not forward it. Raises ClusterError."""
        connection = HTTPConnection("127.0.0.1", port or self.leader.ports["http"], timeout=_TIMEOUT_S)
        try:
            connection.request(method, path, None if body is None else json.dumps(body))
            response = connection.getresponse()
            text = response.read().decode()
        finally:
            connection.close()
        if response.status != 200:
            raise ClusterError(f"{method} {path}: {response.status} {text}")
        return json.loads(text) if text else None


class Kv(_Consul):
    """The key-value store. ``hosts`` are the addresses for ``quorate.kv.client``."""

    def reset(self) -> None:
        """Delete all keys and Consul sessions."""
        for session in self._request("GET", "/v1/session/list"):
            self._request("PUT", f"/v1/session/destroy/{session['ID']}")
        self._request("DELETE", "/v1/kv/?recurse=true")


class Registry(_Consul):
    """The service registry. Consul clients connect to ``consul``, and Curator clients to the ZooKeeper ensemble."""

    needs = ("zookeeper",)

    @property
    def eureka(self) -> Sequence[str]:
        """The service URLs for Eureka clients."""
        return [f"http://127.0.0.1:{member.ports['http']}/eureka/" for member in self.members]

    def reset(self) -> None:
        """Deregister all instances."""
        # The members list themselves and cannot be deregistered. Each attempt would wait for the ensemble.
        own = {("consul", "quorate", f"consul-node-{number}") for number in range(1, len(self.members) + 1)}
        # Eureka instances in different services may share an ID, and each request removes only one of them.
        instances = Counter(
            (found["Node"], found["ServiceID"])
            for service in self._request("GET", "/v1/catalog/services")
            for found in self._request("GET", f"/v1/catalog/service/{quote(service)}")
            if (service, found["Node"], found["ServiceID"]) not in own
        )
        port = self.leader.ports["http"] if instances else 0

        def remove(place: tuple[str, str]) -> None:
            for _ in range(instances[place]):
                self._request("PUT", "/v1/catalog/deregister", {"Node": place[0], "ServiceID": place[1]}, port)

        with ThreadPoolExecutor(_CONCURRENCY) as threads:
            list(threads.map(remove, instances))
