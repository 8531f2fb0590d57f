"""The Consul servers of a test cluster, which also serve Eureka's API, and the Eureka servers of a compose file."""

import json
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from http.client import HTTPConnection, HTTPSConnection
from typing import Any, Final
from urllib.parse import quote

from quorate.cluster import messages
from quorate.cluster.control_client import ClusterError
from quorate.cluster.services import eureka
from quorate.common.address import split_host_port
from quorate.common.time_units import SECOND
from quorate.faults import HELPER
from quorate.testing.blocking_client import TIMEOUT
from quorate.testing.members import HostsService, Service, wait_for

_CONCURRENCY: Final = 32
"""The number of concurrent deregistrations, which share log entries."""
_AS_EUREKA_PEER: Final = {"Accept": "application/json", "x-netflix-discovery-replication": "true"}
"""With these headers, a server lists only the instances of Eureka's clients, and not from its cache."""


class RegistryService(HostsService):
    """Consul's server agents. Consul clients connect to ``consul``, and Curator clients to the ZooKeeper ensemble.

    ``faults`` applies to the APIs of Consul and Eureka.

    As in Consul, services and sessions belong to the agent that created them. Eight seconds after a test kills that
    agent, its services become unhealthy and its sessions end.
    """

    name = "consul"

    @property
    def consul(self) -> str:
        """The addresses of Consul's API, as ``host:port,host:port,…``. ``/v1/agent`` is local to each of them."""
        return self.hosts

    @property
    def eureka(self) -> Sequence[str]:
        """The service URLs for Eureka clients. With ACLs, they contain the token."""
        login = f"admin:{quote(self.token, safe='')}@" if self.token else ""
        rows = [row for row in self._control.members(self.name) if row.address]
        return [f"{self._scheme}://{login}{row.endpoints.get('eureka', row.address)}/eureka/" for row in rows]

    @property
    def token(self) -> str | None:
        """The management token, or None without ACLs."""
        return self._credentials.get("token")

    @property
    def _scheme(self) -> str:
        return "https" if self.ca_file else "http"

    def _single_address(self) -> str:
        """Return one address, preferably of a running follower, for clients that accept only one."""
        leading = self._leading()
        reachable = [member for member in self.members if member.address]
        return min(reachable, key=lambda member: (not member.pid, member in leading)).address

    def py_consul_config(self) -> dict[str, Any]:
        """Return the arguments for py-consul: ``Consul(**registry.py_consul_config())``.

        py-consul takes only one address. This method chooses a follower's address, so that a test can kill the leader.
        """
        host, port = split_host_port(self._single_address())
        return {
            "host": host,
            "port": port,
            "token": self.token,
            "scheme": self._scheme,
            "verify": self.ca_file or True,
            "cert": self.certificate_file and (self.certificate_file, self.key_file),
        }

    def env(self) -> dict[str, str]:
        """Return the environment variables for Consul's command line and clients.

        ``CONSUL_HTTP_ADDR`` contains the address of one member, and ``CONSUL_HOSTS`` lists all of them.
        ``EUREKA_CLIENT_SERVICEURL_DEFAULTZONE`` is for Spring Cloud. The token and the TLS files are included if the
        cluster uses them.
        """
        values = {
            "CONSUL_HOSTS": self.consul,
            "CONSUL_HTTP_ADDR": f"{self._scheme}://{self._single_address()}",
            "CONSUL_HTTP_TOKEN": self.token,
            "CONSUL_CACERT": self.ca_file,
            "CONSUL_CLIENT_CERT": self.certificate_file,
            "CONSUL_CLIENT_KEY": self.key_file,
            "EUREKA_CLIENT_SERVICEURL_DEFAULTZONE": ",".join(self.eureka),
        }
        return {name: value for name, value in values.items() if value}

    def advance(self, seconds: float) -> None:
        """Advance the clock, expiring the sessions and TTL checks whose time has passed.

        As in Eureka, *self-preservation* keeps Eureka's leases while too few heartbeats arrive, and none arrive in the
        skipped time. Turn ``eureka.self_preservation`` off to let the leases expire.
        """
        super().advance(seconds)
        # Wait for the expirations by making a write, which follows them in the log and is applied after them.
        self._request(self.leader.address or self._single_address(), "DELETE", "/v1/kv/quorate/advance")
        for row in self._control.members():
            if row.address in self.addresses and row.serves and not row.lost:
                wait_for(partial(self._is_synced, row.address), f"{row.name} did not update the catalog")

    def _is_synced(self, address: str) -> bool:
        """Return whether the catalog shows the checks of an agent with their current status."""
        node = self._request(address, "GET", "/v1/agent/self")["Config"]["NodeName"]
        local = self._request(address, "GET", "/v1/agent/checks").values()
        listed = {one["CheckID"]: one["Status"] for one in self._request(address, "GET", f"/v1/health/node/{node}")}
        listed.pop("serfHealth", None)
        return listed == {one["CheckID"]: one["Status"] for one in local}

    def _request(self, address: str, method: str, path: str, body: Any = None, headers: Mapping[str, str] = {}) -> Any:
        """Send a request to the member with this address, and return its JSON. Raises ClusterError."""
        context = self.ssl_context()
        connection = (
            HTTPSConnection(address, timeout=TIMEOUT / SECOND, context=context)
            if context
            else HTTPConnection(address, timeout=TIMEOUT / SECOND)
        )
        headers = {"User-Agent": HELPER, **headers} | ({"X-Consul-Token": self.token} if self.token else {})
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read().decode()
        finally:
            connection.close()
        if response.status != 200:
            raise ClusterError(f"{method} {path}: {response.status} {text}")
        return json.loads(text) if text else None

    def reset(self) -> None:
        """Delete all keys and sessions, all instances and checks, and the nodes that clients have registered."""
        super().reset()
        leader = partial(self._request, self.leader.address or self._single_address())
        # Delete the keys first, because destroying a session would start the lock delay on the keys that it holds.
        leader("DELETE", "/v1/kv/?recurse=true")
        for session in leader("GET", "/v1/session/list"):
            leader("PUT", f"/v1/session/destroy/{session['ID']}")
        agents = [partial(self._request, member.address) for member in self.members if member.pid and member.address]
        with ThreadPoolExecutor(_CONCURRENCY) as threads:
            # Deregister at each agent first. Otherwise the agent would add its services and checks to the catalog
            # again.
            for agent in agents:
                for kind in ("service", "check"):
                    paths = [f"/v1/agent/{kind}/deregister/{quote(id_)}" for id_ in agent("GET", f"/v1/agent/{kind}s")]
                    list(threads.map(partial(agent, "PUT"), paths))
                _cancel_leases(agent)
            servers = {agent["Name"] for agent in leader("GET", "/v1/agent/members")}
            own = {("consul", node, "consul") for node in servers}
            instances = [
                {"Node": found["Node"], "ServiceID": found["ServiceID"]}
                for service in leader("GET", "/v1/catalog/services")
                for found in leader("GET", f"/v1/catalog/service/{quote(service)}")
                if (service, found["Node"], found["ServiceID"]) not in own
            ]
            list(threads.map(partial(leader, "PUT", "/v1/catalog/deregister"), instances))
        for node in {node["Node"] for node in leader("GET", "/v1/catalog/nodes")} - servers:
            leader("PUT", "/v1/catalog/deregister", {"Node": node})
        self._control.send(messages.ResetCaches())


class EurekaService(Service):
    """Eureka servers that run by themselves. They have no leader and no fault rules."""

    name = eureka.NAME

    def env(self) -> dict[str, str]:
        """Return ``EUREKA_CLIENT_SERVICEURL_DEFAULTZONE``. If the servers need a password, the URLs contain it."""
        urls = [self._service_set.credentials[address]["url"] for address in self.addresses]
        return {"EUREKA_CLIENT_SERVICEURL_DEFAULTZONE": ",".join(urls)}

    def reset(self) -> None:
        """Remove all instances."""
        # A server may get an instance from a peer that has not been reset yet. The second round removes those.
        for _ in range(2):
            self._control.send(messages.ResetCaches())


def _cancel_leases(agent: Callable[..., Any]) -> None:
    """Cancel the leases of one Eureka server. The catalog and the other servers may not have all of them yet."""
    for app in agent("GET", "/eureka/apps", headers=_AS_EUREKA_PEER)["applications"]["application"]:
        for instance in app["instance"]:
            names = (app["name"], instance.get("instanceId", instance["hostName"]))
            with suppress(ClusterError):  # The lease has just ended.
                agent("DELETE", "/".join(["/eureka/apps", *(quote(name, safe="") for name in names)]))
