"""A read of the catalog or of keys handles only the records that it returns. The cluster is simulated."""

from collections.abc import Iterator
from typing import Any

import dns.message
import dns.reversename
import pytest
from tests.support.virtual_servers import VirtualServers

from quorate.servers.consul.acl.resolver import ACLS_DISABLED
from quorate.servers.consul.dns.protocol import Lookup
from quorate.servers.consul.dns.server import DnsServer
from quorate.servers.consul.dns.settings import DnsSettings
from quorate.servers.consul.endpoints.query.prepared_queries import QueryEndpoints
from quorate.servers.kv.protocol.items import StoredItem, StoredLease
from quorate.servers.kv.store.mvcc import MvccStore
from quorate.servers.registry.state.records import Instance, Node

pytestmark = pytest.mark.slow

OTHERS = 60


def register(servers: VirtualServers, id_: str, service: str, status: str = "passing", **fields: object) -> None:
    check = {"Name": id_, "ServiceID": id_, "Status": status}
    body = {"Address": "10.0.0.1", "Service": {"ID": id_, "Service": service, "Tags": ["v1"], **fields}, "Check": check}
    servers.put("catalog/register", {"Node": id_, **body})


@pytest.fixture(scope="module")
def servers() -> Iterator[VirtualServers]:
    with VirtualServers() as servers:
        for number in range(OTHERS):
            register(servers, f"db-{number}", "db")
        yield servers


def pointer(servers: VirtualServers, address: str) -> list[str]:
    backend = servers.catalogs[1]
    lookup = Lookup(dns.message.make_query(dns.reversename.from_address(address), "PTR").to_wire(), False)
    server = DnsServer(backend, QueryEndpoints(backend, ACLS_DISABLED))
    result = server.look_up(DnsSettings(), lookup, ACLS_DISABLED.resolve(""))
    assert result is not None
    return [str(record) for records in dns.message.from_wire(result[0]).answer for record in records]


@pytest.mark.parametrize(
    ("target", "changed"),
    [
        ("catalog/services", "web"),
        ("catalog/nodes", "web"),
        ("health/state/critical", "web"),
        ("health/connect/db", "web"),
        ("health/service/db?tag=v1&passing", "db"),
        ("catalog/service/db?tag=v1", "db"),
        ("PTR", "web"),
    ],
)
def test_read_after_a_change_handles_few_records(
    servers: VirtualServers, target: str, changed: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read() -> object:
        return pointer(servers, "10.9.9.9") if target == "PTR" else servers.get(target)

    register(servers, changed, changed, Port=1)
    read()
    register(servers, changed, changed, Port=2)
    handled: set[int] = set()

    def counted(record: object, name: str) -> Any:
        # A filter by tag must read the tags, but encodes nothing again.
        if name in ("address", "checks") or (name == "tags" and "tag=" not in target):
            handled.add(id(record))
        return tuple.__getattribute__(record, name)

    for kind in (Instance, Node):
        monkeypatch.setattr(kind, "__getattribute__", counted, raising=False)
    read()
    assert len(handled) < OTHERS / 3


def test_list_with_a_separator_skips_the_keys_in_folders(
    servers: VirtualServers, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = [*[f"t/{number:03}" for number in range(100)], "t/a", "t/a/", "t/a0", "t/b/", "t/c/"]
    keys = [*names[:-2], *[f"t/{folder}/{number}" for folder in "ab" for number in range(400)], "t/c/d/e", "u"]
    for start in range(0, len(keys), 64):
        servers.put("txn", [{"KV": {"Verb": "set", "Key": key}} for key in keys[start : start + 64]])
    read, original = list[StoredItem](), MvccStore.range

    def counted(store: MvccStore, *args: Any) -> tuple[list[StoredItem], bytes]:
        page, following = original(store, *args)
        read.extend(page)
        return page, following

    monkeypatch.setattr(MvccStore, "range", counted)
    assert servers.get("kv/t/?keys&separator=/") == names
    assert len(read) < 250
    # A change of a skipped key still ends a blocking query.
    for method in ("DELETE", "PUT"):
        index = servers.catalogs[1].registry.service.machine.store.revision
        waiting = servers.send(1, "GET", f"/v1/kv/t/?keys&separator=/&index={index}")
        servers.request(1, method, "/v1/kv/t/b/99")
        servers.advance(1)
        assert waiting.json == names


def test_searches_follow_each_change(servers: VirtualServers) -> None:
    def shown() -> tuple[object, ...]:
        return (
            *([one["CheckID"] for one in servers.get(f"health/state/{state}")] for state in ("warning", "critical")),
            pointer(servers, "10.1.1.1"),
            servers.get("catalog/services").get("api"),
            servers.request(1, "GET", "/v1/health/connect/api").status == 200,
            [one["Address"] for one in servers.get("catalog/nodes") if one["Node"] == "api"],
        )

    register(servers, "api", "api", "warning", Address="10.1.1.1", Connect={"Native": True})
    assert shown() == (["api"], [], ["api.service.dc1.consul."], ["v1"], False, ["10.0.0.1"])
    register(servers, "api", "api", "critical", Tags=["v2"])
    assert shown() == ([], ["api"], [], ["v2"], True, ["10.0.0.1"])
    servers.put("catalog/register", {"Node": "api", "Address": "10.1.1.1", "Check": {"Name": "n", "Status": "warning"}})
    assert shown() == (["n"], ["api"], ["api.node.dc1.consul."], ["v2"], True, ["10.1.1.1"])
    servers.put("catalog/deregister", {"Node": "api"})
    assert shown() == ([], [], [], None, True, [])


def test_each_query_of_a_service_shows_the_same_node_of_a_member_without_an_agent(servers: VirtualServers) -> None:
    service = {"Service": "local", "Tags": ["v1"]}
    servers.put("catalog/register", {"Node": "node-2", "Address": "10.0.0.2", "Service": service})
    for query in ("", "?tag=v1", "?filter=Service.Port==0"):
        (entry,) = servers.get(f"health/service/local{query}")
        assert [check["CheckID"] for check in entry["Checks"]] == ["serfHealth"], query


@pytest.mark.patches
def test_sessions_of_a_node_equal_a_scan_and_read_no_other_session() -> None:
    with VirtualServers(snapshot_entries=2, kept_entries=0, chunk=1 << 20) as servers:

        def check(count: int) -> None:
            scanned = [one for one in servers.get("session/list") if one["Node"].lower() == "web"]
            assert len(scanned) == count
            read: set[int] = set()

            def counted(lease: StoredLease, name: str) -> Any:
                read.add(id(lease))
                return object.__getattribute__(lease, name)

            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(StoredLease, "__getattribute__", counted)
                assert servers.get("session/node/wEb?stale") == scanned
            assert len(read) == count

        for node in ("Web", "db"):
            register(servers, node, node)
        ids = [servers.put("session/create", {"Node": node, "Checks": []})["ID"] for node in ("Web", "web", "db")]
        check(2)
        saved = servers.request(1, "GET", "/v1/snapshot").response
        assert saved is not None
        servers.put(f"session/destroy/{ids[0]}")
        check(1)
        servers.restart(1)
        servers.advance(10)
        check(1)
        servers.put("catalog/deregister", {"Node": "Web"})
        check(0)
        servers.put("snapshot", saved.body)
        check(2)
