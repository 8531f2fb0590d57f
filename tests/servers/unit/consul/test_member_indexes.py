"""A client that moves to another member with its last index gets every change that it has not seen."""

from collections.abc import Iterator

import pytest
from tests.support.virtual_servers import VirtualServers

WEB = "/v1/health/service/web?stale"
HOST = {"Node": "host", "Address": "10.0.1.1"}
CHANGES = {
    "node check": ({"Check": {"Name": "brief"}}, {"CheckID": "brief"}),
    "instance": ({"Service": {"Service": "web", "ID": "brief"}}, {"ServiceID": "brief"}),
}
"""The fields of a registration, and of the deregistration that undoes it."""


@pytest.fixture(params=["log", "snapshot"])
def servers(request: pytest.FixtureRequest) -> Iterator[VirtualServers]:
    """A cluster whose members catch up from the log, or from a snapshot."""
    with VirtualServers(snapshot_entries=1 if request.param == "snapshot" else 10_000, kept_entries=0) as started:
        started.put("catalog/register", {**HOST, "Service": {"Service": "web"}})
        started.advance(0.1)
        yield started


def add_and_remove(servers: VirtualServers, change: str) -> str:
    """Add a record and remove it again at member 1. Return the query of a client that saw only the addition."""
    add, remove = CHANGES[change]
    servers.put("catalog/register", {**HOST, **add})
    response = servers.request(1, "GET", WEB).response
    assert response is not None
    servers.put("catalog/deregister", {**HOST, **remove})
    return f"{WEB}&index={dict(response.headers)['X-Consul-Index']}"


@pytest.mark.parametrize("change", CHANGES)
def test_member_that_starts_after_a_removal(servers: VirtualServers, change: str) -> None:
    late = max(servers.followers)
    servers.world.kill(late, powered=True, reason="the test restarts it")
    query = add_and_remove(servers, change)
    servers.start(late)
    read = servers.send(late, "GET", query)
    servers.until(lambda: read.response is not None, "the member responds", 5)
    assert read.json == servers.request(1, "GET", WEB).json
    assert len({registry.catalog.index_of("web") for registry in servers.registries.values()}) == 1


@pytest.mark.parametrize("change", CHANGES)
def test_member_that_is_too_slow_to_see_the_record(servers: VirtualServers, change: str) -> None:
    slow = max(servers.followers)
    servers.cut_off(slow)
    read = servers.send(slow, "GET", add_and_remove(servers, change))
    servers.advance(0.1)
    servers.world.network.heal()
    servers.until(lambda: read.response is not None, "the member responds", 5)
    assert read.json == servers.request(1, "GET", WEB).json
    assert len({registry.catalog.index_of("web") for registry in servers.registries.values()}) == 1


def test_a_service_without_instances_keeps_its_index_while_others_change(servers: VirtualServers) -> None:
    index = servers.request(1, "GET", "/v1/health/service/db").index
    servers.put("catalog/register", {**HOST, "Service": {"Service": "web", "Port": 1}})
    assert servers.request(2, "GET", "/v1/health/service/db").index == index
    servers.put("catalog/register", {**HOST, "Service": {"Service": "db"}})
    present = servers.request(1, "GET", "/v1/health/service/db").index
    servers.put("catalog/deregister", {**HOST, "ServiceID": "db"})
    servers.restart(3)
    assert index < present < servers.request(3, "GET", "/v1/health/service/db").index
    assert len({servers.request(sid, "GET", "/v1/health/service/db").index for sid in servers.registries}) == 1


def take_snapshots(servers: VirtualServers) -> None:
    """Write until the members' snapshots, if they take any, have all earlier changes."""
    for _ in range(3):
        servers.put("kv/filler", "x")
        servers.advance(0.1)


def test_member_that_restarts_after_a_restore(servers: VirtualServers) -> None:
    saved = servers.request(1, "GET", "/v1/snapshot").response
    assert saved is not None
    servers.put("snapshot", saved.body)
    servers.put("catalog/register", {**HOST, "Service": {"Service": "db"}})
    servers.put("catalog/deregister", {**HOST, "ServiceID": "db"})
    take_snapshots(servers)
    servers.restart(max(servers.followers))
    assert len({servers.request(sid, "GET", "/v1/health/service/web").index for sid in servers.registries}) == 1


def test_member_that_restarts_after_another_has_failed(servers: VirtualServers) -> None:
    failed, other = max(servers.followers), min(servers.followers)
    servers.put("catalog/register", {"Node": f"node-{failed}", "Address": "10.0.0.9", "Service": {"Service": "web"}})
    servers.world.kill(failed, powered=True, reason="the test")
    servers.until(lambda: len(servers.registries[other].members.alive) == 2, "it leaves", 10)
    index = servers.request(other, "GET", "/v1/health/service/web").index
    take_snapshots(servers)
    servers.restart(other)
    assert servers.request(other, "GET", "/v1/health/service/web").index == index


def test_member_that_misses_the_changes_of_a_former_node_of_the_service(servers: VirtualServers) -> None:
    node, slow = {"Node": "former", "Address": "10.0.0.9"}, max(servers.followers)
    servers.put("catalog/register", {**node, "Service": {"Service": "web"}}, sid=slow)
    servers.cut_off(slow)
    servers.advance(5)
    for link in list(servers.world.network.ends):
        if link.open and link.machine is servers.world.machines[slow]:
            servers.world.network.reset(link)
    servers.put("catalog/deregister", {"Node": "former", "ServiceID": "web"})
    servers.put("catalog/register", {**node, "Address": "10.0.0.8"})
    take_snapshots(servers)
    servers.world.network.heal()
    assert len({servers.request(sid, "GET", "/v1/health/service/web").index for sid in servers.registries}) == 1


def test_a_restore_ends_the_blocking_queries_of_an_unchanged_service(servers: VirtualServers) -> None:
    saved, index = servers.request(1, "GET", "/v1/snapshot").response, servers.request(2, "GET", WEB).index
    assert saved is not None
    read = servers.send(2, "GET", f"{WEB}&index={index}")
    servers.put("snapshot", saved.body)
    servers.until(lambda: read.response is not None, "the member responds", 5)
    assert read.json == servers.request(2, "GET", WEB).json


@pytest.mark.parametrize(("kept", "removed"), [("web", "WEB"), ("Übung", "übung")])
@pytest.mark.parametrize("removal", [{"ServiceID": "brief"}, {}], ids=["instance", "node"])
def test_index_does_not_go_down_in_a_restart_after_a_spelling_has_disappeared(
    servers: VirtualServers, kept: str, removed: str, removal: dict[str, str]
) -> None:
    path, other = f"/v1/health/service/{kept}", {"Node": "other", "Address": "10.0.1.2"}
    servers.put("catalog/register", {**HOST, "Service": {"Service": kept}})
    servers.put("catalog/register", {**other, "Service": {"Service": removed, "ID": "brief"}})
    both = servers.request(1, "GET", path)
    assert len(both.json) == 2
    servers.put("catalog/deregister", {**other, **removal})
    index = servers.request(1, "GET", path).index
    assert index > both.index
    servers.put("catalog/register", {**HOST, "Service": {"Service": "db"}})
    servers.put("catalog/deregister", {**HOST, "ServiceID": "db"})
    take_snapshots(servers)
    servers.restart(max(servers.followers))
    assert {servers.request(sid, "GET", path).index for sid in servers.registries} == {index}
