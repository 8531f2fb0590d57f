"""Clients share the body of a list until it changes. The clusters are simulated."""

import json
from random import Random
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.support.virtual_consul import VirtualConsul
from tests.support.virtual_servers import VirtualServers

from quorate.servers.consul.http import body_cache
from quorate.servers.consul.http.body_cache import BodyCache
from quorate.servers.consul.kv import json as kv_json
from quorate.servers.consul.kv.json import item_json, items_body
from quorate.servers.kv.protocol.items import StoredItem, StoredLease

pytestmark = pytest.mark.slow

LISTS = (
    "catalog/nodes?",
    "catalog/nodes?node-meta=rack:1",
    "catalog/services?filter=ServicePort==1",
    "catalog/service/web?tag=1",
    "catalog/service/web?tag=2",
    "catalog/service/consul?",
    "health/service/WEB?tag=1",
    "health/service/WEB?tag=1&passing",
    "health/checks/web?node-meta=rack:1",
    "health/node/a?",
    "health/state/any?",
    "health/state/critical?",
)


def body(cluster: VirtualConsul, target: str) -> bytes:
    response = cluster.request(1, "GET", f"/v1/{target}").response
    assert response is not None
    assert response.status == 200, response.body
    return response.body


def test_catalog_lists_are_shared_and_equal_those_of_an_empty_cache() -> None:
    choice = Random(1).choice
    with VirtualServers() as servers:
        backend = servers.catalogs[1]
        for _ in range(25):
            node, number = choice(("a", "b")), choice((1, 2))
            service = {"ID": "one", "Service": choice(("web", "Web", "db")), "Tags": [str(number)], "Port": number}
            check = {"Name": "check", "Status": choice(("passing", "critical")), "ServiceID": choice(("one", ""))}
            host = {"Node": node, "Address": "10.0.0.1", "NodeMeta": {"rack": choice("12")}}
            match choice(range(6)):
                case 0:
                    servers.put("catalog/deregister", {"Node": node})
                case 1:
                    servers.put("catalog/register", host)
                case 2:
                    backend.server_agents["server"] = number
                case _:
                    servers.put("catalog/register", {**host, "Service": service, "Check": check})
            shared = [body(servers, target) for target in LISTS]
            kept = backend.bodies
            for target, found in zip(LISTS, shared, strict=True):
                assert body(servers, f"{target}&stale") is found, target
                backend.bodies = BodyCache()
                assert body(servers, f"{target}&stale") == found, target
                backend.bodies = kept
            checks = servers.get("health/state/any")
            assert servers.get("health/state/critical") == [one for one in checks if one["Status"] == "critical"]


def test_list_of_keys_is_shared_until_a_key_changes() -> None:
    with VirtualConsul() as cluster:
        expected: set[str] = set()
        for key in ("a/1", "z/1", "a/2", "z/1", "a/1", "z/1"):
            cluster.request(1, "DELETE" if key in expected else "PUT", f"/v1/kv/{key}", "x")
            expected ^= {key}
            assert body(cluster, "kv/?recurse") is body(cluster, "kv/?recurse")
            assert [one["Key"] for one in json.loads(body(cluster, "kv/?recurse"))] == sorted(expected)
            assert json.loads(body(cluster, "kv/?keys")) == sorted(expected)
            assert json.loads(body(cluster, "kv/?keys&separator=/")) == sorted({one[:2] for one in expected})


def test_list_of_sessions_encodes_only_the_new_ones() -> None:
    with VirtualServers() as servers, patch.object(kv_json, "session_json", wraps=kv_json.session_json) as encode:
        servers.put("catalog/register", {"Node": "a", "Address": "10.0.0.1"})
        live: list[str] = []
        for created in range(1, 10):
            live.append(servers.put("session/create", {"Node": "a", "NodeChecks": []})["ID"])
            if len(live) > 2:
                servers.put(f"session/destroy/{live.pop(0)}")
            assert [one["ID"] for one in json.loads(body(servers, "session/list"))] == sorted(live)
            assert encode.call_count == created


def test_keys_count_against_the_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(body_cache, "BYTES_MAX", 30_000)
    cache, keys = BodyCache(), [(letter * 10_000,) for letter in "abc"]
    for key in (keys[0], keys[1], keys[0], keys[2], ("too large" * 10_000,)):
        assert cache.get(key, 1, lambda: b"[]") == b"[]"
    assert [cache.find(key, 1) is not None for key in keys] == [True, False, True]


_NUMBERS = st.integers(0, (1 << 64) - 1)


@given(st.lists(st.builds(StoredItem, st.binary(), st.binary(), *[_NUMBERS] * 6, st.integers(0, 1)), max_size=3))
def test_items_are_encoded_as_the_json_encoder_does(items: list[StoredItem]) -> None:
    leases = {1: StoredLease(1, 0, 0, 0, b"", 0)}
    expected = json.dumps([item_json(item, leases) for item in items], separators=(",", ":")).encode()
    assert items_body(items, leases) == expected
