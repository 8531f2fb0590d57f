"""The key-value store and the registry of a cluster for tests, over Consul's API, which both have."""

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
_AT_ONCE: Final = 32
"""Deregistrations under way, so that they share the ensemble's syncs."""


class _Consul(Service):
    name = "kv"

    @property
    def consul(self) -> str:
        """Consul's API: ``host:port,host:port,…``, any of which will do."""
        return ",".join(f"127.0.0.1:{member.ports['http']}" for member in self.members)

    def advance(self, seconds: float) -> None:
        """End the store's leases and Consul's sessions that were last renewed so long ago, or whose time to live is shorter. The registry's TTL checks, too: it turns them critical as soon as
        its members have asked each other."""
        super().advance(seconds)
        # what has ended comes before this in the log
        self._request("DELETE", "/v1/kv/quorate/advance")

    def _request(self, method: str, path: str, body: Any = None, port: int = 0) -> Any:
        """At ``port``, or at the leader, which needs nobody else to answer. Raises ClusterError."""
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
    """``hosts`` are for ``quorate.kv.client``."""

    def reset(self) -> None:
        """Remove all keys and Consul's sessions."""
        for session in self._request("GET", "/v1/session/list"):
            self._request("PUT", f"/v1/session/destroy/{session['ID']}")
        self._request("DELETE", "/v1/kv/?recurse=true")


class Registry(_Consul):
    """``consul`` is its address for Consul's clients. Curator's find it in the ensemble."""

    needs = ("zookeeper",)

    @property
    def eureka(self) -> Sequence[str]:
        """Service URLs for Eureka's clients."""
        return [f"http://127.0.0.1:{member.ports['http']}/eureka/" for member in self.members]

    def reset(self) -> None:
        """Deregister all instances."""
        # the members list themselves, and cannot be deregistered: each attempt would wait for the ensemble
        own = {("consul", "quorate", f"consul-node-{number}") for number in range(1, len(self.members) + 1)}
        # instances of Eureka's in several services may share an id, and one request removes one of them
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

        with ThreadPoolExecutor(_AT_ONCE) as threads:
            list(threads.map(remove, instances))
