"""Agents and their servers, in virtual time: failover, anti-entropy, liveness, membership and ACLs."""

import json
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from tests.support.virtual_agents import PORT, Agent, Cluster, Server

from quorate.common.net.backlog import UNREAD_MAX
from quorate.servers.consul.acl.resolver import AclResolver
from quorate.servers.consul.agent.journal import FOLDER
from quorate.servers.consul.config.model import AclConfig
from quorate.servers.consul.dns import protocol as dns
from quorate.servers.consul.dns.frontend import UPSTREAM_TIMEOUT
from quorate.servers.consul.http.parameters import NODE_HEADER
from quorate.servers.consul.rpc import protocol
from quorate.servers.registry.state import transaction
from quorate.servers.registry.state.records import CRITICAL, PASSING, SERF_HEALTH, Instance, Key, Node, pack

pytestmark = pytest.mark.slow

REGISTER = "/v1/agent/service/register"
WEB = {"Name": "web", "Port": 80, "Check": {"TTL": "1h", "Status": PASSING}}
FAULTS: dict[str, Callable[[Cluster, Server, Agent], None]] = {
    "killed": lambda cluster, server, agent: server.kill(),
    "without power": lambda cluster, server, agent: server.kill(powered=False),
    "hung": lambda cluster, server, agent: server.hang(60),
    "cut off from the agent": lambda cluster, server, agent: cluster.world.partition(server, agent),
    "without a leader": lambda cluster, server, agent: cluster.world.partition(server, *cluster.others(server)),
}


def settled(**options: Any) -> tuple[Cluster, Agent]:
    """Return a cluster with the agent "a", which has the service "web" and has chosen its server."""
    cluster = Cluster()
    agent = cluster.agent("a", **options)
    agent.put(REGISTER, WEB)
    cluster.world.advance(3)
    return cluster, agent


def web(server: Server) -> Instance | None:
    return server.registry.catalog.instance(Key("web", "web", "a"))


def serf(server: Server, name: str = "a") -> str:
    check = (server.registry.catalog.nodes().get(name) or Node(name)).check(SERF_HEALTH)
    return "" if check is None else check.status


def record_serf(server: Server) -> list[str]:
    seen: list[str] = []
    server.registry.catalog.node_listeners.append(lambda *_: seen.append(serf(server)))
    return seen


def members(agent: Agent, token: str = "") -> dict[str, int]:
    return {
        one["Name"]: one["Status"] for one in agent.get("/v1/agent/members", token) if one["Tags"]["role"] == "node"
    }


# ---- forwarding


@pytest.mark.parametrize("fault", FAULTS)
def test_a_failed_server_costs_neither_liveness_nor_a_blocking_query(fault: str) -> None:
    cluster, agent = settled()
    world, failed = cluster.world, cluster.server_of(agent)
    other = cluster.others(failed)[0]
    seen = record_serf(other)
    response = agent.request("GET", "/v1/health/checks/web").response
    assert response is not None
    parked = agent.send("GET", f"/v1/health/checks/web?index={dict(response.headers)['X-Consul-Index']}")
    world.advance(0.1)
    FAULTS[fault](cluster, failed, agent)
    start = world.now
    agent.put("/v1/agent/check/warn/service:web")
    world.until(lambda: parked.response)
    if parked.response is not None and parked.json == json.loads(response.body):
        # The agent's new epoch raised the index before the query reached the next server.
        parked = agent.send("GET", f"/v1/health/checks/web?index={dict(parked.response.headers)['X-Consul-Index']}")
        world.until(lambda: parked.response)
    assert parked.at - start < 4
    assert [check["Status"] for check in parked.json] == ["warning"]
    chosen = cluster.server_of(agent), agent.link.pool.changed_at
    world.advance(15)
    assert CRITICAL not in seen
    assert (cluster.server_of(agent), agent.link.pool.changed_at) == chosen


def test_a_blocking_query_resumes_on_a_server_that_returns_first() -> None:
    cluster, agent = settled()
    world, server = cluster.world, cluster.server_of(agent)
    response = agent.request("GET", "/v1/health/checks/web").response
    assert response is not None
    parked = agent.send("GET", f"/v1/health/checks/web?index={dict(response.headers)['X-Consul-Index']}")
    world.partition(agent, *cluster.others(server))
    world.advance(0.1)
    server.kill(powered=False)
    world.until(lambda: agent.link.pool.current is None)
    server.start()
    agent.put("/v1/agent/check/warn/service:web")
    world.until(lambda: parked.response)
    assert [check["Status"] for check in parked.json] == ["warning"]


def test_one_hanging_connection_does_not_stop_anti_entropy_for_long() -> None:
    cluster, agent = settled()
    world, server = cluster.world, cluster.server_of(agent)
    dropped: list[bytes] = []

    def drop_one_response(data: bytes) -> bytes:
        if dropped or b'"drift"' not in data:
            return data
        dropped.append(data)
        return b""

    for end in world.network.ends:
        end.forge = drop_one_response
    world.network.on_connection = lambda near, far: setattr(far, "forge", drop_one_response)
    agent.send("PUT", "/v1/agent/check/warn/service:web")
    world.until(lambda: dropped)
    agent.put("/v1/agent/service/deregister/web")
    world.until(lambda: web(server) is None)


@pytest.mark.parametrize("kind", ["service", "check"])
def test_a_repeated_deregistration_waits_until_the_first_is_durable(kind: str) -> None:
    _, agent = settled()
    agent.put("/v1/agent/check/register", {"Name": "web", "TTL": "1h"})
    agent.disk.slowdown = 1000
    agent.send("PUT", f"/v1/agent/{kind}/deregister/web")
    agent.put(f"/v1/agent/{kind}/deregister/web")
    agent.machine.end(powered=False)
    agent.disk.crash(power_lost=True)
    agent.start()
    assert "web" not in agent.get(f"/v1/agent/{kind}s")


def test_a_failover_switches_once() -> None:
    cluster, agent = settled()
    for server in cluster.servers:
        agent.put(f"/v1/agent/join/{server.address}")
    used = [cluster.server_of(agent)]
    agent.link.pool.listeners.append(lambda: used.append(cluster.server_of(agent)))
    used[0].hang(60)
    # Both other servers have an open connection, so they accept their heartbeats at almost the same time.
    agent.put(REGISTER, {"Name": "db"})
    assert "db" in cluster.server_of(agent).registry.catalog.services()
    cluster.world.advance(1)
    assert len(set(used)) == 2


def test_a_write_that_may_have_been_applied_is_not_repeated() -> None:
    cluster, agent = settled()
    server = cluster.server_of(agent)
    agent.get("/v1/catalog/nodes")
    cluster.world.network.block(server.machine, agent.machine)
    assert agent.request("PUT", "/v1/event/fire/deploy").status == 500
    assert [one["Name"] for one in agent.get("/v1/event/list")] == ["deploy"]


def test_a_write_that_was_not_sent_goes_to_another_server() -> None:
    cluster, agent = settled()
    cluster.server_of(agent).kill()
    cluster.world.advance(0.01)
    agent.put("/v1/event/fire/deploy")


def test_a_dns_query_moves_to_another_server() -> None:
    cluster, agent = settled()
    hung = cluster.server_of(agent)
    hung.hang(60)
    call = agent.send("POST", dns.PATH)
    cluster.world.until(lambda: call.response, UPSTREAM_TIMEOUT / 1e9)
    assert dns.PATH in [request.path for server in cluster.others(hung) for request in server.requests]


def test_heartbeats_need_no_new_connection_while_queries_take_the_others() -> None:
    cluster, agent = settled()
    world, server = cluster.world, cluster.server_of(agent)
    seen = record_serf(server)
    for one in cluster.servers:
        one.http.max_connections = 0
    for _ in range(5):
        agent.send("GET", f"/v1/health/checks/web?index={1 << 60}")
    chosen = agent.link.pool.changed_at
    world.advance(15)
    assert CRITICAL not in seen
    assert agent.link.pool.changed_at == chosen


def test_a_large_response_waits_until_a_client_that_does_not_read_is_dropped() -> None:
    cluster, agent = settled()
    world, backlog = cluster.world, agent.link.pool.backlog
    agent.put(REGISTER, {"Name": "large", "Tags": ["x" * 300_000]})
    world.advance(1)
    dropped: list[float] = []

    class Stalled:
        def queued(self) -> int:
            return UNREAD_MAX

        def drop(self, why: str) -> None:
            dropped.append(world.now)
            backlog.unread(self, 0)

    agent.run(lambda: backlog.unread(Stalled(), UNREAD_MAX))
    large = agent.send("GET", "/v1/catalog/service/large")
    assert agent.get("/v1/catalog/service/web")
    assert not dropped
    world.until(lambda: large.response)
    assert len(large.json[0]["ServiceTags"][0]) == 300_000
    assert len(dropped) == 1


def test_a_cancelled_query_frees_the_server() -> None:
    cluster, agent = settled()
    server, parked = cluster.server_of(agent), agent.send("GET", "/v1/catalog/services?index=999999999999999")
    cluster.world.advance(0.1)
    before = server.http.connections
    agent.run(parked.cancel)
    cluster.world.until(lambda: server.http.connections == before - 1, 0.1)


def test_clients_cannot_send_an_agents_requests_or_name_another_node() -> None:
    cluster, agent = settled()
    assert agent.request("POST", protocol.MEMBERS, {}).status == 404
    agent.get("/v1/catalog/nodes")
    assert cluster.server_of(agent).requests[-1].headers[NODE_HEADER] == "a"


@pytest.mark.parametrize(
    "settings", [{"retry_join": ()}, {"datacenter": "dc2"}, {"encrypt": b""}, {"encrypt": b"x" * 32}]
)
def test_an_agent_that_may_not_join_gets_nothing(settings: dict[str, Any]) -> None:
    cluster = Cluster(key=b"k" * 32)
    cluster.agent("a")
    outsider = cluster.agent("b", joins=False, **settings)
    response = outsider.request("GET", "/v1/status/leader").response
    assert response is not None
    assert (response.status, response.body) == (500, b"No known Consul servers")
    assert (serf(cluster.servers[0], "b"), members(outsider)) == ("", {"b": 1})


def test_start_join_and_retry_max_end_an_agent_without_servers() -> None:
    cluster, nowhere = Cluster(), (("10.1.0.9", PORT),)
    once = cluster.agent("a", joins=False, retry_join=(), start_join=nowhere)
    retrying = cluster.agent("b", joins=False, retry_join=nowhere, retry_max=2, retry_interval=1.0)
    joined = cluster.agent("c", retry_max=2, retry_interval=1.0, start_join=(*nowhere, ("10.1.0.2", PORT)))
    cluster.world.advance(3)
    assert (once.exit_status, retrying.exit_status, joined.exit_status) == (1, 1, None)


def test_an_agent_remembers_its_servers_and_refuses_another_cluster() -> None:
    cluster, agent = settled()
    neighbor = Cluster(cluster.world, 2)
    assert agent.request("PUT", "/v1/agent/join/10.2.0.1").status == 500
    agent.kill()
    cluster.kill()
    agent.config = agent.config._replace(retry_join=(("10.1.0.1", PORT), ("10.2.0.1", PORT)))
    agent.start()
    cluster.world.advance(8)
    assert (agent.link.pool.current, serf(neighbor.servers[0])) == (None, "")
    cluster.start()
    cluster.servers[0].kill()
    cluster.world.until(lambda: agent.link.pool.healthy)


@pytest.mark.parametrize("restored", [False, True])
def test_an_agent_returns_to_servers_that_have_lost_their_data(restored: bool) -> None:
    cluster, agent = settled()
    snapshot = cluster.leader.request("GET", "/v1/snapshot").response
    assert snapshot is not None
    agent.put(REGISTER, {"Name": "later"})
    cluster.kill()
    for server in cluster.servers:
        server.disk = server.new_disk()
    cluster.start()
    if restored:
        cluster.leader.put("/v1/snapshot", snapshot.body)
    cluster.world.advance(15)
    assert serf(cluster.servers[0]) == PASSING
    assert {"web", "later"} <= set(agent.get("/v1/catalog/services"))


@pytest.mark.parametrize("join", ["consul join", "retry_join"])
def test_an_agent_enters_a_cluster_at_other_addresses_only_by_a_join(join: str) -> None:
    cluster = Cluster()
    cluster.world.names["consul"] = ["10.1.0.1"]
    agent = cluster.agent("a", retry_join=(("consul", PORT),))
    cluster.kill()
    successor = Cluster(cluster.world, 2)
    cluster.world.names["consul"] = ["10.1.0.1", "10.2.0.1"]
    cluster.world.advance(10)
    assert (agent.link.pool.current, serf(successor.servers[0])) == (None, "")
    if join == "consul join":
        agent.put("/v1/agent/join/consul")
    else:
        agent.kill()
        agent.start()
    cluster.world.until(lambda: serf(successor.servers[0]), 3)


def test_an_agent_looks_up_its_join_name_until_one_address_serves() -> None:
    cluster = Cluster()
    agent = cluster.agent("a", joins=False, retry_join=(("consul", PORT),))
    assert agent.request("PUT", "/v1/agent/join/consul").status == 500
    cluster.servers[0].hang(60)
    cluster.world.names["consul"] = ["10.1.0.1", "10.1.0.2"]
    cluster.world.until(lambda: agent.link.pool.healthy, 10)


def test_earlier_failures_of_its_servers_do_not_make_an_agent_change_its_cluster() -> None:
    cluster, agent = settled()
    neighbor = Cluster(cluster.world, 2)
    cluster.kill()
    cluster.world.advance(3)
    cluster.start()
    cluster.world.until(lambda: agent.link.pool.healthy)
    current = cluster.server_of(agent)
    cluster.world.advance(3)
    for server in cluster.others(current):
        agent.link.pool._servers[f"{server.address}:{PORT}"].error = "refused"
    agent.link.pool.known.append(f"10.2.0.1:{PORT}")
    agent.link.pool._update_servers()
    for server in cluster.others(current):
        server.hang(3)
    current.kill()
    cluster.world.advance(10)
    assert agent.link.pool.healthy
    assert not serf(neighbor.servers[0])


def test_retry_join_does_not_take_an_agent_from_a_cluster_that_responds() -> None:
    cluster, agent = settled()
    neighbor = Cluster(cluster.world, 2)
    agent.kill()
    agent.config = agent.config._replace(retry_join=(("10.2.0.1", PORT),))
    for server in cluster.servers:
        server.hang(1.5)
    agent.start()
    cluster.world.until(lambda: agent.link.pool.healthy)
    assert not serf(neighbor.servers[0])


def test_an_agent_that_has_left_joins_the_cluster_that_its_configuration_names() -> None:
    cluster, agent = settled()
    neighbor = Cluster(cluster.world, 2)
    agent.put("/v1/agent/leave")
    cluster.world.advance(2)
    agent.kill()
    agent.config = agent.config._replace(retry_join=(("10.2.0.1", PORT),))
    agent.start()
    cluster.world.until(lambda: web(neighbor.servers[0]), 5)
    assert not serf(cluster.servers[0])


def test_a_blocking_query_sees_that_its_agent_has_left() -> None:
    """The holder of a semaphore learns in this way that its session has ended. It would retry an error for 3 s."""
    cluster, agent = settled()
    cluster.world.advance(1.5)
    query = agent.send("GET", "/v1/catalog/service/db?index=1000000&wait=700ms")
    agent.put("/v1/agent/leave")
    assert query.status == 200
    cluster.world.advance(3)
    assert (agent.exit_status, serf(cluster.servers[0])) == (0, "")


# ---- anti-entropy


def test_registrations_are_batched_and_visible_when_acknowledged() -> None:
    cluster, agent = settled()
    calls = [agent.send("PUT", REGISTER, {"Name": f"s{number % 7}", "ID": f"i{number}"}) for number in range(200)]
    cluster.world.until(lambda: all(call.status == 200 for call in calls))
    found = cluster.server_of(agent).registry.catalog.on_node("a")
    assert len(found) == 201
    assert len({one.modified for one in found}) <= 4
    agent.put("/v1/agent/leave")
    assert not cluster.servers[0].get("/v1/catalog/node/a")


@pytest.mark.parametrize("restart", [False, True])
def test_a_delayed_write_does_not_overwrite_a_newer_one(restart: bool) -> None:
    cluster, agent = settled()
    world, slow = cluster.world, cluster.server_of(agent)
    other = cluster.others(slow)[0]
    # The server has planned the write, which reaches the other servers late.
    world.partition(slow, *cluster.others(slow))
    agent.send("PUT", REGISTER, {"Name": "web", "ID": "old"})
    world.advance(0.1)
    world.partition(slow, agent)
    if restart:
        agent.kill()
        agent.start()
    agent.put("/v1/agent/service/deregister/old")
    agent.put(REGISTER, WEB | {"Port": 81})
    world.until(lambda: (found := web(other)) and found.port == 81)
    changes: list[Key] = []
    other.registry.catalog.listeners.append(lambda key, *_: changes.append(key))
    world.network.heal()
    world.advance(10)
    assert (changes, len(other.registry.catalog)) == ([], 1)


def test_a_full_sync_repairs_the_catalog_and_adopts_overridden_tags() -> None:
    cluster, agent = settled(node_meta={"rack": "1"})
    server, entry = cluster.servers[0], {"Node": "a", "Address": agent.address, "SkipNodeUpdate": True}
    agent.put(REGISTER, {"Name": "db", "Tags": ["replica"], "EnableTagOverride": True, "Check": {"TTL": "1h"}})
    agent.put("/v1/agent/check/register", {"Name": "disk", "TTL": "1h"})
    server.put("/v1/catalog/register", entry | {"Service": {"Service": "stray"}, "Check": {"Name": "stray"}})
    server.put("/v1/catalog/deregister", {"Node": "a", "ServiceID": "web"})
    server.put(
        "/v1/catalog/register", entry | {"Service": {"Service": "db", "Tags": ["primary"], "EnableTagOverride": True}}
    )
    agent.put("/v1/agent/check/pass/service:db")
    cluster.world.advance(5)
    found = server.get("/v1/catalog/node/a")
    assert {id_: one["Tags"] for id_, one in found["Services"].items()} == {"db": ["primary"], "web": []}
    assert found["Node"]["Meta"]["rack"] == "1"
    assert agent.get("/v1/agent/service/db")["Tags"] == ["primary"]
    checks = {one["CheckID"]: one["Type"] for one in server.get("/v1/health/node/a")}
    assert checks == {SERF_HEALTH: "", "disk": "ttl", "service:db": "ttl", "service:web": "ttl"}


@pytest.mark.parametrize("service", ["", "web"])
def test_a_check_fails_in_the_catalog_however_much_output_its_siblings_have(service: str) -> None:
    cluster, agent = settled(check_output_max_size=1 << 20, check_update_interval=0.0)
    server, names = cluster.leader, [f"c{number}" for number in range(10)]

    def statuses() -> list[str]:
        holder = web(server) if service else server.registry.catalog.nodes().get("a")
        return [check.status for check in (holder.checks if holder else ()) if check.id in names]

    for name in names:
        agent.put("/v1/agent/check/register", {"Name": name, "TTL": "1h", "ServiceID": service})
    for name in names:
        # Together, the outputs exceed the size of a command.
        agent.put(f"/v1/agent/check/update/{name}", {"Status": PASSING, "Output": "\x01" * 80_000})
    agent.put("/v1/agent/check/fail/c0")
    expected = [CRITICAL, *[PASSING] * 9]
    cluster.world.until(lambda: statuses() == expected, 5)
    server.put("/v1/catalog/deregister", {"Node": "a"})
    cluster.world.until(lambda: statuses() == expected, 10)


def test_an_agent_rejects_a_definition_that_would_keep_a_failure_from_the_catalog() -> None:
    cluster, agent = settled()
    check, text = {"Name": "large", "TTL": "1h", "ServiceID": "web"}, "x" * 300_000
    agent.put("/v1/agent/check/register", {**check, "Name": "fits", "Notes": text, "Status": PASSING})
    for path, body in (
        (REGISTER, {**WEB, "Tags": [text * 4]}),
        (REGISTER, {**WEB, "Tags": [text]}),
        ("/v1/agent/check/register", {**check, "Notes": text}),
        ("/v1/agent/check/register", {**check, "Notes": text * 2, "ServiceID": ""}),
    ):
        assert agent.request("PUT", path, body).status == 500
    agent.put("/v1/agent/check/fail/service:web")
    cluster.world.until(lambda: (found := web(cluster.leader)) and found.health == CRITICAL, 5)


def test_a_refused_item_is_sent_again_and_blocks_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, agent = settled()
    with monkeypatch.context() as patch:
        patch.setattr(transaction, "RECORD_MAX", 100_000)
        for name, notes in (("large", "x" * 200_000), ("small", "")):
            agent.put("/v1/agent/check/register", {"Name": name, "TTL": "1h", "Notes": notes})
        assert [one["CheckID"] for one in agent.get("/v1/health/state/critical")] == ["small"]
    cluster.world.until(lambda: cluster.leader.registry.catalog.nodes()["a"].check("large"), 20)


def test_output_is_deferred_and_an_idle_agent_writes_nothing() -> None:
    cluster, agent = settled(check_update_interval=10.0)
    server = cluster.servers[0]
    index = server.registry.catalog.index
    agent.run(agent.link.syncer.sync_fully)
    agent.put("/v1/agent/check/pass/service:web?note=later")
    cluster.world.advance(4)
    assert server.registry.catalog.index == index
    cluster.world.until(lambda: (found := web(server)) and found.checks[0].output == "later", 14)


def test_an_agent_survives_an_outage_of_all_servers() -> None:
    cluster, agent = settled()
    cluster.kill()
    cluster.world.advance(20)
    agent.put(REGISTER, {"Name": "db"})
    assert agent.request("GET", "/v1/catalog/nodes").status == 500
    cluster.start()
    server = cluster.servers[1]
    seen = record_serf(server)
    cluster.world.until(lambda: len(server.registry.catalog.on_node("a")) == 2, 4)
    cluster.world.advance(12)
    assert serf(server) == PASSING
    assert CRITICAL not in seen


# ---- liveness and membership


def test_a_partitioned_host_is_critical_within_ten_seconds_and_recovers() -> None:
    cluster, agent = settled()
    cluster.world.advance(8)
    server = cluster.servers[0]
    cluster.world.partition(agent, *cluster.servers)
    cluster.world.until(lambda: serf(server) == CRITICAL, 10)
    check = next(one for one in server.get("/v1/health/node/a") if one["CheckID"] == SERF_HEALTH)
    assert (check["Name"], check["Output"]) == ("Serf Health Status", "Agent not live or unreachable")
    cluster.world.network.heal()
    cluster.world.until(lambda: serf(server) == PASSING, 5)


def test_a_quick_restart_is_not_noticed() -> None:
    cluster, agent = settled()
    agent.put("/v1/agent/check/pass/service:web")
    seen, before = record_serf(cluster.servers[0]), web(cluster.servers[0])
    agent.kill()
    cluster.world.advance(4)
    agent.start()
    cluster.world.advance(10)
    assert CRITICAL not in seen
    assert web(cluster.servers[0]) == before


def test_a_name_is_taken_until_its_agent_has_failed() -> None:
    cluster, first = settled()
    second, server = cluster.agent("a", joins=False), cluster.servers[0]
    cluster.world.advance(3)
    assert second.request("GET", "/v1/catalog/nodes").status == 500
    assert web(server) is not None
    first.kill()
    cluster.world.until(lambda: web(server) is None)
    assert server.get("/v1/catalog/node/a")["Node"]["Address"] == second.address


@pytest.mark.parametrize(
    "change", [{"Address": "10.9.9.9"}, {"SkipNodeUpdate": True, "Check": {"Name": SERF_HEALTH, "Status": PASSING}}]
)
def test_a_heartbeat_repairs_the_address_and_the_liveness_check(change: dict[str, Any]) -> None:
    cluster, agent = settled()
    server = cluster.servers[0]
    server.put("/v1/catalog/register", {"Node": "a", "Address": agent.address} | change)
    cluster.world.advance(3)
    node = server.get("/v1/catalog/node/a")["Node"]
    assert (node["ID"], node["Address"]) == (agent.config.node_id, agent.address)
    agent.kill()
    cluster.world.until(lambda: serf(server) == CRITICAL, 10)


def test_a_renamed_agent_loses_its_old_node() -> None:
    cluster, agent = settled()
    agent.kill()
    agent.config = agent.config._replace(node_name="b")
    agent.start()
    cluster.world.until(lambda: [one["Node"] for one in cluster.leader.get("/v1/catalog/service/web")] == ["b"], 5)
    assert not serf(cluster.leader)


def test_no_agent_gets_the_node_of_an_address() -> None:
    cluster, _ = settled()
    server = cluster.servers[0]
    agent = cluster.agent("addr-10-1-0-5", joins=False)
    cluster.world.advance(3)
    assert (agent.request("GET", "/v1/catalog/nodes").status, serf(server, "addr-10-1-0-5")) == (500, "")


def test_leave_force_leave_and_reaping() -> None:
    cluster = Cluster()
    for server in cluster.servers:
        server.agents.membership.reconnect_timeout = 15
    a, b, c, d = (cluster.agent(name) for name in "abcd")
    b.put("/v1/agent/leave")
    c.kill()
    d.kill()
    cluster.world.until(lambda: serf(cluster.servers[0], "c") == serf(cluster.servers[0], "d") == CRITICAL)
    assert (b.exit_status, members(a)) == (0, {"a": 1, "b": 3, "c": 4, "d": 4})
    for target in ("a", "b?prune=1", "c"):
        a.put(f"/v1/agent/force-leave/{target}")
    assert a.request("PUT", "/v1/agent/force-leave/nobody").status == 500
    assert (members(a), serf(cluster.server_of(a), "c")) == ({"a": 1, "c": 3, "d": 4}, "")
    cluster.world.until(lambda: not serf(cluster.servers[0], "d"), 35)
    b.kill()
    b.start()
    cluster.world.until(lambda: b.link.pool.healthy)
    assert members(a) == {"a": 1, "b": 1, "c": 3}


@pytest.mark.parametrize("step", range(-4, 5))
def test_a_service_that_is_registered_while_its_agent_leaves_is_on_no_stale_node(step: int) -> None:
    cluster, agent = settled()
    other = cluster.others(cluster.server_of(agent))[0]
    late = {"Node": "a", "Address": "10.9.9.9", "SkipNodeUpdate": True, "Service": {"Service": "late"}}
    requests = [partial(agent.send, "PUT", "/v1/agent/leave"), partial(other.send, "PUT", "/v1/catalog/register", late)]
    for send in requests[:: 1 if step > 0 else -1]:
        send()
        cluster.world.advance(abs(step) * 0.001)
    cluster.world.advance(1)
    assert agent.exit_status == 0
    # It has gone with the agent's node, or has come later with a node of its own.
    assert [one["Address"] for one in other.get("/v1/catalog/service/late")] in ([], ["10.9.9.9"])


# ---- ACLs


def secured() -> Cluster:
    rules = {"web": 'service "web" { policy = "write" }', "reader": 'node_prefix "" { policy = "read" }'}
    return Cluster(access=AclResolver(True, "root")).add_tokens(rules)


def test_an_agent_without_tokens_or_an_acl_block_is_alive_and_enforces_the_servers_rules() -> None:
    cluster = secured()
    early = cluster.agent("early", joins=False, retry_join=(), acl=AclConfig(agent_token="root"))
    early.put(REGISTER, {"Name": "smuggled"})
    early.put("/v1/agent/join/10.1.0.1")
    agent, server = cluster.agent("a"), cluster.servers[0]
    statuses = [agent.request("PUT", REGISTER, WEB, token).status for token in ("", "reader", "unknown", "web")]
    assert statuses == [403, 403, 403, 200]
    assert (members(agent), members(agent, "reader")) == ({}, {"a": 1, "early": 1})
    cluster.world.advance(10)
    assert (serf(server), list(server.registry.catalog.services())) == (PASSING, ["web"])
    agent.put("/v1/agent/service/deregister/web", token="web")
    assert web(cluster.server_of(agent)) is None
    agent.kill()
    cluster.kill()
    agent.start()
    assert agent.request("PUT", REGISTER, WEB).status == 403


def test_only_the_agent_that_joined_acts_for_its_node() -> None:
    cluster = secured()
    agent, server = cluster.agent("a"), cluster.servers[0]
    cluster.world.advance(1)
    body = {"member": agent.link.member, "node": "a", "id": agent.link.member.id, "datacenter": "dc1"}
    body |= {"epoch": "other", "process": "other", "secret": "other"}
    for path in (protocol.HEARTBEAT, protocol.INVENTORY, protocol.LEAVE):
        assert server.request("POST", path, body).status != 200
    renamed = body | {"member": agent.link.member._replace(name="b")}
    assert server.request("POST", protocol.HEARTBEAT, renamed).status == protocol.CONFLICT
    assert serf(server) == PASSING
    # An agent that has lost its disk joins once its node has failed.
    agent.kill()
    agent.disk = agent.new_disk()
    agent.disk.make_folder(FOLDER)
    seen = record_serf(server)
    agent.start()
    cluster.world.until(lambda: agent.link.pool.healthy, 15)
    assert CRITICAL in seen


def test_a_record_must_match_its_item() -> None:
    cluster = secured()
    agent, server = cluster.agent("a"), cluster.servers[0]
    other = agent.link.member._replace(name="b", id="b")
    heartbeat = {"member": other, "datacenter": "dc1", "process": "p", "secret": "s"}
    assert server.request("POST", protocol.HEARTBEAT, heartbeat).status == 200
    item = ["web", "web", pack(Instance("db", "web")).decode(), "web", False]
    assert server.request("POST", protocol.SYNC, {"node": "a", "epoch": "e", "items": [item]}).json["errors"]
    malformed: list[object] = [[], {"member": [1]}, {"member": ["a", "b", "c", "d", "e"]}]
    malformed += [heartbeat | {"member": one} for one in (other._replace(port=-1), other._replace(address=""))]
    for body in malformed:
        assert server.request("POST", protocol.HEARTBEAT, body, "root").status == 400


@pytest.mark.parametrize(
    ("policy", "cached", "other"),
    [("extend-cache", 200, 403), ("async-cache", 200, 403), ("deny", 403, 403), ("allow", 200, 200)],
)
def test_down_policy_and_the_recovery_token(policy: str, cached: int, other: int) -> None:
    cluster = secured()
    agent = cluster.agent("a", acl=AclConfig(True, down_policy=policy, token_ttl=5.0, agent_recovery_token="rescue"))
    agent.put(REGISTER, WEB, "web")
    cluster.kill()
    agent.put(REGISTER, WEB, "web")
    cluster.world.advance(10)
    assert [agent.request("PUT", REGISTER, WEB, token).status for token in ("web", "root")] == [cached, other]
    assert agent.get("/v1/agent/self", "rescue")["Config"]["NodeName"] == "a"
    assert agent.request("PUT", REGISTER, WEB, "rescue").status == 403
