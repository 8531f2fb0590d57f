"""One registry node, through Consul's API, its DNS interface and Eureka's API."""

import base64
import http.client
import json
import socket
import time
import uuid
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import dns.message
import dns.query
from tests.support.processes import wait_until
from tests.support.registry_nodes import PROMPT_EVICTION, RegistryNodes

from benchmarks.growth.measurement import TIMEOUT_S
from benchmarks.growth.service import STRIDE, Data, Service
from benchmarks.registry.sections import AGENT_REGISTRATION, CONSUL_API, EUREKA_API

_CLIENTS = 8
_GROUP = 100
_OPERATIONS = 50
"""The number of writes in one transaction."""
_POLL_S = 0.05
_SETTINGS = {"limits": {"http_max_conns_per_client": 100_000}, **PROMPT_EVICTION}
_HEADERS = {"Content-Type": "application/json", "Accept": "application/json", "Accept-Encoding": "gzip"}
_SESSION = ("PUT", "/v1/session/create", '{"TTL":"3600s"}')
_REQUESTS = (
    ("PUT", "/v1/kv/new", "value"),
    ("GET", "/v1/kv/own/1", ""),
    ("GET", "/v1/kv/own/?recurse", ""),
    ("GET", "/v1/kv/?keys&separator=/", ""),
    ("PUT", "/v1/txn", '[{"KV":{"Verb":"get-tree","Key":"own/"}},{"KV":{"Verb":"delete","Key":"new"}}]'),
    ("DELETE", "/v1/kv/new?recurse", ""),
    (*CONSUL_API.register[:2], CONSUL_API.register[2].replace("{s}", "-new")),
    ("GET", "/v1/catalog/node/n-new", ""),
    ("GET", "/v1/health/node/n-new", ""),
    ("PUT", "/v1/catalog/deregister", '{"Node":"n-new"}'),
    (*AGENT_REGISTRATION[:2], AGENT_REGISTRATION[2].replace("h{n}", "new").replace("h{s}", "new")),
    ("PUT", "/v1/agent/check/warn/service:new", ""),
    ("GET", "/v1/agent/health/service/name/web", ""),
    ("PUT", "/v1/agent/service/deregister/new", ""),
    ("GET", "/v1/agent/services", ""),
    ("GET", "/v1/agent/metrics", ""),
    ("GET", "/v1/catalog/services", ""),
    ("GET", "/v1/catalog/nodes", ""),
    ("GET", "/v1/catalog/service/web", ""),
    ("GET", "/v1/health/service/web?passing", ""),
    ("GET", "/v1/health/checks/web", ""),
    ("GET", "/v1/health/state/critical", ""),
    ("GET", "/v1/health/state/any", ""),
    ("GET", "/v1/session/node/n-written", ""),
    ("POST", "/eureka/apps/NEW", EUREKA_API.register[2].replace("{n}", "-new").replace("S{s}", "NEW")),
    ("PUT", "/eureka/apps/NEW/i-new?status=UP", ""),
    ("PUT", "/eureka/apps/NEW/i-new/status?value=DOWN", ""),
    ("GET", "/eureka/apps/NEW", ""),
    ("GET", "/eureka/instances/i-new", ""),
    ("GET", "/eureka/vips/web", ""),
    ("GET", "/eureka/apps/delta", ""),
    ("GET", "/eureka/apps", ""),
    ("DELETE", "/eureka/apps/NEW/i-new", ""),
)


class Registry(Service):
    def start(self, folder: Path, acls: bool = False, prefix: Sequence[str] = ()) -> None:
        self._token = str(uuid.uuid4()) if acls else ""
        (self._node,) = RegistryNodes(folder, settings=_SETTINGS, token=self._token, prefixes=[[*prefix]]).nodes
        self.launch(self._node.process)
        self._node.process.wait_for_catalog()
        self._connection = self.enter_context(closing(self._connect()))
        for request in (("PUT", "/v1/kv/own/{n}", "value"), CONSUL_API.web):
            self.send_all(request, range(5))

    def _connect(self) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(self._node.address, timeout=TIMEOUT_S)

    def send(self, request: Sequence[str], number: int = 0, via: http.client.HTTPConnection | None = None) -> bytes:
        """Send a method, a target and a body. In them, ``{n}`` stands for the number, and ``{s}`` for its hundreds."""
        method, target, body = (
            one.replace("{n}", str(number)).replace("{s}", str(number // _GROUP)) for one in request
        )
        connection = via or self._connection
        connection.request(method, target, body.encode() or None, {**_HEADERS, "X-Consul-Token": self._token})
        response = connection.getresponse()
        content = response.read()
        if response.status >= 300:
            raise RuntimeError(f"{method} {target}: status {response.status}, expected 2xx: {content[:200]!r}")
        return content

    def send_all(self, request: Sequence[str], numbers: Iterable[int] | None = None) -> None:
        """Send the request for each number, by default ``size`` times."""
        remaining = iter(range(self.size) if numbers is None else numbers)

        def client(_: int) -> None:
            with closing(self._connect()) as connection:
                for number in remaining:
                    self.send(request, number, connection)

        with ThreadPoolExecutor(_CLIENTS) as pool:
            list(pool.map(client, range(_CLIENTS)))

    def write(self) -> None:
        number = next(self.numbers)
        self.send(("PUT", "/v1/kv/written/{n}", "value"), number)
        method, target, body = CONSUL_API.register
        self.send((method, target, body.replace("{n}", "").replace("{s}", "-written").replace(":80", ":1{n}")), number)

    def requests(self, number: int) -> None:
        for request in _REQUESTS:
            self.cost(f"`{request[0]} {request[1]}`", self.send, request)
        agent = self._node.process
        session = self.cost("create a session", agent.put, "/v1/session/create", {"TTL": "600s"})["ID"]
        self.cost("acquire a lock", self.send, ("PUT", f"/v1/kv/lock{number}?acquire={session}", ""))
        self.cost("renew a session", self.send, ("PUT", f"/v1/session/renew/{session}", ""))
        self.cost("destroy a session", self.send, ("PUT", f"/v1/session/destroy/{session}", ""))
        for name, kind in (
            ("web.service.consul", "SRV"),
            ("n-written.node.consul", "A"),
            ("9.9.9.9.in-addr.arpa", "PTR"),
        ):
            query = dns.message.make_query(name, kind)
            self.cost(f"DNS {kind}", dns.query.udp, query, agent.host, TIMEOUT_S, agent.ports["dns"])
        if self._token:
            token = self.cost("create a token", agent.put, "/v1/acl/token", {"Policies": [{"Name": "p0"}]})
            self.cost("use a new token", agent.request, "GET", "/v1/kv/own/1", token=token["SecretID"])
            self.cost("read a policy", agent.get, "/v1/acl/policy/name/p0")
            self.cost("delete a token", self.send, ("DELETE", f"/v1/acl/token/{token['AccessorID']}", ""))

    def _transact(self, verb: str, distinct: int) -> None:
        """Write ``size`` times, to ``distinct`` keys."""
        value = base64.b64encode(bytes(100)).decode()
        for start in range(0, self.size, _OPERATIONS):
            numbers = range(start, start + _OPERATIONS)
            fields = [{"Key": f"k/{number * STRIDE % distinct}", "Value": value, "Flags": start} for number in numbers]
            self.send(("PUT", "/v1/txn", json.dumps([{"KV": {"Verb": verb, **one}} for one in fields])))

    def keys(self) -> None:
        self._transact("set", self.size)

    def history(self) -> None:
        self._transact("set", _OPERATIONS)

    def deleted_keys(self) -> None:
        self.keys()
        self._transact("delete", self.size)

    def value_bytes(self) -> None:
        for number in range(self.size // 200):
            self.send(("PUT", "/v1/kv/large", f"{number:200000}"))

    def blocking_queries(self) -> None:
        """Wait for changes of missing keys, prefixes and services."""
        agent = self._node.process
        targets = ("/v1/kv/k/{}?", "/v1/kv/k/{}/?recurse&", "/v1/health/service/s{}?")
        for number in range(self.size):
            target = targets[number % len(targets)].format(number)
            index = agent.request("GET", target).headers["X-Consul-Index"]
            connection = self.enter_context(socket.create_connection((agent.host, agent.ports["http"])))
            connection.sendall(f"GET {target}index={index}&wait=10m HTTP/1.1\r\nHost: {agent.http}\r\n\r\n".encode())

    def tokens(self) -> None:
        self.send_all(("PUT", "/v1/acl/policy", json.dumps({"Name": "p{n}", "Rules": 'key_prefix "" {policy="read"}'})))
        self.send_all(("PUT", "/v1/acl/token", '{"Policies":[{"Name":"p{n}"}]}'))

    def _wait_for_services(self, count: int) -> None:
        def listed() -> bool:
            time.sleep(_POLL_S)
            try:
                names: dict[str, Any] = self._node.request("GET", "/v1/catalog/services")
            except OSError:
                return False
            return sum(name[1:].isdigit() for name in names) == count

        wait_until(listed, TIMEOUT_S, f"the catalog has {count} of the services")

    def events(self) -> None:
        with self.measurement.restarting(self._node.process):
            self._wait_for_services(self.size // _GROUP)
        with self.measurement.phase("deregistering all hosts"):
            self.send_all(("PUT", "/v1/catalog/deregister", '{"Node":"n{s}"}'), range(0, self.size, _GROUP))
            self._wait_for_services(0)
        method, target, body = EUREKA_API.register
        with self.measurement.phase("Eureka leases begin and expire"):
            self.send_all((method, target, body.replace('"durationInSecs":600', '"durationInSecs":3')))
            self._wait_for_services(0)


def _repeated(request: Sequence[str], group: str = "{s}") -> Any:
    """Return a function that fills a registry with a request. With ``group="{n}"``, each item is a group of its own."""
    return lambda registry: registry.send_all([text.replace("{s}", group) for text in request])


DATA = {
    "instances": Data(10_000, _repeated(CONSUL_API.register), Registry.events),
    "services and nodes": Data(3_000, _repeated(CONSUL_API.register, "{n}")),
    "checks of the agent": Data(1_000, _repeated(AGENT_REGISTRATION)),
    "Eureka instances": Data(10_000, _repeated(EUREKA_API.register)),
    "keys": Data(100_000, Registry.keys),
    "overwrites": Data(100_000, Registry.history),
    "deleted keys": Data(50_000, Registry.deleted_keys),
    "kB written to one key": Data(300_000, Registry.value_bytes),
    "sessions": Data(5_000, _repeated(_SESSION)),
    "blocking queries": Data(3_000, Registry.blocking_queries),
    "tokens and policies": Data(3_000, Registry.tokens, options={"acls": True}),
}
