"""The indexes of the store's blocking queries, and the topics of the catalog's."""

import pytest
from tests.support.virtual_consul import VirtualConsul

from quorate.servers.consul.catalog import topics
from quorate.servers.registry.state.catalog import Catalog
from quorate.servers.registry.state.records import CRITICAL, PASSING, Check, Instance, Node, Record


def put(catalog: Catalog, record: Record) -> None:
    catalog.set(record.key, record._replace(created=1), 1)


@pytest.mark.parametrize(
    ("query", "write"),
    [
        ("kv/key?", "kv/key"),
        ("kv/key?stale", "kv/key"),
        ("kv/?recurse", "kv/z"),
    ],
)
def test_the_first_write_of_a_new_store_has_a_higher_index(query: str, write: str) -> None:
    with VirtualConsul(join=False) as consul:
        index = consul.request(1, "GET", f"/v1/{query}").index
        parked = consul.send(2, "GET", f"/v1/{query}&index={index}")
        consul.advance(1)
        assert parked.response is None
        assert consul.request(3, "PUT", f"/v1/{write}").status == 200
        consul.until(lambda: parked.response is not None, "the query wakes", seconds=1)
        assert len(parked.json) == 1
        assert parked.index > index


@pytest.mark.parametrize("query", ["kv/b?", "kv/b/?recurse", "kv/gone/?keys", "kv/?recurse", "kv/y/?recurse"])
def test_a_query_returns_as_soon_as_a_fresh_read_has_a_higher_index(query: str) -> None:
    with VirtualConsul() as consul:
        for method in ("PUT", "DELETE"):
            consul.request(1, method, "/v1/kv/gone/1")
        for write in ("PUT kv/a", "PUT session/create", "PUT kv/z", "DELETE kv/z", "PUT kv/b", "DELETE kv/b"):
            index = consul.request(1, "GET", f"/v1/{query}").index
            parked = consul.send(2, "GET", f"/v1/{query}&index={index}")
            consul.advance(0.1)
            assert consul.request(3, write.split()[0], f"/v1/{write.split()[1]}", {"Node": "node-3"}).status == 200
            consul.advance(0.5)
            fresh = consul.request(1, "GET", f"/v1/{query}").index
            assert fresh >= index
            assert (parked.response is not None) == (fresh > index), write


def test_no_write_gets_the_index_of_an_empty_store() -> None:
    with VirtualConsul(join=False) as consul:
        assert consul.request(1, "PUT", "/v1/kv/a").json is True
        assert consul.request(1, "PUT", "/v1/kv/a?cas=1").json is False


def test_compaction_does_not_hide_a_deletion_under_a_prefix() -> None:
    with VirtualConsul(history=2) as consul:
        for key in ("a/deleted", "a/kept"):
            consul.request(1, "PUT", f"/v1/kv/{key}")
        consul.request(1, "DELETE", "/v1/kv/a/deleted")
        index = consul.request(1, "GET", "/v1/kv/a/?recurse").index
        for number in range(10):
            consul.request(1, "PUT", "/v1/kv/other", number)
        assert consul.request(1, "GET", "/v1/kv/a/?recurse").index >= index


def test_a_change_reaches_only_the_queries_of_its_node_and_service() -> None:
    catalog = Catalog(lambda table: 1)
    watches = topics.TopicWatches(catalog, "consul", lambda name: False)
    woken: list[topics.Topic] = []
    for number in range(300):
        put(catalog, Node(f"n{number}", checks=(Check("alive", status=PASSING),)))
        put(catalog, Instance(f"s{number}", "id", f"n{number}"))
        of_node = [make(f"n{number}") for make in (topics.node, topics.node_checks)]
        for topic in (*of_node, *topics.of_service(f"s{number}")):
            watches.add([topic], lambda topic=topic: woken.append(topic))  # type: ignore[misc]
    put(catalog, Node("n7", checks=(Check("alive", status=PASSING),), modified=5))
    assert woken == topics.of_service("s7")[:1]
    put(catalog, Node("n7", checks=(Check("alive", status=CRITICAL),), modified=6))
    assert set(woken) == {topics.node_checks("n7"), topics.of_service("s7")[0]}


def test_a_check_of_a_servers_node_reaches_the_queries_of_the_service_consul() -> None:
    catalog = Catalog(lambda table: 1)
    watches = topics.TopicWatches(catalog, "consul", lambda name: name == "server")
    woken: list[bool] = []
    for name in ("client", "server"):
        put(catalog, Node(name, checks=(Check("alive", status=PASSING),)))
    watches.add(topics.of_service("consul"), lambda: woken.append(True))
    for name in ("client", "server"):
        put(catalog, Node(name, checks=(Check("alive", status=CRITICAL),), modified=2))
        assert bool(woken) == (name == "server")
