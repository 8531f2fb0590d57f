"""Transactions on the catalog are atomic under conflicts and failures. The clusters are simulated."""

from collections.abc import Iterator
from typing import Any

import pytest
from tests.support.virtual_consul import MEMBERS
from tests.support.virtual_servers import VirtualServers


@pytest.fixture
def servers() -> Iterator[VirtualServers]:
    with VirtualServers() as servers:
        servers.put("txn", [node("set"), service("set", "web"), service("set", "db")])
        yield servers


def node(verb: str) -> dict[str, Any]:
    return {"Node": {"Verb": verb, "Node": {"Node": "a", "Address": "10.9.9.9"}}}


def service(verb: str, name: str, **fields: object) -> dict[str, Any]:
    return {"Service": {"Verb": verb, "Node": "a", "Service": {"ID": name, "Service": name, **fields}}}


def ports(servers: VirtualServers) -> dict[str, int]:
    return {name: found["Port"] for name, found in servers.get("catalog/node/a")["Services"].items()}


def test_one_of_several_concurrent_transactions_wins_entirely(servers: VirtualServers) -> None:
    index = servers.put("txn", [service("get", "web")])["Results"][0]["Service"]["ModifyIndex"]
    sent = {
        sid: servers.send(
            sid, "PUT", "/v1/txn", [service("set", f"s{sid}"), service("cas", "web", Port=sid, ModifyIndex=index)]
        )
        for sid in MEMBERS
    }
    servers.advance(1)
    assert sorted(exchange.status for exchange in sent.values()) == [200, 409, 409]
    winner = next(sid for sid in MEMBERS if sent[sid].status == 200)
    assert ports(servers) == {"db": 0, "web": winner, f"s{winner}": 0}


@pytest.mark.parametrize("holder", ["web", ""])
def test_cas_on_a_check_fails_only_if_that_check_has_changed(servers: VirtualServers, holder: str) -> None:
    def check(verb: str, name: str, **fields: object) -> dict[str, Any]:
        return {"Check": {"Verb": verb, "Check": {"Node": "a", "CheckID": name, "ServiceID": holder, **fields}}}

    index = servers.put("txn", [check("set", "mine")])["Results"][0]["Check"]["ModifyIndex"]
    servers.put("txn", [check("set", "other"), service("set", "web", Port=80)])
    for wrong in (0, index - 1, index + 1000):
        assert servers.request(1, "PUT", "/v1/txn", [check("cas", "mine", ModifyIndex=wrong)]).status == 409
    sent = [
        servers.send(sid, "PUT", "/v1/txn", [check("cas", "mine", Output=str(sid), ModifyIndex=index)])
        for sid in MEMBERS
    ]
    servers.advance(1)
    assert sorted(exchange.status for exchange in sent) == [200, 409, 409]


def test_records_that_are_only_read_are_verified(servers: VirtualServers) -> None:
    sent = [
        servers.send(sid, "PUT", "/v1/txn", [service("get", kept), service("delete", removed)])
        for sid, kept, removed in ((1, "web", "db"), (2, "db", "web"))
    ]
    servers.advance(1)
    assert sorted(exchange.status for exchange in sent) == [200, 409]
    assert len(ports(servers)) == 1


def test_keys_and_the_catalog_change_together_or_not_at_all(servers: VirtualServers) -> None:
    write, stale = {"KV": {"Verb": "set", "Key": "k"}}, {"KV": {"Verb": "cas", "Key": "k", "Index": 1}}
    for failing in ([write, service("get", "none")], [service("set", "new"), stale]):
        assert [error["OpIndex"] for error in servers.request(1, "PUT", "/v1/txn", failing).json["Errors"]] == [1]
    assert servers.request(1, "GET", "/v1/kv/k").status == 404
    assert ports(servers) == {"db": 0, "web": 0}

    key, new = servers.put("txn", [write, service("set", "new"), service("delete", "db")], 2)["Results"]
    assert key["KV"]["ModifyIndex"] == new["Service"]["ModifyIndex"] == servers.get("kv/k")[0]["ModifyIndex"]
    assert ports(servers) == {"new": 0, "web": 0}


def test_lost_reply_is_not_reported_as_a_conflict(servers: VirtualServers) -> None:
    servers.put("txn", [service("set", "new", ID="first")])
    follower = max(servers.followers)
    sent = servers.send(follower, "PUT", "/v1/txn", [service("cas", "new"), service("delete", "db")])
    catalog = servers.registries[servers.leader].catalog
    servers.until(lambda: not catalog.instances("db"), "the transaction commits")
    servers.cut_off(follower)
    servers.advance(5)
    servers.world.network.heal()
    servers.until(lambda: sent.response is not None, "the request completes")
    assert sent.status in (200, 500)
    assert set(ports(servers)) == {"first", "new", "web"}


def test_reading_a_member_writes_nothing(servers: VirtualServers) -> None:
    catalog = servers.registries[1].catalog
    before = catalog.changes
    node_get = {"Node": {"Verb": "get", "Node": {"Node": "node-2"}}}
    service_get = {"Service": {"Verb": "get", "Node": "node-2", "Service": {"ID": "consul"}}}
    assert len(servers.put("txn", [node_get, service_get])["Results"]) == 2
    assert catalog.changes == before
    servers.put("txn", [{"Check": {"Verb": "set", "Check": {"Node": "node-2", "CheckID": "disk"}}}])
    assert [check.id for check in catalog.nodes()["node-2"].checks] == ["disk"]


@pytest.mark.parametrize(("path", "body"), [("txn", [node("delete")]), ("catalog/deregister", {"Node": "a"})])
def test_service_does_not_outlive_a_node_that_is_deleted_meanwhile(
    servers: VirtualServers, path: str, body: object
) -> None:
    registration = {"Node": "a", "Address": "10.9.9.9", "Service": {"Service": "late"}}
    for step in range(-10, 11):
        servers.put("catalog/deregister", {"Node": "a"})
        servers.put("txn", [node("set"), service("set", "web")])
        requests = [(1, "PUT", f"/v1/{path}", body), (2, "PUT", "/v1/catalog/register", registration)]
        for request in requests[:: 1 if step > 0 else -1]:
            servers.send(*request)
            servers.advance(abs(step) * 0.0004)
        servers.advance(0.1)
        assert [found["Address"] for found in servers.get("catalog/service/late")] in ([], ["10.9.9.9"]), step


def test_reader_never_sees_a_part_of_a_transaction(servers: VirtualServers) -> None:
    servers.advance(0.1)
    reads = []
    for port in range(1, 16):
        for sid in (1, 2):
            servers.send(sid, "PUT", "/v1/txn", [service("set", f"{name}{sid}", Port=port) for name in "xy"])
        for _ in range(12):
            reads.append(servers.send(3, "GET", "/v1/catalog/node/a?stale"))
            servers.advance(0.0008)
    servers.advance(1)
    for read in reads:
        found = {name: one["Port"] for name, one in read.json["Services"].items()}
        assert [found.get("x1"), found.get("x2")] == [found.get("y1"), found.get("y2")]


def test_slow_member_shows_a_transaction_at_once_and_with_the_same_index(servers: VirtualServers) -> None:
    servers.advance(0.1)
    slow = max(servers.followers)
    servers.cut_off(slow)
    servers.put("txn", [service("set", "web", Port=1)])
    servers.put("txn", [service("set", "web", Port=2), service("set", "db", Port=2)])
    read = servers.send(slow, "GET", f"/v1/catalog/node/a?stale&index={servers.registries[slow].catalog.index}")
    servers.world.network.heal()
    servers.advance(1)
    assert [one["Port"] for one in read.json["Services"].values()] in ([0, 1], [2, 2])
    assert len({registry.catalog.index_of("db") for registry in servers.registries.values()}) == 1


@pytest.mark.parametrize("kind", ["node", "service"])
def test_deletion_of_something_absent_conflicts_with_its_creation(servers: VirtualServers, kind: str) -> None:
    servers.put("txn", [node("delete") if kind == "node" else service("delete", "web")])
    for verb in ("set", "delete"):
        operation = node(verb) if kind == "node" else service(verb, "web")
        servers.send(servers.leader, "PUT", "/v1/txn", [operation, {"KV": {"Verb": verb, "Key": "k"}}])
    servers.advance(1)
    assert servers.request(1, "GET", "/v1/kv/k").status == 404
    assert not servers.get("catalog/node/a" if kind == "node" else "catalog/service/web")


def test_session_that_ends_within_a_transaction_leaves_its_lock_delay_on_all_members(servers: VirtualServers) -> None:
    own = servers.put("session/create", {"Node": "a", "Checks": [], "Behavior": "delete", "LockDelay": "60s"})["ID"]
    servers.put("txn", [{"Node": {"Verb": "set", "Node": {"Node": "b", "Address": "10.9.9.8"}}}])
    other = servers.put("session/create", {"Node": "b", "Checks": []})["ID"]
    lock = {"KV": {"Verb": "lock", "Key": "job", "Session": own}}
    servers.put("txn", [lock, node("delete"), {"KV": {"Verb": "set", "Key": "job", "Value": "MQ=="}}])
    servers.restart(3)
    for sid in MEMBERS:
        (item,) = servers.request(sid, "GET", "/v1/kv/job").json
        assert (item["Value"], item.get("Session")) == ("MQ==", None)
        assert servers.put(f"kv/job?acquire={other}", "", sid) is False
