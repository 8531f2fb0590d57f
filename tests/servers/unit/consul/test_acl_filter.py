"""A response keeps only the entries that its token may read, and a write needs the right to all that it changes."""

from typing import Any
from unittest.mock import patch

import pytest
from tests.support.virtual_agents import Cluster

from quorate.servers.consul.acl.resolver import AclResolver, Authorizer
from quorate.servers.consul.acl.rules import Rules
from quorate.servers.consul.catalog import query_params

pytestmark = pytest.mark.slow

NAMES = ("shown", "hidden")
HIDDEN_ID = "11111111-1111-1111-1111-111111111111"
ALL_NODES = 'node_prefix "" { policy = "read" } '
ALL_SERVICES = 'service_prefix "" { policy = "read" } '
LISTS = {
    "catalog/nodes": "Node",
    "catalog/service/shown": "Node",
    "catalog/node/shown": "ID",
    "catalog/node-services/shown": "ID",
    "health/service/shown": "Node.Node",
    "health/checks/shown": "Node",
    "health/node/shown": "Node",
    "health/state/any": "Node",
    "health/state/critical": "Node",
}
"""The lists with both kinds of entries, each with a selector for filters."""


def writes(*kinds: str) -> str:
    return " ".join(f'{kind}_prefix "shown" {{ policy = "write" }}' for kind in kinds)


def node(name: str, verb: str = "set", **fields: str) -> dict[str, Any]:
    return {"Node": {"Verb": verb, "Node": {"Node": name, "Address": "10.0.0.1", **fields}}}


def service(on: str, name: str, id_: str, verb: str = "set") -> dict[str, Any]:
    return {"Service": {"Verb": verb, "Node": on, "Service": {"Service": name, "ID": id_}}}


def check(on: str, id_: str, of: str = "", verb: str = "set") -> dict[str, Any]:
    return {"Check": {"Verb": verb, "Check": {"Node": on, "CheckID": id_, "ServiceID": of}}}


@pytest.fixture(scope="module")
def cluster() -> Cluster:
    """Two nodes, each with a check and with two services that have a check. No test changes them."""
    cluster = Cluster(access=AclResolver(True, "root"))
    cluster.add_tokens(
        {
            "some": writes("node", "service", "event"),
            "nodes": ALL_NODES + writes("service"),
            "services": ALL_SERVICES + writes("node"),
            "all": ALL_NODES + ALL_SERVICES,
            "revoked": writes("node", "service"),
            "most": ALL_NODES + ALL_SERVICES + 'service "hidden" { policy = "deny" }',
            "none": "",
        }
    )
    operations = [node("shown"), node("hidden", ID=HIDDEN_ID)]
    for on in NAMES:
        operations += [check(on, "own"), *[service(on, name, name) for name in NAMES]]
        operations += [check(on, name, name) for name in NAMES]
        cluster.leader.put(f"/v1/event/fire/{on}", token="root")
    cluster.leader.put("/v1/txn", operations, "root")
    return cluster


def read(cluster: Cluster, target: str, token: str) -> tuple[list[str], bool]:
    """Return which of the names are in the body, and whether the response is marked as filtered."""
    response = cluster.leader.request("GET", f"/v1/{target}", token=token).response
    assert response is not None
    assert response.status == 200
    marked = "X-Consul-Results-Filtered-By-ACLs" in dict(response.headers)
    return [name for name in NAMES if name.encode() in response.body], marked


@pytest.mark.parametrize("path", [*LISTS, "catalog/services", "event/list"])
def test_an_entry_needs_read_access_to_everything_that_it_names(cluster: Cluster, path: str) -> None:
    expected = {"root": ([*NAMES], False), "some": (["shown"], True), "none": ([], True), "": ([], False)}
    for _ in ("built", "cached"):
        assert {token: read(cluster, path, token) for token in expected} == expected


def test_access_to_all_of_one_type_does_not_cover_the_other(cluster: Cluster) -> None:
    assert read(cluster, "health/service/shown", "services") == (["shown"], True)
    assert read(cluster, "health/service/HIDDEN", "nodes") == ([], True)
    assert read(cluster, "health/node/shown", "most") == (["shown"], True)
    assert read(cluster, "health/node/shown", "nodes") == (["shown"], True)
    assert read(cluster, "catalog/services?filter=Node != x", "nodes") == (["shown"], False)


def test_only_a_selected_entry_counts_as_hidden(cluster: Cluster) -> None:
    assert read(cluster, "health/service/shown?tag=other", "some") == ([], False)


def test_a_hidden_node_looks_like_a_missing_one(cluster: Cluster) -> None:
    assert cluster.leader.get("/v1/catalog/node/hidden", "some") is None
    assert cluster.leader.get("/v1/catalog/node-services/hidden", "some") == {"Node": None, "Services": None}


@pytest.mark.parametrize("path", LISTS)
def test_a_filter_sees_no_hidden_entry(cluster: Cluster, path: str) -> None:
    seen: list[object] = []
    with patch.object(query_params, "compile_filter", lambda *_: seen.append):
        read(cluster, f"{path}?filter={LISTS[path]} == seen", "some")
    assert [name for name in NAMES if name in repr(seen)] == ["shown"]


@pytest.mark.parametrize("tokens", [("some", "some"), ("all", "root")])
def test_clients_with_equal_rights_share_a_body(cluster: Cluster, tokens: tuple[str, str]) -> None:
    calls = [cluster.leader.send("GET", "/v1/health/state/any?stale&filter=Node != y", token=one) for one in tokens]
    cluster.world.until(lambda: all(call.response for call in calls))
    assert calls[0].json
    assert len({id(call.response and call.response.body) for call in calls}) == 1


def test_rights_that_end_while_a_list_is_built_show_nothing(cluster: Cluster) -> None:
    def revoke(entry: object) -> bool:
        cluster.leader.requests[-1].authorizer.replace_rules(Authorizer(rules=Rules([], False)))
        return True

    with patch.object(query_params, "compile_filter", lambda *_: revoke):
        assert read(cluster, "health/state/any?filter=Node != z", "revoked") == ([], False)


def test_a_management_token_that_is_demoted_while_a_list_is_built_sees_nothing() -> None:
    cluster = Cluster(access=AclResolver(True, "root"))
    cluster.leader.put("/v1/txn", [node("hidden")], "root")

    def demote(entry: object) -> bool:
        cluster.leader.requests[-1].authorizer = Authorizer(rules=Rules([], False))
        return True

    with patch.object(query_params, "compile_filter", lambda *_: demote):
        assert read(cluster, "catalog/nodes?filter=Node != demoted", "root") == ([], False)


def test_only_a_reader_of_a_service_learns_that_it_is_in_the_mesh() -> None:
    leader = Cluster(access=AclResolver(True, "root")).add_tokens({"some": writes("node", "service")}).leader
    native = {"Service": "hidden", "Connect": {"Native": True}}
    leader.put("/v1/catalog/register", {"Node": "shown", "Address": "10.0.0.1", "Service": native}, "root")
    assert leader.request("GET", "/v1/health/connect/hidden", token="root").status == 501
    assert leader.get("/v1/health/connect/hidden", "some") == []


def test_clients_that_one_change_wakes_each_get_their_own_part() -> None:
    cluster = Cluster(access=AclResolver(True, "root")).add_tokens({"some": writes("node")})
    leader = cluster.leader
    target = f"/v1/catalog/nodes?index={leader.request('GET', '/v1/catalog/nodes').index}"
    calls = [leader.send("GET", target, token=token) for token in ("root", "some", "") * 3]
    later = leader.send("GET", f"{target}000", token="root")
    cluster.world.advance(0.1)
    leader.put("/v1/txn", [node(name) for name in NAMES], "root")
    cluster.world.advance(0.1)
    assert [len(call.json) for call in calls] == [5, 1, 0] * 3
    assert later.response is None


TAKEOVERS = {
    "rename a node": node("shown-2", ID=HIDDEN_ID),
    "set a node": node("hidden"),
    "delete a node": node("hidden", "delete"),
    "add a service": service("shown", "hidden", "new"),
    "rename a service": service("shown", "shown", "hidden"),
    "delete a service by its ID": service("shown", "shown", "hidden", "delete"),
    "add a check to a service": check("shown", "new", "hidden"),
    "add a check to a node": check("hidden", "new"),
    "add a check to a missing node": check("missing", "new"),
    "take the check of a service": check("shown", "hidden", "shown"),
    "take the check of a node": check("hidden", "own", "shown"),
    "give a check away": check("shown", "shown", "hidden"),
    "delete a check": check("shown", "hidden", verb="delete"),
    "delete a missing check": check("shown", "new", "hidden", "delete"),
}


@pytest.mark.parametrize("name", TAKEOVERS)
def test_a_transaction_needs_the_rights_to_the_old_and_the_new_owner(cluster: Cluster, name: str) -> None:
    found = cluster.leader.request("PUT", "/v1/txn", [TAKEOVERS[name], node("missing", "get")], "some")
    assert found.json["Errors"] == [{"OpIndex": 0, "What": "Permission denied"}]


def test_a_transaction_returns_only_readable_records(cluster: Cluster) -> None:
    reads = [one for name in NAMES for one in (node(name, "get"), service("shown", name, name, "get"))]
    results = cluster.leader.request("PUT", "/v1/txn", reads, "some").json["Results"]
    assert (len(results), "hidden" in repr(results)) == (2, False)


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        ("register", {"Node": "shown-2", "ID": HIDDEN_ID}),
        ("register", {"Node": "missing"}),
        ("register", {"Node": "hidden", "Address": "10.0.0.2"}),
        ("register", {"Service": {"Service": "hidden", "ID": "new"}}),
        ("register", {"Service": {"Service": "shown", "ID": "hidden"}}),
        ("register", {"Check": {"CheckID": "new", "ServiceID": "hidden"}}),
        ("register", {"Check": {"CheckID": "hidden", "ServiceID": "shown"}}),
        ("register", {"Node": "hidden", "SkipNodeUpdate": True, "Check": {"CheckID": "own", "ServiceID": "shown"}}),
        ("deregister", {"Node": "hidden"}),
        ("deregister", {"Node": "hidden", "ServiceID": "hidden"}),
        ("deregister", {"Node": "hidden", "CheckID": "own"}),
    ],
)
def test_a_registration_needs_the_same_rights(cluster: Cluster, path: str, fields: dict[str, Any]) -> None:
    body = {"Node": "shown", "Address": "10.0.0.1", **fields}
    assert cluster.leader.request("PUT", f"/v1/catalog/{path}", body, "some").status == 403
