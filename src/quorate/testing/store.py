"""The key-value store and the registry of a test cluster. Both are managed through Consul's API."""

import json
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection, HTTPSConnection
from typing import Any, Final
from urllib.parse import quote

from quorate.cluster.control_client import ClusterError
from quorate.common.address import split_host_port
from quorate.common.time_units import SECOND
from quorate.kv.client.aio import Client
from quorate.testing.blocking_client import TIMEOUT
from quorate.testing.faults import RequestFaults
from quorate.testing.members import HostsService

_CONCURRENCY: Final = 32
"""The number of concurrent deregistrations, which share log entries."""


class _Consul(HostsService):
    name = "kv"

    @property
    def _host(self) -> str:
        return split_host_port(self.addresses[0])[0]

    @property
    def consul(self) -> str:
        """The addresses of Consul's API, as ``host:port,host:port,…``. A client may use any of them."""
        return ",".join(f"{self._host}:{member.ports['http']}" for member in self.members)

    @property
    def faults(self) -> RequestFaults:
        """The faults for single HTTP requests, to the APIs of Consul and Eureka."""
        return RequestFaults(self._control, "consul")

    @property
    def store_faults(self) -> RequestFaults:
        """The faults for single requests of ``quorate.kv.client``."""
        return RequestFaults(self._control, "kv")

    @property
    def token(self) -> str | None:
        """The management token, or None without ACLs."""
        return self._credentials.get("token")

    @property
    def _scheme(self) -> str:
        return "https" if self.ca_file else "http"

    def _single_port(self) -> int:
        """Return the HTTP port for a client that takes only one address: that of a running follower, if any."""
        leading = self._leading()
        return min(self.members, key=lambda member: (not member.pid, member in leading)).ports["http"]

    def py_consul_config(self) -> dict[str, Any]:
        """Return the arguments for py-consul: ``Consul(**kv.py_consul_config())``.

        py-consul takes only one address. It gets that of a follower, so that a test can kill the leader.
        """
        return {
            "host": self._host,
            "port": self._single_port(),
            "token": self.token,
            "scheme": self._scheme,
            "verify": self.ca_file or True,
            "cert": self.certificate_file and (self.certificate_file, self.key_file),
        }

    def env(self) -> dict[str, str]:
        """Return the variables that Consul's command and clients read: ``CONSUL_HTTP_ADDR`` and those that apply.

        That variable names one member. ``CONSUL_HOSTS`` and ``KV_HOSTS`` have the values of ``consul`` and ``hosts``.
        """
        values = {
            "KV_HOSTS": self.hosts,
            "CONSUL_HOSTS": self.consul,
            "CONSUL_HTTP_ADDR": f"{self._scheme}://{self._host}:{self._single_port()}",
            "CONSUL_HTTP_TOKEN": self.token,
            "CONSUL_CACERT": self.ca_file,
            "CONSUL_CLIENT_CERT": self.certificate_file,
            "CONSUL_CLIENT_KEY": self.key_file,
        }
        return {name: value for name, value in values.items() if value}

    def advance(self, seconds: float) -> None:
        """Advance the clock, expiring the store's leases and Consul's sessions whose TTL has passed.

        The registry's TTL checks turn critical too.
        """
        super().advance(seconds)
        # This write is ordered after the expiries in the log.
        self._request("DELETE", "/v1/kv/quorate/advance")

    def _request(self, method: str, path: str, body: Any = None, port: int = 0) -> Any:
        """Send a request to ``port``, or to the leader, which need not forward it. Raises ClusterError."""
        port, context = port or self.leader.ports["http"], self.ssl_context()
        connection = (
            HTTPSConnection(self._host, port, timeout=TIMEOUT / SECOND, context=context)
            if context
            else HTTPConnection(self._host, port, timeout=TIMEOUT / SECOND)
        )
        headers = {"X-Consul-Token": self.token} if self.token else {}
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read().decode()
        finally:
            connection.close()
        if response.status != 200:
            raise ClusterError(f"{method} {path}: {response.status} {text}")
        return json.loads(text) if text else None


class KvService(_Consul):
    """The key-value store. ``hosts`` are the addresses for ``quorate.kv.client``."""

    def reset(self) -> None:
        """Delete all keys and Consul sessions."""
        # The keys go first, because the end of a session would start the lock delay of those that it holds.
        self._request("DELETE", "/v1/kv/?recurse=true")
        for session in self._request("GET", "/v1/session/list"):
            self._request("PUT", f"/v1/session/destroy/{session['ID']}")

    def _remains(self) -> object:
        async def status(address: str) -> dict[str, Any]:
            async with Client(address, timeout=TIMEOUT / SECOND, tls=self.ssl_context()) as client:
                return await client.status()

        found = self._client.run(status(self.leader.address))
        return [found[name] for name in ("keys", "leases", "delays", "intents", "watches")]


class RegistryService(_Consul):
    """The service registry. Consul clients connect to ``consul``, and Curator clients to the ZooKeeper ensemble."""

    needs = ("zookeeper",)

    @property
    def eureka(self) -> Sequence[str]:
        """The service URLs for Eureka clients. With ACLs, they contain the token."""
        login = f"admin:{quote(self.token, safe='')}@" if self.token else ""
        ports = [member.ports.get("eureka") or member.ports["http"] for member in self.members]
        return [f"{self._scheme}://{login}{self._host}:{port}/eureka/" for port in ports]

    def env(self) -> dict[str, str]:
        """Return Consul's variables, and ``EUREKA_CLIENT_SERVICEURL_DEFAULTZONE`` for Spring Cloud."""
        return {**super().env(), "EUREKA_CLIENT_SERVICEURL_DEFAULTZONE": ",".join(self.eureka)}

    def _remains(self) -> object:
        paths = ["query", "event/list", *(["acl/tokens", "acl/policies"] if self.token else [])]
        # The members register themselves in the background.
        nodes = {node["Node"] for node in self._request("GET", "/v1/catalog/nodes?consistent")} - self._member_nodes()
        checks = {check["CheckID"] for check in self._request("GET", "/v1/health/state/any")} - {"serfHealth"}
        return nodes, checks, [self._request("GET", f"/v1/{path}") for path in paths]

    def _member_nodes(self) -> set[str]:
        return {f"node-{number}" for number in range(1, len(self.members) + 1)}

    def reset(self) -> None:
        """Deregister all instances, and the nodes on which clients have registered them."""
        # The members list themselves and cannot be deregistered.
        members = self._member_nodes()
        own = {("consul", node, "consul") for node in members}
        # Eureka instances in different services may share an ID, and each request removes only one of them.
        instances = Counter(
            (found["Node"], found["ServiceID"])
            for service in self._request("GET", "/v1/catalog/services")
            for found in self._request("GET", f"/v1/catalog/service/{quote(service)}")
            if (service, found["Node"], found["ServiceID"]) not in own
        )
        port = self.leader.ports["http"] if instances else 0

        def remove(instance: tuple[str, str]) -> None:
            for _ in range(instances[instance]):
                self._request("PUT", "/v1/catalog/deregister", {"Node": instance[0], "ServiceID": instance[1]}, port)

        with ThreadPoolExecutor(_CONCURRENCY) as threads:
            list(threads.map(remove, instances))
        # A client's node disappears with its last instance, unless it has checks of its own.
        for node in {node["Node"] for node in self._request("GET", "/v1/catalog/nodes", port=port)} - members:
            self._request("PUT", "/v1/catalog/deregister", {"Node": node}, port)
