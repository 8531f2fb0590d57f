"""A client that moves to another member with its last index gets every change that it has not seen."""

from collections.abc import Iterator

import pytest
from tests.support.virtual_servers import VirtualServers

WEB = "/v1/health/service/web?stale"
CHANGES = {
    "node check": ("agent/maintenance?enable=true", None, "agent/maintenance?enable=false"),
    "instance": ("agent/service/register", {"Name": "web", "ID": "brief"}, "agent/service/deregister/brief"),
}


@pytest.fixture
def servers() -> Iterator[VirtualServers]:
    with VirtualServers() as started:
        started.put("agent/service/register", {"Name": "web"})
        started.advance(0.1)
        yield started


def add_and_remove(servers: VirtualServers, change: str) -> str:
    """Add a record and remove it again at member 1. Return the query of a client that saw only the addition."""
    add, body, remove = CHANGES[change]
    servers.put(add, body)
    response = servers.request(1, "GET", WEB).response
    assert response is not None
    servers.put(remove)
    return f"{WEB}&index={dict(response.headers)['X-Consul-Index']}"


@pytest.mark.parametrize("change", CHANGES)
def test_member_that_starts_after_a_removal(servers: VirtualServers, change: str) -> None:
    servers.world.kill(3, powered=True, reason="the test restarts it")
    query = add_and_remove(servers, change)
    servers.start(3)
    read = servers.send(3, "GET", query)
    servers.until(lambda: read.response is not None, "the member responds", 5)
    assert read.json == servers.request(1, "GET", WEB).json
    assert len({registry.catalog.index_of("web") for registry in servers.registries.values()}) == 1


@pytest.mark.parametrize("change", CHANGES)
def test_member_that_is_too_slow_to_see_the_record(servers: VirtualServers, change: str) -> None:
    servers.world.network.block(servers.world.machines[3], servers.ensemble)
    read = servers.send(3, "GET", add_and_remove(servers, change))
    servers.advance(0.1)
    servers.world.network.heal()
    servers.until(lambda: read.response is not None, "the member responds", 5)
    assert read.json == servers.request(1, "GET", WEB).json
    assert len({registry.catalog.index_of("web") for registry in servers.registries.values()}) == 1
