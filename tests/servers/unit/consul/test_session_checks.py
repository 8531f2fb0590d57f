"""Sessions end with their node and its checks. The clusters are simulated."""

from collections.abc import Iterator

import pytest
from tests.support.virtual_servers import VirtualServers


@pytest.fixture
def servers() -> Iterator[VirtualServers]:
    with VirtualServers() as servers:
        for node in "ab":
            report(servers, node)
        yield servers


def report(servers: VirtualServers, node: str, serf: str = "passing", web: str = "passing", sid: int = 1) -> None:
    checks = [{"CheckID": "serfHealth", "Status": serf}, {"CheckID": "up", "ServiceID": "web", "Status": web}]
    body = {"Node": node, "Address": "10.9.9.9", "Service": {"Service": "web"}, "Checks": checks}
    servers.put("catalog/register", body, sid)


def lock(servers: VirtualServers, node: str, **fields: object) -> None:
    """Create a session through the node's agent, and lock two keys."""
    session = servers.put("session/create", fields or {"ServiceChecks": [{"ID": "up"}]}, node=node)["ID"]
    for prefix in "az":
        assert servers.put(f"kv/{prefix}/{node}?acquire={session}")


def locked(servers: VirtualServers) -> set[str]:
    return {item["Key"] for item in servers.get("kv/?recurse") if "Session" in item}


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("register", {"SkipNodeUpdate": True, "Check": {"CheckID": "serfHealth", "Status": "critical"}}),
        ("register", {"SkipNodeUpdate": True, "Check": {"CheckID": "up", "ServiceID": "web", "Status": "critical"}}),
        ("deregister", {"CheckID": "serfHealth"}),
        ("deregister", {"CheckID": "up"}),
        ("deregister", {"ServiceID": "web"}),
        ("deregister", {}),
    ],
)
def test_failure_ends_the_sessions_of_that_node_only(
    servers: VirtualServers, path: str, body: dict[str, object]
) -> None:
    for node in "ab":
        lock(servers, node)
    report(servers, "a", web="warning")
    servers.put(f"catalog/{path}", {"Node": "b", **body})
    servers.advance(0.2)
    assert locked(servers) == {"a/a", "z/a"}
    other = servers.put("session/create", node="a")["ID"]
    assert not servers.put(f"kv/a/b?acquire={other}"), "the lock delay applies"


def test_a_session_ends_in_the_entry_that_fails_its_check(servers: VirtualServers) -> None:
    lock(servers, "a")
    query = {"Session": servers.get("session/list")[0]["ID"], "Service": {"Service": "web"}}
    id_ = servers.request(1, "POST", "/v1/query", query).json["ID"]
    report(servers, "a", web="critical")
    machine = servers.stores[1].service.machine
    assert not machine.leases
    assert not machine.store.current[b"a/a"].holder
    assert servers.request(1, "GET", f"/v1/query/{id_}").status == 404


def test_session_that_races_with_the_failure_does_not_survive(servers: VirtualServers) -> None:
    critical = {"Node": "a", "SkipNodeUpdate": True, "Check": {"CheckID": "serfHealth", "Status": "critical"}}
    creations = []
    for step in range(20):
        if step == 10:
            failure = servers.send(2, "PUT", "/v1/catalog/register", critical)
        creations.append(servers.send(1, "PUT", "/v1/session/create", node="a"))
        servers.advance(0.001)
    servers.until(lambda: failure.status == 200, "the check fails")
    # A creation that is still pending when the check passes again may rightly succeed.
    servers.until(lambda: all(creation.status for creation in creations), "the creations end")
    report(servers, "a", sid=2)
    servers.advance(2.5)
    assert {creation.status for creation in creations} == {200, 500}
    assert servers.get("session/list") == []


def test_member_with_a_stale_catalog_neither_ends_nor_creates_sessions(servers: VirtualServers) -> None:
    report(servers, "a", web="critical")
    servers.advance(0.1)
    servers.cut_off(3)
    servers.advance(4)
    report(servers, "a")
    report(servers, "new")
    for node in ("a", "new"):
        lock(servers, node)
    assert servers.request(3, "PUT", "/v1/session/create", node="b").status == 500
    servers.world.network.heal()
    servers.advance(8)
    assert locked(servers) == {"a/a", "z/a", "a/new", "z/new"}


def test_server_whose_agent_has_not_joined_gets_no_session(servers: VirtualServers) -> None:
    """The node would count as agentless, so the session would keep its locks after the server's death."""
    response = servers.request(1, "PUT", "/v1/session/create", node="node-1").response
    assert response is not None
    assert (response.status, response.body) == (500, b"Missing node registration")
