"""The nodes that stand for the addresses of Eureka's and Curator's instances, in virtual time."""

import json
from collections.abc import Callable
from typing import Any
from urllib.parse import parse_qsl

import pytest
from tests.support import virtual_agents

from lab.simulation.registry.eureka import start_server
from lab.simulation.registry.instances import register
from quorate.clients.zookeeper import requests
from quorate.common.net.backlog import Backlog
from quorate.common.net.http.message import Pending, Request, Response
from quorate.common.time_units import SECOND
from quorate.servers.consul.acl.resolver import ACLS_DISABLED
from quorate.servers.consul.catalog.backend import CatalogBackend
from quorate.servers.consul.endpoints.query.prepared_queries import QueryEndpoints
from quorate.servers.consul.endpoints.registry_routes import endpoints
from quorate.servers.consul.http.router import Router
from quorate.servers.eureka.instance_info import DATA_CENTER_CLASS
from quorate.servers.eureka.server import EurekaServer
from quorate.servers.eureka.settings import EurekaSettings
from quorate.servers.registry.curator import bridge
from quorate.servers.registry.state.hosts import host_of_node, node_name
from quorate.servers.registry.state.records import (
    CRITICAL,
    OUT_OF_SERVICE,
    PASSING,
    SERF_HEALTH,
    TCP,
    TTL,
    Check,
    Instance,
    Node,
)
from quorate.servers.zookeeper.protocol.acl import AclEntry, intern_acl
from quorate.servers.zookeeper.protocol.constants import ALL, READ

pytestmark = pytest.mark.slow

A, B, PROXY = "10.1.0.5", "10.1.0.6", "10.1.0.9"
NODE_A, NODE_B = "addr-10-1-0-5", "addr-10-1-0-6"
MEMBERS = ("s11", "s12", "s13")


class Cluster:
    """Three registry members with Consul's and Eureka's API, and the Curator bridge. A ``member`` is 0, 1 or 2."""

    def __init__(self) -> None:
        servers = virtual_agents.Cluster(bridge=True)
        assert servers.ensemble is not None
        self.world, self.znodes = servers.world, servers.ensemble.member.server.tree.nodes
        self.nodes = [servers.leader, *servers.others(servers.leader)]
        self.registries = [node.registry for node in self.nodes]
        self._routes: list[tuple[Router, EurekaServer]] = []
        for node in self.nodes:
            registry, env = node.registry, node.env
            backend = CatalogBackend(env, registry, Backlog(env))
            eureka = start_server(registry, [each.address for each in self.nodes], EurekaSettings())
            self._routes.append(
                (Router(endpoints(backend, QueryEndpoints(backend, ACLS_DISABLED)), barrier=registry.barrier), eureka)
            )
        self.advance = self.world.advance
        self.until(lambda: self.nodes[0].bridge._ensemble.current)
        self.advance(2)

    def until(self, condition: Callable[[], object]) -> None:
        self.world.until(condition, 300)

    def run(self, member: int, call: Callable[..., None], *arguments: object) -> None:
        self.nodes[member].run(lambda: call(*arguments))

    def create_znode(self, path: str, *arguments: Any) -> None:
        self.run(0, self.nodes[0].bridge._ensemble.client.send, requests.create(path, *arguments), lambda reply: None)
        self.until(lambda: path in self.znodes)

    def write(self, call: Callable[..., None], *arguments: object) -> None:
        """Call a write method of the first member's registry, and wait for it."""
        errors: list[str | None] = []
        self.run(0, call, *arguments, errors.append)
        self.until(lambda: errors)
        assert errors == [None]

    def start(
        self, host: str, method: str, target: str, body: object = None, member: int = 0, **headers: str
    ) -> list[Response]:
        """Send a request. The returned list gets the response."""
        path, _, query = target.partition("?")
        headers |= {"content-type": "application/json", "accept": "application/json"}
        data = b"" if body is None else json.dumps(body).encode()
        request = Request(method, path, parse_qsl(query, keep_blank_values=True), headers, data, (host, 1))
        responses: list[Response] = []

        def dispatch() -> None:
            consul, eureka = self._routes[member]
            found = consul(request) if path.startswith("/v1/") else eureka.route(request)
            found.attach(responses.append) if isinstance(found, Pending) else responses.append(found)

        self.run(member, dispatch)
        return responses

    def send(self, *arguments: Any, **options: Any) -> Response:
        responses = self.start(*arguments, **options)
        self.until(lambda: responses)
        return responses[0]

    def put(self, host: str, path: str, body: object = None, **options: Any) -> None:
        response = self.send(host, "PUT", f"/v1/{path}", body, **options)
        assert response.status == 200, response.body

    def get(self, path: str, host: str = A, member: int = 1) -> Any:
        self.advance(0.1)  # Eureka's servers and their bridges replicate asynchronously.
        return json.loads(self.send(host, "GET", path if path[0] == "/" else f"/v1/{path}", member=member).body)

    def add_web(self, host: str, **fields: object) -> None:
        """Register an instance of Consul's API on the node of the host's address."""
        service = {"Service": "web", "Port": 80, **fields}
        self.put(host, "catalog/register", {"Node": node_name(host), "Address": host, "Service": service})

    def set_node_health(self, host: str, up: bool) -> None:
        check = {"Name": "disk", "Status": PASSING if up else CRITICAL}
        self.put(host, "catalog/register", {"Node": node_name(host), "Address": host, "Check": check})

    def node_names(self) -> list[str]:
        return [node["Node"] for node in self.get("catalog/nodes")]

    def healthy(self) -> list[str]:
        return [entry["Node"]["Address"] for entry in self.get("health/service/web?passing")]

    def in_eureka(self, path: str = "/eureka/apps") -> dict[str, str]:
        apps = self.get(path)["applications"]["application"]
        return {one["instanceId"]: one["status"] for app in apps for one in app["instance"]}

    def in_curator(self) -> list[str]:
        self.advance(1)
        return sorted(path.rpartition("/")[2] for path in self.znodes if path.startswith("/services/web/"))


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


def eureka_instance(address: str, dirty: int = 1) -> dict[str, object]:
    center = {"@class": DATA_CENTER_CLASS, "name": "MyOwn"}
    fields = {"instanceId": "e1", "app": "WEB", "hostName": "h", "ipAddr": address, "lastDirtyTimestamp": dirty}
    return {"instance": {**fields, "dataCenterInfo": center}}


@pytest.mark.parametrize(
    ("host", "name", "address"),
    [
        ("10.0.0.5", "addr-10-0-0-5", "10.0.0.5"),
        ("::ffff:10.0.0.5", "addr-10-0-0-5", "10.0.0.5"),
        ("::1", "addr-127-0-0-1", "127.0.0.1"),
        ("2001:DB8::", "addr-2001-db8-0-0-0-0-0-0", "2001:db8::"),
        ("fe80::1%eth0", "addr-fe80-0-0-0-0-0-0-1", "fe80::1"),
        ("DB-1.example", "addr-db-1.example", "db-1.example"),
    ],
)
def test_node_name_and_address_determine_each_other(host: str, name: str, address: str) -> None:
    assert (node_name(host), host_of_node(name)) == (name, address)


def test_node_exists_only_while_it_has_a_service(cluster: Cluster) -> None:
    assert cluster.node_names() == [*MEMBERS]
    members = [(one["Node"]["Address"], one["Checks"][0]["CheckID"]) for one in cluster.get("health/service/consul")]
    assert members == sorted((node.address, SERF_HEALTH) for node in cluster.nodes)
    assert cluster.send(A, "POST", "/eureka/apps/WEB", eureka_instance(A)).status == 204
    assert cluster.node_names() == [NODE_A, *MEMBERS]
    assert cluster.send(A, "DELETE", "/eureka/apps/WEB/e1").status == 200
    assert cluster.node_names() == [*MEMBERS]


@pytest.mark.parametrize("path", ["catalog/nodes", "health/service/consul"])
def test_member_that_leaves_wakes_blocking_queries(cluster: Cluster, path: str) -> None:
    index = dict(cluster.send(A, "GET", f"/v1/{path}", member=1).headers)["X-Consul-Index"]
    responses = cluster.start(A, "GET", f"/v1/{path}?index={index}&wait=10m", member=1)
    cluster.nodes[0].machine.end(True)
    cluster.until(lambda: responses)
    assert len(json.loads(responses[0].body)) == 2


def test_critical_node_check_shows_in_every_api(cluster: Cluster) -> None:
    for host in (A, B):
        cluster.add_web(host)
    assert cluster.send(PROXY, "POST", "/eureka/apps/WEB", eureka_instance(B)).status == 204
    ids = [f"{NODE_A}:web", f"{NODE_B}:web", "e1"]
    assert (cluster.in_curator(), cluster.in_eureka()) == (ids, dict.fromkeys(ids, "UP"))
    cluster.set_node_health(B, False)
    assert (cluster.healthy(), cluster.in_curator()) == ([A], ids[:1])
    assert (
        cluster.in_eureka()
        == cluster.in_eureka("/eureka/apps/delta")
        == dict(zip(ids, ("UP", "DOWN", "UP"), strict=True))  # Eureka's own instances have no node.
    )
    cluster.set_node_health(B, True)
    assert (cluster.in_curator(), cluster.in_eureka()) == (ids, dict.fromkeys(ids, "UP"))


def test_eureka_id_is_one_instance_whichever_host_registers_it(cluster: Cluster) -> None:
    first = cluster.start(A, "POST", "/eureka/apps/WEB", eureka_instance(A, 1))
    second = cluster.start(B, "POST", "/eureka/apps/WEB", eureka_instance(B, 2), member=1)
    cluster.until(lambda: first and second)
    assert (first[0].status, second[0].status) == (204, 204)
    assert [one["ServiceAddress"] for one in cluster.get("catalog/service/web")] == [B]
    assert cluster.in_eureka("/eureka/apps/delta") == {"e1": "UP"}
    assert cluster.send(A, "POST", "/eureka/apps/WEB", eureka_instance(A, 3)).status == 204
    assert [one["ServiceAddress"] for one in cluster.get("catalog/service/web")] == [A]
    assert cluster.send(PROXY, "PUT", "/eureka/apps/WEB/e1", member=1).status == 200


def test_members_leave_the_checks_of_a_node_with_an_agent_alone(cluster: Cluster) -> None:
    registry = cluster.registries[0]
    ttl = Check("ttl", status=PASSING, kind=TTL, ttl_ms=1000)
    tcp = Check("tcp", status=PASSING, kind=TCP, target=f"{A}:1", interval_ms=1000, timeout_ms=1000)
    node = Node("a", agent=True, checks=(ttl._replace(id=SERF_HEALTH), tcp._replace(id="node")))
    cluster.write(registry.change_node, "a", lambda before: node)
    cluster.write(register, registry, Instance("web", "web", "a", checks=(ttl, tcp)))
    cluster.advance(10)
    assert [check["CheckID"] for check in cluster.get("health/state/critical")] == [SERF_HEALTH]


def test_node_checks_apply_to_a_hosts_services(cluster: Cluster) -> None:
    cluster.add_web(A)
    for up in (False, True, False, True):
        index = dict(cluster.send(A, "GET", "/v1/health/service/web", member=1).headers)["X-Consul-Index"]
        woken = cluster.start(A, "GET", f"/v1/health/service/web?passing&index={index}&wait=10m", member=1)
        cluster.set_node_health(A, up)
        assert len(cluster.in_curator()) == up
        assert [len(json.loads(one.body)) for one in woken] == [up]
        assert list(cluster.in_eureka("/eureka/apps").values()) == ["UP" if up else "DOWN"]


def test_eureka_instance_follows_its_address_to_another_node(cluster: Cluster) -> None:
    assert cluster.send(A, "POST", "/eureka/apps/WEB", eureka_instance(A, 1)).status == 204
    assert cluster.send(B, "POST", "/eureka/apps/WEB", eureka_instance(B, 3), member=1).status == 204
    # An older registration changes nothing, and the former host has no say any more.
    assert cluster.send(A, "POST", "/eureka/apps/WEB", eureka_instance(A, 2)).status == 204
    cluster.advance(1)
    cluster.set_node_health(A, False)
    cluster.put(A, "catalog/deregister", {"Node": NODE_A, "ServiceID": "e1"})
    assert (cluster.healthy(), cluster.in_curator()) == ([B], ["e1"])
    assert cluster.send(A, "PUT", "/eureka/apps/WEB/e1/status?value=OUT_OF_SERVICE").status == 200
    assert cluster.send(A, "POST", "/eureka/apps/WEB", eureka_instance(PROXY, 4)).status == 204
    assert cluster.in_eureka() == {"e1": "OUT_OF_SERVICE"}


def test_simultaneous_eureka_registrations_never_list_an_id_twice(cluster: Cluster) -> None:
    catalog, sizes = cluster.registries[0].catalog, list[int]()
    catalog.listeners.append(lambda *_: sizes.append(len(catalog)))
    sent = [
        cluster.start(host, "POST", "/eureka/apps/WEB", eureka_instance(host, dirty), member=dirty)
        for dirty, host in ((1, A), (2, B))
    ]
    cluster.until(lambda: all(sent))
    cluster.advance(1)
    assert (max(sizes), cluster.healthy(), cluster.in_curator()) == (1, [B], ["e1"])


@pytest.mark.parametrize("meanwhile", ["nothing", "refusal", "foreign data", "maintenance"])
def test_new_curator_znodes_are_batched(cluster: Cluster, meanwhile: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A batch reflects what happened while it waited, and a refused znode does not hold up the others."""
    monkeypatch.setattr(bridge, "_BATCH_INTERVAL", 20 * SECOND)
    registry, znodes = cluster.registries[0], cluster.znodes

    def register_ten(service: str) -> list[str]:
        for number in range(10):
            cluster.write(register, registry, Instance(service, f"{service}{number}", NODE_A, A, 80))
        return [f"/services/{service}/{NODE_A}:{service}{number}" for number in range(10)]

    # This starts the interval.
    register_ten("first")
    cluster.advance(1)
    cluster.create_znode(
        "/services/db", b"", intern_acl((AclEntry(READ if meanwhile == "refusal" else ALL, "world", "anyone"),))
    )
    db, web = register_ten("db"), register_ten("web")
    assert not any(path in znodes for path in db + web)
    if meanwhile == "foreign data":
        cluster.create_znode("/services/db/member_0", b"text")
    elif meanwhile == "maintenance":
        for instance in registry.catalog.instances("db"):
            cluster.write(register, registry, instance._replace(override=OUT_OF_SERVICE))
    changes = znodes["/services/db"].pzxid
    cluster.advance(25)
    assert all(znodes[path].version == 1 and json.loads(znodes[path].data or b"")["port"] == 80 for path in web)
    if meanwhile == "nothing":
        assert len({znodes[path].czxid for path in db + web}) == 1
    else:
        assert znodes["/services/db"].pzxid == changes


def test_new_curator_znode_is_not_held_back_when_another_goes(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise Curator's clients would find no instance while one replaces another."""
    monkeypatch.setattr(bridge, "_BATCH_INTERVAL", 20 * SECOND)
    registry, znodes = cluster.registries[0], cluster.znodes
    # This starts the interval.
    for number in range(10):
        cluster.write(register, registry, Instance("web", f"i{number}", NODE_A, A, 80))
    cluster.until(lambda: all(f"/services/web/{NODE_A}:i{number}" in znodes for number in range(10)))
    # ZooKeeper refuses the second name, so the batch fails.
    for id_ in ("new", "\ufffd"):
        cluster.write(register, registry, Instance("web", id_, NODE_A, A, 80))
    cluster.write(registry.deregister, registry.catalog.instances("web")[0].key)
    cluster.advance(1)
    assert (f"/services/web/{NODE_A}:new" in znodes, f"/services/web/{NODE_A}:i0" in znodes) == (True, False)


def test_curator_and_consul_clients_on_different_hosts_may_use_one_id(cluster: Cluster) -> None:
    cluster.add_web(A)
    cluster.advance(1)
    data = json.dumps({"name": "web", "id": "web", "address": B, "port": 80}).encode()
    cluster.create_znode("/services/web/web", data)
    assert cluster.in_curator() == [f"{NODE_A}:web", "web"]
    assert (cluster.healthy(), list(cluster.in_eureka())) == ([A, B], [f"{NODE_A}:web", "web"])
    # With the same address, they are one instance.
    cluster.add_web(A, Address=B)
    assert (cluster.in_curator(), cluster.healthy()) == (["web"], [A])
